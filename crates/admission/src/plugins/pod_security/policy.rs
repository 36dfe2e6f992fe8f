//! The Pod Security levels and versions that a namespace's labels select.

use kybern_api::kind::Causes;
use kybern_api::object::Object;
use kybern_api::validate::Field;
use kybern_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;

const LABEL_PREFIX: &str = "pod-security.kubernetes.io/";
/// The modes: reject a pod, add an audit annotation, or warn the client.
const MODES: [&str; 3] = ["enforce", "audit", "warn"];
/// The minor version of Kubernetes that `latest` stands for.
const LATEST_MINOR_VERSION: u32 = kybern_api::release::MINOR_NUMBER;

/// A level of the Pod Security Standards. Each level includes the restrictions of the previous ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Level {
    /// No restrictions.
    #[default]
    Privileged,
    /// Prevents known privilege escalations.
    Baseline,
    /// Follows current hardening best practices.
    Restricted,
}

impl Level {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "privileged" => Some(Self::Privileged),
            "baseline" => Some(Self::Baseline),
            "restricted" => Some(Self::Restricted),
            _ => None,
        }
    }
    fn as_str(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }
}

/// A Pod Security level, together with the Kubernetes version whose definition of that level applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Standard {
    pub(super) level: Level,
    /// The minor version, or `None` for the latest.
    version: Option<u32>,
}

impl Standard {
    /// Returns the minor version whose checks apply.
    pub(super) fn minor_version(&self) -> u32 {
        self.version.unwrap_or(LATEST_MINOR_VERSION)
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            Some(minor) => write!(f, "{}:v1.{minor}", self.level.as_str()),
            None => write!(f, "{}:latest", self.level.as_str()),
        }
    }
}

/// The standard that applies to a namespace in each mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Policy {
    pub(super) enforce: Standard,
    pub(super) audit: Standard,
    pub(super) warn: Standard,
}

impl Policy {
    /// Returns the policy that a stored namespace's labels select.
    pub(super) fn for_namespace(namespace: &Object, defaults: &Self) -> Self {
        let mut policy_labels =
            namespace.metadata.labels.iter().filter(|(key, _)| key.starts_with(LABEL_PREFIX)).peekable();
        if policy_labels.peek().is_none() {
            return *defaults;
        }
        let labels = policy_labels.map(|(key, value)| (key.to_string(), value.as_str().into())).collect();
        Self::from_labels(Some(&Value::Object(labels)), defaults)
    }

    /// Returns the policy that a namespace's labels select, using `defaults` where a label is missing. An invalid level
    /// counts as restricted for `enforce`, and as privileged for `audit` and `warn`.
    pub(super) fn from_labels(labels: Option<&Value>, defaults: &Self) -> Self {
        let mut policy = Self {
            enforce: standard_for_mode(labels, "enforce", Level::Restricted, defaults.enforce),
            audit: standard_for_mode(labels, "audit", Level::Privileged, defaults.audit),
            warn: standard_for_mode(labels, "warn", Level::Privileged, defaults.warn),
        };
        // Without a `warn` label, `warn` is raised to the `enforce` level, so that clients that create workloads are
        // warned if the pods would be rejected.
        let enforce_level = label(labels, "enforce").and_then(Level::parse);
        if label(labels, "warn").is_none() && enforce_level.is_some_and(|level| level > policy.warn.level) {
            policy.warn.level = policy.enforce.level;
            if label(labels, "warn-version").is_none() {
                policy.warn.version = policy.enforce.version;
            }
        }
        policy
    }

    /// Returns the default policy from the configuration's `defaults` map, whose keys are the label keys without
    /// `LABEL_PREFIX`.
    pub(super) fn from_defaults(defaults: &BTreeMap<String, String>) -> Result<Self, String> {
        let privileged_labels = MODES.map(|mode| (format!("{LABEL_PREFIX}{mode}"), Level::default().as_str().into()));
        let mut labels = Map::from_iter(privileged_labels);
        for (key, text) in defaults {
            let (mode, is_valid) = match key.strip_suffix("-version") {
                Some(mode) => (mode, parse_version(text).is_ok()),
                None => (key.as_str(), Level::parse(text).is_some()),
            };
            if !MODES.contains(&mode) {
                return Err(format!("{key}: unknown field"));
            }
            if !is_valid {
                return Err(format!(
                    "{key}: {text}: a level must be privileged, baseline or restricted, \
                     and a version must be latest or v1.x"
                ));
            }
            labels.insert(format!("{LABEL_PREFIX}{key}"), text.as_str().into());
        }
        Ok(Self::from_labels(Some(&Value::Object(labels)), &Self::default()))
    }

    /// Formats the standards that these labels select, in the same way as Kubernetes. Returns an empty string if there
    /// are none.
    pub(super) fn describe(&self, labels: Option<&Value>) -> String {
        let standards = [self.enforce, self.audit, self.warn];
        let is_labeled = |mode: &str| [mode, &format!("{mode}-version")].iter().any(|m| label(labels, m).is_some());
        let selected_standards =
            MODES.iter().zip(standards).filter(|(mode, s)| s.level != Level::Privileged && is_labeled(mode));
        selected_standards.map(|(mode, standard)| format!("{mode}={standard}")).collect::<Vec<_>>().join(", ")
    }
}

fn standard_for_mode(labels: Option<&Value>, mode: &str, if_invalid: Level, default: Standard) -> Standard {
    let level = label(labels, mode).map_or(default.level, |text| Level::parse(text).unwrap_or(if_invalid));
    let version =
        label(labels, &format!("{mode}-version")).map_or(default.version, |text| parse_version(text).ok().flatten());
    Standard { level, version }
}

fn label<'a>(labels: Option<&'a Value>, key_suffix: &str) -> Option<&'a str> {
    labels?.get(format!("{LABEL_PREFIX}{key_suffix}"))?.as_str()
}

/// Parses a version such as `v1.30` and returns its minor version, or `None` for `latest`.
fn parse_version(text: &str) -> Result<Option<u32>, ()> {
    if text == "latest" {
        return Ok(None);
    }
    let minor = text.strip_prefix("v1.").ok_or(())?;
    let is_canonical = minor == "0" || !minor.starts_with('0') && minor.bytes().all(|b| b.is_ascii_digit());
    if is_canonical { minor.parse().map(Some).map_err(|_| ()) } else { Err(()) }
}

/// Returns the errors in a namespace's labels.
pub(super) fn validate_labels(namespace: &Field<'_, '_>) -> Causes {
    let (metadata, mut causes) = (namespace.field("metadata"), Causes::new());
    let labels = metadata.field("labels");
    for mode in MODES {
        let (level_key, version_key) = (format!("{LABEL_PREFIX}{mode}"), format!("{LABEL_PREFIX}{mode}-version"));
        let (level_label, version_label) = (labels.entry(&level_key), labels.entry(&version_key));
        if level_label.is_present() && Level::parse(level_label.text()).is_none() {
            level_label.invalid("must be one of privileged, baseline, restricted", &mut causes);
        }
        if version_label.is_present() && parse_version(version_label.text()).is_err() {
            version_label.invalid("must be \"latest\" or \"v1.x\"", &mut causes);
        }
    }
    causes
}
