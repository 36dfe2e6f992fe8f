//! Handles GET requests for a collection with `watch=true`.

use crate::cache::Watcher;
use crate::cache::selector::Selector;
use crate::cache::watcher::{WatchStart, WatcherOptions};
use crate::conversion::watch::{ResourceWatcher, WatchConversion};
use crate::registry::kinds::Resource;
use crate::request::authorized::AuthorizedRequest;
use crate::response::VerbOutput;
use crate::state::ServerState;
use crate::verbs::list::wait_for_caches;
use crate::verbs::list_options::{ResourceVersionMatch, WatchOptions};
use kybern_api::error::Status;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum duration of a watch in seconds, whatever timeout the client requests.
const MAX_TIMEOUT_SECONDS: u64 = 24 * 3600;

/// Opens the watch. If the requested revision has expired, the watch is opened anyway and ends immediately with an
/// error event, as clients expect.
pub async fn run(server: &ServerState, resource: &Resource, auth: AuthorizedRequest) -> Result<VerbOutput, Status> {
    let options = WatchOptions::parse(&auth.query)?;
    let attributes = &auth.attributes;
    let mut selector = Selector::parse(resource.def(), &attributes.label_selector, &attributes.field_selector)?;
    let start = match options.version_match {
        ResourceVersionMatch::Latest => {
            server.storage.cache_barrier().await?;
            WatchStart::Snapshot(options.send_initial_events)
        }
        ResourceVersionMatch::Any => WatchStart::Snapshot(options.send_initial_events),
        ResourceVersionMatch::NotOlderThan(revision) => {
            wait_for_caches(&server.storage, revision).await?;
            WatchStart::Snapshot(options.send_initial_events)
        }
        ResourceVersionMatch::Exact(revision) => WatchStart::After(revision),
    };
    let prefix = resource.kind.cache.keys().namespace_prefix(Some(auth.namespace()));
    let name = selector.name().map(str::to_owned);
    let stop = server.storage.quorum.stream_token()?;
    let needs_conversion = resource.kind.conversion.is_some() && !auth.in_process;
    let conversion = needs_conversion.then(|| WatchConversion {
        converter: server.converter.clone(),
        resource: resource.clone(),
        selector: std::mem::take(&mut selector),
        stop: stop.clone(),
    });
    let options = WatcherOptions {
        selector,
        prefix: prefix.clone(),
        bookmarks: options.bookmarks,
        initial_events_end: options.initial_events_end,
        immediate: auth.in_process,
        deadline: Instant::now()
            + Duration::from_secs(options.timeout.unwrap_or_else(|| random_timeout(server)).min(MAX_TIMEOUT_SECONDS)),
        stop,
    };
    let watcher = Watcher::open(server.storage.caches.clone(), resource.kind.cache.clone(), start, options);
    // This check comes after the watch is opened, so that any object that becomes undecodable later ends the watch.
    // Cluster components skip the check, as they do for lists: one damaged object must not stop them.
    if !auth.in_process {
        // The check does not use the snapshot's revision, so 0 will do.
        resource.check_readable(&resource.kind.cache.snapshot(0), &prefix, name.as_deref())?;
    }
    Ok(VerbOutput::Watch(Box::new(ResourceWatcher::new(watcher, conversion))))
}

/// Returns a timeout in seconds, between half an hour and an hour, so that watches opened together do not end together.
fn random_timeout(server: &ServerState) -> u64 {
    const HALF_HOUR: u64 = 1800;
    let nanos = server.clock.now().subsec_nanosecond().unsigned_abs();
    HALF_HOUR + u64::from(nanos) % HALF_HOUR
}
