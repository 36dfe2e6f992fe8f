//! A pod's bound volumes must be accessible from its node. For each unbound claim, a volume must be available there, or
//! it must be possible to provision one.

use crate::cluster_event::{ClusterEvent, EventKinds};
use crate::framework::{FilterPlugin, PreFilterResult};
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;

pub(super) struct VolumeBinding;

impl FilterPlugin for VolumeBinding {
    fn name(&self) -> &'static str {
        "VolumeBinding"
    }
    fn relevant_events(&self) -> EventKinds {
        EventKinds::NODE_ADDED_OR_CHANGED
            .union(EventKinds::VOLUME_CLAIM)
            .union(EventKinds::VOLUME)
            .union(EventKinds::STORAGE)
    }
    fn is_schedulable_after(&self, pod: &PodInfo, event: &ClusterEvent<'_>) -> bool {
        match event {
            ClusterEvent::VolumeClaim(name) => pod.claims.iter().any(|c| c.name == **name),
            ClusterEvent::NodeAdded(_) | ClusterEvent::NodeChanged(..) => event.node_differs(|n| n.labels.clone()),
            _ => true,
        }
    }
    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, snapshot: &'a Snapshot) -> PreFilterResult<'a> {
        if pod.claims.is_empty() {
            return PreFilterResult::Skip;
        }
        let storage = &snapshot.objects.storage;
        let claims = match storage.claims_of(pod) {
            Ok(claims) => claims,
            Err(reason) => return PreFilterResult::Reject(reason),
        };
        PreFilterResult::filter(move |slot, _, status| {
            let Some(node) = snapshot.node(slot) else { return };
            if let Err(reasons) = storage.plan_volumes(&claims, node) {
                reasons.into_iter().for_each(|r| status.reject_unresolvable(r));
            }
        })
    }
}
