//! PodSecurity: enforces the Pod Security Standards that a namespace's labels select (KEP-2579).
//!
//! The `enforce` mode rejects pods. The `audit` and `warn` modes only report violations, in the audit log and to the
//! client, and they also check the pod templates in workloads.
//! The module `policy` parses the labels, `settings` parses the cluster's defaults, and `checks` lists all checks with
//! the Kubernetes versions that introduced them.

mod baseline;
mod checks;
mod pod;
mod policy;
mod restricted;
mod settings;

pub use settings::{PodSecuritySettings, parse_pod_security_settings};

use crate::json_fields::text;
use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use checks::violation_messages;
use kybern_api::error::Status;
use kybern_api::validate::Field;
use kybern_json::Value;
use pod::Pod;
use policy::{Level, Policy, Standard};

#[derive(Debug)]
pub(crate) struct PodSecurity(pub(crate) PodSecuritySettings);

/// Prefix of the plugin's audit annotations.
const ANNOTATION_PREFIX: &str = "pod-security.kubernetes.io/";

/// Maximum number of existing pods that are checked when a namespace's labels change.
const MAX_EXISTING_PODS: usize = 3000;

impl Plugin for PodSecurity {
    fn name(&self) -> &'static str {
        "PodSecurity"
    }

    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(object) = obj.filter(|_| matches!(req.operation, Operation::Create | Operation::Update)) else {
            return Ok(());
        };
        if req.is_for("", "namespaces") {
            return if req.subresource.is_empty() { self.check_namespace(req, object, ctx) } else { Ok(()) };
        }
        if req.is_for("", "pods") {
            return if needs_check(req, object) { self.check_pod(req, object, ctx) } else { Ok(()) };
        }
        if req.subresource.is_empty()
            && let Some(template) = req.def.pod_template.and_then(|pointer| object.pointer(pointer))
        {
            self.check_template(req, template, ctx);
        }
        Ok(())
    }
}

/// Returns true if the request changes fields that the standards check. Returns false for status updates, for bindings,
/// and for updates that only change fields such as tolerations, which the checks ignore.
fn needs_check(req: &Request<'_>, pod: &Value) -> bool {
    match req.subresource {
        "ephemeralcontainers" => true,
        "" => req.old.is_none_or(|old| !evaluated_fields(old).eq(evaluated_fields(pod))),
        _ => false,
    }
}

/// Returns the fields of a pod that the checks depend on: its spec without tolerations and deadlines, and the AppArmor
/// and seccomp annotations. The image is included, because a new image runs a new program with the pod's existing
/// privileges.
fn evaluated_fields(pod: &Value) -> impl Iterator<Item = (&String, &Value)> {
    const IGNORED: [&str; 3] = ["tolerations", "activeDeadlineSeconds", "terminationGracePeriodSeconds"];
    let fields_at = |pointer: &str| pod.pointer(pointer).and_then(Value::as_object).into_iter().flatten();
    let spec = fields_at("/spec").filter(|(key, _)| !IGNORED.contains(&key.as_str()));
    let is_profile = |key: &str| key.starts_with(pod::APPARMOR_PREFIX) || key.starts_with(pod::SECCOMP_POD_PREFIX);
    spec.chain(fields_at("/metadata/annotations").filter(move |(key, _)| is_profile(key)))
}

impl PodSecurity {
    /// Returns the policy for a pod. For an exempt pod, adds an audit annotation and returns `None`.
    fn policy_for(&self, req: &Request<'_>, pod: &Value, ctx: &AdmissionContext<'_>) -> Option<Policy> {
        if let Some(reason) = self.0.exemption_reason(req, pod) {
            (ctx.add_annotation)(format!("{ANNOTATION_PREFIX}exempt"), reason.to_owned());
            return None;
        }
        let namespace = ctx.objects.get("", "namespaces", "", req.namespace);
        Some(namespace.map_or(self.0.defaults, |namespace| Policy::for_namespace(&namespace, &self.0.defaults)))
    }

    /// Checks a pod: rejects it, or admits it with warnings. In both cases, violations of the `audit` standard are
    /// added to the audit event.
    fn check_pod(&self, req: &Request<'_>, object: &Value, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(policy) = self.policy_for(req, object, ctx) else { return Ok(()) };
        let pod = Pod::new(object);
        (ctx.add_annotation)(format!("{ANNOTATION_PREFIX}enforce-policy"), policy.enforce.to_string());
        audit_violations(&policy.audit, &pod, ctx);
        let findings = violation_messages(&policy.enforce, &pod);
        if !findings.is_empty() {
            let message = format!("violates PodSecurity \"{}\": {}", policy.enforce, findings.join(", "));
            return Err(req.forbidden(&message));
        }
        warn_about_violations(&policy.warn, &pod, ctx);
        Ok(())
    }

