//! The last steps of a server's start: it lets the agent on its machine join, and reports that it is ready.

use super::certificates::CertificateManager;
use super::unit;
use anyhow::Result;
use jiff::SignedDuration;
use kybern_api::environment::{Clock, SystemClock};
use kybern_authn::bootstrap_token::NAMESPACE;
use kybern_authn::join::{JoinToken, Role};
use kybern_client::transport::{Resource, Transport};
use kybern_config::ServerConfig;
use kybern_config::local_server::LocalServer;
use kybern_control_plane::bootstrap::create_or_update;
use std::net::SocketAddr;
use std::time::Duration;

/// Interval at which a new cluster is checked for the namespace of join tokens.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before a failed attempt to create the agent's token is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Lifetime of the agent's token. The agent needs it only once.
const TOKEN_LIFETIME: SignedDuration = SignedDuration::from_hours(24);

/// Starts the agent on this machine if it has joined before. This needs no quorum, so that the node can run its pods
/// while other servers are down. Returns true if the agent has yet to join.
///
/// # Errors
/// Fails if the agent's settings cannot be written.
pub(super) async fn resume_agent(config: &ServerConfig) -> Result<bool> {
    if !config.with_agent || !config.data_dir.join("pki/node.pem").exists() {
        LocalServer::remove(&config.data_dir)?;
        return Ok(config.with_agent);
    }
    start_agent(config, None).await?;
    Ok(false)
}

/// Waits until join tokens can be created, lets the agent join if `needs_join` is true, and reports readiness.
pub(super) async fn finish(
    config: &ServerConfig,
    api: &dyn Transport,
    cert_manager: &CertificateManager,
    clock: SystemClock,
    needs_join: bool,
) {
    let namespaces = Resource::new("", "v1", "namespaces");
    while api.get(&namespaces, "", NAMESPACE).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if needs_join {
        while let Err(error) = join_agent(config, api, cert_manager, clock).await {
            tracing::warn!("cannot create a token for the agent on this machine: {error:#}; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    unit::report_ready();
}

async fn join_agent(
    config: &ServerConfig,
    api: &dyn Transport,
    cert_manager: &CertificateManager,
    clock: SystemClock,
) -> Result<()> {
    let token = JoinToken::generate(cert_manager.keys().server_ca.der())?;
    let expires = clock.now().checked_add(TOKEN_LIFETIME)?;
    let description = format!("for the agent on server {}", config.name);
    create_or_update(api, token.to_secret(Role::Agent, Some(expires), &description)).await?;
    start_agent(config, Some(token.to_string())).await
}

async fn start_agent(config: &ServerConfig, token: Option<String>) -> Result<()> {
    LocalServer { url: format!("https://{}", SocketAddr::new(config.address, config.api_port)), token }
        .save(&config.data_dir)?;
    unit::start_agent().await;
    Ok(())
}
