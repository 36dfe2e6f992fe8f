//! Clients that write, read and watch at random, and record the results.

use super::{KEY_PREFIX, MARKER_PREFIX, Operation, Recorder, Request, Response, WatchRecord};
use crate::consensus::types::MemberId;
use crate::model::{Guard, Op, Revision, Txn, TxnOutcome, WatchItem};
use crate::store::{Error, Watch};
use bytes::Bytes;
use kybern_fuzz::Random;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Number of keys that the clients share. It is small, so that their writes conflict.
const SHARED_KEYS: usize = 8;

/// Longest value in bytes.
const MAX_VALUE_BYTES: usize = 200;

/// Time after which a client gives up on a request, leaving its outcome unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// One in this many requests goes to a random member, even if the previous member responded.
const SWITCH_MEMBER_ONE_IN: usize = 10;

/// One in this many writes is followed by a read from a random member, which must see the write.
const READ_AFTER_WRITE_ONE_IN: usize = 2;

/// Timeout for the read that follows a write. It is short, so that a partitioned member does not stall the client.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before a watch is reopened, or before a client retries when no member is running.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Time after which a watcher reopens its watch. Slow watchers, which pause at random, keep theirs open.
const WATCH_DURATION: Duration = Duration::from_secs(5);

/// Longest pause of a slow watcher, in milliseconds.
const MAX_WATCHER_PAUSE_MILLIS: usize = 6_000;

/// A client's access to one member.
pub(crate) trait Endpoint: Clone + Send + Sync + 'static {
    /// Returns the member's ID.
    fn member(&self) -> MemberId;

    /// Sends a request. Returns `None` if no response arrives.
    fn call(&self, request: Request) -> impl Future<Output = Option<Response>> + Send;

    /// Opens a watch. Returns `None` if the member cannot be reached.
    fn watch(
        &self,
        prefix: Bytes,
        from: Revision,
    ) -> impl Future<Output = Option<Result<Box<dyn Watch>, Error>>> + Send;
}

/// A client that writes and reads.
pub(crate) struct Client {
    recorder: Arc<Recorder>,
    random: Random,
    marker_key: Bytes,
    /// Number of transactions so far.
    txn_count: usize,
    /// The last known revision of each key.
    key_revisions: BTreeMap<Bytes, Revision>,
    /// The newest known revision of the store.
    newest_revision: Revision,
    /// The member that responded to the last request, if there was a response.
    member: Option<MemberId>,
    /// Longest pause between two requests.
    max_pause: Duration,
}

impl Client {
    pub(crate) fn new(recorder: Arc<Recorder>, number: usize, seed: u64, max_pause: Duration) -> Self {
        let marker_key = format!("{MARKER_PREFIX}{number}").into();
        let random = Random::new(seed ^ ((number as u64 + 1) << 32));
        Self {
            recorder,
            random,
            marker_key,
            txn_count: 0,
            key_revisions: BTreeMap::new(),
            newest_revision: 1,
            member: None,
            max_pause,
        }
    }

    /// Sends random requests until it is stopped. `members` returns the running members.
    pub(crate) async fn run<E: Endpoint>(mut self, members: impl Fn() -> Vec<E> + Send, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let pause_micros = self.random.below(self.max_pause.as_micros() as usize) as u64;
            tokio::time::sleep(Duration::from_micros(pause_micros)).await;
            let members = members();
            if members.is_empty() {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            let member = self.choose(&members).clone();
            let request = self.random_request();
            let response = self.send(&member, request).await;
            self.member = response.is_some().then(|| member.member());
            if matches!(response, Some(Response::Written(Ok(_)))) && self.random.one_in(READ_AFTER_WRITE_ONE_IN) {
                let read_member = self.random.choose(&members).clone();
                self.send_within(READ_TIMEOUT, &read_member, Request::Read(KEY_PREFIX.into())).await;
            }
        }
    }

