//! The pod-resources API, which tells monitoring agents which devices, CPUs and memory each container has.

use super::authority_rewrite::{listen, wait_until_free};
use super::dra::{Claims, ContainerClaim, container_claims};
use super::inventory::{Device, DeviceInventory};
use crate::pods::spec::{self, ContainerType};
use crate::pods::static_pods::mirrored_uid;
use crate::resource_managers::ResourceManagers;
use crate::resource_managers::assignments::Assignments;
use futures::future::BoxFuture;
use http::Uri;
use k8s_openapi::api::core::v1::{Container, Pod};
use kybern_api::object::Object;
use kybern_client::informer::Informer;
use kybern_client::store::NamespacedName;
use kybern_wire::pod_resources as pb;
use pb::pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use tower_service::Service;

/// Serves the pod-resources API.
#[derive(Clone)]
pub struct PodResourcesServer {
    /// The informer for the node's pods.
    pub pods: Arc<Informer>,
    /// The managers of the pods' devices, CPUs and memory.
    pub resources: Arc<ResourceManagers>,
}

impl PodResourcesServer {
    /// Serves the API on a Unix socket until cancelled.
    pub async fn run(self, socket: PathBuf, cancel: CancellationToken) {
        if cancel.run_until_cancelled(wait_until_free(&socket)).await.is_none() {
            return;
        }
        let listener = match listen(&socket) {
            Ok(listener) => listener,
            Err(error) => return tracing::error!(%error, "cannot serve the pod-resources API"),
        };
        let service = PodResourcesListerServer::new(self);
        let server = Server::builder().add_service(service.clone()).add_service(V1Alpha1Service(service));
        if let Some(Err(error)) = cancel.run_until_cancelled(server.serve_with_incoming(listener)).await {
            tracing::error!(%error, "the pod-resources API has stopped");
        }
    }
}

/// The `v1alpha1` API, which some monitoring agents still use. Its only method, `List`, is forwarded to `v1`, whose
/// response is a superset of the `v1alpha1` response.
#[derive(Clone)]
struct V1Alpha1Service(PodResourcesListerServer<PodResourcesServer>);

impl NamedService for V1Alpha1Service {
    const NAME: &'static str = "v1alpha1.PodResourcesLister";
}

impl Service<http::Request<Body>> for V1Alpha1Service {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if request.uri().path() == "/v1alpha1.PodResourcesLister/List" {
            *request.uri_mut() = Uri::from_static("/v1.PodResourcesLister/List");
        }
        self.0.call(request)
    }
}

