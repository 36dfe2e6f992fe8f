//! Runs the clients and watches of one test cluster, from the first request until all watches have seen the final
//! write.

use super::{Client, Endpoint, History, KEY_PREFIX, Recorder, Response, watch_continuously};
use crate::consensus::types::MemberId;
use crate::model::{Revision, TxnOutcome};
use kybern_fuzz::Random;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Time to wait after the last client request until all keys with a time to live have expired.
const EXPIRY_WAIT: Duration = Duration::from_secs(4);

/// Time within which a cluster without faults must accept a write and deliver all events.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Clients and watches that run in the background.
pub(crate) struct Session<F> {
    pub(crate) recorder: Arc<Recorder>,
    find_members: F,
    clients: JoinSet<()>,
    watches: JoinSet<()>,
    /// Number of clients that were started.
    client_count: usize,
    max_pause: Duration,
    stop: CancellationToken,
    final_revision: watch::Sender<Revision>,
}

impl<E: Endpoint, F: Fn() -> Vec<E> + Clone + Send + 'static> Session<F> {
    /// Starts `client_count` clients, which pause for up to `max_pause` between requests, and starts watches on each of
    /// `members`. `find_members` returns the members that currently serve clients.
    pub(crate) fn start(
        find_members: F,
        members: &[MemberId],
        (client_count, max_pause): (usize, Duration),
        random: &mut Random,
    ) -> Self {
        let recorder = Arc::new(Recorder::new());
        let (stop, final_revision) = (CancellationToken::new(), watch::Sender::new(Revision::MAX));
        let (mut clients, mut watches) = (JoinSet::new(), JoinSet::new());
        for number in 0..client_count {
            let client = Client::new(recorder.clone(), number, random.number(), max_pause);
            clients.spawn(client.run(find_members.clone(), stop.clone()));
        }
        for id in members.iter().copied() {
            for (prefix, is_slow) in [("", false), (KEY_PREFIX, true), ("quiet/", false)] {
                let find_members = find_members.clone();
                // If this member is unavailable, use another one. Spread the watches over different members as far as
                // possible, because a member that installs a snapshot never delivers the events that the snapshot
                // skips.
                let find_member = move || {
                    let members = find_members();
                    let other = members.get(id as usize % members.len().max(1));
                    members.iter().find(|member| member.member() == id).or(other).cloned()
                };
                let pause_random = is_slow.then(|| Random::new(random.number()));
                watches.spawn(watch_continuously(
                    find_member,
                    prefix,
                    pause_random,
                    recorder.clone(),
                    final_revision.subscribe(),
                ));
            }
        }
        Self { recorder, find_members, clients, watches, client_count, max_pause, stop, final_revision }
    }

    /// Stops the clients, makes a final write, and waits until every watch has reached that write's revision. Returns
    /// the history and its last revision.
    pub(crate) async fn finish(self) -> Result<(History, Revision), String> {
        self.stop.cancel();
        self.clients.join_all().await;
        tokio::time::sleep(EXPIRY_WAIT).await;
        let client = Client::new(self.recorder.clone(), self.client_count, 0, self.max_pause);
        let write_result =
            tokio::time::timeout(RECOVERY_TIMEOUT, write_until_applied(client, &self.find_members)).await;
        let last_revision = write_result.map_err(|_| "the cluster accepts no writes after the faults have ended")?;
        self.final_revision.send_replace(last_revision);
        let watch_result = tokio::time::timeout(RECOVERY_TIMEOUT, self.watches.join_all()).await;
        watch_result.map_err(|_| format!("watch progress: a watch did not reach revision {last_revision}"))?;
        Ok((self.recorder.history(), last_revision))
    }
}

/// Writes until a write succeeds, and returns its revision.
async fn write_until_applied<E: Endpoint>(mut client: Client, find_members: &(impl Fn() -> Vec<E> + Send)) -> Revision {
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let Some(member) = find_members().pop() else { continue };
        let request = client.marker_request();
        let response = client.send(&member, request).await;
        if let Some(Response::Written(Ok(TxnOutcome::Applied { revision, .. }))) = response {
            return revision;
        }
    }
}
