//! The temporary users that a restore may have lost. They expire at their targets, but their open sessions remain.
//!
//! Each target that may have such users gets a finding. The leader closes it once it has removed them. If there were
//! any, another finding stays, because the records with which their changes would be compared are lost too.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::Apply,
    finding::Kind,
    level::Level,
    name::{FindingId, TargetName},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    process::grant::GrantStage,
};

/// Reports that the target has temporary users of this cluster whose grants or leases are lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLostUsers {
    pub target: TargetName,
}

impl Apply for RecordLostUsers {
    const SINCE: Level = Level::SIXTH;

    fn object(&self) -> String {
        users_object(&self.target)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let (target, object) = (&self.target, users_object(&self.target));
        state.require_target(target)?;
        if state.recorded_finding(Kind::GrantLeftover, &object).is_some() {
            return Ok(CommandEffect::Unchanged);
        }
        state.record_finding_at(
            target,
            None,
            Kind::GrantLeftover,
            &object,
            note!(LostUsersUnchecked, target),
        );
        Ok(CommandEffect::Changed)
    }
}

impl State {
    pub(super) fn record_possibly_lost_users(&mut self) {
        let leased = self.templates().values().map(|template| &template.target);
        let granted =
            self.targets().values().filter(|it| !it.break_glass_roles.is_empty()).map(|it| &it.name);
        for target in BTreeSet::from_iter(leased.chain(granted).cloned()) {
            let text = note!(TemporaryUsersLost, target);
            self.record_finding_at(&target, None, Kind::SecretLost, &users_object(&target), text);
        }
    }

    /// The open finding that says that the target may have temporary users that this state does not know.
    #[must_use]
    pub fn lost_users_finding(&self, target: &TargetName) -> Option<FindingId> {
        self.restoration().get(&0)?;
        self.recorded_finding(Kind::SecretLost, &users_object(target)).map(|finding| finding.id)
    }

    /// The temporary users that the cluster is using or will remove, at all targets, because several may share a server.
    #[must_use]
    pub fn known_temporary_users(&self) -> BTreeSet<&str> {
        let known = self
            .grants()
            .values()
            .filter(|grant| grant.stage == GrantStage::Active || grant.stage.step().is_some());
        known.filter_map(|grant| grant.principal.as_deref()).collect()
    }
}

fn users_object(target: &TargetName) -> String {
    format!("target/{target}")
}
