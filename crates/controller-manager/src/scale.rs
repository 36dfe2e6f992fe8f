//! The scale of a workload, as its scale subresource reports it.

use kybern_api::kind::{KindDef, ScalePaths};
use kybern_api::meta::selector::Selector;
use kybern_api::tree;
use kybern_client::store::Item;
use kybern_json::Value;
use serde::Deserialize;

/// A workload's replica counts and the selector for its pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Scale {
    /// Desired number of replicas.
    pub(crate) replicas: i32,
    /// Current number of replicas.
    pub(crate) current_replicas: i32,
    /// Selects nothing if the workload has no selector.
    pub(crate) selector: Selector,
}

impl Scale {
    /// Reads the scale of `item`, whose kind is `def`.
    ///
    /// # Errors
    /// Returns the reason why the object has no scale.
    pub(crate) fn read(def: &KindDef, item: &Item) -> Result<Self, String> {
        match &def.scale {
            Some(paths) => custom_scale(paths, item),
            None => built_in_scale(item),
        }
    }
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct WorkloadView {
    spec: SpecView,
    status: StatusView,
}
#[derive(Deserialize, Default)]
#[serde(default)]
struct SpecView {
    replicas: Option<i32>,
    selector: Option<Value>,
}
#[derive(Deserialize, Default)]
#[serde(default)]
struct StatusView {
    replicas: i32,
}

fn built_in_scale(item: &Item) -> Result<Scale, String> {
    let WorkloadView { spec, status } = item.object.deserialize().map_err(|e| e.to_string())?;
    // The selector is a LabelSelector or, in older kinds, a plain map of labels.
    let selector = spec.selector.as_ref();
    let is_label_selector =
        selector.is_some_and(|s| s.get("matchLabels").is_some() || s.get("matchExpressions").is_some());
    let selector = if is_label_selector { Selector::from_object(selector)? } else { Selector::from_map(selector) };
    // The default is one replica.
    Ok(Scale { replicas: spec.replicas.unwrap_or(1), current_replicas: status.replicas, selector })
}

fn custom_scale(paths: &ScalePaths, item: &Item) -> Result<Scale, String> {
    let object = item.object.tree().map_err(|e| e.to_string())?;
    let replicas = |path: &str| tree::int(&object, path).and_then(|replicas| i32::try_from(replicas).ok());
    let missing = || format!("the spec replicas field \".{}\" does not exist", paths.spec);
    let selector = match tree::text(&object, &paths.selector) {
        "" => Selector::Nothing,
        text => Selector::parse(text)?,
    };
    Ok(Scale {
        replicas: replicas(&paths.spec).ok_or_else(missing)?,
        current_replicas: replicas(&paths.status).unwrap_or(0),
        selector,
    })
}
