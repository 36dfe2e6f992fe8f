//! Exec and attach. Opens a session with the runtime's streaming server, and relays it over the channel to the API
//! server.

use super::{PendingChannel, StreamHandlers};
use crate::pods::lookup::ContainerRef;
use crate::pods::spec;
use bytes::Bytes;
use http::{Request, Uri, header};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use kybern_api::error::Status;
use kybern_api::object::Object;
use kybern_node_volumes::freeze_lock;
use kybern_stream::negotiate::{Framing, REMOTE_COMMAND_V4, check_spdy_response, spdy_request};
use kybern_stream::relay;
use kybern_stream::session::{Session, StreamOptions};
use kybern_wire::cri;
use kybern_wire::node::Exec;
use std::time::Duration;
use tokio::net::TcpStream;

/// The time limit for connecting to the streaming server on this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A container that was created less than this long ago may already have exited, even if the runtime still reports it
/// as running.
const NEW_CONTAINER_AGE: SignedDuration = SignedDuration::from_secs(1);
/// The maximum delay before the runtime reports an exit.
const EXIT_REPORT_DELAY: Duration = Duration::from_millis(300);

/// Runs a command in a container.
pub(super) async fn exec(handlers: &StreamHandlers, exec: Exec, pending_channel: PendingChannel) {
    let options = stream_options(&exec);
    freeze_lock::wait_for_thaw(&exec.uid).await;
    let url = async {
        let request = cri::ExecRequest {
            container_id: find_running_container(handlers, &exec).await?.id,
            cmd: exec.command,
            tty: exec.tty,
            stdin: exec.stdin,
            stdout: exec.stdout,
            stderr: options.stderr,
        };
        handlers.runtime.exec_url(request).await.map_err(|e| Status::internal(e.to_string()))
    };
    relay_session(url.await, options, pending_channel).await;
}

/// Attaches to a container's process.
pub(super) async fn attach(handlers: &StreamHandlers, attach: Exec, pending_channel: PendingChannel) {
    let options = attach_options(&attach, &handlers.containers.pods());
    let url = async {
        let request = cri::AttachRequest {
            container_id: find_attachable_container(handlers, &attach).await?.id,
            tty: attach.tty,
            stdin: attach.stdin,
            stdout: attach.stdout,
            stderr: options.stderr,
        };
        handlers.runtime.attach_url(request).await.map_err(|e| Status::internal(e.to_string()))
    };
    relay_session(url.await, options, pending_channel).await;
}

fn stream_options(exec: &Exec) -> StreamOptions {
    StreamOptions { stdin: exec.stdin, stdout: exec.stdout, stderr: exec.stderr && !exec.tty, tty: exec.tty }
}

/// Returns the streams to request from the runtime. A container with a terminal has no stderr, even if the client asks
/// for no terminal. containerd would wait forever for that stream to end.
fn attach_options(attach: &Exec, pods: &[Object]) -> StreamOptions {
    let options = stream_options(attach);
    let name = (attach.namespace.as_str(), attach.pod.as_str());
    let pod = pods.iter().find(|p| (p.metadata.namespace.as_str(), p.metadata.name.as_str()) == name);
    let Some(pod_spec) = pod.and_then(|p| p.deserialize::<Pod>().ok()?.spec) else { return options };
    let has_terminal = spec::find_container(&pod_spec, &attach.container).is_some_and(|(c, _)| c.tty == Some(true));
    StreamOptions { stderr: options.stderr && !has_terminal, ..options }
}

/// Returns the container to attach to, which must be running. A new container is checked twice, because attaching to an
/// exited process would succeed and show nothing, whereas an error makes kubectl show the log.
async fn find_attachable_container(handlers: &StreamHandlers, attach: &Exec) -> Result<ContainerRef, Status> {
    let container = find_running_container(handlers, attach).await?;
    if handlers.clock.now().duration_since(container.created_at) >= NEW_CONTAINER_AGE {
        return Ok(container);
    }
    tokio::time::sleep(EXIT_REPORT_DELAY).await;
    find_running_container(handlers, attach).await
}

