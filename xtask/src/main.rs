//! Project tasks: `cargo xtask verify` checks everything and changes nothing, `cargo xtask fix` changes files.

mod architecture;
mod bench;
mod compare;
mod csi_driver;
mod deps;
mod kubernetes;
mod linkage;
mod optimize;
mod package;
mod pages;
mod programs;
mod simulate;
mod soak;
mod tidy;
mod verify;
mod vm;

use clap::{Parser, Subcommand};
use std::path::PathBuf;

/// Project tasks.
#[derive(Parser)]
#[command(name = "xtask")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Check formatting, lints, API docs, licences, crate dependencies, tidy rules and Markdown pages, and run the
    /// tests
    Verify {
        /// Skip the tests
        #[arg(long)]
        no_tests: bool,
        /// The checks to run [default: all]
        #[arg(value_parser = verify::CHECKS.map(|(name, _)| name))]
        checks: Vec<String>,
    },
    /// Format the code and apply machine-applicable lint fixes
    Fix,
    /// Check the dependencies between crates against the table in docs/architecture.md
    Deps,
    /// Check for disallowed licences and banned crates
    Deny,
    /// Check for overlong files, forbidden patterns and misplaced matches on resource names
    Tidy,
    /// Check README and docs: links, the configuration reference, quoted messages
    Pages,
    /// Build the binary for packages, and print its path
    Optimize(optimize::OptimizeArgs),
    /// Build the Debian package, the archive with install.sh for other distributions, and the OCI image
    Package(package::PackageArgs),
    /// Install the Debian package in QEMU guests with Debian 13, and test what needs a whole machine
    Vm(vm::VmArgs),
    /// Benchmark a fresh cluster, and measure this machine's raw speed for comparison
    Bench {
        /// The benchmark to run
        #[arg(value_enum, default_value_t = bench::Case::Api)]
        case: bench::Case,
        /// Kybern program to measure, such as an earlier release [default: the one that cargo has built]
        #[arg(long, value_name = "PATH")]
        program: Option<PathBuf>,
        /// Duration of each load test in seconds
        #[arg(long, default_value_t = 5)]
        seconds: u64,
        /// Number of simulated nodes for `scale` and `control-plane`
        #[arg(long, default_value_t = 1_000)]
        nodes: usize,
        /// Number of pods that are already running when `scale` starts to measure
        #[arg(long, default_value_t = 30_000)]
        pods: usize,
        /// Amount of data for `volumes`, in percent of 5 GB and 200,000 files; 100 needs 25 GB in /var/tmp
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
        percent: u64,
        /// Path of kube-apiserver for `versus`, `control-plane` and `envtest`
        #[arg(long, value_name = "PATH")]
        kube_apiserver: Option<PathBuf>,
        /// Path of etcd for `versus`, `control-plane` and `envtest` [default: Debian's]
        #[arg(long, value_name = "PATH")]
        etcd: Option<PathBuf>,
        /// Path of Traefik for `network` and `gateway`
        #[arg(long, value_name = "PATH")]
        traefik: Option<PathBuf>,
        /// Number of Kybern servers for `versus`
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
        servers: u8,
        #[command(flatten)]
        churn: bench::ChurnOptions,
    },
    /// Run the API cases and generated sequences of writes against a real kube-apiserver, and list the differences
    Compare(compare::CompareArgs),
    /// Simulate a cluster with random workloads and faults, and check its promises
    #[command(disable_help_flag = true)]
    Simulate {
        /// The simulation's options; `--help` lists them
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        options: Vec<String>,
    },
    /// Run one of the long tests; an unknown name prints the list of tests
    Soak {
        /// Name of the test
        name: String,
        #[command(flatten)]
        options: soak::SoakOptions,
        /// Kybern program for `scale` and `small`, such as an earlier release [default: the one that cargo has built]
        #[arg(long, value_name = "PATH")]
        program: Option<PathBuf>,
    },
    /// Update the API tables to a Kubernetes release, and list the kinds, fields and feature gates that need work
    Kubernetes(kubernetes::KubernetesArgs),
}

fn main() -> anyhow::Result<()> {
    let task = Cli::parse().task;
    if let Task::Bench { case, program, .. } = &task {
        programs::restart_optimized()?;
        if let Some(program) = program {
            anyhow::ensure!(*case != bench::Case::Identity, "--program: the identity benchmark does not run a program");
            bench::set_program(program)?;
        }
    }
    if matches!(&task, Task::Soak { name, .. } if name == "scale") {
        programs::restart_optimized()?;
    }
    match task {
        Task::Verify { no_tests, checks } => verify::run(&checks, !no_tests),
        Task::Fix => verify::fix(),
        Task::Deps => deps::check(),
        Task::Deny => verify::deny(),
        Task::Tidy => tidy::check(),
        Task::Pages => pages::check(),
        Task::Optimize(args) => optimize::build(&args).map(|binary| println!("{}", binary.display())),
        Task::Package(args) => package::run(args),
        Task::Vm(args) => vm::run(args),
        Task::Bench { case: bench::Case::Api, seconds, .. } => bench::api(seconds),
        Task::Bench { case: bench::Case::Cpu, seconds, .. } => bench::cpu(seconds),
        Task::Bench { case: bench::Case::Reads, seconds, .. } => bench::reads(seconds),
        Task::Bench { case: bench::Case::Idle, .. } => bench::idle(),
        Task::Bench { case: bench::Case::Node, .. } => bench::node(),
        Task::Bench { case: bench::Case::Identity, .. } => bench::identity(),
        Task::Bench { case: bench::Case::Network, traefik, .. } => bench::network(traefik),
        Task::Bench { case: bench::Case::Gateway, traefik, .. } => bench::gateway(traefik),
        Task::Bench { case: bench::Case::Overload, .. } => bench::overload(),
        Task::Bench { case: bench::Case::LargeRequests, .. } => bench::large_requests(),
        Task::Bench { case: bench::Case::Extend, seconds, .. } => bench::extend(seconds),
        Task::Bench { case: bench::Case::Scale, nodes, pods, .. } => bench::scale(nodes, pods),
        Task::Bench { case: bench::Case::Churn, churn, .. } => bench::churn(churn),
        Task::Bench { case: bench::Case::Store, seconds, .. } => bench::store(seconds),
        Task::Bench { case: bench::Case::Versus, kube_apiserver, etcd, servers, seconds, .. } => {
            bench::versus(kube_apiserver, etcd, servers, seconds)
        }
        Task::Bench { case: bench::Case::ControlPlane, kube_apiserver, etcd, nodes, .. } => {
            bench::control_plane(kube_apiserver, etcd, nodes)
        }
        Task::Bench { case: bench::Case::Envtest, kube_apiserver, etcd, .. } => bench::envtest(kube_apiserver, etcd),
        Task::Bench { case: bench::Case::Volumes, percent, .. } => bench::volumes(percent),
        Task::Bench { case: bench::Case::Training, .. } => bench::train(),
        Task::Simulate { options } => simulate::run(&options),
        Task::Compare(args) => compare::run(args),
        Task::Soak { name, options, program } => {
            if let Some(program) = program {
                anyhow::ensure!(
                    ["scale", "small"].contains(&name.as_str()),
                    "--program: only `scale` and `small` can run another program"
                );
                bench::set_program(&program)?;
            }
            soak::run(&name, options)
        }
        Task::Kubernetes(args) => kubernetes::run(&args),
    }
}