    /// Returns the member for the next request. Like a real client, this one sticks to a member that responds, so most
    /// clients keep working while one member is partitioned.
    fn choose<'a, E: Endpoint>(&mut self, members: &'a [E]) -> &'a E {
        let previous_member = members.iter().find(|member| Some(member.member()) == self.member);
        let keeps_member = !self.random.one_in(SWITCH_MEMBER_ONE_IN);
        previous_member.filter(|_| keeps_member).unwrap_or_else(|| self.random.choose(members))
    }

    /// Sends a request, and records its outcome.
    pub(crate) async fn send(&mut self, member: &impl Endpoint, request: Request) -> Option<Response> {
        self.send_within(REQUEST_TIMEOUT, member, request).await
    }

    async fn send_within(&mut self, timeout: Duration, member: &impl Endpoint, request: Request) -> Option<Response> {
        let called_at = self.recorder.now();
        let response = tokio::time::timeout(timeout, member.call(request.clone())).await.ok().flatten();
        let returned_at = self.recorder.now();
        self.record_revisions(response.as_ref());
        let operation =
            Operation { member: member.member(), called_at, returned_at, request, response: response.clone() };
        self.recorder.record_operation(operation);
        response
    }

    /// Returns a transaction that only writes this client's marker, the per-client key that holds its transaction
    /// count.
    pub(crate) fn marker_request(&mut self) -> Request {
        self.transaction(Vec::new(), Vec::new())
    }

    /// Returns a transaction that only overwrites this client's marker, which is a lease renewal if markers are
    /// configured as leases. Half of the time, it is conditional on the marker's last known revision, like a node's.
    pub(crate) fn renewal_request(&mut self) -> Request {
        let known_revision = self.key_revisions.get(&self.marker_key).copied().filter(|_| self.random.one_in(2));
        let guard = known_revision.map(|revision| Guard::Revision(self.marker_key.clone(), revision));
        self.transaction(guard.into_iter().collect(), Vec::new())
    }

    fn record_revisions(&mut self, response: Option<&Response>) {
        let key_values: Vec<_> = match response {
            Some(Response::Written(Ok(TxnOutcome::Applied { changed, .. }))) => changed.iter().flatten().collect(),
            Some(Response::Written(Ok(TxnOutcome::GuardFailed { current, .. }))) => current.iter().collect(),
            Some(Response::Keys(Ok(listing))) => {
                self.newest_revision = self.newest_revision.max(listing.revision);
                listing.keys.iter().collect()
            }
            _ => return,
        };
        for kv in key_values {
            self.newest_revision = self.newest_revision.max(kv.mod_revision);
            self.key_revisions.insert(kv.key.clone(), kv.mod_revision);
        }
    }

    fn random_request(&mut self) -> Request {
        let key = self.random_key();
        let known_revision = self.key_revisions.get(&key).copied().unwrap_or(1);
        let prefix = if self.random.one_in(2) { key.clone() } else { Bytes::from_static(KEY_PREFIX.as_bytes()) };
        match self.random.below(26) {
            0..=4 => Request::Read(prefix),
            5..=6 => Request::ReadStale(prefix),
            7 => {
                Request::ReadAt(prefix, (self.newest_revision + 3).saturating_sub(self.random.below(100) as u64).max(1))
            }
            8..=10 => self.put_keys(vec![Guard::Revision(key.clone(), known_revision)], &[key]),
            11 => self.put_keys(vec![Guard::Absent(key.clone())], &[key]),
            12 => self.put_keys(vec![Guard::Present(key.clone())], &[key]),
            13..=14 => self.transaction(Vec::new(), vec![Op::Delete(key)]),
            15 => self.transaction(vec![Guard::Revision(key.clone(), known_revision)], vec![Op::Delete(key)]),
            16 => self.put_expiring_key(),
            17 => {
                let second_key = format!("{KEY_PREFIX}pair").into();
                self.put_keys(Vec::new(), &[key, second_key])
            }
            18..=19 => self.put_keys(Vec::new(), &[key]),
            _ => self.renewal_request(),
        }
    }

    fn random_key(&mut self) -> Bytes {
        format!("{KEY_PREFIX}{}", self.random.below(SHARED_KEYS)).into()
    }

    fn random_value(&mut self) -> String {
        let length = self.random.below(MAX_VALUE_BYTES);
        format!("{}-{}", self.txn_count, "v".repeat(length))
    }

    /// Returns a transaction that writes the keys. Half of the time, it asks the store to insert the revision at the
    /// start of each value.
    fn put_keys(&mut self, guards: Vec<Guard>, keys: &[Bytes]) -> Request {
        let revision_offset = self.random.one_in(2).then_some(0);
        let put = |key: &Bytes, value: String| Op::Put {
            key: key.clone(),
            value: value.into(),
            revision_offset,
            lease: 0,
            ttl: None,
        };
        let ops = keys.iter().map(|key| put(key, self.random_value())).collect();
        self.transaction(guards, ops)
    }

    /// Returns a transaction that writes a new key with a TTL of one second.
    fn put_expiring_key(&mut self) -> Request {
        let key = format!("{KEY_PREFIX}expiring/{}/{}", String::from_utf8_lossy(&self.marker_key), self.txn_count);
        let (key, value) = (key.into(), self.random_value().into());
        self.transaction(Vec::new(), vec![Op::Put { key, value, revision_offset: None, lease: 0, ttl: Some(1) }])
    }

    fn transaction(&mut self, guards: Vec<Guard>, mut ops: Vec<Op>) -> Request {
        self.txn_count += 1;
        let (key, value) = (self.marker_key.clone(), self.txn_count.to_string().into());
        ops.push(Op::Put { key, value, revision_offset: None, lease: 0, ttl: None });
        Request::Write(Txn { guards, ops, term: 0 })
    }
}

