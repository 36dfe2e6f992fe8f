//! Aggregated APIs (`apiregistration.k8s.io`): group versions that are served by extension API servers.
//!
//! `services` caches the APIServices, and `client` manages the connections to extension API servers. `forward` proxies
//! client requests to these servers, and `requests` does the same for in-process components such as controllers.
//! `documents` fetches the servers' discovery and OpenAPI documents, which `discovery` and `openapi` merge with this
//! server's documents. `aggregator` holds all of this state.
//!
//! `tasks` starts the background tasks. The Raft leader checks whether the extension API servers are available
//! (`availability`), registers the group versions of custom resources (`registration`) and publishes the CAs that
//! extension API servers trust (`authentication`).

pub(crate) mod aggregator;
mod authentication;
mod availability;
pub(crate) mod client;
pub(crate) mod discovery;
mod documents;
pub(crate) mod forward;
mod headers;
pub(crate) mod openapi;
pub(crate) mod priorities;
mod registration;
pub(crate) mod requests;
pub(crate) mod services;
pub(crate) mod spec;
pub(crate) mod tasks;

use kybern_api::attributes::UserInfo;

/// The API group that the APIService resource belongs to.
pub(crate) const GROUP: &str = "apiregistration.k8s.io";
const PLURAL: &str = "apiservices";

/// Returns the identity that this server uses for its own requests to extension API servers.
fn aggregator_user() -> UserInfo {
    UserInfo { name: "system:kube-aggregator".into(), groups: vec!["system:masters".into()], ..UserInfo::default() }
}
