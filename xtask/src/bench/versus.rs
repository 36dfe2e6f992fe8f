//! Compares three Kybern servers with one kube-apiserver and one etcd member. Both systems get the same requests
//! alternately, and each rate is the median of [`RUNS`] runs.

use super::client::ApiClient;
use super::cluster::Cluster;
use super::load::{self, LISTED_PODS, LoadResult, LoadTest, PODS_PATH};
use super::local_server::LocalServer;
use super::{RUNS, median_of, print_row, process, watches};
use anyhow::Result;
use bytes::Bytes;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

const LIST_CLIENTS: usize = 4;
/// How long both systems run before their idle memory is measured.
const WARM_UP_TIME: Duration = Duration::from_secs(20);

/// One of the two systems that are compared: Kybern, or kube-apiserver with etcd.
struct System {
    name: &'static str,
    api: ApiClient,
    pids: Vec<u32>,
    /// Number of pods that were created.
    pod_count: Arc<AtomicUsize>,
}

/// Runs all measurements in order. `duration` is the time per measurement, which is split among its runs.
pub(super) async fn run(kube_apiserver: &Path, etcd: &Path, duration: Duration) -> Result<()> {
    let cluster = Cluster::create(3, 0)?;
    let start_time = Instant::now();
    // The data is on the same disk as that of the dev cluster.
    let kubernetes = LocalServer::kubernetes(kube_apiserver, etcd, Path::new("/var/lib/kybern"), &[]).await?;
    print_row(
        "kube-apiserver and etcd ready from empty disk",
        format!("{:.1} s", start_time.elapsed().as_secs_f64()),
        "",
    );
    let system = |name, api, pids| System { name, api, pids, pod_count: Arc::default() };
    let systems = [
        system("the servers", ApiClient::from_cluster(&cluster)?, cluster.server_pids()?),
        system("etcd and kube-apiserver", kubernetes.api.clone(), kubernetes.pids()),
    ];
    tokio::time::sleep(WARM_UP_TIME).await;
    print_memory(&systems, "idle");
    for system in &systems {
        load::create_namespace(&system.api, "bench").await?;
        load::create_namespace(&system.api, "bench-watch").await?;
    }
    create_service_account(&kubernetes.api).await?;
    for system in &systems {
        load::create_pods_up_to(&system.api, &system.pod_count, LISTED_PODS).await?;
    }
    let duration = duration / RUNS as u32;
    compare_lists(&systems, duration).await?;
    compare_watches(&systems).await?;
    // Measure memory now, while both systems have the same number of pods. In the next step, the faster system creates
    // more pods than the slower one.
    print_memory(&systems, "after lists and watches");
    compare_requests(&systems, duration).await
}

/// Creates the `default` service account, without which admission rejects pods. It is missing because kube-apiserver
/// runs here without the controller that normally creates it.
async fn create_service_account(api: &ApiClient) -> Result<()> {
    let body = r#"{"apiVersion":"v1","kind":"ServiceAccount","metadata":{"name":"default"}}"#;
    let path = "/api/v1/namespaces/bench/serviceaccounts";
    api.connect(0).await?.call("POST", path, "application/json", body.into()).await.map(drop)
}

async fn compare_lists(systems: &[System; 2], duration: Duration) -> Result<()> {
    let load = LoadTest { clients: LIST_CLIENTS, duration };
    let list = |_| ("GET", PODS_PATH.to_owned(), "application/json", Bytes::new());
    let runs = measure_alternately(systems, async |system, _| load.run(&system.pids, &system.api, list).await).await?;
    print_load_results(&format!("lists of {LISTED_PODS} pods, {LIST_CLIENTS} clients"), &runs, |result| result);
    Ok(())
}

/// Compares the rate at which events reach watchers. kube-apiserver disconnects slow watchers, so the percentage of
/// events that arrive is printed too.
async fn compare_watches(systems: &[System; 2]) -> Result<()> {
    let runs = measure_alternately(systems, async |system, run| {
        watches::deliver_config_maps(&system.api, &format!("run-{run}")).await
    })
    .await?;
    let watches::WatchLoadSize { watchers, events } = watches::DELIVERY_LOAD;
    let [kybern, kubernetes] =
        medians(&runs, |deliveries| deliveries.events as f64 * 100.0 / (watchers * events) as f64);
    let details = format!("{kybern:.0} % vs. {kubernetes:.0} % of the events arrived");
    print_rates(&format!("{events} events to {watchers} watchers"), medians(&runs, |run| run.rate), &details);
    Ok(())
}

async fn compare_requests(systems: &[System; 2], duration: Duration) -> Result<()> {
    let measure =
        async |system: &System, _| load::measure_pods(&system.pids, &system.api, duration, &system.pod_count).await;
    let runs = measure_alternately(systems, measure).await?;
    for (i, label) in ["creates", "gets", "merge patches"].into_iter().enumerate() {
        print_load_results(&format!("{label}, 64 clients"), &runs, |results| &results[i]);
    }
    Ok(())
}

/// Returns each system's results from all runs. `measure` is passed the run number.
async fn measure_alternately<R>(
    systems: &[System; 2],
    measure: impl AsyncFn(&System, usize) -> Result<R>,
) -> Result<[Vec<R>; 2]> {
    let mut results = [Vec::new(), Vec::new()];
    for run in 0..RUNS {
        for (system, results) in systems.iter().zip(&mut results) {
            results.push(measure(system, run).await?);
        }
    }
    Ok(results)
}

fn medians<R>(runs: &[Vec<R>; 2], metric: impl Fn(&R) -> f64) -> [f64; 2] {
    runs.each_ref().map(|runs| median_of(runs, &metric))
}

fn print_load_results<R>(label: &str, runs: &[Vec<R>; 2], select_result: impl Fn(&R) -> &LoadResult) {
    let [our_cpu, their_cpu] = medians(runs, |run| select_result(run).cpu_time);
    let [our_p99, their_p99] = medians(runs, |run| select_result(run).latency_ms(0.99));
    let details = format!("p99 {our_p99:.0} vs. {their_p99:.0} ms, CPU {our_cpu:.0} vs. {their_cpu:.0} us");
    print_rates(label, medians(runs, |run| select_result(run).rate), &details);
}

fn print_rates(label: &str, [kybern, kubernetes]: [f64; 2], details: &str) {
    print_row(
        label,
        format!("{:.1} x", kybern / kubernetes),
        &format!("{kybern:.1}/s vs. {kubernetes:.1}/s, {details}"),
    );
}

fn print_memory(systems: &[System; 2], when: &str) {
    for system in systems {
        let sizes: Vec<String> = system.pids.iter().map(|pid| format!("{:.0}", process::rss_mb(*pid))).collect();
        print_row(&format!("memory of {}, {when}", system.name), format!("{} MB", sizes.join(" + ")), "");
    }
}
