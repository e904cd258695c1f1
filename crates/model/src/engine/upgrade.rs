//! Raises the feature level of the cluster, and converts the state where a level needs that.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::Apply,
    hooks::{self, CoreEvent},
    level::{FeatureLevel, Level, REVIEWS_REQUIRED_KEY},
    outcome::{CommandEffect, CommandOutcome},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseLevel {
    /// The highest level that all members have reported to the leader.
    pub to: Level,
}

impl Apply for RaiseLevel {
    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn detail(&self) -> String {
        format!("feature level {}", self.to)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let from = state.level();
        if self.to <= from {
            return Ok(CommandEffect::Unchanged);
        }
        let reaches = |level: Level| from < level && level <= self.to;
        if reaches(Level::FOURTH) {
            hooks::announce(state, CoreEvent::FourthLevelReached);
            state.start_generations();
            state.detach_audit_log();
        }
        if reaches(Level::FIFTH) {
            state.reserve_subscribed_names();
        }
        if reaches(Level::SIXTH) {
            state.convert_turns_to_states();
            state.record_effective_teams();
            state.assume_unnamed_acknowledgements();
        }
        let since = state.now();
        let keeps_requiring_reviews = reaches(Level::SIXTH) && state.requires_reviews_by_default();
        state.engine.levels.put(0, FeatureLevel { level: self.to, since });
        if keeps_requiring_reviews {
            state.engine.levels.put(REVIEWS_REQUIRED_KEY, FeatureLevel { level: from, since });
        }
        if reaches(Level::SIXTH) {
            state.repeat_undone_holds();
            state.record_earlier_locks();
            state.waive_guards_of_exposed_credentials();
        }
        if self.to >= Level::SIXTH {
            // Overlaps that are already running get watched too.
            state.check_drains();
        }
        Ok(CommandEffect::Changed)
    }
}
