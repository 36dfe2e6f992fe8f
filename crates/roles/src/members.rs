//! The API behind `kybern server list` and `kybern server remove`: its message types and its handler.

use super::store_member::{API_ADDRESS_KEY, LEVEL_KEY, VERSION_KEY};
use bytes::Bytes;
use kybern_api::attributes::UserInfo;
use kybern_api::error::{Reason, Status};
use kybern_apiserver::{PathHandler, PathResponse};
use kybern_raftstore::node::RaftStore;
use kybern_raftstore::store::{Error as StoreError, Store};
use kybern_raftstore::{MemberInfo, MemberReports, WitnessLog};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};

/// The URL path of this API. Only administrators are allowed to use it.
pub const PATH: &str = "/kybern/v1/servers";

/// A request to list the servers, optionally after removing one. The response is always the resulting list of members.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ServersRequest {
    /// ID of a server to remove permanently.
    pub remove: Option<u64>,
    /// True if the client accepts a list that may be outdated. Without a quorum, only such a list is available.
    #[serde(rename = "is_stale", default)]
    pub allows_stale: bool,
}

/// The role of a member in Raft. It is sent as the word in [`Self::part`], which released versions expect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRole {
    /// Orders all writes.
    #[serde(rename = "leads")]
    Leader,
    /// Votes, and has a copy of the data.
    #[default]
    #[serde(rename = "votes")]
    Follower,
    /// Is still catching up, and has no vote.
    #[serde(rename = "joins")]
    Learner,
    /// Votes, but stores only the log.
    #[serde(rename = "witness")]
    Witness,
}

impl MemberRole {
    /// Returns the word in the column `ROLE` of `kybern server list`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Witness => "witness",
        }
    }

    /// Returns the word in the column `PART` of `kybern server list`, which scripts parse.
    pub fn part(self) -> &'static str {
        match self {
            Self::Leader => "leads",
            Self::Follower => "votes",
            Self::Learner => "joins",
            Self::Witness => "witness",
        }
    }
}

/// A member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerEntry {
    /// ID in Raft.
    pub id: u64,
    /// Name of the server.
    pub name: String,
    /// Address at which the other servers reach it.
    pub address: String,
    /// Role in Raft.
    #[serde(rename = "part")]
    pub role: MemberRole,
    /// `damaged` if its data is damaged, [`DATA_DIFFERS`] if its data differs from another server's and it is unknown
    /// which is damaged, `full` if its disk is full, otherwise empty.
    #[serde(default)]
    pub disk: String,
    /// For a witness, a description of its log's size. Empty for other members.
    #[serde(default)]
    pub log: String,
    /// Address of its API. Empty for a witness.
    #[serde(rename = "api", default)]
    pub api_address: String,
    /// Its version.
    #[serde(default)]
    pub version: String,
    /// The highest feature level that it supports.
    #[serde(default)]
    pub level: u32,
}

/// The cluster-wide state from which each member's role, disk state and log description are derived.
struct MemberStates {
    leader: Option<u64>,
    members_with_full_disk: Vec<u64>,
    reports: MemberReports,
}

impl ServerEntry {
    fn from_member(member: MemberInfo, states: &MemberStates) -> Self {
        let is_witness = member.member.is_witness();
        let role = match member.voter {
            true if states.leader == Some(member.id) => MemberRole::Leader,
            true if is_witness => MemberRole::Witness,
            true => MemberRole::Follower,
            false => MemberRole::Learner,
        };
        let disk = if states.reports.damaged.contains(&member.id) {
            "damaged"
        } else if states.reports.conflicting.contains(&member.id) {
            DATA_DIFFERS
        } else if states.members_with_full_disk.contains(&member.id) {
            "full"
        } else {
            ""
        };
        let metadata = |key: &str| member.member.meta.get(key).cloned().unwrap_or_default();
        Self {
            id: member.id,
            name: member_name(&member),
            api_address: metadata(API_ADDRESS_KEY),
            version: metadata(VERSION_KEY),
            level: metadata(LEVEL_KEY).parse().unwrap_or(1),
            address: member.member.peer,
            role,
            disk: disk.to_owned(),
            log: states.reports.witness_log.filter(|_| is_witness).map(describe_log).unwrap_or_default(),
        }
    }
}

