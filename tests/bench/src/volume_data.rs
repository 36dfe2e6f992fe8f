//! `cargo xtask bench volumes`: backups and restores beside restic, and the pauses of a database.
//!
//! The worker runs without a cluster. Both programs use a [distant target](distant_target), and each time includes a sync.

use crate::distant_target;
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use kybern_harness::process::peak_rss_mb;
use kybern_harness::programs;
use kybern_harness::programs::command_stdout;
use kybern_harness::report::print_row;
use kybern_volume_jobs::{BackupVolume, Capture, Observer, Repository, Restore, Snapshot, Worker};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PASSWORD: &str = "benchmark";
/// The number and the average size of the files in each set.
const MIXED_FILES: &[(u64, u64)] = &[(20, 125_000_000), (400, 5_000_000), (10_000, 50_000)];
const SMALL_FILES: &[(u64, u64)] = &[(200_000, 2_000)];
const DATABASE_BYTES: u64 = 1_000_000_000;
const PAGE_BYTES: u64 = 8192;
/// The wait before a backup, because files that were written in the last second count as changing.
const SETTLING_TIME: Duration = Duration::from_secs(2);

/// Runs all measurements with `percent` of the full amount of data.
pub(super) async fn run(percent: u64) -> Result<()> {
    let version = command_stdout(Command::new("restic").arg("version")).context("install the package restic")?;
    println!("{}; each request to the target waits {:?}", version.trim(), distant_target::DELAY);
    for set in [MIXED_FILES, SMALL_FILES] {
        let bench = Bench::new().await?;
        let (mut files, mut bytes) = (0, 0);
        for (count, average) in set {
            for index in 0..(count * percent).div_ceil(100) {
                let size = average / 2 + average * ((index + 2) % 5) / 4;
                write_file(&bench.path(&format!("volume/{}/{files}", files / 200)), size, files)?;
                (files, bytes) = (files + 1, bytes + size);
            }
        }
        println!("\n{files} files, {} MB", bytes / 1_000_000);
        sleep(SETTLING_TIME).await;
        bench.compare().await?;
    }
    Bench::new().await?.measure_pauses(DATABASE_BYTES * percent / 100).await
}

/// Backs up, restores and moves a volume, as part of the training workload.
pub(super) async fn train() -> Result<()> {
    let mut bench = Bench::new().await?;
    // A worker is killed after its result, and so before it writes its profile. The script takes that signal instead.
    let script = bench.path("worker.sh");
    std::os::unix::fs::symlink(&bench.worker.program, bench.path("worker"))?;
    fs::write(&script, "#!/bin/sh\n\"${0%.sh}\" \"$@\"\nexit\n")?;
    fs::set_permissions(&script, PermissionsExt::from_mode(0o755))?;
    bench.worker.program = script;
    for number in 0..1_000 {
        let size = if number % 333 == 0 { 9_000_000 } else { 300 + number * 17 };
        write_file(&bench.path(&format!("volume/{}/{number}", number % 7)), size, number)?;
    }
    sleep(SETTLING_TIME).await;
    bench.backup("volume").await?;
    let snapshot = bench.backup("volume").await?;
    bench.worker.restore(&bench.repository, Restore::new(&snapshot.id, bench.path("restored")), &bench).await?;
    bench.transfer().await
}

/// Writes data without duplicates. Every second file compresses to about a half.
fn write_file(path: &Path, size: u64, number: u64) -> Result<()> {
    fs::create_dir_all(path.parent().context("the file has no directory")?)?;
    let mut file = File::create(path)?;
    let mut state = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mask = if number.is_multiple_of(2) { 0x4747_4747_4747_4747 } else { u64::MAX };
    let mut words = vec![[0u8; 8]; size.min(1 << 20).div_ceil(8) as usize];
    for offset in (0..size).step_by(1 << 20) {
        for word in &mut words {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            *word = (state & mask).to_le_bytes();
        }
        file.write_all(&words.as_flattened()[..(size - offset).min(1 << 20) as usize])?;
    }
    Ok(())
}

struct Bench {
    directory: tempfile::TempDir,
    worker: Worker,
    repository: Repository,
    restic_url: String,
    /// The process that is being measured.
    pid: AtomicU32,
    is_frozen: AtomicBool,
}

#[async_trait]
impl Observer for Bench {
    fn started(&self, pid: u32) {
        self.pid.store(pid, Ordering::Relaxed);
    }

