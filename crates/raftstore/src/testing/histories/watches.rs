//! Checks watches. Unless a watch ends with an error, the events under its prefix must arrive exactly once and in
//! order, and all events of a revision must arrive together.

use super::replay::{Commit, Log};
use super::{History, WatchRecord};
use crate::model::{Event, Revision, WatchItem};
use crate::store::Error;

/// Checks all watches.
pub(super) fn check(history: &History, log: &Log, violations: &mut Vec<String>) {
    for watch in &history.watches {
        if let Err(reason) = check_watch(watch, log) {
            let WatchRecord { member, prefix, from, error, .. } = watch;
            violations
                .push(format!("{reason}: a watch of {prefix:?} from {from} on member {member}, ended by {error:?}"));
        }
    }
}

fn check_watch(watch: &WatchRecord, log: &Log) -> Result<(), String> {
    match &watch.error {
        Some(Error::Compacted(oldest)) if *oldest <= watch.from => {
            return Err(format!("compaction: {oldest} is the oldest revision"));
        }
        Some(Error::FutureRevision(current)) if *current + 1 >= watch.from => {
            return Err(format!("compaction: {current} is the current revision"));
        }
        _ => {}
    }
    let mut last_revision = watch.from - 1;
    for (_, item) in &watch.items {
        last_revision = match item {
            // The store keeps deleting expired keys after the end of the history.
            WatchItem::Events(revision, _) if *revision > log.last() => return Ok(()),
            WatchItem::Events(revision, events) => {
                if *revision <= last_revision {
                    return Err(format!("watch order: events of revision {revision} follow revision {last_revision}"));
                }
                check_nothing_skipped(watch, log, (last_revision, revision - 1))?;
                let expected = log.after(revision - 1).next().filter(|(found, _)| found == revision);
                let expected =
                    expected.map(|(_, commit)| events_under_prefix(commit, &watch.prefix)).unwrap_or_default();
                if !events.iter().eq(expected) {
                    return Err(format!("watch contents: these are not the events of revision {revision}: {events:?}"));
                }
                *revision
            }
            WatchItem::Progress(revision) => {
                if *revision < last_revision {
                    return Err(format!("watch progress: progress {revision} follows revision {last_revision}"));
                }
                check_nothing_skipped(watch, log, (last_revision, *revision))?;
                *revision
            }
        };
    }
    Ok(())
}

/// Checks that the revisions `(after, last]` have no events under the watch's prefix.
fn check_nothing_skipped(watch: &WatchRecord, log: &Log, (after, last): (Revision, Revision)) -> Result<(), String> {
    let mut skipped = log.after(after).take_while(|(revision, _)| *revision <= last);
    match skipped.find(|(_, commit)| !events_under_prefix(commit, &watch.prefix).is_empty()) {
        Some((missing, _)) => Err(format!("watch completeness: the events of revision {missing} are missing")),
        None => Ok(()),
    }
}

/// Returns the events in `commit` whose keys start with `prefix`.
fn events_under_prefix<'a>(commit: &'a Commit, prefix: &[u8]) -> Vec<&'a Event> {
    commit.events.iter().filter(|event| event.key.starts_with(prefix)).collect()
}
