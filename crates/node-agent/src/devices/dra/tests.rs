//! Tests the claim manager against fake drivers that listen on real sockets.

use super::*;
use crate::config::Paths;
use crate::pods::Command;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use health_pb::HealthStatus;
use health_pb::dra_resource_health_server::{DraResourceHealth, DraResourceHealthServer};
use kybern_api::error::Status as ApiStatus;
use kybern_api::object::Object;
use kybern_client::memory::MemoryApi;
use kybern_client::transport::{List, Resource, Selection, Target, WatchEvent, Write};
use kybern_client::write::{ObjectPath, Writer};
use kybern_json::{Value, json};
use kybern_wire::dra_health as health_pb;
use pb::dra_plugin_server::{DraPlugin, DraPluginServer};
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{UnixListenerStream, WatchStream};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

const DRIVER: &str = "x.example.com";

type RpcResult<T> = std::result::Result<Response<T>, Status>;
type HealthReport = std::result::Result<health_pb::NodeWatchResourcesResponse, Status>;

/// An API that sends the field selector of each delete-collection request to the test.
struct TestApi {
    objects: MemoryApi,
    deletions: mpsc::UnboundedSender<String>,
}

#[async_trait::async_trait]
impl Transport for TestApi {
    async fn get(&self, resource: &Resource, namespace: &str, name: &str) -> std::result::Result<Object, ApiStatus> {
        self.objects.get(resource, namespace, name).await
    }
    async fn list(&self, resource: &Resource, selection: &Selection) -> std::result::Result<List, ApiStatus> {
        self.objects.list(resource, selection).await
    }
    async fn watch(
        &self,
        resource: &Resource,
        selection: &Selection,
        revision: u64,
    ) -> std::result::Result<BoxStream<'static, std::result::Result<WatchEvent, ApiStatus>>, ApiStatus> {
        self.objects.watch(resource, selection, revision).await
    }
    async fn write(&self, target: &Target, write: Write) -> std::result::Result<Bytes, ApiStatus> {
        if !matches!(write, Write::Delete(_)) || !target.name.is_empty() {
            return self.objects.write(target, write).await;
        }
        let (name, selector) = target.query[0].clone();
        assert_eq!((name.as_str(), target.resource.plural.as_str()), ("fieldSelector", "resourceslices"));
        self.deletions.send(selector).ok();
        Ok(Bytes::new())
    }
}

/// A driver with one device.
#[derive(Clone)]
struct FakeDriver {
    /// The received calls, each with the names of its claims.
    calls: Arc<Mutex<Vec<String>>>,
    health: watch::Receiver<HealthStatus>,
}

impl FakeDriver {
    fn record(&self, call: &str, claims: &[pb::Claim]) {
        let names: Vec<&str> = claims.iter().map(|claim| claim.name.as_str()).collect();
        self.calls.lock().push(format!("{call} {}", names.join(",")));
    }
}

#[tonic::async_trait]
impl DraPlugin for FakeDriver {
    async fn node_prepare_resources(
        &self,
        request: Request<pb::NodePrepareResourcesRequest>,
    ) -> RpcResult<pb::NodePrepareResourcesResponse> {
        let claims = request.into_inner().claims;
        self.record("prepare", &claims);
        let device = pb::Device {
            pool_name: "n1".into(),
            device_name: "d".into(),
            cdi_device_ids: vec![format!("{DRIVER}/device=d")],
            ..Default::default()
        };
        let share = |id: &str| pb::Device { share_id: Some(id.into()), ..device.clone() };
        let prepare_claim = |claim: pb::Claim| {
            let response = match claim.name.as_str() {
                "broken" => pb::NodePrepareResourceResponse { error: "no power".into(), ..Default::default() },
                "shares" => {
                    pb::NodePrepareResourceResponse { devices: vec![share("1"), share("2")], ..Default::default() }
                }
                _ => pb::NodePrepareResourceResponse { devices: vec![device.clone()], ..Default::default() },
            };
            (claim.uid, response)
        };
        Ok(Response::new(pb::NodePrepareResourcesResponse { claims: claims.into_iter().map(prepare_claim).collect() }))
    }
    async fn node_unprepare_resources(
        &self,
        request: Request<pb::NodeUnprepareResourcesRequest>,
    ) -> RpcResult<pb::NodeUnprepareResourcesResponse> {
        let claims = request.into_inner().claims;
        self.record("unprepare", &claims);
        let unprepare_claim = |claim: pb::Claim| (claim.uid, pb::NodeUnprepareResourceResponse::default());
        Ok(Response::new(pb::NodeUnprepareResourcesResponse {
            claims: claims.into_iter().map(unprepare_claim).collect(),
        }))
    }
}

#[tonic::async_trait]
impl DraResourceHealth for FakeDriver {
    type NodeWatchResourcesStream = BoxStream<'static, HealthReport>;

