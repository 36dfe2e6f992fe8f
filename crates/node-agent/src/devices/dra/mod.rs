//! Dynamic Resource Allocation (DRA) on the node. Prepares a ResourceClaim's devices before the first pod that uses the
//! claim starts, and releases them after the last such pod has ended.

mod claims;
mod driver;
mod drivers;
mod health;
#[cfg(test)]
mod tests;

use super::notifier::PodNotifier;
use super::state_file::StateFile;
use crate::error::{Error, Result};
use crate::plugins::{Plugin, PluginHandler};
use claims::PodClaim;
use driver::{ClaimResults, DriverClient};
use drivers::Drivers;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceHealth, ResourceStatus};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kybern_client::transport::Transport;
use kybern_client::typed;
use kybern_wire::dra as pb;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;
use tokio_util::sync::CancellationToken;

pub use claims::{ClaimState, Claims, ContainerClaim, PreparedDevice, container_claims};

/// Manages the ResourceClaims that the node's pods use, and the DRA drivers that provide their devices.
pub struct ClaimManager {
    transport: Arc<dyn Transport>,
    drivers: Arc<Drivers>,
    claims: Arc<Mutex<Claims>>,
    /// One lock per claim UID, held while the claim is being prepared or unprepared.
    locks: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// The UIDs of the pods that are waiting for a driver to register.
    waiting_pods: Mutex<BTreeSet<String>>,
    file: StateFile,
    pod_notifier: PodNotifier,
}

/// A claim that a pod needs before it can start.
struct RequiredClaim {
    request: pb::Claim,
    drivers: BTreeMap<String, DriverClient>,
}

impl ClaimManager {
    /// Creates a manager and loads the claims that were saved before the agent restarted.
    pub fn new(transport: Arc<dyn Transport>, node: &str, file: StateFile, pod_notifier: PodNotifier) -> Self {
        let claims = Arc::new(Mutex::new(file.load::<Claims>()));
        let (shared_claims, notifier) = (claims.clone(), pod_notifier.clone());
        let on_health_change = move |driver: &str, devices: &[(String, String)]| {
            let is_changed = |prepared: &PreparedDevice| {
                devices.iter().any(|(pool, name)| *pool == prepared.pool && *name == prepared.device)
            };
            let claims = shared_claims.lock();
            let affected_claims =
                claims.values().filter(|c| c.drivers.get(driver).into_iter().flatten().any(is_changed));
            notifier.notify(affected_claims.flat_map(|claim| &claim.pods).cloned().collect());
        };
        let drivers = Arc::new(Drivers::new(transport.clone(), node.to_owned(), Box::new(on_health_change)));
        let (locks, waiting_pods) = (Mutex::default(), Mutex::default());
        Self { transport, drivers, claims, locks, waiting_pods, file, pod_notifier }
    }

    /// Deletes the ResourceSlices of drivers that do not register again after startup. Stops early if cancelled.
    pub async fn run(self: Arc<Self>, cancel: CancellationToken) {
        cancel.run_until_cancelled(self.drivers.clone().delete_slices_of_absent_drivers()).await;
    }

    /// Prepares the devices of a pod's claims. Skips claims that are already prepared.
    ///
    /// # Errors
    /// When a claim cannot be used, or its driver is not registered or returns an error. The pod then cannot start yet.
    pub async fn prepare(&self, pod: &Pod) -> Result<()> {
        let mut required_claims = BTreeMap::new();
        for claim in claims::pod_claims(pod).map_err(Error::Setup)? {
            let claim = self.fetch_required_claim(pod, &claim).await?;
            required_claims.insert(claim.request.uid.clone(), claim);
        }
        if required_claims.is_empty() {
            return Ok(());
        }
        let pod_uid = pod.metadata.uid.clone().unwrap_or_default();
        let _locks = self.lock_claims(required_claims.keys().cloned().collect()).await;
        let mut batches: BTreeMap<&String, (&DriverClient, Vec<pb::Claim>)> = BTreeMap::new();
        for claim in required_claims.values() {
            let is_prepared = self.add_consumer(claim, &pod_uid);
            if is_prepared {
                continue;
            }
            for (name, driver) in &claim.drivers {
                let (_, requests) = batches.entry(name).or_insert((driver, Vec::new()));
                requests.push(claim.request.clone());
            }
        }
        // Save first, so that the claims are unprepared later even if a driver fails halfway.
        self.save();
        for (name, (driver, requests)) in batches {
            let results = driver.prepare(requests.clone()).await?;
            for (claim_uid, devices) in check_results("NodePrepareResources", &requests, results)? {
                if let Some(state) = self.claims.lock().get_mut(&claim_uid) {
                    state.drivers.insert(name.clone(), devices);
                }
            }
        }
        for claim_uid in required_claims.keys() {
            if let Some(state) = self.claims.lock().get_mut(claim_uid) {
                state.is_prepared = true;
            }
        }
        self.save();
        Ok(())
    }

