//! The `scale` subresource, which reads and writes the number of replicas in the same way for all scalable kinds.

use super::body::decode;
use crate::error::not_allowed;
use crate::managed_fields::WriterInfo;
use crate::patch::{PatchOutput, PatchType, apply, apply_patch};
use crate::registry::kinds::Resource;
use crate::registry::metadata;
use crate::registry::scale::{scale_from_tree, scale_paths, set_at, validate_replicas};
use crate::registry::schemas::stored_schema;
use crate::registry::writer::StoredObject;
use crate::request::authorized::AuthorizedRequest;
use crate::request::body::RequestBody;
use crate::request::info::Verb;
use crate::request::write_options::WriteOptions;
use crate::response::VerbOutput;
use crate::state::ServerState;
use crate::verbs::create::object_writer;
use crate::verbs::{get, patch};
use kybern_api::codec::{self, BodyType, ExpectedType, FieldValidation};
use kybern_api::error::Status;
use kybern_api::kind::KindDef;
use kybern_api::object::Object;
use kybern_api::{schema, tree};
use kybern_json::{Value, json};

/// Handles GET, PUT and PATCH requests for `scale`.
pub(crate) async fn run(
    server: &ServerState,
    resource: &Resource,
    auth: AuthorizedRequest,
    payload: RequestBody,
) -> Result<VerbOutput, Status> {
    if auth.verb == Verb::Get {
        server.storage.cache_barrier().await?;
        let object = get::read_current(&server.storage, resource, auth.namespace(), auth.name())?;
        let object = server.converter.convert_object(resource, object).await?;
        return Ok(VerbOutput::Tree(scale_from_object(resource.def(), &object)?, 200));
    }
    let def = resource.def();
    let patch_type = match auth.verb {
        Verb::Update => None,
        Verb::Patch => Some(PatchType::from_content_type(&payload.content_type, !def.is_custom())?),
        verb => return Err(not_allowed(&def.group, &def.plural, verb)),
    };
    let options = match patch_type {
        Some(patch_type) => patch::options(patch_type, &auth)?,
        None => WriteOptions::parse(&auth.query, &auth.user_agent, "UpdateOptions")?,
    };
    let mut change = |stored: Option<&StoredObject>| -> Result<Value, Status> {
        let stored = stored.ok_or_else(|| Status::not_found(&def.group, &def.plural, auth.name()))?;
        let scale = requested_scale(resource, &auth, (patch_type, options.field_validation), &payload, stored)?;
        let mut obj = if options.is_apply {
            apply_scale(resource, &auth, &options, &scale, stored)?
        } else {
            let mut obj = stored.tree.clone();
            set_at(&mut obj, &scale_paths(def).spec, scale["spec"]["replicas"].clone());
            obj
        };
        let replicas_path = scale_paths(def).spec;
        let replicas = tree::int(&obj, &replicas_path).unwrap_or(0);
        validate_replicas(auth.name(), replicas)?;
        set_at(&mut obj, &replicas_path, replicas.into());
        // A Scale carries the uid and `resourceVersion` of the scaled object. If the client sends them, they act as
        // preconditions.
        for key in ["uid", "resourceVersion"] {
            obj["metadata"][key] = scale["metadata"][key].clone();
        }
        Ok(obj)
    };
    let written = object_writer(server, &auth, resource, &options).update(auth.name(), &mut change).await?;
    Ok(VerbOutput::Tree(scale_from_object(def, &written.object)?, 200))
}

/// Returns the Scale that the client wants. For a PUT or a server-side apply, this is the request body. For other patch
/// types, it is the current Scale with the patch applied.
fn requested_scale(
    resource: &Resource,
    auth: &AuthorizedRequest,
    (patch_type, validation): (Option<PatchType>, FieldValidation),
    payload: &RequestBody,
    stored: &StoredObject,
) -> Result<Value, Status> {
    let mut scale = match patch_type {
        None => decode(resource, auth, payload)?,
        Some(PatchType::Apply) => {
            let body = RequestBody { content_type: "application/yaml".into(), bytes: payload.bytes.clone() };
            let mut scale = decode(resource, auth, &body)?;
            if metadata::text(&scale, "name").is_empty() {
                metadata::fields_mut(&mut scale).insert("name".into(), auth.name().into());
            }
            scale
        }
        Some(patch_type) => patch_scale(resource.def(), auth, (patch_type, validation), payload, stored)?,
    };
    metadata::check_name_and_set_namespace(&mut scale, auth.namespace(), auth.name())?;
    Ok(scale)
}

const SCALE: ExpectedType<'_> =
    ExpectedType { definition: "io.k8s.api.autoscaling.v1.Scale", api_version: Some("autoscaling/v1"), kind: "Scale" };

/// Patches the current Scale, and validates the result like any request body.
fn patch_scale(
    def: &KindDef,
    auth: &AuthorizedRequest,
    (patch_type, validation): (PatchType, FieldValidation),
    payload: &RequestBody,
    stored: &StoredObject,
) -> Result<Value, Status> {
    let scale_schema = schema::node(SCALE.definition).ok_or_else(|| Status::internal("no schema for Scale"))?;
    let mut current = scale_from_object(def, &stored.object)?;
    tree::remove(&mut current["metadata"], "resourceVersion");
    let PatchOutput { tree, strict_errors } = apply_patch(patch_type, current, &payload.bytes, &scale_schema)?;
    let bytes = tree.to_string();
    let decoded = codec::decode_definition(BodyType::Json, bytes.as_bytes(), SCALE, validation.lenient())
        .map_err(|status| patch::invalid_patch(&status.message))?;
    patch::report_strict_errors(auth, validation, [strict_errors, decoded.warnings].concat())?;
    Ok(decoded.tree)
}

/// Applies a Scale with server-side apply. The field manager then owns the replicas field.
fn apply_scale(
    resource: &Resource,
    auth: &AuthorizedRequest,
    options: &WriteOptions,
    scale: &Value,
    stored: &StoredObject,
) -> Result<Value, Status> {
    let def = resource.def();
    let mut config = json!({});
    if let Some(replicas) = scale["spec"].get("replicas") {
        set_at(&mut config, &scale_paths(def).spec, replicas.clone());
    }
    let writer = WriterInfo {
        manager: &options.field_manager,
        subresource: &auth.attributes.subresource,
        api_version: &def.api_version(def.stored_version()),
        now: auth.now,
    };
    let object_schema = stored_schema(resource)?;
    apply::apply(def, &object_schema, Some(&stored.tree), config, &writer, options.force.unwrap_or(false))
}

/// Returns the Scale of a stored object.
fn scale_from_object(def: &KindDef, object: &Object) -> Result<Value, Status> {
    let tree = object.tree().map_err(|e| Status::internal(e.to_string()))?;
    let replicas_path = scale_paths(def).spec;
    if def.is_custom() && tree::int(&tree, &replicas_path).is_none() {
        return Err(Status::internal(format!("the spec replicas field \".{replicas_path}\" does not exist")));
    }
    scale_from_tree(def, &tree)
}
