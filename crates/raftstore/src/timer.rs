//! Runs openraft's timer only while an election may be needed.
//!
//! That timer ticks five times per heartbeat interval, which would be most of an idle server's CPU usage. A leader
//! needs it only to send heartbeats, so this module sends them instead. A follower needs it only after the leader has
//! gone silent.

use crate::config::ElectionTiming;
use crate::context::MemberContext;
use crate::types::{Raft, TypeConfig};
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use std::sync::Arc;
use std::time::Duration;

/// The member's situation, as far as timers are concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TimerMode {
    /// This member is the leader, and there are no other members.
    SoleMember,
    /// This member is the leader of other members.
    Leader,
    /// This member follows a leader. No election can start until `time_until_election` has passed.
    Follower { time_until_election: Duration },
    /// No leader is known, or the leader has been silent for the shortest election timeout.
    Leaderless,
}

/// Starts openraft's timer again when dropped, so that Raft keeps working if this task panics.
struct StartTimerOnDrop<'a>(&'a Raft);

impl Drop for StartTimerOnDrop<'_> {
    fn drop(&mut self) {
        self.0.runtime_config().tick(true);
    }
}

/// Starts and stops openraft's timer, and sends the leader's heartbeats, until Raft stops.
pub(crate) async fn run(context: Arc<MemberContext>, timing: ElectionTiming) {
    let raft = &context.raft;
    let _timer_guard = StartTimerOnDrop(raft);
    let mut server_metrics = raft.server_metrics();
    loop {
        let (is_leader, has_leader, member_count, voter_count) = {
            let server_metrics = server_metrics.borrow_and_update();
            let members = &server_metrics.membership_config;
            let has_leader = server_metrics.current_leader.is_some_and(|leader| leader != server_metrics.id);
            (server_metrics.state.is_leader(), has_leader, members.nodes().count(), members.voter_ids().count())
        };
        let mode = if is_leader {
            if member_count == 1 { TimerMode::SoleMember } else { TimerMode::Leader }
        } else if has_leader && voter_count > 1 {
            let Ok(mode) = follower_mode(raft, timing.election_min).await else { return };
            mode
        } else {
            // This includes a cluster's only voter, which elects itself at the next tick without waiting for a lease.
            TimerMode::Leaderless
        };
        raft.runtime_config().tick(mode == TimerMode::Leaderless);
        if mode == TimerMode::Leader && raft.trigger().heartbeat().await.is_err() {
            return;
        }
        let next_check = match mode {
            TimerMode::SoleMember => Duration::MAX,
            TimerMode::Follower { time_until_election } => time_until_election,
            TimerMode::Leader | TimerMode::Leaderless => timing.heartbeat,
        };
        if let Ok(Err(_)) = tokio::time::timeout(next_check, server_metrics.changed()).await {
            return;
        }
    }
}

/// Returns the situation of a follower, which depends on when it last heard from the leader. The leader's lease is
/// not added to `election_min`, because openraft cancels the lease at startup and during a leadership transfer.
async fn follower_mode(raft: &Raft, election_min: Duration) -> Result<TimerMode, Fatal<TypeConfig>> {
    let last_contact = raft.with_raft_state(|state| state.vote_last_modified()).await?;
    let time_until_election =
        last_contact.and_then(|at| election_min.checked_sub(at.elapsed())).filter(|time| !time.is_zero());
    Ok(time_until_election
        .map_or(TimerMode::Leaderless, |time_until_election| TimerMode::Follower { time_until_election }))
}
