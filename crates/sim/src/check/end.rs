//! Invariants that hold once the faults have ended and all work is done.

use std::sync::Arc;

use model::{State, audit, name::NodeId};

use super::{CheckerHistory, Invariant, InvariantResult, ensure, target::usable_logins, violated};
use crate::{secrets::login, setup::ADMIN, target_state::TargetContents};

pub(super) fn check(
    book: &mut CheckerHistory,
    states: &[(NodeId, Arc<State>)],
    holdings: &TargetContents,
) -> InvariantResult {
    for (node, state) in states {
        ensure(state.digest() == book.reference.digest(), Invariant::SameDigests, || {
            format!("{node} has another digest in the end")
        })?;
        if let Err(error) = audit::verify_audit_chain(state.audit().values(), state.audit_head()) {
            return violated(Invariant::AuditVerifies, format!("at {node}: {error}"));
        }
        for (actor, sequence) in &book.acks {
            let kept = state.audit().get(*sequence).is_some_and(|record| record.actor == *actor);
            ensure(kept, Invariant::AcknowledgedSurvive, || format!("{node} does not have {actor}"))?;
        }
    }
    target(&book.reference, holdings)
}

fn target(state: &State, holdings: &TargetContents) -> InvariantResult {
    let wanted = usable_logins(state);
    for (user, secret) in &wanted {
        ensure(holdings.accepts(user, *secret), Invariant::TargetAgrees, || {
            format!("the active version of `{user}` does not log in")
        })?;
    }
    let honoured = holdings.users.iter().flat_map(|(user, secrets)| secrets.iter().map(move |s| (user, *s)));
    for (user, secret) in honoured {
        let is_unmanaged = user == ADMIN || holdings.unadopted.get(user) == Some(&secret);
        let known = is_unmanaged || wanted.iter().any(|(name, value)| name == user && *value == secret);
        ensure(known, Invariant::TargetAgrees, || format!("`{user}` still logs in with {secret}"))?;
    }
    for credential in state.credentials().values() {
        let shown = holdings.published.get(&credential.name);
        let current = credential.current.and_then(|number| {
            let version = state.versions().get(&(credential.name.clone(), number))?;
            login(version).map(|(_, secret)| secret)
        });
        let fine = current.is_none() || shown.is_none() || shown.copied() == current;
        ensure(fine, Invariant::TargetAgrees, || {
            format!("consumers of `{}` read {shown:?}", credential.name)
        })?;
    }
    Ok(())
}
