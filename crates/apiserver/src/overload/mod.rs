//! Rejects writes with 429 while the server's memory or disk cannot keep up.
//!
//! Flow control counts requests, and exempts administrators. The limits here count bytes, and apply to administrators
//! too. They spare the requests that keep a cluster alive or make room in it.

mod buffers;
pub(crate) mod monitor;

pub(crate) use buffers::Reservation;

use crate::config::Config;
use crate::registry::kinds::Resource;
use crate::request::authorized::AuthorizedRequest;
use crate::request::body::read_body;
use crate::request::info::Verb;
use crate::response::body::Body;
use buffers::BufferBudget;
use bytes::Bytes;
use kybern_api::environment::Lister;
use kybern_api::error::Status;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// Bodies of up to this size count towards no budget, so that large ones cannot hold them up.
const SMALL_BODY_BYTES: usize = 16 << 10;
/// The most memory that is kept free. It is below the nodes' default eviction threshold, so that pods give way first.
const MAX_RESERVE_BYTES: usize = 96 << 20;
/// The age up to which a reading of the machine's resources is reused.
const MAX_SAMPLE_AGE: Duration = Duration::from_millis(100);
/// The duration of a disk write from which further writes are rejected. They wait for a shorter stall.
const MAX_DISK_STALL: Duration = Duration::from_secs(5);
/// Maximum time that a large write waits for earlier ones.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(10);
/// The time for which a shortage is reported after the last rejection.
const REPORT_PERIOD: Duration = Duration::from_mins(10);
const RETRY_AFTER_SECONDS: i32 = 2;

/// A reading of the machine's resources.
#[derive(Debug, Clone, Copy)]
pub struct ResourceSample {
    /// The bytes that the server can still allocate.
    pub available_memory: usize,
    /// The bytes that the server has allocated.
    pub own_memory: usize,
    /// The duration so far of the store's current disk write.
    pub disk_stall: Duration,
}

/// Reads the machine's resources.
pub trait ResourceProbe: Send + Sync + std::fmt::Debug {
    /// Returns a current reading. It must not wait for a disk.
    fn sample(&self) -> ResourceSample;
}

/// A reason to reject writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortage {
    /// This server has little memory left.
    Memory,
    /// Any server has announced that it has little memory left. Every server has to hold all objects.
    ClusterMemory,
    /// The store's disk does not complete a write.
    Disk,
    /// Large writes arrive faster than they complete.
    Backlog,
}

impl Shortage {
    fn message(self) -> &'static str {
        match self {
            Self::Memory => "the server is short of memory",
            Self::ClusterMemory => "a server of the cluster is short of memory",
            Self::Disk => "the server's disk has stalled",
            Self::Backlog => "too many large writes are in progress",
        }
    }
}

/// Decides how long a write is still accepted during a shortage.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    /// Always accepted: deletions, evictions, scaling, lease renewals, tokens and reviews.
    Essential,
    /// May use half of the memory reserve: small changes, such as the removal of a finalizer.
    Small,
    Normal,
}

impl Priority {
    fn of(request: &AuthorizedRequest, resource: &Resource, body_bytes: usize, stored_bytes: Option<usize>) -> Self {
        let def = resource.def();
        let is_review = def.verbs.iter().all(|verb| verb == "create");
        match (request.verb, request.attributes.subresource.as_str()) {
            // These verbs can create an object too.
            (Verb::Update | Verb::Patch, _) if stored_bytes.is_none() => Self::Normal,
            (Verb::Update, _)
                if body_bytes > SMALL_BODY_BYTES && body_bytes <= stored_bytes.unwrap_or(0) + SMALL_BODY_BYTES =>
            {
                Self::Small
            }
            _ if body_bytes > SMALL_BODY_BYTES => Self::Normal,
            (Verb::Create, "") if !is_review => Self::Normal,
            (Verb::Create | Verb::Delete | Verb::DeleteCollection, _) | (_, "scale") => Self::Essential,
            _ if def.group == monitor::LEASE_GROUP => Self::Essential,
            _ => Self::Small,
        }
    }
}

/// A write's share of the budgets, which it holds until it has completed.
#[derive(Default)]
pub(crate) struct WritePermit<'a> {
    _buffer: Option<Reservation>,
    _processing: Option<SemaphorePermit<'a>>,
}

/// Keeps a server's requests within its memory.
pub(crate) struct OverloadGuard {
    probe: Option<Arc<dyn ResourceProbe>>,
    last_sample: Mutex<Option<(Instant, ResourceSample)>>,
    /// The memory to keep free, in bytes.
    reserve: usize,
    memory_limit: usize,
    max_body_bytes: usize,
    /// Limits the bytes that wait in memory, on their way from or to a client.
    pub(crate) buffers: Arc<BufferBudget>,
    /// Limits the bytes of the bodies that are being decoded and stored, which takes many times their size.
    processing: Semaphore,
    /// True while any server announces a shortage of memory.
    is_announced: AtomicBool,
    last_seen: Mutex<BTreeMap<Shortage, Instant>>,
}

impl OverloadGuard {
    pub(crate) fn new(config: &Config) -> Self {
        let (memory, max_body_bytes) = (config.memory_limit, config.max_body_bytes);
        Self {
            probe: config.resource_probe.clone(),
            last_sample: Mutex::default(),
            reserve: (memory / 8).min(MAX_RESERVE_BYTES),
            memory_limit: memory,
            max_body_bytes,
            buffers: Arc::new(BufferBudget::new((memory / 16).max(2 * max_body_bytes))),
            processing: Semaphore::new((memory / 256).max(max_body_bytes)),
            is_announced: AtomicBool::new(false),
            last_seen: Mutex::default(),
        }
    }