    async fn freeze(&self) -> Result<(), String> {
        self.is_frozen.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn thaw(&self) -> Result<(), String> {
        self.is_frozen.store(false, Ordering::Relaxed);
        Ok(())
    }
}

impl Bench {
    async fn new() -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("kybern-bench-volumes").tempdir_in("/var/tmp")?;
        let storage = distant_target::for_kybern(directory.path().join("kybern"));
        Ok(Self {
            restic_url: distant_target::for_restic(directory.path().join("restic")).await?,
            directory,
            worker: Worker { program: programs::kybern()?, ..Worker::default() },
            repository: Repository { storage, password: PASSWORD.to_owned() },
            pid: AtomicU32::default(),
            is_frozen: AtomicBool::default(),
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    async fn compare(&self) -> Result<()> {
        // Both repositories get their keys before the measurements.
        self.restic(&["init"]).await?;
        fs::create_dir(self.path("empty"))?;
        let (_, creation) = self.measure(self.backup("empty")).await?;
        print_row("creation of the repository", creation, "<= 200 MB");
        let mut snapshot = Snapshot::default();
        for label in ["first backup", "backup without changes"] {
            let (result, ours) = self.measure(self.backup("volume")).await?;
            let ((), theirs) = self.measure(self.restic(&["backup", "volume"])).await?;
            print_row(
                &format!("{label}, reads {} MB", result.read_bytes / 1_000_000),
                ours,
                &format!("restic: {theirs}"),
            );
            snapshot = result;
        }
        // Nothing is deleted in between, because ext4 is slow to create files right after that.
        let restore = async {
            Ok(self.worker.restore(&self.repository, Restore::new(&snapshot.id, self.path("ours")), self).await?)
        };
        let (_, ours) = self.measure(restore).await?;
        let ((), theirs) = self.measure(self.restic(&["restore", "latest", "--target", "theirs"])).await?;
        print_row("restore", ours, &format!("restic: {theirs}"));
        command_stdout(Command::new("diff").arg("-rq").args([self.path("volume"), self.path("ours")]))?;
        let size = |name: &str| -> Result<String> {
            let output = command_stdout(Command::new("du").args(["-s", "-B1000000"]).arg(self.path(name)))?;
            Ok(format!("{} MB", output.split_whitespace().next().unwrap_or_default()))
        };
        print_row("repository", size("kybern")?, &format!("restic: {}", size("restic")?));
        Ok(())
    }

    /// Returns the result of `work`, and a text with its duration and the peak memory of its process.
    async fn measure<T>(&self, work: impl Future<Output = Result<T>>) -> Result<(T, String)> {
        let directory = File::open(self.directory.path())?;
        nix::unistd::syncfs(&directory)?;
        let (start, mut memory) = (Instant::now(), 0f64);
        let sample = || {
            memory = memory.max(peak_rss_mb(self.pid.load(Ordering::Relaxed)));
            Ok(())
        };
        let result = repeat_during(work, sample).await?;
        nix::unistd::syncfs(&directory)?;
        Ok((result, format!("{:.1} s, {memory:.0} MB", start.elapsed().as_secs_f64())))
    }

    async fn restic(&self, args: &[&str]) -> Result<()> {
        let mut command = tokio::process::Command::new("restic");
        command.args(["--quiet", "--repo", &self.restic_url, "--cache-dir", "cache"]).args(args).stdout(Stdio::null());
        let mut child =
            command.env("RESTIC_PASSWORD", PASSWORD).current_dir(&self.directory).kill_on_drop(true).spawn()?;
        self.started(child.id().unwrap_or_default());
        ensure!(child.wait().await?.success(), "restic {} failed", args[0]);
        Ok(())
    }

    async fn backup(&self, directory: &str) -> Result<Snapshot> {
        let (source, repository) = (self.path(directory), self.repository.clone());
        let volume = BackupVolume {
            source,
            exclusions: Default::default(),
            repository,
            host: "bench".into(),
            tags: Vec::new(),
            description: String::new(),
        };
        let capture = Capture { staging: self.path("."), max_pause: Duration::from_secs(60), min_free_bytes: 0 };
        let snapshot = self.worker.backup(vec![volume], capture, self).await?.remove(0);
        ensure!(snapshot.is_good(), "the backup is not good: {snapshot:?}");
        Ok(snapshot)
    }

    async fn transfer(&self) -> Result<()> {
        let (near, far) = tokio::io::duplex(1 << 20);
        let receive = self.worker.receive(self.path("copy"), self.path("state"), far, &());
        tokio::try_join!(self.worker.send(self.path("volume"), None, near, &()), receive)?;
        Ok(())
    }

    async fn measure_pauses(&self, bytes: u64) -> Result<()> {
        println!("\none file of {} MB, with up to 50 scattered writes per second", bytes / 1_000_000);
        write_file(&self.path("volume/database"), bytes, 0)?;
        let database = File::options().write(true).open(self.path("volume/database"))?;
        database.sync_all()?;
        let mut count = 0u64;
        let mut write = || -> Result<()> {
            if !self.is_frozen.load(Ordering::Relaxed) {
                count += 1;
                database.write_all_at(&count.to_le_bytes(), count * 7919 % (bytes / PAGE_BYTES) * PAGE_BYTES)?;
            }
            Ok(())
        };
        let snapshot = repeat_during(self.backup("volume"), &mut write).await?;
        print_row("pause for a backup", format!("{:.1} s", snapshot.pause_millis as f64 / 1e3), "<= 2 s");
        repeat_during(self.transfer(), &mut write).await?;
        let start = Instant::now();
        self.transfer().await?;
        let seconds = start.elapsed().as_secs_f64();
        print_row("last transfer of a move", format!("{seconds:.1} s"), "<= 10 s with the pod's restart");
        command_stdout(Command::new("diff").arg("-rq").args([self.path("volume"), self.path("copy")])).map(drop)
    }
}

/// Calls `action` every 20 ms until `work` ends.
async fn repeat_during<T>(work: impl Future<Output = Result<T>>, mut action: impl FnMut() -> Result<()>) -> Result<T> {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(20), &mut work).await {
            return result;
        }
        action()?;
    }
}
