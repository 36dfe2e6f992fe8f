//! Selects the requests that go to a canary Ingress: by header, then by cookie, then by weight.

use crate::target::{Sampler, Target};
use crate::{headers, session};
use http::HeaderMap;
use kybern_api::ingress::{PathRegex, Settings};
use std::sync::Arc;

/// Longer header values do not match a pattern, which bounds the time for the search.
const MAX_PATTERN_INPUT: usize = 4096;

/// The alternative to a target.
#[derive(Debug)]
pub(crate) struct CanaryTarget {
    pub(crate) target: Target,
    /// The settings of the canary Ingress. The target has those of the main Ingress.
    pub(crate) settings: Arc<Settings>,
    pub(crate) header_pattern: Option<Arc<PathRegex>>,
    pub(crate) sampler: Sampler,
}

/// Returns `main` or its canary.
pub(crate) fn select<'a>(main: &'a Target, headers: &HeaderMap) -> &'a Target {
    main.canary.get().filter(|canary| canary.takes(main, headers)).map_or(main, |canary| &canary.target)
}

impl CanaryTarget {
    fn takes(&self, main: &Target, headers: &HeaderMap) -> bool {
        let rule = &self.settings.canary;
        let keyword = |value: &str| matches!(value, "always" | "never").then(|| value == "always");
        let by_header = || {
            let value = headers.get(rule.header.as_ref()?)?.to_str().ok()?;
            match (&rule.header_value, &self.header_pattern) {
                (Some(expected), _) => (value == expected).then_some(true),
                (None, Some(pattern)) => (value.len() <= MAX_PATTERN_INPUT && pattern.is_match(value)).then_some(true),
                (None, None) => keyword(value),
            }
        };
        let by_cookie = || keyword(headers::cookie(headers, rule.cookie.as_ref()?)?);
        let has_session =
            |target: &Target| session::endpoint_index(target, &target.backend.endpoints(), headers).is_some();
        let by_weight = || self.sampler.next_below(rule.total_weight.unwrap_or(100)) < rule.weight;
        !self.target.backend.endpoints().is_empty()
            && by_header()
                .or_else(by_cookie)
                .unwrap_or_else(|| has_session(&self.target) || (!has_session(main) && by_weight()))
    }
}
