//! Parses stub domains and static hosts from a ConfigMap in Corefile syntax. Only a fixed set of plugins is supported.
//!
//! Keys that end in `.server` contain server blocks: each names some zones, and the plugins that handle queries for
//! them. Keys that end in `.override` contain plugins for all other queries.

use super::forward::Upstream;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The stub domains and static hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CustomConfig {
    /// The upstream servers, by zone. The empty string is the root zone, which matches any name.
    stub_domains: BTreeMap<String, Upstream>,
    addresses_by_name: BTreeMap<String, BTreeSet<IpAddr>>,
    names_by_address: BTreeMap<IpAddr, BTreeSet<String>>,
}

/// Plugins that are accepted but ignored, because Kybern's DNS server has the feature built in or does not need it.
const IGNORED_PLUGINS: [&str; 12] = [
    "errors",
    "log",
    "cache",
    "loop",
    "reload",
    "loadbalance",
    "ready",
    "health",
    "prometheus",
    "debug",
    "bufsize",
    "lameduck",
];
/// The options that may appear in a `hosts` block. All are ignored: a query for a name that is not listed is always
/// forwarded.
const HOSTS_OPTIONS: [&str; 4] = ["fallthrough", "ttl", "reload", "no_reverse"];

/// A line of a Corefile, with the nested lines between its braces.
#[derive(Debug, PartialEq, Eq)]
struct Directive<'a> {
    args: Vec<&'a str>,
    block: Vec<Directive<'a>>,
}

impl CustomConfig {
    /// Parses the ConfigMap's data. Invalid parts are skipped, and a message for each is returned.
    pub fn parse(data: &BTreeMap<String, String>) -> (Self, Vec<String>) {
        let (mut config, mut problems) = (Self::default(), Vec::new());
        for (key, text) in data {
            let key_problems = match (parse_directives(text), key.rsplit_once('.')) {
                (Ok(blocks), Some((_, "server"))) => blocks.iter().flat_map(|b| config.apply_server_block(b)).collect(),
                (Ok(directives), Some((_, "override"))) => config.apply_directives(&[String::new()], &directives),
                (Err(e), Some((_, "server" | "override"))) => vec![e],
                _ => vec!["the key must end in .server or .override".to_owned()],
            };
            problems.extend(key_problems.into_iter().map(|problem| format!("{key}: {problem}")));
        }
        (config, problems)
    }

    /// Returns the addresses of a static host. `name` must be in lower case, without a trailing dot.
    pub fn addresses(&self, name: &str) -> Option<&BTreeSet<IpAddr>> {
        self.addresses_by_name.get(name)
    }

    /// Returns the names of the static hosts that have this address.
    pub fn names(&self, address: IpAddr) -> Option<&BTreeSet<String>> {
        self.names_by_address.get(&address)
    }

    /// Returns the upstream servers for the most specific zone that contains `name`.
    pub fn upstream(&self, name: &str) -> Option<&Upstream> {
        let mut zone = name;
        loop {
            if let Some(upstream) = self.stub_domains.get(zone) {
                return Some(upstream);
            }
            zone = match zone.split_once('.') {
                Some((_, rest)) => rest,
                None if zone.is_empty() => return None,
                None => "",
            };
        }
    }

    fn apply_server_block(&mut self, block: &Directive<'_>) -> Vec<String> {
        let zones: Vec<String> = block.args.iter().map(|word| normalize_zone(word)).collect();
        match zones.iter().find(|z| !is_valid_name(z)) {
            Some(invalid) => vec![format!("{invalid} is not a valid zone")],
            None => self.apply_directives(&zones, &block.block),
        }
    }

