//! The proxy behind `kybern console`. It serves the console on a loopback port, and forwards the page's requests to the
//! cluster with the credentials of a kubeconfig.
//!
//! Entry points: [`Proxy::bind`], [`Proxy::create_link`], [`Proxy::serve`].
//!
//! Other web pages and other users of the machine can reach the port too. These invariants keep them out:
//! - Only requests with a session token are forwarded. The page gets its token for the code in a one-time link.
//! - The token is never a cookie, because browsers send cookies to all ports of a host.
//! - All users can read a browser's arguments, so a link can be restricted to the connections of one user.
//! - Requests for another host name (DNS rebinding) or from another origin are refused, even with a token.
//! - A response from the cluster can neither run scripts nor redirect the browser.

mod guard;
mod sessions;
mod socket_owner;
mod upstream;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kybern_api::error::{Reason, Status};
use kybern_client::http::HttpConfig;
use kybern_console::Console;
use kybern_json::{Value, json};
use sessions::Sessions;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use upstream::Upstream;

const LOGIN_PATH: &str = "/console/login";
const LOGOUT_PATH: &str = "/console/logout";
/// Maximum size of a login request's body, in bytes.
const MAX_LOGIN_BYTES: usize = 1_024;
/// Time within which a client must send a request's headers, or the body of a login request.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay after a failure to accept a connection, for example for lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The body of a response: the proxy's own, or the cluster's.
type Body = Either<Full<Bytes>, Incoming>;

/// The kubeconfig's current context, which the page learns when it logs in.
#[derive(Debug, Clone, Default)]
pub struct KubeconfigContext {
    /// The context's name.
    pub name: String,
    /// Its default namespace, or an empty string.
    pub namespace: String,
}

/// A proxy that listens on a loopback port.
pub struct Proxy {
    listener: TcpListener,
    handler: Arc<Handler>,
}

/// Responds to the requests of all connections.
struct Handler {
    address: SocketAddr,
    console: Console,
    context: KubeconfigContext,
    sessions: Sessions,
    upstream: Upstream,
}

impl Proxy {
    /// Listens on a port of 127.0.0.1. Port 0 selects a free port.
    ///
    /// # Errors
    /// Fails if the port is in use, or if the server's address is malformed.
    pub async fn bind(port: u16, connection: HttpConfig, context: KubeconfigContext) -> Result<Self> {
        let upstream = Upstream::new(connection)?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.with_context(|| format!("cannot listen on port {port}"))?;
        let address = listener.local_addr()?;
        let handler = Handler { address, console: Console::local(), context, sessions: Sessions::default(), upstream };
        Ok(Self { listener, handler: Arc::new(handler) })
    }

    /// Returns a link that logs one browser in, within ten minutes. With an `owner`, the link works only for the
    /// processes of the user with this ID.
    ///
    /// # Errors
    /// Fails if the random number generator fails.
    pub fn create_link(&self, owner: Option<u32>) -> Result<String> {
        let code = self.handler.sessions.create_code(owner)?;
        // Browsers do not send the fragment, so a link preview or a prefetch cannot use up the code.
        Ok(format!("http://{}{}#login={code}", self.handler.address, kybern_console::PATH))
    }

    /// Accepts connections until the future is dropped.
    pub async fn serve(&self) {
        loop {
            match self.listener.accept().await {
                Ok((stream, client)) => {
                    tokio::spawn(serve_connection(self.handler.clone(), stream, client));
                }
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    }
}

async fn serve_connection(handler: Arc<Handler>, stream: TcpStream, client: SocketAddr) {
    stream.set_nodelay(true).ok();
    let service = service_fn(move |request: Request<Incoming>| {
        let handler = handler.clone();
        async move { Ok::<_, Infallible>(handler.respond(request, client).await.unwrap_or_else(error_response)) }
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT);
    // Browsers close connections at any time, so errors are not reported.
    server.serve_connection(TokioIo::new(stream), service).with_upgrades().await.ok();
}

impl Handler {
    async fn respond(&self, request: Request<Incoming>, client: SocketAddr) -> Result<Response<Body>, Status> {
        let (parts, body) = request.into_parts();
        guard::check_host(&parts.headers)?;
        let path = parts.uri.path();
        if path == "/" {
            return Ok(redirect_to_console());
        }
        if ![LOGIN_PATH, LOGOUT_PATH].contains(&path)
            && let Some(file) = self.console.respond(&parts)
        {
            return Ok(file.map(|content| Either::Left(Full::new(content))));
        }
        guard::check_origin(&parts.headers)?;
        if [LOGIN_PATH, LOGOUT_PATH].contains(&path) && parts.method != Method::POST {
            return Err(Status::new(Reason::MethodNotAllowed, "this path only supports POST"));
        }
        if path == LOGIN_PATH {
            return self.log_in(body, client).await;
        }
        let token = guard::token(&parts.headers).unwrap_or_default();
        self.sessions.check_token(&token)?;
        if path == LOGOUT_PATH {
            self.sessions.end(&token);
            return Ok(json_response(StatusCode::OK, "{}".into()));
        }
        self.upstream.forward(Request::from_parts(parts, body)).await
    }

    /// Exchanges the code of a link for a session token.
    async fn log_in(&self, body: Incoming, client: SocketAddr) -> Result<Response<Body>, Status> {
        let malformed = || Status::bad_request("the request must be a JSON object with the code of a link");
        let body = tokio::time::timeout(READ_TIMEOUT, Limited::new(body, MAX_LOGIN_BYTES).collect()).await;
        let body = body.ok().and_then(Result::ok).ok_or_else(malformed)?.to_bytes();
        let request: Value = kybern_json::from_slice(&body).map_err(|_| malformed())?;
        let code = request["code"].as_str().ok_or_else(malformed)?;
        let token = self.sessions.start(code, || socket_owner::find(client, self.address))?;
        let session = json!({"token": token, "context": self.context.name, "namespace": self.context.namespace});
        Ok(json_response(StatusCode::OK, session.to_string().into()))
    }
}

fn redirect_to_console() -> Response<Body> {
    let mut response = Response::new(Either::Left(Full::default()));
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(kybern_console::PATH));
    response
}

fn json_response(code: StatusCode, json: Bytes) -> Response<Body> {
    let mut response = Response::new(Either::Left(Full::new(json)));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn error_response(status: Status) -> Response<Body> {
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    json_response(code, status.to_json().into())
}
