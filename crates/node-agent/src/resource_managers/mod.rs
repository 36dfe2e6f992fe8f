//! Allocates CPUs, NUMA-local memory and devices to containers when a pod is admitted.
//!
//! The policies are pure functions. [`ResourceManagers`] applies them, stores the result across agent restarts, and
//! moves other containers off CPUs that are exclusively assigned.

pub mod assignments;
pub mod cpu;
mod cpu_assignment;
mod cpu_updates;
pub mod machine;
pub mod memory;
pub mod policies;
pub mod requests;
#[cfg(test)]
mod tests;
pub mod topology;

pub use kybern_node_settings::{cpu_set, resource_managers as settings};

use crate::config::Paths;
use crate::devices::cdi;
use crate::devices::dra::ClaimManager;
use crate::devices::edits::ContainerEdits;
use crate::devices::manager::{DeviceManager, DeviceRequest};
use crate::devices::notifier::PodNotifier;
use crate::devices::state_file::StateFile;
use crate::error::{Error, Result};
use crate::pods::status::Termination;
use assignments::{Assignment, Assignments};
use cpu_set::CpuSet;
use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodStatus};
use kybern_wire::cri as pb;
use parking_lot::Mutex;
use policies::ResourcePolicies;
use requests::{ContainerRequest, container_requests, pod_request};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Notify;
use topology::{NumaNodeMask, TopologyPolicy, merge_hints};

/// The reason why a pod's resources cannot be allocated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllocationError {
    /// The topology manager's policy rejects the pod.
    Topology,
    /// A container would share a physical core.
    SmtAlignment(String),
    /// Any other reason.
    Unexpected(String),
}

impl From<AllocationError> for Termination {
    /// Returns the reason and message that the kubelet would report.
    fn from(error: AllocationError) -> Self {
        let (reason, message) = match error {
            AllocationError::Topology => {
                ("TopologyAffinityError", "Resources cannot be allocated with Topology locality".to_owned())
            }
            AllocationError::SmtAlignment(message) => ("SMTAlignmentError", message),
            AllocationError::Unexpected(cause) => {
                ("UnexpectedAdmissionError", format!("Allocate failed due to {cause}, which is unexpected"))
            }
        };
        Self { reason: reason.into(), message, ..Self::default() }
    }
}

/// The managers of the node's resources.
pub struct ResourceManagers {
    policies: ResourcePolicies,
    assignments: Mutex<Assignments>,
    file: StateFile,
    /// Manages the devices that device plugins provide.
    pub devices: Arc<DeviceManager>,
    /// Manages the devices that are allocated through ResourceClaims. None if there is no API connection.
    pub claims: Option<Arc<ClaimManager>>,
    /// Held while NUMA-aligned resources are allocated to a pod, so that its topology hints stay valid.
    alignment_lock: tokio::sync::Mutex<()>,
    /// Notified when the shared CPU pool changes.
    shared_cpus_changed: Notify,
}

impl Default for ResourceManagers {
    /// Returns managers with no policies, plugins or stored state.
    fn default() -> Self {
        let paths = Paths::new(Path::new(""), Path::new(""));
        let devices = DeviceManager::new(paths, StateFile::default(), PodNotifier::default());
        Self::without_policies(Arc::new(devices), None)
    }
}

/// The settings that a container needs in order to use its allocated resources.
#[derive(Debug, Default)]
pub struct PreparedContainer {
    edits: ContainerEdits,
    /// The container's cpuset. Empty means all CPUs.
    cpus: String,
    /// The NUMA nodes for the container's memory. Empty means all nodes.
    memory_nodes: String,
    has_exclusive_cpus: bool,
}

impl PreparedContainer {
    /// Applies the settings to a container's configuration.
    pub fn apply(self, config: &mut pb::ContainerConfig) {
        self.edits.apply(config);
        if let Some(resources) = config.linux.as_mut().and_then(|linux| linux.resources.as_mut()) {
            resources.cpuset_cpus = self.cpus;
            resources.cpuset_mems = self.memory_nodes;
            if self.has_exclusive_cpus {
                // A quota would only throttle a container that has exclusive CPUs.
                (resources.cpu_quota, resources.cpu_period) = (0, 0);
            }
        }
    }
}

impl ResourceManagers {
    /// Creates managers that only handle devices, and store nothing.
    pub fn without_policies(devices: Arc<DeviceManager>, claims: Option<Arc<ClaimManager>>) -> Self {
        Self {
            policies: ResourcePolicies::default(),
            assignments: Mutex::default(),
            file: StateFile::default(),
            devices,
            claims,
            alignment_lock: tokio::sync::Mutex::default(),
            shared_cpus_changed: Notify::new(),
        }
    }

