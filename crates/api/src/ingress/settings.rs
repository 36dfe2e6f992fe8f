//! Parses the annotations of an Ingress. They select from a fixed set of settings and cannot inject raw proxy
//! configuration.

use crate::meta::quantity::Quantity;
use std::collections::BTreeMap;
use std::time::Duration;

const PREFIX: &str = "kybern.io/";
const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";
/// The name of the rewrite target annotation, without its prefix.
pub const REWRITE_TARGET: &str = "rewrite-target";
/// Annotations that are also accepted with the ingress-nginx prefix.
const NGINX_COMPATIBLE: [&str; 4] = ["backend-protocol", "proxy-body-size", "ssl-redirect", REWRITE_TARGET];
/// Default time within which a backend must start its response.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum configurable timeout.
const MAX_TIMEOUT_SECONDS: u64 = 24 * 3600;

/// The settings of an Ingress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// True if plain HTTP is redirected to HTTPS when the host has a certificate.
    pub ssl_redirect: bool,
    /// Maximum size of a request's body in bytes; None means no limit.
    pub max_body_size: Option<u64>,
    /// The rewrite target, which replaces the request path; `$1` to `$9` refer to the capture groups of the path's
    /// regular expression.
    pub rewrite_target: Option<String>,
    /// True if a cookie keeps each client on the same endpoint.
    pub sticky_sessions: bool,
    /// Time within which a backend must start its response.
    pub timeout: Duration,
    /// The protocol for connections to the backends. If None, the Service's port determines it.
    pub protocol: Option<Protocol>,
}

/// The protocol of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    /// HTTP/1.1, including protocol upgrades such as WebSocket.
    #[default]
    Http1,
    /// HTTP/1.1 over TLS.
    Https,
    /// HTTP/2 without TLS, as used for gRPC.
    H2c,
    /// HTTP/2 over TLS.
    H2,
}

impl Protocol {
    /// True for protocols over TLS.
    pub fn is_tls(self) -> bool {
        matches!(self, Self::Https | Self::H2)
    }
    /// True for HTTP/2.
    pub fn is_http2(self) -> bool {
        matches!(self, Self::H2c | Self::H2)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            ssl_redirect: true,
            max_body_size: None,
            rewrite_target: None,
            sticky_sessions: false,
            timeout: DEFAULT_TIMEOUT,
            protocol: None,
        }
    }
}

impl Settings {
    /// Parses the settings from annotations. Invalid annotations are ignored; the second return value describes them.
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> (Self, Vec<String>) {
        let (mut settings, mut problems) = (Self::default(), Vec::new());
        // If an annotation is present with both prefixes, the one with Kybern's prefix takes precedence.
        let kybern_annotations = annotations.iter().filter_map(|(k, v)| Some((k, k.strip_prefix(PREFIX)?, v)));
        let nginx_annotations = annotations.iter().filter_map(|(k, v)| Some((k, k.strip_prefix(NGINX_PREFIX)?, v)));
        let nginx_annotations = nginx_annotations.filter(|(_, name, _)| {
            NGINX_COMPATIBLE.contains(name) && !annotations.contains_key(&format!("{PREFIX}{name}"))
        });
        for (key, name, value) in kybern_annotations.chain(nginx_annotations) {
            if let Err(reason) = settings.set(name, value) {
                problems.push(format!("annotation {key}={value:?}: {reason}"));
            }
        }
        (settings, problems)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            "proxy-body-size" => self.max_body_size = parse_size(value)?,
            "ssl-redirect" => self.ssl_redirect = parse_bool(value)?,
            REWRITE_TARGET if value.starts_with('/') || value.starts_with('$') => {
                self.rewrite_target = Some(value.to_owned())
            }
            REWRITE_TARGET => return Err("must begin with / or a capture group reference such as $1".to_owned()),
            "sticky-sessions" => self.sticky_sessions = parse_bool(value)?,
            "proxy-timeout" => self.timeout = parse_timeout(value)?,
            "backend-protocol" => self.protocol = Some(parse_protocol(value)?),
            _ => return Err("there is no such Ingress annotation".to_owned()),
        }
        Ok(())
    }
}

fn parse_bool(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| "must be true or false".to_owned())
}

/// Parses a protocol in the notation of ingress-nginx.
fn parse_protocol(text: &str) -> Result<Protocol, String> {
    match text.to_ascii_uppercase().as_str() {
        "HTTP" => Ok(Protocol::Http1),
        "HTTPS" => Ok(Protocol::Https),
        "GRPC" => Ok(Protocol::H2c),
        "GRPCS" => Ok(Protocol::H2),
        _ => Err("must be HTTP, HTTPS, GRPC or GRPCS".to_owned()),
    }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    match text.strip_suffix('s').unwrap_or(text).parse() {
        Ok(n @ 1..=MAX_TIMEOUT_SECONDS) => Ok(Duration::from_secs(n)),
        _ => Err(format!("must be a number of seconds between 1 and {MAX_TIMEOUT_SECONDS}")),
    }
}

