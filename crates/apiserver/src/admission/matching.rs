//! Matches requests against the rules and selectors of webhooks and policies.

use super::review;
use crate::admission::pipeline::AdmissionPipeline;
use crate::registry::kinds::Resource;
use kybern_admission::Request;
use kybern_api::environment::Lister;
use kybern_extensions::webhook::{EXEMPT_RESOURCES, GROUP, MatchAttributes, MatchResources};
use kybern_json::Value;

/// Resources whose objects are never stored.
const UNSTORED_RESOURCES: [(&str, &str); 6] = [
    ("authentication.k8s.io", "tokenreviews"),
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
];

impl AdmissionPipeline<'_> {
    /// Returns true for requests to webhook configurations and admission policies. These requests are exempt from
    /// webhooks, so that a broken webhook or policy can always be deleted. So are reviews, which are never stored.
    pub(super) fn is_exempt_from_webhooks(&self) -> bool {
        let (group, plural) = (self.def.group.as_str(), self.def.plural.as_str());
        (group == GROUP && EXEMPT_RESOURCES.contains(&plural)) || UNSTORED_RESOURCES.contains(&(group, plural))
    }

    /// Returns the request's resource in the version that one of the rules matches, or `None` if the rules or selectors
    /// do not match the request.
    pub(super) fn match_resource(
        &self,
        criteria: &MatchResources,
        request: &Request<'_>,
        obj: Option<&Value>,
    ) -> Option<Resource> {
        let matches_rules = |resource: &Resource| criteria.matches(&self.match_attributes(resource, request));
        let matched_resource = if matches_rules(self.resource) {
            self.resource.clone()
        } else {
            let equivalents =
                criteria.matches_equivalent.then(|| self.server.storage.kinds.equivalent_resources(self.resource));
            equivalents?.into_iter().find(matches_rules)?
        };
        self.matches_selectors(criteria, request, obj).then_some(matched_resource)
    }

    /// Returns the attributes that rules are matched against, as if the request had been made to `resource`.
    pub(super) fn match_attributes<'r>(&'r self, resource: &'r Resource, request: &Request<'r>) -> MatchAttributes<'r> {
        MatchAttributes {
            operation: review::operation_name(request.operation),
            def: resource.def(),
            version: &resource.served().version,
            subresource: self.subresource,
            name: request.name,
        }
    }

    /// Returns true if the namespace and object selectors match.
    pub(super) fn matches_selectors(
        &self,
        criteria: &MatchResources,
        request: &Request<'_>,
        obj: Option<&Value>,
    ) -> bool {
        if !criteria.matches_all_namespaces() && !self.matches_namespace(criteria, request, obj) {
            return false;
        }
        let null = Value::Null;
        criteria.matches_objects(obj.unwrap_or(&null), request.old.unwrap_or(&null))
    }

    fn matches_namespace(&self, criteria: &MatchResources, request: &Request<'_>, obj: Option<&Value>) -> bool {
        if self.is_namespace_request() {
            let labels = obj.or(request.old).map(|namespace| &namespace["metadata"]["labels"]);
            return criteria.matches_namespace(labels);
        }
        if self.namespace.is_empty() {
            return true;
        }
        match self.server.storage.kinds.get("", "namespaces", "", self.namespace) {
            Some(namespace) => criteria.matches_namespace(Some(namespace.metadata.as_ref())),
            None => criteria.matches_namespace(Some(&Value::Null)),
        }
    }

    pub(super) fn is_namespace_request(&self) -> bool {
        self.def.group.is_empty() && self.def.plural == "namespaces"
    }
}
