//! Checks the disk that holds the data directory.

use super::{Finding, Outcome};
use kybern_node_agent::node::pressure::{Signal, SignalObservation, Thresholds, thresholds_met};
use kybern_raftstore::{DiskReserve, disk_usage};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

const SUBJECT: &str = "disk";
/// Number of writes to measure.
const WRITES: usize = 25;
/// Size of each write in bytes, similar to a small Raft log entry.
const WRITE_SIZE: usize = 4096;
/// Write latency above which a warning is shown. A slower disk noticeably delays every write to the cluster.
const SLOW_WRITE: Duration = Duration::from_millis(25);

/// Measures the latency of synced writes.
pub(super) fn check_speed(data_dir: &Path) -> Finding {
    let directory = nearest_existing_directory(data_dir);
    match median_write_latency(directory) {
        Ok(time) => evaluate_speed(time),
        Err(e) => {
            let text = format!("cannot write to {}: {e}", directory.display());
            Finding::new(SUBJECT, Outcome::Failed, text)
        }
    }
}

fn evaluate_speed(time: Duration) -> Finding {
    let summary = format!("a synced write takes {:.1} ms", time.as_secs_f64() * 1000.0);
    if time <= SLOW_WRITE {
        return Finding::new(SUBJECT, Outcome::Passed, summary);
    }
    let text = format!("{summary}, which delays every write to the cluster; put --data-dir on a faster disk");
    Finding::new(SUBJECT, Outcome::Warning, text)
}

/// Returns the median time of synced writes to a temporary file.
fn median_write_latency(directory: &Path) -> io::Result<Duration> {
    let path = directory.join(format!(".kybern-check-{}", std::process::id()));
    let file = File::options().write(true).create_new(true).open(&path)?;
    let times = time_synced_writes(file);
    std::fs::remove_file(&path)?;
    let mut times = times?;
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

fn time_synced_writes(mut file: File) -> io::Result<Vec<Duration>> {
    let mut write = || -> io::Result<Duration> {
        let started = Instant::now();
        file.write_all(&[0; WRITE_SIZE])?;
        file.sync_data()?;
        Ok(started.elapsed())
    };
    (0..WRITES).map(|_| write()).collect()
}

/// Returns the path if it is an existing directory, otherwise its nearest existing ancestor.
fn nearest_existing_directory(path: &Path) -> &Path {
    path.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/"))
}

/// Checks that the disk has more free space than the reserve that a server keeps free.
pub(super) fn check_server_space(data_dir: &Path) -> Finding {
    let directory = nearest_existing_directory(data_dir);
    let disk = match disk_usage(directory) {
        Ok(disk) => disk,
        Err(e) => return Finding::new(SUBJECT, Outcome::Failed, format!("{}: {e}", directory.display())),
    };
    let needed_bytes = DiskReserve::default().size(disk);
    let summary = format!("{} MB free for the cluster's data", disk.available >> 20);
    if disk.available > needed_bytes {
        return Finding::new(SUBJECT, Outcome::Passed, summary);
    }
    let text = format!("{summary}, the server needs more than {} MB; free some space", needed_bytes >> 20);
    Finding::new(SUBJECT, Outcome::Failed, text)
}

/// Checks that the disk's free space is above the node's eviction thresholds, which come from `--eviction-hard`.
pub(super) fn check_node_space(data_dir: &Path, thresholds: &[String]) -> Finding {
    let thresholds = match thresholds {
        [] => Thresholds::default(),
        flags => match Thresholds::parse(flags) {
            Ok(thresholds) => thresholds,
            Err(e) => return Finding::new("settings", Outcome::Failed, format!("--eviction-hard {e}")),
        },
    };
    let directory = nearest_existing_directory(data_dir);
    let disk = match disk_usage(directory) {
        Ok(disk) => disk,
        Err(e) => return Finding::new(SUBJECT, Outcome::Failed, format!("{}: {e}", directory.display())),
    };
    evaluate_node_space(disk.available, disk.total, &thresholds)
}

fn evaluate_node_space(available: u64, total: u64, thresholds: &Thresholds) -> Finding {
    let to_i64 = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let observation = SignalObservation { available: to_i64(available), capacity: to_i64(total) };
    let observations = BTreeMap::from([Signal::NodeFs, Signal::ImageFs].map(|signal| (signal, observation)));
    let summary = format!("{} MB free for images and volumes", available >> 20);
    let needed_bytes =
        thresholds_met(&observations, thresholds).iter().map(|shortage| shortage.threshold.value()).max();
    let Some(needed_bytes) = needed_bytes else { return Finding::new(SUBJECT, Outcome::Passed, summary) };
    let text = format!("{summary}, but pods are evicted below {} MB; free some space", needed_bytes >> 20);
    Finding::new(SUBJECT, Outcome::Failed, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_disk_is_a_warning() {
        assert_eq!(evaluate_speed(Duration::from_millis(2)).text, "a synced write takes 2.0 ms");
        let slow = evaluate_speed(Duration::from_millis(80));
        assert!(slow.outcome == Outcome::Warning && slow.text.contains("--data-dir"), "{slow}");
    }

    #[test]
    fn the_measurement_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("not/yet");
        assert_eq!(nearest_existing_directory(&data_dir), dir.path());
        assert_ne!(check_speed(&data_dir).outcome, Outcome::Failed);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn free_space_below_the_eviction_threshold_fails() {
        let thresholds = Thresholds::default();
        assert_eq!(evaluate_node_space(20 << 30, 100 << 30, &thresholds).outcome, Outcome::Passed);
        let full = evaluate_node_space(12 << 30, 100 << 30, &thresholds);
        assert_eq!(
            full.text,
            "12288 MB free for images and volumes, but pods are evicted below 15360 MB; free some space"
        );
        assert_eq!(check_node_space(Path::new("/"), &["disk".into()]).subject, "settings");
    }
}
