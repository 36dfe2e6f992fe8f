//! Recognises the annotations of other Ingress controllers that restrict access. If Kybern cannot apply such an
//! annotation, it denies the requests, because a protected site would otherwise become public.

/// The nginx directives that cannot deny a request. A snippet with any other directive may restrict access.
const HARMLESS_DIRECTIVES: [&str; 23] = [
    "add_header",
    "charset",
    "chunked_transfer_encoding",
    "client_body_buffer_size",
    "client_max_body_size",
    "expires",
    "gzip",
    "gzip_types",
    "more_clear_headers",
    "more_set_headers",
    "proxy_buffer_size",
    "proxy_buffering",
    "proxy_buffers",
    "proxy_cache_bypass",
    "proxy_connect_timeout",
    "proxy_hide_header",
    "proxy_http_version",
    "proxy_read_timeout",
    "proxy_redirect",
    "proxy_request_buffering",
    "proxy_send_timeout",
    "proxy_set_header",
    "server_tokens",
];

/// Returns true if an annotation may restrict access. `name` has no prefix.
pub(super) fn restricts_access(name: &str, value: &str) -> bool {
    let value = value.trim();
    match name {
        _ if value.is_empty() => false,
        "proxy-ssl-secret" | "proxy-ssl-verify" => true,
        _ if name.starts_with("auth-cache-") || name.starts_with("auth-keepalive") => false,
        "auth-always-set-cookie" => false,
        "auth-tls-verify-client" => value != "off",
        "enable-modsecurity" | "enable-owasp-core-rules" => super::values::boolean(value) != Ok(false),
        // Traefik's middlewares and TLS options are separate objects, which may require a login or a certificate.
        "router.middlewares" | "router.tls.options" => true,
        _ if name.starts_with("auth-") || name.ends_with("-source-range") => true,
        _ if name.ends_with("-snippet") => !directives(value).iter().all(|name| HARMLESS_DIRECTIVES.contains(name)),
        _ => false,
    }
}

/// Returns the names of the directives in a piece of nginx configuration.
fn directives(snippet: &str) -> Vec<&str> {
    let (mut names, mut rest, mut is_first_word) = (Vec::new(), snippet.trim_start(), true);
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            ';' | '{' | '}' => {
                is_first_word = true;
                1
            }
            _ => {
                let word = &rest[..word_length(rest, first)];
                names.extend(std::mem::take(&mut is_first_word).then_some(word));
                word.len()
            }
        };
        rest = rest[length..].trim_start();
    }
    names
}

/// Returns the length of the word or quoted string at the start of `text`, whose first character is `first`.
fn word_length(text: &str, first: char) -> usize {
    let (is_quoted, mut is_escaped) = (matches!(first, '"' | '\''), first == '\\');
    for (index, character) in text.char_indices().skip(1) {
        match character {
            _ if std::mem::take(&mut is_escaped) => {}
            '\\' => is_escaped = true,
            _ if is_quoted && character == first => return index + 1,
            _ if !is_quoted && (character.is_whitespace() || matches!(character, ';' | '{')) => return index,
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_annotations_that_can_deny_a_request_restrict_access() {
        for (name, value, expected) in [
            ("whitelist-source-range", "192.0.2.0/24", true),
            ("allowlist-source-range", "192.0.2.0/24", true),
            ("denylist-source-range", "192.0.2.0/24", true),
            ("whitelist-source-range", " ", false),
            ("auth-type", "basic", true),
            ("auth-url", "http://login/", true),
            ("auth-tls-secret", "ns/ca", true),
            ("auth-tls-verify-client", "off", false),
            ("enable-modsecurity", "true", true),
            ("enable-modsecurity", "false", false),
            ("router.middlewares", "ns-auth@kubernetescrd", true),
            ("server-snippet", "location /admin { return 403; }", true),
            ("configuration-snippet", "add_header A it's; deny all; add_header B it's;", true),
            ("configuration-snippet", "expires 1h; # it's\ndeny all;", true),
            ("configuration-snippet", "# deny all;\nmore_set_headers \"CSP: a 'b'; c \\\" d; é\";\nexpires 1h;", false),
            ("server-snippet", "server_tokens off; proxy_hide_header X-Powered-By;", false),
            ("force-ssl-redirect", "true", false),
        ] {
            assert_eq!(restricts_access(name, value), expected, "{name}: {value}");
        }
    }
}
