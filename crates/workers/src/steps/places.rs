//! Checks at each place of a target whether a version works or is refused.

use std::{sync::Arc, time::Duration};

use model::{
    process::attempt::{AtPlace, Failure, FailureClass, Liveness, PlaceStatus, Sight, StepOutcome},
    time::Span,
};
use provider_sdk::{ClosedSessions, Fault, Login, Place, Probe, Provider, fault::without_place};

use super::{Tools, cut, done, joined, rotation::candidate, wait};
use crate::{
    deadline::timeout,
    task::{Check, OpenedVersion, Rotation, Task},
    thread_pool,
};

/// Login attempts at the consumers' address. A proxy there may take a moment to learn a new password.
const TRIES_FOR_CONSUMERS: u32 = 3;
const BETWEEN_TRIES: Duration = Duration::from_millis(400);
/// After a refusal there, while the application may be without a login.
const TRIED_AGAIN_AFTER: Span = Span(500);

/// The places of a target, by what it says itself within `within`.
pub async fn list_places(check: Check, tools: Arc<dyn Tools>, within: Duration) -> Result<Vec<Place>, Fault> {
    let silent = move |_| Fault::unreachable(format!("no answer within {} ms", within.as_millis()));
    let secrets = check.secrets();
    let list = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        timeout(within, provider.places()).await.map_err(silent)?
    };
    thread_pool::run(secrets, list).await?
}

/// Proves that a candidate is accepted, also where consumers are sent.
pub(super) async fn verify(rotation: &Rotation, provider: &dyn Provider) -> Result<StepOutcome, Fault> {
    let held = candidate(rotation)?;
    let verified = provider.verify(&held.login).await?;
    let mut notes = vec![verified.note];
    let mut places = verified.places;
    let lagging = places.iter().find(|(_, probe)| probe.is_lagging()).map(|(place, _)| place.clone());
    // Applications may read at any replica. Waiting for it costs nothing while the login in use still works.
    let has_overlap = rotation.current.is_some() && rotation.strategy.has_overlap();
    if let Some(replica) = lagging.as_ref().filter(|_| has_overlap) {
        return Err(waiting_for(replica, held));
    }
    if let Some((place, probe)) = probe_for_consumers(&held.login, provider).await {
        match &probe {
            Probe::Live | Probe::Admitted(_) => {
                notes.push(format!("it logs in at {place}, where consumers connect"))
            }
            Probe::Refused(why) => {
                // A pooler may look passwords up at the replica.
                return match lagging {
                    Some(replica) => Err(waiting_for(&replica, held)),
                    None => Ok(refused_for_consumers(held, &place, why)),
                };
            }
            Probe::Unknown(_) if probe.is_lagging() => return Err(waiting_for(&place, held)),
            Probe::Unknown(fault) if place.is_empty() => return Err(fault.clone()),
            Probe::Unknown(fault) if rotation.has_worked_at(&place) => {
                return Err(fault.clone().within(&format!("{place}, where consumers connect")));
            }
            // Consumers may be able to reach an address that this node cannot.
            Probe::Unknown(fault) => {
                notes.push(format!("{place}, where consumers connect, could not be tried: {fault}"))
            }
            Probe::Unasked(why) => {
                notes.push(format!("{place}, where consumers connect, could not be tried: {why}"))
            }
        }
        places.retain(|(known, _)| *known != place);
        places.push((place, probe));
    }
    let sights = places.into_iter().map(|(place, probe)| sight(held, place, probe)).collect();
    Ok(seen(joined(notes), sights))
}

fn waiting_for(replica: &str, held: &OpenedVersion) -> Fault {
    Fault::unreachable(format!("waiting for {replica} to replay the password of `{}`", held.login.principal))
}

pub(super) async fn probe_for_consumers(login: &Login, provider: &dyn Provider) -> Option<(String, Probe)> {
    let mut last = provider.probe_for_consumers(login).await?;
    for _ in 1..TRIES_FOR_CONSUMERS {
        if !matches!(last.1, Probe::Refused(_)) {
            break;
        }
        tokio::time::sleep(BETWEEN_TRIES).await;
        last = provider.probe_for_consumers(login).await?;
    }
    Some(last)
}

