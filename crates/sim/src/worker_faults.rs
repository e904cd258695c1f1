//! Faults of the remote workers.

use std::sync::Arc;

use cluster::sim::time;

use crate::{remote::WORKERS, rng::SeededRng, world::World};

/// Disconnects workers, sometimes all of them, until faults end.
pub(crate) async fn run(world: Arc<World>, mut chance: SeededRng) {
    loop {
        time::sleep(chance.millis(500..=8_000)).await;
        if world.is_quiet() {
            return;
        }
        let Ok(place) = usize::try_from(chance.number(0..=WORKERS - 1)) else { continue };
        let away = chance.millis(500..=6_000);
        if world.workers.is_connected(place) {
            world.count("worker-lost");
            world.workers.disconnect(place, away);
        }
    }
}
