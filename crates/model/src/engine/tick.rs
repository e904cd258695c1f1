//! The tick command fires all due timers in time order.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::Apply,
    outcome::{CommandEffect, CommandOutcome},
    state::Timer,
    time::Time,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {}

impl Apply for Tick {
    fn object(&self) -> String {
        String::new()
    }

    fn is_audited(&self) -> bool {
        false
    }

    /// The loop terminates because each timer moves or ends when it fires.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let now = state.now();
        let due: Vec<(Time, Timer)> = state.timers.iter().take_while(|(at, _)| *at <= now).cloned().collect();
        for (_, timer) in &due {
            match timer {
                Timer::Schedule(name) => state.fire_schedule(name),
                Timer::Event(revision) => state.escalate_overdue_event(*revision),
                Timer::Waivers(consumer) => state.expire_waivers(consumer),
                Timer::ConsumerJob(key) => state.expire_job(key),
                Timer::Instance(key) => state.expire_instance(key),
                Timer::Feature(timer) => timer.fire(state),
                Timer::Job(job) => state.handle_job_timer(*job, now),
            }
        }
        Ok(if due.is_empty() { CommandEffect::Unchanged } else { CommandEffect::Changed })
    }
}
