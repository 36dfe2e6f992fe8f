//! Priority: sets a pod's priority from its PriorityClass.

use crate::json_fields::{object_mut, text};
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use crate::view_cache::ViewCache;
use kybern_api::error::Status;
use kybern_api::kinds::SYSTEM_PRIORITIES;
use kybern_api::object::Object;
use kybern_api::static_pods::is_mirror_pod;
use kybern_api::tree;
use kybern_json::Value;
use serde::Deserialize;

const GROUP: &str = "scheduling.k8s.io";
const DEFAULT_PREEMPTION_POLICY: &str = "PreemptLowerPriority";

#[derive(Debug, Default)]
pub(crate) struct Priority {
    class_views: ViewCache<ClassView>,
}

#[derive(Debug, Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct ClassView {
    value: i32,
    global_default: bool,
    preemption_policy: Option<String>,
}

/// The class name, priority value and preemption policy that a pod receives.
struct ResolvedPriority {
    name: String,
    value: i32,
    policy: String,
}

impl Plugin for Priority {
    fn name(&self) -> &'static str {
        "Priority"
    }

    fn mutate(&self, req: &Request<'_>, obj: Option<&mut Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(pod) = obj.filter(|_| req.is_for("", "pods") && req.subresource.is_empty()) else { return Ok(()) };
        match (req.operation, req.old) {
            (Operation::Create, _) => self.assign_priority(req, pod, ctx),
            (Operation::Update, Some(old)) => {
                preserve_priority(pod, old);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let is_system = SYSTEM_PRIORITIES.iter().any(|(name, _)| *name == req.name);
        if is_system && req.is_main_resource(GROUP, "priorityclasses", &[Operation::Delete]) {
            return Err(req.forbidden("this is a system priority class and cannot be deleted"));
        }
        let operations = [Operation::Create, Operation::Update];
        let Some(class) = obj.filter(|_| req.is_main_resource(GROUP, "priorityclasses", &operations)) else {
            return Ok(());
        };
        if !is_global_default(class) {
            return Ok(());
        }
        let classes = ctx.objects.list(GROUP, "priorityclasses", None);
        let other = classes.iter().find(|other| {
            other.metadata.name != req.name && other.deserialize::<ClassView>().is_ok_and(|view| view.global_default)
        });
        match other {
            Some(other) => Err(req.forbidden(&format!(
                "PriorityClass {} is already marked as default. Only one default can exist",
                other.metadata.name
            ))),
            None => Ok(()),
        }
    }
}

fn is_global_default(class: &Value) -> bool {
    class.get("globalDefault").and_then(Value::as_bool).unwrap_or_default()
}

/// Keeps the pod's `priority` and `preemptionPolicy` if an update omits them, as older clients do.
fn preserve_priority(pod: &mut Value, old: &Value) {
    let Some(spec) = object_mut(pod, "spec") else { return };
    for field in ["priority", "preemptionPolicy"] {
        if spec.get(field).is_none_or(Value::is_null)
            && let Some(value) = old.get("spec").and_then(|spec| spec.get(field)).filter(|value| !value.is_null())
        {
            spec.insert(field.into(), value.clone());
        }
    }
}

impl Priority {
    fn assign_priority(&self, req: &Request<'_>, pod: &mut Value, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let name = text(pod, "/spec/priorityClassName").to_owned();
        // A node's mirror pod keeps the priority in its spec, because the node is already running the pod.
        let is_from_node = req.user.node_name().is_some();
        if is_from_node && is_mirror_pod(pod) && name.is_empty() && tree::at(pod, "spec.priority").is_some() {
            return Ok(());
        }
        let class = if name.is_empty() { Some(self.default_class(ctx)) } else { self.find_class(&name, ctx) };
        let class = class.ok_or_else(|| req.forbidden(&format!("no PriorityClass with name {name} was found")))?;
        let Some(spec) = object_mut(pod, "spec") else { return Ok(()) };
        if let Some(specified) = spec.get("priority").and_then(Value::as_i64)
            && specified != i64::from(class.value)
        {
            return Err(req.forbidden(&format!(
                "the integer value of priority ({specified}) must not be provided in pod spec; priority admission \
                 controller computed {} from the given PriorityClass name",
                class.value
            )));
        }
        if let Some(specified) = spec.get("preemptionPolicy").and_then(Value::as_str)
            && specified != class.policy
        {
            return Err(req.forbidden(&format!(
                "the string value of PreemptionPolicy ({specified}) must not be provided in pod spec; priority \
                 admission controller computed {} from the given PriorityClass name",
                class.policy
            )));
        }
        if !class.name.is_empty() {
            spec.insert("priorityClassName".into(), class.name.into());
        }
        spec.insert("priority".into(), class.value.into());
        spec.insert("preemptionPolicy".into(), class.policy.into());
        Ok(())
    }

    fn read_class(&self, object: &Object) -> Option<ResolvedPriority> {
        let view = self.class_views.get_or_decode(object).ok()?;
        let policy = view.preemption_policy.as_deref().unwrap_or(DEFAULT_PREEMPTION_POLICY).to_owned();
        Some(ResolvedPriority { name: object.metadata.name.to_string(), value: view.value, policy })
    }

    fn find_class(&self, name: &str, ctx: &AdmissionContext<'_>) -> Option<ResolvedPriority> {
        let stored = ctx.objects.get(GROUP, "priorityclasses", "", name).and_then(|object| self.read_class(&object));
        let built_in = || {
            // The system priority classes can be used in every cluster, even before their objects are created.
            let (_, value) = SYSTEM_PRIORITIES.iter().find(|(system_name, _)| *system_name == name)?;
            Some(ResolvedPriority {
                name: name.to_owned(),
                value: i32::try_from(*value).ok()?,
                policy: DEFAULT_PREEMPTION_POLICY.to_owned(),
            })
        };
        stored.or_else(built_in)
    }

    /// Returns the default class, or the one with the lowest value if there are several. If there is no default class,
    /// the priority is 0.
    fn default_class(&self, ctx: &AdmissionContext<'_>) -> ResolvedPriority {
        let classes = ctx.objects.list(GROUP, "priorityclasses", None);
        classes
            .iter()
            .filter(|class| self.class_views.get_or_decode(class).is_ok_and(|view| view.global_default))
            .filter_map(|class| self.read_class(class))
            .min_by(|a, b| a.value.cmp(&b.value))
            .unwrap_or_else(|| ResolvedPriority {
                name: String::new(),
                value: 0,
                policy: DEFAULT_PREEMPTION_POLICY.to_owned(),
            })
    }
}
