//! Restricts which pod certificates a node may request. Signers trust the identities in a request because of these
//! checks.

use super::{NodeRequest, list, text};
use crate::plugin::Operation;
use kybern_api::attributes::Attributes;
use kybern_api::error::Status;
use kybern_api::static_pods::is_mirror_pod;
use kybern_json::Value;

impl NodeRequest<'_> {
    pub(super) fn check_pod_certificate_request(&self, obj: Option<&Value>) -> Result<(), Status> {
        let is_create = self.req.operation == Operation::Create && self.req.subresource.is_empty();
        let Some(request) = obj.filter(|_| is_create) else {
            return self.deny("can only create PodCertificateRequests");
        };
        let spec = |key: &str| text(request, &format!("/spec/{key}"));
        let (namespace, account, signer) = (self.req.namespace, spec("serviceAccountName"), spec("signerName"));
        if spec("nodeName") != self.node {
            return self.deny("can only request pod certificates with spec.nodeName set to itself");
        }
        self.require_uid("nodes", "", self.node, spec("nodeUID"))?;
        let pod = self.require_uid("pods", namespace, spec("podName"), spec("podUID"))?;
        if text(&pod, "/spec/nodeName") != self.node {
            return self.deny("requested a certificate for a pod scheduled on a different node");
        }
        if is_mirror_pod(&pod) {
            return self.deny("requested a certificate for a mirror pod");
        }
        if text(&pod, "/spec/serviceAccountName") != account {
            return self.deny("requested a certificate for a service account that the pod does not run as");
        }
        self.require_uid("serviceaccounts", namespace, account, spec("serviceAccountUID"))?;
        let mut sources = list(&pod, "/spec/volumes").iter().flat_map(|volume| list(volume, "/projected/sources"));
        let uses_signer = sources.any(|source| text(source, "/podCertificate/signerName") == signer);
        if uses_signer || self.may_use_signer(signer, account) {
            return Ok(());
        }
        let pod = format!("{namespace}/{}", spec("podName"));
        let reason = format!("pod {pod:?} does not mount a podCertificate projected volume for signer {signer:?}");
        Err(self.req.forbidden(&reason))
    }

    /// Returns a stored object if it has this UID. The error is not a 403, because the server's cache may be behind.
    fn require_uid(&self, resource: &str, namespace: &str, name: &str, uid: &str) -> Result<Value, Status> {
        let object = self.ctx.objects.get("", resource, namespace, name).filter(|object| object.metadata.uid == uid);
        object.and_then(|object| object.tree().ok()).ok_or_else(|| {
            Status::internal(format!("{resource} {name:?} with the PodCertificateRequest's UID {uid:?} not found"))
        })
    }

    /// Returns true if a role lets the node use a signer that the pod does not name.
    fn may_use_signer(&self, signer: &str, account: &str) -> bool {
        (self.ctx.is_allowed)(&Attributes {
            user: self.req.user.clone().into(),
            verb: "request-serviceaccounts-podcertificate-signer".into(),
            group: "certificates.k8s.io".into(),
            version: "v1".into(),
            resource: signer.replace('/', ":"),
            namespace: self.req.namespace.into(),
            name: account.into(),
            ..Attributes::default()
        })
    }
}