    async fn node_watch_resources(
        &self,
        _: Request<health_pb::NodeWatchResourcesRequest>,
    ) -> RpcResult<Self::NodeWatchResourcesStream> {
        let report = |status: HealthStatus| {
            let device = health_pb::DeviceIdentifier { pool_name: "n1".into(), device_name: "d".into() };
            let device = health_pb::DeviceHealth { device: Some(device), health: status.into(), ..Default::default() };
            Ok(health_pb::NodeWatchResourcesResponse { devices: vec![device] })
        };
        Ok(Response::new(WatchStream::new(self.health.clone()).map(report).boxed()))
    }
}

/// A running driver. It stops when dropped.
struct RunningDriver {
    plugin: Plugin,
    calls: Arc<Mutex<Vec<String>>>,
    health: watch::Sender<HealthStatus>,
    _stop_on_drop: tokio_util::sync::DropGuard,
}

fn start_driver(dir: &Path) -> RunningDriver {
    let endpoint = dir.join("dra.sock");
    let listener = UnixListener::bind(&endpoint).unwrap();
    let (sender, receiver) = watch::channel(HealthStatus::Healthy);
    let driver = FakeDriver { calls: Arc::default(), health: receiver };
    let (calls, cancel) = (driver.calls.clone(), CancellationToken::new());
    let router = Server::builder()
        .add_service(DraPluginServer::new(driver.clone()))
        .add_service(DraResourceHealthServer::new(driver));
    let shutdown = cancel.clone().cancelled_owned();
    tokio::spawn(router.serve_with_incoming_shutdown(UnixListenerStream::new(listener), shutdown));
    let versions = ["v1alpha1.DRAResourceHealth", "v1.DRAPlugin"].map(str::to_owned).into();
    let plugin = Plugin { name: DRIVER.into(), endpoint, versions, socket: PathBuf::from("registration.sock") };
    RunningDriver { plugin, calls, health: sender, _stop_on_drop: cancel.drop_guard() }
}

/// A node's claim manager and the commands that it sends to the pods.
struct TestNode {
    manager: Arc<ClaimManager>,
    commands: mpsc::Receiver<Command>,
}

impl TestNode {
    fn start(dir: &Path, api: &Arc<TestApi>) -> Self {
        let (sender, commands) = mpsc::channel(8);
        let file = StateFile::new(&Paths::new(dir, dir).claim_state());
        let manager = ClaimManager::new(api.clone(), "n1", file, PodNotifier::new(sender));
        Self { manager: Arc::new(manager), commands }
    }
    async fn register(&self, driver: &RunningDriver) {
        DraDriverHandler(self.manager.clone()).register(&driver.plugin).await.unwrap();
    }
    async fn next_synced_pod(&mut self) -> String {
        match self.commands.recv().await {
            Some(Command::Sync { uid }) => uid,
            other => panic!("{other:?}"),
        }
    }
}

fn test_api() -> (Arc<TestApi>, mpsc::UnboundedReceiver<String>) {
    let (deletions, receiver) = mpsc::unbounded_channel();
    (Arc::new(TestApi { objects: MemoryApi::default(), deletions }), receiver)
}

/// Creates a claim that is reserved for the pods `p` and `q`, and to which the driver's device is allocated.
async fn create_claim(api: &Arc<TestApi>, name: &str) {
    let consumer = |name: &str| json!({"resource": "pods", "name": name, "uid": name});
    let result = json!({"request": "r", "driver": DRIVER, "pool": "n1", "device": "d"});
    let status =
        json!({"reservedFor": [consumer("p"), consumer("q")], "allocation": {"devices": {"results": [result]}}});
    let claim: Value = json!({"metadata": {"name": name}, "spec": {}, "status": status});
    let resource = typed::resource::<ResourceClaim>();
    let path = ObjectPath { resource: &resource, namespace: "ns", name: "", subresource: "" };
    Writer::new(api.clone(), "test", 0).create(path, &claim).await.unwrap();
}

fn pod(uid: &str, claim: &str) -> Pod {
    let containers = json!([{"name": "c", "resources": {"claims": [{"name": "x"}]}}]);
    let spec = json!({"containers": containers, "resourceClaims": [{"name": "x", "resourceClaimName": claim}]});
    kybern_json::from_value(json!({"metadata": {"name": uid, "namespace": "ns", "uid": uid}, "spec": spec})).unwrap()
}

fn cdi_devices(manager: &ClaimManager, pod: &Pod) -> Vec<String> {
    manager.cdi_devices(pod, &pod.spec.as_ref().unwrap().containers[0]).unwrap()
}

