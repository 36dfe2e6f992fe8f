//! Tests a rolling upgrade. The test is in a separate file, because it restarts all servers and nodes.

use kybern_e2e::{Namespace, TempDir, changed_program, ensure, eventually, require_env, run_kybern, shell_pod};
use kybern_e2e::{Site, node_netns};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Both tests restart hosts, so they take turns.
static HOSTS: std::sync::Mutex<()> = std::sync::Mutex::new(());

/// Returns the upgraded hosts, in order, from the output of `kybern upgrade`.
fn upgraded_hosts(output: &str) -> Vec<&str> {
    let lines = output.lines().filter_map(|line| line.strip_prefix("upgrading "));
    lines.filter_map(|line| line.split(" to ").next()).collect()
}

/// Reads and writes a ConfigMap until `stop` is set. Returns the number of requests, and the errors. This function does
/// not retry a request, although kubectl may do so internally.
fn send_requests(ns: &Namespace, stop: &AtomicBool) -> (usize, Vec<String>) {
    let (mut requests, mut errors) = (0, Vec::new());
    while requests == 0 || !stop.load(Ordering::Relaxed) {
        let patch = format!(r#"{{"data": {{"count": "{requests}"}}}}"#);
        let read_result = ns.kubectl(&["get", "configmap", "counter"]);
        let write_result = ns.kubectl(&["patch", "configmap", "counter", "--type=merge", "--patch", &patch]);
        errors
            .extend([read_result, write_result].into_iter().filter_map(Result::err).map(|error| format!("{error:#}")));
        requests += 2;
    }
    (requests, errors)
}

#[test]
fn all_hosts_get_the_new_program_and_containers_keep_running() {
    let Some(_) = require_env(["KYBERN", "KYBERN_NAME"]) else { return };
    let _turn = HOSTS.lock();
    let dir = TempDir::new("upgrade");
    let new_program = changed_program(&dir);
    let ns = Namespace::new("upgrade");
    ns.apply(&shell_pod("busy", "sleep 3600"));
    ns.wait_until_ready("busy");
    let container_id = || ns.jsonpath(&["pod", "busy"], "{.status.containerStatuses[0].containerID}").expect("the pod");
    let original_container_id = container_id();

    let plan = run_kybern(&["upgrade", "--to", &new_program, "--dry-run"]).expect("a plan");
    assert_eq!(plan.lines().filter(|line| line.ends_with(" upgrade")).count(), 5, "{plan}");
    ns.run(&["create", "configmap", "counter"]);
    let (stop, start) = (AtomicBool::new(false), Instant::now());
    let (output, (requests, errors)) = std::thread::scope(|threads| {
        let client = threads.spawn(|| send_requests(&ns, &stop));
        // A panic must not leave the client running.
        let output = threads.spawn(|| run_kybern(&["upgrade", "--to", &new_program])).join();
        stop.store(true, Ordering::Relaxed);
        (output.expect("the command"), client.join().expect("the client"))
    });
    eprintln!("the upgrade took {:.1?}; {} of {requests} requests failed", start.elapsed(), errors.len());
    let output = output.expect("the upgrade");
    let hosts = upgraded_hosts(&output);
    assert_eq!(hosts.len(), 5, "{output}");
    assert!(hosts[..3].iter().all(|host| host.starts_with("server ")), "{output}");
    assert_eq!(hosts[3..], ["node node-1", "node node-2"]);

    assert!(errors.is_empty(), "requests failed during the upgrade: {errors:#?}");
    assert_eq!(container_id(), original_container_id, "the container was restarted");
    eventually("the node answers requests", || {
        ns.kubectl(&["exec", "busy", "--", "echo", "here"]).and_then(|text| ensure(text == "here\n", || text.clone()))
    });
    let second_run = run_kybern(&["upgrade", "--to", &new_program]).expect("nothing to do");
    assert!(upgraded_hosts(&second_run).is_empty(), "{second_run}");
}

/// Waits until a node has `count` processes whose arguments start with `arguments`, and returns their IDs.
fn wait_for_processes(netns: &str, arguments: &str, count: usize) -> Vec<String> {
    let inode = |path: &str| fs::metadata(path).map(|file| file.ino()).ok();
    let matches = |pid: &String| {
        let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        command.split_once('\0').is_some_and(|(_, rest)| rest.replace('\0', " ").starts_with(arguments))
            && inode(&format!("/proc/{pid}/ns/net")) == inode(netns)
    };
    eventually(&format!("{count} processes run `{arguments}`"), || {
        let all = fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let pids = Vec::from_iter(all.filter(matches));
        ensure(pids.len() == count, || format!("{pids:?}")).map(|()| pids)
    })
}

fn assert_confined(pid: &str) {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).expect("the process");
    let status = read("status");
    for line in ["Uid:\t6552", "Gid:\t6552", "CapPrm:\t0000000000000000", "NoNewPrivs:\t1"] {
        assert!(status.contains(line), "{status}");
    }
    assert!(read("cgroup").contains("/node-1/kybern-"), "{}", read("cgroup"));
    let entries = fs::read_dir(format!("/proc/{pid}/root")).expect("the root directory").flatten();
    let mut names = Vec::from_iter(entries.map(|entry| entry.file_name()));
    names.sort();
    assert_eq!(names, ["agent.sock", "etc"]);
}

