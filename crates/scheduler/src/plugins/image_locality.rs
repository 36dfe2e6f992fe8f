//! Prefers nodes that already have the pod's images. An image counts for more the larger it is and the more nodes have
//! it. The second factor keeps the only node with an image from attracting every pod.

use crate::framework::{Normalization, ScoreFn, ScorePlugin};
use crate::pod::PodInfo;
use crate::snapshot::Snapshot;

/// Images smaller than `MIN_BYTES` are pulled too quickly to matter. Beyond `MAX_BYTES_PER_CONTAINER`, a larger size no
/// longer raises the score.
const MIN_BYTES: i64 = 23 << 20;
const MAX_BYTES_PER_CONTAINER: i64 = 1000 << 20;

pub(super) struct ImageLocality;

impl ScorePlugin for ImageLocality {
    fn name(&self) -> &'static str {
        "ImageLocality"
    }
    fn normalization(&self) -> Normalization {
        Normalization::Identity
    }
    fn pre_score<'a>(&'a self, pod: &'a PodInfo, snapshot: &'a Snapshot, _: &[usize]) -> Option<ScoreFn<'a>> {
        let container_count = i64::try_from(pod.template.images.len()).ok().filter(|n| *n > 0)?;
        let node_counts: Vec<_> = pod
            .template
            .images
            .iter()
            .map(|image| (image, snapshot.count_nodes_with_image(image)))
            .filter(|(_, node_count)| *node_count > 0)
            .collect();
        if node_counts.is_empty() {
            return None;
        }
        let max_bytes = MAX_BYTES_PER_CONTAINER * container_count;
        #[expect(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "sizes for a score")]
        let scaled_size = move |size: i64, node_count: u32| {
            (size as f64 * (f64::from(node_count) / snapshot.node_count() as f64)) as i64
        };
        Some(Box::new(move |slot| {
            let Some(node) = snapshot.node(slot) else { return 0 };
            let scaled_sizes = node_counts
                .iter()
                .filter_map(|(image, node_count)| Some(scaled_size(*node.images.get(*image)?, *node_count)));
            let total_bytes = scaled_sizes.fold(0_i64, i64::saturating_add).clamp(MIN_BYTES, max_bytes);
            100 * (total_bytes - MIN_BYTES) / (max_bytes - MIN_BYTES)
        }))
    }
}
