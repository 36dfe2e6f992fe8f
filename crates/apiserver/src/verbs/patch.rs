//! Handles PATCH requests for objects and their subresources.

use crate::managed_fields::WriterInfo;
use crate::patch::{self, PatchOutput, PatchType, nulls};
use crate::registry::field_ownership::preserve_managed_fields_reset;
use crate::registry::kinds::Resource;
use crate::registry::metadata;
use crate::registry::schemas::served_schema;
use crate::registry::writable_fields::remove_read_only_metadata;
use crate::registry::writer::StoredObject;
use crate::request::authorized::AuthorizedRequest;
use crate::request::body::RequestBody;
use crate::request::query::invalid_option;
use crate::request::write_options::WriteOptions;
use crate::response::VerbOutput;
use crate::state::ServerState;
use crate::verbs::create::{object_writer, warn_if_stored_only};
use crate::verbs::update;
use kybern_api::codec::{self, FieldValidation};
use kybern_api::error::{Cause, Status};
use kybern_json::Value;

const OPTIONS_KIND: &str = "PatchOptions";

/// Applies the patch to the latest object, and retries after a conflict with another write.
pub async fn run(
    server: &ServerState,
    resource: &Resource,
    auth: AuthorizedRequest,
    payload: RequestBody,
) -> Result<VerbOutput, Status> {
    let patch_type = PatchType::from_content_type(&payload.content_type, !resource.def().is_custom())?;
    let options = options(patch_type, &auth)?;
    let mut change = |stored: Option<&StoredObject>| {
        let patched = match patch_type {
            PatchType::Apply => apply(resource, &auth, &options, &payload, stored),
            _ => patch_object(patch_type, resource, &auth, &options, &payload, stored),
        };
        patched.map(|tree| clear_unchanged_resource_version(tree, stored))
    };
    let written = object_writer(server, &auth, resource, &options).update(auth.name(), &mut change).await?;
    Ok(update::output(written))
}

/// Removes the `resourceVersion` if it equals the stored object's, so that a concurrent write causes a retry instead of
/// a conflict. If the patch itself sets that version, the client still gets a conflict: on the retry, the version
/// differs from the stored one and is kept.
fn clear_unchanged_resource_version(mut tree: Value, stored: Option<&StoredObject>) -> Value {
    let revision = stored.map(|s| s.object.revision.to_string()).unwrap_or_default();
    if metadata::text(&tree, "resourceVersion") == revision {
        metadata::fields_mut(&mut tree).remove("resourceVersion");
    }
    tree
}

/// Parses the PatchOptions in the request's query.
///
/// # Errors
/// 422 if an option is missing or not allowed for this type of patch.
pub(crate) fn options(patch_type: PatchType, auth: &AuthorizedRequest) -> Result<WriteOptions, Status> {
    let is_apply = patch_type == PatchType::Apply;
    let options = WriteOptions { is_apply, ..WriteOptions::parse(&auth.query, &auth.user_agent, OPTIONS_KIND)? };
    if is_apply && !options.has_explicit_manager {
        let text = "Required value: is required for apply patch".to_owned();
        return Err(invalid_option(OPTIONS_KIND, "fieldManager", "FieldValueRequired", text));
    }
    if !is_apply && options.force.is_some() {
        let text = "Forbidden: may not be specified for non-apply patch".to_owned();
        return Err(invalid_option(OPTIONS_KIND, "force", "FieldValueForbidden", text));
    }
    Ok(options)
}

fn patch_object(
    patch_type: PatchType,
    resource: &Resource,
    auth: &AuthorizedRequest,
    options: &WriteOptions,
    payload: &RequestBody,
    stored: Option<&StoredObject>,
) -> Result<Value, Status> {
    let (def, served) = (resource.def(), resource.served());
    let stored = stored.ok_or_else(|| Status::not_found(&def.group, &def.plural, auth.name()))?;
    let mut current = stored.tree.clone();
    if !patch_type.may_need_managed_fields(&payload.bytes) {
        // Leave out the managed fields. The writer restores them from the stored object.
        take_managed_fields(&mut current);
    }
    let current = codec::served_tree(def, served, current);
    let schema = served_schema(resource)?;
    let PatchOutput { mut tree, strict_errors } = patch::apply_patch(patch_type, current, &payload.bytes, &schema)?;
    preserve_managed_fields_reset(&mut tree);
    let stored_tree = resource.is_stored_form().then_some(&stored.tree);
    // Errors in the patch and in its result are reported together, so decoding must not fail on them.
    let decoded = codec::decode_tree(tree, stored_tree, def, served, options.field_validation.lenient())?;
    report_strict_errors(auth, options.field_validation, [strict_errors, decoded.warnings].concat())?;
    auth.warn(decoded.feature_warnings);
    Ok(decoded.tree)
}

