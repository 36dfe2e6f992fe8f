//! Long-running tests, started on demand with `cargo xtask soak NAME`. Each leaves the machine as it found it.

mod addresses;
mod broken;
mod cargo_test;
mod chaos;
mod clock;
mod cluster;
mod fuzz;
mod leftovers;
mod offline;
mod pods;
mod power_off;
mod service_rules;
mod store;
mod updown;
mod volumes;
mod workloads;

use anyhow::{Result, bail};

/// One long test.
struct Soak {
    name: &'static str,
    about: &'static str,
    run: fn() -> Result<()>,
}

/// All soak tests. A new one needs a file and a line here.
const SOAKS: &[Soak] = &[
    Soak {
        name: "updown",
        about: "up.sh twice, SIGKILL of everything, up.sh again, down.sh; nothing may be left (about 3 minutes)",
        run: updown::run,
    },
    Soak {
        name: "workloads",
        about: "Jobs and rollouts while leaders and agents are killed; each pod is counted once (about 2 minutes)",
        run: workloads::run,
    },
    Soak {
        name: "addresses",
        about: "machines lose power: how long until load balancers and the API respond again (about 2 minutes)",
        run: addresses::run,
    },
    Soak {
        name: "rules",
        about: "a node's service rules after kills, a deleted table and a network partition (about 2 minutes)",
        run: service_rules::run,
    },
    Soak {
        name: "clock",
        about: "CronJobs and Job TTLs with a shifted clock, on a running cluster (builds for 2 minutes, runs 1)",
        run: clock::run,
    },
    Soak {
        name: "offline",
        about: "a node loses power and restarts without a server: pods that may run must run (about 2 minutes)",
        run: offline::run,
    },
    Soak {
        name: "power-off",
        about: "the cluster is off until its certificates expire, then recovers (builds for 2 minutes, runs 1)",
        run: power_off::run,
    },
    Soak {
        name: "pods",
        about: "1,000 pods come and go, 200 more while agent, containerd and shims are killed (about 15 minutes)",
        run: pods::run,
    },
    Soak {
        name: "volumes",
        about: "agent, CSI driver, node and leader die while volumes are in each lifecycle step (10 minutes)",
        run: volumes::run,
    },
    Soak {
        name: "broken",
        about: "200 workloads that can't work, and their cost per minute; MINUTES sets the duration (10 minutes)",
        run: broken::run,
    },
    Soak {
        name: "fuzz",
        about: "malformed input for decoders and requests; KYBERN_FUZZ_SECONDS each (builds, then 6 minutes)",
        run: fuzz::run,
    },
];

/// Options of the tests with random faults.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct SoakOptions {
    /// Minutes that `store`, `simulation` and `chaos` run
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// The seed of the first run with random faults [default: a different one each time]
    #[arg(long)]
    seed: Option<u64>,
}

impl SoakOptions {
    /// Returns the seed, and prints it.
    fn seed(self) -> u64 {
        let seed = self.seed.unwrap_or_else(|| u64::from(std::process::id()) * 1_000);
        println!("    seed {seed}");
        seed
    }
}

/// A long test with random faults.
struct RandomSoak {
    name: &'static str,
    about: &'static str,
    run: fn(SoakOptions) -> Result<()>,
}

const RANDOM_SOAKS: &[RandomSoak] = &[
    RandomSoak {
        name: "store",
        about: "members of the store under random faults; every response and event is checked (--minutes)",
        run: store::histories,
    },
    RandomSoak {
        name: "power-loss",
        about: "50 runs in which members lose power; no acknowledged write may be lost (about 10 minutes)",
        run: store::power_losses,
    },
    RandomSoak {
        name: "simulation",
        about: "the store in a simulation, with one seed after the other (--minutes)",
        run: store::simulation,
    },
    RandomSoak {
        name: "known-bugs",
        about: "bugs known from other stores, and how many simulations it takes to find each (about 5 minutes)",
        run: store::known_bugs,
    },
    RandomSoak {
        name: "chaos",
        about: "servers and nodes fail at random while workloads change; then everything declared must run (--minutes)",
        run: chaos::run,
    },
];

/// Runs a soak test by name.
///
/// # Errors
/// Fails if the test fails, or if the name is unknown, in which case the message lists all names.
pub(crate) fn run(name: &str, options: SoakOptions) -> Result<()> {
    if let Some(soak) = RANDOM_SOAKS.iter().find(|s| s.name == name) {
        println!("==> {}: {}", soak.name, soak.about);
        return (soak.run)(options);
    }
    let Some(soak) = SOAKS.iter().find(|s| s.name == name) else {
        let all = SOAKS.iter().map(|s| (s.name, s.about)).chain(RANDOM_SOAKS.iter().map(|s| (s.name, s.about)));
        let lines: Vec<String> = all.map(|(name, about)| format!("  {name}: {about}")).collect();
        bail!("there is no soak {name:?}; there are\n{}", lines.join("\n"));
    };
    println!("==> {}: {}", soak.name, soak.about);
    (soak.run)()
}
