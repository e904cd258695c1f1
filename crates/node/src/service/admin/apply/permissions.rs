//! Authorizes a request by its simulated result. The role has been checked already.

use model::{
    State,
    access::scope::ChangeScope,
    command::Command,
    outcome::CommandEffect,
    refusal::Code,
    resource::credential::{PutCredential, SecretPlacement},
};
use provider_sdk::store::key_paths;

use super::notes::ChangeNotes;
use super::{ApplySimulation, PlannedChange, route_check::Operator};
use crate::{error::CallError, service::call::ApiCall};

/// Decides whether a caller who is not an admin may make these changes: by the token's limits, and by where secrets would
/// go. It contacts nothing.
pub(super) fn check(
    call: &ApiCall,
    operator: Option<&Operator<'_>>,
    before: &State,
    planned: &[(PlannedChange, Command)],
    simulation: &ApplySimulation,
) -> Result<(), CallError> {
    let Some(operator) = operator else { return Ok(()) };
    // A request can fail after any kind of resource, so the state after each kind must be safe too. A resource may also
    // belong to another resource that the same request declares.
    let states = [before].into_iter().chain(&simulation.between_kinds).chain([&*simulation.after]);
    let effects = planned.iter().zip(simulation.effects_with_follow_ups());
    for ((change, command), _) in effects.filter(|(_, effect)| *effect != CommandEffect::Unchanged) {
        for state in states.clone() {
            call.check_token_scope(state, command)
                .inspect_err(|_| call.record_object(change.kind.as_str(), &change.name))?;
        }
        if let Command::PutCredential(put) = command
            && let Some(reason) = find_key_path_violation(call, [before, &*simulation.after], put)
        {
            call.record_object(change.kind.as_str(), &change.name);
            return Err(CallError::refused(Code::PermissionDenied, reason));
        }
    }
    states
        .clone()
        .zip(states.skip(1))
        .try_for_each(|(before, after)| operator.check_step(call, before, after))
}

/// Applies a team's `paths` to the added keys that are secrets of their own. The model cannot do that, because it does
/// not know the kinds of store.
fn find_key_path_violation(
    call: &ApiCall,
    [before, after]: [&State; 2],
    put: &PutCredential,
) -> Option<String> {
    let token = before.tokens().get(&call.caller.token)?;
    let old = before.credentials().get(&put.name).map_or(&[][..], |old| old.stores.as_slice());
    let mut added = Vec::new();
    for SecretPlacement { store, path, keys } in &put.stores {
        let Some(declared) = after.stores().get(store) else { continue };
        for key in key_paths(declared, path, keys) {
            if !old.iter().any(|it| it.store == *store && (it.path == key || it.keys.contains_key(key))) {
                added.push(SecretPlacement { store: store.clone(), path: key.to_owned(), keys: [].into() });
            }
        }
    }
    if added.is_empty() {
        return None;
    }
    let identity = after.identities().get(&put.identity);
    let scopes = Vec::from_iter(added.iter().map(|placement| ChangeScope::StorePath(placement, identity)));
    before.find_violation(token, call.permitted_roles(), &scopes)
}

/// Refuses the name of another team's credential. This runs before the simulation, whose refusal would advise the
/// caller to release that credential.
pub(super) fn check_names(
    call: &ApiCall,
    state: &State,
    planned: &[(PlannedChange, Command)],
) -> Result<(), CallError> {
    planned.iter().try_for_each(|(change, command)| {
        let Command::PutCredential(put) = command else { return Ok(()) };
        if state.credentials().get(&put.name).is_none_or(|old| old.identity == put.identity) {
            return Ok(());
        }
        call.check_token_scope(state, command)
            .inspect_err(|_| call.record_object(change.kind.as_str(), &change.name))
    })
}

/// Refuses a change that can destroy data unless an admin confirms it. A dry run needs no confirmation.
pub(crate) fn check_losses(
    call: &ApiCall,
    [before, after]: [&State; 2],
    is_confirmed: bool,
) -> Result<(), CallError> {
    let losses = after.key_losses_since(before);
    let Some(loss) = losses.first() else { return Ok(()) };
    let (code, advice) = match (call.is_admin(), is_confirmed) {
        (true, true) => return Ok(()),
        (true, false) => (Code::InvalidRequest, "confirm that with `revolve apply --accept-loss`"),
        (false, _) => (Code::PermissionDenied, "an admin has to make and confirm this change"),
    };
    Err(CallError::refused(code, format!("`{}`: {}: {advice}", loss.resource, loss.description)))
}

/// Notes which changes put encrypted data at risk, and which approve an operator's choice. A label can cause a loss at a
/// resource outside the request, which is then noted on the first change.
pub(super) fn add_notes(
    [before, after]: [&State; 2],
    planned: &[(PlannedChange, Command)],
    dry_run: bool,
    notes: &mut [ChangeNotes],
) {
    let index_of = |resource: &str| {
        let resource = resource.split_once('/');
        planned.iter().position(|(change, _)| resource == Some((change.kind.as_str(), &change.name)))
    };
    let needs_approval =
        |state: &State, resource| state.provenances().get(resource).is_some_and(|row| row.needs_approval);
    for resource in after.provenances().changed_keys(before.provenances()) {
        if needs_approval(before, resource)
            && !needs_approval(after, resource)
            && let Some(index) = index_of(resource)
        {
            notes[index].add(
                api::note::NoteCode::Other,
                "applying it as an admin approves where an operator has chosen to send secrets".to_owned(),
            );
        }
    }
    for loss in after.key_losses_since(before) {
        let advice = if dry_run { "; this needs an admin's `--accept-loss`" } else { "" };
        notes[index_of(&loss.resource).unwrap_or(0)].add_first(format!("{}{advice}", loss.description));
    }
}
