//! Settings for the CPU, memory and topology managers.

use super::parse_pairs;
use crate::cli::AgentArgs;
use crate::defaults;
use anyhow::{Result, anyhow};
use kybern_node_agent::resource_managers::settings::{ResourceManagerFlags, ResourceManagerSettings};

/// Parses the flags that configure these managers.
pub(super) fn resolve(args: &AgentArgs) -> Result<ResourceManagerSettings> {
    let options = |flag: &str, values: &[String]| parse_pairs(flag, "option=value", values);
    let or_default = |value: Option<&str>, default: &str| Some(value.unwrap_or(default).to_owned());
    let flags = ResourceManagerFlags {
        cpu_manager_policy: or_default(args.cpu_manager_policy.as_deref(), defaults::CPU_MANAGER_POLICY),
        cpu_manager_policy_options: options("cpu-manager-policy-options", &args.cpu_manager_policy_options)?,
        reserved_cpus: args.reserved_cpus.clone(),
        memory_manager_policy: or_default(args.memory_manager_policy.as_deref(), defaults::MEMORY_MANAGER_POLICY),
        reserved_memory: args.reserved_memory.clone(),
        topology_manager_policy: or_default(args.topology_manager_policy.as_deref(), defaults::TOPOLOGY_MANAGER_POLICY),
        topology_manager_scope: or_default(args.topology_manager_scope.as_deref(), defaults::TOPOLOGY_MANAGER_SCOPE),
        topology_manager_policy_options: options(
            "topology-manager-policy-options",
            &args.topology_manager_policy_options,
        )?,
    };
    ResourceManagerSettings::parse(&flags).map_err(|e| anyhow!(e))
}
