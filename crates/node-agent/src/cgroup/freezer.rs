//! The freezers of pods, which pause them for backups.

use super::{Cgroups, QosClass, cgroup_dir};
use kybern_node_volumes::freeze::{Freezer, thaw_children};
use std::path::PathBuf;

const CLASSES: [QosClass; 3] = [QosClass::Guaranteed, QosClass::Burstable, QosClass::BestEffort];

impl Cgroups {
    /// Returns a cgroup's directory in the hierarchy that freezes. The hybrid layout's `unified` hierarchy is not used,
    /// because not every runtime puts its containers there.
    fn freezer_dir(&self, cgroup: &str) -> Option<PathBuf> {
        let hierarchy =
            self.hierarchies.iter().find(|h| h.controller.split(',').any(|c| matches!(c, "" | "freezer")))?;
        Some(cgroup_dir(&hierarchy.path, cgroup))
    }

    pub(crate) fn pod_freezer(&self, uid: &str) -> Option<Freezer> {
        CLASSES.into_iter().find_map(|qos| Freezer::find(&self.freezer_dir(&self.pod_cgroup(qos, uid))?))
    }

    /// Thaws the pods that an earlier agent has left frozen.
    pub(crate) fn thaw_pods(&self) {
        CLASSES
            .into_iter()
            .filter_map(|qos| self.freezer_dir(&self.qos_cgroup(qos)))
            .for_each(|dir| thaw_children(&dir));
    }

    /// Returns a cgroup for the processes that back up and copy volumes.
    pub(crate) fn volume_jobs_cgroup(&self, name: &str) -> String {
        format!("{}/kybern-volumes-{name}", self.root.trim_end_matches('/'))
    }
}
