//! The parts of ResourceClaims, ResourceSlices and DeviceTaintRules that evictions depend on. An object that cannot be
//! decoded has an empty extract, and causes no eviction.

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{
    DeviceTaint, DeviceTaintRule, DeviceTaintRuleSpec, DeviceToleration, ResourceClaim, ResourceSlice,
};
use kybern_api::device_taints::{rule_selects, tolerates};
use kybern_api::object::Object;
use kybern_client::store::{Extract, Index, Item};
use kybern_reconcile::plan::time_after;
use kybern_reconcile::view::View;
use smol_str::{SmolStr, format_smolstr};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Claims by the pools of their devices.
pub(super) const CLAIMS_BY_POOL: Index = Index::Computed {
    name: "pool",
    values: |item| {
        let devices = item.extract::<ClaimExtract>().into_iter().flat_map(|claim| &claim.devices);
        devices.map(AllocatedDevice::pool_key).collect::<BTreeSet<_>>().into_iter().collect()
    },
};
/// Slices by their pool.
pub(super) const SLICES_BY_POOL: Index = Index::Computed {
    name: "pool",
    values: |item| item.extract::<SliceExtract>().map(SliceExtract::pool_key).into_iter().collect(),
};

/// A device in a claim's allocation.
#[derive(Debug, PartialEq)]
pub(super) struct AllocatedDevice {
    driver: SmolStr,
    pool: SmolStr,
    pub(super) name: SmolStr,
    tolerations: Vec<DeviceToleration>,
}

impl AllocatedDevice {
    pub(super) fn pool_key(&self) -> SmolStr {
        format_smolstr!("{}/{}", self.driver, self.pool)
    }

    pub(super) fn is_selected_by(&self, rule: &DeviceTaintRuleSpec) -> bool {
        rule_selects(rule, &self.driver, &self.pool, &self.name)
    }

    /// Returns the time at which a NoExecute taint evicts the device's pods, or `None` if a toleration has no time limit.
    /// Otherwise the shortest toleration counts.
    pub(super) fn eviction_time(&self, taint: &DeviceTaint, now: Timestamp) -> Option<Timestamp> {
        let tolerations = self.tolerations.iter().filter(|toleration| tolerates(toleration, taint));
        let periods = tolerations.map(|toleration| toleration.toleration_seconds).collect::<Option<Vec<i64>>>()?;
        let seconds = periods.into_iter().min().unwrap_or(0).max(0).unsigned_abs();
        Some(time_after(taint.time_added.as_ref().map_or(now, |time| time.0), Duration::from_secs(seconds)))
    }
}

/// The devices and consumers of a claim.
#[derive(Debug, PartialEq)]
pub(super) struct ClaimExtract {
    pub(super) namespace: SmolStr,
    pub(super) devices: Vec<AllocatedDevice>,
    /// The names and UIDs of the pods that the claim is reserved for.
    pub(super) pods: Vec<(SmolStr, SmolStr)>,
}

impl ClaimExtract {
    pub(super) fn is_selected_by(&self, rule: &DeviceTaintRuleSpec) -> bool {
        self.devices.iter().any(|device| device.is_selected_by(rule))
    }
}

/// The devices of a slice.
#[derive(Debug, PartialEq)]
pub(super) struct SliceExtract {
    pub(super) driver: SmolStr,
    pub(super) pool: SmolStr,
    generation: i64,
    /// The node that has the devices, if they all belong to one.
    node: Option<SmolStr>,
    /// The name and the taints of each device.
    pub(super) devices: Vec<(SmolStr, Vec<DeviceTaint>)>,
}

impl SliceExtract {
    pub(super) fn pool_key(&self) -> SmolStr {
        format_smolstr!("{}/{}", self.driver, self.pool)
    }
}

/// Returns the slices of a pool's newest generation. If `node` is given, the slices of other nodes are ignored: their
/// drivers can name any pool, and must neither cause nor prevent evictions on this node.
pub(super) fn current_slices<'a>(view: &'a View, pool_key: &str, node: Option<&SmolStr>) -> Vec<&'a SliceExtract> {
    let items = view.of::<ResourceSlice>().lookup(SLICES_BY_POOL, None, pool_key);
    let mut slices: Vec<_> = items.filter_map(Item::extract::<SliceExtract>).collect();
    slices.retain(|slice| slice.node.as_ref().zip(node).is_none_or(|(owner, node)| owner == node));
    let newest_generation = slices.iter().map(|slice| slice.generation).max();
    slices.retain(|slice| Some(slice.generation) == newest_generation);
    slices
}

/// Returns the extract of a ResourceClaim.
pub(crate) fn claim(object: &Object) -> Extract {
    let status = object.deserialize::<ResourceClaim>().unwrap_or_default().status.unwrap_or_default();
    let results = status.allocation.and_then(|allocation| allocation.devices?.results).unwrap_or_default();
    let mut devices: Vec<_> = results
        .into_iter()
        .map(|result| AllocatedDevice {
            driver: result.driver.into(),
            pool: result.pool.into(),
            name: result.device.into(),
            tolerations: result.tolerations.unwrap_or_default(),
        })
        .collect();
    devices.shrink_to_fit();
    let consumers = status.reserved_for.into_iter().flatten().filter(|consumer| consumer.resource == "pods");
    let pods = consumers.map(|pod| (pod.name.into(), pod.uid.into())).collect();
    Arc::new(ClaimExtract { namespace: object.metadata.namespace.clone(), devices, pods })
}

/// Returns the extract of a ResourceSlice.
pub(crate) fn slice(object: &Object) -> Extract {
    let spec = object.deserialize::<ResourceSlice>().unwrap_or_default().spec;
    let devices = spec.devices.into_iter().flatten();
    Arc::new(SliceExtract {
        driver: spec.driver.into(),
        pool: spec.pool.name.into(),
        generation: spec.pool.generation,
        node: spec.node_name.map(SmolStr::from),
        devices: devices.map(|device| (device.name.into(), device.taints.unwrap_or_default())).collect(),
    })
}

/// Returns the extract of a DeviceTaintRule, which is its spec.
pub(crate) fn rule(object: &Object) -> Extract {
    Arc::new(object.deserialize::<DeviceTaintRule>().unwrap_or_default().spec)
}