/// Returns the container, which must be running.
async fn find_running_container(handlers: &StreamHandlers, exec: &Exec) -> Result<ContainerRef, Status> {
    let previous_instance = false;
    let result = handlers
        .containers
        .find_container(&exec.namespace, &exec.pod, &exec.uid, &exec.container, previous_instance)
        .await;
    match result {
        Ok(container) if container.running => Ok(container),
        // The lookup returns 400 for a container that has not been created yet.
        Err(status) if status.code != 400 => Err(status),
        _ => Err(Status::internal(format!("container not found (\"{}\")", exec.container))),
    }
}

pub(super) async fn relay_session(
    url: Result<String, Status>,
    options: StreamOptions,
    pending_channel: PendingChannel,
) {
    let session = match url {
        Ok(url) => connect(&url, options).await,
        Err(status) => Err(status),
    };
    match session {
        Ok(session) => {
            let channel = pending_channel.accept(200, "");
            // The runtime's final status is forwarded unchanged.
            let (session, _) = relay::remote_command(session, channel, |status| status).await;
            session.close().await;
        }
        Err(status) => pending_channel.reject(&status),
    }
}

/// Upgrades a connection to the runtime's streaming server and opens the streams.
async fn connect(url: &str, options: StreamOptions) -> Result<Session, Status> {
    let to_status = |e: &dyn std::fmt::Display| Status::internal(format!("the runtime's streaming server: {e}"));
    let uri: Uri = url.parse().map_err(|e| to_status(&e))?;
    let authority = uri.authority().ok_or_else(|| to_status(&"no address"))?.to_string();
    let exchange = async {
        let tcp = TcpStream::connect(&authority).await.map_err(|e| to_status(&e))?;
        tcp.set_nodelay(true).ok();
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(tcp)).await.map_err(|e| to_status(&e))?;
        // The task ends when the connection is upgraded or fails. The session continues on the upgraded connection.
        tokio::spawn(connection.with_upgrades());
        let path = uri.path_and_query().map_or("/", |p| p.as_str());
        let mut request = Request::post(path).body(Empty::<Bytes>::new()).map_err(|e| to_status(&e))?;
        *request.headers_mut() = spdy_request(REMOTE_COMMAND_V4);
        let host = authority.parse().map_err(|e| to_status(&e))?;
        request.headers_mut().insert(header::HOST, host);
        let response = sender.send_request(request).await.map_err(|e| to_status(&e))?;
        check_spdy_response(response.status(), response.headers(), REMOTE_COMMAND_V4).map_err(|e| to_status(&e))?;
        let io = hyper::upgrade::on(response).await.map_err(|e| to_status(&e))?;
        Session::open(TokioIo::new(io), Framing::Spdy, options).await.map_err(|e| to_status(&e))
    };
    tokio::time::timeout(CONNECT_TIMEOUT, exchange)
        .await
        .unwrap_or_else(|_| Err(to_status(&"the connection timed out")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_client::codec::parse_object;
    use kybern_json::json;

    #[test]
    fn stderr_is_not_requested_from_a_container_with_a_terminal() {
        let containers = json!([{"name": "plain"}, {"name": "terminal", "tty": true}]);
        let pod = json!({"metadata": {"namespace": "ns", "name": "p"}, "spec": {"containers": containers}});
        let pods = [parse_object(pod.to_string().as_bytes()).unwrap()];
        for (container, has_stderr) in [("plain", true), ("terminal", false)] {
            let (namespace, pod) = ("ns".to_owned(), "p".to_owned());
            let attach = Exec { namespace, pod, container: container.into(), stderr: true, ..Exec::default() };
            assert_eq!(attach_options(&attach, &pods).stderr, has_stderr, "{container}");
        }
    }
}
