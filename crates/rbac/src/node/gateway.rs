//! The Secrets and ConfigMaps that a node needs to serve Gateways. Objects of other controllers grant nothing.

use kybern_api::environment::Lister;
use kybern_api::ingress::NGINX_PREFIX;
use kybern_api::ingress::gateway::{CONTROLLER, GROUP};
use kybern_api::tree::{at, list, text};
use kybern_json::Value;
use memchr::memmem;

/// The object that a node asks for.
pub(super) struct Requested<'a> {
    /// `Secret` or `ConfigMap`.
    pub(super) kind: &'a str,
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    pub(super) objects: &'a dyn Lister,
}

impl Requested<'_> {
    /// Returns true if one of Kybern's Gateways depends on the object, and the node runs the proxy.
    pub(super) fn is_needed_by(&self, node: &str) -> bool {
        if self.namespace.is_empty() || self.name.is_empty() || !super::ingress::runs_proxy(node, self.objects) {
            return false;
        }
        let of_parent = |(kind, plural)| {
            self.candidates(plural, None)
                .any(|parent| self.is_used_by_parent(kind, &parent) && self.is_served(kind, &parent))
        };
        let of_route = |plural| {
            self.candidates(plural, Some(self.namespace)).any(|route| {
                self.has_passwords_of(&route)
                    && list(&route, "spec.parentRefs").iter().any(|parent| self.names_served_parent(&route, parent))
            })
        };
        [("Gateway", "gateways"), ("ListenerSet", "listenersets")].into_iter().any(of_parent)
            || ["httproutes", "grpcroutes"].into_iter().any(of_route)
            || self.is_ca_of_policy()
    }

    /// Returns the objects whose JSON contains the requested name.
    fn candidates(&self, plural: &str, namespace: Option<&str>) -> impl Iterator<Item = Value> {
        let all = self.objects.list(GROUP, plural, namespace).into_iter();
        all.filter(|object| memmem::find(&object.bytes.unpack(), self.name.as_bytes()).is_some())
            .filter_map(|object| object.tree().ok())
    }

    fn get(&self, plural: &str, namespace: &str, name: &str) -> Option<Value> {
        self.objects.get(GROUP, plural, namespace, name)?.tree().ok()
    }

    fn is_served(&self, kind: &str, object: &Value) -> bool {
        if kind == "ListenerSet" {
            let gateway = self.parent(object, &object["spec"]["parentRef"], "gateways").unwrap_or_default();
            return !matches!(text(&gateway, "spec.allowedListeners.namespaces.from"), "" | "None")
                && self.is_served("Gateway", &gateway);
        }
        self.get("gatewayclasses", "", text(object, "spec.gatewayClassName"))
            .is_some_and(|class| text(&class, "spec.controllerName") == CONTROLLER)
    }

    fn parent(&self, child: &Value, reference: &Value, plural: &str) -> Option<Value> {
        self.get(plural, namespace_of(reference, child), text(reference, "name"))
    }

    fn names_served_parent(&self, route: &Value, reference: &Value) -> bool {
        let kind = text(reference, "kind");
        let plural = if kind == "ListenerSet" { "listenersets" } else { "gateways" };
        self.parent(route, reference, plural).is_some_and(|parent| self.is_served(kind, &parent))
    }

    fn is_used_by_parent(&self, kind: &str, parent: &Value) -> bool {
        let is_requested = |reference: &Value| {
            self.is_target(reference, parent) && self.is_granted(kind, text(parent, "metadata.namespace"))
        };
        if self.kind == "ConfigMap" {
            let per_port = list(parent, "spec.tls.frontend.perPort").iter().map(|entry| &entry["tls"]);
            return per_port
                .chain(at(parent, "spec.tls.frontend.default"))
                .flat_map(|tls| list(tls, "validation.caCertificateRefs"))
                .any(is_requested);
        }
        let certificates =
            list(parent, "spec.listeners").iter().flat_map(|listener| list(listener, "tls.certificateRefs"));
        certificates.chain(at(parent, "spec.tls.backend.clientCertificateRef")).any(is_requested)
            || self.has_passwords_of(parent)
    }

    fn is_target(&self, reference: &Value, from: &Value) -> bool {
        let kind = reference["kind"].as_str().unwrap_or("Secret");
        (text(reference, "group"), kind, namespace_of(reference, from), text(reference, "name"))
            == ("", self.kind, self.namespace, self.name)
    }

    fn is_granted(&self, kind: &str, namespace: &str) -> bool {
        let is_from = |from: &Value| {
            (text(from, "group"), text(from, "kind"), text(from, "namespace")) == (GROUP, kind, namespace)
        };
        let is_to = |to: &Value| {
            (text(to, "group"), text(to, "kind")) == ("", self.kind) && ["", self.name].contains(&text(to, "name"))
        };
        let mut grants = self
            .objects
            .list(GROUP, "referencegrants", Some(self.namespace))
            .into_iter()
            .filter_map(|grant| grant.tree().ok());
        namespace == self.namespace
            || grants
                .any(|grant| list(&grant, "spec.from").iter().any(is_from) && list(&grant, "spec.to").iter().any(is_to))
    }

    fn has_passwords_of(&self, object: &Value) -> bool {
        let annotation =
            |prefix: &str| object["metadata"]["annotations"][format!("{prefix}auth-secret").as_str()].as_str();
        let value = annotation("kybern.io/").or_else(|| annotation(NGINX_PREFIX)).unwrap_or_default();
        let named = value.split_once('/').unwrap_or((self.namespace, value));
        self.kind == "Secret"
            && text(object, "metadata.namespace") == self.namespace
            && named == (self.namespace, self.name)
    }

    fn is_ca_of_policy(&self) -> bool {
        let refers = |policy: Value| {
            list(&policy, "spec.validation.caCertificateRefs").iter().any(|ca| self.is_target(ca, &policy))
        };
        let gateways =
            || self.objects.list(GROUP, "gateways", None).into_iter().filter_map(|gateway| gateway.tree().ok());
        self.kind == "ConfigMap"
            && self.candidates("backendtlspolicies", Some(self.namespace)).any(refers)
            && gateways().any(|gateway| self.is_served("Gateway", &gateway))
    }
}

fn namespace_of<'a>(reference: &'a Value, from: &'a Value) -> &'a str {
    reference["namespace"].as_str().unwrap_or(text(from, "metadata.namespace"))
}
