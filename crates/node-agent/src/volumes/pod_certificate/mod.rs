//! The `podCertificate` source of projected volumes.
//!
//! Each source has a task that requests and renews its certificate, and wakes the pod's worker to write the files.
//! Private keys exist only in the agent's memory and in the volume's tmpfs. Like the kubelet, a restarted agent requests
//! new certificates. Pods keep their files until those are issued.

mod credential;
pub(crate) mod metrics;
mod renewal;
mod request;
#[cfg(test)]
mod tests;

use crate::error::{Error, Result};
use crate::events::{EventRecorder, InvolvedObject};
use credential::Credential;
use k8s_openapi::api::core::v1::Pod;
use kybern_api::environment::Clock;
use kybern_client::write::Writer;
use renewal::{Renewal, State};
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{Mutex, Notify, watch};
use tokio_util::task::AbortOnDropHandle;

/// The identities and services with which the node requests one pod's certificates.
pub(crate) struct Requester {
    pub(crate) pod: InvolvedObject,
    pub(crate) service_account: String,
    pub(crate) node_name: String,
    pub(crate) node_uid: watch::Receiver<Option<String>>,
    pub(crate) writer: Writer,
    pub(crate) events: EventRecorder,
    pub(crate) clock: Arc<dyn Clock>,
    /// Wakes the pod's worker.
    pub(crate) notify: Arc<Notify>,
    /// Held while a request is created, so that a pod with many sources does not delay other pods.
    pub(crate) creation_lock: Mutex<()>,
}

/// The certificates of one pod. Dropping the value stops their renewal.
#[derive(Default)]
pub struct PodCertificates {
    /// The state of each source, by the volume's name and the source's index.
    states: HashMap<(String, usize), watch::Receiver<State>>,
    tasks: Vec<AbortOnDropHandle<()>>,
}

impl PodCertificates {
    /// Starts requesting the pod's certificates. `pod_dir` is the pod's directory on the node.
    pub(crate) fn start(pod: &Pod, pod_dir: &Path, requester: Requester) -> Self {
        let (mut certificates, requester) = (Self::default(), Arc::new(requester));
        for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
            let projections = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
            for (index, projection) in projections.enumerate() {
                let Some(source) = projection.pod_certificate.clone() else { continue };
                let dir = pod_dir.join("volumes").join(&volume.name);
                let credential = Credential::read(&source, &dir, requester.clock.now());
                let (state, receiver) = watch::channel(State { credential, rejection: None });
                let renewal = Renewal { requester: requester.clone(), source, state };
                let task = async move { kybern_supervise::restart_on_panic("pod-certificate", || renewal.run()).await };
                certificates.tasks.push(AbortOnDropHandle::new(tokio::spawn(task)));
                certificates.states.insert((volume.name.clone(), index), receiver);
            }
        }
        certificates
    }

    /// Returns the latest key and certificate of a source, even if they could not be renewed in time.
    ///
    /// # Errors
    /// When no certificate has been issued.
    pub(super) fn credential(&self, volume: &str, index: usize) -> Result<Credential> {
        let state = self.states.get(&(volume.to_owned(), index)).map(|state| state.borrow().clone());
        match state.unwrap_or_default() {
            State { credential: Some(credential), .. } => Ok(credential),
            State { rejection: Some(rejection), .. } => Err(Error::Setup(rejection.volume_error())),
            _ => Err(Error::Setup("credential bundle is not issued yet".into())),
        }
    }
}
