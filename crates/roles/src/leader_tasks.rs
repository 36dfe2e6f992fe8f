//! The controllers and the scheduler run on the Raft leader. They are started when a server becomes the leader, and
//! stopped when it loses leadership. Their writes carry the Raft term, so that a former leader's writes are rejected.

use super::bootstrap;
use super::built_in_crds;
use super::certificates::{self, CertificateManager};
use super::disabled_components;
use super::join_tokens;
use super::live_settings::wait_for_change;
use super::request_metrics::RequestMetrics;
use super::signer::ClusterSigner;
use super::supervise;
use kybern_api::attributes::UserInfo;
use kybern_api::environment::{SystemClock, SystemIdGenerator};
use kybern_api::net::ClusterCidrs;
use kybern_apiserver::ApiServer;
use kybern_authn::join::{JoinToken, Role};
use kybern_authn::token_hash::TokenHasher;
use kybern_client::write::Writer;
use kybern_config::Component;
use kybern_controller_manager::metrics::MetricsApi;
use kybern_controller_manager::{AUTOSCALER, CLUSTER_DNS, GATEWAYS, LOAD_BALANCERS};
use kybern_raftstore::MemberInfo;
use kybern_raftstore::store::{Leadership, Store};
use kybern_reconcile::metrics::ControllerMetrics;
use kybern_reconcile::runtime::TransportFactory;
use kybern_scheduler::SchedulerMetrics;
use kybern_upgrade::level;
use prometheus_client::registry::Registry;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Delay before a failed write is retried while the cluster starts.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for creating the default roles, after which the controllers and the scheduler start anyway. A webhook that
/// blocks the roles may itself need the controllers.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);

/// The dependencies of the tasks that run on the leader.
#[derive(Clone)]
pub(super) struct LeaderTasks {
    pub(super) api: ApiServer,
    pub(super) cert_manager: Arc<CertificateManager>,
    /// The current servers of the cluster.
    pub(super) members: watch::Receiver<Arc<Vec<MemberInfo>>>,
    pub(super) clock: SystemClock,
    pub(super) name: String,
    pub(super) cluster_cidr: ClusterCidrs,
    pub(super) service_cidr: ClusterCidrs,
    /// The settings of the scheduler, which is restarted when they change.
    pub(super) scheduler: watch::Receiver<kybern_scheduler::Settings>,
    pub(super) tokens: Vec<(Role, JoinToken)>,
    /// Disabled components.
    pub(super) disabled_components: Vec<Component>,
    /// Metrics for the controllers, the scheduler and their API requests.
    pub(super) metrics: LeaderMetrics,
}

/// The metrics for the leader's tasks, with the same names as in the Kubernetes components.
#[derive(Clone, Default)]
pub(super) struct LeaderMetrics {
    controllers: ControllerMetrics,
    scheduler: SchedulerMetrics,
    requests: RequestMetrics,
}

impl LeaderMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        self.controllers.register(registry);
        self.scheduler.register(registry);
        self.requests.register(registry);
    }
}

impl LeaderTasks {
    /// Runs the tasks whenever this server is the leader, until `cancel` is cancelled.
    pub(super) async fn run(self, store: Arc<dyn Store>, cancel: CancellationToken) {
        let mut leadership = store.leadership();
        while let Some(Ok(term)) = cancel.run_until_cancelled(wait_for_leadership(&mut leadership)).await {
            let term_cancel = cancel.child_token();
            let term_task = self.spawn("leader-term", &term_cancel, move |tasks, cancel| tasks.run_term(term, cancel));
            let is_same_leadership = |l: &Leadership| l.leading && l.term == term;
            cancel.run_until_cancelled(leadership.wait_for(|l| !is_same_leadership(l))).await;
            term_cancel.cancel();
            term_task.await.ok();
        }
    }

    async fn run_term(self, term: u64, cancel: CancellationToken) {
        tracing::info!(term, "acquired leadership; starting controllers and scheduler");
        let bootstrapped = CancellationToken::new();
        let [for_scheduler, for_controllers] = [bootstrapped.clone(), bootstrapped.clone()];
        let for_acme = bootstrapped.clone();
        let tasks = [
            self.spawn("acme", &cancel, move |tasks, cancel| {
                after_bootstrap(for_acme.clone(), cancel.clone(), tasks.run_acme(term, cancel))
            }),
            self.spawn("certificate-rotation", &cancel, move |tasks, cancel| tasks.run_rotation(term, cancel)),
            self.spawn("scheduler", &cancel, move |tasks, cancel| {
                after_bootstrap(for_scheduler.clone(), cancel.clone(), tasks.run_scheduler(term, cancel))
            }),
            self.spawn("bootstrap", &cancel, move |tasks, cancel| {
                let bootstrapped = bootstrapped.clone();
                async move {
                    cancel.run_until_cancelled(tasks.bootstrap()).await;
                    bootstrapped.cancel();
                    let (crds, withdrawal) =
                        (tasks.ensure_built_in_crds(term), tasks.withdraw_disabled_components(term));
                    cancel.run_until_cancelled(futures::future::join(crds, withdrawal)).await;
                }
            }),
            self.spawn("join-tokens", &cancel, move |tasks, cancel| {
                let writer = Writer::new(Arc::new(tasks.api.loopback_transport()), join_tokens::FIELD_MANAGER, term);
                join_tokens::run_hashing(writer, TokenHasher::new(&tasks.cert_manager.keys()), cancel)
            }),
            self.spawn("controller-manager", &cancel, move |tasks, cancel| {
                after_bootstrap(for_controllers.clone(), cancel.clone(), tasks.run_controllers(term, cancel))
            }),
        ];
        for task in tasks {
            task.await.ok();
        }
        tracing::info!(term, "lost leadership; controllers and scheduler have stopped");
    }

