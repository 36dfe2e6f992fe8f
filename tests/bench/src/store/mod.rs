//! Benchmarks the replicated store. Puts and reads through the etcd API are compared with those on a three-member
//! cluster running Debian's etcd. Memory, restarts, snapshots and leader failures are measured too. Each result is the
//! median of five runs, which alternate between the two systems.

mod client;

use super::{RUNS, etcd, machine_limits};
use anyhow::{Context, Result};
use bytes::Bytes;
use client::{LoadResult, RequestBuilder, SystemUnderTest, get, put};
use kybern_harness::client::ApiClient;
use kybern_harness::cluster::Cluster;
use kybern_harness::process;
use kybern_harness::report::{median, print_row};
use kybern_harness::wait::Poll;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Number of keys in the store when memory and restarts are measured.
const KEYS: usize = 100_000;
/// Number of 1 MiB values in the store when the snapshot is taken.
const LARGE_VALUES: usize = 1_000;
/// Number of times that the leader is killed.
const LEADER_KILLS: usize = 10;
/// The servers' longest election timeout, in milliseconds.
const ELECTION_TIMEOUT_MS: f64 = 750.0;
/// Timeout for a request to a server that may not be running.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the idle servers' disk writes are measured.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// The argument of `kybern dev create` that enables the etcd API.
pub(super) const ETCD_API_ARG: &str = "--server-arg=--etcd-listen=0.0.0.0:2379";

const PUT: RequestBuilder = |number| put(number % KEYS, 1_024);
const GET: RequestBuilder = |number| get(number % 1_000);

/// Sends puts and gets, as part of the training workload.
pub(super) async fn train(cluster: &Cluster, api: &ApiClient) -> Result<()> {
    const REQUESTS: usize = 5_000;
    for request in [PUT, GET] {
        kybern_system(cluster, api).send_requests(64, REQUESTS, request).await?;
    }
    Ok(())
}

fn kybern_system(cluster: &Cluster, api: &ApiClient) -> SystemUnderTest {
    let members = cluster.servers.iter().map(|address| (address.clone(), 2_379)).collect();
    SystemUnderTest { members, tls: Arc::new(api.tls_config_for(b"h2")) }
}

pub(super) async fn run(cluster: &Cluster, api: &ApiClient, duration: Duration) -> Result<()> {
    measure_idle_writes(cluster).await?;
    println!("\ncurrent limits of this machine");
    let write_time = machine_limits::min_write_time_ms().await?;
    let program = etcd::program_path()?;
    let certificate = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let members = etcd::start(&program, Some(&certificate))?;
    let addresses = etcd::PORTS.map(|(port, _)| ("127.0.0.1".to_owned(), port)).into();
    let etcd_system = SystemUnderTest { members: addresses, tls: Arc::new(etcd::client_tls(&certificate)?) };
    etcd::wait_until_ready(async |member| etcd_system.connect(member).await).await?;
    let kybern = kybern_system(cluster, api);

    println!("\nthree servers and three members of etcd, all with TLS, medians of {RUNS} runs");
    for (label, clients, request, target_speedup) in [
        ("puts of 1 KB, 1 client", 1, PUT, None),
        ("puts of 1 KB, 64 clients", 64, PUT, Some(3.0)),
        ("puts of 1 KB, 256 clients", 256, PUT, Some(3.0)),
        ("linearizable reads, 64 clients", 64, GET, Some(4.0)),
    ] {
        let [kybern_speed, etcd_speed] = compare_systems([&kybern, &etcd_system], clients, duration, request).await?;
        let target = match target_speedup {
            Some(target_speedup) => {
                format!(
                    ">= {:.0}/s ({target_speedup} x), p99 <= {:.1} ms",
                    etcd_speed.rate * target_speedup,
                    etcd_speed.p99
                )
            }
            None => format!("p50 <= {:.2} ms (1.3 x sync and round trip)", write_time * 1.3),
        };
        print_row(
            label,
            format!("{:.0}/s", kybern_speed.rate),
            &format!("{target}   {}", format_latency(kybern_speed)),
        );
        print_row("  etcd", format!("{:.0}/s", etcd_speed.rate), &format_latency(etcd_speed));
    }

    kybern.send_requests(64, KEYS, PUT).await?;
    etcd_system.send_requests(64, KEYS, PUT).await?;
    let etcd_memory = members.pids().into_iter().map(process::rss_mb).fold(0.0, f64::max);
    let servers = cluster.processes()?;
    let kybern_memory = servers.iter().map(|(_, pid)| process::rss_mb(*pid)).fold(0.0, f64::max);
    let target = format!("<= {:.0} MB (half of etcd's {etcd_memory:.0} MB)", etcd_memory / 2.0);
    print_row(&format!("memory with {KEYS} keys of 1 KB, largest server"), format!("{kybern_memory:.0} MB"), &target);
    drop(members);
    measure_restarts(cluster, &kybern).await?;
    measure_leader_failures(cluster, api, &kybern).await?;
    measure_snapshot(cluster, &kybern).await
}

