//! Starts the managers for the node's devices, CPUs and memory.

use super::tasks::AgentTasks;
use super::{Agent, Components};
use crate::devices::dra::{ClaimManager, DraDriverHandler};
use crate::devices::manager::DeviceManager;
use crate::devices::notifier::PodNotifier;
use crate::devices::pod_resources::PodResourcesServer;
use crate::devices::registration::DevicePluginHandler;
use crate::devices::state_file::StateFile;
use crate::error::Result;
use crate::node::capacity;
use crate::node::pressure::Signal;
use crate::plugins::PluginHandler;
use crate::pods::Command;
use crate::resource_managers::ResourceManagers;
use crate::resource_managers::machine::Machine;
use crate::resource_managers::policies::{NodeReservation, ResourcePolicies};
use kybern_api::meta::quantity::Quantity;
use kybern_client::transport::Transport;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The sysfs directory that describes the machine's CPUs and memory.
const SYSTEM_DIR: &str = "/sys/devices/system";

impl Agent {
    /// Returns the configured policies of the CPU, memory and topology managers.
    ///
    /// # Errors
    /// When the policies cannot be applied on this machine.
    pub(super) fn resource_policies(&self) -> Result<ResourcePolicies> {
        let capacity = capacity::detect(&self.config.data_dir);
        let reserved = |resource: &str| self.config.system_reserved.get(resource).copied().unwrap_or(Quantity::ZERO);
        let eviction_threshold = self.config.eviction_thresholds.reservation(Signal::Memory, capacity.memory);
        let reservation = NodeReservation {
            cpu_milli: reserved("cpu").milli(),
            memory: reserved("memory").value().saturating_add(eviction_threshold),
        };
        let machine = Machine::read(Path::new(SYSTEM_DIR), u64::try_from(capacity.memory).unwrap_or(0));
        ResourcePolicies::new(self.config.resource_managers.clone(), machine, reservation)
    }

    /// Starts the resource managers. Returns them together with the handlers that register device plugins and DRA
    /// drivers.
    pub(super) fn start_resource_managers(
        &self,
        components: &mut Components,
        commands: mpsc::Sender<Command>,
        tasks: &AgentTasks,
    ) -> (Arc<ResourceManagers>, Vec<Arc<dyn PluginHandler>>) {
        let (paths, notifier) = (self.config.paths(), PodNotifier::new(commands));
        let api: Arc<dyn Transport> = Arc::new(components.api.clone());
        let claims = ClaimManager::new(api, &self.config.name, StateFile::new(&paths.claim_state()), notifier.clone());
        let devices = DeviceManager::new(paths.clone(), StateFile::new(&paths.device_state()), notifier);
        let (claims, devices) = (Arc::new(claims), Arc::new(devices));
        let policies = std::mem::take(&mut components.policies);
        let file = StateFile::new(&paths.resource_state());
        let managers = Arc::new(ResourceManagers::new(policies, file, devices.clone(), claims.clone()));
        let server = PodResourcesServer { pods: components.node_pods.clone(), resources: managers.clone() };
        tasks.spawn("resource-claims", claims.clone(), ClaimManager::run);
        tasks.spawn("device-plugins", devices.clone(), DeviceManager::run);
        let state = (managers.clone(), components.runtime.clone());
        tasks.spawn("cpu-manager", state, |(managers, runtime), cancel| managers.run(runtime, cancel));
        let state = (server, paths.pod_resources_socket());
        tasks.spawn("pod-resources", state, |(server, socket), cancel| server.run(socket, cancel));
        (managers, vec![Arc::new(DevicePluginHandler(devices)), Arc::new(DraDriverHandler(claims))])
    }
}
