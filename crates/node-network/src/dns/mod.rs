//! The cluster DNS server that runs on every node. It answers queries for Services and their endpoints directly from
//! the watched objects, and forwards all other queries to the upstream servers.

mod cache;
mod custom;
mod forward;
mod lazy_object;
mod server;
mod system_resolver;
mod zone;

pub use forward::Upstream;
pub use system_resolver::resolv_conf;

pub(crate) use custom::CustomConfig;
pub(crate) use server::{DnsServer, add_loopback_address};
pub(crate) use zone::Zone;
