//! IngressLimits: limits the hosts, Secrets and regular expressions in the Ingresses of a namespace, which every node
//! has to hold. Only the classes that Kybern serves count. Kubernetes has no such plugin.

use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_api::ingress::{self, IngressNames, ObjectCache};
use kybern_api::object::{Object, ObjectMeta};
use kybern_json::Value;
use std::sync::Arc;

const GROUP: &str = "networking.k8s.io";

#[derive(Debug, Default)]
pub(crate) struct IngressLimits(ObjectCache<IngressNames>);

impl Plugin for IngressLimits {
    fn name(&self) -> &'static str {
        "IngressLimits"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        if !req.is_main_resource(GROUP, "ingresses", &[Operation::Create, Operation::Update]) {
            return Ok(());
        }
        let classes = ingress::classes(ctx.objects.list(GROUP, "ingressclasses", None).iter());
        let is_served = |ingress: &IngressNames| classes.iter().any(|class| class.name == ingress.class);
        let decode = |tree: &Value| {
            let metadata = Arc::new(ObjectMeta { namespace: req.namespace.into(), ..ObjectMeta::default() });
            IngressNames::from_object(&Object { metadata, revision: 0, bytes: tree.to_string().into() })
                .filter(is_served)
        };
        let Some(new) = obj.and_then(decode) else { return Ok(()) };
        let stored = self.0.list(ctx.objects, (GROUP, "ingresses"), Some(req.namespace), IngressNames::from_object);
        let others = stored.iter().map(|other| &**other).filter(|other| other.name != req.name && is_served(other));
        let old = req.old.and_then(decode).unwrap_or_default();
        new.check_limits(&old, &Vec::from_iter(others)).map_err(|message| req.forbidden(&message))
    }
}
