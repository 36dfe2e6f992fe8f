//! Explains the keys from k3s' configuration file that Kybern does not have.

/// Keys that have another name in Kybern.
const RENAMED_KEYS: [(&str, &str); 9] = [
    ("container-runtime-endpoint", "runtime-endpoint"),
    ("etcd-s3", "snapshot-s3-config"),
    ("etcd-snapshot-dir", "snapshot-dir"),
    ("etcd-snapshot-retention", "snapshot-retention"),
    ("etcd-snapshot-schedule-cron", "snapshot-schedule"),
    ("flannel-iface", "node-ip"),
    ("kube-cloud-controller-arg", "kube-cloud-controller-manager-arg"),
    ("kube-controller-arg", "kube-controller-manager-arg"),
    ("resolv-conf", "upstream-dns"),
];

/// Returns what to do about a key from k3s, or `None` if the key is not known.
pub(super) fn advice(key: &str) -> Option<String> {
    RENAMED_KEYS.iter().find(|(name, _)| *name == key).map(|(_, renamed)| format!("use `{renamed}`"))
}

#[cfg(test)]
mod tests {
    use super::super::file_keys;
    use super::*;

    #[test]
    fn advice_names_existing_keys() {
        for (key, other) in RENAMED_KEYS {
            assert!(!file_keys().contains(&key) && file_keys().contains(&other), "{key}");
        }
    }
}
