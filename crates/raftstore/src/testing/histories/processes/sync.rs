//! Intercepts RocksDB's calls to `fsync` and `fdatasync`: the linker prefers the functions defined here to the C
//! library's. They record how much of each file has been synced, and can be made slow or made to fail.

use kybern_fuzz::Random;
use nix::errno::Errno;
use nix::libc::{SYS_fdatasync, SYS_fsync, c_int, c_long, syscall};
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The environment variable that names the file in which a process records what it has synced.
pub(super) const RECORD_ENV: &str = "KYBERN_TEST_SYNC_RECORD";

/// Delay added to each sync, in milliseconds.
pub(super) static DELAY_MILLIS: AtomicU64 = AtomicU64::new(0);

/// True if every sync fails.
pub(super) static SHOULD_FAIL: AtomicBool = AtomicBool::new(false);

#[expect(unsafe_code, reason = "RocksDB calls this function by its name")]
#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(file: c_int) -> c_int {
    sync(SYS_fsync, file)
}

#[expect(unsafe_code, reason = "RocksDB calls this function by its name")]
#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(file: c_int) -> c_int {
    sync(SYS_fdatasync, file)
}

#[expect(unsafe_code, reason = "the functions above replace the C library's wrappers")]
fn sync(syscall_number: c_long, file: c_int) -> c_int {
    // In a simulation, the disks are in memory, so there is nothing to sync.
    if crate::testing::platform::is_running() {
        return 0;
    }
    if SHOULD_FAIL.load(Ordering::Relaxed) {
        Errno::EIO.set();
        return -1;
    }
    std::thread::sleep(Duration::from_millis(DELAY_MILLIS.load(Ordering::Relaxed)));
    // Only data that was written before the call is guaranteed to be on disk after it.
    let record_and_metadata =
        record_file().and_then(|record| Some((record, std::fs::metadata(format!("/proc/self/fd/{file}")).ok()?)));
    // SAFETY: the call only takes a file descriptor, and checks it.
    let result = unsafe { syscall(syscall_number, file) } as c_int;
    if let Some((mut record, metadata)) = record_and_metadata.filter(|_| result == 0) {
        let line = format!("{} {}\n", metadata.ino(), metadata.len());
        record.write_all(line.as_bytes()).expect("the record of syncs");
    }
    result
}

/// Returns the file in which syncs are recorded, if this process has one.
fn record_file() -> Option<&'static File> {
    static FILE: OnceLock<Option<File>> = OnceLock::new();
    let open = || File::options().create(true).append(true).open(std::env::var_os(RECORD_ENV)?).ok();
    FILE.get_or_init(open).as_ref()
}

/// Simulates a power loss by truncating data that a killed process had not synced. Returns the number of lost bytes.
pub(super) fn lose_unsynced(directory: &Path, record: &Path, random: &mut Random) -> io::Result<u64> {
    let text = std::fs::read_to_string(record)?;
    let syncs = text.lines().filter_map(|line| {
        let (inode, length) = line.split_once(' ')?;
        Some((inode.parse::<u64>().ok()?, length.parse::<u64>().ok()?))
    });
    let synced_lengths: HashMap<u64, u64> = syncs.collect();
    let mut lost_bytes = 0;
    for file in std::fs::read_dir(directory)? {
        let file = file?;
        let metadata = file.metadata()?;
        let length = metadata.len();
        let synced_length = synced_lengths.get(&metadata.ino()).copied().unwrap_or(0).min(length);
        // Part of the unsynced data may have reached the disk, possibly ending in the middle of a record.
        let torn_length = if random.one_in(2) { random.below((length - synced_length) as usize + 1) as u64 } else { 0 };
        if synced_length + torn_length < length {
            File::options().write(true).open(file.path())?.set_len(synced_length + torn_length)?;
            lost_bytes += length - synced_length - torn_length;
        }
    }
    Ok(lost_bytes)
}
