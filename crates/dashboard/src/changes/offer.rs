//! Decides whether a change is possible, so that pages do not offer changes that would be refused.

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
use crate::request::PageRequest;

pub(crate) fn is_offered(request: &PageRequest, state: &State, change: Change, name: &str) -> bool {
    obstacle(request, state, change, name).is_none()
}

/// Whether the object belongs to the owners and environments that the user's token is limited to.
pub(crate) fn is_within_limits(request: &PageRequest, state: &State, change: Change, name: &str) -> bool {
    let token = state.tokens().get(&request.caller.token).filter(|token| !token.is_unlimited());
    token.is_none_or(|token| same_scope(change, name).is_none_or(|it| state.beyond(token, &it).is_none()))
}

/// Returns the reason why the change would be refused, as far as the state shows one.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "pages offer the other changes based on the object's stage"
)]
pub(super) fn obstacle(request: &PageRequest, state: &State, change: Change, name: &str) -> Option<String> {
    if !request.may(change.action()) {
        return Some("your role may not do this".to_owned());
    }
    if !is_within_limits(request, state, change, name) {
        return Some("it is outside the limits of your token".to_owned());
    }
    let allows = |row: &Rotation, event| transition(row.stage, event, row.order, row.passed).is_ok();
    let schedule = || state.schedules().get(&name.parse().ok()?);
    let (is_blocked, reason) = match change {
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
    is_blocked.then(|| reason.to_owned())
}

/// Renders the CLI command for a rotation that is waiting for its new value. The dashboard never accepts secrets.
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

/// Builds a command that affects the same object as the change, to check the token's limits. It is never applied.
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
