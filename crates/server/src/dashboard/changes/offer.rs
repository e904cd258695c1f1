//! Decides whether a change can work, so that no page offers one that cannot.

use maud::{Markup, html};
use model::{
    State,
    command::{
        ApproveGrant, CloseFinding, Command, EndLeases, LiftRevocation, LockIdentity, ReplayConsumer,
        RetryRotation, Revoke, TriggerSchedule,
    },
    feed::event::{ReasonCode, Subject},
    process::{
        attempt::{Job, Step},
        rotation::{Event, Rotation, Stage, transition},
    },
    resource::credential::Credential,
    time::Span,
};

use super::Change;
use crate::dashboard::request::PageRequest;

pub(in crate::dashboard) fn is_offered(
    visit: &PageRequest,
    state: &State,
    change: Change,
    name: &str,
) -> bool {
    obstacle(visit, state, change, name).is_none()
}

/// Whether the object is of the owners and environments that the reader's token is limited to.
pub(in crate::dashboard) fn is_within_limits(
    visit: &PageRequest,
    state: &State,
    change: Change,
    name: &str,
) -> bool {
    let token = state.tokens().get(&visit.caller.token).filter(|token| !token.is_unlimited());
    token.is_none_or(|token| same_scope(change, name).is_none_or(|it| state.beyond(token, &it).is_none()))
}

/// Why the change would be refused, as far as the state tells.
#[expect(clippy::wildcard_enum_match_arm, reason = "the pages of the others offer them by their stage")]
pub(super) fn obstacle(visit: &PageRequest, state: &State, change: Change, name: &str) -> Option<String> {
    if !visit.may(change.action()) {
        return Some("your role may not do this".to_owned());
    }
    if !is_within_limits(visit, state, change, name) {
        return Some("it is outside the limits of your token".to_owned());
    }
    let allows = |row: &Rotation, event| transition(row.stage, event, row.order, row.passed).is_ok();
    let schedule = || state.schedules().get(&name.parse().ok()?);
    let (is_blocked, why) = match change {
        Change::Trigger => {
            return keeps_from_rotating(state, state.credentials().get(&schedule()?.credential)?);
        }
        Change::Pause => (schedule()?.paused.is_some(), "it is paused already"),
        Change::Resume => (schedule()?.paused.is_none(), "it is not paused"),
        Change::Abort => {
            (!allows(rotation(state, name)?, Event::AbortRequested), "it cannot go back any more")
        }
        Change::Retry => (rotation(state, name)?.stage != Stage::Quarantined, "it has not stopped"),
        Change::Confirm => (step_by_hand(state, name).is_none(), "it waits for no person"),
        Change::Revoke => {
            let row = state.credentials().get(&name.parse().ok()?)?;
            let is_dead = state.versions_of(&row.name).next().is_some()
                && row.rotation.is_none()
                && !state.versions_of(&row.name).rev().any(|version| version.state.is_live());
            (is_dead, "it has no working login")
        }
        Change::Lock => (state.is_locked(&name.parse().ok()?), "it is locked already"),
        Change::Unlock => (!state.is_locked(&name.parse().ok()?), "it is not locked"),
        _ => return None,
    };
    is_blocked.then(|| why.to_owned())
}

/// The command for a rotation that waits for its new value. No page takes a secret.
pub(super) fn hand_over(state: &State, id: &str) -> Option<Markup> {
    (step_by_hand(state, id) == Some(Step::Install)).then(|| {
        html! {
            p {
                "It waits for the new value, which no page takes. Save the value in a file and run "
                code { "revolve rotation confirm " (id) " --evidence TICKET --secret-file FILE" }
            }
        }
    })
}

fn rotation<'a>(state: &'a State, id: &str) -> Option<&'a Rotation> {
    state.rotations().get(&id.parse().ok()?)
}

fn step_by_hand(state: &State, id: &str) -> Option<Step> {
    state.waits_for_person(Job::Rotation(id.parse().ok()?))
}

fn keeps_from_rotating(state: &State, row: &Credential) -> Option<String> {
    match state.rotation_in_the_way(&row.name) {
        Some(open) => Some(format!("it is being rotated by {open}")),
        None => (row.current.is_none() && state.is_locked(&row.identity))
            .then(|| "its identity is locked".to_owned()),
    }
}

/// A command that touches what the change touches. It is never applied.
fn same_scope(change: Change, name: &str) -> Option<Command> {
    let reason = String::new();
    Some(match change {
        Change::Trigger | Change::Pause | Change::Resume => {
            TriggerSchedule { name: name.parse().ok()? }.into()
        }
        Change::Abort | Change::Retry | Change::Confirm => RetryRotation { id: name.parse().ok()? }.into(),
        Change::Revoke => {
            let subject = Subject::Credential(name.parse().ok()?);
            Revoke { subject, code: ReasonCode::Unspecified, reason, ack_within: Span(0) }.into()
        }
        Change::Lift => LiftRevocation { id: name.parse().ok()?, reason }.into(),
        Change::Waive | Change::Wake => ReplayConsumer { name: name.parse().ok()?, after: 0 }.into(),
        Change::Approve | Change::Deny | Change::Withdraw | Change::End | Change::Review => {
            ApproveGrant { id: name.parse().ok()? }.into()
        }
        Change::EndLease => {
            let id = Some(name.parse().ok()?);
            EndLeases { id, task: String::new(), step: String::new(), identity: None, reason }.into()
        }
        Change::Close => CloseFinding { id: name.parse().ok()?, reason }.into(),
        Change::Lock | Change::Unlock => LockIdentity { name: name.parse().ok()?, reason }.into(),
        Change::Check | Change::Ask => return None,
    })
}