/// Watches a prefix on the member that `find_member` returns, starting at the first revision, and resumes whenever the
/// watch ends. Returns when it reaches `final_revision`. If `pause_random` is set, the watcher is slow: it uses that
/// random number generator to decide when to pause.
pub(crate) async fn watch_continuously<E: Endpoint>(
    find_member: impl Fn() -> Option<E> + Send,
    prefix: &'static str,
    pause_random: Option<Random>,
    recorder: Arc<Recorder>,
    final_revision: watch::Receiver<Revision>,
) {
    let mut watcher = Watcher { find_member, prefix, pause_random, recorder, final_revision };
    // An empty store is at revision 1, so the first event has revision 2.
    let mut next_revision = 2;
    while next_revision <= *watcher.final_revision.borrow() {
        match watcher.watch(next_revision, usize::MAX).await {
            // Resume immediately, before the oldest revision is compacted too.
            (None, Some(Error::Compacted(oldest))) if oldest > next_revision => {
                next_revision = oldest;
                continue;
            }
            (Some(last), _) => next_revision = last + 1,
            (None, _) => {}
        }
        // Try a watch from a revision that may not exist yet.
        watcher.watch(next_revision + 2, 1).await;
        // A watch from revision 1 always fails as compacted. The error names the oldest available revision, and the
        // member must have every event from that revision on.
        if let (None, Some(Error::Compacted(oldest))) = watcher.watch(1, 1).await {
            watcher.watch(oldest, 1).await;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// A client that watches a prefix.
struct Watcher<F> {
    find_member: F,
    prefix: &'static str,
    /// Set only for a slow watcher: the generator that decides when it pauses.
    pause_random: Option<Random>,
    recorder: Arc<Recorder>,
    /// The last revision of the history, or `Revision::MAX` until that is known.
    final_revision: watch::Receiver<Revision>,
}

impl<E: Endpoint, F: Fn() -> Option<E> + Send> Watcher<F> {
    /// Watches from a revision and reads at most `max_items` items. Returns the last revision received, and the error,
    /// if any, with which the watch was rejected or ended.
    async fn watch(&mut self, from: Revision, max_items: usize) -> (Option<Revision>, Option<Error>) {
        let Some(member) = (self.find_member)() else { return (None, None) };
        let Some(open_result) = member.watch(self.prefix.into(), from).await else { return (None, None) };
        let (member, prefix) = (member.member(), self.prefix.into());
        let mut record = WatchRecord { member, prefix, from, items: Vec::new(), error: None };
        match open_result {
            Ok(watch) => self.read(watch, max_items, &mut record).await,
            Err(error) => record.error = Some(error),
        }
        let (last, error) = (record.items.last().map(|(_, item)| item_revision(item)), record.error.clone());
        self.recorder.record_watch(record);
        (last, error)
    }

    /// Reads items until the watch ends, reaches `final_revision`, or has been open for `WATCH_DURATION`.
    async fn read(&mut self, mut watch: Box<dyn Watch>, max_items: usize, record: &mut WatchRecord) {
        let deadline = Instant::now() + WATCH_DURATION;
        let mut last_revision = record.from - 1;
        while record.items.len() < max_items && last_revision < *self.final_revision.borrow_and_update() {
            let item = tokio::select! {
                biased;
                item = watch.next() => item,
                changed = self.final_revision.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                // A slow watcher keeps its watch open, so that events pile up.
                () = tokio::time::sleep_until(deadline), if self.pause_random.is_none() => return,
            };
            match item {
                Ok(item) => {
                    last_revision = item_revision(&item);
                    record.items.push((self.recorder.now(), item));
                }
                Err(error) => {
                    record.error = Some(error);
                    return;
                }
            }
            // Slow watchers stop pausing once the history's last revision is known.
            let may_pause = *self.final_revision.borrow() == Revision::MAX;
            if let Some(random) = self.pause_random.as_mut().filter(|_| may_pause)
                && random.one_in(20)
            {
                tokio::time::sleep(Duration::from_millis(random.below(MAX_WATCHER_PAUSE_MILLIS) as u64)).await;
            }
        }
    }
}

/// Returns the revision up to which a watch has delivered all events.
fn item_revision(item: &WatchItem) -> Revision {
    match item {
        WatchItem::Events(revision, _) | WatchItem::Progress(revision) => *revision,
    }
}
