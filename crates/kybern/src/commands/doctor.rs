//! `kybern doctor`: diagnoses problems with the cluster and its network, and checks the security of this server.

use super::hardening;
use super::net::{FAIL, SKIP, check_network, list_node_addresses};
use anyhow::{Result, bail};
use kybern_config::cli::DoctorArgs;
use kybern_health::{ClusterState, find_problems, is_ready};
use kybern_support::runtime::AsyncRuntime;

/// Runs `kybern doctor`.
///
/// # Errors
/// Fails if there is a problem, or if the cluster cannot be reached.
pub fn run(args: DoctorArgs) -> Result<()> {
    let mut failed_count = 0;
    if !args.security {
        failed_count += diagnose_cluster(&args)?;
    }
    if args.security || kybern_keys::load(&args.data_dir)?.is_some() {
        failed_count += hardening::check_server(&args)?;
    } else {
        println!("skip  {:<12} hardening: run this on a server, with its --data-dir", "-");
    }
    if failed_count > 0 { bail!("{failed_count} checks failed") } else { Ok(()) }
}

/// Prints the problems with the cluster and its network, and returns how many there are.
fn diagnose_cluster(args: &DoctorArgs) -> Result<usize> {
    let connection = args.kubeconfig.connection()?;
    let runtime = AsyncRuntime::current_thread()?;
    let state = runtime.block_on(ClusterState::load(&connection))?;
    let problems = find_problems(&state);
    for problem in &problems {
        println!("{FAIL}  {problem}");
    }
    if problems.is_empty() {
        println!(
            "pass  {:<12} servers, nodes, workloads, pods, volumes, load balancers, webhooks and certificates",
            "cluster"
        );
    }
    if let Some(note) = state.unchecked_note() {
        println!("{SKIP}  {:<12} {note}", "cluster");
    }
    if !state.has_quorum {
        return Ok(problems.len());
    }
    // A node that is not Ready has been reported, and would only add failures with misleading remedies.
    let is_down =
        |name: &str| state.list("nodes").iter().any(|node| node["metadata"]["name"] == name && !is_ready(node));
    let (down, nodes): (Vec<_>, Vec<_>) =
        list_node_addresses(&args.kubeconfig)?.into_iter().partition(|(name, _)| is_down(name));
    let mut failures = check_network(&args.kubeconfig, &nodes, None)?;
    let skipped_count = failures.iter().filter(|line| line.starts_with(SKIP)).count();
    failures.retain(|line| line.starts_with(FAIL));
    if skipped_count > 0 {
        println!("{SKIP}  {:<12} nodes that use another CNI plugin are not checked", "network");
    } else if !down.is_empty() {
        println!("{SKIP}  {:<12} nodes that are not Ready are not checked", "network");
    } else if failures.is_empty() {
        println!("pass  {:<12} pods on every node can reach pods, Services and DNS", "network");
    }
    failures.iter().for_each(|line| println!("{line}"));
    Ok(problems.len() + failures.len())
}
