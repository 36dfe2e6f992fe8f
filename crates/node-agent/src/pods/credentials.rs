//! Connects a pod's worker to the sources of its tokens and certificates.

use super::worker::PodWorker;
use crate::volumes::Credentials;
use crate::volumes::pod_certificate::{PodCertificates, Requester};
use k8s_openapi::api::core::v1::Pod;

impl PodWorker {
    pub(super) fn credentials(&self) -> Credentials<'_> {
        Credentials { tokens: &self.context.tokens, certificates: &self.certificates }
    }

    /// Starts requesting the certificates of a pod that has just been admitted.
    pub(super) fn request_certificates(&mut self, pod: &Pod) {
        if self.is_static || self.state.is_terminating() {
            return;
        }
        let context = &self.context;
        let requester = Requester {
            pod: self.involved_object.clone(),
            service_account: pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone()).unwrap_or_default(),
            node_name: context.config.name.clone(),
            node_uid: context.node_uid.clone(),
            writer: context.writer.clone(),
            events: context.events.clone(),
            clock: context.clock.clone(),
            notify: self.notify.clone(),
            creation_lock: Default::default(),
        };
        self.certificates = PodCertificates::start(pod, &context.paths.pod(&self.involved_object.uid), requester);
    }
}
