//! The ports of a pod that a Service can refer to by name.

use kybern_client::store::Item;
use kybern_reconcile::Error;
use kybern_reconcile::view::decode;
use serde::Deserialize;
use smol_str::SmolStr;
use std::sync::OnceLock;

/// A pod's named ports. Most versions of a pod never become endpoints, so the ports are read on first use.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct NamedPorts(OnceLock<Box<[NamedPort]>>);

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NamedPort {
    #[serde(default)]
    pub(crate) name: SmolStr,
    #[serde(default = "default_protocol")]
    pub(crate) protocol: SmolStr,
    pub(crate) container_port: i32,
}

fn default_protocol() -> SmolStr {
    SmolStr::new_static("TCP")
}

#[derive(Deserialize)]
struct PodView {
    spec: SpecView,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct SpecView {
    containers: Vec<ContainerView>,
    init_containers: Vec<ContainerView>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
struct ContainerView {
    ports: Vec<NamedPort>,
    restart_policy: SmolStr,
}

impl NamedPorts {
    /// Returns the ports of the containers, then those of the sidecars. `pod` is the pod to which this value belongs.
    pub(crate) fn get_or_read(&self, pod: &Item) -> Result<&[NamedPort], Error> {
        if let Some(ports) = self.0.get() {
            return Ok(ports);
        }
        let SpecView { containers, init_containers } = decode::<PodView>(pod)?.spec;
        let sidecars = init_containers.into_iter().filter(|container| container.restart_policy == "Always");
        let ports = containers.into_iter().chain(sidecars).flat_map(|container| container.ports);
        Ok(self.0.get_or_init(|| ports.filter(|port| !port.name.is_empty()).collect()))
    }
}
