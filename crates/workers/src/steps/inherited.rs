//! Disables users whose password Revolve never had. A user that cannot be disabled is reported and blocks nothing else.

use model::process::{
    INHERITED,
    attempt::{AtPlace, FailureClass, PlaceStatus, Sight, Step, StepOutcome},
};
use provider_sdk::{Fault, Login, Origin, PlaceKind, Provider, RetireRequest};

use super::{Tools, cut, done, rotation::take_back_unrecorded};
use crate::task::{Rotation, Task};

/// After this many failed attempts, a transient fault is reported instead of retried.
const TRIES: u32 = 3;

/// Disables the inherited users or closes their sessions, and merges the result into the step's `outcome`.
pub(super) async fn end(
    task: &Task,
    rotation: &Rotation,
    tools: &dyn Tools,
    provider: &dyn Provider,
    outcome: StepOutcome,
) -> Result<StepOutcome, Fault> {
    if rotation.inherited.is_empty() {
        return Ok(outcome);
    }
    let (mut notes, mut places) = (Vec::new(), Vec::new());
    if let StepOutcome::Seen { places: seen, .. } = &outcome {
        places.clone_from(seen);
    }
    if let StepOutcome::Seen { note, .. } | StepOutcome::Done { note } = outcome
        && !rotation.retiring.is_empty()
    {
        notes.push(note);
    }
    let is_issued = tools.capabilities(&task.target)?.origin == Origin::Issued;
    for user in &rotation.inherited {
        let placeholder = Login::new(user, tools.password(&task.target.secrets));
        let ended = match (task.step == Step::Retire, is_issued) {
            (true, true) => take_back_unrecorded(rotation, user, provider)
                .await
                .map(|()| format!("`{user}` has no value any more")),
            (true, false) => close(provider, &placeholder).await,
            (false, true) => continue,
            (false, false) => sever(provider, &placeholder).await,
        };
        match ended {
            Ok(note) => notes.push(note),
            Err(fault)
                if fault.class == FailureClass::Unreachable
                    || fault.class.may_pass() && task.failures < TRIES =>
            {
                return Err(fault);
            }
            Err(fault) => {
                notes.push(format!("`{user}` may still log in: {fault}"));
                let at = AtPlace { place: user.clone(), found: PlaceStatus::NotReached, note: fault.message };
                places.push(Sight { version: INHERITED, at });
            }
        }
    }
    let note = notes.join("; ");
    Ok(if places.is_empty() { done(note) } else { StepOutcome::Seen { note, places } })
}

async fn close(provider: &dyn Provider, placeholder: &Login) -> Result<String, Fault> {
    let note = provider.accounts().close_user(placeholder).await?;
    let servers = provider.places().await?.into_iter().filter(|it| it.kind == PlaceKind::Server);
    everywhere(note, servers.filter_map(|it| Some((it.name, it.hindrance?))).collect())
}

async fn sever(provider: &dyn Provider, placeholder: &Login) -> Result<String, Fault> {
    let severed = provider.sever(&RetireRequest { login: placeholder, survivor: None }).await?;
    everywhere(format!("`{}`: {}", placeholder.principal, cut(&severed)), severed.missed)
}

/// Fails permanently if a place was missed. A later retry is unsafe: by then the user may have a new password in use.
fn everywhere(note: String, missed: Vec<(String, String)>) -> Result<String, Fault> {
    let missed: Vec<String> =
        missed.into_iter().map(|(place, why)| format!("{place} was not reached: {why}")).collect();
    if missed.is_empty() { Ok(note) } else { Err(Fault::permanent(missed.join("; "))) }
}
