//! Detects two machines that run as the same node, such as a virtual machine and its clone.
//!
//! The only evidence that counts is an answer from the first machine after the second one has called. A machine that
//! has rebooted, moved or been restored can therefore never be mistaken for its own copy.

use super::{NodeStream, Nodes, OpenError};
use kybern_api::certificates::MACHINE_HEADER;
use kybern_wire::node::{Http, open::StreamTarget};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// The time that the first machine has to answer. An agent waits 5 seconds for its feed.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for which a refusal is reported. An agent calls again within about 5 seconds.
const REPORT_PERIOD: Duration = Duration::from_secs(20);

/// The machine from which an agent calls.
#[derive(Debug, Clone)]
pub(crate) struct Machine {
    pub(super) id: String,
    pub(super) address: String,
}

impl Machine {
    /// Returns `None` if the agent does not identify its machine.
    pub(crate) fn of<T>(request: &tonic::Request<T>, source_ips: &[IpAddr]) -> Option<Self> {
        let id = request.metadata().get(MACHINE_HEADER)?.to_str().ok()?.to_owned();
        Some(Self { id, address: source_ips.last().map(ToString::to_string).unwrap_or_default() })
    }
}

impl NodeStream {
    pub(crate) fn set_machine(&self, machine: Machine) {
        self.machine.set(machine).ok();
    }
}

impl Nodes {
    /// Refuses an agent that is starting, if another machine runs its node. The agent then runs no pods. This is
    /// reported too, because the refused machine may be the original.
    pub(crate) async fn admit_agent(&self, node: &str, machine: &Machine) -> Result<(), tonic::Status> {
        let Some(other) = self.find_other_machine(node, machine).await else { return Ok(()) };
        if self.report_duplicate(node, format!("{} and {}, which was refused", other.address, machine.address)) {
            tracing::warn!(node, address = machine.address, "refused a second machine with this node's certificate");
            let cause = format!("has refused {}, because {} ran as the node {node}", machine.address, other.address);
            kybern_supervise::record_incident("API server", &cause);
        }
        Err(refusal(node, &other))
    }

    /// Refuses a reverse stream if another machine runs the node. Both agents then run pods, which is reported.
    pub(crate) async fn admit_stream(&self, node: &str, machine: &Machine) -> Result<(), tonic::Status> {
        let Some(other) = self.find_other_machine(node, machine).await else { return Ok(()) };
        self.report_duplicate(node, format!("{} and {}", other.address, machine.address));
        Err(refusal(node, &other))
    }

    /// Returns false if the node is being reported already.
    fn report_duplicate(&self, node: &str, addresses: String) -> bool {
        let previous = self.duplicates.lock().insert(node.to_owned(), (addresses, Instant::now()));
        previous.is_none_or(|(_, time)| time.elapsed() >= REPORT_PERIOD)
    }

    /// Returns the nodes that two machines claim, each with the machines' addresses.
    pub fn duplicates(&self) -> Vec<(String, String)> {
        let mut duplicates = self.duplicates.lock();
        duplicates.retain(|_, (_, time)| time.elapsed() < REPORT_PERIOD);
        duplicates.iter().map(|(node, (addresses, _))| (node.clone(), addresses.clone())).collect()
    }

    async fn find_other_machine(&self, node: &str, machine: &Machine) -> Option<Machine> {
        let stream = self.streams.lock().get(node).cloned()?;
        let other = stream.machine.get().filter(|other| other.id != machine.id)?.clone();
        // The agent rejects a request without a path at once.
        let answer = tokio::time::timeout(PROBE_TIMEOUT, stream.open(StreamTarget::Http(Http::default()))).await;
        matches!(answer, Ok(Ok(_) | Err(OpenError::Rejected(_)))).then_some(other)
    }
}

fn refusal(node: &str, other: &Machine) -> tonic::Status {
    tonic::Status::already_exists(format!("another machine, {}, runs as the node {node}", other.address))
}