    /// Fetches a claim, and checks that the pod may use it and that its drivers are registered.
    async fn fetch_required_claim(&self, pod: &Pod, claim: &PodClaim) -> Result<RequiredClaim> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let result = self.transport.get(&typed::resource::<ResourceClaim>(), namespace, &claim.name).await;
        let object = result.map_err(|e| Error::Setup(format!("fetch ResourceClaim {}: {e}", claim.name)))?;
        let resource_claim: ResourceClaim =
            object.deserialize().map_err(|source| Error::Decode { target: "ResourceClaim", source })?;
        let mut drivers = BTreeMap::new();
        for name in claims::claim_drivers(pod, claim, &resource_claim).map_err(Error::Setup)? {
            let client = self.drivers.client(&name).inspect_err(|_| {
                // The pod is notified when a driver registers.
                self.waiting_pods.lock().extend(pod.metadata.uid.clone());
            })?;
            drivers.insert(name, client);
        }
        let uid = object.metadata.uid.to_string();
        let request = pb::Claim { namespace: namespace.into(), uid, name: claim.name.clone() };
        Ok(RequiredClaim { request, drivers })
    }

    /// Records that a pod uses a claim. Returns true if the claim is already prepared.
    fn add_consumer(&self, required_claim: &RequiredClaim, pod_uid: &str) -> bool {
        let mut claims = self.claims.lock();
        let state = claims.entry(required_claim.request.uid.clone()).or_insert_with(|| ClaimState {
            namespace: required_claim.request.namespace.clone(),
            name: required_claim.request.name.clone(),
            drivers: required_claim.drivers.keys().map(|name| (name.clone(), Vec::new())).collect(),
            ..ClaimState::default()
        });
        state.pods.insert(pod_uid.to_owned());
        state.is_prepared
    }

    /// Locks these claims, waiting for any other task that is preparing or unpreparing them.
    async fn lock_claims(&self, uids: BTreeSet<String>) -> Vec<OwnedMutexGuard<()>> {
        let mut guards = Vec::new();
        self.locks.lock().retain(|_, lock| Arc::strong_count(lock) > 1);
        // All pods lock claims in the same order, so they cannot deadlock.
        for uid in uids {
            let lock = self.locks.lock().entry(uid).or_default().clone();
            guards.push(lock.lock_owned().await);
        }
        guards
    }

    /// Releases the devices of a pod whose containers have ended, unless other pods use them.
    ///
    /// # Errors
    /// When a driver is not registered or returns an error. The pod then cannot finish terminating yet.
    pub async fn unprepare(&self, pod_uid: &str) -> Result<()> {
        self.waiting_pods.lock().remove(pod_uid);
        let claims_of_pod = |claims: &Claims| -> BTreeSet<String> {
            claims.iter().filter(|(_, claim)| claim.pods.contains(pod_uid)).map(|(uid, _)| uid.clone()).collect()
        };
        let claim_uids = claims_of_pod(&self.claims.lock());
        if claim_uids.is_empty() {
            return Ok(());
        }
        let _locks = self.lock_claims(claim_uids.clone()).await;
        for uid in &claim_uids {
            let Some(claim) = self.claims.lock().get(uid).cloned() else { continue };
            if claim.pods.len() == 1 {
                self.unprepare_claim(uid, &claim).await?;
                self.claims.lock().remove(uid);
            } else if let Some(claim) = self.claims.lock().get_mut(uid) {
                claim.pods.remove(pod_uid);
            }
        }
        self.save();
        Ok(())
    }

    async fn unprepare_claim(&self, uid: &str, claim: &ClaimState) -> Result<()> {
        // If unpreparing fails halfway, the next pod that uses the claim must prepare it again.
        if let Some(state) = self.claims.lock().get_mut(uid) {
            state.is_prepared = false;
        }
        for driver in claim.drivers.keys() {
            let request =
                pb::Claim { namespace: claim.namespace.clone(), uid: uid.to_owned(), name: claim.name.clone() };
            let results = self.drivers.client(driver)?.unprepare(vec![request.clone()]).await?;
            check_results("NodeUnprepareResources", &[request], results)?;
        }
        Ok(())
    }

    /// Returns the CDI names of a container's devices.
    ///
    /// # Errors
    /// When a claim is not prepared.
    pub fn cdi_devices(&self, pod: &Pod, container: &Container) -> Result<Vec<String>> {
        let claims = self.claims.lock();
        let used_claims = container_claims(&claims, pod, container);
        let references = container.resources.iter().flat_map(|r| r.claims.iter().flatten());
        let pod_claims = claims::pod_claims(pod).map_err(Error::Setup)?;
        for claim in references.filter(|r| pod_claims.iter().any(|claim| claim.name_in_pod == r.name)) {
            if !used_claims.iter().any(|used_claim| used_claim.name_in_pod == claim.name) {
                return Err(Error::Setup(format!("unable to get claim info for ResourceClaim {}", claim.name)));
            }
        }
        Ok(used_claims.iter().flat_map(|claim| claim.devices().flat_map(|(_, d)| d.cdi_devices.clone())).collect())
    }

    /// Returns the health of a container's devices for the pod's status.
    pub fn resource_statuses(&self, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
        let claims = self.claims.lock();
        let used_claims = container_claims(&claims, pod, container);
        let health = |driver: &String, device: &PreparedDevice| {
            let id = device.cdi_devices.first().cloned();
            let device_health = self.drivers.health(driver, &device.pool, &device.device);
            ResourceHealth {
                resource_id: id.unwrap_or_else(|| format!("{driver}/{}/{}", device.pool, device.device)),
                health: Some(device_health.health.to_owned()),
                message: device_health.message,
            }
        };
        let status = |claim: &ContainerClaim<'_>| {
            let request = if claim.request.is_empty() { String::new() } else { format!("/{}", claim.request) };
            let mut resources: Vec<_> = claim.devices().map(|(driver, device)| health(driver, device)).collect();
            // A claim can have several shares of one device, but the IDs in a status must be unique.
            let mut seen_ids = BTreeSet::new();
            resources.retain(|resource| seen_ids.insert(resource.resource_id.clone()));
            ResourceStatus { name: format!("claim:{}{request}", claim.name_in_pod), resources: Some(resources) }
        };
        used_claims.iter().filter(|c| !c.name_in_pod.is_empty() && c.devices().next().is_some()).map(status).collect()
    }

    /// Returns a copy of all claims.
    pub fn claims(&self) -> Claims {
        self.claims.lock().clone()
    }

    /// Returns the UIDs of the pods that use claims.
    pub fn pod_uids(&self) -> BTreeSet<String> {
        self.claims.lock().values().flat_map(|claim| claim.pods.clone()).collect()
    }

    fn save(&self) {
        self.file.save(|| self.claims.lock().clone());
    }
}