/// Measures how much the servers write to disk when there are no clients. The file system's journal is not included.
async fn measure_idle_writes(cluster: &Cluster) -> Result<()> {
    // Give the new cluster time to create its built-in objects.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let servers = cluster.processes()?;
    let written_kb = || servers.iter().map(|(_, pid)| process::written_kb(*pid)).collect::<Vec<f64>>();
    let before = written_kb();
    tokio::time::sleep(IDLE_TIME).await;
    let most_kb = written_kb().into_iter().zip(before).map(|(after, before)| after - before).fold(0.0, f64::max);
    let mb_per_hour = most_kb / 1e3 * 3_600.0 / IDLE_TIME.as_secs_f64();
    let note = format!("measured over {} s, without nodes", IDLE_TIME.as_secs());
    print_row("idle cluster, written to disk by the busiest server", format!("{mb_per_hour:.1} MB/hour"), &note);
    Ok(())
}

fn format_latency(speed: LoadResult) -> String {
    format!("p50 {:.2} ms, p99 {:.1} ms", speed.p50, speed.p99)
}

/// Measures both systems alternately, and returns the median speed of each.
async fn compare_systems(
    systems: [&SystemUnderTest; 2],
    clients: usize,
    duration: Duration,
    request: RequestBuilder,
) -> Result<[LoadResult; 2]> {
    let mut runs: [Vec<LoadResult>; 2] = Default::default();
    for _ in 0..RUNS {
        for (system, runs) in systems.iter().zip(&mut runs) {
            runs.push(system.run_load(clients, duration, request).await?);
        }
    }
    let field_median = |runs: &[LoadResult], field: fn(&LoadResult) -> f64| median(runs.iter().map(field).collect());
    Ok(runs.map(|runs| LoadResult {
        rate: field_median(&runs, |s| s.rate),
        p50: field_median(&runs, |s| s.p50),
        p99: field_median(&runs, |s| s.p99),
    }))
}

