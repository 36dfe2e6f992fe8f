//! ImagePolicyWebhook: a webhook decides which images may run. Disabled by default; needs a configuration.

use crate::json_fields::{list, text};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_api::external::{ExpiringCache, HttpClient};
use kybern_json::{Map, Value, json};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Only pod annotations whose key contains this domain are sent to the webhook.
const ANNOTATION_DOMAIN: &str = ".image-policy.k8s.io/";
/// Prefix of the webhook's audit annotations.
const AUDIT_PREFIX: &str = "imagepolicywebhook.image-policy.k8s.io/";
/// Maximum time for which responses are cached, in seconds.
const MAX_TTL_SECONDS: i64 = 30 * 60;

/// The settings for calling the image policy webhook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImagePolicySettings {
    /// Path of the kubeconfig with the webhook's address and credentials.
    pub kubeconfig: PathBuf,
    /// Delay before a failed request is retried.
    pub retry_backoff: Duration,
    /// Cache lifetime of a response that allows the images.
    allow_ttl_seconds: i64,
    /// Cache lifetime of a response that denies the images.
    deny_ttl_seconds: i64,
    /// True if images are allowed when the webhook call fails.
    default_allow: bool,
}

/// Parses the plugin's configuration into the webhook's settings.
///
/// # Errors
/// The path of the invalid field and the reason.
pub fn parse_image_policy_settings(configuration: &Value) -> Result<ImagePolicySettings, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Configuration {
        image_policy: RawSettings,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct RawSettings {
        kube_config_file: PathBuf,
        #[serde(rename = "allowTTL", default)]
        allow_ttl: i64,
        #[serde(rename = "denyTTL", default)]
        deny_ttl: i64,
        #[serde(default)]
        retry_backoff: i64,
        #[serde(default)]
        default_allow: bool,
    }
    let Configuration { image_policy: raw } = Configuration::deserialize(configuration).map_err(|e| e.to_string())?;
    // 0 selects Kubernetes' default. For the two TTLs, -1 disables caching.
    let value_or_default = |field: &str, value: i64, default: i64, max: i64| match value {
        -1 if field != "retryBackoff" => Ok(0),
        0 => Ok(default),
        n if (1..=max).contains(&n) => Ok(n),
        n => Err(format!("imagePolicy.{field}: {n} must be between 1 and {max}")),
    };
    let retry_backoff = value_or_default("retryBackoff", raw.retry_backoff, 500, 5 * 60 * 1000)?;
    Ok(ImagePolicySettings {
        kubeconfig: raw.kube_config_file,
        retry_backoff: Duration::from_millis(retry_backoff.unsigned_abs()),
        allow_ttl_seconds: value_or_default("allowTTL", raw.allow_ttl, 300, MAX_TTL_SECONDS)?,
        deny_ttl_seconds: value_or_default("denyTTL", raw.deny_ttl, 30, MAX_TTL_SECONDS)?,
        default_allow: raw.default_allow,
    })
}

/// The webhook and its cached responses.
#[derive(Clone)]
pub struct ImagePolicy(Arc<Webhook>);

struct Webhook {
    settings: ImagePolicySettings,
    url: String,
    client: Arc<dyn HttpClient>,
    responses: ExpiringCache<ReviewStatus>,
}

/// The webhook's decision, or the configured default decision if the call failed.
#[derive(Debug, Clone, Default)]
struct ReviewStatus {
    allowed: bool,
    reason: String,
    annotations: BTreeMap<String, String>,
}

impl std::fmt::Debug for ImagePolicy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ImagePolicy")
            .field("settings", &self.0.settings)
            .field("url", &self.0.url)
            .finish_non_exhaustive()
    }
}

impl ImagePolicy {
    /// Creates a policy that calls the webhook at `url`.
    pub fn new(settings: ImagePolicySettings, url: &str, client: Arc<dyn HttpClient>) -> Self {
        Self(Arc::new(Webhook { settings, url: url.to_owned(), client, responses: ExpiringCache::default() }))
    }
}

impl Webhook {
    async fn review_and_cache(&self, spec: &[u8], now: i64) {
        let (status, ttl_seconds) = match self.send_review(spec).await {
            Ok(status) => {
                let ttl_seconds =
                    if status.allowed { self.settings.allow_ttl_seconds } else { self.settings.deny_ttl_seconds };
                (status, ttl_seconds)
            }
            Err(error) => {
                tracing::warn!(
                    url = self.url,
                    error,
                    allowed = self.settings.default_allow,
                    "cannot call the image policy webhook"
                );
                let annotations =
                    if self.settings.default_allow { vec![("failed-open".into(), "true".into())] } else { Vec::new() };
                let reason = "cannot call the webhook".to_owned();
                // With a TTL of 0, the default decision is only used for the current request.
                (
                    ReviewStatus {
                        allowed: self.settings.default_allow,
                        reason,
                        annotations: annotations.into_iter().collect(),
                    },
                    0,
                )
            }
        };
        self.responses.insert(spec, status, now, ttl_seconds);
    }

