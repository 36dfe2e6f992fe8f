//! Finds problems with the servers and the witness.

use super::{ClusterState, Problem, ServerState};
use crate::members::{DATA_DIFFERS, INCOMPLETE_LOG, MemberRole};

/// Clock skew in milliseconds above which the validity checks for certificates, tokens and Leases can go wrong.
pub(super) const MAX_CLOCK_OFFSET_MS: i64 = 2_000;

/// The start of the problem of a server that responds, but fails its readiness checks.
pub(super) const NOT_READY: &str = "is not ready";

pub(super) fn find_problems(state: &ClusterState) -> Vec<Problem> {
    let mut problems = Vec::new();
    if !state.has_quorum {
        problems.push(explain_lost_quorum(&state.servers));
    }
    problems.extend(find_data_mismatch(&state.servers));
    problems.extend(state.servers.iter().flat_map(|server| check_server(server, state)));
    problems
}

fn explain_lost_quorum(servers: &[ServerState]) -> Problem {
    // A server that is still joining has no vote, so it does not count towards the quorum.
    let voters: Vec<&ServerState> = servers.iter().filter(|server| server.entry.role != MemberRole::Learner).collect();
    let (total, down) = (voters.len(), voters.iter().filter(|server| server.is_unreachable()).count());
    match (total / 2 + 1).saturating_sub(total - down) {
        0 => Problem::new(
            "the cluster",
            "is not available: no majority of its servers is in contact",
            "check that the servers, and any witness, are running and can reach each other's peer port",
        ),
        missing => Problem::new(
            "the cluster",
            format!("is not available: {down} of its {total} servers are not working"),
            format!("start at least {missing} of them; if they are lost for good, see `kybern server recover`"),
        ),
    }
}

/// Reports servers whose data differs when it is unknown which copy is damaged. The administrator then has to compare
/// the servers' snapshots.
fn find_data_mismatch(servers: &[ServerState]) -> Option<Problem> {
    let differing_servers = servers.iter().filter(|server| server.entry.disk == DATA_DIFFERS);
    let names: Vec<&str> = differing_servers.map(|server| server.entry.name.as_str()).collect();
    let remedy = "start all servers; if it persists, save a snapshot on each with `kybern snapshot save --local FILE`, \
                  compare them with `kybern snapshot diff FILE --to FILE`, and remove the server with the wrong data";
    let problem = || {
        let subject = format!("the servers {}", names.join(" and "));
        Problem::new(subject, "have different data, and it is unknown which copy is damaged", remedy)
    };
    (!names.is_empty()).then(problem)
}

