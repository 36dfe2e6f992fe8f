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
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

type RaftInstant = openraft::alias::InstantOf<TypeConfig>;

/// The member's situation, as far as timers are concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TimerMode {
    /// This member is the leader, and there are no other members.
    SoleMember,
    /// This member is the leader of other members.
    Leader,
    /// This member follows a leader. No election can start until `time_until_election` has passed.
    Follower { time_until_election: Duration },
    /// No leader is known, or the leader has been silent for so long that an election may start.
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
    let mut previous_contact = None;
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
            let Ok(last_contact) = raft.with_raft_state(|state| state.vote_last_modified()).await else { return };
            follower_mode(last_contact, std::mem::replace(&mut previous_contact, last_contact), timing)
        } else {
            // This includes a cluster's only voter, which elects itself at the next tick without waiting for a lease.
            TimerMode::Leaderless
        };
        raft.runtime_config().tick(mode == TimerMode::Leaderless);
        if mode == TimerMode::Leader {
            if raft.trigger().heartbeat().await.is_err() {
                return;
            }
            context.heartbeat_sent.notify_waiters();
        }
        let next_check = match mode {
            TimerMode::SoleMember => Duration::MAX,
            TimerMode::Follower { time_until_election } => time_until_election,
            TimerMode::Leader | TimerMode::Leaderless => timing.heartbeat,
        };
        tokio::select! {
            changed = server_metrics.changed() => if changed.is_err() { return },
            () = context.lease_cancelled.notified() => previous_contact = None,
            () = tokio::time::sleep(next_check) => {}
        }
    }
}

/// Returns the situation of a follower that last heard from the leader at `last_contact`.
///
/// No election starts during the leader's lease, but openraft cancels the lease at startup and in a leadership
/// transfer. The lease therefore counts only if the leader has made contact again since `previous_contact`. If
/// that contact follows a transfer that fails, the election takes at most as long as after the loss of a leader.
fn follower_mode(
    last_contact: Option<RaftInstant>,
    previous_contact: Option<RaftInstant>,
    timing: ElectionTiming,
) -> TimerMode {
    let has_lease = previous_contact.is_some() && last_contact > previous_contact;
    let timeout =
        if has_lease { timing.election_timeout + timing.min_election_delay() } else { timing.min_election_delay() };
    let time_until_election =
        last_contact.and_then(|at| timeout.checked_sub(at.elapsed())).filter(|time| !time.is_zero());
    time_until_election.map_or(TimerMode::Leaderless, |time_until_election| TimerMode::Follower { time_until_election })
}

/// Sleeps for `duration`. On a leader with followers, the sleep lasts 75 % to 125 % of that and ends at a heartbeat if
/// possible, so that periodic work needs no wake-up of its own.
pub(crate) async fn aligned_sleep(context: &MemberContext, duration: Duration) {
    let sends_heartbeats = context.leadership.borrow().leading && context.only_voter.load(Ordering::Relaxed) == 0;
    if sends_heartbeats {
        sleep_until_heartbeat(&context.heartbeat_sent, duration).await;
    } else {
        tokio::time::sleep(duration).await;
    }
}

async fn sleep_until_heartbeat(heartbeat_sent: &Notify, duration: Duration) {
    let (tolerance, start) = (duration / 4, Instant::now());
    let heartbeat = async {
        while start.elapsed() < duration - tolerance {
            heartbeat_sent.notified().await;
        }
    };
    let _ = tokio::time::timeout(duration + tolerance, heartbeat).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_follower_relies_on_the_lease_only_after_a_new_contact() {
        let (timing, first) = (ElectionTiming::default(), Some(RaftInstant::now()));
        let follower = |time_until_election| TimerMode::Follower { time_until_election };
        assert_eq!(follower_mode(first, None, timing), follower(timing.min_election_delay()));
        tokio::time::advance(timing.min_election_delay()).await;
        assert_eq!(follower_mode(first, first, timing), TimerMode::Leaderless);
        let second = Some(RaftInstant::now());
        assert_eq!(
            follower_mode(second, first, timing),
            follower(timing.election_timeout + timing.min_election_delay())
        );
        assert_eq!(follower_mode(None, None, timing), TimerMode::Leaderless);
    }

    #[tokio::test(start_paused = true)]
    async fn a_sleep_ends_with_the_first_heartbeat_within_its_tolerance() {
        for (heartbeat_millis, expected_millis) in [(350, 1_050), (100, 800), (700, 1_250)] {
            let (heartbeat_sent, start) = (Notify::new(), Instant::now());
            let send_heartbeats = async {
                loop {
                    tokio::time::sleep(Duration::from_millis(heartbeat_millis)).await;
                    heartbeat_sent.notify_waiters();
                }
            };
            tokio::select! {
                () = sleep_until_heartbeat(&heartbeat_sent, Duration::from_secs(1)) => {}
                () = send_heartbeats => {}
            }
            assert_eq!(start.elapsed(), Duration::from_millis(expected_millis), "every {heartbeat_millis} ms");
        }
    }
}
