//! The `kube-apiserver` program: Kybern's API server on an in-memory store.

use crate::controllers::{self, Signer};
use crate::credentials::Credentials;
use crate::flags::Flags;
use crate::process;
use crate::settings::{HELP, Settings};
use anyhow::{Context, Result};
use kybern_api::environment::{Clock, SystemClock, SystemIdGenerator};
use kybern_apiserver::{ApiServer, ClientAuthorities, Dependencies, FrontProxy, IdentityEncryptor, KUBERNETES_VERSION};
use kybern_authn::tls::{self, Identity};
use kybern_client::transport::{Resource, Transport};
use kybern_config::Component;
use kybern_raftstore::memory::MemoryStore;
use kybern_support::telemetry::{self, TelemetryConfig};
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Serves the API until the process is stopped.
pub(crate) fn run(mut flags: Flags) -> Result<()> {
    if flags.take_any(&["help", "h"]) {
        println!("{HELP}");
        return Ok(());
    }
    if flags.take_any(&["version"]) {
        println!("Kubernetes {KUBERNETES_VERSION}");
        return Ok(());
    }
    kybern_roles::runtime()?.block_on(async {
        let stop = process::shutdown_token()?;
        let (settings, disabled_controllers) = (Settings::load(flags)?, controllers::disabled_by_environment()?);
        let listener = process::listen(settings.listen_address, "secure-port").await?;
        serve(settings, listener, disabled_controllers, &stop, async |_| Ok(())).await
    })
}

/// Runs the API server and the controllers until `stop` is cancelled. Runs `when_ready` beside them once the server is
/// ready, and stops if that fails.
pub(crate) async fn serve(
    settings: Settings,
    listener: TcpListener,
    disabled_controllers: Vec<&'static str>,
    stop: &CancellationToken,
    when_ready: impl AsyncFnOnce(&ApiServer) -> Result<()>,
) -> Result<()> {
    let _telemetry = telemetry::start("kybern-envtest", &TelemetryConfig { debug: false, otlp_endpoint: None })?;
    tls::provider().as_ref().clone().install_default().ok();
    let Settings { listen_address, mut config, credentials, authorizer, admission } = settings;
    let Credentials { serving_identity, server_ca, client_cas, keys, authentication } = credentials;
    let (clock, service_cidr) = (SystemClock::default(), config.ranges.services);
    let authorities =
        ClientAuthorities { client: client_cas, front_proxy: keys.front_proxy_authorities()?, is_rotating: false };
    let authorities = watch::Sender::new(Arc::new(authorities));
    let identity = Identity::new(&keys.front_proxy_certificate(clock.now())?)?;
    config.front_proxy = Some(FrontProxy { identity, authorities: authorities.subscribe() });
    let startup = watch::Sender::new(Err("the system objects do not exist yet".to_owned()));
    let api = ApiServer::new(Dependencies {
        config,
        store: MemoryStore::new(),
        clock: Arc::new(clock),
        ids: Arc::new(SystemIdGenerator),
        authenticator: authentication.authenticator,
        authorizer: Arc::new(authorizer),
        admission: Arc::new(admission),
        issuer: Some(authentication.issuer.clone()),
        encryptor: Arc::new(IdentityEncryptor),
        kinds: kybern_api::kinds::table().iter().cloned().map(Arc::new).collect(),
        path_handlers: Vec::new(),
        audit: None,
        health_checks: vec![("system-objects", startup.subscribe())],
        metrics: Registry::default(),
    });
    api.bootstrap().await.context("cannot create the system namespaces")?;
    let client = api.loopback_transport();
    // kube-apiserver has no default StorageClass or IngressClass.
    kybern_roles::create_default_objects(&client, &[Component::LocalStorage, Component::Ingress])
        .await
        .context("cannot create the default roles")?;
    let signer = Signer { client_ca: keys.client_ca, issuer: authentication.issuer };
    let controllers = controllers::config(&api, disabled_controllers, service_cidr, server_ca, signer)?;
    let report_ready = async {
        // The API server creates this Service after its other system objects.
        wait_for_object(&api, "services", "kubernetes").await;
        startup.send_modify(|status| *status = Ok(()));
        tracing::info!(address = %listen_address, "the server is up");
        when_ready(&api).await.inspect_err(|_| stop.cancel())
    };
    let tls = Arc::new(tls::api_server(serving_identity)?);
    let ((), result, ()) = tokio::join!(
        api.serve(listener, Some(tls), stop.clone()),
        stop.run_until_cancelled(report_ready),
        kybern_controller_manager::run(controllers, stop.clone()),
    );
    result.unwrap_or(Ok(()))
}

/// Waits until an object of the core group exists in the namespace `default`.
pub(crate) async fn wait_for_object(api: &ApiServer, plural: &str, name: &str) {
    let (client, resource) = (api.loopback_transport(), Resource::new("", "v1", plural));
    while client.get(&resource, "default", name).await.is_err() {
        tokio::time::sleep(STARTUP_POLL_INTERVAL).await;
    }
}
