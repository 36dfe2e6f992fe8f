//! Asks an authentication service about a request, as nginx's `auth_request` does. The service gets the headers but
//! not the body. Its redirects are not followed, and the client never sees its response's body.

use crate::body::SharedBody;
use crate::forward::{Upstream, UpstreamRequest};
use crate::headers;
use crate::proxy::ErrorResponse;
use crate::request::ClientRequest;
use crate::target::Target;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, HOST, SET_COOKIE, WWW_AUTHENTICATE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, Method, StatusCode};
use kybern_api::ingress::{AccessRules, AuthUrl};

const FAILED: ErrorResponse =
    ErrorResponse::new(StatusCode::INTERNAL_SERVER_ERROR, "the authentication service failed");

/// Removes the headers that only the service may set. Many frameworks treat `_` in a name like `-`.
pub(super) fn remove_identity_headers(rules: &AccessRules, headers: &mut HeaderMap) {
    let reserved =
        Vec::from_iter(rules.auth_response_headers.iter().map(|name| name.to_ascii_lowercase().replace('_', "-")));
    let is_reserved = |name: &&HeaderName| reserved.contains(&name.as_str().replace('_', "-"));
    for name in Vec::from_iter(headers.keys().filter(is_reserved).cloned()) {
        headers.remove(name);
    }
}

pub(super) async fn authenticate(
    rules: &AccessRules,
    url: &AuthUrl,
    service: &Target,
    request: &mut ClientRequest<'_>,
    upstream: &Upstream,
    hides_password: bool,
) -> Result<(), ErrorResponse> {
    let mut service_headers = headers_for_service(url, request)?;
    if hides_password {
        service_headers.remove(AUTHORIZATION);
    }
    let upstream_request = UpstreamRequest {
        target: service,
        method: &rules.auth_method.as_ref().and_then(|method| method.parse().ok()).unwrap_or(Method::GET),
        headers: &service_headers,
        path: PathAndQuery::try_from(request.expand(&url.path)).map_err(|_| FAILED)?,
        body: SharedBody::from(Bytes::new()),
        is_client_tls: false,
        upgrade: None,
        extensions: None,
    };
    let response = upstream.send(upstream_request).await.map_err(|_| FAILED)?;
    let copy = |name: HeaderName, to: &mut HeaderMap| {
        response.headers().get_all(&name).iter().for_each(|value| _ = to.append(&name, value.clone()));
    };
    copy(SET_COOKIE, &mut request.response_headers);
    match (response.status(), &rules.auth_signin) {
        (status, _) if status.is_success() => {
            let names = rules.auth_response_headers.iter().filter_map(|name| name.parse().ok());
            names.filter(|name| !headers::affects_framing(name)).for_each(|name| copy(name, &mut request.head.headers));
            Ok(())
        }
        (StatusCode::UNAUTHORIZED, Some(page)) => {
            let parameter = rules.auth_signin_parameter.as_deref().unwrap_or("rd");
            Err(ErrorResponse::redirect(302, with_return_url(request.expand(page), parameter, &request.url())))
        }
        (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
            copy(WWW_AUTHENTICATE, &mut request.response_headers);
            Err(ErrorResponse::new(status, "the authentication service refused the request"))
        }
        _ => Err(FAILED),
    }
}

fn headers_for_service(url: &AuthUrl, request: &ClientRequest<'_>) -> Result<HeaderMap, ErrorResponse> {
    let mut map = request.head.headers.clone();
    headers::strip_hop_by_hop(&mut map);
    map.remove(CONTENT_LENGTH);
    let default_port = if url.tls { 443 } else { 80 };
    let host = if url.port == default_port { url.host.to_string() } else { format!("{}:{}", url.host, url.port) };
    headers::set(&mut map, HOST, &host)?;
    let (method, path, original_url) = (request.head.method.as_str(), request.path_and_query(), request.url());
    // Services read the request from different headers, so a client must not be able to supply any of them.
    for (name, value) in [
        ("x-original-url", original_url.as_str()),
        ("x-original-uri", path),
        ("x-original-method", method),
        ("x-forwarded-uri", path),
        ("x-forwarded-method", method),
        ("x-auth-request-redirect", path),
    ] {
        headers::set(&mut map, HeaderName::from_static(name), value)?;
    }
    Ok(map)
}

/// Adds the original URL to the query of the sign-in page, unless that has the parameter.
fn with_return_url(page: String, parameter: &str, original_url: &str) -> String {
    let query = page.split_once('?').map(|(_, query)| query);
    if form_urlencoded::parse(query.unwrap_or_default().as_bytes()).any(|(name, _)| name == parameter) {
        return page;
    }
    let escaped: String = form_urlencoded::byte_serialize(original_url.as_bytes()).collect();
    format!("{page}{}{parameter}={escaped}", if query.is_some() { '&' } else { '?' })
}
