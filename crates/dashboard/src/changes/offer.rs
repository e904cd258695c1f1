//! Decides whether a change is possible, so that pages do not offer changes that would be refused.

use maud::{Html, html};
use model::{
    State,
    command::{
        ApproveGrant, CloseFinding, Command, CreateRevocation, EndGrant, EndLeases, LiftRevocation,
        LockIdentity, ReplayConsumer, RetryRotation, TriggerSchedule,
    },
    feed::event::{ReasonCode, RevocationSubject},
    process::{
        attempt::{Job, Step},
        rotation::{Rotation, RotationEvent, RotationStage, transition},
    },
    resource::credential::Credential,
    time::Span,
};

use crate::{change_kind::Change, request::PageRequest};

pub(crate) fn is_offered(request: &PageRequest, state: &State, change: Change, name: &str) -> bool {
    refusal_reason(request, state, change, name).is_none()
}

/// Whether the object belongs to the owners and environments that the user's token is limited to.
pub(crate) fn is_within_limits(request: &PageRequest, state: &State, change: Change, name: &str) -> bool {
    let token = state.tokens().get(&request.caller.token).filter(|token| !token.is_unlimited());
    token.is_none_or(|token| {
        command_with_same_scope(change, name)
            .is_none_or(|command| state.scope_violation(token, change.action().roles(), &command).is_none())
    })
}

/// Returns the reason why the change would be refused, as far as the state shows one.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "pages offer the other changes based on the object's stage"
)]
pub(super) fn refusal_reason(
    request: &PageRequest,
    state: &State,
    change: Change,
    name: &str,
) -> Option<String> {
    if !request.is_allowed(change.action()) {
        return Some("your role may not do this".to_owned());
    }
    if !is_within_limits(request, state, change, name) {
        return Some("it is outside the limits of your token".to_owned());
    }
    let allows = |rotation: &Rotation, event| {
        transition(rotation.stage, event, rotation.order, rotation.completed_stages).is_ok()
    };
    let schedule = || state.schedules().get(&name.parse().ok()?);
    let (is_blocked, reason) = match change {
        Change::Trigger => {
            return rotation_blocker(state, state.credentials().get(&schedule()?.credential)?);
        }
        Change::Pause => (schedule()?.paused.is_some(), "it is paused already"),
        Change::Resume => (schedule()?.paused.is_none(), "it is not paused"),
        Change::Abort => {
            let rotation = find_rotation(state, name)?;
            let can_abort =
                allows(rotation, RotationEvent::AbortRequested) || state.has_kept_old_version(rotation);
            (!can_abort, "it can no longer be rolled back")
        }
        Change::Retry => {
            (find_rotation(state, name)?.stage != RotationStage::Quarantined, "it has not stopped")
        }
        Change::Confirm => (pending_manual_step(state, name).is_none(), "it is not waiting for confirmation"),
        Change::Revoke => {
            let credential = state.credentials().get(&name.parse().ok()?)?;
            let has_only_dead_versions = state.versions_of(&credential.name).next().is_some()
                && credential.rotation.is_none()
                && !state.versions_of(&credential.name).rev().any(|version| version.state.is_live());
            (has_only_dead_versions, "it has no working login")
        }
        Change::Lock => (state.is_locked(&name.parse().ok()?), "it is locked already"),
        Change::Unlock => (!state.is_locked(&name.parse().ok()?), "it is not locked"),
        _ => return None,
    };
    is_blocked.then(|| reason.to_owned())
}

/// Renders the CLI command for a rotation that is waiting for its new value. The dashboard never accepts secrets.
pub(super) fn render_secret_instructions(state: &State, id: &str) -> Option<Html> {
    (pending_manual_step(state, id) == Some(Step::Install)).then(|| {
        html! {
            p {
                "The rotation needs the new secret, which you cannot enter in the dashboard. Save it in a file and run "
                code { "revolve rotation confirm " (id) " --evidence TICKET --secret-file FILE" }
            }
        }
    })
}

fn find_rotation<'a>(state: &'a State, id: &str) -> Option<&'a Rotation> {
    state.rotations().get(&id.parse().ok()?)
}

fn pending_manual_step(state: &State, id: &str) -> Option<Step> {
    state.pending_manual_step(Job::Rotation(id.parse().ok()?))
}

fn rotation_blocker(state: &State, credential: &Credential) -> Option<String> {
    match state.rotation_blocking_request(&credential.name) {
        Some(rotation_id) => Some(format!("it is being rotated by {rotation_id}")),
        None => (credential.current.is_none() && state.is_locked(&credential.identity))
            .then(|| "its identity is locked".to_owned()),
    }
}

/// Builds a command that affects the same object as the change, to check the token's limits. It is never applied.
fn command_with_same_scope(change: Change, name: &str) -> Option<Command> {
    let reason = String::new();
    Some(match change {
        Change::Trigger | Change::Pause | Change::Resume => {
            TriggerSchedule { name: name.parse().ok()? }.into()
        }
        Change::Abort | Change::Retry | Change::Confirm => RetryRotation { id: name.parse().ok()? }.into(),
        Change::Revoke => {
            let subject = RevocationSubject::Credential(name.parse().ok()?);
            CreateRevocation {
                subject,
                code: ReasonCode::Unspecified,
                reason: reason.into(),
                ack_within: Span(0),
            }
            .into()
        }
        Change::Lift => LiftRevocation { id: name.parse().ok()?, reason }.into(),
        Change::Waive | Change::Wake => ReplayConsumer { name: name.parse().ok()?, after: 0 }.into(),
        Change::Approve | Change::Deny | Change::Review => ApproveGrant { id: name.parse().ok()? }.into(),
        Change::Withdraw | Change::End => EndGrant { id: name.parse().ok()?, reason }.into(),
        Change::EndLease => {
            let id = Some(name.parse().ok()?);
            EndLeases { id, task: String::new(), step: String::new(), identity: None, reason }.into()
        }
        Change::Close => CloseFinding { id: name.parse().ok()?, reason }.into(),
        Change::Lock | Change::Unlock => LockIdentity { name: name.parse().ok()?, reason }.into(),
        Change::Check | Change::Ask => return None,
    })
}
