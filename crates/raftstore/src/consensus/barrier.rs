//! The read barrier, which makes reads linearizable: it waits until this member has applied everything that the leader
//! has committed. A single round trip to the leader (called a round) serves all callers that are waiting.
//!
//! A caller joins the next round, never the round in progress: its read must see everything that was committed before
//! the call.
//!
//! A cluster's only voter needs no round while it has applied its whole log.

use crate::consensus::context::{LEADER_TIMEOUT, Leader, MemberContext, Route};
use crate::consensus::reports::{MemberReports, WitnessLog};
use crate::consensus::types::MemberId;
use crate::disk::disk_space::FullDisks;
use crate::known_bugs::{KnownBug, is_on};
use crate::model::Revision;
use crate::net::peers::ChannelKind;
use crate::net::request_stream::RequestStream;
use crate::store::Error;
use kybern_supervise::catch_panic;
use kybern_wire::raft as wire;
use openraft::ReadPolicy;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// A member that does not apply the committed entries within this time is too far behind to serve reads.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The open stream to the last known leader.
#[derive(Default)]
struct LeaderStream {
    leader_id: MemberId,
    requests: RequestStream<wire::ReadIndexRequest, wire::ReadIndexResponse>,
}

type ResultSender = oneshot::Sender<Result<Revision, Error>>;

/// Handle for waiting on a member's read barrier.
#[derive(Clone)]
pub(crate) struct ReadBarrier(mpsc::UnboundedSender<ResultSender>);

/// Creates a read barrier, and the receiver that must be passed to [`run`].
pub(crate) fn read_barrier() -> (ReadBarrier, mpsc::UnboundedReceiver<ResultSender>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (ReadBarrier(sender), receiver)
}

impl ReadBarrier {
    /// Waits until this member has applied everything committed before the call. Returns the revision at that point.
    pub(crate) async fn wait(&self, context: &MemberContext) -> Result<Revision, Error> {
        let revision = if is_up_to_date_only_voter(context) {
            // Lets other tasks run if a caller reads in a loop.
            tokio::task::coop::consume_budget().await;
            context.data_health.check()?;
            context.metrics.record_read_barrier();
            context.replica.state().revision
        } else {
            let (sender, receiver) = oneshot::channel();
            self.0.send(sender).map_err(|_| Error::Stopped)?;
            receiver.await.unwrap_or(Err(Error::Stopped))?
        };
        // The caller is about to rely on idle watchers reporting this revision. Waking them takes the lock of the
        // watches, so it is done here and not in the round, which runs on Raft's thread.
        context.replica.notify_progress();
        Ok(revision)
    }
}

/// Returns true if this member is the leader and the only voter, and has applied its whole log. No entry can be
/// committed without being in the only voter's log. That includes a membership change, so no other member can be ahead.
fn is_up_to_date_only_voter(context: &MemberContext) -> bool {
    // The order matters: `only_voter` is read after the applied index and before the appended index. If the two indexes
    // are equal, `only_voter` therefore reflects the membership as of the last log entry.
    let applied_index = *context.applied_index.borrow();
    context.only_voter.load(Ordering::SeqCst) == context.id
        && context.appended_index.load(Ordering::SeqCst) == applied_index
        && context.is_serving_leader()
}

/// Runs one round at a time until every [`ReadBarrier`] is dropped or the member stops. A panic fails only the current
/// round.
pub(crate) async fn run(context: Arc<MemberContext>, mut callers: mpsc::UnboundedReceiver<ResultSender>) {
    let mut stream = LeaderStream::default();
    while let Some(first) = callers.recv().await {
        let mut waiting = vec![first];
        while let Ok(caller) = callers.try_recv() {
            waiting.push(caller);
        }
        context.metrics.record_read_barrier();
        let result = catch_panic("read-barrier", run_round(&context, &mut stream)).await;
        let result = result.unwrap_or_else(|| Err(Error::NoLeader("the read barrier panicked".into())));
        while is_on(KnownBug::ReadIndexReused)
            && let Ok(late_caller) = callers.try_recv()
        {
            waiting.push(late_caller);
        }
        for caller in waiting {
            let _ = caller.send(result.clone());
        }
    }
}

async fn run_round(context: &MemberContext, stream: &mut LeaderStream) -> Result<Revision, Error> {
    context.data_health.check()?;
    let index = read_index(context, stream).await?;
    let mut applied = context.applied_index.subscribe();
    let wait_result =
        tokio::time::timeout(APPLY_TIMEOUT, applied.wait_for(|applied_index| *applied_index >= index)).await;
    match wait_result {
        Ok(Ok(_)) => {}
        Ok(Err(_)) => return Err(Error::Stopped),
        Err(_) => return Err(Error::NoLeader("this member is too far behind".into())),
    }
    Ok(context.replica.state().revision)
}

/// Asks the leader for the read index: the log index that this member must have applied before it serves the read.
/// Retries until it succeeds or `LEADER_TIMEOUT` has passed.
async fn read_index(context: &MemberContext, stream: &mut LeaderStream) -> Result<u64, Error> {
    let deadline = Instant::now() + LEADER_TIMEOUT;
    loop {
        let result = match context.wait_for_leader(deadline).await? {
            Route::Local(_) => confirmed_read_index(context).await,
            Route::Remote(leader) => remote_read_index(context, &leader, stream).await,
        };
        match result {
            Ok(index) => return Ok(index),
            Err(reason) if Instant::now() >= deadline => return Err(Error::NoLeader(reason)),
            Err(reason) => {
                tracing::debug!(reason, "cannot get the leader's read index");
                context.wait_for_leadership_change().await;
            }
        }
    }
}

/// Returns this member's read index if a quorum confirms that it is the leader.
pub(crate) async fn confirmed_read_index(context: &MemberContext) -> Result<u64, String> {
    let result = context.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
    result.map(|linearizer| linearizer.read_log_id().index()).map_err(|error| error.to_string())
}

async fn remote_read_index(context: &MemberContext, leader: &Leader, stream: &mut LeaderStream) -> Result<u64, String> {
    if stream.leader_id != leader.id {
        *stream = LeaderStream { leader_id: leader.id, ..LeaderStream::default() };
    }
    let call = stream.requests.send(wire::ReadIndexRequest {}, |requests| async {
        context.peers.client(&leader.address, ChannelKind::Control, Some(leader.id)).await?.read_index(requests).await
    });
    let result = tokio::time::timeout(context.peers.request_timeout(), call).await;
    let disconnect = || context.peers.disconnect(&leader.address, ChannelKind::Control);
    match result {
        Ok(Ok(response)) if response.is_leader => {
            let wire::ReadIndexResponse {
                full_disks: members, refuses_data, damaged, conflicting, witness_log, ..
            } = response;
            context.disk_space.set_full_disks(FullDisks { members, refuses_data });
            let witness_log = witness_log.map(WitnessLog::from);
            context.reports.set_cluster_reports(MemberReports { damaged, conflicting, witness_log });
            Ok(response.index)
        }
        Ok(Ok(_)) => Err("the member is not the leader".into()),
        Ok(Err(status)) => {
            disconnect();
            Err(status.to_string())
        }
        Err(_) => {
            disconnect();
            Err("the leader does not respond".into())
        }
    }
}
