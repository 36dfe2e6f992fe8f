//! `pods/exec` and `pods/attach`: run a command in a container, or attach to its main process.

use crate::audit::RecordSlot;
use crate::nodes::NodeChannel;
use crate::registry::kinds::Resource;
use crate::request::authorized::AuthorizedRequest;
use crate::request::query::Query;
use crate::response::body::Body;
use crate::response::websocket::{not_upgradable, switching_protocols};
use crate::state::ServerState;
use crate::subresource::target_pod::TargetPod;
use bytes::Bytes;
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use kybern_api::error::{Reason, Status};
use kybern_stream::negotiate::{self, Upgrade};
use kybern_stream::relay;
use kybern_stream::session::{Channel, Session, StreamOptions};
use kybern_wire::node as pb;
use kybern_wire::node::open::StreamTarget;

/// Connects the client to a command in a container, or to the container's process.
pub(crate) async fn run(
    server: &ServerState,
    resource: &Resource,
    auth: &AuthorizedRequest,
    mut request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let pod = TargetPod::find(server, resource, auth).await?;
    let node = pod.node_name()?;
    let streams = requested_streams(&auth.query)?;
    let exec = pb::Exec {
        namespace: pod.namespace.clone(),
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
        container: pod.container(auth.query.get("container"))?,
        command: auth.query.values("command").map(str::to_owned).collect(),
        stdin: streams.stdin,
        stdout: streams.stdout,
        stderr: streams.stderr,
        tty: streams.tty,
    };
    let target = if auth.attributes.subresource == "attach" {
        StreamTarget::Attach(pb::Exec { command: Vec::new(), ..exec })
    } else if exec.command.is_empty() {
        return Err(Status::bad_request("you must specify at least one command for the container"));
    } else {
        StreamTarget::Exec(exec)
    };
    let accepted = negotiate::remote_command(request.headers()).map_err(not_upgradable)?;
    let upgrade = hyper::upgrade::on(&mut request);
    // Open the channel before the upgrade, so that an error from the node can be returned as an HTTP response.
    let channel = server.connections.nodes.open(node, target).await?;
    let Upgrade { framing, headers } = accepted;
    let (drain, audit_record) = (server.tasks.drain.clone(), RecordSlot::default());
    let response = switching_protocols(headers, &audit_record);
    server.tasks.spawn(async move {
        let _audit_record = audit_record;
        let session = async {
            let io = TokioIo::new(upgrade.await.map_err(std::io::Error::other)?);
            Session::accept(io, framing, streams).await
        };
        match session.await {
            Ok(session) => tokio::select! {
                () = relay_streams(session, channel) => {}
                () = drain.cancelled() => {}
            },
            Err(error) => tracing::debug!(%error, "cannot start the remote command"),
        }
    });
    Ok(response)
}

fn requested_streams(query: &Query) -> Result<StreamOptions, Status> {
    let tty = query.flag("tty");
    let streams = StreamOptions {
        stdin: query.flag("stdin"),
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr") && !tty,
        tty,
    };
    if !(streams.stdin || streams.stdout || streams.stderr) {
        return Err(Status::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    Ok(streams)
}

/// Relays the streams until the command exits or the client disconnects. If the command was interrupted, reports that
/// to the client.
async fn relay_streams(session: Session, channel: NodeChannel) {
    let uses_plain_text = session.sender.uses_plain_text_status();
    let encode_status = move |status: Bytes| if uses_plain_text { status_to_plain_text(&status) } else { status };
    let (mut session, failure) = relay::remote_command(session, channel.channel, encode_status).await;
    if let Some(error) = failure {
        let status = Status::from_json(500, error.to_string().as_bytes())
            .unwrap_or_else(|| Status::new(Reason::InternalError, error.to_string()));
        let status = encode_status(status.to_json().into());
        session.sender.send(Channel::Error, status).await.ok();
    }
    session.close().await;
}

/// Converts the final status to the plain text that the oldest protocols use. The text is empty on success.
fn status_to_plain_text(status: &[u8]) -> Bytes {
    #[derive(serde::Deserialize)]
    struct FinalStatus {
        #[serde(default)]
        status: String,
        #[serde(default)]
        message: String,
    }
    match kybern_json::from_slice::<FinalStatus>(status) {
        Ok(final_status) if final_status.status == "Success" => Bytes::new(),
        Ok(final_status) => final_status.message.into(),
        Err(_) => Bytes::copy_from_slice(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_read_from_the_query() {
        let check = |query: &str| requested_streams(&Query::parse(Some(query))).ok();
        let all = StreamOptions { stdin: true, stdout: true, stderr: true, tty: false };
        assert_eq!(check("stdin=true&stdout=1&stderr=true"), Some(all));
        assert_eq!(
            check("stdin=true&stdout=1&stderr=true&tty=true"),
            Some(StreamOptions { stderr: false, tty: true, ..all })
        );
        assert_eq!(check("stdin=false&tty=true"), None);
    }

    #[test]
    fn old_protocols_get_a_plain_text_status() {
        assert_eq!(status_to_plain_text(br#"{"status":"Success"}"#), "");
        assert_eq!(status_to_plain_text(br#"{"status":"Failure","message":"exit code 1"}"#), "exit code 1");
    }
}
