//! Writes admitted objects to the store, with the rules that all kinds share.

pub(crate) mod allocator;
pub(crate) mod bootstrap;
mod certificate_requests;
mod claim_status_access;
pub(crate) mod commit;
mod consistent_read;
mod conversion;
pub(crate) mod custom_resources;
pub(crate) mod custom_storage;
mod delete;
pub mod encryption;
pub(crate) mod field_ownership;
mod flow_control_defaults;
mod gated_fields;
mod gateway_definitions;
pub mod keys;
pub mod kinds;
pub(crate) mod kubernetes_service;
pub(crate) mod metadata;
mod names;
mod parameter_access;
mod proposals;
pub(crate) mod quota;
pub(crate) mod quota_cache;
pub(crate) mod ranges;
pub(crate) mod repair;
pub(crate) mod scale;
pub(crate) mod schemas;
mod system_objects;
mod unsafe_delete;
mod volume_moves;
pub(crate) mod writable_fields;
mod write_admission;
pub(crate) mod writer;

pub use allocator::imported_allocations;
pub use volume_moves::volume_manager_user;
