//! Restores the default FlowSchemas and PriorityLevelConfigurations, as kube-apiserver does: the mandatory ones always,
//! and the suggested ones if their auto-update annotation is true.

use crate::error::Error;
use crate::flowcontrol::{default_objects, is_mandatory};
use crate::registry::bootstrap::bootstrap_error;
use crate::registry::kinds::{Kind, Kinds};
use kybern_api::codec;
use kybern_api::error::{Reason, Status};
use kybern_api::kind::KindDef;
use kybern_client::transport::{Resource, Target, Transport, Write};
use kybern_client::write::DeleteOptions;
use kybern_json::Value;
use std::time::Duration;

/// Interval between checks, as in Kubernetes.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(60);

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
/// If this annotation is true, the server keeps the object's spec equal to its default.
const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";
/// The name of the exempt priority level. Users may change its `nominalConcurrencyShares` and `lendablePercent`.
const EXEMPT: &str = "exempt";

/// Restores modified default objects, and deletes obsolete defaults that an earlier version of the server created.
///
/// # Errors
/// When the store cannot be written.
pub(super) async fn restore(kinds: &Kinds, client: &dyn Transport) -> Result<(), Error> {
    let defaults = default_objects();
    for plural in ["flowschemas", "prioritylevelconfigurations"] {
        let Some(kind) = kinds.by_plural(GROUP, plural) else { continue };
        for (name, write) in restoring_writes(&kind, &defaults) {
            let resource = Resource::new(GROUP, &kind.def.served[0].version, plural);
            let body = kybern_json::json!({"metadata": {"name": name}});
            let target = Target {
                resource: resource.clone(),
                namespace: String::new(),
                name,
                subresource: String::new(),
                query: Vec::new(),
                term: 0,
            };
            let action = if matches!(write, Write::Delete(_)) { "deleted an obsolete" } else { "restored a" };
            match client.write(&target, write).await {
                // Another writer changed or deleted the object. The next check will handle it.
                Err(e) if matches!(e.reason, Reason::Conflict | Reason::NotFound) => {}
                Err(e) => return Err(bootstrap_error(&resource, &body, e)),
                Ok(_) => tracing::info!(name = target.name, "{action} built-in {}", kind.def.kind),
            }
        }
    }
    Ok(())
}

/// Returns the writes that restore the defaults of a kind, each with its object's name.
fn restoring_writes(kind: &Kind, defaults: &[Value]) -> Vec<(String, Write)> {
    let snapshot = kind.cache.snapshot(0);
    let pending_write = |object: &kybern_api::object::Object| {
        let stored = codec::decode_stored(&object.bytes.unpack(), &kind.def).ok()?;
        let name = object.metadata.name.as_str();
        let default =
            defaults.iter().find(|default| default["kind"] == *kind.def.kind && default["metadata"]["name"] == name);
        let write = match default {
            Some(default) => Write::Update(corrected_object(&kind.def, default, stored).ok()??.to_string().into()),
            None if auto_update_annotation(&stored) == Some(true) => {
                // The user may be turning the annotation off right now.
                let options = DeleteOptions { revision: Some(object.revision), ..DeleteOptions::default() };
                Write::Delete(options.to_json().to_string().into())
            }
            None => return None,
        };
        Some((name.to_owned(), write))
    };
    snapshot.range("", None).filter_map(|(_, object)| pending_write(object)).collect()
}

/// Returns `stored` with its spec and auto-update annotation corrected, or `None` if it needs no change.
fn corrected_object(def: &KindDef, default: &Value, mut stored: Value) -> Result<Option<Value>, Status> {
    let mandatory = is_mandatory(default["metadata"]["name"].as_str().unwrap_or_default());
    // An object without the annotation is auto-updated only if nobody has ever changed it.
    let auto_update = mandatory || auto_update_annotation(&stored).unwrap_or(stored["metadata"]["generation"] == 1);
    // Encoding and decoding brings the default into the same form as a stored object, so that they are comparable.
    let mut desired = codec::decode_stored(&codec::with_revision(&codec::encode(def, default), 0), def)?;
    if desired["metadata"]["name"] == EXEMPT && stored["spec"]["exempt"].is_object() {
        desired["spec"]["exempt"] = stored["spec"]["exempt"].clone();
    }
    let must_restore_spec = auto_update && stored["spec"] != desired["spec"];
    if !must_restore_spec && auto_update_annotation(&stored) == Some(auto_update) {
        return Ok(None);
    }
    if must_restore_spec {
        stored["spec"] = desired["spec"].take();
    }
    stored["metadata"]["annotations"][AUTO_UPDATE] = auto_update.to_string().into();
    Ok(Some(stored))
}

/// Returns the annotation's value, if it exists and is a boolean by Go's rules.
fn auto_update_annotation(object: &Value) -> Option<bool> {
    match object.pointer("/metadata/annotations")?.get(AUTO_UPDATE)?.as_str()? {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kybern_api::kinds;
    use kybern_json::json;

    /// Applies `change` to the default priority level called `name`, and returns the correction that the server would
    /// write.
    fn restored(name: &str, change: impl Fn(&mut Value)) -> Option<Value> {
        let def = kinds::find(GROUP, "prioritylevelconfigurations").expect("a kind");
        let defaults = default_objects();
        let default = defaults
            .iter()
            .find(|default| default["kind"] == *def.kind && default["metadata"]["name"] == name)
            .expect("a level");
        let mut stored =
            codec::decode_stored(&codec::with_revision(&codec::encode(def, default), 1), def).expect("an object");
        stored["metadata"]["generation"] = 2.into();
        change(&mut stored);
        corrected_object(def, default, stored).expect("a level")
    }

    #[test]
    fn priority_levels_are_restored_according_to_their_annotation() {
        let change_shares = |obj: &mut Value| obj["spec"]["limited"]["nominalConcurrencyShares"] = 7.into();
        let annotate = |obj: &mut Value, value: Value| obj["metadata"]["annotations"] = json!({AUTO_UPDATE: value});
        assert_eq!(restored("workload-low", |_| {}), None, "an unmodified object is not written");
        let level = restored("workload-low", change_shares).expect("changed");
        assert_eq!(level["spec"]["limited"]["nominalConcurrencyShares"], 100);
        let opt_out = |obj: &mut Value| {
            change_shares(obj);
            annotate(obj, "false".into());
        };
        assert_eq!(restored("workload-low", opt_out), None);
        let level = restored("catch-all", opt_out).expect("it is mandatory");
        assert_eq!(level["spec"]["limited"]["nominalConcurrencyShares"], 5);
        assert_eq!(level["metadata"]["annotations"][AUTO_UPDATE], "true");
        for (generation, expected) in [(1, "true"), (2, "false")] {
            let level = restored("workload-low", |obj| {
                change_shares(obj);
                annotate(obj, Value::Null);
                obj["metadata"]["generation"] = generation.into();
            });
            assert_eq!(level.expect("an annotation")["metadata"]["annotations"][AUTO_UPDATE], expected);
        }
        assert_eq!(restored("exempt", |obj| obj["spec"]["exempt"]["lendablePercent"] = 50.into()), None);
    }

    #[test]
    fn restoring_the_exempt_level_keeps_the_values_that_users_may_change() {
        let level = restored("exempt", |obj| {
            obj["spec"]["type"] = "Limited".into();
            obj["spec"]["exempt"]["lendablePercent"] = 50.into();
        });
        let level = level.expect("the type is restored");
        assert_eq!(level["spec"]["type"], "Exempt");
        assert_eq!(level["spec"]["exempt"]["lendablePercent"], 50);
    }
}
