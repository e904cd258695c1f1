//! Invariants of the target, checked at each request to it.

use model::{
    State,
    process::attempt::{Job, Step},
    resource::credential::VersionState,
};

use super::{Book, Invariant, Verdict, broken, holds, waiting};
use crate::{
    secrets::{Secret, login, unseal},
    target::{Holdings, Request},
};

pub(super) fn check(book: &Book, job: Job, fence: u64, request: &Request, holdings: &Holdings) -> Verdict {
    let Some((begun, step)) = book.begun.get(&fence) else {
        return broken(Invariant::IntentBeforeEffect, format!("{request:?} under {fence}, which nobody has"));
    };
    holds(*begun == job && may(*step, request), Invariant::IntentBeforeEffect, || {
        format!("{request:?} for {job} under {fence}, which is `{}` of {begun}", step.as_str())
    })?;
    something_logs_in(&book.reference, holdings, request)?;
    waiting::check_target(&book.reference, request, holdings)?;
    let risen = book.destroyed.iter().find(|(user, secret)| holdings.honours(user, *secret));
    holds(risen.is_none(), Invariant::DestroyedIsRefused, || format!("{risen:?} logs in after {request:?}"))?;
    let cut = |login: &&(String, Secret)| !holdings.sessions.contains_key(*login);
    holds(book.destroyed.iter().all(|login| cut(&login)), Invariant::SessionsAreCut, || {
        format!("a session of a version that was proven refused goes on after {request:?}")
    })?;
    if let Request::Publish { credential, secret } = request {
        let verified = book.reference.versions_of(credential).any(|version| {
            version.sealed.as_ref().and_then(unseal) == Some(*secret)
                && (version.verified.is_some() || version.number == 1)
        });
        holds(verified, Invariant::PublishedWasVerified, || format!("{credential} shows {secret}"))?;
    }
    Ok(())
}

/// Whether a step may send this request to the target.
fn may(step: Step, request: &Request) -> bool {
    match request {
        Request::Probe { .. } => {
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
        Request::Install { .. } => matches!(step, Step::Install | Step::Rollback),
        Request::Retire { .. } | Request::Disable { .. } => matches!(step, Step::Retire | Step::Rollback),
        Request::Sever { .. } => matches!(step, Step::Sever | Step::Rollback),
        Request::InstallTemporary { .. } => step == Step::Install,
        Request::Remove { .. } => step == Step::Remove,
        Request::Stage { .. } => matches!(step, Step::Install | Step::Publish),
        Request::Publish { .. } => step == Step::Publish,
        Request::Restore { .. } => step == Step::Rollback,
    }
}

/// While a credential has a current version, some live version must log in.
pub(super) fn something_logs_in(state: &State, holdings: &Holdings, request: &Request) -> Verdict {
    for credential in state.credentials().values().filter(|row| row.current.is_some()) {
        let alive = state
            .versions_of(&credential.name)
            .filter(|version| version.state.is_live())
            .filter_map(login)
            .any(|(user, secret)| holdings.honours(&user, secret));
        holds(alive, Invariant::SomethingLogsIn, || {
            format!("no version of `{}` logs in after {request:?}", credential.name)
        })?;
    }
    Ok(())
}

/// The secrets of versions that holders should use, with their users.
pub(super) fn wanted(state: &State) -> Vec<(String, Secret)> {
    let current = state.versions().values().filter(|version| version.state == VersionState::Active);
    current.filter_map(login).collect()
}
