//! Authenticates anonymous requests, which are only allowed for health checks.

use crate::authenticator::{AuthOutcome, Authenticator, Credentials};
use kybern_api::attributes::UserInfo;
use kybern_api::environment::Lister;
use std::sync::Arc;

/// Paths that need no credentials. The same applies to all paths below them.
pub const HEALTH_PATHS: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// Returns true for [`HEALTH_PATHS`] and paths below them.
pub fn is_health_path(path: &str) -> bool {
    let is_under = |root: &&str| path.strip_prefix(*root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    // A path with `..` or `%` could resolve to a different path after decoding or normalisation.
    HEALTH_PATHS.iter().any(is_under) && !path.contains("..") && !path.contains('%')
}

/// Authenticates requests for [`HEALTH_PATHS`] as anonymous. Has no opinion on other requests.
#[derive(Debug, Default, Clone, Copy)]
pub struct AnonymousAuthenticator;

impl Authenticator for AnonymousAuthenticator {
    fn authenticate(&self, credentials: &Credentials<'_>, _objects: &dyn Lister) -> AuthOutcome {
        if !is_health_path(credentials.path) {
            return AuthOutcome::NoOpinion;
        }
        AuthOutcome::Authenticated(Arc::new(UserInfo {
            name: "system:anonymous".into(),
            groups: vec!["system:unauthenticated".into()],
            ..UserInfo::default()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::NoObjects;

    #[test]
    fn only_health_paths_allow_anonymous_requests() {
        for (path, allowed) in [
            ("/healthz", true),
            ("/livez/ping", true),
            ("/readyz/", true),
            ("/healthzz", false),
            ("/healthz/../api", false),
            ("/healthz/%2e%2e/api", false),
            ("/version", false),
            ("/api", false),
            ("", false),
        ] {
            let credentials = Credentials { path, ..Credentials::default() };
            let outcome = AnonymousAuthenticator.authenticate(&credentials, &NoObjects);
            assert_eq!(matches!(outcome, AuthOutcome::Authenticated(_)), allowed, "{path}");
        }
    }
}
