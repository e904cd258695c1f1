//! Simulated consumer jobs. Each starts, sends heartbeats, and then either finishes or dies silently.

use std::sync::Arc;

use cluster::sim::time;
use model::{
    command::{Command, EndJob, RenewJob, StartJob},
    name::{ConsumerName, JobName},
    time::Span,
};

use crate::member::any_node;
use crate::rng::SeededRng;
use crate::setup;
use crate::setup::parsed;
use crate::world::World;

/// Runs one job after another until faults end.
pub(crate) async fn run(world: Arc<World>, runner: u64, mut rng: SeededRng) {
    let consumer: ConsumerName = parsed(setup::CONSUMERS[0]);
    for number in 0_u64.. {
        time::sleep(rng.millis(200..=4_000)).await;
        if world.have_faults_ended() {
            return;
        }
        let credential = setup::credential_name(rng.number(0..=3));
        let name: JobName = parsed(&format!("job-{runner}-{number}"));
        let start = StartJob {
            credential: credential.clone(),
            name: name.clone(),
            consumer: consumer.clone(),
            version: None,
            ttl: Span::seconds(rng.number(4..=10)),
        };
        if !propose(&world, &mut rng, start.into()).await {
            continue;
        }
        let renew =
            RenewJob { credential: credential.clone(), name: name.clone(), consumer: consumer.clone() };
        for _ in 0..rng.number(1..=6) {
            time::sleep(rng.millis(1_000..=3_000)).await;
            propose(&world, &mut rng, renew.clone().into()).await;
        }
        if rng.permille(200) {
            world.record_fault("job-dies");
        } else {
            let end = EndJob { credential, name, consumer: Some(consumer.clone()), reason: String::new() };
            propose(&world, &mut rng, end.into()).await;
        }
    }
}

/// Returns whether the command is known to have succeeded.
async fn propose(world: &World, rng: &mut SeededRng, command: Command) -> bool {
    let Some(node) = any_node(&world.members, rng) else { return false };
    matches!(node.propose(setup::CONSUMERS[0].into(), command).await, Ok(Ok(_)))
}