/// Sends a request on a new connection, with a timeout.
async fn try_once(system: &SystemUnderTest, member: usize, (method, body): (&'static str, Bytes)) -> Result<()> {
    let request = async { etcd::call(&mut system.connect(member).await?, method, body).await };
    tokio::time::timeout(ATTEMPT_TIMEOUT, request).await?
}

/// Measures the time from the start of a server to its first linearizable read.
async fn measure_restarts(cluster: &Cluster, system: &SystemUnderTest) -> Result<()> {
    let mut times = Vec::new();
    for _ in 0..RUNS {
        cluster.dev(&["stop", "server-2"])?;
        let start_time = Instant::now();
        cluster.dev(&["start", "server-2"])?;
        Poll::every_ms(5).until_async("the server answers", async || try_once(system, 1, get(0)).await).await?;
        times.push(start_time.elapsed().as_secs_f64());
    }
    print_row(&format!("restart with {KEYS} keys, until the first read"), format!("{:.2} s", median(times)), "<= 2 s");
    Ok(())
}

/// Measures how long writes are unavailable after the leader is killed.
async fn measure_leader_failures(cluster: &Cluster, api: &ApiClient, system: &SystemUnderTest) -> Result<()> {
    let mut outages = Vec::new();
    for _ in 0..LEADER_KILLS {
        let leader = find_leader(api).await?;
        // The index of a server that is not the leader: 1 if `server-1` leads, otherwise 0.
        let other_server = usize::from(leader == "server-1");
        // Writes values continuously through another server, and returns the longest gap between two successful writes.
        let writer = tokio::spawn({
            let system = system.clone();
            async move {
                let (start_time, mut last_write, mut longest) = (Instant::now(), Instant::now(), Duration::ZERO);
                let mut connection = system.connect(other_server).await?;
                while start_time.elapsed() < Duration::from_secs(5) {
                    let (method, body) = put(0, 1_024);
                    if etcd::call(&mut connection, method, body).await.is_ok() {
                        longest = longest.max(last_write.elapsed());
                        last_write = Instant::now();
                    }
                }
                anyhow::Ok(longest.max(last_write.elapsed()))
            }
        });
        tokio::time::sleep(Duration::from_millis(500)).await;
        cluster.dev(&["kill", &leader])?;
        outages.push(writer.await??.as_secs_f64() * 1e3);
    }
    let (longest, median_outage) = (outages.iter().copied().fold(0.0, f64::max), median(outages));
    let target = format!("p50 <= {:.0} ms, longest <= {:.0} ms", 2.0 * ELECTION_TIMEOUT_MS, 3.0 * ELECTION_TIMEOUT_MS);
    let label = format!("leader killed until the next write, {LEADER_KILLS} times");
    print_row(&label, format!("{median_outage:.0} ms"), &format!("{target}   longest {longest:.0} ms"));
    Ok(())
}

/// Returns the name of the leader, which is the server that holds the kube-controller-manager Lease. Tries each server
/// until one responds.
async fn find_leader(api: &ApiClient) -> Result<String> {
    let path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";
    // Wait for a new leader to show up in the Lease, which the leader's controllers renew every few seconds.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let mut last_error = None;
    for server in 0..3 {
        let request = async { api.connect(server).await?.call("GET", path, "", Bytes::new()).await };
        match request.await {
            Ok(lease) => {
                let lease: Value = serde_json::from_slice(&lease)?;
                let holder = lease["spec"]["holderIdentity"].as_str().and_then(|holder| holder.split('_').next());
                return holder.map(str::to_owned).context("the lease has no holder");
            }
            Err(error) => last_error = Some(error),
        }
    }
    Err(last_error.context("no server was tried")?)
}

/// Measures a snapshot of 1 GB, and the latency of puts before and during it.
async fn measure_snapshot(cluster: &Cluster, system: &SystemUnderTest) -> Result<()> {
    system.send_requests(4, LARGE_VALUES, |number| put(KEYS + number, 1 << 20)).await?;
    let baseline = system.run_load(16, Duration::from_secs(3), PUT).await?;
    let (mut command, file) = (cluster.kybern_command(), std::env::temp_dir().join("kybern-bench.snapshot"));
    command.args(["snapshot", "save"]).arg(&file).env("KUBECONFIG", &cluster.kubeconfig);
    let save_task = tokio::task::spawn_blocking(move || {
        let start_time = Instant::now();
        let output = command.output()?;
        anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        anyhow::Ok(start_time.elapsed())
    });
    let during_snapshot = system.run_load(16, Duration::from_secs(3), PUT).await?;
    let time = save_task.await??;
    std::fs::remove_file(&file)?;
    print_row("snapshot of 1 GB", format!("{:.1} s", time.as_secs_f64()), "<= 10 s");
    let target = format!("<= {:.1} ms (twice the baseline)", baseline.p99 * 2.0);
    print_row("  p99 of puts during the snapshot, 16 clients", format!("{:.1} ms", during_snapshot.p99), &target);
    Ok(())
}
