//! Finds the schemas of resources, and of the kinds that their subresources take as request bodies.

use crate::registry::kinds::Resource;
use kybern_api::error::Status;
use kybern_api::kind::Subresource;
use kybern_api::schema::SchemaNode;

/// Returns the schema of a resource's stored version, in which field ownership is recorded.
///
/// # Errors
/// 500 if the schema is missing, which is a bug in the kind's definition.
pub fn stored_schema(resource: &Resource) -> Result<SchemaNode, Status> {
    let stored = resource.def().stored_version();
    stored.node().ok_or_else(|| Status::internal(format!("no schema {}", stored.schema)))
}

/// Returns the schema of a resource in the version of the request.
///
/// # Errors
/// See [`stored_schema`].
pub(crate) fn served_schema(resource: &Resource) -> Result<SchemaNode, Status> {
    if resource.is_stored_form() {
        return stored_schema(resource);
    }
    let served = resource.served();
    served.node().ok_or_else(|| Status::internal(format!("no schema {}", served.schema)))
}

/// Returns the API version of a subresource's body, such as `v1` or `policy/v1`.
pub(crate) fn api_version_of(subresource: &Subresource) -> String {
    if subresource.group.is_empty() {
        subresource.version.to_string()
    } else {
        format!("{}/{}", subresource.group, subresource.version)
    }
}

/// Returns the name of a built-in kind's OpenAPI definition, such as `io.k8s.api.core.v1.Binding`.
pub(crate) fn definition_of(group: &str, version: &str, kind: &str) -> String {
    let group = match group.split('.').next().unwrap_or_default() {
        "" => "core",
        first => first,
    };
    format!("io.k8s.api.{group}.{version}.{kind}")
}
