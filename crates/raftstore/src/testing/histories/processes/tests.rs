//! Tests that record and check histories on real processes. Two run with the regular tests; the long soak tests run on
//! demand.

use super::faults::{ALL_FAULTS, Fault, Outcome, run};
use crate::testing::histories::Failure;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Number of conclusive histories that [`power_losses`] needs, and the maximum number of histories that it runs.
const MIN_CONCLUSIVE_HISTORIES: usize = 50;
const MAX_HISTORIES: usize = 100;

/// One row of the result table: the totals over all histories with the same fault.
#[derive(Default)]
struct FaultTotals {
    histories: usize,
    injected_faults: usize,
    inconclusive: usize,
    violated: usize,
    writes: usize,
}

/// Runs histories, cycling through the faults, until the results satisfy `is_enough`. Prints a table of the results.
async fn run_many(
    faults: &[Fault],
    is_enough: impl Fn(&BTreeMap<String, FaultTotals>) -> bool,
) -> BTreeMap<String, FaultTotals> {
    let env_number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first_seed = env_number("KYBERN_SOAK_SEED").unwrap_or(1);
    let mut table: BTreeMap<String, FaultTotals> = BTreeMap::new();
    for (seed, fault) in (first_seed..).zip(faults.iter().cycle()) {
        if is_enough(&table) {
            break;
        }
        // Without a Ctrl-C handler, an interrupted run would leave its namespaces and mounts behind.
        let outcome = tokio::select! {
            outcome = run(*fault, seed) => outcome,
            _ = tokio::signal::ctrl_c() => panic!("interrupted"),
        };
        record_outcome(table.entry(format!("{fault:?}")).or_default(), *fault, seed, outcome);
    }
    println!("fault                  histories  faults  inconclusive  violated   writes");
    for (fault, FaultTotals { histories, injected_faults, inconclusive, violated, writes }) in &table {
        println!("{fault:<22} {histories:>9} {injected_faults:>7} {inconclusive:>13} {violated:>9} {writes:>8}");
    }
    table
}

fn record_outcome(row: &mut FaultTotals, fault: Fault, seed: u64, outcome: Outcome) {
    row.histories += 1;
    row.injected_faults += outcome.injected_faults;
    match outcome.result {
        Ok(summary) => row.writes += summary.writes,
        Err(failure) => {
            println!("{fault:?}, seed {seed}: {failure}");
            match (failure, outcome.report) {
                (Failure::Inconclusive(_), _) => row.inconclusive += 1,
                (Failure::Violations(_), report) => {
                    row.violated += 1;
                    println!("the data and the history are in {report:?}");
                }
            }
        }
    }
}

fn violated_count(table: &BTreeMap<String, FaultTotals>) -> usize {
    table.values().map(|row| row.violated).sum()
}

/// Runs a history, and retries with another seed if it is inconclusive.
async fn check_fault(fault: Fault) {
    for seed in 1..=3 {
        match run(fault, seed).await.result {
            Ok(_) => return,
            Err(Failure::Inconclusive(reason)) => println!("inconclusive: {reason}"),
            Err(violations) => panic!("{violations}"),
        }
    }
    panic!("all histories are inconclusive");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn no_acknowledged_write_is_lost_in_a_power_loss() {
    check_fault(Fault::PowerLossOfMajority).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn an_isolated_leader_breaks_no_guarantee() {
    check_fault(Fault::LeaderIsolated).await;
}

/// For `cargo xtask soak store`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs for KYBERN_SOAK_MINUTES"]
async fn many_histories() {
    let minutes = std::env::var("KYBERN_SOAK_MINUTES").ok().and_then(|text| text.parse().ok()).unwrap_or(10);
    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let table = run_many(&ALL_FAULTS, |_| Instant::now() >= end).await;
    assert_eq!(violated_count(&table), 0, "see the reports above");
    assert!(table.values().any(|row| row.inconclusive < row.histories), "all histories are inconclusive");
    for (fault, row) in &table {
        assert!(row.histories < 3 || row.inconclusive < row.histories, "all {fault} histories are inconclusive");
    }
}

/// For `cargo xtask soak power-loss`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes about ten minutes"]
async fn power_losses() {
    let sum = |table: &BTreeMap<String, FaultTotals>, column: fn(&FaultTotals) -> usize| {
        table.values().map(column).sum::<usize>()
    };
    let conclusive_count = |table: &BTreeMap<String, FaultTotals>| sum(table, |row| row.histories - row.inconclusive);
    let is_enough = |table: &BTreeMap<String, FaultTotals>| {
        conclusive_count(table) >= MIN_CONCLUSIVE_HISTORIES
            || sum(table, |row| row.histories) >= MAX_HISTORIES
            || violated_count(table) > 0
    };
    let table = run_many(&[Fault::PowerLoss, Fault::PowerLossOfMajority], is_enough).await;
    assert_eq!(violated_count(&table), 0, "acknowledged writes were lost, or other guarantees broken");
    assert!(
        conclusive_count(&table) >= MIN_CONCLUSIVE_HISTORIES,
        "only {} histories are conclusive",
        conclusive_count(&table)
    );
    let (losses, writes) = (sum(&table, |row| row.injected_faults), sum(&table, |row| row.writes));
    println!("{losses} power losses, 0 of {writes} acknowledged writes lost");
}