    /// Creates the managers, and restores the assignments from before the agent's restart.
    pub fn new(
        policies: ResourcePolicies,
        file: StateFile,
        devices: Arc<DeviceManager>,
        claims: Arc<ClaimManager>,
    ) -> Self {
        let mut assignments: Assignments = file.load();
        for assignment in assignments.0.values_mut().flatten() {
            // A running container keeps using its CPUs and memory until it restarts, but the assignment is only kept if
            // the current policies allow it.
            match &policies.cpu {
                Some(policy) if policy.is_assignable(&policies.machine, &assignment.cpus) => {}
                Some(_) => {
                    let (container, cpus) = (assignment.container.as_str(), std::mem::take(&mut assignment.cpus));
                    tracing::warn!(container, %cpus, "an exclusive CPU is offline or reserved; using the shared CPUs");
                }
                None => assignment.cpus = CpuSet::default(),
            }
            if policies.memory.is_none() {
                assignment.memory.clear();
            }
        }
        let assignments = Mutex::new(assignments);
        Self { policies, assignments, file, ..Self::without_policies(devices, Some(claims)) }
    }

    /// Allocates CPUs, memory and devices to a new pod.
    ///
    /// # Errors
    /// When the node cannot provide the resources. The error has the reason and message that the kubelet would report.
    pub async fn allocate(&self, pod: &Pod) -> std::result::Result<(), Termination> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let result = self.allocate_containers(uid, &container_requests(pod)).await;
        if result.is_err() {
            self.release(uid);
        }
        result.map_err(Termination::from)
    }

    async fn allocate_containers(
        &self,
        uid: &str,
        requests: &[ContainerRequest],
    ) -> std::result::Result<(), AllocationError> {
        self.reserve_resources(uid, requests).await?;
        // A plugin may need minutes to reset a device, or may hang. So devices are prepared without holding
        // `alignment_lock`, to avoid delaying other pods.
        for request in requests {
            for device_request in device_requests(uid, request) {
                let result = self.devices.prepare(device_request).await;
                result.map_err(|e| AllocationError::Unexpected(e.to_string()))?;
            }
        }
        Ok(())
    }

    /// Chooses the CPUs, memory and devices of a pod's containers.
    async fn reserve_resources(
        &self,
        uid: &str,
        requests: &[ContainerRequest],
    ) -> std::result::Result<(), AllocationError> {
        let is_aligned = self.policies.settings.topology != TopologyPolicy::None;
        // Another pod may hold the lock while it waits for a device plugin's preferred allocation. Pods that need no
        // NUMA alignment skip the lock, so that a slow plugin does not delay them.
        let needs_lock = is_aligned && requests.iter().any(|request| self.needs_alignment(request));
        let _alignment = if needs_lock { Some(self.alignment_lock.lock().await) } else { None };
        // After a restart, the agent admits a pod again unless its status shows that it has started. A pod that already
        // has resources skips alignment, because the topology hints would count its own resources as taken.
        // `pod_nodes` is `None` if each container is aligned separately, and `Some(None)` if any NUMA node will do.
        let pod_nodes = match is_aligned && self.policies.settings.is_pod_scope {
            true if requests.iter().any(|request| self.has_allocated_resources(uid, request)) => Some(None),
            true => Some(self.choose_numa_nodes(uid, &pod_request(requests))?),
            false => None,
        };
        for request in requests {
            let nodes = match pod_nodes {
                Some(nodes) => nodes,
                None if is_aligned && !self.has_allocated_resources(uid, request) => {
                    self.choose_numa_nodes(uid, request)?
                }
                None => None,
            };
            self.reserve_devices(uid, request, nodes).await?;
            self.assign_cpus_and_memory(uid, request, nodes)?;
        }
        Ok(())
    }

    /// Returns true if a container already has CPUs, memory or devices allocated.
    fn has_allocated_resources(&self, uid: &str, request: &ContainerRequest) -> bool {
        let is_assigned = self.assignments.lock().of_container(uid, &request.name).is_some();
        let has_devices =
            |resource: &String| self.devices.inventory().allocation(uid, &request.name, resource).is_some();
        is_assigned || request.devices.keys().any(has_devices)
    }

    /// Returns true if a container needs resources that belong to NUMA nodes.
    fn needs_alignment(&self, request: &ContainerRequest) -> bool {
        let ResourcePolicies { cpu, memory, .. } = &self.policies;
        (cpu.is_some() && request.cpus > 0)
            || (memory.is_some() && !request.memory.is_empty())
            || request.devices.iter().any(|(resource, _)| self.devices.is_managed(resource))
    }

    /// Returns the NUMA nodes from which a container should get its resources. None means any node.
    fn choose_numa_nodes(
        &self,
        uid: &str,
        request: &ContainerRequest,
    ) -> std::result::Result<Option<NumaNodeMask>, AllocationError> {
        let mut hints = Vec::new();
        let machine = &self.policies.machine;
        {
            let assignments = self.assignments.lock();
            if let Some(policy) = self.policies.cpu.as_ref().filter(|_| request.cpus > 0) {
                hints.push(policy.hints(machine, &assignments, uid, request.cpus));
            }
            if let Some(policy) = self.policies.memory.as_ref().filter(|_| !request.memory.is_empty()) {
                hints.push(policy.hints(machine, &assignments, uid, &request.memory));
            }
        }
        let devices = request.devices.iter().filter(|(resource, _)| self.devices.is_managed(resource));
        hints.extend(devices.filter_map(|(resource, count)| self.devices.hints(machine, uid, resource, *count)));
        let settings = &self.policies.settings;
        let merged = merge_hints(machine, settings.topology, settings.prefer_closest, &hints);
        merged.ok_or(AllocationError::Topology)
    }

    async fn reserve_devices(
        &self,
        uid: &str,
        request: &ContainerRequest,
        nodes: Option<NumaNodeMask>,
    ) -> std::result::Result<(), AllocationError> {
        for device_request in device_requests(uid, request).filter(|r| self.devices.is_managed(r.resource)) {
            let result = self.devices.reserve(device_request, nodes).await;
            result.map_err(|e| AllocationError::Unexpected(e.to_string()))?;
        }
        Ok(())
    }

    /// Assigns CPUs and memory to a container. Does nothing if it already has an assignment.
    fn assign_cpus_and_memory(
        &self,
        uid: &str,
        request: &ContainerRequest,
        nodes: Option<NumaNodeMask>,
    ) -> std::result::Result<(), AllocationError> {
        let (cpu, memory) = (self.policies.cpu.as_ref(), self.policies.memory.as_ref());
        let (cpu, memory) = (cpu.filter(|_| request.cpus > 0), memory.filter(|_| !request.memory.is_empty()));
        if cpu.is_none() && memory.is_none() {
            return Ok(());
        }
        {
            let mut assignments = self.assignments.lock();
            if assignments.of_container(uid, &request.name).is_some() {
                return Ok(());
            }
            let machine = &self.policies.machine;
            let cpus =
                cpu.map(|policy| policy.allocate(machine, &assignments, uid, request.cpus, nodes)).transpose()?;
            let memory =
                memory.map(|policy| policy.allocate(machine, &assignments, uid, &request.memory, nodes)).transpose()?;
            let assignment = Assignment {
                container: request.name.clone(),
                is_init: request.is_init,
                cpus: cpus.unwrap_or_default(),
                memory: memory.unwrap_or_default(),
            };
            assignments.0.entry(uid.to_owned()).or_default().push(assignment);
        }
        self.save();
        Ok(())
    }

    /// Releases the CPUs and memory of a pod whose containers have exited, and the devices that it got from device
    /// plugins.
    pub fn release(&self, uid: &str) {
        self.devices.release(uid);
        let removed_assignments = self.assignments.lock().0.remove(uid);
        if removed_assignments.is_some() {
            self.save();
        }
    }

    /// Like `release`, but also releases the devices from the pod's ResourceClaims.
    ///
    /// # Errors
    /// When a DRA driver is unavailable or returns an error. The pod then cannot finish terminating yet.
    pub async fn release_all(&self, uid: &str) -> Result<()> {
        self.release(uid);
        let Some(claims) = &self.claims else { return Ok(()) };
        let result = claims.unprepare(uid).await;
        result.map_err(|e| Error::Setup(format!("unprepare dynamic resources: {e}")))
    }

    /// Returns the UIDs of all pods that hold CPUs, memory, devices or ResourceClaims.
    pub fn pod_uids(&self) -> BTreeSet<String> {
        let devices = self.devices.inventory().allocations.into_keys();
        let claims = self.claims.iter().flat_map(|claims| claims.pod_uids());
        self.assignments.lock().0.keys().cloned().chain(devices).chain(claims).collect()
    }

    /// Prepares the devices for a pod's ResourceClaims before its sandbox is created.
    ///
    /// # Errors
    /// When the claims cannot be prepared yet. The pod then has to wait.
    pub async fn prepare_claims(&self, pod: &Pod) -> Result<()> {
        let Some(claims) = &self.claims else { return Ok(()) };
        claims.prepare(pod).await.map_err(|e| Error::Setup(format!("prepare dynamic resources: {e}")))
    }

    /// Prepares the devices for a container that is about to start, and returns its device, CPU and memory settings.
    /// `has_cdi` is true if the container runtime supports the Container Device Interface.
    ///
    /// # Errors
    /// When the devices cannot be prepared yet. The container then has to wait.
    pub async fn prepare_container(&self, pod: &Pod, c: &Container, has_cdi: bool) -> Result<PreparedContainer> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let requests = container_requests(pod);
        let request = requests.iter().find(|request| request.name == c.name);
        let devices: Vec<DeviceRequest<'_>> = request.into_iter().flat_map(|r| device_requests(uid, r)).collect();
        let mut edits = self.devices.prepare_container(&devices).await?;
        if let Some(claims) = &self.claims {
            edits.merge(ContainerEdits { cdi_devices: claims.cdi_devices(pod, c)?, ..ContainerEdits::default() });
        }
        if !has_cdi {
            let names = std::mem::take(&mut edits.cdi_devices);
            edits.merge(cdi::resolve(&self.devices.paths.cdi_dirs(), &names)?);
        }
        let assignments = self.assignments.lock();
        let assignment = assignments.of_container(uid, &c.name);
        let memory_nodes = assignment.iter().flat_map(|a| &a.memory).flat_map(|block| block.nodes.clone());
        Ok(PreparedContainer {
            edits,
            cpus: self.container_cpus(&assignments, uid, &c.name).to_string(),
            // A list of NUMA nodes has the same format as a list of CPUs.
            memory_nodes: memory_nodes.collect::<CpuSet>().to_string(),
            has_exclusive_cpus: assignment.is_some_and(|a| !a.cpus.is_empty()),
        })
    }

    /// Returns the CPUs on which a container runs. An empty set means all CPUs.
    fn container_cpus(&self, assignments: &Assignments, uid: &str, container: &str) -> CpuSet {
        let Some(policy) = &self.policies.cpu else { return CpuSet::default() };
        let exclusive =
            assignments.of_container(uid, container).map(|a| a.cpus.clone()).filter(|cpus| !cpus.is_empty());
        exclusive.unwrap_or_else(|| policy.shared_cpus(&self.policies.machine, assignments))
    }

    /// Returns true if a container of the pod has exclusive CPUs.
    pub fn has_exclusive_cpus(&self, uid: &str) -> bool {
        self.assignments.lock().of_pod(uid).iter().any(|a| !a.cpus.is_empty())
    }

    /// Returns the name of the policy that prevents resizing Guaranteed pods, if there is one.
    pub fn policy_preventing_resize(&self) -> Option<&'static str> {
        let policies = [
            (self.policies.cpu.is_some(), "CPU Manager policy \"static\""),
            (self.policies.memory.is_some(), "Memory Manager policy \"Static\""),
        ];
        policies.into_iter().find(|(is_static, _)| *is_static).map(|(_, policy)| policy)
    }

    /// Adds the health of the devices to a pod's status. If a container has no devices, its previously reported health
    /// is kept.
    pub fn add_device_health(&self, pod: &Pod, status: &mut PodStatus) {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let reported_statuses = pod.status.iter().flat_map(|s| s.container_statuses.iter().flatten());
        let reported_statuses: BTreeMap<&str, &ContainerStatus> =
            reported_statuses.map(|s| (s.name.as_str(), s)).collect();
        let containers = pod.spec.iter().flat_map(|s| &s.containers);
        for (container, status) in containers.zip(status.container_statuses.iter_mut().flatten()) {
            let old_health =
                reported_statuses.get(container.name.as_str()).and_then(|s| s.allocated_resources_status.clone());
            let mut health =
                self.devices.resource_statuses(uid, &container.name, old_health.as_deref().unwrap_or_default());
            health.extend(self.claims.iter().flat_map(|claims| claims.resource_statuses(pod, container)));
            status.allocated_resources_status = if health.is_empty() { old_health } else { Some(health) };
        }
    }

    /// Returns the CPUs that can be assigned exclusively, and the allocatable memory of each NUMA node.
    pub fn allocatable(&self) -> (CpuSet, BTreeMap<u32, BTreeMap<String, u64>>) {
        let ResourcePolicies { machine, cpu, memory, .. } = &self.policies;
        let cpus = cpu.as_ref().map(|policy| machine.all_cpus().difference(&policy.reserved));
        let memory = memory.as_ref().map(|policy| policy.allocatable(machine));
        (cpus.unwrap_or_default(), memory.unwrap_or_default())
    }

    /// Returns a copy of the assigned CPUs and memory.
    pub fn assignments(&self) -> Assignments {
        self.assignments.lock().clone()
    }

    /// Stores the assignments, and triggers an update of the containers in the shared CPU pool.
    fn save(&self) {
        self.file.save(|| self.assignments.lock().clone());
        self.shared_cpus_changed.notify_one();
    }
}

fn device_requests<'a>(uid: &'a str, request: &'a ContainerRequest) -> impl Iterator<Item = DeviceRequest<'a>> {
    let (container, is_init) = (request.name.as_str(), request.is_init);
    request.devices.iter().map(move |(resource, count)| DeviceRequest {
        uid,
        container,
        is_init,
        resource,
        count: *count,
    })
}
