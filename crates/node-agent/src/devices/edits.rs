//! The changes to a container that give it access to devices.

use crate::config::Paths;
use kybern_wire::{cri, device_plugin};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// A bind mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountEdit {
    /// The path on the node.
    pub host_path: String,
    /// The path in the container.
    pub container_path: String,
    /// True if the container cannot write to it.
    pub read_only: bool,
}

/// A device file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceFile {
    /// The path on the node.
    pub host_path: String,
    /// The path in the container.
    pub container_path: String,
    /// The cgroup permissions: any of `r` (read), `w` (write) and `m` (mknod).
    pub permissions: String,
}

/// The changes to a container's configuration that give it access to its devices.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerEdits {
    /// Environment variables. The container's own variables take precedence.
    pub env: BTreeMap<String, String>,
    /// Mounts.
    pub mounts: Vec<MountEdit>,
    /// Device files.
    pub devices: Vec<DeviceFile>,
    /// Annotations for the container runtime.
    pub annotations: BTreeMap<String, String>,
    /// Fully qualified CDI device names, such as `vendor.com/class=device`.
    pub cdi_devices: Vec<String>,
}

impl ContainerEdits {
    /// Converts a device plugin's response to an Allocate call.
    pub fn from_response(response: device_plugin::ContainerAllocateResponse, paths: &Paths) -> Self {
        let to_machine_path = |path: &str| paths.to_host_path(Path::new(path)).display().to_string();
        let mounts = response.mounts.into_iter().map(|mount| MountEdit {
            host_path: to_machine_path(&mount.host_path),
            container_path: mount.container_path,
            read_only: mount.read_only,
        });
        let devices = response.devices.into_iter().map(|device| DeviceFile {
            host_path: to_machine_path(&device.host_path),
            container_path: device.container_path,
            permissions: device.permissions,
        });
        Self {
            env: response.envs.into_iter().collect(),
            mounts: mounts.collect(),
            devices: devices.collect(),
            annotations: response.annotations.into_iter().collect(),
            cdi_devices: response.cdi_devices.into_iter().map(|device| device.name).collect(),
        }
    }

    /// Adds the edits in `other`. For a duplicate variable, path or annotation, the value in `self` wins.
    pub fn merge(&mut self, other: Self) {
        for (name, value) in other.env {
            self.env.entry(name).or_insert(value);
        }
        for (name, value) in other.annotations {
            self.annotations.entry(name).or_insert(value);
        }
        for mount in other.mounts {
            if self.mounts.iter().all(|existing| existing.container_path != mount.container_path) {
                self.mounts.push(mount);
            }
        }
        for device in other.devices {
            if self.devices.iter().all(|existing| existing.container_path != device.container_path) {
                self.devices.push(device);
            }
        }
        for device in other.cdi_devices {
            if !self.cdi_devices.contains(&device) {
                self.cdi_devices.push(device);
            }
        }
    }

    /// Applies the changes to a container's configuration.
    pub fn apply(self, config: &mut cri::ContainerConfig) {
        // The last value of a variable wins, so the plugins' variables go before the container's own.
        let env = self.env.into_iter().map(|(key, value)| cri::KeyValue { key, value: value.into_bytes().into() });
        config.envs.splice(0..0, env);
        let mounts = self.mounts.into_iter().map(|mount| cri::Mount {
            container_path: mount.container_path,
            host_path: mount.host_path,
            readonly: mount.read_only,
            ..cri::Mount::default()
        });
        config.mounts.splice(0..0, mounts);
        config.devices.extend(self.devices.into_iter().map(|device| cri::Device {
            container_path: device.container_path,
            host_path: device.host_path,
            permissions: device.permissions,
        }));
        for (name, value) in self.annotations {
            config.annotations.entry(name).or_insert(value);
        }
        config.cdi_devices.extend(self.cdi_devices.into_iter().map(|name| cri::CdiDevice { name }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocate_responses_are_merged_into_the_container_config() {
        let paths = Paths::new(Path::new("/d"), Path::new("/s")).with_kubelet_dir(Path::new("/d/k"));
        let response = |value: &str| device_plugin::ContainerAllocateResponse {
            envs: [("A".to_owned(), value.to_owned())].into(),
            mounts: vec![device_plugin::Mount {
                container_path: "/lib/x".into(),
                host_path: format!("/var/lib/kubelet/{value}"),
                read_only: true,
            }],
            devices: vec![device_plugin::DeviceSpec {
                container_path: format!("/dev/{value}"),
                host_path: "/dev/null".into(),
                permissions: "rw".into(),
            }],
            annotations: [("note".to_owned(), value.to_owned())].into(),
            cdi_devices: vec![device_plugin::CdiDevice { name: "x.com/y=1".into() }],
        };
        let mut edits = ContainerEdits::from_response(response("first"), &paths);
        edits.merge(ContainerEdits::from_response(response("second"), &paths));
        let container_env = cri::KeyValue { key: "A".into(), value: "container".into() };
        let mut config = cri::ContainerConfig { envs: vec![container_env], ..cri::ContainerConfig::default() };
        edits.apply(&mut config);
        let env: Vec<&[u8]> = config.envs.iter().map(|e| &*e.value).collect();
        assert_eq!(env, [b"first".as_slice(), b"container"], "the container's own value is the last one");
        let mounts: Vec<&str> = config.mounts.iter().map(|m| m.host_path.as_str()).collect();
        assert_eq!(mounts, ["/d/k/first"], "the path is mapped to the real kubelet directory");
        let devices: Vec<&str> = config.devices.iter().map(|d| d.container_path.as_str()).collect();
        assert_eq!((devices, config.cdi_devices.len()), (vec!["/dev/first", "/dev/second"], 1));
        assert_eq!(config.annotations["note"], "first");
    }
}
