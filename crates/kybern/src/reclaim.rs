//! Releases memory that is only needed during startup.
//!
//! When a page of code or constants is used, the kernel also maps the neighboring pages, and keeps them all mapped.
//! Startup touches most of this program's code, so afterwards two thirds of the resident memory is code that will not
//! run again. Once these pages are released, the kernel maps only the code that is still used, from the page cache.

use kybern_supervise as supervise;
use nix::sys::mman::{MmapAdvise, madvise};
use std::ffi::c_void;
use std::ptr::NonNull;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Delay before the first release. On most machines startup is complete by then, but a node may still be waiting for
/// its certificate, its container runtime and its images. The release is therefore repeated, and the interval doubles
/// each time.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// The longest interval between releases. They continue at this rate to free code that ran only once. A release usually
/// takes a millisecond or two, or 20 ms if the process uses 800 MB.
const MAX_INTERVAL: Duration = Duration::from_secs(300);

/// Spawns a task that releases the startup code, and afterwards periodically releases code that is no longer used.
pub fn start_reclaim(stop: CancellationToken) {
    supervise::spawn(&stop, "reclaim", reclaim_periodically);
}

async fn reclaim_periodically() {
    for pause in intervals() {
        tokio::time::sleep(pause).await;
        tokio::task::spawn_blocking(|| supervise::catch_unwind("reclaim", reclaim_code)).await.ok();
    }
}

fn intervals() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(MIN_INTERVAL), |last| Some((*last * 2).min(MAX_INTERVAL)))
}

fn reclaim_code() {
    // Errors are ignored: this is an optimization, so a failure only costs memory.
    let Ok(maps) = std::fs::read_to_string("/proc/self/smaps") else { return };
    for (start, length) in unmodified_file_mappings(&maps) {
        release_pages(start, length);
    }
}

/// Returns the start and length of each file mapping that is not writable and has never been written to. This excludes
/// mappings with relocated constants, because the loader has written to them.
fn unmodified_file_mappings(maps: &str) -> Vec<(usize, usize)> {
    let (mut mappings, mut mapping) = (Vec::new(), None);
    for line in maps.lines() {
        if let Some(anonymous_size) = line.strip_prefix("Anonymous:") {
            mappings.extend(mapping.take().filter(|_| anonymous_size.trim() == "0 kB"));
        } else if line.split_whitespace().next().is_some_and(|word| !word.ends_with(':')) {
            mapping = parse_read_only_mapping(line);
        }
    }
    mappings
}

/// Parses the first line of an entry in `/proc/self/smaps`. Returns the mapping's start and length if it is backed by a
/// file and is not writable.
fn parse_read_only_mapping(line: &str) -> Option<(usize, usize)> {
    let mut words = line.split_whitespace();
    let (range, permissions, inode) = (words.next()?, words.next()?, words.nth(2)?);
    let (start, end) = range.split_once('-')?;
    let (start, end) = (usize::from_str_radix(start, 16).ok()?, usize::from_str_radix(end, 16).ok()?);
    (permissions.starts_with('r') && !permissions.contains('w') && inode != "0")
        .then(|| (start, end.saturating_sub(start)))
}

#[expect(unsafe_code, reason = "there is no safe function to release mapped pages")]
fn release_pages(start: usize, length: usize) {
    let Some(address) = NonNull::new(start as *mut c_void) else { return };
    // SAFETY: the pages belong to a file and were never written to (none is anonymous): the next access, even by a
    // thread that is executing there, reads the same bytes from the file again.
    if let Err(error) = unsafe { madvise(address, length, MmapAdvise::MADV_DONTNEED) } {
        tracing::debug!(%error, "cannot release mapped code");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unwritten_parts_of_files_are_released() {
        let maps = "\
55d0c0000000-55d0c0003000 r-xp 00002000 fe:00 1234   /usr/bin/kybern
Rss:                  12 kB
Anonymous:             0 kB
55d0c0003000-55d0c0004000 r--p 00005000 fe:00 1234   /usr/bin/kybern
Anonymous:             0 kB
55d0c0004000-55d0c0005000 r--p 00006000 fe:00 1234   /usr/bin/kybern
Anonymous:             4 kB
55d0c0005000-55d0c0006000 rw-p 00007000 fe:00 1234   /usr/bin/kybern
Anonymous:             0 kB
7ffe0c5f2000-7ffe0c5f4000 r-xp 00000000 00:00 0      [vdso]
Anonymous:             0 kB
";
        assert_eq!(unmodified_file_mappings(maps), [(0x55d0_c000_0000, 0x3000), (0x55d0_c000_3000, 0x1000)]);
        assert_eq!(unmodified_file_mappings(""), []);
    }

    #[test]
    fn interval_doubles_up_to_the_maximum() {
        let seconds: Vec<u64> = intervals().take(8).map(|interval| interval.as_secs()).collect();
        assert_eq!(seconds, [5, 10, 20, 40, 80, 160, 300, 300]);
    }

    #[test]
    fn a_program_continues_after_its_code_is_released() {
        reclaim_code();
        assert_eq!("still here".len(), 10);
    }
}
