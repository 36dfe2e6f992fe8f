//! The exec, TCP and gRPC handlers for probes and lifecycle hooks.

use crate::error::Error;
use crate::runtime::Runtime;
use k8s_openapi::api::core::v1::{Container, ExecAction, GRPCAction, TCPSocketAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::time::Duration;
use tokio::net::TcpStream;

/// The number of characters of a failed command's output that are included in the error.
const MAX_OUTPUT_CHARS: usize = 1024;

/// The failure of a probe or hook.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandlerError {
    /// The container responded with a failure, or timed out.
    #[error("{0}")]
    Failed(String),
    /// The handler could not run, so the container's health is unknown.
    #[error("{0}")]
    Errored(String),
    /// The handler could not run because the runtime did not respond.
    #[error("{0}")]
    RuntimeUnavailable(String),
}

impl From<String> for HandlerError {
    fn from(reason: String) -> Self {
        Self::Failed(reason)
    }
}

/// The container that a probe or hook runs against.
#[derive(Debug, Clone)]
pub struct HandlerTarget {
    /// The container's runtime ID.
    pub id: String,
    /// The pod's address.
    pub ip: String,
    /// The container's spec, used to resolve named ports.
    pub container: Container,
}

impl HandlerTarget {
    pub(super) fn port(&self, port: &IntOrString) -> Result<u16, HandlerError> {
        let number = match port {
            IntOrString::Int(n) => Some(*n),
            IntOrString::String(name) => self
                .container
                .ports
                .iter()
                .flatten()
                .find(|p| p.name.as_deref() == Some(name))
                .map(|p| p.container_port)
                .or_else(|| name.parse().ok()),
        };
        let invalid_port = || match port {
            IntOrString::Int(n) => format!("invalid port number: {n}"),
            IntOrString::String(name) => format!("strconv.Atoi: parsing {name:?}: invalid syntax"),
        };
        number.and_then(|n| u16::try_from(n).ok()).ok_or_else(|| HandlerError::Errored(invalid_port()))
    }
}

/// Runs a command in the container. The runtime enforces the timeout. A timeout is reported as `HandlerError::Failed`;
/// other runtime errors are not, because they say nothing about the container's health.
///
/// # Errors
/// Returns the command's output if its exit code is not 0.
pub async fn exec(
    runtime: &dyn Runtime,
    target: &HandlerTarget,
    action: &ExecAction,
    timeout: Duration,
) -> Result<(), HandlerError> {
    let command = action.command.clone().unwrap_or_default();
    let response = runtime.exec_sync(&target.id, &command, timeout).await.map_err(|e| match e {
        Error::Runtime { code: tonic::Code::DeadlineExceeded, .. } => {
            let command = command.join(" ");
            HandlerError::Failed(format!("command timed out: {command:?} timed out after {timeout:?}"))
        }
        e if e.is_unavailable() => HandlerError::RuntimeUnavailable(e.to_string()),
        e => HandlerError::Errored(e.to_string()),
    })?;
    if response.exit_code == 0 {
        return Ok(());
    }
    let output = [&response.stdout[..], &response.stderr[..]].concat();
    Err(HandlerError::Failed(String::from_utf8_lossy(&output).chars().take(MAX_OUTPUT_CHARS).collect()))
}

/// The request message for `grpc.health.v1.Health/Check`.
#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    /// 1 means SERVING.
    #[prost(int32, tag = "1")]
    status: i32,
}

/// The name of each status in a [`HealthCheckResponse`], indexed by its number.
const STATUS_NAMES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
const SERVING: i32 = 1;

/// Calls the container's gRPC health service.
///
/// # Errors
/// When the call fails or times out, or the status is not `SERVING`.
pub async fn grpc(target: &HandlerTarget, action: &GRPCAction, timeout: Duration) -> Result<(), HandlerError> {
    let port = u16::try_from(action.port).map_err(|_| format!("invalid port number: {}", action.port))?;
    let address = std::net::SocketAddr::new(target.ip.parse().map_err(|_| "the pod has no address".to_owned())?, port);
    let call = async {
        let endpoint =
            tonic::transport::Endpoint::from_shared(format!("http://{address}")).map_err(|e| e.to_string())?;
        let connect_error = format!("timeout: failed to connect service \"{address}\" within {timeout:?}");
        let channel = endpoint.connect().await.map_err(|e| format!("{connect_error}: {e}"))?;
        let mut client = tonic::client::Grpc::new(channel);
        client.ready().await.map_err(|e| e.to_string())?;
        let request = tonic::Request::new(HealthCheckRequest { service: action.service.clone().unwrap_or_default() });
        let path = http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/Check");
        let codec = tonic_prost::ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
        let response = client.unary(request, path, codec).await.map_err(|e| match e.code() {
            tonic::Code::Unimplemented => {
                format!(
                    "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {}",
                    e.message()
                )
            }
            _ => format!("service unhealthy (responded with {:?}): {}", e.code(), e.message()),
        })?;
        let status = response.into_inner().status;
        let status_name = usize::try_from(status).ok().and_then(|s| STATUS_NAMES.get(s)).unwrap_or(&"UNKNOWN");
        if status == SERVING { Ok(()) } else { Err(format!("service unhealthy (responded with \"{status_name}\")")) }
    };
    let response = tokio::time::timeout(timeout, call).await;
    Ok(response.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()))?)
}

/// Opens a TCP connection to the container.
///
/// # Errors
/// When the port is invalid, or the connection fails or times out.
pub async fn tcp(target: &HandlerTarget, action: &TCPSocketAction, timeout: Duration) -> Result<(), HandlerError> {
    let port = target.port(&action.port)?;
    let host = action.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(&target.ip);
    let timeout_message = format!("dial tcp {}: i/o timeout", join_host_port(host, port));
    Ok(tokio::time::timeout(timeout, dial(host, port)).await.unwrap_or(Err(timeout_message)).map(drop)?)
}

/// Returns `host:port`, with brackets around an IPv6 address.
pub(super) fn join_host_port(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Opens a TCP connection. Errors include the address and are worded like Go's, as in Kubernetes.
pub(super) async fn dial(host: &str, port: u16) -> Result<TcpStream, String> {
    TcpStream::connect((host, port)).await.map_err(|e| {
        let text = e.to_string();
        let reason = text.split(" (os error").next().unwrap_or_default().to_lowercase();
        format!("dial tcp {}: connect: {reason}", join_host_port(host, port))
    })
}
