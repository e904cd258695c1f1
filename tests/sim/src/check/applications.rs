//! Invariants of the target's clients: a rotation locks out neither an application nor Revolve itself.

use model::{
    State,
    command::Command,
    feed::event::{EventSubject, ReasonCode, RevocationSubject},
    level::Level,
    name::CredentialName,
    process::rotation::RotationStage,
    resource::{
        credential::{Strategy, VersionState},
        schedule::OverlapEndAction,
    },
};

use super::{CheckerHistory, Invariant, InvariantResult, ensure};
use crate::{
    secrets::{Secret, login},
    setup::{ADMIN, ADMIN_SECRET, CONSUMERS},
    target_state::{TargetContents, TargetRequest},
};

/// The login that the required consumer uses for a credential with two users.
pub(super) struct ConsumerLogin {
    version: u32,
    user: String,
    secret: Secret,
}

/// The required consumer reads the current value of a credential and uses it from now on, as the agent does.
pub(super) fn switch_to_current(history: &mut CheckerHistory, credential: &CredentialName) {
    let state = &history.reference;
    let row = state.credentials().get(credential);
    let version = row
        .filter(|row| matches!(row.strategy, Strategy::AlternatingUsers { .. }))
        .and_then(|row| state.versions().get(&(credential.clone(), row.current?)))
        .filter(|version| version.state == VersionState::Active);
    let Some((version, (user, secret))) = version.and_then(|version| Some((version.number, login(version)?)))
    else {
        return;
    };
    if history
        .consumer_logins
        .insert(credential.clone(), ConsumerLogin { version, user, secret })
        .is_some_and(|previous| previous.version != version)
    {
        history.count_situation("consumer-switches-user");
    }
}

/// Forgets the consumer's logins that a revocation, a waiver or the overlap policy is allowed to break.
pub(super) fn forget_abandoned_logins(
    history: &mut CheckerHistory,
    before: &State,
    after: &State,
    command: &Command,
) {
    history.consumer_logins.retain(|credential, consumer_login| {
        let version = after.versions().get(&(credential.clone(), consumer_login.version));
        let is_revoked = matches!(command, Command::CreateRevocation(_))
            && version.is_none_or(|version| !version.state.is_live());
        !is_revoked
            && !is_waived(after, command, credential)
            && !was_overlap_cut_short(before, after, credential)
    });
}

pub(super) fn check_target(
    history: &mut CheckerHistory,
    request: &TargetRequest,
    contents: &TargetContents,
) -> InvariantResult {
    let keeps_working = |user: &str, secret| {
        let is_severed =
            matches!(request, TargetRequest::Sever { user: severed_user, .. } if severed_user == user);
        contents.accepts(user, secret) && !is_severed
    };
    ensure(keeps_working(ADMIN, ADMIN_SECRET), Invariant::AdminStaysEnabled, || {
        format!("after {request:?}")
    })?;
    let state = &history.reference;
    for (user, secret) in &contents.unadopted {
        ensure(
            keeps_working(user, *secret) || is_user_revoked(state, user),
            Invariant::UnadoptedLoginsWork,
            || {
                format!(
                    "no candidate was installed for `{user}`, and its application is locked out by {request:?}"
                )
            },
        )?;
    }
    for (credential, consumer_login) in &history.consumer_logins {
        // Before level 4, an abort ends the new version without waiting for its users.
        let is_excused =
            state.level() < Level::FOURTH && is_rolled_back(state, credential, consumer_login.version);
        ensure(
            keeps_working(&consumer_login.user, consumer_login.secret) || is_excused,
            Invariant::ConsumersKeepLogins,
            || {
                format!(
                    "the consumer uses version {} of `{credential}`, and is locked out by {request:?}",
                    consumer_login.version
                )
            },
        )?;
    }
    if let TargetRequest::Restore { credential, .. } = request {
        count_rollback(history, credential, contents);
    }
    Ok(())
}

/// Counts the rollbacks that could have broken these invariants, so that the tests can require some.
fn count_rollback(history: &mut CheckerHistory, credential: &CredentialName, contents: &TargetContents) {
    let user =
        history.reference.versions_of(credential).next_back().map(|candidate| candidate.principal.clone());
    if user.as_deref() == Some(ADMIN) {
        history.count_situation("abort-spares-the-admin");
    } else if user.is_some_and(|user| contents.unadopted.contains_key(&user)) {
        history.count_situation("abort-spares-an-unadopted-login");
    }
}

fn is_waived(state: &State, command: &Command, credential: &CredentialName) -> bool {
    let Command::WaiveReceipt(waiver) = command else { return false };
    let subject = state.events().get(&waiver.revision).map(|event| &event.about);
    waiver.consumer.as_str() == CONSUMERS[0]
        && matches!(subject, Some(EventSubject::Version { credential: name, .. }) if name == credential)
}

/// Whether `onOverlapEnd: retire` has just ended the wait for consumers.
fn was_overlap_cut_short(before: &State, after: &State, credential: &CredentialName) -> bool {
    before.rotations().values().any(|old| {
        old.credential == *credential
            && old.stage == RotationStage::Drain
            && old.policy.on_overlap_end == OverlapEndAction::Retire
            && old.drain_until.is_some_and(|end| end <= after.now())
            && after.rotations().get(&old.id).is_some_and(|new| new.stage == RotationStage::Retire)
    })
}

fn is_rolled_back(state: &State, credential: &CredentialName, version: u32) -> bool {
    state.rotations().values().any(|rotation| {
        rotation.credential == *credential
            && rotation.to == Some(version)
            && rotation.completed_stages.contains(RotationStage::Rollback)
    })
}

/// Revoking a whole credential also closes the users whose password Revolve never had.
fn is_user_revoked(state: &State, user: &str) -> bool {
    state.revocations().values().filter(|revocation| revocation.code != ReasonCode::Hold).any(|revocation| {
        let RevocationSubject::Credential(name) = &revocation.subject else { return false };
        state
            .credentials()
            .get(name)
            .is_some_and(|credential| credential.strategy.usernames().contains(&user))
    })
}
