//! Temporary users that can log in after their grant or lease has ended, for example because a database was restored.

use serde::{Deserialize, Serialize};
use types::target::TEMPORARY_PREFIX;

use crate::{
    Actor, State,
    apply::{Apply, check},
    caps,
    finding::Kind,
    level::Level,
    name::TargetName,
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    process::grant::{Grant, GrantStage},
};

/// Reports a temporary user that the target shows as enabled, although no grant needs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRevivedUser {
    pub target: TargetName,
    pub user: String,
}

impl Apply for RecordRevivedUser {
    const SINCE: Level = Level::SIXTH;

    fn object(&self) -> String {
        format!("target/{}", self.target)
    }

    fn detail(&self) -> String {
        format!("enabled again: {}", self.user)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let Self { target, user } = self;
        check::max_length("user", user, caps::TEXT_BYTES)?;
        state.require_target(target)?;
        if state.is_revived_user_reported(target, user) {
            return Ok(CommandEffect::Unchanged);
        }
        let (text, identity) = match state.finished_grant_of(user) {
            Some(grant) => (
                note!(TemporaryUserRevived, user, grant.id, target),
                grant.lease.as_ref().map(|lease| lease.identity.clone()),
            ),
            None => (note!(TemporaryUserUnknown, user, target), None),
        };
        let object = revived_user_object(target, user);
        state.record_finding_at(target, identity.as_ref(), Kind::EndOutstanding, &object, text);
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// The grant or lease that had this user, if its teardown is complete and it has not been pruned.
    #[must_use]
    pub fn finished_grant_of(&self, user: &str) -> Option<&Grant> {
        self.grants().values().find(|grant| {
            matches!(grant.stage, GrantStage::AwaitingReview | GrantStage::Reviewed)
                && grant.principal.as_deref() == Some(user)
        })
    }

    /// The revived users of the target whose findings are open.
    #[must_use]
    pub fn reported_revived_users(&self, target: &TargetName) -> Vec<&str> {
        let prefix = revived_user_object(target, "");
        let findings = self.findings().values().filter(|finding| finding.kind == Kind::EndOutstanding);
        let users = findings.filter_map(|finding| finding.object.strip_prefix(prefix.as_str()));
        users.filter(|user| user.starts_with(TEMPORARY_PREFIX)).collect()
    }

    #[must_use]
    pub fn is_revived_user_reported(&self, target: &TargetName, user: &str) -> bool {
        self.recorded_finding(Kind::EndOutstanding, &revived_user_object(target, user)).is_some()
    }
}

fn revived_user_object(target: &TargetName, user: &str) -> String {
    format!("target/{target}/{user}")
}
