//! Access control for the node protocol. A stream can stay open for months, so its credentials are checked again and
//! again: they may expire, or be revoked or deleted.

use crate::audit::{AuditRecord, RequestMetadata};
use crate::listeners::peer::Peer;
use crate::own_routes;
use crate::request::bearer;
use crate::request::info::RequestInfo;
use crate::request::pipeline::http_steps::source_ips;
use crate::state::ServerState;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use http::request::Parts;
use kybern_api::attributes::UserInfo;
use kybern_api::error::{Reason, Status};
use kybern_authn::Credentials;
use std::net::IpAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// The credentials that a client has sent with a gRPC call.
struct CallCredentials {
    server: Arc<ServerState>,
    peer: Peer,
    bearer: Option<String>,
    path: String,
}

impl CallCredentials {
    async fn authenticate(&self) -> Result<Arc<UserInfo>, Status> {
        let (bearer, now) = (self.bearer.as_deref(), self.server.clock.now().as_second());
        let credentials = Credentials { chain: &self.peer.chain.0, bearer, path: &self.path, now, audiences: &[] };
        self.server.access.authenticate(credentials).await
    }
}

/// The identity with which a stream was opened.
struct StreamIdentity {
    credentials: CallCredentials,
    user: Arc<UserInfo>,
    /// Cancelled when the credentials are no longer valid, or when the server drains.
    closed: CancellationToken,
}

impl StreamIdentity {
    async fn reauthenticate(&self) -> bool {
        // The groups matter too: a node whose certificate has expired keeps its name, but loses its group.
        let is_same = |user: Arc<UserInfo>| user.name == self.user.name && user.groups == self.user.groups;
        let is_valid = self.credentials.authenticate().await.is_ok_and(is_same);
        if !is_valid {
            let path = self.credentials.path.as_str();
            tracing::info!(user = %self.user.name, path, "closing a stream whose credentials are no longer valid");
            self.closed.cancel();
        }
        is_valid
    }

    async fn reauthenticate_periodically(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.credentials.server.config.reauthentication_interval).await;
            if !self.reauthenticate().await {
                return;
            }
        }
    }
}

/// The client of an open stream. Dropping it ends the periodic checks, and completes the stream's audit record.
pub(super) struct StreamCaller {
    identity: Arc<StreamIdentity>,
    source_ips: Vec<IpAddr>,
    _checks: AbortOnDropHandle<Option<()>>,
    _record: Option<AuditRecord>,
}

/// Authenticates and authorizes a gRPC call. Returns the caller if the call opens a stream. The pipeline audits the
/// other calls, as the API requests that they contain.
///
/// # Errors
/// 401 or 403.
pub(super) async fn admit(server: &Arc<ServerState>, parts: &Parts) -> Result<Option<Arc<StreamCaller>>, Status> {
    let path = parts.uri.path();
    let credentials = CallCredentials {
        server: Arc::clone(server),
        peer: Peer::from_extensions(&parts.extensions),
        bearer: bearer::from_header(&parts.headers).map(str::to_owned),
        path: path.to_owned(),
    };
    let user = credentials.authenticate().await;
    let decision = match &user {
        Ok(user) => own_routes::authorize(&server.access, path, user, credentials.bearer.is_none()).await,
        Err(status) => Err(status.clone()),
    };
    if decision.is_ok() && path == own_routes::CALL_PATH {
        return Ok(None);
    }
    let source_ips = source_ips(parts, &credentials.peer);
    let mut info = RequestInfo::parse(&parts.method, path, None)?;
    info.set_user(user.clone().unwrap_or_default());
    let record = start_record(server, parts, &info, source_ips.clone(), &decision);
    decision?;
    let identity = Arc::new(StreamIdentity { credentials, user: user?, closed: server.tasks.drain.child_token() });
    let checks = server.tasks.spawn_until_drain(Arc::clone(&identity).reauthenticate_periodically());
    Ok(Some(Arc::new(StreamCaller { identity, source_ips, _checks: AbortOnDropHandle::new(checks), _record: record })))
}

fn start_record(
    server: &ServerState,
    parts: &Parts,
    info: &RequestInfo,
    source_ips: Vec<IpAddr>,
    decision: &Result<(), Status>,
) -> Option<AuditRecord> {
    let user_agent = parts.headers.get(http::header::USER_AGENT).and_then(|value| value.to_str().ok());
    let user_agent = user_agent.unwrap_or_default().to_owned();
    let metadata =
        RequestMetadata { uri: parts.uri.path().to_owned(), source_ips, user_agent, ..RequestMetadata::default() };
    let mut record = server.access.auditor.start_record(metadata, &info.attributes)?;
    match decision {
        Ok(()) => {
            record.set_decision(true, String::new());
            record.start_response(200);
        }
        Err(status) => {
            if status.reason == Reason::Forbidden {
                record.set_decision(false, String::new());
            }
            record.set_failure(status);
        }
    }
    Some(record)
}

impl StreamCaller {
    /// Returns the caller that [`admit`] has found for a request.
    pub(super) fn of<T>(request: &tonic::Request<T>) -> Result<Arc<Self>, tonic::Status> {
        let caller = request.extensions().get::<Arc<Self>>().cloned();
        caller.ok_or_else(|| tonic::Status::internal("the caller of the stream was not checked"))
    }

    pub(super) fn user(&self) -> &Arc<UserInfo> {
        &self.identity.user
    }

    /// Returns the name of the calling node.
    pub(super) fn node_name(&self) -> Result<&str, tonic::Status> {
        self.user().node_name().ok_or_else(|| tonic::Status::permission_denied("not a node"))
    }

    pub(super) fn source_ips(&self) -> &[IpAddr] {
        &self.source_ips
    }

    /// Checks the credentials now. If they are no longer valid, closes the stream and returns false.
    pub(super) async fn reauthenticate(&self) -> bool {
        self.identity.reauthenticate().await
    }

    /// Waits until the stream has to end.
    pub(super) async fn closed(self: Arc<Self>) {
        self.identity.closed.cancelled().await;
    }

    /// Spawns a task that serves the stream, and stops it when the stream has to end.
    pub(super) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let caller = Arc::clone(self);
        self.identity.credentials.server.tasks.spawn(async move {
            caller.identity.closed.run_until_cancelled(task).await;
        });
    }

    /// Returns a response with these messages, which are cut off when the stream has to end.
    pub(super) fn respond<T: 'static>(
        self: Arc<Self>,
        messages: impl Stream<Item = Result<T, tonic::Status>> + Send + 'static,
    ) -> tonic::Response<BoxStream<'static, Result<T, tonic::Status>>> {
        tonic::Response::new(messages.take_until(self.closed()).boxed())
    }
}
