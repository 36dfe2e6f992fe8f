//! `kybern dev`: clusters on one machine whose hosts are network namespaces.

// Its macros replace `println!` and its relatives.
#[macro_use]
extern crate kybern_support;

mod cleanup;
pub mod cluster;
mod credentials;
pub mod daemon;
mod host;
mod load_balancer;
mod net;
mod node_ports;
pub mod ready;

use anyhow::{Context, Result, bail};
use cluster::{Cluster, Role};
use daemon::HostOp;
use kybern_config::cli::{DevCommand, DevExtraArgs, DevHostArgs};
use kybern_node_agent::config::Paths;
use kybern_node_agent::teardown::{teardown, unmount_below};
use kybern_support::runtime::AsyncRuntime;
use kybern_support::telemetry;
use kybern_support::telemetry::TelemetryConfig;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Runs a `kybern dev` command.
///
/// # Errors
/// Fails if the command fails. The error states the cause and the remedy.
pub fn run(command: DevCommand) -> Result<()> {
    match command {
        DevCommand::Create { servers, nodes, cluster, no_wait, extra } => {
            create(&cluster.name, (servers, nodes), extra, !no_wait)
        }
        DevCommand::Delete(args) => delete(&args.name),
        DevCommand::List => list(),
        DevCommand::Kubeconfig(args) => {
            println!("{}", Cluster::load_existing(&args.name)?.kubeconfig().display());
            Ok(())
        }
        DevCommand::Stop { host: Some(host), cluster } => send_op(HostOp::Stop, &DevHostArgs { host, cluster }),
        DevCommand::Stop { host: None, cluster } => stop(&cluster.name),
        DevCommand::Start(args) => {
            // After `kybern dev poweroff`, the host has no network namespace, so recreate it.
            net::up(&Cluster::load_existing(&args.cluster.name)?)?;
            send_op(HostOp::Start, &args)
        }
        DevCommand::Poweroff(args) => {
            send_op(HostOp::Stop, &args)?;
            with_host(&args, poweroff)
        }
        DevCommand::Kill(args) => send_op(HostOp::Kill, &args),
        DevCommand::Cut(args) => with_host(&args, net::disconnect),
        DevCommand::Heal(args) => with_host(&args, net::reconnect),
        DevCommand::Daemon(args) => {
            let cluster = Cluster::load_existing(&args.name)?;
            let _telemetry = telemetry::start("kybern-dev", &TelemetryConfig { debug: false, otlp_endpoint: None })?;
            runtime()?.block_on(daemon::run(cluster))
        }
    }
}

fn runtime() -> Result<AsyncRuntime> {
    let worker_threads = 2;
    Ok(AsyncRuntime::multi_thread(worker_threads)?)
}

fn with_host(args: &DevHostArgs, action: fn(&Cluster, &cluster::Host) -> Result<()>) -> Result<()> {
    let dev_cluster = Cluster::load_existing(&args.cluster.name)?;
    action(&dev_cluster, dev_cluster.host(&args.host)?)
}

/// Removes the containers, mounts and network of a stopped host, as a power failure would.
fn poweroff(cluster: &Cluster, host: &cluster::Host) -> Result<()> {
    let paths = Paths::new(&cluster.host_dir(host), &cluster.host_run_dir(host));
    let paths = paths.with_kubelet_dir(&cluster.kubelet_dir(host));
    let teardown_result = runtime()?.block_on(teardown(&paths, &format!("/{}", cluster.cgroup(host))));
    // The host leaves the network even after an error. Its run directory stays then, because it may contain mounts.
    let network_result = net::remove_host(cluster, host);
    teardown_result?;
    match std::fs::remove_dir_all(cluster.host_run_dir(host)) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(e.into()),
        _ => network_result,
    }
}

fn send_op(op: HostOp, args: &DevHostArgs) -> Result<()> {
    let dev_cluster = Cluster::load_existing(&args.cluster.name)?;
    let host = dev_cluster.host(&args.host)?.name.clone();
    runtime()?.block_on(daemon::send_request(&dev_cluster, op, Some(&host))).map(|_| ())
}

/// Stops the daemon, which first stops the programs of all hosts.
fn stop(name: &str) -> Result<()> {
    let cluster = Cluster::load_existing(name)?;
    runtime()?.block_on(daemon::send_request(&cluster, HostOp::Stop, None))?;
    wait_for_daemon_exit(&cluster.daemon_socket());
    // Removing the socket is the daemon's last step, so if the socket is still there, the daemon died before it had
    // stopped all hosts.
    if cluster.daemon_socket().exists() { cleanup::kill_orphans(&cluster) } else { Ok(()) }
}

/// Waits until the daemon that listens on `socket`, if any, has exited. This works by connecting without sending a
/// request: the connection then stays open until the daemon exits.
fn wait_for_daemon_exit(socket: &Path) {
    if let Ok(mut connection) = UnixStream::connect(socket) {
        let _ = connection.read_to_end(&mut Vec::new());
    }
}

