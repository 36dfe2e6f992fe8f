//! Records what the clients of a cluster experience, and checks it against the guarantees of the store.
//!
//! Every transaction of a client also writes a number to a key of its own, the client's marker. So its revision is
//! known even if the answer was lost. This makes the check simple: revisions give the order of all operations, `replay`
//! rebuilds the keys at each revision from the events, `operations` compares every answer with them, and checks that an
//! operation never comes before one that had ended when it began. `watches` checks that no watch lacks an event.
//!
//! The simulation and the histories of real processes share this code.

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

use crate::model::{KeyValue, Revision, Txn, TxnOutcome, WatchItem, prefix_end};
use crate::store::{Error, Store, View};
use crate::types::MemberId;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Prefix of the clients' keys.
pub(crate) const KEYS: &str = "k/";

/// Prefix of the clients' markers.
pub(crate) const MARKERS: &str = "marker/";

/// Number of keys in a page of a list.
const PAGE_SIZE: usize = 3;

/// A request of a client.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Applies a transaction, whose last operation writes the client's marker.
    Write(Txn),
    /// Returns the keys with a prefix. Sees every write that was answered before.
    Read(Bytes),
    /// Returns the keys with a prefix from the member's own state, which may be old.
    ReadStale(Bytes),
    /// Returns the keys with a prefix at an older revision.
    ReadAt(Bytes, Revision),
}

/// An answer of a member.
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
    /// Their number, as the store counts them.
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
        let (page, more) = view.range(&start, &end, PAGE_SIZE);
        keys.extend(page);
        match keys.last() {
            Some(last) if more => start = [&last.key[..], b"\0"].concat(),
            _ => return Listing { revision: view.revision(), keys, count: view.count(prefix, &end) },
        }
    }
}

/// A point in a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    /// Its place in the order of all moments. An earlier moment had passed when a later one began.
    pub(crate) order: u64,
    /// The time since the history began.
    pub(crate) at: Duration,
}

/// A request and its outcome.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) member: MemberId,
    pub(crate) called: Moment,
    pub(crate) returned: Moment,
    pub(crate) request: Request,
    /// `None` if no answer arrived.
    pub(crate) response: Option<Response>,
}

/// A watch from its start to its end.
#[derive(Debug, Clone)]
pub(crate) struct WatchRecord {
    pub(crate) member: MemberId,
    pub(crate) prefix: Bytes,
    /// The requested first revision.
    pub(crate) from: Revision,
    pub(crate) items: Vec<(Moment, WatchItem)>,
    /// The error that refused or ended it. `None` if the client or the connection ended it.
    pub(crate) error: Option<Error>,
}

/// Everything that the clients of a cluster have experienced.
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

    pub(crate) fn operation(&self, operation: Operation) {
        self.history.lock().operations.push(operation);
    }

    pub(crate) fn watch(&self, watch: WatchRecord) {
        self.history.lock().watches.push(watch);
    }

    /// Returns the history so far.
    pub(crate) fn history(&self) -> History {
        self.history.lock().clone()
    }
}
