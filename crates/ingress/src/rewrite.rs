//! Rewrites request paths.

use crate::path::escape;
use kybern_api::ingress::PathRegex;

/// Returns the path for the backend. In `template`, `$1` to `$9` stand for the groups that `path_regex` captures from
/// `path`.
pub(crate) fn rewrite_path(template: &str, path_regex: Option<&PathRegex>, path: &str) -> String {
    let captures = path_regex.map(|regex| regex.captures(path)).unwrap_or_default();
    let mut out = String::with_capacity(template.len() + path.len());
    let mut rest = template;
    while let Some((text, after)) = rest.split_once('$') {
        out.push_str(text);
        match after.as_bytes().first() {
            Some(digit @ b'1'..=b'9') => {
                out.push_str(&escape(captures[usize::from(digit - b'0')]));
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

    #[test]
    fn captures_are_substituted_into_the_target() {
        let path_regex = PathRegex::compile("/app(/|$)(.*)").expect("expression");
        let rewrite = |target: &str, path: &str| rewrite_path(target, Some(&path_regex), path);
        assert_eq!(rewrite("/$2", "/app/a/b"), "/a/b");
        assert_eq!(rewrite("/$2", "/app"), "/");
        assert_eq!(rewrite("/x/$2/$1$$", "/app/a"), "/x/a//$$");
        assert_eq!(rewrite("$2", "/app/a"), "/a");
        assert_eq!(rewrite("/$9", "/app/a"), "/");
        assert_eq!(rewrite("/$2", "/app/a b?c"), "/a%20b%3Fc", "a query separator in the path is escaped");
        assert_eq!(rewrite_path("/", None, "/anything"), "/");
    }
}
