//! Binding conditions: a device can require that its driver reports it as ready before the pod is bound.

use k8s_openapi::api::resource::v1::{AllocatedDeviceStatus, DeviceRequestAllocationResult};

/// The state of the binding conditions of a claim's devices. The worst state is the greatest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BindingState {
    /// All binding conditions are true, or there are none.
    Ready,
    Pending,
    /// A binding failure condition is true. The text has its reason and message.
    Failed(String),
}

impl BindingState {
    /// Returns the worst state among the allocated devices.
    pub(super) fn of(results: &[DeviceRequestAllocationResult], statuses: &[AllocatedDeviceStatus]) -> Self {
        results.iter().map(|result| Self::of_device(result, statuses)).max().unwrap_or(Self::Ready)
    }

    fn of_device(result: &DeviceRequestAllocationResult, statuses: &[AllocatedDeviceStatus]) -> Self {
        let device_statuses = statuses.iter().filter(|status| {
            status.driver == result.driver && status.pool == result.pool && status.device == result.device
        });
        // In Kubernetes, a driver need not report each share of a device.
        let status = device_statuses.max_by_key(|status| status.share_id == result.share_id);
        let conditions = status.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
        let find_true = |name: &String| conditions.iter().find(|c| c.type_ == *name && c.status == "True");
        if let Some(failure) = result.binding_failure_conditions.iter().flatten().find_map(find_true) {
            return Self::Failed(format!("reason={}, message={:?}", failure.reason, failure.message));
        }
        let is_ready = result.binding_conditions.iter().flatten().all(|name| find_true(name).is_some());
        if is_ready { Self::Ready } else { Self::Pending }
    }
}
