//! Simulated hosts: one network namespace for each member, joined by a bridge. Nothing connects them to the machine's
//! network.

use crate::consensus::types::MemberId;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Namespace names begin with this prefix, followed by the ID of the process that created them.
const PREFIX: &str = "kybern-histories-";

/// The nftables family, table and chain that hold the rules that drop packets.
const CHAIN: [&str; 3] = ["inet", "faults", "input"];

/// The hosts in a cluster. Dropping this value deletes their namespaces.
pub(super) struct Hosts {
    prefix: String,
    namespaces: Vec<String>,
}

/// Runs a program, which must succeed, and returns its output.
pub(super) fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap_or_else(|error| panic!("{program}: {error}"));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {}: {errors}", arguments.join(" "));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the address of a member's host.
pub(super) fn address(id: MemberId) -> String {
    format!("10.90.0.{id}")
}

impl Hosts {
    /// Creates the bridge in a separate namespace.
    pub(super) fn new() -> Self {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        delete_leftovers();
        let prefix = format!("{PREFIX}{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let mut hosts = Self { prefix, namespaces: Vec::new() };
        let hub = hosts.create_namespace("hub");
        run("ip", &["-n", &hub, "link", "add", "hosts0", "type", "bridge"]);
        run("ip", &["-n", &hub, "link", "set", "hosts0", "up"]);
        hosts
    }

    fn create_namespace(&mut self, name: &str) -> String {
        let namespace = format!("{}-{name}", self.prefix);
        run("ip", &["netns", "add", &namespace]);
        self.namespaces.push(namespace.clone());
        namespace
    }

    /// Adds a host for a member.
    pub(super) fn add(&mut self, id: MemberId) {
        let namespace = self.create_namespace(&id.to_string());
        let (hub, port) = (self.namespaces[0].clone(), format!("port{id}"));
        let peer = ["type", "veth", "peer", "name", "eth0", "netns", &namespace];
        run("ip", &[&["-n", &hub, "link", "add", &port][..], &peer].concat());
        run("ip", &["-n", &hub, "link", "set", &port, "master", "hosts0", "up"]);
        run("ip", &["-n", &namespace, "address", "add", &format!("{}/24", address(id)), "dev", "eth0"]);
        run("ip", &["-n", &namespace, "link", "set", "eth0", "up"]);
        run("ip", &["-n", &namespace, "link", "set", "lo", "up"]);
        self.nft(id, &["add", "table", CHAIN[0], CHAIN[1]]);
        let hook = ["{ type filter hook input priority 0; policy accept; }"];
        self.nft(id, &[&["add", "chain"], &CHAIN[..], &hook].concat());
    }

    /// Returns the command that runs a program on a member's host.
    pub(super) fn command(&self, id: MemberId, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(id)]).arg(program);
        command
    }

    fn namespace(&self, id: MemberId) -> String {
        format!("{}-{id}", self.prefix)
    }

    fn nft(&self, id: MemberId, arguments: &[&str]) -> String {
        run("ip", &[&["netns", "exec", &self.namespace(id), "nft"], arguments].concat())
    }

    /// Drops all packets from one member to another. They are dropped on arrival, so that the sender gets no error.
    pub(super) fn cut(&self, from: MemberId, to: MemberId) {
        let rule = ["ip", "saddr", &address(from), "counter", "drop"];
        self.nft(to, &[&["add", "rule"], &CHAIN[..], &rule].concat());
    }

    /// Removes the rules that drop packets on a member's host. Returns the number of packets that they have dropped.
    pub(super) fn heal(&self, id: MemberId) -> u64 {
        let rules = self.nft(id, &[&["list", "chain"], &CHAIN[..]].concat());
        self.nft(id, &[&["flush", "chain"], &CHAIN[..]].concat());
        let counters = rules.split("packets ").skip(1).filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok());
        counters.sum()
    }
}

/// Deletes the namespaces left behind by test processes that were killed.
fn delete_leftovers() {
    for entry in std::fs::read_dir("/run/netns").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let creator = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        if creator.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            let _ = Command::new("ip").args(["netns", "delete", &name]).status();
        }
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for namespace in &self.namespaces {
            let _ = Command::new("ip").args(["netns", "delete", namespace]).status();
        }
    }
}
