//! Benchmarks, run on demand: `cargo test --release -p kybern-raftstore --test suite benchmarks -- --ignored
//! --nocapture`.

use crate::common::{Cluster, put_op, unguarded_txn};
use kybern_raftstore::store::Store;
use rocksdb::{DB, Options};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const VALUE_BYTES: usize = 1_024;

/// Runs the given number of clients concurrently, each with one write in flight. Returns the writes per second and the
/// median latency.
async fn measure_writes(store: Arc<dyn Store>, client_count: usize, duration: Duration) -> (f64, Duration) {
    let value = "x".repeat(VALUE_BYTES);
    let start = Instant::now();
    let clients = (0..client_count).map(|client| {
        let (store, value) = (store.clone(), value.clone());
        tokio::spawn(async move {
            let mut latencies = Vec::new();
            while start.elapsed() < duration {
                let request_start = Instant::now();
                store
                    .txn(unguarded_txn(vec![put_op(&format!("{client}/{}", latencies.len() % 100), &value)]))
                    .await
                    .unwrap();
                latencies.push(request_start.elapsed());
            }
            latencies
        })
    });
    let mut latencies = Vec::new();
    for client in futures::future::join_all(clients).await {
        latencies.extend(client.unwrap());
    }
    latencies.sort_unstable();
    (latencies.len() as f64 / start.elapsed().as_secs_f64(), latencies[latencies.len() / 2])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement: run on demand, in the release profile"]
async fn write_rates_and_barriers() {
    let mut cluster = Cluster::new(3).await;
    let leader = cluster.leader().await;
    let duration = Duration::from_secs(3);
    for (name, index) in [("leader", leader), ("follower", (leader + 1) % 3)] {
        let store: Arc<dyn Store> = cluster.nodes[index].store.clone();
        for clients in [1, 16, 64, 256] {
            let (rate, median) = measure_writes(store.clone(), clients, duration).await;
            println!("{name}: {clients} clients: {rate:.0} writes/s, median {median:?}");
        }
        let start = Instant::now();
        for _ in 0..100 {
            store.read_barrier().await.unwrap();
        }
        println!("{name}: read barrier {:?}", start.elapsed() / 100);
    }
    drop(cluster.nodes.remove((leader + 1) % 3));
    for node in &cluster.nodes {
        let (rate, median) = measure_writes(node.store.clone(), 1, duration).await;
        println!("one of three down, member {}: 1 client: {rate:.0} writes/s, median {median:?}", node.store.id());
    }
}

/// Returns the CPU time of this process in seconds.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    // These fields are `utime` and `stime`, in ticks of 1/100 s.
    let ticks: f64 = fields[11].parse::<f64>().unwrap() + fields[12].parse::<f64>().unwrap();
    ticks / 100.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement: run on demand, in the release profile"]
async fn idle_members() {
    const DURATION: Duration = Duration::from_secs(10);
    let cluster = Cluster::new(3).await;
    let (cpu_before, written_before) = (cpu_seconds(), bytes_written());
    tokio::time::sleep(DURATION).await;
    let cpu_share = (cpu_seconds() - cpu_before) / DURATION.as_secs_f64() / cluster.nodes.len() as f64;
    println!("idle: {} bytes written by all members", bytes_written() - written_before);
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let rss = status.lines().find(|line| line.starts_with("VmRSS")).unwrap_or_default();
    println!("idle: {:.2} % of a core per member; three members in one process: {rss}", cpu_share * 100.0);
}

/// Returns about 4 KB of JSON that compresses to less than half its size, like most objects.
fn object(number: usize) -> String {
    let fields = (0..75).map(|field| {
        let random = (number * 75 + field) as u64 ^ 0xabcd;
        let random = random.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!(r#""field-{field}":{{"name":"{random:016x}","count":{field}}}"#)
    });
    fields.collect::<Vec<_>>().join(",")
}

/// Returns the disk usage in megabytes: SST files by column family and level, other files by type.
fn disk_usage_megabytes(dir: &Path) -> BTreeMap<String, u64> {
    let mut sizes = BTreeMap::new();
    let open = || DB::open_cf_for_read_only(&Options::default(), dir, ["default", "log", "state", "events"], false);
    // Opening fails if the member deletes a file at the same moment, so retry.
    let db = std::iter::repeat_with(open).take(1_000).find_map(Result::ok).expect("the database");
    for table in db.live_files().unwrap() {
        *sizes.entry(format!("{} L{}", table.column_family_name, table.level)).or_default() += table.size as u64;
    }
    for file in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let Ok(metadata) = file.metadata() else { continue };
        let category =
            if file.path().extension().is_some_and(|x| x == "log") { "write-ahead log" } else { "other files" };
        for category in ["total", category] {
            *sizes.entry(category.to_owned()).or_default() += metadata.blocks() * 512;
        }
    }
    sizes.values_mut().for_each(|size| *size /= 1_000_000);
    sizes
}

/// Returns the bytes that this process has written to files, in whole pages. The file system's journal is not
/// included.
fn bytes_written() -> u64 {
    let io = std::fs::read_to_string("/proc/self/io").unwrap();
    io.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement: run on demand, in the release profile"]
async fn disk_use() {
    const WRITES: usize = 10_000;
    for client_count in [1, 100] {
        let cluster = Cluster::new(1).await;
        let node = &cluster.nodes[0];
        println!("{client_count} clients write 200 objects of {} bytes repeatedly", object(1).len());
        for round in 1..=6 {
            let (written_before, cpu_before) = (bytes_written(), cpu_seconds());
            let clients = (0..client_count).map(|client| {
                let store = node.store.clone();
                tokio::spawn(async move {
                    for number in (round * WRITES..(round + 1) * WRITES).skip(client).step_by(client_count) {
                        store
                            .txn(unguarded_txn(vec![put_op(&(number % 200).to_string(), &object(number))]))
                            .await
                            .unwrap();
                    }
                })
            });
            futures::future::join_all(clients).await;
            let (bytes, cpu_micros) = (
                (bytes_written() - written_before) / WRITES as u64,
                (cpu_seconds() - cpu_before) / WRITES as f64 * 1e6,
            );
            println!(
                "{:>6} writes: {bytes} bytes and {cpu_micros:.0} us each; MB: {:?}",
                round * WRITES,
                disk_usage_megabytes(node.dir())
            );
        }
    }
}
