//! Decodes the request body for subresources that take their own kind, such as Binding or Eviction.

use crate::error::no_such_path;
use crate::registry::kinds::Resource;
use crate::registry::metadata;
use crate::registry::schemas::{api_version_of, definition_of};
use crate::request::authorized::AuthorizedRequest;
use crate::request::body::RequestBody;
use crate::request::info::Verb;
use crate::request::write_options::WriteOptions;
use crate::response::VerbOutput;
use kybern_api::codec::{self, DecodedBody, ExpectedType};
use kybern_api::error::Status;
use kybern_json::{Value, json};

/// Decodes the request body as the kind that the resource's definition declares for the subresource.
pub(super) fn decode(resource: &Resource, auth: &AuthorizedRequest, payload: &RequestBody) -> Result<Value, Status> {
    let def = resource.def();
    let subresource = def.subresource(&auth.attributes.subresource).ok_or_else(no_such_path)?;
    let api_version = api_version_of(subresource);
    let definition = definition_of(&subresource.group, &subresource.version, &subresource.kind);
    let expected = ExpectedType { definition: &definition, api_version: Some(&api_version), kind: &subresource.kind };
    let options_kind = if auth.verb == Verb::Create { "CreateOptions" } else { "UpdateOptions" };
    let validation = WriteOptions::parse(&auth.query, &auth.user_agent, options_kind)?.field_validation;
    let DecodedBody { mut tree, warnings, feature_warnings, .. } =
        codec::decode_definition(payload.body_type()?, &payload.bytes, expected, validation)?;
    auth.warn(warnings);
    auth.warn(feature_warnings);
    auth.add_audit_object(&tree);
    metadata::check_and_set_namespace(&mut tree, auth.namespace())?;
    Ok(tree)
}

/// Returns the response to a successful Binding or Eviction.
pub(super) fn created_status() -> VerbOutput {
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    VerbOutput::Tree(status, 201)
}