/// Checks that a driver has returned a successful result for every requested claim, and returns the results by claim
/// UID.
fn check_results<T>(method: &str, requests: &[pb::Claim], results: ClaimResults<T>) -> Result<Vec<(String, T)>> {
    let mut values_by_uid = Vec::new();
    for (uid, result) in results {
        let Some(claim) = requests.iter().find(|claim| claim.uid == uid) else {
            return Err(Error::Setup(format!("{method} returned result for unknown claim UID {uid}")));
        };
        let to_error = |reason| Error::Setup(format!("{method} failed for ResourceClaim {}: {reason}", claim.name));
        values_by_uid.push((uid, result.map_err(to_error)?));
    }
    match requests.len() - values_by_uid.len() {
        0 => Ok(values_by_uid),
        skipped => Err(Error::Setup(format!("{method} skipped {skipped} ResourceClaims"))),
    }
}

/// Handles drivers that register with the node.
pub struct DraDriverHandler(pub Arc<ClaimManager>);

#[async_trait::async_trait]
impl PluginHandler for DraDriverHandler {
    fn plugin_type(&self) -> &'static str {
        "DRAPlugin"
    }
    async fn register(&self, plugin: &Plugin) -> Result<()> {
        self.0.drivers.add(plugin)?;
        let waiting_pods = std::mem::take(&mut *self.0.waiting_pods.lock());
        self.0.pod_notifier.notify(waiting_pods.into_iter().collect());
        Ok(())
    }
    fn deregister(&self, plugin: &Plugin) {
        self.0.drivers.remove(plugin);
    }
}
