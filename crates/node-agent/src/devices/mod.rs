//! Devices of the node, such as GPUs: device plugins, dynamic resource allocation, and the pod-resources API, which
//! shows monitoring agents the devices of each container.
//!
//! [`manager::DeviceManager`] allocates the devices of plugins to containers when a pod is admitted.
//! [`dra::ClaimManager`] prepares the devices that the scheduler has allocated to claims. Both save their state, so
//! that allocations survive a restart of the agent.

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