#[tonic::async_trait]
impl PodResourcesLister for PodResourcesServer {
    async fn list(
        &self,
        _: Request<pb::ListPodResourcesRequest>,
    ) -> Result<Response<pb::ListPodResourcesResponse>, Status> {
        let used = UsedResources::snapshot(&self.resources);
        let pods = self.pods.list();
        let pod_resources = pods.iter().filter_map(|pod| used.for_object(&pod.object)).collect();
        Ok(Response::new(pb::ListPodResourcesResponse { pod_resources }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<pb::AllocatableResourcesRequest>,
    ) -> Result<Response<pb::AllocatableResourcesResponse>, Status> {
        let inventory = self.resources.devices.inventory();
        let devices = inventory.resources.iter().flat_map(|(resource, devices)| {
            let healthy = devices.iter().filter(|(_, device)| device.healthy);
            healthy.map(move |(id, device)| container_device(resource, id, Some(device)))
        });
        let (cpus, nodes) = self.resources.allocatable();
        let memory = nodes.into_iter().flat_map(|(node, resources)| {
            let topology = topology([node]);
            resources.into_iter().map(move |(memory_type, size)| {
                let topology = topology.clone();
                pb::ContainerMemory { memory_type, size, topology }
            })
        });
        Ok(Response::new(pb::AllocatableResourcesResponse {
            devices: devices.collect(),
            cpu_ids: cpus.iter().map(i64::from).collect(),
            memory: memory.collect(),
        }))
    }

    async fn get(
        &self,
        request: Request<pb::GetPodResourcesRequest>,
    ) -> Result<Response<pb::GetPodResourcesResponse>, Status> {
        let pb::GetPodResourcesRequest { pod_name, pod_namespace } = request.into_inner();
        let cached_pod = self.pods.get(&NamespacedName::new(&*pod_namespace, &*pod_name));
        let pod = cached_pod.and_then(|pod| UsedResources::snapshot(&self.resources).for_object(&pod.object));
        let not_found = || Status::unknown(format!("pod {pod_name} in namespace {pod_namespace} not found"));
        Ok(Response::new(pb::GetPodResourcesResponse { pod_resources: Some(pod.ok_or_else(not_found)?) }))
    }
}

/// A snapshot of the devices, claims, CPUs and memory that the pods use.
struct UsedResources {
    devices: DeviceInventory,
    claims: Claims,
    assignments: Assignments,
}

impl UsedResources {
    fn snapshot(resources: &ResourceManagers) -> Self {
        Self {
            devices: resources.devices.inventory(),
            claims: resources.claims.as_ref().map(|claims| claims.claims()).unwrap_or_default(),
            assignments: resources.assignments(),
        }
    }

    /// Like `for_pod`, but takes the pod as an untyped API object.
    fn for_object(&self, pod: &Object) -> Option<pb::PodResources> {
        self.for_pod(pod.deserialize().ok()?, mirrored_uid(pod))
    }

    /// Returns the resources of a pod. None if the pod has ended. For a mirror pod, `static_uid` is the UID of its
    /// static pod, under which the resources are recorded.
    fn for_pod(&self, mut pod: Pod, static_uid: Option<String>) -> Option<pb::PodResources> {
        if matches!(pod.status.as_ref().and_then(|s| s.phase.as_deref()), Some("Succeeded" | "Failed")) {
            return None;
        }
        pod.metadata.uid = static_uid.or(pod.metadata.uid);
        // Init containers are left out, because they hold their resources only until the next container starts.
        let containers = spec::non_ephemeral_containers(pod.spec.as_ref()?)
            .filter(|(_, container_type)| *container_type != ContainerType::Init);
        let containers = containers.map(|(container, _)| self.for_container(&pod, container)).collect();
        let (name, namespace) = (pod.metadata.name.clone(), pod.metadata.namespace.clone());
        Some(pb::PodResources { name: name.unwrap_or_default(), namespace: namespace.unwrap_or_default(), containers })
    }

    fn for_container(&self, pod: &Pod, container: &Container) -> pb::ContainerResources {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let allocations = self.devices.allocations.get(uid).into_iter().flatten();
        let devices = allocations.filter(|a| a.container == container.name).flat_map(|allocation| {
            let resource = &allocation.resource;
            let resource_devices = self.devices.resources.get(resource);
            allocation
                .devices
                .iter()
                .map(move |id| container_device(resource, id, resource_devices.and_then(|all| all.get(id))))
        });
        let assignment = self.assignments.of_container(uid, &container.name);
        let memory = assignment.iter().flat_map(|a| &a.memory).map(|block| pb::ContainerMemory {
            memory_type: block.resource.clone(),
            size: block.size,
            topology: topology(block.nodes.iter().copied()),
        });
        pb::ContainerResources {
            name: container.name.clone(),
            devices: devices.collect(),
            cpu_ids: assignment.iter().flat_map(|a| a.cpus.iter()).map(i64::from).collect(),
            memory: memory.collect(),
            dynamic_resources: container_claims(&self.claims, pod, container).iter().map(dynamic_resource).collect(),
        }
    }
}

fn container_device(resource: &str, id: &str, device: Option<&Device>) -> pb::ContainerDevices {
    pb::ContainerDevices {
        resource_name: resource.to_owned(),
        device_ids: vec![id.to_owned()],
        topology: device.and_then(|device| topology(device.nodes.iter())),
    }
}

/// Converts NUMA node IDs to a `TopologyInfo`. None if there are no IDs.
fn topology(nodes: impl IntoIterator<Item = u32>) -> Option<pb::TopologyInfo> {
    let nodes: Vec<pb::NumaNode> = nodes.into_iter().map(|id| pb::NumaNode { id: id.into() }).collect();
    (!nodes.is_empty()).then_some(pb::TopologyInfo { nodes })
}

fn dynamic_resource(claim: &ContainerClaim<'_>) -> pb::DynamicResource {
    let devices = claim.devices().map(|(driver, device)| pb::ClaimResource {
        cdi_devices: device.cdi_devices.iter().map(|name| pb::CdiDevice { name: name.clone() }).collect(),
        driver_name: driver.clone(),
        pool_name: device.pool.clone(),
        device_name: device.device.clone(),
        share_id: device.share_id.clone(),
    });
    pb::DynamicResource {
        claim_name: claim.claim.name.clone(),
        claim_namespace: claim.claim.namespace.clone(),
        claim_resources: devices.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::dra::{ClaimState, PreparedDevice};
    use crate::devices::inventory::DeviceAllocation;
    use crate::resource_managers::assignments::{Assignment, MemoryBlock};
    use http::uri::PathAndQuery;
    use kybern_client::memory::MemoryApi;
    use kybern_client::transport::{Resource, Selection};
    use kybern_client::write::{ObjectPath, Writer};
    use kybern_json::json;
    use tonic::client::Grpc;
    use tonic_prost::ProstCodec;

    #[tokio::test]
    async fn pods_are_listed_in_both_api_versions() {
        let (api, pods) = (Arc::new(MemoryApi::default()), Resource::new("", "v1", "pods"));
        let pod = json!({"metadata": {"name": "p", "namespace": "ns"}, "spec": {"containers": [{"name": "c"}]}});
        let object_path = ObjectPath { resource: &pods, namespace: "ns", name: "", subresource: "" };
        Writer::new(api.clone(), "test", 0).create(object_path, &pod).await.unwrap();
        let pods = Informer::start(api, pods, Selection::default(), None, CancellationToken::new());
        pods.wait_for_sync().await;
        let server = PodResourcesServer { pods, resources: Arc::default() };
        let mut client = Grpc::new(V1Alpha1Service(PodResourcesListerServer::new(server)));
        for version in ["v1alpha1", "v1"] {
            let path = PathAndQuery::try_from(format!("/{version}.PodResourcesLister/List")).unwrap();
            let request = Request::new(pb::ListPodResourcesRequest {});
            let response = client.unary(request, path, ProstCodec::default()).await.unwrap();
            let response: pb::ListPodResourcesResponse = response.into_inner();
            assert_eq!(response.pod_resources[0].name, "p");
        }
    }

    #[test]
    fn containers_are_listed_with_their_resources() {
        let device = Device { healthy: true, nodes: [1].into_iter().collect() };
        let allocation = DeviceAllocation {
            container: "c".into(),
            resource: "example.com/gpu".into(),
            devices: ["a".to_owned(), "gone".to_owned()].into(),
            ..DeviceAllocation::default()
        };
        let block = MemoryBlock { nodes: vec![0, 1], resource: "memory".into(), size: 5 };
        let assignment = Assignment {
            container: "c".into(),
            cpus: [2, 3].into_iter().collect(),
            memory: vec![block],
            ..Assignment::default()
        };
        let prepared = PreparedDevice {
            pool: "p".into(),
            device: "d".into(),
            cdi_devices: vec!["x.com/y=d".into()],
            ..PreparedDevice::default()
        };
        let claim = ClaimState {
            namespace: "ns".into(),
            name: "claim".into(),
            pods: ["static".to_owned()].into(),
            drivers: [("x.com".to_owned(), vec![prepared])].into(),
            ..ClaimState::default()
        };
        let used = UsedResources {
            devices: DeviceInventory {
                resources: [("example.com/gpu".to_owned(), [("a".to_owned(), device)].into())].into(),
                allocations: [("static".to_owned(), vec![allocation])].into(),
            },
            claims: [("1".to_owned(), claim)].into(),
            assignments: Assignments([("static".to_owned(), vec![assignment])].into()),
        };
        let pod = |phase: &str| -> Pod {
            let container = json!({"name": "c", "resources": {"claims": [{"name": "x"}]}});
            let init = json!([{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}]);
            let claims = json!([{"name": "x", "resourceClaimName": "claim"}]);
            let spec = json!({"initContainers": init, "containers": [container], "resourceClaims": claims});
            let metadata = json!({"name": "p", "namespace": "ns", "uid": "mirror"});
            kybern_json::from_value(json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}})).unwrap()
        };
        let pod_resources = used.for_pod(pod("Running"), Some("static".into())).unwrap();
        let names: Vec<&str> = pod_resources.containers.iter().map(|c| c.name.as_str()).collect();
        assert_eq!((pod_resources.name.as_str(), names), ("p", vec!["sidecar", "c"]));
        let container = &pod_resources.containers[1];
        let nodes = |topology: &Option<pb::TopologyInfo>| -> Vec<i64> {
            topology.iter().flat_map(|t| &t.nodes).map(|node| node.id).collect()
        };
        let devices = container.devices.iter().map(|d| (d.device_ids.join(","), nodes(&d.topology)));
        assert_eq!(devices.collect::<Vec<_>>(), [("a".to_owned(), vec![1]), ("gone".to_owned(), vec![])]);
        assert_eq!(container.cpu_ids, [2, 3]);
        assert_eq!(nodes(&container.memory[0].topology), [0, 1]);
        let claim = &container.dynamic_resources[0];
        assert_eq!((claim.claim_name.as_str(), claim.claim_resources[0].driver_name.as_str()), ("claim", "x.com"));
        assert!(used.for_pod(pod("Succeeded"), None).is_none());
        assert!(used.for_pod(pod("Running"), None).unwrap().containers[1].devices.is_empty());
    }
}
