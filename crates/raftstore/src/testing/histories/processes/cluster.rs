//! A cluster whose members are processes that can be started, killed, added and removed.

use super::hosts::{Hosts, address, run};
use super::member::{Certificates, Command, PROCESS_TEST_NAME, Remote, SETTINGS_ENV, Settings, Status};
use super::sync;
use crate::consensus::types::{FIRST_MEMBER, MemberId};
use crate::model::Revision;
use crate::store::Error;
use kybern_fuzz::Random;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Timeout for everything that the harness waits for.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// Interval at which the harness polls.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The highest member ID whose address the members' shared TLS certificate covers.
const MAX_MEMBER_ID: MemberId = 20;

/// Size in bytes of the file system that a member gets with `has_small_disk`.
const SMALL_DISK_BYTES: u64 = 400 << 20;

/// A member that was started at least once.
struct Member {
    settings: Settings,
    /// `None` after the process has exited.
    process: Option<Child>,
    /// Cancelled when the process is killed.
    kill_token: CancellationToken,
}

/// The members that belong to the cluster and serve clients.
type ReadyMembers = Arc<Mutex<BTreeMap<MemberId, Remote>>>;

/// A cluster of processes. They are killed when the value is dropped.
pub(super) struct Cluster {
    pub(super) random: Random,
    pub(super) hosts: Hosts,
    pub(super) directory: TempDir,
    certificates: Certificates,
    members: BTreeMap<MemberId, Member>,
    ready: ReadyMembers,
    /// Directories on which a file system is mounted.
    mount_points: Vec<PathBuf>,
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Random::new(seed),
            hosts: Hosts::new(),
            directory: TempDir::new().expect("a directory"),
            certificates: Certificates::new((1..=MAX_MEMBER_ID).map(address).collect()),
            members: BTreeMap::new(),
            ready: ReadyMembers::default(),
            mount_points: Vec::new(),
        }
    }

    /// Returns a closure that lists the members that are serving clients at the time of the call.
    pub(super) fn find_members(&self) -> impl Fn() -> Vec<Remote> + Clone + Send + use<> {
        let ready = self.ready.clone();
        move || ready.lock().values().cloned().collect()
    }

    /// Returns the IDs of all members.
    pub(super) fn ids(&self) -> Vec<MemberId> {
        self.members.keys().copied().collect()
    }

    fn path(&self, id: MemberId, name: &str) -> PathBuf {
        self.directory.path().join(format!("{id}.{name}"))
    }

    /// Returns a handle to a member, whether or not it is running.
    pub(super) fn remote(&self, id: MemberId) -> Remote {
        Remote { id, socket: self.path(id, "socket") }
    }

    /// Adds a member to the cluster. With `has_small_disk`, it gets a separate small file system.
    pub(super) async fn add(&mut self, has_small_disk: bool) -> Result<MemberId, String> {
        let id = match self.find_members()().first() {
            None => FIRST_MEMBER,
            Some(member) => {
                let allocate_result: Option<Result<MemberId, Error>> = member.send(&Command::AllocateId).await;
                allocate_result.ok_or("no response")?.map_err(|error| format!("cannot allocate an id: {error}"))?
            }
        };
        self.hosts.add(id);
        let disk = self.path(id, "disk");
        std::fs::create_dir(&disk).expect("a directory");
        if has_small_disk {
            self.mount(&disk, &self.path(id, "image"));
        }
        let settings = Settings {
            id,
            data: disk.join("store"),
            address: format!("{}:2380", address(id)),
            socket: self.path(id, "socket"),
            certificates: self.certificates.clone(),
            holds_few_rows: self.random.one_in(3),
        };
        self.members.insert(id, Member { settings, process: None, kill_token: CancellationToken::new() });
        self.start(id);
        self.wait_until_ready().await?;
        Ok(id)
    }

    fn mount(&mut self, directory: &Path, image: &Path) {
        File::create(image).and_then(|file| file.set_len(SMALL_DISK_BYTES)).expect("an image");
        let (image, directory_text) = (image.to_string_lossy(), directory.to_string_lossy());
        run("mkfs.ext4", &["-q", "-F", &image]);
        run("mount", &["-o", "loop", &image, &directory_text]);
        self.mount_points.push(directory.to_owned());
    }

    /// Starts a member's process. It joins the cluster in the background.
    pub(super) fn start(&mut self, id: MemberId) {
        let peers: Vec<String> = self.members.values().map(|member| member.settings.address.clone()).collect();
        let peers = (peers.len() > 1).then_some(peers);
        let (sync_record, log) = (self.path(id, "syncs"), self.path(id, "log"));
        let Some(member) = self.members.get_mut(&id) else { return };
        let log = File::options().create(true).append(true).open(log).expect("a log");
        let settings = serde_json::to_string(&member.settings).expect("settings");
        let program = std::env::current_exe().expect("this program");
        let mut command = self.hosts.command(id, &program);
        command.args(["--ignored", "--exact", PROCESS_TEST_NAME, "--nocapture"]);
        command.env(SETTINGS_ENV, settings).env(sync::RECORD_ENV, sync_record);
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a log")).stderr(log);
        member.process = Some(command.spawn().expect("the `ip` command"));
        member.kill_token = CancellationToken::new();
        let kill_token = member.kill_token.clone();
        let (remote, ready) = (self.remote(id), self.ready.clone());
        tokio::spawn(async move {
            let join = Command::Join(peers);
            let deadline = Instant::now() + TIMEOUT;
            while !kill_token.is_cancelled() && Instant::now() < deadline {
                if matches!(remote.send::<Result<(), Error>>(&join).await, Some(Ok(()))) {
                    let mut ready = ready.lock();
                    if !kill_token.is_cancelled() {
                        ready.insert(id, remote);
                    }
                    return;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }

    /// Kills a member's process.
    pub(super) fn kill(&mut self, id: MemberId) {
        let Some(member) = self.members.get_mut(&id) else { return };
        member.kill_token.cancel();
        self.ready.lock().remove(&id);
        if let Some(mut process) = member.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Waits for a member's process to abort by itself. Returns false if it does not.
    pub(super) async fn wait_for_abort(&mut self, id: MemberId) -> bool {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let exit_status = self.members.get_mut(&id).and_then(|member| member.process.as_mut()?.try_wait().ok()?);
            if let Some(status) = exit_status {
                self.kill(id);
                return status.signal() == Some(Signal::SIGABRT as i32);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Sends a signal to a member's process.
    pub(super) fn signal(&self, id: MemberId, signal: Signal) {
        let process = self.members.get(&id).and_then(|member| member.process.as_ref());
        if let Some(pid) = process.and_then(|process| i32::try_from(process.id()).ok()) {
            kill(Pid::from_raw(pid), signal).expect("a signal");
        }
    }

    /// Kills members and simulates a power loss. Returns the number of unsynced bytes that were lost.
    pub(super) fn power_off(&mut self, ids: &[MemberId]) -> u64 {
        ids.iter().for_each(|id| self.signal(*id, Signal::SIGKILL));
        let mut lost_bytes = 0;
        for id in ids {
            self.kill(*id);
            let data_dir = self.path(*id, "disk").join("store");
            lost_bytes +=
                sync::lose_unsynced(&data_dir, &self.path(*id, "syncs"), &mut self.random).expect("the files");
        }
        lost_bytes
    }

    /// Removes a member from the cluster, and ends its process.
    pub(super) async fn remove(&mut self, id: MemberId) -> bool {
        let Some(other) = self.find_members()().into_iter().find(|member| member.id != id) else { return false };
        let remove_result: Option<Result<(), Error>> = other.send(&Command::Remove(id)).await;
        if !matches!(remove_result, Some(Ok(()))) {
            return false;
        }
        self.kill(id);
        self.members.remove(&id);
        true
    }

    /// Starts all stopped members, and waits until they serve clients.
    pub(super) async fn recover(&mut self) -> Result<(), String> {
        let stopped = self.members.iter().filter(|(_, member)| member.process.is_none()).map(|(id, _)| *id);
        for id in stopped.collect::<Vec<_>>() {
            self.start(id);
        }
        self.wait_until_ready().await
    }

    async fn wait_until_ready(&self) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let ready: BTreeSet<MemberId> = self.ready.lock().keys().copied().collect();
            let missing: Vec<&MemberId> = self.members.keys().filter(|id| !ready.contains(id)).collect();
            if missing.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(format!("members {missing:?} did not recover; see their logs"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the leader, if it is one of the members that serve clients.
    pub(super) async fn leader(&self) -> Option<MemberId> {
        for member in self.find_members()() {
            let response = tokio::time::timeout(Duration::from_secs(1), member.send::<Status>(&Command::Status)).await;
            if response.ok().flatten().is_some_and(|status| status.leads) {
                return Some(member.id);
            }
        }
        None
    }

    /// Waits until all members have applied `last_revision` and hold the same data.
    pub(super) async fn wait_for_identical_data(&self, last_revision: Revision) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let mut states = BTreeMap::new();
            for member in self.find_members()() {
                let status: Status = member.send(&Command::Status).await.ok_or("a member does not respond")?;
                states.insert(member.id, (status.revision, status.checksum));
            }
            let first = states.values().next().copied();
            let are_equal = states.values().all(|state| Some(*state) == first && state.0 >= last_revision);
            if are_equal && states.len() == self.members.len() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(format!("identical members: the members have different data: {states:?}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.ids().into_iter().for_each(|id| self.kill(id));
        for directory in &self.mount_points {
            let _ = std::process::Command::new("umount").arg(directory).status();
        }
    }
}