    /// Spawns a task that is restarted when it panics.
    fn spawn<F>(
        &self,
        name: &'static str,
        cancel: &CancellationToken,
        run: impl Fn(Self, CancellationToken) -> F + Send + 'static,
    ) -> JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let tasks = self.clone();
        supervise::spawn(name, cancel, move |cancel| run(tasks.clone(), cancel))
    }

    async fn run_controllers(self, term: u64, cancel: CancellationToken) {
        let transports = self.transport_factory();
        let signer = ClusterSigner {
            cert_manager: self.cert_manager.clone(),
            issuer: self.api.issuer(),
            members: self.members.clone(),
        };
        let (port_sender, peer_ports) = watch::channel(peer_ports_of(&self.members.borrow()));
        let metrics = MetricsApi::new(transports(AUTOSCALER), self.api.aggregated_resources());
        let config = kybern_controller_manager::Config {
            clock: Arc::new(self.clock),
            ids: Arc::new(SystemIdGenerator),
            cluster_cidr: self.cluster_cidr,
            service_cidr: self.service_cidr,
            ca_pem: self.cert_manager.keys().server_ca.trusted_pem(),
            metrics: Arc::new(metrics),
            signer: Arc::new(signer),
            transports: self.transport_factory(),
            term,
            server_name: self.name.clone(),
            custom_kinds: self.api.custom_kinds(),
            aggregated_resources: self.api.aggregated_resources(),
            peer_ports,
            disabled: disabled_controllers(&self.disabled_components),
            controller_metrics: self.metrics.controllers.clone(),
        };
        tokio::select! {
            () = kybern_controller_manager::run(config, cancel) => {}
            () = publish_peer_ports(self.members.clone(), port_sender) => {}
        }
    }

    async fn run_acme(self, term: u64, cancel: CancellationToken) {
        let config = kybern_acme::Config {
            writer: Writer::new(self.transport_factory()(kybern_acme::NAME), kybern_acme::NAME, term),
            custom_kinds: self.api.custom_kinds(),
            clock: Arc::new(self.clock),
            ids: Arc::new(SystemIdGenerator),
            delays: kybern_acme::Delays::default(),
            cloudflare_api: kybern_acme::CLOUDFLARE_API.into(),
        };
        kybern_acme::run(config, cancel).await;
    }

    async fn run_rotation(self, term: u64, cancel: CancellationToken) {
        let controller = certificates::RotationController {
            manager: self.cert_manager.clone(),
            api: Arc::new(self.api.loopback_transport()),
            members: self.members.clone(),
            clock: Arc::new(self.clock),
            term,
        };
        controller.run(cancel).await;
    }

    async fn run_scheduler(self, term: u64, cancel: CancellationToken) {
        let mut settings = self.scheduler.clone();
        while !cancel.is_cancelled() {
            let api = self.api.clone();
            let config = kybern_scheduler::Config {
                clock: Arc::new(self.clock),
                ids: Arc::new(SystemIdGenerator),
                transports: self.transport_factory(),
                term,
                server_name: self.name.clone(),
                settings: settings.borrow_and_update().clone(),
                metrics: self.metrics.scheduler.clone(),
                servers_upgraded: Box::pin(async move { api.wait_for_new_apis().await }),
            };
            let scheduler_cancel = cancel.child_token();
            let mut scheduler = std::pin::pin!(kybern_scheduler::run(config, scheduler_cancel.clone()));
            tokio::select! {
                () = &mut scheduler => {}
                () = wait_for_change(&mut settings) => {
                    tracing::info!("restarting the scheduler with new settings");
                    scheduler_cancel.cancel();
                    scheduler.await;
                }
            }
        }
    }

    async fn bootstrap(&self) {
        // Retry until the API server has created the namespaces that the default objects go into.
        let mut next_warning = Instant::now() + BOOTSTRAP_TIMEOUT;
        while let Err(e) = self.create_default_objects().await {
            if Instant::now() < next_warning {
                tracing::debug!("cannot create all default objects yet: {e:#}");
            } else {
                tracing::warn!("cannot create the default roles and objects: {e:#}; retrying");
                next_warning = Instant::now() + BOOTSTRAP_TIMEOUT;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn ensure_built_in_crds(&self, term: u64) {
        let writer = Writer::new(Arc::new(self.api.loopback_transport()), built_in_crds::FIELD_MANAGER, term);
        let kinds = self.api.custom_kinds();
        built_in_crds::maintain(&writer, &self.disabled_components, kinds, built_in_crds::RESTORE_DELAY).await;
    }

    async fn withdraw_disabled_components(&self, term: u64) {
        let writer = Writer::new(Arc::new(self.api.loopback_transport()), disabled_components::FIELD_MANAGER, term);
        disabled_components::withdraw(&writer, &self.disabled_components).await;
    }

    async fn create_default_objects(&self) -> anyhow::Result<()> {
        let (api, hasher) = (self.api.bootstrap_transport(), TokenHasher::new(&self.cert_manager.keys()));
        level::initialize(&api).await?;
        let (tokens, defaults) = tokio::join!(
            join_tokens::store_configured(&api, &hasher, &self.tokens),
            bootstrap::run(&api, &self.disabled_components),
        );
        tokens?;
        Ok(defaults?)
    }

    /// Returns a factory that creates API transports. Their requests are authorized like any other client's: shared
    /// informers act as their component's user (such as `system:kube-scheduler`), and each controller acts as its own
    /// service account.
    fn transport_factory(&self) -> TransportFactory {
        let (api, metrics) = (self.api.clone(), self.metrics.requests.clone());
        Arc::new(move |name| Arc::new(metrics.wrap_transport(Arc::new(api.transport(component_user(name), name)))))
    }
}

/// Runs `task` once `bootstrapped` is cancelled, or after `BOOTSTRAP_TIMEOUT`.
async fn after_bootstrap(bootstrapped: CancellationToken, cancel: CancellationToken, task: impl Future<Output = ()>) {
    cancel.run_until_cancelled(tokio::time::timeout(BOOTSTRAP_TIMEOUT, bootstrapped.cancelled())).await;
    if !cancel.is_cancelled() {
        task.await;
    }
}

/// Returns the members' peer ports, sorted and without duplicates.
fn peer_ports_of(members: &[MemberInfo]) -> Vec<u16> {
    let peer_port = |info: &MemberInfo| info.member.peer.rsplit_once(':')?.1.parse::<u16>().ok();
    let ports: BTreeSet<u16> = members.iter().filter_map(peer_port).collect();
    ports.into_iter().collect()
}

/// Sends the members' peer ports whenever they change. Never returns.
async fn publish_peer_ports(mut members: watch::Receiver<Arc<Vec<MemberInfo>>>, sender: watch::Sender<Vec<u16>>) {
    loop {
        let ports = peer_ports_of(&members.borrow_and_update());
        if *sender.borrow() != ports {
            sender.send_replace(ports);
        }
        wait_for_change(&mut members).await;
    }
}

/// Returns the names of the controllers that belong to disabled components.
fn disabled_controllers(disabled: &[Component]) -> Vec<&'static str> {
    let controllers =
        [(Component::ServiceLb, LOAD_BALANCERS), (Component::ClusterDns, CLUSTER_DNS), (Component::Gateway, GATEWAYS)];
    controllers.into_iter().filter(|(component, _)| disabled.contains(component)).map(|(_, name)| name).collect()
}

/// Waits until this server is the leader. Returns the term.
pub(super) async fn wait_for_leadership(
    leadership: &mut watch::Receiver<Leadership>,
) -> Result<u64, watch::error::RecvError> {
    Ok(leadership.wait_for(|l| l.leading).await?.term)
}

/// Returns the user that a controller, the controller manager or the scheduler acts as.
pub fn component_user(name: &str) -> UserInfo {
    if name == kybern_controller_manager::NAME || name == kybern_scheduler::NAME {
        return UserInfo {
            name: format!("system:{name}"),
            groups: vec!["system:authenticated".into()],
            ..UserInfo::default()
        };
    }
    UserInfo::service_account("kube-system", name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_raftstore::Member;

    fn members(peers: &[&str]) -> Arc<Vec<MemberInfo>> {
        let member = |(id, peer): (u64, &&str)| MemberInfo {
            id,
            member: Member { peer: (*peer).to_owned(), ..Member::default() },
            voter: true,
        };
        Arc::new((1..).zip(peers).map(member).collect())
    }

    #[tokio::test]
    async fn the_peer_port_of_a_new_member_is_published() {
        let (member_sender, member_receiver) = watch::channel(members(&["10.0.0.1:2380"]));
        let (port_sender, mut ports) = watch::channel(Vec::new());
        tokio::spawn(publish_peer_ports(member_receiver, port_sender));
        ports.changed().await.unwrap();
        assert_eq!(*ports.borrow(), [2380]);
        member_sender.send_replace(members(&["10.0.0.1:2380", "[fd00::2]:2390", "10.0.0.3:2380"]));
        ports.changed().await.unwrap();
        assert_eq!(*ports.borrow(), [2380, 2390]);
    }
}
