//! Forwards proposals to the leader.

use crate::context::{Leader, MemberContext};
use crate::known_bugs::{KnownBug, is_on};
use crate::net::peers::ChannelKind;
use crate::propose::ProposalGroup;
use kybern_wire::raft as wire;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Maximum number of groups in flight to the leader. Proposals that arrive in the meantime form the next group.
const IN_FLIGHT: usize = 4;

/// Forwards groups of proposals.
pub(crate) struct Forwarder {
    context: Arc<MemberContext>,
    slots: Arc<Semaphore>,
}

impl Forwarder {
    pub(crate) fn new(context: Arc<MemberContext>) -> Self {
        Self { context, slots: Arc::new(Semaphore::new(IN_FLIGHT)) }
    }

    /// Forwards a group as soon as a slot is free. Does not wait for its outcome.
    pub(crate) async fn forward(self: &Arc<Self>, group: ProposalGroup, leader: Leader) {
        let Ok(slot) = self.slots.clone().acquire_owned().await else { return };
        let forwarder = self.clone();
        tokio::spawn(async move {
            let refused_group = forwarder.send(group, &leader).await;
            drop(slot);
            if let Some(group) = refused_group.and_then(|group| group.fail_overdue(&forwarder.context.pending)) {
                forwarder.context.wait_for_leadership_change().await;
                forwarder.context.queue.requeue(group).await;
            }
        });
    }

    /// Sends a group, and returns it if it was definitely not proposed. If the outcome is unknown, nothing more is done
    /// here: the callers get their result when the entry, or the next leader's first entry, is applied.
    #[tracing::instrument(name = "forward", level = "debug", skip_all, fields(leader = leader.id, count = group.len()))]
    async fn send(&self, group: ProposalGroup, leader: &Leader) -> Option<ProposalGroup> {
        let context = &self.context;
        let mut client = match context.peers.client(&leader.address, ChannelKind::Bulk, Some(leader.id)).await {
            Ok(client) => client,
            Err(error) => {
                tracing::debug!(%error, "cannot connect to the leader");
                return group.retain_waiting(&context.pending, leader.term);
            }
        };
        let mut group = group;
        // If the leader refuses new data, the remaining proposals are sent again immediately and separately: in
        // the queue they would be grouped with new data again, and refused with it.
        for _ in 0..2 {
            group = group.claim(&context.pending, leader.term)?;
            context.metrics.forwarded();
            let request = wire::ProposeRequest { term: leader.term, batch: group.batch() };
            match client.propose(request).await {
                Ok(response) if response.get_ref().proposed => return None,
                Ok(response) if response.get_ref().full => {
                    group = group.unclaim(&context.pending)?.reject_data(&context.pending)?;
                }
                Ok(_) => return group.unclaim(&context.pending),
                // The request was refused before it was processed: another member uses that address now.
                Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                    return group.unclaim(&context.pending);
                }
                Err(status) => {
                    tracing::debug!(%status, "the outcome of forwarded proposals is unknown");
                    context.peers.disconnect(&leader.address, ChannelKind::Bulk);
                    if is_on(KnownBug::UnknownOutcomeRetried) {
                        return group.unclaim(&context.pending);
                    }
                    return None;
                }
            }
        }
        Some(group)
    }
}
