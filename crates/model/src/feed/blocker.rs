//! The reason that an instance gives for an event that it has not enforced yet. Findings quote it.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check, truncate_str},
    caps,
    level::Level,
    name::ConsumerName,
    outcome::{CommandEffect, CommandOutcome},
};

/// An instance that does not report its state, such as a gate, says why it has not enforced its events yet. Unlike a
/// failure, that halts nothing. Its next enforcement clears the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportBlocker {
    pub consumer: ConsumerName,
    pub instance: String,
    pub reason: String,
}

impl Apply for ReportBlocker {
    const SINCE: Level = Level::SIXTH;

    fn object(&self) -> String {
        format!("consumer/{}", self.consumer)
    }

    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::optional_text("reason", &self.reason)?;
        let key = (self.consumer.clone(), self.instance.clone());
        let reason = truncate_str(&self.reason, caps::PLACE_BYTES);
        if state.instances().get(&key).is_none_or(|row| row.status.program != 0 || row.problem == reason) {
            return Ok(CommandEffect::Unchanged);
        }
        state.feed.instances.update(&key, |row| reason.clone_into(&mut row.problem));
        Ok(CommandEffect::Changed)
    }
}
