//! A client that adds windows to schedules and declares freezes during the run.

use std::sync::Arc;

use cluster::sim::time;
use model::{
    State,
    command::{Command, PutFreeze, PutSchedule, RemoveFreeze},
    resource::schedule::ScheduleSettings,
    resource::{notification::Selector, schedule::Stagger},
    time::{Span, Time},
    timing::{Dates, Timing},
};

use crate::{
    chance::Chance,
    client::Client,
    clock::truth,
    member::any_node,
    setup::{self, parsed},
    world::World,
};

/// The windows of schedules: the even minutes, and the odd ones.
pub(crate) const WINDOWS: [&str; 2] = ["*/2 * * * *", "1-59/2 * * * *"];

/// Changes the calendar until faults end.
pub(crate) async fn run(world: Arc<World>, mut planner: Client) {
    while !world.is_quiet() {
        if let Some(node) = any_node(&world.members, &mut planner.chance) {
            let command = choose(&node.local(), &mut planner.chance);
            planner.ask(&node, command).await;
        }
        time::sleep(planner.chance.millis(500..=5_000)).await;
    }
}

/// Formats a time for a freeze: in UTC, to the second.
pub(crate) fn written(at: Time) -> String {
    at.to_string()[.."2027-01-15T08:00:00".len()].to_owned()
}

fn choose(state: &State, chance: &mut Chance) -> Command {
    let name = parsed(&format!("freeze-{}", chance.number(0..=1)));
    match chance.number(0..=9) {
        0 if state.freezes().contains(&name) => RemoveFreeze { name }.into(),
        0..=2 => {
            let from = truth().plus(Span::seconds(chance.number(0..=5)));
            let to = from.plus(Span::seconds(chance.number(3..=15)));
            let targets = chance.permille(400).then(setup::target_name).into_iter().collect();
            PutFreeze {
                name,
                owner: "finance".into(),
                reason: "the end of the month".into(),
                dates: vec![Dates { from: written(from), to: written(to) }],
                zone: "UTC".into(),
                selector: Selector { targets, ..Selector::default() },
                labels: Default::default(),
            }
            .into()
        }
        _ => schedule(chance).into(),
    }
}

fn schedule(chance: &mut Chance) -> PutSchedule {
    let number = chance.number(0..=3);
    let expression = chance.one_of(&WINDOWS).copied().filter(|_| chance.permille(500));
    PutSchedule {
        timing: Timing::Every { period: Span::seconds(chance.number(4..=12)), phase: Span(0) },
        settings: ScheduleSettings {
            window: expression.map(|it| Timing::Cron { expression: it.into(), zone: "UTC".into() }),
            stagger: chance.permille(300).then_some(Stagger { at_once: 1, gap: Span::seconds(2) }),
            ..Default::default()
        },
        job_wait: Span::seconds(chance.number(1..=8)),
        ..setup::schedule(number, chance)
    }
}
