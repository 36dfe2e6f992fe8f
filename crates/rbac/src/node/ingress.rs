//! Permissions that a node needs to serve Ingresses.

use kybern_api::environment::Lister;
use kybern_api::ingress::{self, Ingress, NAMESPACE, SERVICE_ACCOUNT};
use kybern_api::object::Object;
use memchr::memmem;

const GROUP: &str = "networking.k8s.io";

fn stored_node(node: &str, objects: &dyn Lister) -> Option<Object> {
    objects.get("", "nodes", "", node)
}

/// Returns true if `namespace` and `name` identify the Ingress proxy's service account, and the node runs that proxy.
pub(super) fn may_use_proxy_account(node: &str, namespace: &str, name: &str, objects: &dyn Lister) -> bool {
    (namespace, name) == (NAMESPACE, SERVICE_ACCOUNT) && runs_proxy(node, objects)
}

pub(super) fn runs_proxy(node: &str, objects: &dyn Lister) -> bool {
    stored_node(node, objects).is_some_and(|node| node.metadata.label(ingress::NODE_LABEL) != Some("false"))
}

/// Returns true if an Ingress that the node serves refers to the Secret `namespace/name`.
pub(super) fn references_secret(node: &str, namespace: &str, name: &str, objects: &dyn Lister) -> bool {
    if namespace.is_empty() || name.is_empty() {
        return false;
    }
    // Stored objects are compact JSON, so the encoded form of every matching Ingress contains this text.
    let needle = format!("{name}\"");
    let mut referencing_ingresses = objects
        .list(GROUP, "ingresses", Some(namespace))
        .into_iter()
        .filter(|object| memmem::find(&object.bytes.unpack(), needle.as_bytes()).is_some())
        .filter_map(|object| decode(&object))
        .filter(|ingress| ingress.all_secrets().any(|secret| secret == name))
        .peekable();
    let Some(node) = referencing_ingresses.peek().and_then(|_| stored_node(node, objects)) else { return false };
    let classes = objects.list(GROUP, "ingressclasses", None);
    let mut served_classes = ingress::classes(classes.iter());
    served_classes.retain(|class| class.is_served_by(&node.metadata));
    referencing_ingresses.any(|ingress| served_classes.iter().any(|class| class.name == ingress.class))
}

/// Decodes an Ingress. An Ingress that cannot be decoded grants no access.
fn decode(object: &Object) -> Option<Ingress> {
    Ingress::from_object(object)
        .inspect_err(
            |error| tracing::error!(ingress = %object.metadata.key(), %error, "cannot decode a stored Ingress"),
        )
        .ok()
}
