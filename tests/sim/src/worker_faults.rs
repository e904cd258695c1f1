//! Faults of the remote workers.

use std::sync::Arc;

use cluster::sim::time;

use crate::{remote::WORKERS, rng::SeededRng, world::World};

/// Disconnects workers, sometimes all of them, until faults end.
pub(crate) async fn run(world: Arc<World>, mut rng: SeededRng) {
    loop {
        time::sleep(rng.millis(500..=8_000)).await;
        if world.have_faults_ended() {
            return;
        }
        let Ok(worker_index) = usize::try_from(rng.number(0..=WORKERS - 1)) else { continue };
        let downtime = rng.millis(500..=6_000);
        if world.workers.is_connected(worker_index) {
            world.record_fault("worker-lost");
            world.workers.disconnect(worker_index, downtime);
        }
    }
}
