//! Guards destructive plans against an outdated view.

use kybern_reconcile::plan::{ObjectRef, Plan, Precondition};
use kybern_reconcile::view::PlanContext;

/// Makes a plan depend on the API server's confirmation that an object is as the view shows it. On an overloaded
/// server, the view can lack a heartbeat, a node's recovery or a namespace's removal.
pub(crate) fn confirmed<K: k8s_openapi::Resource>(
    context: &PlanContext<'_>,
    (namespace, name): (&str, &str),
    writes: Plan,
) -> Plan {
    let mut plan = Plan::none();
    if !writes.is_empty() {
        let revision = context.view.get::<K>(namespace, name).map(|item| item.object.revision);
        plan.require(Precondition::Current { object: ObjectRef::typed::<K>(namespace, name), revision });
    }
    plan.extend(writes);
    plan
}
