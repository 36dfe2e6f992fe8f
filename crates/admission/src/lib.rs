//! Admission control: plugins that run in Kubernetes' order between authorization and the store.
//!
//! This crate depends on neither HTTP nor the store. It reads objects through [`kybern_api::environment::Lister`].
//!
//! Entry points: [`Chain::new`], [`Chain::mutate`], [`Chain::validate`].
//!
//! Invariants: mutation is idempotent, so it can run again after a webhook has changed the object. Validation
//! does not rely on mutation. Plugins receive the object as it will be stored.

mod chain;
mod paths;
mod plugin;
mod plugins;
mod view_cache;

pub use chain::{Chain, ChainOptions, Error};
pub use plugin::{AdmissionContext, Operation, Plugin, Request};
pub use plugins::event_rate_limit::{EventLimit, event_limits};
pub use plugins::image_policy::{ImagePolicy, ImagePolicySettings, image_policy};
pub use plugins::pod_security::{PodSecuritySettings, pod_security};
