//! Registers and deregisters CSI drivers.

use super::CsiVolumes;
use super::driver::Driver;
use super::node_info::DriverInfo;
use crate::error::{Error, Result};
use crate::plugins::{Plugin, PluginHandler};
use k8s_openapi::api::storage::v1::CSIDriver;
use kybern_client::store::{NamespacedName, Store};
use kybern_supervise::restart_on_panic;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// The shortest interval between `NodeGetInfo` calls. The API enforces the same minimum for
/// `nodeAllocatableUpdatePeriodSeconds`.
const MIN_UPDATE_PERIOD_SECONDS: u64 = 10;

/// A registered driver.
pub(super) struct RegisteredDriver {
    pub(super) driver: Driver,
    /// The driver's registration socket.
    socket: PathBuf,
    /// The task that keeps the node's volume limit up to date.
    _refresh_task: AbortOnDropHandle<()>,
}

/// Registers CSI drivers.
pub struct CsiDriverHandler(pub Arc<CsiVolumes>);

#[async_trait::async_trait]
impl PluginHandler for CsiDriverHandler {
    fn plugin_type(&self) -> &'static str {
        "CSIPlugin"
    }

    async fn register(&self, plugin: &Plugin) -> Result<()> {
        let volumes = &self.0;
        check_versions(plugin)?;
        let driver = Driver::connect(plugin).await?;
        let other_instance = {
            let drivers = volumes.drivers.borrow();
            drivers.get(&plugin.name).filter(|d| d.socket != plugin.socket).map(|d| d.driver.clone())
        };
        if let Some(other_instance) = other_instance
            && other_instance.is_alive().await
        {
            return Err(Error::Setup(format!("another driver with the name {} is already registered", plugin.name)));
        }
        let info = DriverInfo::new(&plugin.name, driver.node_info().await?)?;
        volumes.node_info.check_topology(&info).await?;
        volumes.node_info.set_driver(&plugin.name, Some(info.clone()));
        let (refresh_volumes, refresh_driver) = (volumes.clone(), driver.clone());
        let start_refresh = move || refresh_info(refresh_volumes.clone(), refresh_driver.clone(), info.clone());
        let span = tracing::error_span!("driver", name = %plugin.name);
        let refresh = tokio::spawn(restart_on_panic("csi-node-info", start_refresh).instrument(span));
        let registered =
            RegisteredDriver { driver, socket: plugin.socket.clone(), _refresh_task: AbortOnDropHandle::new(refresh) };
        volumes.drivers.send_modify(|drivers| drop(drivers.insert(plugin.name.clone(), registered)));
        volumes.notify_users_of(&plugin.name);
        Ok(())
    }

    fn deregister(&self, plugin: &Plugin) {
        let is_removed = self.0.drivers.send_if_modified(|drivers| {
            let is_same_instance = drivers.get(&plugin.name).is_some_and(|d| d.socket == plugin.socket);
            is_same_instance && drivers.remove(&plugin.name).is_some()
        });
        if is_removed {
            self.0.node_info.set_driver(&plugin.name, None);
        }
    }
}

/// Checks that a driver supports CSI version 1.
fn check_versions(plugin: &Plugin) -> Result<()> {
    let is_supported = |version: &String| version.trim_start_matches('v').split('.').next() == Some("1");
    if plugin.versions.iter().any(is_supported) {
        return Ok(());
    }
    let (name, versions) = (&plugin.name, &plugin.versions);
    Err(Error::Setup(format!("CSI driver {name} failed. None of the versions specified {versions:?} are supported")))
}

/// Periodically refreshes a driver's volume limit, at the interval that its CSIDriver object sets in
/// `nodeAllocatableUpdatePeriodSeconds`. Stays idle while that field is not set.
async fn refresh_info(volumes: Arc<CsiVolumes>, driver: Driver, mut current_info: DriverInfo) {
    let cancel = volumes.cancel.clone();
    let refresh = async {
        loop {
            let period = wait_for_update_period(&volumes, &driver.name).await;
            tokio::time::sleep(period).await;
            let response = driver.node_info().await.and_then(|response| DriverInfo::new(&driver.name, response));
            match response {
                Ok(info) if info != current_info => {
                    volumes.node_info.set_driver(&driver.name, Some(info.clone()));
                    current_info = info;
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(driver = driver.name, %error, "cannot refresh a driver's volume limit"),
            }
        }
    };
    cancel.run_until_cancelled(refresh).await;
}

/// Waits until a driver's CSIDriver object has an update period, and returns it.
async fn wait_for_update_period(volumes: &Arc<CsiVolumes>, driver: &str) -> Duration {
    let (informer, key) = (volumes.driver_objects(), NamespacedName::new("", driver));
    let period = |store: &Store| {
        let object: CSIDriver = store.get(&key)?.object.deserialize().ok()?;
        u64::try_from(object.spec.node_allocatable_update_period_seconds?).ok()
    };
    loop {
        informer.wait_until(|store| period(store).is_some()).await;
        if let Some(seconds) = period(&informer.store()) {
            return Duration::from_secs(seconds.max(MIN_UPDATE_PERIOD_SECONDS));
        }
    }
}