/// Rejects, warns about or ignores unknown and duplicate fields, depending on `fieldValidation`.
///
/// # Errors
/// 422 for the field `patch`, if validation is strict and `strict_errors` is not empty.
pub(crate) fn report_strict_errors(
    auth: &AuthorizedRequest,
    validation: FieldValidation,
    strict_errors: Vec<String>,
) -> Result<(), Status> {
    match validation {
        FieldValidation::Ignore => Ok(()),
        FieldValidation::Strict if !strict_errors.is_empty() => {
            Err(invalid_patch(&format!("strict decoding error: {}", strict_errors.join(", "))))
        }
        FieldValidation::Strict | FieldValidation::Warn => {
            auth.warn(strict_errors);
            Ok(())
        }
    }
}

/// Returns 422 for an invalid patch. Unlike Kubernetes, this does not show the patched object as the invalid value,
/// because it may be a Secret.
pub(crate) fn invalid_patch(problem: &str) -> Status {
    let message = format!("Invalid value: \"\": {problem}");
    Status::invalid("", "", "", vec![Cause { reason: "FieldValueInvalid".into(), message, field: "patch".into() }])
}

/// Handles server-side apply. The body contains all fields that the field manager wants to own. If the object does not
/// exist, it may be created.
fn apply(
    resource: &Resource,
    auth: &AuthorizedRequest,
    options: &WriteOptions,
    payload: &RequestBody,
    stored: Option<&StoredObject>,
) -> Result<Value, Status> {
    let (def, served) = (resource.def(), resource.served());
    let decoded = codec::decode_apply_config(&payload.bytes, def, served, options.field_validation)?;
    auth.warn(decoded.warnings);
    warn_if_stored_only(resource, auth);
    let mut config = decoded.tree;
    remove_read_only_metadata(def, &auth.attributes.subresource, &mut config);
    let api_version = def.api_version(served);
    if stored.is_none() {
        check_create_by_apply(&mut config, resource, auth)?;
    }
    let live = stored.map(|stored| {
        let mut tree = stored.tree.clone();
        let managed_fields = take_managed_fields(&mut tree);
        let mut live = codec::served_tree(def, served, tree);
        metadata::fields_mut(&mut live).extend(managed_fields);
        live
    });
    let writer = WriterInfo {
        manager: &options.field_manager,
        subresource: &auth.attributes.subresource,
        api_version: &api_version,
        now: auth.now,
    };
    let schema = served_schema(resource)?;
    let config_with_nulls = decoded.has_nulls.then(|| config.clone());
    let mut applied =
        patch::apply::apply(def, &schema, live.as_ref(), config, &writer, options.force.unwrap_or(false))?;
    let managed_fields = take_managed_fields(&mut applied);
    if let Some(config) = &config_with_nulls {
        nulls::reset_emptied_fields(&schema, config, &mut applied);
    }
    let stored_tree = stored.filter(|_| resource.is_stored_form()).map(|s| &s.tree);
    let mut decoded = codec::decode_tree(applied, stored_tree, def, served, options.field_validation)?;
    if let Some(config) = config_with_nulls.filter(|_| def.is_custom()) {
        nulls::restore_dropped_nulls(&schema, config, &mut decoded.tree);
    }
    metadata::fields_mut(&mut decoded.tree).extend(managed_fields);
    auth.warn(decoded.warnings);
    auth.warn(decoded.feature_warnings);
    Ok(decoded.tree)
}

/// Removes the managed fields from a tree and returns them. They are in their stored form (a JSON string), which would
/// not pass any schema.
fn take_managed_fields(tree: &mut Value) -> Option<(String, Value)> {
    metadata::fields_mut(tree).remove_entry("managedFields")
}

/// Checks that a server-side apply may create the object, which does not exist yet.
fn check_create_by_apply(config: &mut Value, resource: &Resource, auth: &AuthorizedRequest) -> Result<(), Status> {
    let def = resource.def();
    if !auth.attributes.subresource.is_empty() {
        return Err(Status::not_found(&def.group, &def.plural, auth.name()));
    }
    let uid = metadata::text(config, "uid");
    if !uid.is_empty() {
        let reason = format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found");
        return Err(Status::conflict(&def.group, &def.plural, auth.name(), &reason));
    }
    metadata::check_name_and_set_namespace(config, auth.namespace(), auth.name())
}
