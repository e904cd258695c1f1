//! Invariants that hold once the faults have ended and all work is done.

use std::sync::Arc;

use model::{State, name::NodeId};

use super::{CheckerHistory, Invariant, InvariantResult, ensure, target::usable_logins, violated};
use crate::{secrets::login, setup::ADMIN, target_state::TargetContents};

pub(super) fn check(
    history: &mut CheckerHistory,
    states: &[(NodeId, Arc<State>)],
    contents: &TargetContents,
) -> InvariantResult {
    for (node, state) in states {
        ensure(state.digest() == history.reference.digest(), Invariant::SameDigests, || {
            format!("{node} has another digest in the end")
        })?;
    }
    // A node keeps only the head of the audit log, which the digest covers. The reference also has the records.
    let audit = history.reference.audit();
    if let Err(error) = audit.verify(history.reference.audit_head()) {
        return violated(Invariant::AuditVerifies, error.to_string());
    }
    for (actor, sequence) in &history.acks {
        let is_recorded = audit.get(*sequence).is_some_and(|record| record.actor == *actor);
        ensure(is_recorded, Invariant::AcknowledgedSurvive, || {
            format!("the audit log does not have {actor}")
        })?;
    }
    check_final_target(&history.reference, contents)
}

fn check_final_target(state: &State, contents: &TargetContents) -> InvariantResult {
    let expected_logins = usable_logins(state);
    for (user, secret) in &expected_logins {
        ensure(contents.accepts(user, *secret), Invariant::TargetAgrees, || {
            format!("the active version of `{user}` does not log in")
        })?;
    }
    let accepted_logins =
        contents.users.iter().flat_map(|(user, secrets)| secrets.iter().map(move |s| (user, *s)));
    for (user, secret) in accepted_logins {
        let is_unmanaged = user == ADMIN || contents.unadopted.get(user) == Some(&secret);
        let is_expected =
            is_unmanaged || expected_logins.iter().any(|(name, value)| name == user && *value == secret);
        ensure(is_expected, Invariant::TargetAgrees, || format!("`{user}` still logs in with {secret}"))?;
    }
    for credential in state.credentials().values() {
        let published = contents.published.get(&credential.name);
        let current = credential.current.and_then(|number| {
            let version = state.versions().get(&(credential.name.clone(), number))?;
            login(version).map(|(_, secret)| secret)
        });
        let is_consistent = current.is_none() || published.is_none() || published.copied() == current;
        ensure(is_consistent, Invariant::TargetAgrees, || {
            format!("consumers of `{}` read {published:?}", credential.name)
        })?;
    }
    Ok(())
}
