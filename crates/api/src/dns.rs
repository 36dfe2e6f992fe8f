//! Names and addresses shared by the components of the cluster DNS.

/// Namespace and name of the ConfigMap with stub domains and hosts, the same as in k3s.
pub const CUSTOM_CONFIG_MAP: (&str, &str) = ("kube-system", "coredns-custom");

/// Namespace and name of the DNS Service, by which users and tools find it.
pub const SERVICE: (&str, &str) = ("kube-system", "kube-dns");

/// The index of the DNS Service's cluster IP within the service CIDR.
pub const SERVICE_IP_INDEX: u32 = 10;
