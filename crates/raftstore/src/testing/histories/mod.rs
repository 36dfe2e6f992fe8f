//! Records a history (the requests and responses that a cluster's clients observe), and checks it against the store's
//! guarantees.
//!
//! Every client transaction also writes a sequence number to the client's own key, which is called its marker. The
//! transaction's revision can therefore be found even if the response was lost. This makes the check simple, because
//! revisions give the order of all operations.
//!
//! The `replay` module rebuilds the keys at each revision from the watch events. The `operations` module compares every
//! response with those keys, and checks that the order respects real time: if A ended before B began, A must come
//! first. The `watches` module checks that no watch misses an event.
//!
//! The simulation and the tests with real processes share this code.

mod check;
mod client;
mod exhaustive;
mod operations;
mod processes;
mod replay;
mod session;
mod tests;
mod watches;

pub(crate) use check::{Failure, Summary, check};
pub(crate) use client::{Client, Endpoint, watch_continuously};
pub(crate) use session::Session;

use crate::consensus::types::MemberId;
use crate::model::{KeyValue, Revision, Txn, TxnOutcome, WatchItem, prefix_end};
use crate::store::{Error, Store, View};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Prefix of the clients' keys.
pub(crate) const KEY_PREFIX: &str = "k/";

/// Prefix of the clients' marker keys.
pub(crate) const MARKER_PREFIX: &str = "marker/";

/// Number of keys per page when keys are listed.
const PAGE_SIZE: usize = 3;

/// A client's request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Applies a transaction, whose last operation writes the client's marker.
    Write(Txn),
    /// Returns the keys with a prefix. Sees every write that was acknowledged earlier.
    Read(Bytes),
    /// Returns the keys with a prefix from the member's local state, which may be stale.
    ReadStale(Bytes),
    /// Returns the keys with a prefix at an older revision.
    ReadAt(Bytes, Revision),
}

/// A member's response.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Response {
    Written(Result<TxnOutcome, Error>),
    Keys(Result<Listing, Error>),
}

/// The keys with a prefix at one revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) revision: Revision,
    /// The keys in all pages.
    pub(crate) keys: Vec<KeyValue>,
    /// The number of keys according to `View::count`.
    pub(crate) count: usize,
}

/// Handles a request.
pub(crate) async fn execute(store: &dyn Store, request: Request) -> Response {
    match request {
        Request::Write(txn) => Response::Written(store.txn(txn).await),
        Request::Read(prefix) => Response::Keys(store.read_barrier().await.map(|_| list(&*store.view(), &prefix))),
        Request::ReadStale(prefix) => Response::Keys(Ok(list(&*store.view(), &prefix))),
        Request::ReadAt(prefix, revision) => Response::Keys(store.view_at(revision).map(|view| list(&*view, &prefix))),
    }
}

/// Reads the keys with a prefix in pages.
fn list(view: &dyn View, prefix: &[u8]) -> Listing {
    let end = prefix_end(prefix);
    let mut keys: Vec<KeyValue> = Vec::new();
    let mut start = prefix.to_vec();
    loop {
        let (page, has_more) = view.range(&start, &end, PAGE_SIZE);
        keys.extend(page);
        match keys.last() {
            Some(last) if has_more => start = [&last.key[..], b"\0"].concat(),
            _ => return Listing { revision: view.revision(), keys, count: view.count(prefix, &end) },
        }
    }
}

/// A point in a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    /// The position in the total order of all moments, which is consistent with real time.
    pub(crate) order: u64,
    /// The time since the history began.
    pub(crate) at: Duration,
}

/// A request and its outcome.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) member: MemberId,
    pub(crate) called_at: Moment,
    pub(crate) returned_at: Moment,
    pub(crate) request: Request,
    /// `None` if no response arrived.
    pub(crate) response: Option<Response>,
}

/// The record of one watch, from its start to its end.
#[derive(Debug, Clone)]
pub(crate) struct WatchRecord {
    pub(crate) member: MemberId,
    pub(crate) prefix: Bytes,
    /// The requested first revision.
    pub(crate) from: Revision,
    pub(crate) items: Vec<(Moment, WatchItem)>,
    /// The error that rejected or ended the watch. `None` if the client or the connection ended it.
    pub(crate) error: Option<Error>,
}

/// Everything that the clients of a cluster have observed.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    pub(crate) operations: Vec<Operation>,
    pub(crate) watches: Vec<WatchRecord>,
}

/// Records a history.
pub(crate) struct Recorder {
    started_at: Instant,
    order: AtomicU64,
    history: Mutex<History>,
}

impl Recorder {
    pub(crate) fn new() -> Self {
        Self { started_at: Instant::now(), order: AtomicU64::new(0), history: Mutex::default() }
    }

    /// Returns the current moment.
    pub(crate) fn now(&self) -> Moment {
        Moment { order: self.order.fetch_add(1, Ordering::SeqCst), at: self.started_at.elapsed() }
    }

    pub(crate) fn record_operation(&self, operation: Operation) {
        self.history.lock().operations.push(operation);
    }

    pub(crate) fn record_watch(&self, watch: WatchRecord) {
        self.history.lock().watches.push(watch);
    }

    /// Returns the history so far.
    pub(crate) fn history(&self) -> History {
        self.history.lock().clone()
    }
}
