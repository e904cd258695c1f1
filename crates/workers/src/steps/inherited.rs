//! Disables users and keys whose value Revolve never had or has erased. One that cannot be disabled is reported and blocks
//! nothing else.

use std::collections::BTreeSet;

use model::process::{
    INHERITED_VERSION,
    attempt::{FailureClass, PlaceObservation, PlaceStatus, Step, StepOutcome, VersionObservation},
};
use provider_sdk::{Fault, KeyRules, Login, PlaceKind, Provider, RetireRequest, ValueOrigin};

use super::{
    StepTools, describe_closed_sessions, done,
    keys::{require_no_unrecorded_keys, retire_by_id},
    own_keys,
    rotation::{admin_not_disabled, disables_admin},
};
use crate::task::{RotationContext, StepTask};

/// After this many failed attempts, a transient fault is reported instead of retried, unless the target is unreachable.
const MAX_ATTEMPTS: u32 = 3;

/// Disables the inherited and revived users or closes their sessions, and merges the result into the step's `outcome`.
pub(super) async fn retire_users(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
    outcome: StepOutcome,
) -> Result<StepOutcome, Fault> {
    let revived = rotation.proof.revived.iter().map(|login| &login.principal);
    let users: BTreeSet<&String> = rotation.inherited.iter().chain(revived).collect();
    if users.is_empty() {
        return Ok(outcome);
    }
    let (mut notes, mut places) = (Vec::new(), Vec::new());
    let has_unseen_clients = matches!(outcome, StepOutcome::Observed { has_unseen_clients: true, .. });
    if let StepOutcome::Observed { places: observed, .. } = &outcome {
        places.clone_from(observed);
    }
    if let StepOutcome::Observed { note, .. } | StepOutcome::Done { note } = outcome
        && !rotation.retiring.is_empty()
    {
        notes.push(note);
    }
    let is_issued = tools.capabilities(&task.target)?.origin == ValueOrigin::Issued;
    let rules = tools.key_rules(&task.target);
    for user in users {
        let is_key = !rotation.strategy.usernames().contains(&user.as_str());
        // The real value is unknown, so the requests carry a random one.
        let stand_in = Login::new(user, tools.generate_password(&task.target.secrets));
        let is_admin = disables_admin(task, &RetireRequest { login: &stand_in, survivor: None });
        let result = match (task.step == Step::Retire, is_issued) {
            (true, _) if is_admin => Err(admin_not_disabled(user)),
            (false, _) if is_admin => continue,
            (true, true) if rules.rotates_itself => {
                Err(Fault::permanent("the token can only be revoked with its own value"))
            }
            (true, true) if rules.replaces_in_place || is_key => {
                delete_key(rotation, user, rules, provider).await
            }
            (true, true) => require_no_unrecorded_keys(rotation, user, rules, provider)
                .await
                .map(|()| format!("`{user}` has no unrecorded value")),
            (true, false) => disable_user(provider, &stand_in).await,
            (false, true) => continue,
            (false, false) => sever(provider, &stand_in).await,
        };
        match result {
            Ok(note) => notes.push(note),
            Err(fault)
                if fault.class == FailureClass::Unreachable
                    || (fault.class.is_transient() && task.failures < MAX_ATTEMPTS) =>
            {
                return Err(fault);
            }
            Err(fault) => {
                notes.push(format!("`{user}` may still log in: {fault}"));
                let observation = PlaceObservation::new(user, PlaceStatus::NotReached, fault.message);
                places.push(VersionObservation { version: INHERITED_VERSION, observation });
            }
        }
    }
    let note = notes.join("; ");
    Ok(if places.is_empty() && !has_unseen_clients {
        done(note)
    } else {
        StepOutcome::Observed { note, places, has_unseen_clients }
    })
}

async fn delete_key(
    rotation: &RotationContext,
    id: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<String, Fault> {
    for login in &rotation.proof.revived {
        if login.principal == id
            && let Some(reason) = own_keys::reason_to_keep_revived(rotation, login, rules, provider).await?
        {
            return Err(Fault::permanent(reason));
        }
    }
    retire_by_id(&[id.to_owned()], provider).await?;
    Ok(format!("the value of `{id}` is revoked"))
}

async fn disable_user(provider: &dyn Provider, stand_in: &Login) -> Result<String, Fault> {
    let note = provider.accounts().close_user(stand_in).await?;
    let servers = provider.places().await?.into_iter().filter(|place| place.kind == PlaceKind::Server);
    require_all_places(
        note,
        servers.filter_map(|place| Some((place.name, place.unavailable_reason?))).collect(),
    )
}

/// Closes the user's open sessions.
async fn sever(provider: &dyn Provider, stand_in: &Login) -> Result<String, Fault> {
    let closed = provider.sever(&RetireRequest { login: stand_in, survivor: None }).await?;
    require_all_places(
        format!("`{}`: {}", stand_in.principal, describe_closed_sessions(&closed)),
        closed.missed,
    )
}

/// Fails permanently if a place was missed. A later retry is unsafe: by then the user may have a new password in use.
fn require_all_places(note: String, missed: Vec<(String, String)>) -> Result<String, Fault> {
    let missed: Vec<String> =
        missed.into_iter().map(|(place, reason)| format!("{place} was not reached: {reason}")).collect();
    if missed.is_empty() { Ok(note) } else { Err(Fault::permanent(missed.join("; "))) }
}
