//! Serves the web console. Its files are served without authentication; the page itself calls the API with the user's
//! credentials.

use crate::response::body::Body;
use crate::state::ServerState;
use http::Response;
use http::request::Parts;

/// Marks a response from the console. The console is served without authentication, so a successful response does not
/// prove that the client is authenticated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConsoleResponse;

/// Returns the response to a request for the console. Returns `None` for other requests, or if the console is turned
/// off.
pub(crate) fn serve(server: &ServerState, request: &Parts) -> Option<Response<Body>> {
    let mut response = server.config.console.as_ref()?.respond(request)?.map(Body::full);
    response.extensions_mut().insert(ConsoleResponse);
    Some(response)
}