/// Installs a copy of an agent's program, as `kybern upgrade` would. Only root can read it.
fn install_copy(agent: &str) {
    let environment = fs::read_to_string(format!("/proc/{agent}/environ")).expect("the agent");
    let program = environment.split('\0').find_map(|entry| entry.strip_prefix("KYBERN_PROGRAM=")).expect("its path");
    let copy = format!("{program}.copy");
    fs::copy(format!("/proc/{agent}/exe"), &copy).expect("a copy");
    fs::set_permissions(&copy, std::os::unix::fs::PermissionsExt::from_mode(0o700)).expect("its mode");
    fs::rename(copy, program).expect("the installation");
}

/// `KYBERN_STOP_SECONDS` sets how long the agent is stopped.
#[test]
fn sites_and_dns_are_served_while_the_agent_is_killed_stopped_and_upgraded() {
    let Some([_, cluster]) = require_env(["KYBERN", "KYBERN_NAME"]) else { return };
    let _turn = HOSTS.lock();
    let stop_seconds = std::env::var("KYBERN_STOP_SECONDS").map_or(1, |text| text.parse().expect("a number"));
    let (ns, netns) = (Namespace::new("daemons"), node_netns(&cluster, "node-1"));
    let site = Site::create(&ns, "node-1");
    let dev = |verb: &str| run_kybern(&["dev", verb, "node-1", "--name", &cluster]).expect("kybern dev");
    let wait_for_proxy_metrics = || {
        eventually("the agent has the proxy's metrics", || {
            let metrics = kybern_e2e::run(&["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics"], None)?;
            ensure(metrics.contains(&format!("requests_total{{ingress=\"{}/site", ns.name())), String::new)
        })
    };
    let first = wait_for_processes(&netns, "node-daemon", 2);
    first.iter().for_each(|pid| assert_confined(pid));
    site.under_traffic(|| {
        dev("kill");
        wait_for_proxy_metrics();
        assert_eq!(wait_for_processes(&netns, "node-daemon", 2), first, "the new agent keeps the processes");
        install_copy(&wait_for_processes(&netns, "agent", 1)[0]);
        dev("stop");
        std::thread::sleep(Duration::from_secs(stop_seconds));
        dev("start");
        wait_for_proxy_metrics();
        eventually("the DNS server is replaced", || {
            ensure(!first.contains(&wait_for_processes(&netns, "node-daemon dns", 1)[0]), String::new)
        });
        // The old proxy still has the WebSocket.
        wait_for_processes(&netns, "node-daemon ingress", 2);
    });
    let second = wait_for_processes(&netns, "node-daemon", 2);
    assert!(second.iter().all(|pid| !first.contains(pid)), "{first:?} {second:?}");

    assert!(std::process::Command::new("kill").arg("-KILL").args(&second).status().expect("kill").success());
    site.wait_until_served();
    ns.run(&["delete", "ingress", "site"]);
    wait_for_processes(&netns, "node-daemon ingress", 0);
}
