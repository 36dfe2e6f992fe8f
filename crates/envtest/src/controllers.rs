//! Selects and configures the controllers that run beside the API server.

use anyhow::{Result, bail};
use jiff::Timestamp;
use kybern_api::environment::{SystemClock, SystemIdGenerator};
use kybern_api::net::ClusterCidrs;
use kybern_apiserver::ApiServer;
use kybern_authn::issuer::Issuer;
use kybern_authn::pki::Authority;
use kybern_controller_manager::metrics::MetricsApi;
use kybern_controller_manager::{
    AUTOSCALER, CLUSTER_DNS, CertificateSigner, Config, GATEWAYS, LOAD_BALANCERS, STORAGE_MIGRATOR,
    ServiceAccountTokenRequest, definitions,
};
use kybern_reconcile::metrics::ControllerMetrics;
use kybern_reconcile::runtime::TransportFactory;
use std::sync::Arc;
use tokio::sync::watch;

const VARIABLE: &str = "KYBERN_ENVTEST_CONTROLLERS";
/// The controllers that kube-controller-manager does not have. They never run.
pub(crate) const NOT_IN_KUBERNETES: [&str; 3] = [CLUSTER_DNS, GATEWAYS, LOAD_BALANCERS];
/// The controllers whose work kube-apiserver does itself. They always run.
const API_SERVER_CONTROLLERS: [&str; 3] = ["crd-naming-controller", "crd-finalizer", "flow-schema-controller"];
/// The controllers that complete deletions. A claim's finalizer would block the deletion of its namespace.
const DELETION_CONTROLLERS: [&str; 5] = [
    "generic-garbage-collector",
    "namespace-controller",
    "pvc-protection-controller",
    "pv-protection-controller",
    "volumeattributesclass-protection-controller",
];

/// Returns the names of the controllers that the environment does not select.
pub(crate) fn disabled_by_environment() -> Result<Vec<&'static str>> {
    let selection = std::env::var_os(VARIABLE).unwrap_or_default();
    let selected: &[&str] = match selection.to_str() {
        Some("" | "none") => &[],
        Some("gc") => &DELETION_CONTROLLERS,
        Some("all") => return Ok(NOT_IN_KUBERNETES.to_vec()),
        _ => bail!("{VARIABLE}={} is invalid; set it to none, gc or all", selection.display()),
    };
    let names = definitions().into_iter().map(|def| def.name).chain([STORAGE_MIGRATOR]);
    Ok(names.filter(|name| !API_SERVER_CONTROLLERS.contains(name) && !selected.contains(name)).collect())
}

/// Returns a factory for in-process transports, with which each component acts as its own user.
pub(crate) fn transports(api: &ApiServer) -> TransportFactory {
    let api = api.clone();
    Arc::new(move |name| Arc::new(api.transport(kybern_roles::component_user(name), name)))
}

/// Returns the configuration of the controller manager.
pub(crate) fn config(
    api: &ApiServer,
    disabled: Vec<&'static str>,
    service_cidr: ClusterCidrs,
    ca_pem: String,
    signer: Signer,
) -> Result<Config> {
    let transports = transports(api);
    Ok(Config {
        clock: Arc::new(SystemClock::default()),
        ids: Arc::new(SystemIdGenerator),
        cluster_cidr: kybern_support::defaults::CLUSTER_CIDR.parse().map_err(anyhow::Error::msg)?,
        service_cidr,
        ca_pem,
        signer: Arc::new(signer),
        metrics: Arc::new(MetricsApi::new(transports(AUTOSCALER), api.aggregated_resources())),
        transports,
        term: 0,
        server_name: "envtest".to_owned(),
        custom_kinds: api.custom_kinds(),
        aggregated_resources: api.aggregated_resources(),
        peer_ports: watch::channel(Vec::new()).1,
        disabled,
        controller_metrics: ControllerMetrics::default(),
    })
}

/// Signs with keys that never change.
pub(crate) struct Signer {
    pub(crate) client_ca: Authority,
    pub(crate) issuer: Arc<Issuer>,
}

impl CertificateSigner for Signer {
    fn sign(
        &self,
        signer_name: &str,
        csr_pem: &str,
        usages: &[String],
        expiration_seconds: Option<u32>,
        now: Timestamp,
    ) -> Result<String, String> {
        kybern_roles::sign_request(&self.client_ca, signer_name, csr_pem, usages, expiration_seconds, now)
    }

    fn service_account_token(
        &self,
        request: &ServiceAccountTokenRequest<'_>,
        now: Timestamp,
    ) -> Result<String, String> {
        kybern_roles::issue_secret_token(&self.issuer, request, now)
    }

    fn sign_jws(&self, id: &str, secret: &str, text: &str) -> Option<String> {
        Some(kybern_authn::detached_signature(id, secret, text))
    }
}
