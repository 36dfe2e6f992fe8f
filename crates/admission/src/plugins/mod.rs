//! The admission plugins.

mod always_pull_images;
mod certificate_approval;
mod certificate_signing;
mod certificate_subject;
mod claim_resize;
mod default_classes;
mod default_tolerations;
mod device_admin_access;
pub(crate) mod event_rate_limit;
mod external_ips;
pub(crate) mod image_policy;
mod limit_ranger;
mod namespace_lifecycle;
mod node_declared_features;
mod node_restriction;
mod node_taints;
mod pod_resize;
pub(crate) mod pod_security;
mod priority;
mod resource_quota;
mod runtime_class;
pub(crate) mod service_account;
mod storage_in_use;
mod topology_labels;

use crate::chain::ChainOptions;
use crate::plugin::Plugin;
use std::sync::Arc;

/// A plugin's constructor, and whether the plugin is enabled by default.
type PluginEntry = (fn(&ChainOptions) -> Arc<dyn Plugin>, bool);

/// The plugins in the order in which they run, as in Kubernetes.
pub(crate) static ALL_PLUGINS: &[PluginEntry] = &[
    (|_| Arc::new(namespace_lifecycle::NamespaceLifecycle), true),
    (|_| Arc::new(limit_ranger::LimitRanger), true),
    (|_| Arc::new(service_account::ServiceAccount::default()), true),
    (|_| Arc::new(node_restriction::NodeRestriction), true),
    (|_| Arc::new(node_taints::TaintNodesByCondition), true),
    (|_| Arc::new(always_pull_images::AlwaysPullImages), false),
    (|options| Arc::new(image_policy::ImagePolicyWebhook(options.image_policy.clone())), false),
    (|options| Arc::new(pod_security::PodSecurity(options.pod_security.clone())), true),
    (|_| Arc::new(priority::Priority::default()), true),
    (|_| Arc::new(default_tolerations::DefaultTolerationSeconds), true),
    (|options| Arc::new(event_rate_limit::EventRateLimit::new(&options.event_limits)), false),
    (|_| Arc::new(default_classes::DefaultStorageClass), true),
    (|_| Arc::new(storage_in_use::StorageObjectInUseProtection), true),
    (|_| Arc::new(claim_resize::PersistentVolumeClaimResize), true),
    (|_| Arc::new(runtime_class::RuntimeClass), true),
    (|_| Arc::new(certificate_approval::CertificateApproval), true),
    (|_| Arc::new(certificate_signing::CertificateSigning), true),
    (|_| Arc::new(certificate_subject::CertificateSubjectRestriction), true),
    (|_| Arc::new(default_classes::DefaultIngressClass), true),
    (|_| Arc::new(external_ips::DenyServiceExternalIPs), true),
    (|_| Arc::new(device_admin_access::DeviceAdminAccess), true),
    (|_| Arc::new(topology_labels::PodTopologyLabels), true),
    (|_| Arc::new(node_declared_features::NodeDeclaredFeatureValidator), true),
    (|_| Arc::new(pod_resize::PodResizeValidator), true),
    // Runs last, so that requests rejected by other plugins are not counted.
    (|_| Arc::new(resource_quota::ResourceQuota), true),
];
