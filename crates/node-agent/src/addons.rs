//! Checks the software that users add to a node: runtimes and credential providers.

use crate::config::Config;
use crate::error::Result;
use crate::runtime::containerd_config;

/// Checks the files that a node's add-on settings refer to. Changes nothing.
///
/// # Errors
/// When a file would keep the agent from starting.
pub fn check(config: &Config) -> Result<()> {
    if config.runtime_endpoint.is_none() {
        containerd_config::check(&config.paths(), &config.addons.containerd)?;
    }
    config.addons.load_credential_providers().map(drop)
}
