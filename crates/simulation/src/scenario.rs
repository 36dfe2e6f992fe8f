//! The phases of a run.

use crate::world::World;
use std::time::Duration;

/// Injects faults into an idle cluster.
pub(crate) async fn run(world: World) -> Result<(), String> {
    world.inject_faults(Duration::from_secs(120)).await;
    Ok(())
}
