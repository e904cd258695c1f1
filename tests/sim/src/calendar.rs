//! A client that adds windows to schedules and declares freezes during the run.

use std::sync::Arc;

use cluster::sim::time;
use model::{
    State,
    command::{Command, PutFreeze, PutSchedule, RemoveFreeze},
    resource::schedule::ScheduleSettings,
    resource::{notification::ResourceSelector, schedule::Stagger},
    time::Span,
    timing::{DateRange, Timing},
};

use crate::client::SimClient;
use crate::clock::true_time;
use crate::member::any_node;
use crate::rng::SeededRng;
use crate::setup;
use crate::setup::{WINDOWS, format_freeze_time, parsed};
use crate::world::World;

/// Changes the calendar until faults end.
pub(crate) async fn run(world: Arc<World>, mut planner: SimClient) {
    while !world.have_faults_ended() {
        if let Some(node) = any_node(&world.members, &mut planner.rng) {
            let command = random_command(&node.local_state(), &mut planner.rng);
            planner.propose(&node, command).await;
        }
        time::sleep(planner.rng.millis(500..=5_000)).await;
    }
}

fn random_command(state: &State, rng: &mut SeededRng) -> Command {
    let name = parsed(&format!("freeze-{}", rng.number(0..=1)));
    match rng.number(0..=9) {
        0 if state.freezes().contains(&name) => RemoveFreeze { name }.into(),
        0..=2 => {
            let from = true_time().plus(Span::seconds(rng.number(0..=5)));
            let to = from.plus(Span::seconds(rng.number(3..=15)));
            let targets = rng.permille(400).then(setup::target_name).into_iter().collect();
            PutFreeze {
                name,
                owner: "finance".into(),
                reason: "the end of the month".into(),
                dates: vec![DateRange { from: format_freeze_time(from), to: format_freeze_time(to) }],
                zone: "UTC".into(),
                selector: ResourceSelector { targets, ..ResourceSelector::default() },
                labels: Default::default(),
            }
            .into()
        }
        _ => schedule(rng).into(),
    }
}

fn schedule(rng: &mut SeededRng) -> PutSchedule {
    let number = rng.number(0..=3);
    let window = match rng.one_of(&WINDOWS).copied() {
        Some(cron) if rng.permille(500) => Some(Timing::Cron { expression: cron.into(), zone: "UTC".into() }),
        Some(_) | None => None,
    };
    PutSchedule {
        timing: Timing::Every { period: Span::seconds(rng.number(4..=12)), phase: Span(0) },
        settings: ScheduleSettings {
            window,
            stagger: rng.permille(300).then_some(Stagger { at_once: 1, gap: Span::seconds(2) }),
            ..Default::default()
        },
        job_wait: Span::seconds(rng.number(1..=8)),
        ..setup::schedule(number, rng)
    }
}
