//! After a cluster has run with a fast clock, its timestamps are ahead until the correct clock has caught up.
//! The leader records its clock meanwhile, so that a restore can tell when the state really ends.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::Apply,
    level::Level,
    outcome::{CommandEffect, CommandOutcome},
    time::{Span, Time},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordClockLead {
    /// How far this command's timestamp is ahead of the leader's clock.
    pub lead: Span,
}

impl Apply for RecordClockLead {
    const SINCE: Level = Level::SIXTH;

    fn object(&self) -> String {
        String::new()
    }

    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        state.counters.clock_lead = Some((state.now(), self.lead));
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Converts the timestamp of a command to a time that the correct clock had reached when it was
    /// committed.
    #[must_use]
    pub fn clock_time(&self, timestamp: Time) -> Time {
        match self.counters.clock_lead {
            // The timestamps advance at half speed, so the clock catches up with them one lead later.
            Some((at, lead)) if timestamp < at.plus(lead) => timestamp.min(Time(at.0.saturating_sub(lead.0))),
            Some(_) | None => timestamp,
        }
    }
}