#[tokio::test]
async fn shared_claims_are_released_after_their_last_pod() {
    let (dir, (api, _deletions)) = (tempfile::tempdir().unwrap(), test_api());
    create_claim(&api, "shared").await;
    let mut node = TestNode::start(dir.path(), &api);
    let (first_pod, second_pod) = (pod("p", "shared"), pod("q", "shared"));
    let error = node.manager.prepare(&first_pod).await.unwrap_err().to_string();
    assert_eq!(error, format!("DRA driver {DRIVER} is not registered"));
    let driver = start_driver(dir.path());
    node.register(&driver).await;
    assert_eq!(node.next_synced_pod().await, "p", "the pod no longer has to wait");
    for pod in [&first_pod, &first_pod, &second_pod] {
        node.manager.prepare(pod).await.unwrap();
        assert_eq!(cdi_devices(&node.manager, pod), [format!("{DRIVER}/device=d")]);
    }
    node.manager.unprepare("p").await.unwrap();
    assert_eq!(*driver.calls.lock(), ["prepare shared"]);

    // The claim survives a restart of the agent.
    drop(node);
    let node = TestNode::start(dir.path(), &api);
    assert_eq!(cdi_devices(&node.manager, &second_pod), [format!("{DRIVER}/device=d")]);
    assert!(node.manager.unprepare("q").await.is_err(), "the driver has not registered again");
    node.register(&driver).await;
    node.manager.unprepare("q").await.unwrap();
    node.manager.unprepare("q").await.unwrap();
    assert_eq!(*driver.calls.lock(), ["prepare shared", "unprepare shared"]);
    assert!(node.manager.pod_uids().is_empty());
}

#[tokio::test]
async fn a_claim_is_prepared_again_after_unpreparing_it_failed() {
    let (dir, (api, _deletions)) = (tempfile::tempdir().unwrap(), test_api());
    create_claim(&api, "shared").await;
    let node = TestNode::start(dir.path(), &api);
    let driver = start_driver(dir.path());
    node.register(&driver).await;
    node.manager.prepare(&pod("p", "shared")).await.unwrap();
    DraDriverHandler(node.manager.clone()).deregister(&driver.plugin);
    assert!(node.manager.unprepare("p").await.is_err());
    node.register(&driver).await;
    node.manager.prepare(&pod("q", "shared")).await.unwrap();
    node.manager.unprepare("p").await.unwrap();
    assert_eq!(*driver.calls.lock(), ["prepare shared", "prepare shared"]);
}

#[tokio::test]
async fn unprepare_is_called_even_if_prepare_failed() {
    let (dir, (api, _deletions)) = (tempfile::tempdir().unwrap(), test_api());
    create_claim(&api, "broken").await;
    let node = TestNode::start(dir.path(), &api);
    let driver = start_driver(dir.path());
    node.register(&driver).await;
    let pod_with_broken_claim = pod("p", "broken");
    let error = node.manager.prepare(&pod_with_broken_claim).await.unwrap_err().to_string();
    assert_eq!(error, "NodePrepareResources failed for ResourceClaim broken: no power");
    assert!(node.manager.prepare(&pod("other", "broken")).await.is_err(), "the claim is not reserved for it");
    node.manager.unprepare("p").await.unwrap();
    assert_eq!(*driver.calls.lock(), ["prepare broken", "unprepare broken"]);
}

#[tokio::test]
async fn pods_are_notified_when_device_health_changes() {
    let (dir, (api, mut deletions)) = (tempfile::tempdir().unwrap(), test_api());
    create_claim(&api, "shared").await;
    let mut node = TestNode::start(dir.path(), &api);
    let driver = start_driver(dir.path());
    node.register(&driver).await;
    let pod = pod("p", "shared");
    node.manager.prepare(&pod).await.unwrap();
    let health = |node: &TestNode| {
        let status = node.manager.resource_statuses(&pod, &pod.spec.as_ref().unwrap().containers[0]).remove(0);
        assert_eq!(status.name, "claim:x");
        status.resources.unwrap().remove(0).health.unwrap()
    };
    for (sent, expected) in [(HealthStatus::Healthy, "Healthy"), (HealthStatus::Unhealthy, "Unhealthy")] {
        driver.health.send_replace(sent);
        while health(&node) != expected {
            assert_eq!(node.next_synced_pod().await, "p");
        }
    }

    // The driver exits. Its ResourceSlices are deleted after a delay.
    drop(driver);
    while health(&node) != "Unknown" {
        node.next_synced_pod().await;
    }
    tokio::time::pause();
    assert_eq!(deletions.recv().await.unwrap(), format!("spec.nodeName=n1,spec.driver={DRIVER}"));
}

#[tokio::test]
async fn two_shares_of_a_device_have_one_health_status() {
    let (dir, (api, _deletions)) = (tempfile::tempdir().unwrap(), test_api());
    create_claim(&api, "shares").await;
    let node = TestNode::start(dir.path(), &api);
    let driver = start_driver(dir.path());
    node.register(&driver).await;
    let pod = pod("p", "shares");
    node.manager.prepare(&pod).await.unwrap();
    let claims = node.manager.claims();
    let devices = claims.values().flat_map(|claim| &claim.drivers[DRIVER]);
    assert_eq!(devices.filter_map(|device| device.share_id.as_deref()).collect::<Vec<_>>(), ["1", "2"]);
    let status = node.manager.resource_statuses(&pod, &pod.spec.as_ref().unwrap().containers[0]).remove(0);
    assert_eq!(status.resources.unwrap().len(), 1);
}
