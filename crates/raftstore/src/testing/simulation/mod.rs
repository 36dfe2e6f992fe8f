//! Runs the store in one process with simulated disks, network and time, and with random faults.
//!
//! The cluster runs the production code, from the clients' requests down to RocksDB. Three things are replaced: the
//! thread that writes to the disk ([`disk`]), the connections between members ([`network`]), and the clock, which
//! advances only when all tasks are idle. Connections are byte streams as in production, so they can be slow, stuck or
//! broken, but cannot lose or repeat a message in the middle of a stream. To cover repeated and late messages too, the
//! simulation replays old messages from leaders and candidates.
//!
//! The seed determines everything, including whether one of the members is a witness. For this, the runtime has only
//! one thread, and [`entropy`] replaces the system's random numbers for the whole process. Each seed therefore needs a
//! separate process, which the `tests` module starts.

mod cluster;
mod disk;
mod entropy;
mod faults;
mod invariants;
mod network;
mod scenarios;
mod tests;

pub(crate) use cluster::no_tls;

/// The environment variable that holds the seed. If it is set, the process is a simulation.
const SEED_ENV: &str = "KYBERN_TEST_SIMULATION_SEED";

/// The environment variable that names the directory for a simulation's databases. The parent process deletes it.
const DIRECTORY_ENV: &str = "KYBERN_TEST_SIMULATION_DIRECTORY";

/// Returns the seed if this process is a simulation.
fn seed() -> Option<u64> {
    static SEED_VALUE: std::sync::OnceLock<Option<u64>> = std::sync::OnceLock::new();
    *SEED_VALUE.get_or_init(|| std::env::var(SEED_ENV).ok()?.parse().ok())
}

/// Returns true if this process is a simulation.
pub(crate) fn is_running() -> bool {
    seed().is_some()
}
