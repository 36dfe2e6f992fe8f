//! The options for a connect request (PodExecOptions and the like), which admission receives as an object.

use super::portforward;
use crate::request::authorized::AuthorizedRequest;
use crate::request::query::Query;
use kybern_api::error::Status;
use kybern_api::tree;
use kybern_json::{Map, Value};

const STREAM_FLAGS: [&str; 4] = ["stdin", "stdout", "stderr", "tty"];

/// Builds the options from the query parameters. As in Kubernetes' Go types, false and empty values are omitted.
///
/// # Errors
/// 400 for an invalid port.
pub(super) fn read(auth: &AuthorizedRequest) -> Result<Value, Status> {
    let (query, mut options) = (&auth.query, Map::new());
    match auth.attributes.subresource.as_str() {
        subresource @ ("exec" | "attach") => {
            let streams = STREAM_FLAGS.into_iter().filter(|stream| query.flag(stream));
            options.extend(streams.map(|stream| (stream.to_owned(), true.into())));
            options.extend(query.get("container").map(|name| ("container".to_owned(), name.into())));
            if subresource == "exec" {
                options.insert("command".into(), query.values("command").collect());
            }
        }
        "portforward" => {
            let ports = portforward::requested_ports(query)?;
            if !ports.is_empty() {
                options.insert("ports".into(), ports.into());
            }
        }
        _ if auth.subpath.is_empty() => {}
        _ => drop(options.insert("path".into(), auth.subpath.as_str().into())),
    }
    Ok(options.into())
}

/// Converts the options back into query parameters.
pub(super) fn to_query(options: &Value) -> Query {
    let to_text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut pairs = Vec::new();
    for (key, value) in options.as_object().into_iter().flatten() {
        match value {
            Value::Null => {}
            Value::Array(values) => pairs.extend(values.iter().map(|value| (key.clone(), to_text(value)))),
            value => pairs.push((key.clone(), to_text(value))),
        }
    }
    Query::from_pairs(pairs)
}

/// Returns the path to proxy to, after any changes by admission. Preserves a trailing slash in the client's path.
pub(super) fn proxied_path(options: &Value, client_path: &str) -> String {
    let mut path = tree::text(options, "path").to_owned();
    if !path.is_empty() && !path.starts_with('/') {
        path.insert(0, '/');
    }
    if client_path.ends_with('/') && !path.ends_with('/') {
        path.push('/');
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_json::json;

    #[test]
    fn options_are_converted_to_query_parameters() {
        let options = json!({"command": ["ls", "-l"], "stdin": true, "container": "c", "ports": [80], "tty": null});
        let query = to_query(&options);
        assert_eq!(query.values("command").collect::<Vec<_>>(), ["ls", "-l"]);
        assert!(query.flag("stdin") && !query.flag("tty"));
        assert_eq!((query.get("container"), query.get("ports")), (Some("c"), Some("80")));
    }

    #[test]
    fn proxied_path_comes_from_the_options() {
        let cases = [("/a", "/a", "/a"), ("/a/", "/b", "/b/"), ("/a", "", ""), ("/a/", "", "/"), ("", "b", "/b")];
        for (client_path, path, expected) in cases {
            assert_eq!(proxied_path(&json!({"path": path}), client_path), expected, "{client_path:?} {path:?}");
        }
        assert_eq!(proxied_path(&json!({}), ""), "");
    }
}