    /// Reads the body of a client's write, and waits until there is room to process it.
    ///
    /// # Errors
    /// 429 during a shortage, and the errors of [`read_body`].
    pub(crate) async fn admit(
        &self,
        lister: &dyn Lister,
        request: &AuthorizedRequest,
        resource: &Resource,
        body: Body,
    ) -> Result<(Bytes, WritePermit<'_>), Status> {
        let (attributes, user) = (&request.attributes, &request.attributes.user);
        let is_node = user.node_name().is_some() && attributes.resource != "events";
        let is_small = http_body::Body::size_hint(&body).upper().is_some_and(|size| size <= SMALL_BODY_BYTES as u64);
        let (bytes, buffer) = if is_node || is_small {
            (read_body(body, self.max_body_bytes).await?, None)
        } else {
            let mut reservation = self.buffers.reservation(&user.name);
            let bytes = Box::pin(reservation.read_body(body, self.max_body_bytes)).await?;
            (bytes.ok_or_else(|| self.reject(Shortage::Backlog))?, Some(reservation))
        };
        if is_node {
            return Ok((bytes, WritePermit::default()));
        }
        let stored = || lister.get(&attributes.group, &attributes.resource, &attributes.namespace, &attributes.name);
        let is_change = matches!(request.verb, Verb::Update | Verb::Patch);
        let stored_bytes = is_change.then(stored).flatten().map(|object| object.bytes.len());
        let priority = Priority::of(request, resource, bytes.len(), stored_bytes);
        self.check(priority)?;
        // Even a small patch decodes the whole object.
        let cost = bytes.len().max(stored_bytes.unwrap_or(0)).min(self.max_body_bytes);
        if priority == Priority::Essential || cost <= SMALL_BODY_BYTES {
            return Ok((bytes, WritePermit::default()));
        }
        let turn = self.processing.acquire_many(u32::try_from(cost).unwrap_or(u32::MAX));
        let permit = Box::pin(tokio::time::timeout(MAX_QUEUE_TIME, turn)).await;
        self.check(priority)?;
        let permit = permit.ok().and_then(Result::ok).ok_or_else(|| self.reject(Shortage::Backlog))?;
        Ok((bytes, WritePermit { _buffer: buffer, _processing: Some(permit) }))
    }

    /// Checks a request of a controller. One small object can make controllers create any number of pods.
    ///
    /// # Errors
    /// 429 for a new pod once half of the memory reserve is used, unless other programs have taken the memory.
    pub(crate) fn admit_in_process(&self, request: &AuthorizedRequest) -> Result<(), Status> {
        let attributes = &request.attributes;
        let is_new_pod =
            request.verb == Verb::Create && attributes.resource == "pods" && attributes.subresource.is_empty();
        if is_new_pod
            && self
                .sample()
                .is_some_and(|sample| sample.available_memory < self.reserve / 2 && self.is_main_user(sample))
        {
            return Err(self.reject(Shortage::Memory));
        }
        Ok(())
    }

    /// Returns the shortages of the last minutes, each with the time since it was last seen.
    pub(crate) fn recent_shortages(&self) -> Vec<(Shortage, Duration)> {
        let last_seen = self.last_seen.lock();
        let ages = last_seen.iter().map(|(shortage, time)| (*shortage, time.elapsed()));
        ages.filter(|(_, age)| *age < REPORT_PERIOD).collect()
    }

    /// Returns true if the server itself, rather than other programs, has taken much of the memory.
    fn is_main_user(&self, sample: ResourceSample) -> bool {
        sample.own_memory >= self.memory_limit / 4
    }

    fn check(&self, priority: Priority) -> Result<(), Status> {
        let reserve = match priority {
            Priority::Essential => return Ok(()),
            Priority::Small => self.reserve / 2,
            Priority::Normal => self.reserve,
        };
        let Some(sample) = self.sample() else { return Ok(()) };
        if sample.available_memory < reserve {
            Err(self.reject(Shortage::Memory))
        } else if sample.disk_stall >= MAX_DISK_STALL {
            Err(self.reject(Shortage::Disk))
        } else if priority == Priority::Normal && self.is_announced.load(Ordering::Relaxed) {
            Err(self.reject(Shortage::ClusterMemory))
        } else {
            Ok(())
        }
    }

    fn sample(&self) -> Option<ResourceSample> {
        let probe = self.probe.as_ref()?;
        let mut last_sample = self.last_sample.lock();
        last_sample.take_if(|(time, _)| time.elapsed() >= MAX_SAMPLE_AGE);
        Some(last_sample.get_or_insert_with(|| (Instant::now(), probe.sample())).1)
    }

    fn record(&self, shortage: Shortage) {
        let previous = self.last_seen.lock().insert(shortage, Instant::now());
        if previous.is_none_or(|time| time.elapsed() >= Duration::from_mins(1)) {
            tracing::warn!("rejecting writes: {}", shortage.message());
        }
    }

    fn reject(&self, shortage: Shortage) -> Status {
        self.record(shortage);
        Status::too_many_requests(format!("{}, please try again later", shortage.message()), RETRY_AFTER_SECONDS)
    }
}
