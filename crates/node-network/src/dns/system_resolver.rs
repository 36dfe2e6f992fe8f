//! Finds the DNS servers that the machine itself uses.

use super::forward::Upstream;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The files that list DNS servers. With systemd-resolved, the first file only has the resolver's loopback address, and
/// the second has the actual servers.
const RESOLV_CONF_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
/// How often the files are re-read. A network may appear or change after the agent has started.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the content of the machine's `resolv.conf`. Prefers a file that names a server outside the machine, because
/// pods cannot use a server on the machine's loopback address.
pub fn resolv_conf() -> String {
    choose_resolv_conf(RESOLV_CONF_FILES.map(|file| std::fs::read_to_string(file).unwrap_or_default()))
}

/// Given the contents of both files, returns whichever names a server outside the machine. If both or neither do,
/// returns `first`.
fn choose_resolv_conf([first, second]: [String; 2]) -> String {
    let has_servers = |text: &str| !Upstream::from_resolv_conf(text).is_empty();
    if !has_servers(&first) && has_servers(&second) { second } else { first }
}

/// A cache of the machine's DNS servers.
#[derive(Debug, Default)]
pub(super) struct SystemResolver(Mutex<Option<(Instant, Upstream)>>);

impl SystemResolver {
    /// Returns the current servers.
    pub(super) fn servers(&self) -> Upstream {
        let (now, mut cached) = (Instant::now(), self.0.lock());
        if let Some((_, servers)) = cached.as_ref().filter(|(read_at, _)| now - *read_at < REFRESH_INTERVAL) {
            return servers.clone();
        }
        let servers = Upstream::from_resolv_conf(&resolv_conf());
        if servers.is_empty() && cached.as_ref().is_none_or(|(_, previous)| !previous.is_empty()) {
            tracing::warn!(
                files = ?RESOLV_CONF_FILES,
                "cannot resolve names outside the cluster: no DNS server is configured; set --upstream-dns"
            );
        }
        *cached = Some((now, servers.clone()));
        servers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_behind_a_loopback_resolver_are_found() {
        let (stub, external, empty) = ("search a\nnameserver 127.0.0.53\n", "nameserver 192.0.2.1\n", "");
        for (files, expected) in
            [([stub, external], external), ([external, "nameserver 192.0.2.2\n"], external), ([stub, empty], stub)]
        {
            assert_eq!(choose_resolv_conf(files.map(str::to_owned)), expected, "{files:?}");
        }
    }
}
