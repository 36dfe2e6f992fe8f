//! Rewrites request paths.

use crate::path::escape;
use regex::Regex;

/// Returns the path for the backend. In `template`, `$1` to `$9` stand for the groups that `path_regex` captures from
/// `path`.
pub(crate) fn rewrite_path(template: &str, path_regex: Option<&Regex>, path: &str) -> String {
    let captures = path_regex.and_then(|regex| regex.captures(path));
    let mut out = String::with_capacity(template.len() + path.len());
    let mut rest = template;
    while let Some((text, after)) = rest.split_once('$') {
        out.push_str(text);
        match after.as_bytes().first() {
            Some(digit @ b'1'..=b'9') => {
                let captured = captures.as_ref().and_then(|c| c.get(usize::from(digit - b'0')));
                out.push_str(&captured.map(|m| escape(m.as_str())).unwrap_or_default());
                rest = &after[1..];
            }
            _ => {
                out.push('$');
                rest = after;
            }
        }
    }
    out.push_str(rest);
    if !out.starts_with('/') {
        out.insert(0, '/');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_api::ingress::{Path, PathType};

    const WITH_REWRITE: bool = true;
    const WITHOUT_REWRITE: bool = false;

    fn path(text: &str) -> Path {
        Path { path_type: PathType::ImplementationSpecific, path: text.into(), backend: None }
    }

    #[test]
    fn captures_are_substituted_into_the_target() {
        let path_regex = path("/app(/|$)(.*)").compile_regex(WITH_REWRITE).expect("expression");
        let rewrite = |target: &str, path: &str| rewrite_path(target, path_regex.as_ref(), path);
        assert_eq!(rewrite("/$2", "/app/a/b"), "/a/b");
        assert_eq!(rewrite("/$2", "/app"), "/");
        assert_eq!(rewrite("/x/$2/$1$$", "/app/a"), "/x/a//$$");
        assert_eq!(rewrite("$2", "/app/a"), "/a");
        assert_eq!(rewrite("/$9", "/app/a"), "/");
        assert_eq!(rewrite("/$2", "/app/a b?c"), "/a%20b%3Fc", "a query separator in the path is escaped");
        assert_eq!(rewrite_path("/", None, "/anything"), "/");
    }

    #[test]
    fn path_is_a_regex_only_with_a_rewrite_target_and_special_characters() {
        assert!(path("/a(.*)").compile_regex(WITHOUT_REWRITE).expect("none").is_none());
        assert!(path("/a.b").compile_regex(WITH_REWRITE).expect("none").is_none());
        assert!(path("/a(.*").compile_regex(WITH_REWRITE).is_err());
        assert!(path("/(a{1000}){1000}").compile_regex(WITH_REWRITE).is_err(), "too large");
    }
}