/// Parses a size in the notation of ingress-nginx (`8m`, powers of two) or of Kubernetes (`8Mi`); 0 means no
/// limit.
fn parse_size(text: &str) -> Result<Option<u64>, String> {
    let invalid_size_error = || "must be a size such as 8m or 8Mi, or 0 for no limit".to_owned();
    let (number, shift) = match text.char_indices().next_back() {
        Some((index, 'k' | 'K')) => (&text[..index], 10),
        Some((index, 'm' | 'M')) => (&text[..index], 20),
        Some((index, 'g' | 'G')) => (&text[..index], 30),
        _ => (text, 0),
    };
    let bytes = match number.parse::<u64>() {
        Ok(n) => n.checked_mul(1 << shift).ok_or_else(invalid_size_error)?,
        Err(_) => {
            let quantity: Quantity = text.parse().map_err(|_| invalid_size_error())?;
            u64::try_from(quantity.value()).map_err(|_| invalid_size_error())?
        }
    };
    Ok((bytes > 0).then_some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(annotations: &[(&str, &str)]) -> (Settings, Vec<String>) {
        Settings::from_annotations(&annotations.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect())
    }

    #[test]
    fn both_prefixes_are_accepted_and_the_kybern_prefix_wins() {
        let (settings, problems) = read(&[
            ("nginx.ingress.kubernetes.io/proxy-body-size", "8m"),
            ("nginx.ingress.kubernetes.io/ssl-redirect", "false"),
            ("nginx.ingress.kubernetes.io/rewrite-target", "/$2"),
            ("kybern.io/ssl-redirect", "true"),
            ("kybern.io/sticky-sessions", "true"),
            ("kybern.io/proxy-timeout", "5s"),
            ("nginx.ingress.kubernetes.io/backend-protocol", "grpcs"),
            ("nginx.ingress.kubernetes.io/configuration-snippet", "return 200;"),
            ("example.com/other", "x"),
        ]);
        let rewrite_target = Some("/$2".to_owned());
        let timeout = Duration::from_secs(5);
        let protocol = Some(Protocol::H2);
        let expected = Settings {
            max_body_size: Some(8 << 20),
            rewrite_target,
            sticky_sessions: true,
            timeout,
            protocol,
            ..Settings::default()
        };
        assert_eq!(settings, expected);
        assert_eq!(problems, [""; 0]);
    }

    /// Guards against flaws like CVE-2021-25742 and CVE-2025-1974: ingress-nginx copied annotations into its proxy's
    /// configuration, which let the authors of Ingresses run programs in the proxy.
    #[test]
    fn annotations_cannot_inject_raw_configuration() {
        for name in ["configuration-snippet", "server-snippet", "auth-snippet", "auth-url", "mirror-target"] {
            let (settings, _) = read(&[(&format!("nginx.ingress.kubernetes.io/{name}"), "x;\nload_module /tmp/x.so;")]);
            assert_eq!(settings, Settings::default(), "{name}");
        }
    }

    #[test]
    fn invalid_annotations_are_reported_and_ignored() {
        let (settings, problems) = read(&[
            ("kybern.io/proxy-body-size", "much"),
            ("kybern.io/proxy-timeout", "0"),
            ("kybern.io/rewrite-target", "elsewhere"),
            ("kybern.io/backend-protocol", "FCGI"),
            ("kybern.io/ssl-redirct", "false"),
            ("nginx.ingress.kubernetes.io/ssl-redirect", "no"),
        ]);
        assert_eq!(settings, Settings::default());
        assert_eq!(problems.len(), 6, "{problems:?}");
        assert!(problems.iter().any(|p| p.contains("kybern.io/ssl-redirct=\"false\": there is no such")));
    }

    #[test]
    fn sizes_are_parsed_in_nginx_and_kubernetes_notation() {
        for (text, expected) in [
            ("0", Some(None)),
            ("1024", Some(Some(1024))),
            ("1k", Some(Some(1 << 10))),
            ("2G", Some(Some(2 << 30))),
            ("8Mi", Some(Some(8 << 20))),
            ("-1", None),
            ("", None),
            ("99999999999g", None),
        ] {
            assert_eq!(parse_size(text).ok(), expected, "{text}");
        }
    }
}
