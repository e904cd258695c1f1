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
pub(super) struct HeldLogin {
    version: u32,
    user: String,
    secret: Secret,
}

/// The required consumer reads the current value of a credential and uses it from now on, as the agent does.
pub(super) fn switch_to_current(book: &mut CheckerHistory, credential: &CredentialName) {
    let state = &book.reference;
    let row = state.credentials().get(credential);
    let version = row
        .filter(|row| matches!(row.strategy, Strategy::AlternatingUsers { .. }))
        .and_then(|row| state.versions().get(&(credential.clone(), row.current?)))
        .filter(|version| version.state == VersionState::Active);
    let Some((version, (user, secret))) = version.and_then(|it| Some((it.number, login(it)?))) else {
        return;
    };
    if book
        .held
        .insert(credential.clone(), HeldLogin { version, user, secret })
        .is_some_and(|it| it.version != version)
    {
        book.count_situation("consumer-switches-user");
    }
}

/// Forgets the held logins that a person or a policy has given up.
pub(super) fn excuse(book: &mut CheckerHistory, before: &State, after: &State, command: &Command) {
    book.held.retain(|credential, held| {
        let version = after.versions().get(&(credential.clone(), held.version));
        let is_revoked =
            matches!(command, Command::CreateRevocation(_)) && version.is_none_or(|it| !it.state.is_live());
        !is_revoked && !is_waived(after, command, credential) && !is_overlap_cut(before, after, credential)
    });
}

pub(super) fn check_target(
    book: &mut CheckerHistory,
    request: &TargetRequest,
    holdings: &TargetContents,
) -> InvariantResult {
    let keeps_working = |user: &str, secret| {
        let is_cut = matches!(request, TargetRequest::Sever { user: cut, .. } if cut == user);
        holdings.accepts(user, secret) && !is_cut
    };
    ensure(keeps_working(ADMIN, ADMIN_SECRET), Invariant::AdminStaysEnabled, || {
        format!("after {request:?}")
    })?;
    let state = &book.reference;
    for (user, secret) in &holdings.unadopted {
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
    for (credential, held) in &book.held {
        // Before level 4, an abort ends the new version without waiting for its users.
        let is_excused = state.level() < Level::FOURTH && is_rolled_back(state, credential, held.version);
        ensure(keeps_working(&held.user, held.secret) || is_excused, Invariant::ConsumersKeepLogins, || {
            format!(
                "the consumer uses version {} of `{credential}`, and is locked out by {request:?}",
                held.version
            )
        })?;
    }
    if let TargetRequest::Restore { credential, .. } = request {
        count_rollback(book, credential, holdings);
    }
    Ok(())
}

/// Counts the rollbacks that could have broken these invariants, so that the tests can require some.
fn count_rollback(book: &mut CheckerHistory, credential: &CredentialName, holdings: &TargetContents) {
    let user =
        book.reference.versions_of(credential).next_back().map(|candidate| candidate.principal.clone());
    if user.as_deref() == Some(ADMIN) {
        book.count_situation("abort-spares-the-admin");
    } else if user.is_some_and(|user| holdings.unadopted.contains_key(&user)) {
        book.count_situation("abort-spares-an-unadopted-login");
    }
}

fn is_waived(state: &State, command: &Command, credential: &CredentialName) -> bool {
    let Command::WaiveReceipt(waiver) = command else { return false };
    let about = state.events().get(&waiver.revision).map(|event| &event.about);
    waiver.consumer.as_str() == CONSUMERS[0]
        && matches!(about, Some(EventSubject::Version { credential: name, .. }) if name == credential)
}

/// Whether `onOverlapEnd: retire` has just ended the wait for consumers.
fn is_overlap_cut(before: &State, after: &State, credential: &CredentialName) -> bool {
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
            && rotation.passed.contains(RotationStage::Rollback)
    })
}

/// Revoking a whole credential also closes the users whose password Revolve never had.
fn is_user_revoked(state: &State, user: &str) -> bool {
    state.revocations().values().filter(|row| row.code != ReasonCode::Hold).any(|row| {
        let RevocationSubject::Credential(name) = &row.subject else { return false };
        state
            .credentials()
            .get(name)
            .is_some_and(|credential| credential.strategy.usernames().contains(&user))
    })
}
