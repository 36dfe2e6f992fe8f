//! The node's devices, such as GPUs. Covers device plugins, Dynamic Resource Allocation (DRA), and the pod-resources
//! API, which tells monitoring agents which devices each container has.
//!
//! [`manager::DeviceManager`] allocates devices from device plugins to containers when a pod is admitted.
//! [`dra::ClaimManager`] prepares the devices that the scheduler has allocated to ResourceClaims. Both save their
//! state, so that allocations survive a restart of the agent.

mod authority_rewrite;
pub mod cdi;
pub mod dra;
pub mod edits;
pub mod inventory;
pub mod manager;
pub mod notifier;
mod plugin;
pub mod pod_resources;
pub mod registration;
pub mod state_file;
#[cfg(test)]
mod tests;