fn refused_for_consumers(held: &OpenedVersion, place: &str, why: &str) -> StepOutcome {
    let message = format!(
        "`{}` is refused at {place}, where consumers connect: {why}; what stands there has to take passwords from the target, not from a \
         list of its own",
        held.login.principal
    );
    let failure = Failure { class: FailureClass::RejectedByTarget, message };
    StepOutcome::Failed { failure, retry_after: TRIED_AGAIN_AFTER }
}

/// How a login stands at the places that answer. While nobody has another one, the others are left out, as they were at the install.
pub(super) async fn liveness_where_it_answers(login: &Login, provider: &dyn Provider) -> Liveness {
    let seen = provider.probe_everywhere(login).await;
    let seen: Vec<Liveness> = seen.iter().map(|(_, probe)| probe.liveness()).collect();
    let first = [Liveness::Refused, Liveness::Live].into_iter().find(|one| seen.contains(one));
    first.unwrap_or(Liveness::Unknown)
}

/// Reports closed sessions. Each version stays pending wherever none could be closed.
pub(super) fn severed(
    retiring: &[OpenedVersion],
    severed: &ClosedSessions,
    unseen: Option<String>,
) -> StepOutcome {
    let mut notes = vec![cut(severed)];
    notes.extend(unseen);
    let missed = |held: &OpenedVersion| {
        let version = held.number;
        let at = |(place, why): &(String, String)| AtPlace {
            place: place.clone(),
            found: PlaceStatus::NotReached,
            note: format!("what was open may go on: {}", without_place(why, place)),
        };
        severed.missed.iter().map(move |it| Sight { version, at: at(it) }).collect::<Vec<_>>()
    };
    StepOutcome::Seen { note: notes.join("; "), places: retiring.iter().flat_map(missed).collect() }
}

/// Tries each version at each place; all must refuse it. An unreachable place stays pending, provided that others answered.
pub(super) async fn prove_refused(
    task: &Task,
    tools: &dyn Tools,
    retiring: &[OpenedVersion],
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let (mut notes, mut sights) = (Vec::new(), Vec::new());
    for held in retiring {
        let seen = provider.probe_everywhere(&held.login).await;
        let is_silent = |(_, probe): &(String, Probe)| matches!(probe, Probe::Unknown(_));
        if seen.iter().all(is_silent) {
            let fault = seen.into_iter().find_map(|(_, probe)| match probe {
                Probe::Unknown(fault) => Some(fault),
                Probe::Live | Probe::Admitted(_) | Probe::Refused(_) | Probe::Unasked(_) => None,
            });
            return Err(fault.unwrap_or_else(|| Fault::permanent("the target names no place to try")));
        }
        for (place, probe) in seen {
            let at = if place.is_empty() { String::new() } else { format!(" at {place}") };
            let name = &held.login.principal;
            let live = match &probe {
                Probe::Live => format!("`{name}` still logs in{at}"),
                Probe::Admitted(why) => format!("the password of `{name}` is still accepted{at}: {why}"),
                Probe::Refused(why) => {
                    notes.push(format!("`{name}`{at}: {why}"));
                    sights.push(sight(held, place, probe));
                    continue;
                }
                Probe::Unknown(_) | Probe::Unasked(_) => {
                    let sight = sight(held, place, probe);
                    notes.push(format!("`{name}`{at}: {}, {}", sight.at.found.as_str(), sight.at.note));
                    sights.push(sight);
                    continue;
                }
            };
            let retry_after = wait(task, tools, FailureClass::Retryable);
            return Ok(StepOutcome::StillLive { message: live, retry_after });
        }
    }
    Ok(seen(joined(notes), sights))
}

/// Where there is one place alone, it needs no name and no account of its own.
fn seen(note: String, mut places: Vec<Sight>) -> StepOutcome {
    places.retain(|sight| !sight.at.place.is_empty());
    if places.is_empty() { done(note) } else { StepOutcome::Seen { note, places } }
}

fn sight(held: &OpenedVersion, place: String, probe: Probe) -> Sight {
    let (found, note) = match probe {
        Probe::Live => (PlaceStatus::Works, String::new()),
        Probe::Admitted(why) => (PlaceStatus::Works, why),
        Probe::Refused(why) => (PlaceStatus::Refused, why),
        Probe::Unknown(fault) => (PlaceStatus::NotReached, fault.message),
        Probe::Unasked(why) => (PlaceStatus::CannotBeAsked, why),
    };
    let note = without_place(&note, &place).to_owned();
    Sight { version: held.number, at: AtPlace { place, found, note } }
}
