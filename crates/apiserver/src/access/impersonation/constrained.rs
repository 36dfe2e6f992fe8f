//! Constrained impersonation. The caller needs two permissions: `impersonate:MODE` for the identity, and
//! `impersonate-on:MODE:VERB` for the request that it sends with that identity.

use super::{
    AUTHENTICATION_API_GROUP, Impersonation, add_implied_groups, impersonation_requests, parse_service_account,
};
use crate::access::NODE_NAME_KEY;
use kybern_api::attributes::{Attributes, UserInfo};
use kybern_api::meta::names;
use kybern_rbac::MASTERS_GROUP;
use std::sync::Arc;

/// The class of identity that a permission covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The node on which the caller's pod runs.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// Any other user, with groups, a UID and extra fields.
    UserInfo,
}

impl Mode {
    /// Returns the modes in which `caller` could impersonate `target`, in the order in which they are tried.
    pub(super) fn applicable(caller: &UserInfo, target: &UserInfo) -> &'static [Self] {
        let has_only_name = target.uid.is_empty() && target.groups.is_empty() && target.extra.is_empty();
        match (node_name(target), parse_service_account(&target.name)) {
            (None, None) if has_allowed_details(target) => &[Self::UserInfo],
            _ if !has_only_name => &[],
            (Some(node), _) if runs_on(caller, node) => &[Self::AssociatedNode, Self::ArbitraryNode],
            (Some(_), _) => &[Self::ArbitraryNode],
            (None, _) => &[Self::ServiceAccount],
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::AssociatedNode => "associated-node",
            Self::ArbitraryNode => "arbitrary-node",
            Self::ServiceAccount => "serviceaccount",
            Self::UserInfo => "user-info",
        }
    }

    fn verb(self) -> String {
        format!("impersonate:{}", self.name())
    }

    /// Returns the authorization request for sending `request` in this mode.
    pub(super) fn action_request(self, request: &Attributes) -> Attributes {
        Attributes { verb: format!("impersonate-on:{}:{}", self.name(), request.verb), ..request.clone() }
    }

    /// Returns one authorization request for each impersonated attribute.
    pub(super) fn identity_requests(self, caller: &Arc<UserInfo>, target: &UserInfo) -> Vec<Attributes> {
        let mut requests = impersonation_requests(caller, target);
        for request in &mut requests {
            request.verb = self.verb();
            request.group = AUTHENTICATION_API_GROUP.into();
            if let Some(node) = node_name(target) {
                request.resource = "nodes".into();
                // As in Kubernetes, the permission for the associated node cannot be limited to certain nodes.
                request.name = String::from(if self == Self::AssociatedNode { "*" } else { node });
            }
        }
        requests
    }

    /// Returns the outcome of impersonating `target` in this mode.
    pub(super) fn impersonation(self, mut target: UserInfo) -> Impersonation {
        if node_name(&target).is_some() {
            target.add_group("system:nodes");
        }
        Impersonation { user: Arc::new(add_implied_groups(target)), constraint: self.verb() }
    }
}

fn node_name(user: &UserInfo) -> Option<&str> {
    user.name.strip_prefix("system:node:").filter(|name| names::subdomain(name).is_empty())
}

fn runs_on(caller: &UserInfo, node: &str) -> bool {
    parse_service_account(&caller.name).is_some()
        && caller.extra.get(NODE_NAME_KEY).is_some_and(|nodes| *nodes == [node])
}

/// Returns false for the groups and extra fields that only unconstrained impersonation can set.
fn has_allowed_details(target: &UserInfo) -> bool {
    let is_valid_key = |key: &str| {
        let (domain, path) = key.split_once('/').unwrap_or_default();
        names::subdomain(domain).is_empty() && !path.is_empty() && !path.contains(char::is_uppercase)
    };
    !target.is_in("")
        && !target.is_in(MASTERS_GROUP)
        && target.extra.iter().all(|(key, values)| is_valid_key(key) && !values.iter().any(String::is_empty))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::{Value, json};

    fn modes(caller: &str, target: Value) -> String {
        let caller: UserInfo =
            kybern_json::from_value(json!({"username": caller, "extra": {NODE_NAME_KEY: ["n1"]}})).unwrap();
        let target: UserInfo = kybern_json::from_value(target).unwrap();
        Mode::applicable(&caller, &target).iter().map(|mode| mode.name()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_target_determines_the_modes() {
        let account = "system:serviceaccount:a:b";
        for (target, expected) in [
            (json!({"username": "system:node:n1"}), "associated-node arbitrary-node"),
            (json!({"username": "system:node:n2"}), "arbitrary-node"),
            (json!({"username": "system:node:n1", "groups": ["dev"]}), ""),
            (json!({"username": account}), "serviceaccount"),
            (json!({"username": account, "uid": "1"}), ""),
            (json!({"username": "jane", "groups": ["dev"], "extra": {"example.com/a": ["b"]}}), "user-info"),
            (json!({"username": "jane", "groups": [MASTERS_GROUP]}), ""),
            (json!({"username": "jane", "groups": [""]}), ""),
            (json!({"username": "jane", "extra": {"scopes": ["b"]}}), ""),
            (json!({"username": "jane", "extra": {"example.com/a": [""]}}), ""),
        ] {
            assert_eq!(modes(account, target.clone()), expected, "{target}");
        }
        assert_eq!(modes("jane", json!({"username": "system:node:n1"})), "arbitrary-node");
    }
}
