//! Invariants of the target, checked at each request to it.

use model::{
    State,
    process::attempt::{Job, Step},
    resource::credential::VersionState,
};

use super::{CheckerHistory, Invariant, InvariantResult, ensure, violated, waiting};
use crate::{
    mishaps::HOSTS,
    secrets::{Secret, login, unseal},
    target_state::{TargetContents, TargetRequest},
};

pub(super) fn check(
    history: &CheckerHistory,
    job: Job,
    fence: u64,
    request: &TargetRequest,
    contents: &TargetContents,
) -> InvariantResult {
    let Some((intended_job, step)) = history.intents.get(&fence) else {
        return violated(
            Invariant::IntentBeforeEffect,
            format!("{request:?} under {fence}, for which no intent was committed"),
        );
    };
    // A grant's `Sever` disables the user again when it is retried, because the primary may have changed.
    let disables_again =
        matches!((job, *step, request), (Job::Grant(_), Step::Sever, TargetRequest::Disable { .. }));
    ensure(
        *intended_job == job && (is_allowed_in_step(*step, request) || disables_again),
        Invariant::IntentBeforeEffect,
        || format!("{request:?} for {job} under {fence}, which is `{}` of {intended_job}", step.as_str()),
    )?;
    something_logs_in(&history.reference, contents, request)?;
    waiting::check_target(&history.reference, request, contents)?;
    let revived_login =
        history.destroyed_logins.iter().find(|(user, secret)| contents.accepts(user, *secret));
    ensure(revived_login.is_none(), Invariant::DestroyedIsRefused, || {
        format!("{revived_login:?} logs in after {request:?}")
    })?;
    let has_no_session = |login: &&(String, Secret)| !contents.sessions.contains_key(*login);
    ensure(
        history.destroyed_logins.iter().all(|login| has_no_session(&login)),
        Invariant::SessionsAreCut,
        || format!("a session of a version that was proven refused is still open after {request:?}"),
    )?;
    if let TargetRequest::Publish { credential, secret } = request {
        let was_verified = history.reference.versions_of(credential).any(|version| {
            version.sealed.as_ref().and_then(unseal) == Some(*secret)
                && (version.verified.is_some() || version.number == 1)
        });
        ensure(was_verified, Invariant::PublishedWasVerified, || format!("{credential} shows {secret}"))?;
    }
    Ok(())
}

/// Whether a step may send this request to the target.
fn is_allowed_in_step(step: Step, request: &TargetRequest) -> bool {
    match request {
        TargetRequest::Probe { .. } => {
            // `Retire` probes the administrative user instead of disabling it.
            matches!(
                step,
                Step::Probe
                    | Step::Verify
                    | Step::ProveRefused
                    | Step::Rollback
                    | Step::Install
                    | Step::Retire
            )
        }
        // `Publish` and `Sever` add the key at a host that has come back since `Install`.
        TargetRequest::Install { user, .. } => {
            matches!(step, Step::Install | Step::Rollback)
                || matches!(step, Step::Publish | Step::Sever) && user.ends_with(HOSTS)
        }
        TargetRequest::Retire { .. } | TargetRequest::Disable { .. } => {
            matches!(step, Step::Retire | Step::Rollback)
        }
        TargetRequest::Sever { .. } => matches!(step, Step::Sever | Step::Rollback),
        TargetRequest::InstallTemporary { .. } => step == Step::Install,
        TargetRequest::Remove { .. } => step == Step::Remove,
        TargetRequest::Stage { .. } => matches!(step, Step::Install | Step::Publish),
        TargetRequest::Publish { .. } => step == Step::Publish,
        TargetRequest::Restore { .. } => step == Step::Rollback,
    }
}

/// While a credential has a current version, some live version must log in.
pub(super) fn something_logs_in(
    state: &State,
    contents: &TargetContents,
    request: &TargetRequest,
) -> InvariantResult {
    for credential in
        state.credentials().values().filter(|row| row.current.is_some() && !state.has_key_ring(row))
    {
        let has_working_login = state
            .versions_of(&credential.name)
            .filter(|version| version.state.is_live())
            .filter_map(login)
            .any(|(user, secret)| contents.accepts(&user, secret));
        ensure(has_working_login, Invariant::SomethingLogsIn, || {
            format!("no version of `{}` logs in after {request:?}", credential.name)
        })?;
    }
    Ok(())
}

/// The secrets of versions that holders should use, with their users.
pub(super) fn usable_logins(state: &State) -> Vec<(String, Secret)> {
    let logins = state.credentials().values().filter(|row| !state.has_key_ring(row));
    let current = logins
        .flat_map(|row| state.versions_of(&row.name))
        .filter(|version| version.state == VersionState::Active);
    current.filter_map(login).collect()
}
