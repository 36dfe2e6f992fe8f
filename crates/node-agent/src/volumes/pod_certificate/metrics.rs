//! Counts the node's pod certificates by signer and state. The values are process-wide.

use kybern_metrics::{Exposition, Metric};
use parking_lot::Mutex;
use std::collections::BTreeMap;

const STATES: Metric =
    ("kubelet_podcertificate_states", "gauge", "Number of podCertificate volume sources by signer and state.");

static COUNTS: Mutex<BTreeMap<(String, &str), u32>> = Mutex::new(BTreeMap::new());

/// Counts one certificate until it is dropped.
pub(super) struct StateCount((String, &'static str));

impl StateCount {
    pub(super) fn new(signer: &str, state: &'static str) -> Self {
        let labels = (signer.to_owned(), state);
        *COUNTS.lock().entry(labels.clone()).or_default() += 1;
        Self(labels)
    }
}

impl Drop for StateCount {
    fn drop(&mut self) {
        let mut counts = COUNTS.lock();
        if let Some((labels, count @ 2..)) = counts.remove_entry(&self.0) {
            counts.insert(labels, count - 1);
        }
    }
}

/// Adds the counts to the kubelet's metrics.
pub(crate) fn add_certificate_metrics(out: &mut Exposition) {
    for ((signer, state), count) in COUNTS.lock().iter() {
        out.add(STATES, &[("signer_name", signer.as_str()), ("state", *state)], f64::from(*count), None);
    }
}