fn create(name: &str, (servers, nodes): (usize, usize), extra: DevExtraArgs, wait: bool) -> Result<()> {
    preflight(nodes)?;
    let started = tokio::time::Instant::now();
    let cluster = match Cluster::load(name)? {
        Some(existing_cluster) => {
            if (existing_cluster.servers().count(), existing_cluster.nodes().count()) != (servers, nodes) {
                bail!("cluster {name} has a different size; delete it first with `kybern dev delete --name {name}`");
            }
            if extra != DevExtraArgs::default() && existing_cluster.extra_args != extra {
                bail!("cluster {name} has different arguments; delete it first with `kybern dev delete --name {name}`");
            }
            credentials::renew(&existing_cluster)?;
            existing_cluster
        }
        None => {
            let mut new_cluster = Cluster::plan(name, servers, nodes, &Cluster::all())?;
            new_cluster.extra_args = extra;
            credentials::create(&mut new_cluster)?;
            new_cluster.save()?;
            new_cluster
        }
    };
    let runtime = runtime()?;
    if runtime.block_on(daemon::send_request(&cluster, HostOp::Status, None)).is_err() {
        // Programs that a previous daemon left running would conflict with the new ones over ports and sockets.
        cleanup::kill_orphans(&cluster)?;
        net::up(&cluster)?;
        start_daemon(&cluster)?;
    } else {
        runtime.block_on(daemon::send_request(&cluster, HostOp::Start, None))?;
    }
    println!("cluster {name}: {servers} servers and {nodes} nodes on 10.89.{}.0/24", cluster.subnet);
    if wait {
        runtime.block_on(ready::wait(&cluster, started))?;
    }
    println!("kubeconfig: {}", cluster.kubeconfig().display());
    println!("web console: kybern console --kubeconfig {}", cluster.kubeconfig().display());
    Ok(())
}

/// Checks the requirements before anything is created.
fn preflight(nodes: usize) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("kybern dev needs root for network namespaces and containers; run it with sudo");
    }
    let required_programs: &[(&str, &str)] = &[("nft", "nftables"), ("containerd", "containerd"), ("runc", "runc")];
    for (program, package) in required_programs.iter().filter(|_| nodes > 0) {
        if !is_on_path(program) {
            bail!("{program} is missing; install it with `apt-get install {package}`");
        }
    }
    Ok(())
}

fn is_on_path(program: &str) -> bool {
    std::env::var_os("PATH").is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join(program).is_file()))
}

/// Starts the daemon as a separate process that outlives this one, and waits for its socket.
fn start_daemon(cluster: &Cluster) -> Result<()> {
    use std::os::unix::process::CommandExt;
    std::fs::create_dir_all(cluster.run_dir())?;
    // A daemon that was killed may have left its socket behind.
    let _ = std::fs::remove_file(cluster.daemon_socket());
    let log = std::fs::File::options().create(true).append(true).open(cluster.dir().join("daemon.log"))?;
    let mut child = Command::new(std::env::current_exe()?)
        .args(["dev", "daemon", "--name", &cluster.name])
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .process_group(0)
        .spawn()
        .context("cannot start the cluster's daemon")?;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    while !cluster.daemon_socket().exists() {
        if let Some(status) = child.try_wait()? {
            let text = std::fs::read_to_string(cluster.dir().join("daemon.log")).unwrap_or_default();
            bail!("the cluster's daemon exited ({status}): {}", text.lines().last().unwrap_or_default());
        }
        if tokio::time::Instant::now() > deadline {
            bail!("the cluster's daemon does not respond; see {}", cluster.dir().join("daemon.log").display());
        }
        // Nothing signals that the daemon is ready, so poll every 5 ms, for at most 10 s.
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

fn delete(name: &str) -> Result<()> {
    let Some(cluster) = Cluster::load(name)? else {
        println!("there is no cluster {name}");
        return Ok(());
    };
    shut_down(&cluster)?;
    cleanup::remove_files(&cluster)?;
    println!("cluster {name} is deleted");
    Ok(())
}

/// Kills all processes of a cluster and removes its network. Its data is kept, so `kybern dev create` can start it
/// again.
fn shut_down(cluster: &Cluster) -> Result<()> {
    let _ = runtime()?.block_on(daemon::send_request(cluster, HostOp::Stop, None));
    cleanup::kill_processes(cluster)?;
    unmount_below(&[&cluster.run_dir(), &cluster.dir()])?;
    cleanup::remove_cgroups(cluster);
    net::down(cluster)
}

/// Shuts down all clusters on this machine, and deletes their data unless `keep_files` is set.
///
/// # Errors
/// Fails if a cluster cannot be shut down or deleted. The error states the cause and the remedy.
pub fn remove_all(keep_files: bool) -> Result<()> {
    for cluster in Cluster::all() {
        shut_down(&cluster)?;
        if !keep_files {
            cleanup::remove_files(&cluster)?;
        }
    }
    Ok(())
}

/// Returns the names of this machine's clusters.
pub fn cluster_names() -> Vec<String> {
    Cluster::all().into_iter().map(|cluster| cluster.name).collect()
}

fn list() -> Result<()> {
    let runtime = runtime()?;
    for cluster in Cluster::all() {
        let response = runtime.block_on(daemon::send_request(&cluster, HostOp::Status, None)).unwrap_or_default();
        println!(
            "{}  api https://127.0.0.1:{}  kubeconfig {}",
            cluster.name,
            cluster.api_port,
            cluster.kubeconfig().display()
        );
        for host in &cluster.hosts {
            let pid = response.pids.get(&host.name).copied().unwrap_or(0);
            let role = if host.role == Role::Server { "server" } else { "node" };
            let status = if pid == 0 { "stopped".into() } else { format!("pid {pid}") };
            println!("  {:<10} {:<6} {:<12} {status}", host.name, role, host.address);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixListener;

    #[test]
    fn waiting_ends_when_the_daemon_dies_without_removing_its_socket() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("daemon.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let daemon = std::thread::spawn(move || listener.accept().map(drop));
        wait_for_daemon_exit(&socket);
        daemon.join().unwrap().unwrap();
        assert!(socket.exists());
        wait_for_daemon_exit(&socket);
    }
}
