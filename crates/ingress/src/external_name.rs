//! Looks up the addresses of a backend outside the cluster with the node's resolver.

use crate::backend::EndpointFilter;
use smol_str::SmolStr;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, timeout};

/// Cache lifetime of resolved addresses. The system's resolver does not tell their TTL.
const CACHE_TIME: Duration = Duration::from_secs(30);
/// Timeout for a DNS lookup, and the cache lifetime of a failed one.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Each lookup blocks a thread.
static LOOKUP_PERMITS: Semaphore = Semaphore::const_new(16);

/// A host and port that the administrator allows.
#[derive(Debug)]
pub struct ExternalName {
    host: SmolStr,
    port: u16,
    filter: EndpointFilter,
    /// The addresses, and the time at which they expire.
    cached: Arc<Mutex<(Vec<SocketAddr>, Instant)>>,
}

impl ExternalName {
    pub(crate) fn new(host: SmolStr, port: u16, filter: EndpointFilter) -> Arc<Self> {
        Arc::new(Self { host, port, filter, cached: Arc::new(Mutex::new((Vec::new(), Instant::now()))) })
    }

    /// Returns the addresses that are valid endpoints. After a failed lookup, these are the previous ones.
    pub(crate) async fn addresses(&self) -> Vec<SocketAddr> {
        let lookup = async {
            let mut cached = self.cached.clone().lock_owned().await;
            if Instant::now() < cached.1 {
                return cached.0.clone();
            }
            let (host, port, filter) = (self.host.to_string(), self.port, self.filter);
            // The task keeps the lock even if the request gives up, so a name has one lookup at a time.
            let task = tokio::spawn(async move {
                let _permit = LOOKUP_PERMITS.acquire().await;
                match tokio::net::lookup_host((host, port)).await {
                    Ok(found) => *cached = (found.filter(|a| filter(&a.ip())).collect(), Instant::now() + CACHE_TIME),
                    Err(_) => cached.1 = Instant::now() + LOOKUP_TIMEOUT,
                }
                // Many nodes have no IPv6 route, and some have no IPv4 route.
                let uses_ipv4 = cached.0.iter().all(SocketAddr::is_ipv4) || cached.0.iter().any(has_ipv4_route);
                cached.0.retain(|address| address.is_ipv4() == uses_ipv4);
                cached.0.clone()
            });
            task.await.unwrap_or_default()
        };
        timeout(LOOKUP_TIMEOUT, lookup).await.unwrap_or_default()
    }
}

/// Returns true for an IPv4 address to which the node has a route. No packet is sent.
fn has_ipv4_route(address: &SocketAddr) -> bool {
    address.is_ipv4() && std::net::UdpSocket::bind("0.0.0.0:0").and_then(|socket| socket.connect(address)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_cannot_lead_to_the_node_itself() {
        let name = ExternalName::new("127.0.0.1".into(), 80, kybern_api::endpoints::is_valid_endpoint_ip);
        assert!(name.addresses().await.is_empty());
    }
}