fn check_server(server: &ServerState, state: &ClusterState) -> Vec<Problem> {
    let ServerState { entry, problem, upgrade_failure, reported, clock_offset_ms } = server;
    let subject = format!("server {}", entry.name);
    let mut problems = Vec::new();
    let mut add = |cause: &str, remedy: &str| problems.push(Problem::new(subject.clone(), cause, remedy));
    match entry.disk.as_str() {
        "full" => add("has no free disk space, so the cluster refuses writes", "free some in its data directory"),
        "damaged" => add(
            "has damaged data and serves no requests",
            "remove it with `kybern server remove`, then let it join again",
        ),
        _ if problem.starts_with(NOT_READY) && !state.has_quorum => add(
            "is running, but has no contact with a majority of the servers",
            "start the others, and check that the servers can reach each other's peer port",
        ),
        _ if problem.starts_with(NOT_READY) => add(problem, "see `journalctl -u kybern-server` there"),
        _ if !problem.is_empty() => {
            add(
                problem,
                "check that its machine is reachable and runs the kybern-server service, \
                 and see `journalctl -u kybern-server` there",
            );
        }
        _ if entry.role == MemberRole::Learner => {
            add("has not caught up with the others", "see its log, or remove it with `kybern server remove`");
        }
        _ => {}
    }
    reported.iter().for_each(|reported| add(&reported.cause, &reported.remedy));
    if entry.log.ends_with(INCOMPLETE_LOG) {
        add(
            "has a log that is too short for a server that is down",
            "start that server; until it has caught up, only the other one has all the data",
        );
    }
    if !upgrade_failure.is_empty() {
        add(
            &format!("has its old version, because the last upgrade failed: {upgrade_failure}"),
            "fix the cause, and run `kybern upgrade` again",
        );
    }
    // Compare the servers' clocks only with each other, because the clock of the machine that runs this command may be
    // wrong.
    let others = state.servers.iter().filter(|other| !other.entry.api_address.is_empty() && other.problem.is_empty());
    let ahead_ms =
        others.filter_map(|other| Some((*clock_offset_ms)? - other.clock_offset_ms?)).max().unwrap_or_default();
    if problem.is_empty() && !entry.api_address.is_empty() && ahead_ms > MAX_CLOCK_OFFSET_MS {
        add(
            &format!("has a clock that is {} s ahead of another server's", ahead_ms / 1_000),
            "synchronise the clocks of all machines, for example with `timedatectl set-ntp true`",
        );
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::super::single_problem_text;
    use super::*;
    use crate::members::ServerEntry;

    fn server(name: &str, role: MemberRole) -> ServerState {
        let api = if role == MemberRole::Witness { String::new() } else { "10.0.0.1:6443".into() };
        let entry = ServerEntry { name: name.into(), role, api_address: api, ..ServerEntry::default() };
        ServerState { entry, clock_offset_ms: Some(0), ..ServerState::default() }
    }

    fn explain(servers: Vec<ServerState>) -> String {
        single_problem_text(&find_problems(&ClusterState { servers, has_quorum: true, ..ClusterState::default() }))
    }

    #[test]
    fn each_server_problem_is_explained() {
        let (a, b) = (server("a", MemberRole::Leader), server("b", MemberRole::Follower));
        assert_eq!(explain(vec![a.clone(), b.clone(), server("w", MemberRole::Witness)]), "");
        let with_disk = |disk: &str| {
            let entry = ServerEntry { disk: disk.into(), ..b.entry.clone() };
            ServerState { entry, ..b.clone() }
        };
        let incomplete = ServerEntry { log: "9 of 9 MiB, incomplete".into(), ..server("w", MemberRole::Witness).entry };
        let reported = vec![kybern_upgrade::HostProblem { cause: "is slow".into(), remedy: "wait".into() }];
        for (other, expected) in [
            (ServerState { reported, ..b.clone() }, "server b is slow; wait"),
            (with_disk("full"), "server b has no free disk space"),
            (with_disk("damaged"), "server b has damaged data"),
            (server("b", MemberRole::Learner), "server b has not caught up"),
            (ServerState { problem: "does not respond: refused".into(), ..b.clone() }, "server b does not respond"),
            (ServerState { upgrade_failure: "no space".into(), ..b.clone() }, "the last upgrade failed: no space;"),
            (ServerState { clock_offset_ms: Some(61_000), ..b.clone() }, "server b has a clock that is 61 s ahead"),
            (ServerState { entry: incomplete, ..ServerState::default() }, "server w has a log that is too short"),
        ] {
            let problem = explain(vec![a.clone(), other]);
            assert!(problem.contains(expected), "{problem}, not {expected}");
        }
    }

    #[test]
    fn differing_servers_are_reported_with_advice_to_compare_snapshots() {
        let differs = |name: &str| {
            let state = server(name, MemberRole::Follower);
            ServerState { entry: ServerEntry { disk: DATA_DIFFERS.into(), ..state.entry }, ..ServerState::default() }
        };
        let problem = explain(vec![differs("a"), differs("b"), server("w", MemberRole::Witness)]);
        assert!(problem.starts_with("the servers a and b have different data"), "{problem}");
        assert!(problem.contains("`kybern snapshot diff "), "{problem}");
    }

    #[test]
    fn lost_quorum_is_reported_first() {
        let lost = ServerState { problem: "does not respond".into(), ..server("b", MemberRole::Follower) };
        let joining = ServerState { problem: lost.problem.clone(), ..server("d", MemberRole::Learner) };
        let waiting = ServerState { problem: NOT_READY.into(), ..server("a", MemberRole::Follower) };
        let servers = vec![waiting, lost.clone(), lost, joining];
        let problems = find_problems(&ClusterState { servers, ..ClusterState::default() });
        let expected = "the cluster is not available: 2 of its 3 servers are not working; start at least 1 of them";
        assert!(problems[0].to_string().starts_with(expected), "{}", problems[0]);
    }

    #[test]
    fn the_running_server_of_a_cluster_without_a_quorum_need_not_be_started() {
        let waiting =
            ServerState { problem: format!("{NOT_READY}: the checks etcd fail"), ..server("a", MemberRole::Follower) };
        let problems = find_problems(&ClusterState { servers: vec![waiting], ..ClusterState::default() });
        assert!(problems[1].to_string().starts_with("server a is running, but has no contact"), "{}", problems[1]);
    }
}