/// Returns the server's name.
pub fn member_name(member: &MemberInfo) -> String {
    member.member.meta.get("name").cloned().unwrap_or_default()
}

/// The disk state of a server whose data differs from another server's, while it is unknown which one is damaged.
pub const DATA_DIFFERS: &str = "differs";

/// Appended to the description of a witness's log if the log lacks entries that a server needs.
pub const INCOMPLETE_LOG: &str = "incomplete";

fn describe_log(log: WitnessLog) -> String {
    let size = format!("{} of {} MiB", log.bytes.div_ceil(1 << 20), log.limit >> 20);
    if log.is_incomplete { format!("{size}, {INCOMPLETE_LOG}") } else { size }
}

/// Handles the requests to list and remove servers.
pub(super) struct ServersHandler(Weak<RaftStore>);

impl ServersHandler {
    pub(super) fn new(store: &Arc<RaftStore>) -> Self {
        Self(Arc::downgrade(store))
    }
}

#[async_trait::async_trait]
impl PathHandler for ServersHandler {
    async fn post(&self, user: &UserInfo, body: Bytes) -> Result<PathResponse, Status> {
        let request: ServersRequest = kybern_json::from_slice(&body).map_err(|e| Status::bad_request(e.to_string()))?;
        let unavailable = |e: StoreError| match e {
            StoreError::NoLeader(reason) => Status::new(Reason::ServiceUnavailable, reason),
            other => Status::new(Reason::ServiceUnavailable, other.to_string()),
        };
        let store = self.0.upgrade().ok_or_else(|| unavailable(StoreError::Stopped))?;
        if let Some(id) = request.remove {
            store.remove_member(id).await.map_err(unavailable)?;
            tracing::info!(user = %user.name, id, "removed a server from the cluster");
        }
        if !request.allows_stale {
            store.read_barrier().await.map_err(unavailable)?;
        }
        let leader = store.leadership().borrow().leader;
        let members_with_full_disk = store.full_disks().borrow().members.clone();
        let states = MemberStates { leader, members_with_full_disk, reports: store.reports() };
        let list: Vec<ServerEntry> =
            store.members().into_iter().map(|m| ServerEntry::from_member(m, &states)).collect();
        kybern_json::to_vec(&list).map(PathResponse::from).map_err(|e| Status::internal(e.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_raftstore::Member;

    #[test]
    fn the_list_shows_the_states_of_servers_and_of_the_witness() {
        let log = WitnessLog { bytes: (3 << 20) + 1, limit: 1 << 30, is_incomplete: false };
        let mut reports = MemberReports { damaged: vec![2], conflicting: vec![5], witness_log: Some(log) };
        let summary = |member: Member, id: u64, reports: &MemberReports| {
            let states = MemberStates { leader: Some(1), members_with_full_disk: vec![1, 2], reports: reports.clone() };
            let entry = ServerEntry::from_member(MemberInfo { id, member, voter: id != 4 }, &states);
            [entry.role.part().to_owned(), entry.disk, entry.log].join("/")
        };
        assert_eq!(summary(Member::default(), 1, &reports), "leads/full/");
        assert_eq!(summary(Member::default(), 2, &reports), "votes/damaged/");
        assert_eq!(summary(Member::default(), 5, &reports), "votes/differs/");
        assert_eq!(summary(Member::default(), 4, &reports), "joins//");
        let witness = Member::default().into_witness();
        assert_eq!(summary(witness.clone(), 3, &reports), "witness//4 of 1024 MiB");
        reports.witness_log = Some(WitnessLog { is_incomplete: true, ..log });
        assert_eq!(summary(witness, 3, &reports), "witness//4 of 1024 MiB, incomplete");
    }
}
