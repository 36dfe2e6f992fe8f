//! Ownership of hosts and paths.
//!
//! A host belongs to the namespace of the oldest Ingress that names it; other namespaces cannot add paths to it. Within
//! that namespace, the paths of several Ingresses are merged. Rules without a host are open to all namespaces. If the
//! same path occurs twice, the older Ingress wins.

use super::{Ingress, Path, PathType};
use smol_str::SmolStr;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// Records which Ingress owns each host and path. Ingresses must be added in the order given by [`compare_age`].
#[derive(Debug, Default)]
pub struct HostOwnership {
    hosts: HashMap<SmolStr, Owner>,
    paths: HashMap<(SmolStr, PathType, String), Owner>,
    default_backend: Option<Owner>,
}

#[derive(Debug, Clone)]
struct Owner {
    namespace: SmolStr,
    key: String,
}

/// The rules of an Ingress that take effect.
#[derive(Debug, Default)]
pub struct AcceptedRules<'a> {
    /// The hosts that the Ingress's namespace owns, each with this Ingress's accepted paths for that host.
    pub rules: Vec<(&'a SmolStr, Vec<&'a Path>)>,
    /// The TLS hosts that the Ingress's namespace owns, each with the name of its Secret.
    pub certificates: Vec<(&'a SmolStr, &'a SmolStr)>,
    /// True when the Ingress's default backend receives requests that match no rule.
    pub is_default: bool,
    /// Messages about the rules that were rejected.
    pub conflicts: Vec<String>,
}

/// Orders Ingresses by age, oldest first, then by namespace and name.
pub fn compare_age(a: &Ingress, b: &Ingress) -> Ordering {
    (a.creation_timestamp, &a.namespace, &a.name).cmp(&(b.creation_timestamp, &b.namespace, &b.name))
}

impl HostOwnership {
    /// Assigns an Ingress's hosts and paths to it, except those that are already taken.
    pub fn assign<'a>(&mut self, ingress: &'a Ingress) -> AcceptedRules<'a> {
        let mut accepted = AcceptedRules::default();
        let claimant = Owner { namespace: ingress.namespace.clone(), key: ingress.key() };
        for rule in &ingress.rules {
            if !self.claim_host(&rule.host, &claimant, &mut accepted.conflicts) {
                continue;
            }
            let paths = rule
                .paths
                .iter()
                .filter(|p| self.claim_path(&rule.host, p, &claimant, &mut accepted.conflicts))
                .collect();
            accepted.rules.push((&rule.host, paths));
        }
        for tls in ingress.tls.iter().filter(|t| !t.secret.is_empty()) {
            for host in ingress.certificate_hosts(tls) {
                if self.claim_host(host, &claimant, &mut accepted.conflicts) {
                    accepted.certificates.push((host, &tls.secret));
                }
            }
        }
        if ingress.default_backend.is_some() && ingress.rules.is_empty() {
            match &self.default_backend {
                Some(owner) => accepted.conflicts.push(format!("the default backend belongs to Ingress {}", owner.key)),
                None => {
                    self.default_backend = Some(claimant);
                    accepted.is_default = true;
                }
            }
        }
        accepted.conflicts.sort();
        accepted.conflicts.dedup();
        accepted
    }

    fn claim_host(&mut self, host: &SmolStr, claimant: &Owner, conflicts: &mut Vec<String>) -> bool {
        if host.is_empty() {
            return true;
        }
        let owner = self.hosts.entry(host.clone()).or_insert_with(|| claimant.clone());
        if owner.namespace != claimant.namespace {
            conflicts.push(format!("host {host:?} belongs to Ingress {}, which is older", owner.key));
        }
        owner.namespace == claimant.namespace
    }

    fn claim_path(&mut self, host: &SmolStr, path: &Path, claimant: &Owner, conflicts: &mut Vec<String>) -> bool {
        match self.paths.entry((host.clone(), path.path_type, path.path.clone())) {
            Entry::Vacant(entry) => {
                entry.insert(claimant.clone());
                true
            }
            Entry::Occupied(entry) => {
                let host_suffix = if host.is_empty() { String::new() } else { format!(" of host {host:?}") };
                let (path, owner_key) = (&path.path, &entry.get().key);
                conflicts.push(if *owner_key == claimant.key {
                    format!("path {path:?}{host_suffix} is listed more than once; only the first entry is used")
                } else {
                    format!("path {path:?}{host_suffix} belongs to Ingress {owner_key}, which is older")
                });
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::Rule;

    #[test]
    fn path_repeated_in_one_ingress_is_reported_as_a_duplicate() {
        let path = Path { path_type: PathType::Prefix, path: "/x".to_owned(), backend: None };
        let rule = Rule { host: SmolStr::default(), paths: vec![path.clone(), path] };
        let ingress = Ingress { rules: vec![rule], ..Ingress::default() };
        let accepted = HostOwnership::default().assign(&ingress);
        assert_eq!(accepted.rules[0].1.len(), 1);
        assert_eq!(accepted.conflicts, ["path \"/x\" is listed more than once; only the first entry is used"]);
    }
}