    async fn send_review(&self, spec: &[u8]) -> Result<ReviewStatus, String> {
        #[derive(Deserialize)]
        struct Review {
            status: RawStatus,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct RawStatus {
            allowed: bool,
            #[serde(default)]
            reason: String,
            #[serde(default)]
            audit_annotations: Option<BTreeMap<String, String>>,
        }
        let body_prefix = br#"{"apiVersion":"imagepolicy.k8s.io/v1alpha1","kind":"ImageReview","metadata":{},"spec":"#;
        let response = self.client.post(&self.url, [&body_prefix[..], spec, b"}"].concat()).await?;
        let review: Review =
            kybern_json::from_slice(&response).map_err(|e| format!("the response is not an ImageReview: {e}"))?;
        let RawStatus { allowed, reason, audit_annotations } = review.status;
        Ok(ReviewStatus { allowed, reason, annotations: audit_annotations.unwrap_or_default() })
    }
}

/// The ImagePolicyWebhook plugin.
#[derive(Debug)]
pub(crate) struct ImagePolicyWebhook(pub(crate) Option<ImagePolicy>);

impl Plugin for ImagePolicyWebhook {
    fn name(&self) -> &'static str {
        "ImagePolicyWebhook"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let applies = req.is_for("", "pods")
            && ["", "ephemeralcontainers"].contains(&req.subresource)
            && matches!(req.operation, Operation::Create | Operation::Update);
        let (Some(pod), Some(ImagePolicy(webhook))) = (obj.filter(|_| applies), &self.0) else { return Ok(()) };
        let spec = review_spec(req, pod);
        let now = ctx.now.as_second();
        let Some(status) = webhook.responses.get(&spec, now) else {
            let webhook = webhook.clone();
            (ctx.call_external)(Box::pin(async move { webhook.review_and_cache(&spec, now).await }));
            return Err(req.forbidden("the image policy webhook has not been called yet"));
        };
        for (key, value) in status.annotations {
            (ctx.add_annotation)(format!("{AUDIT_PREFIX}{key}"), value);
        }
        match (status.allowed, status.reason.as_str()) {
            (true, _) => Ok(()),
            (false, "") => Err(req.forbidden("one or more images rejected by webhook backend")),
            (false, reason) => {
                Err(req.forbidden(&format!("image policy webhook backend denied one or more images: {reason}")))
            }
        }
    }
}

/// Returns the spec of an ImageReview as JSON.
fn review_spec(req: &Request<'_>, pod: &Value) -> Vec<u8> {
    let pointers: &[&str] = match req.subresource {
        "" => &["/spec/containers", "/spec/initContainers"],
        _ => &["/spec/ephemeralContainers"],
    };
    let images = pointers.iter().flat_map(|pointer| list(pod, pointer)).map(|c| json!({ "image": text(c, "/image") }));
    let mut spec = json!({ "containers": images.collect::<Vec<_>>(), "namespace": req.namespace });
    let annotations = pod.pointer("/metadata/annotations").and_then(Value::as_object).into_iter().flatten();
    let policy_annotations: Map =
        annotations.filter(|(key, _)| key.contains(ANNOTATION_DOMAIN)).map(|(k, v)| (k.clone(), v.clone())).collect();
    if !policy_annotations.is_empty() {
        spec["annotations"] = policy_annotations.into();
    }
    spec.to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_parsed_from_the_kubernetes_configuration_format() {
        let parse = |overrides: Value| {
            let mut settings = json!({"kubeConfigFile": "/hook"});
            settings.as_object_mut().expect("an object").extend(overrides.as_object().expect("an object").clone());
            parse_image_policy_settings(&json!({"imagePolicy": settings}))
        };
        let defaults = parse(json!({})).expect("valid settings");
        assert_eq!(
            (defaults.allow_ttl_seconds, defaults.deny_ttl_seconds, defaults.retry_backoff, defaults.default_allow),
            (300, 30, Duration::from_millis(500), false)
        );
        let custom = json!({"allowTTL": 50, "denyTTL": -1, "retryBackoff": 20, "defaultAllow": true});
        let custom = parse(custom).expect("valid settings");
        assert_eq!(
            (custom.allow_ttl_seconds, custom.deny_ttl_seconds, custom.retry_backoff, custom.default_allow),
            (50, 0, Duration::from_millis(20), true)
        );
        for (overrides, field) in [
            (json!({"allowTTL": 1801}), "allowTTL"),
            (json!({"denyTTL": -2}), "denyTTL"),
            (json!({"retryBackoff": -1}), "retryBackoff"),
            (json!({"other": 1}), "other"),
        ] {
            assert!(parse(overrides).expect_err("invalid settings").contains(field));
        }
        assert!(parse_image_policy_settings(&json!({})).is_err());
    }
}
