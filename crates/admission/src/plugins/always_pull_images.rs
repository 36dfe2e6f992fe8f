//! AlwaysPullImages: sets the image pull policy of all containers to `Always`, so that a pod cannot use a private image
//! that was pulled with another pod's credentials. Disabled by default.

use crate::plugin::{AdmissionContext, Operation, Plugin, Request};
use kybern_api::error::Status;
use kybern_api::tree;
use kybern_json::{Map, Value};

#[derive(Debug)]
pub(crate) struct AlwaysPullImages;

impl Plugin for AlwaysPullImages {
    fn name(&self) -> &'static str {
        "AlwaysPullImages"
    }

    fn mutate(&self, req: &Request<'_>, obj: Option<&mut Value>, _ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(pod) = obj.filter(|pod| applies_to(req) && has_new_image(req, pod)) else { return Ok(()) };
        for list_name in changeable_lists(req) {
            for container in spec_list_items_mut(pod, list_name) {
                container.insert("imagePullPolicy".into(), "Always".into());
            }
        }
        let volumes = spec_list_items_mut(pod, "volumes").filter(|_| !is_ephemeral_update(req));
        for image in volumes.filter_map(|volume| volume.get_mut("image")?.as_object_mut()) {
            image.insert("pullPolicy".into(), "Always".into());
        }
        Ok(())
    }

    /// Rejects a pod whose pull policies a later plugin or a mutating webhook has changed.
    fn validate(&self, req: &Request<'_>, obj: Option<&Value>, _ctx: &AdmissionContext<'_>) -> Result<(), Status> {
        let Some(pod) = obj.filter(|pod| applies_to(req) && has_new_image(req, pod)) else { return Ok(()) };
        for list_name in changeable_lists(req) {
            for (index, container) in tree::list(&pod["spec"], list_name).iter().enumerate() {
                let path = format!("spec.{list_name}[{index}].imagePullPolicy");
                require_always(req, &path, tree::text(container, "imagePullPolicy"))?;
            }
        }
        for (index, volume) in tree::list(pod, "spec.volumes").iter().enumerate() {
            if volume["image"].is_object() && !is_ephemeral_update(req) {
                let path = format!("spec.volumes[{index}].image.pullPolicy");
                require_always(req, &path, tree::text(volume, "image.pullPolicy"))?;
            }
        }
        Ok(())
    }
}

const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

fn is_ephemeral_update(req: &Request<'_>) -> bool {
    req.subresource == "ephemeralcontainers"
}

/// Returns the names of the container lists that the request can change.
fn changeable_lists(req: &Request<'_>) -> &'static [&'static str] {
    if is_ephemeral_update(req) { &["ephemeralContainers"] } else { &CONTAINER_LISTS }
}

/// Rejects the request unless `policy`, the value of the field at `path`, is `Always`.
fn require_always(req: &Request<'_>, path: &str, policy: &str) -> Result<(), Status> {
    if policy == "Always" {
        return Ok(());
    }
    Err(req.forbidden(&format!("{path}: Unsupported value: {policy:?}: supported values: \"Always\"")))
}

fn spec_list_items_mut<'p>(pod: &'p mut Value, list_name: &str) -> impl Iterator<Item = &'p mut Map> {
    let entries = pod.get_mut("spec").and_then(|spec| spec.get_mut(list_name)).and_then(Value::as_array_mut);
    entries.into_iter().flatten().filter_map(Value::as_object_mut)
}

/// Returns true if the request creates or updates a pod or its ephemeral containers.
fn applies_to(req: &Request<'_>) -> bool {
    req.is_for("", "pods")
        && ["", "ephemeralcontainers"].contains(&req.subresource)
        && matches!(req.operation, Operation::Create | Operation::Update)
}

/// Returns true if the pod is new or the update adds a new image. Other updates are left alone, because the pull policy
/// of an existing container is immutable.
fn has_new_image(req: &Request<'_>, pod: &Value) -> bool {
    let Some(old) = req.old.filter(|_| req.operation == Operation::Update) else { return true };
    let old_images: Vec<&Value> = images(old).collect();
    images(pod).any(|image| !old_images.contains(&image))
}

fn images(pod: &Value) -> impl Iterator<Item = &Value> {
    let lists = CONTAINER_LISTS.iter().filter_map(|list_name| pod["spec"][*list_name].as_array());
    lists.flatten().map(|container| &container["image"])
}