    fn apply_directives(&mut self, zones: &[String], directives: &[Directive<'_>]) -> Vec<String> {
        let mut problems = Vec::new();
        for directive in directives {
            let result = match directive.args.as_slice() {
                ["forward", from, to @ ..] => self.apply_forward(zones, from, to),
                ["hosts"] => directive.block.iter().try_for_each(|l| self.apply_hosts_entry(&l.args)),
                ["hosts", ..] => Err("hosts from files are not supported".to_owned()),
                [word, ..] if IGNORED_PLUGINS.contains(word) => Ok(()),
                words => Err(format!("{} is not supported", words.join(" "))),
            };
            problems.extend(result.err());
        }
        problems
    }

    fn apply_forward(&mut self, zones: &[String], from: &str, to: &[&str]) -> Result<(), String> {
        let servers = to.iter().map(|t| parse_server(t).ok_or_else(|| format!("{t} is not the address of a server")));
        let servers = servers.collect::<Result<Vec<_>, _>>()?;
        if servers.is_empty() {
            return Err("forward has no server".to_owned());
        }
        let from = normalize_zone(from);
        for zone in zones {
            // If `forward` names a zone other than `.`, that zone is used. It is assumed to lie within the block's
            // zone.
            let domain = if from.is_empty() { zone } else { &from };
            self.stub_domains.insert(domain.clone(), Upstream::new(servers.clone()));
        }
        Ok(())
    }

    fn apply_hosts_entry(&mut self, words: &[&str]) -> Result<(), String> {
        let [first, names @ ..] = words else { return Ok(()) };
        if HOSTS_OPTIONS.contains(first) {
            return Ok(());
        }
        let address: IpAddr = first.parse().map_err(|_| format!("{first} is not an IP address"))?;
        for name in names.iter().map(|n| normalize_zone(n)) {
            if name.is_empty() || !is_valid_name(&name) {
                return Err(format!("{name} is not a host name"));
            }
            self.names_by_address.entry(address).or_default().insert(name.clone());
            self.addresses_by_name.entry(name).or_default().insert(address);
        }
        Ok(())
    }
}

/// Returns a zone's name in lower case, without the scheme, port and trailing dot. The root zone is the empty string.
fn normalize_zone(word: &str) -> String {
    let word = word.strip_prefix("dns://").unwrap_or(word);
    let name = word.rsplit_once(':').map_or(word, |(name, _)| name);
    name.trim_end_matches('.').to_lowercase()
}

fn is_valid_name(text: &str) -> bool {
    let is_label =
        |l: &str| (1..=63).contains(&l.len()) && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
    text.is_empty() || (text.len() <= 253 && text.split('.').all(is_label))
}

fn parse_server(word: &str) -> Option<SocketAddr> {
    let word = word.strip_prefix("dns://").unwrap_or(word);
    let with_default_port = || Some(SocketAddr::new(word.parse().ok()?, 53));
    word.parse().ok().or_else(with_default_port)
}

/// Parses text in Corefile syntax into a tree of directives.
fn parse_directives(text: &str) -> Result<Vec<Directive<'_>>, String> {
    let mut stack: Vec<Directive<'_>> = vec![Directive { args: Vec::new(), block: Vec::new() }];
    for line in text.lines() {
        let line = line.split('#').next().unwrap_or_default();
        let mut words: Vec<&str> = line.split_whitespace().collect();
        match words.last() {
            None => {}
            Some(&"}") if words.len() == 1 && stack.len() > 1 => close_block(&mut stack),
            Some(&"{") => {
                words.pop();
                stack.push(Directive { args: words, block: Vec::new() });
            }
            Some(_) if words.iter().any(|w| w.contains(['{', '}'])) => {
                return Err(
                    "an opening brace must end its line, and a closing brace must be on its own line".to_owned()
                );
            }
            Some(_) => {
                stack.push(Directive { args: words, block: Vec::new() });
                close_block(&mut stack);
            }
        }
    }
    match stack.pop() {
        Some(root) if stack.is_empty() => Ok(root.block),
        _ => Err("a closing brace is missing".to_owned()),
    }
}

/// Pops the innermost directive from the stack and adds it to its parent's block.
fn close_block(stack: &mut Vec<Directive<'_>>) {
    if let Some(directive) = stack.pop()
        && let Some(parent) = stack.last_mut()
    {
        parent.block.push(directive);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_entries(entries: &[(&str, &str)]) -> (CustomConfig, Vec<String>) {
        CustomConfig::parse(&entries.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect())
    }

    fn upstream_for(config: &CustomConfig, name: &str) -> String {
        config.upstream(name).map(|u| format!("{u:?}")).unwrap_or_default()
    }

    #[test]
    fn stub_domains_hosts_and_overrides_are_applied() {
        let (config, problems) = parse_entries(&[
            (
                "corp.server",
                "Corp.Example:53 b.example {\n  errors # note\n  cache 30\n  forward . 192.0.2.1 dns://192.0.2.2:5353\n}\n\
                 deep.corp.example {\n  forward . 192.0.2.3\n}\n",
            ),
            (
                "x.override",
                "hosts {\n  192.0.2.7 A.example b.test.\n  192.0.2.8 a.example\n  2001:db8::8 a.example\n  fallthrough\n}\nforward . 192.0.2.9\n",
            ),
        ]);
        assert_eq!(problems, [""; 0]);
        for (name, server) in [
            ("x.corp.example", "192.0.2.2:5353"),
            ("corp.example", "192.0.2.1:53"),
            ("a.b.example", "192.0.2.1:53"),
            ("x.deep.corp.example", "192.0.2.3:53"),
            ("notcorp.example", "192.0.2.9:53"),
        ] {
            assert!(upstream_for(&config, name).contains(server), "{name}: {}", upstream_for(&config, name));
        }
        let addresses: Vec<_> = config.addresses("a.example").into_iter().flatten().map(ToString::to_string).collect();
        assert_eq!(addresses, ["192.0.2.7", "192.0.2.8", "2001:db8::8"]);
        let names: Vec<_> = config.names([192, 0, 2, 7].into()).into_iter().flatten().collect();
        assert_eq!(names, ["a.example", "b.test"]);
        assert!(parse_entries(&[]).0.upstream("a.example").is_none());
    }

    #[test]
    fn invalid_parts_are_reported_and_ignored() {
        let (config, problems) = parse_entries(&[
            ("a.server", "corp.example {\n  forward . tls://192.0.2.1\n  rewrite name a b\n}\n"),
            ("b.server", "corp.example { forward . 192.0.2.1 }"),
            ("c.server", "corp.example {\n forward . 192.0.2.1\n"),
            ("d.override", "hosts {\n nowhere a\n}\nhosts /etc/hosts\nforward .\n"),
            ("e.override", "hosts {\n 192.0.2.1 a b..c\n}\n"),
            ("f.server", "a..b {\n forward . 192.0.2.1\n}\n"),
            ("readme", ""),
        ]);
        assert_eq!((config.stub_domains.len(), config.upstream("corp.example")), (0, None));
        let expected = [
            "a.server: tls://192.0.2.1 is not the address of a server",
            "a.server: rewrite name a b is not supported",
            "b.server: an opening brace must end its line, and a closing brace must be on its own line",
            "c.server: a closing brace is missing",
            "d.override: nowhere is not an IP address",
            "d.override: hosts from files are not supported",
            "d.override: forward has no server",
            "e.override: b..c is not a host name",
            "f.server: a..b is not a valid zone",
            "readme: the key must end in .server or .override",
        ];
        assert_eq!(problems, expected);
    }
}
