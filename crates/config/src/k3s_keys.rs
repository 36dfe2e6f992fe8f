//! Explains the keys from k3s' configuration file that Kybern does not have.

/// Keys that have another name in Kybern.
const RENAMED_KEYS: [(&str, &str); 7] = [
    ("container-runtime-endpoint", "runtime-endpoint"),
    ("etcd-s3", "snapshot-s3-config"),
    ("etcd-snapshot-dir", "snapshot-dir"),
    ("etcd-snapshot-retention", "snapshot-retention"),
    ("etcd-snapshot-schedule-cron", "snapshot-schedule"),
    ("flannel-iface", "node-ip"),
    ("resolv-conf", "upstream-dns"),
];

/// Keys that pass flags to a Kubernetes component: the key, the component, and an example of a key to use instead.
const ARGUMENT_KEYS: [(&str, &str, &str); 6] = [
    ("etcd-arg", "etcd", "etcd-listen"),
    ("kube-apiserver-arg", "kube-apiserver", "audit-policy-file"),
    ("kube-controller-manager-arg", "kube-controller-manager", "cluster-cidr"),
    ("kube-proxy-arg", "kube-proxy", "kube-proxy-healthz-port"),
    ("kube-scheduler-arg", "kube-scheduler", "kube-scheduler-config"),
    ("kubelet-arg", "kubelet", "system-reserved"),
];

/// Returns what to do about a key from k3s, or `None` if the key is not known.
pub(super) fn advice(key: &str) -> Option<String> {
    if let Some((_, renamed)) = RENAMED_KEYS.iter().find(|(name, _)| *name == key) {
        return Some(format!("use `{renamed}`"));
    }
    let (_, component, example) = ARGUMENT_KEYS.iter().find(|(name, ..)| *name == key)?;
    Some(format!(
        "Kybern runs no {component}; the flags that it supports are keys of their own, such as `{example}`, and \
         `kybern config show --all` lists them"
    ))
}

#[cfg(test)]
mod tests {
    use super::super::file_keys;
    use super::*;

    #[test]
    fn advice_names_existing_keys() {
        for (key, other) in RENAMED_KEYS.into_iter().chain(ARGUMENT_KEYS.map(|(key, _, example)| (key, example))) {
            assert!(!file_keys().contains(&key) && file_keys().contains(&other), "{key}");
        }
    }
}
