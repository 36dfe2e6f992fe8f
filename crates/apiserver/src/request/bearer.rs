//! Reads bearer tokens from the `Authorization` header, or from a WebSocket's subprotocols. Browsers use the latter
//! because they cannot set other headers on a WebSocket request.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue};
use kybern_stream::negotiate::is_websocket;

/// The prefix of a subprotocol that carries a token in URL-safe base64.
const TOKEN_SUBPROTOCOL_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Returns the token in the `Authorization` header.
pub(crate) fn from_header(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    (scheme.eq_ignore_ascii_case("bearer") && !token.trim().is_empty()).then(|| token.trim())
}

/// True when a request has credentials in its headers, valid or not.
pub(crate) fn has_credentials(headers: &HeaderMap) -> bool {
    headers.contains_key(AUTHORIZATION) || subprotocols(headers).any(|name| name.starts_with(TOKEN_SUBPROTOCOL_PREFIX))
}

fn subprotocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter().filter_map(|v| v.to_str().ok());
    values.flat_map(|v| v.split(',')).map(str::trim)
}

/// Returns the token in the subprotocols and removes it from them, so that it is neither sent back to the client nor
/// forwarded to a pod.
///
/// # Errors
/// The reason for a 401.
pub(crate) fn take_subprotocol_token(headers: &mut HeaderMap) -> Result<Option<String>, &'static str> {
    let (tokens, other_subprotocols): (Vec<&str>, Vec<&str>) =
        subprotocols(headers).partition(|name| name.starts_with(TOKEN_SUBPROTOCOL_PREFIX));
    if tokens.is_empty() {
        return Ok(None);
    }
    let token = match tokens[..] {
        _ if !is_websocket(headers) => Ok(None),
        // The response must name a subprotocol, and that cannot be the one with the token.
        _ if other_subprotocols.is_empty() => Err("missing additional subprotocol"),
        [subprotocol] => decode(subprotocol),
        _ => Err("the subprotocols contain several tokens"),
    };
    let other_subprotocols =
        HeaderValue::try_from(other_subprotocols.join(", ")).ok().filter(|value| !value.is_empty());
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    if let Some(other_subprotocols) = other_subprotocols {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, other_subprotocols);
    }
    token
}

fn decode(subprotocol: &str) -> Result<Option<String>, &'static str> {
    let encoded = subprotocol.strip_prefix(TOKEN_SUBPROTOCOL_PREFIX).unwrap_or_default();
    let token = URL_SAFE_NO_PAD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    token.map(|token| Some(token).filter(|t| !t.is_empty())).ok_or("the token in the subprotocols is not valid base64")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_removed_from_the_subprotocols() {
        let token = |text: &str| format!("{TOKEN_SUBPROTOCOL_PREFIX}{}", URL_SAFE_NO_PAD.encode(text));
        let cases = [
            ("binary.k8s.io".to_owned(), Ok(None), "binary.k8s.io"),
            (format!("binary.k8s.io, {}", token("a~b")), Ok(Some("a~b")), "binary.k8s.io"),
            (format!("{},a, b", token("x")), Ok(Some("x")), "a, b"),
            (format!("{TOKEN_SUBPROTOCOL_PREFIX}, a"), Ok(None), "a"),
            (token("x"), Err(()), ""),
            (format!("{}, {}, a", token("x"), token("y")), Err(()), "a"),
            (format!("{TOKEN_SUBPROTOCOL_PREFIX}%, a"), Err(()), "a"),
            (format!("{TOKEN_SUBPROTOCOL_PREFIX}_w, a"), Err(()), "a"),
        ];
        for (header, expected, expected_remaining) in cases {
            let mut headers = HeaderMap::new();
            for (name, value) in
                [("connection", "upgrade"), ("upgrade", "websocket"), ("sec-websocket-protocol", &header)]
            {
                headers.insert(name, value.parse().expect("a value"));
            }
            assert_eq!(has_credentials(&headers), header.contains(TOKEN_SUBPROTOCOL_PREFIX), "{header}");
            let result = take_subprotocol_token(&mut headers);
            assert_eq!(result.as_ref().map(|t| t.as_deref()).map_err(|_| ()), expected, "{header}");
            let remaining = headers.get("sec-websocket-protocol").map_or("", |v| v.to_str().expect("text"));
            assert_eq!(remaining, expected_remaining, "{header}");
        }
    }
}