    /// Checks the pod template of a workload. Workloads are never rejected, but the client receives warnings.
    fn check_template(&self, req: &Request<'_>, template: &Value, ctx: &AdmissionContext<'_>) {
        let Some(policy) = self.policy_for(req, template, ctx) else { return };
        let pod = Pod::new(template);
        audit_violations(&policy.audit, &pod, ctx);
        warn_about_violations(&policy.warn, &pod, ctx);
    }

    /// Checks a namespace: its Pod Security labels must be valid. If an update changes the enforced standard, the
    /// client is warned about existing pods that violate the new one.
    fn check_namespace(&self, req: &Request<'_>, object: &Value, ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let (labels, name) = (object.pointer("/metadata/labels"), text(object, "/metadata/name"));
        let errors = policy::validate_labels(&Field::root(object));
        // If the stored namespace already has the same label errors, they do not block the update.
        if !errors.is_empty() && req.old.is_none_or(|old| policy::validate_labels(&Field::root(old)) != errors) {
            return Err(Status::invalid(&req.def.group, &req.def.kind, name, errors));
        }
        let old_labels = req.old.and_then(|old| old.pointer("/metadata/labels"));
        let [new, old] = [labels, old_labels].map(|labels| Policy::from_labels(labels, &self.0.defaults));
        if self.0.exempts_namespace(name) {
            let policy_text = new.describe(labels);
            if !policy_text.is_empty() {
                let phrase = "is exempt from Pod Security, and the policy";
                (ctx.warn)(format!("namespace \"{name}\" {phrase} ({policy_text}) will be ignored"));
            }
        } else if req.old.is_some() && new.enforce != old.enforce && new.enforce.level != Level::Privileged {
            warn_about_existing_pods(&new.enforce, name, ctx);
        }
        Ok(())
    }
}

/// Returns a message that lists a pod's violations, or `None` if it has none.
fn describe_violations(standard: &Standard, pod: &Pod<'_>) -> Option<String> {
    let findings = violation_messages(standard, pod);
    (!findings.is_empty()).then(|| format!("would violate PodSecurity \"{standard}\": {}", findings.join(", ")))
}

fn warn_about_violations(standard: &Standard, pod: &Pod<'_>, ctx: &AdmissionContext<'_>) {
    describe_violations(standard, pod).into_iter().for_each(|message| (ctx.warn)(message));
}

fn audit_violations(standard: &Standard, pod: &Pod<'_>, ctx: &AdmissionContext<'_>) {
    describe_violations(standard, pod)
        .into_iter()
        .for_each(|message| (ctx.add_annotation)(format!("{ANNOTATION_PREFIX}audit-violations"), message));
}

/// Existing pods that have the same violations.
struct ViolatingPods {
    findings: Vec<String>,
    /// The pod name that sorts first.
    first_pod_name: String,
    count: usize,
}

/// Warns about existing pods that violate `standard`. Pods with the same violations share one warning.
fn warn_about_existing_pods(standard: &Standard, namespace: &str, ctx: &AdmissionContext<'_>) {
    let mut groups: Vec<ViolatingPods> = Vec::new();
    for object in ctx.objects.list("", "pods", Some(namespace)).into_iter().take(MAX_EXISTING_PODS) {
        let Ok(tree) = object.tree() else { continue };
        let findings = checks::violation_reasons(standard, &Pod::new(&tree));
        if findings.is_empty() {
            continue;
        }
        let name = object.metadata.name.to_string();
        match groups.iter_mut().find(|group| group.findings == findings) {
            Some(group) => {
                group.count += 1;
                if name < group.first_pod_name {
                    group.first_pod_name = name;
                }
            }
            None => groups.push(ViolatingPods { findings, first_pod_name: name, count: 1 }),
        }
    }
    if groups.is_empty() {
        return;
    }
    groups.sort_by(|a, b| a.first_pod_name.cmp(&b.first_pod_name));
    (ctx.warn)(format!(
        "existing pods in namespace \"{namespace}\" violate the new PodSecurity enforce level \"{standard}\""
    ));
    for ViolatingPods { findings, first_pod_name, count } in groups {
        let others = match count {
            1 => String::new(),
            2 => " (and 1 other pod)".to_owned(),
            n => format!(" (and {} other pods)", n - 1),
        };
        (ctx.warn)(format!("{first_pod_name}{others}: {}", findings.join(", ")));
    }
}
