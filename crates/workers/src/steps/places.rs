//! Checks at each place of a target whether a version works, and records where sessions were closed.
//!
//! A place is a server, an account or the address that consumers connect to. These rules decide what a result means:
//!
//! - A new version must work at the consumers' address. If this node cannot reach that address, the step only notes it,
//!   unless a version has worked there before. A proxy that learns passwords from their publication may refuse it.
//! - A lagging replica delays the step while the old version still works, because waiting then costs nothing.
//! - An independent place that is up and fails its test stops a rotation. An unreachable one is recorded and stays
//!   pending.
//! - One place never delays the replacement of a revoked value for the others, provided that it gets the value later.
//! - A version stays pending at each place where its sessions could not be closed.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use model::{
    mutations::{Mutation, is_mutated},
    process::attempt::{
        FailureClass, Liveness, PlaceObservation, PlaceStatus, StepFailure, StepOutcome, VersionObservation,
    },
    resource::credential::Strategy,
    time::Span,
};
use provider_sdk::{
    ClosedSessions, Fault, InstallRequest, KeyRules, Login, Probe, Provider, TargetPlace,
    fault::strip_place_prefix,
};

use super::{
    StepTools, describe_closed_sessions, done, join_notes, open_sessions, proxy,
    publish::is_replacement,
    rights,
    rotation::{candidate, install_request},
};
use crate::{
    deadline::{self, respond_within},
    task::{OpenedVersion, RotationContext, StepTask, TargetCheck},
    thread_pool,
};

/// Login attempts at the consumers' address. A proxy there may take a moment to learn a new password.
const CONSUMER_PROBE_ATTEMPTS: u32 = 3;
const CONSUMER_PROBE_INTERVAL: Duration = Duration::from_millis(400);
/// The retry delay after a refusal there. It is short, because the application may have no working login.
const REFUSAL_RETRY_DELAY: Span = Span(500);
/// How long the install at a place that has returned may delay a proof.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Queries a target for its places, with `within` as the timeout.
pub async fn list_places(
    check: TargetCheck,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Vec<TargetPlace>, Fault> {
    let secrets = check.secrets();
    let list = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        respond_within(within, provider.places()).await?
    };
    thread_pool::run(secrets, list).await?
}

/// Verifies that the target accepts the candidate, including at the consumers' address, and compares its rights.
pub(super) async fn verify(
    task: &StepTask,
    rotation: &RotationContext,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let version = candidate(rotation)?;
    let verified = provider.verify(&version.login).await?;
    fail_if_a_place_rejects(rotation, rules, &verified.places)?;
    let mut notes = vec![verified.note];
    // Not every dropped root can be recognized, and a certificate without a predecessor has no other root to be compared with.
    if rotation.current.is_none() && !rotation.proof.dropped_roots.is_empty() {
        notes.push("without `issuedBy`, the verifiers of a trust bundle may not accept it".to_owned());
    }
    match rights::compare_with_predecessor(task, rotation, provider).await? {
        ControlFlow::Continue(note) => notes.extend(note),
        ControlFlow::Break(unfinished) => return Ok(StepOutcome::Unfinished(unfinished)),
    }
    let mut places = verified.places;
    let lagging = places.iter().find(|(_, probe)| probe.is_lagging()).map(|(place, _)| place.clone());
    // Applications may read at any replica. Waiting for it costs nothing while the login in use still works.
    let has_overlap = rotation.current.is_some() && rotation.strategy.has_overlap();
    if has_overlap && let Some(replica) = &lagging {
        return Err(replica_lag_fault(replica, version));
    }
    let mut at_consumers = probe_for_consumers(&version.login, provider).await;
    if let Some((place, Probe::Refused(_))) = &at_consumers
        && proxy::may_publish_refused(task, rotation, place, provider).await
    {
        notes.push(format!("{place}, where consumers connect, has yet to learn it"));
        at_consumers = None;
    }
    if let Some((place, probe)) = at_consumers {
        match &probe {
            Probe::Live | Probe::Admitted(_) => {
                notes.push(format!("it logs in at {place}, where consumers connect"))
            }
            Probe::Refused(reason) => {
                // A pooler may look passwords up at the replica.
                return match lagging {
                    Some(replica) => Err(replica_lag_fault(&replica, version)),
                    None => Ok(refused_for_consumers(task, version, &place, reason)),
                };
            }
            Probe::Unknown(_) if probe.is_lagging() => return Err(replica_lag_fault(&place, version)),
            // The provider could not determine the consumers' address.
            Probe::Unknown(fault) if place.is_empty() => return Err(fault.clone()),
            Probe::Unknown(fault) if rotation.has_worked_at(&place) => {
                return Err(fault.clone().with_context(&format!("{place}, where consumers connect")));
            }
            // Consumers may be able to reach an address that this node cannot.
            Probe::Unknown(fault) => {
                notes.push(format!("{place}, where consumers connect, could not be tried: {fault}"))
            }
            Probe::Untestable(reason) => {
                notes.push(format!("{place}, where consumers connect, could not be tried: {reason}"))
            }
        }
        places.retain(|(known, _)| *known != place);
        places.push((place, probe));
    }
    // A target's only place has no name. It needs no observation, because the time of the verification is recorded.
    places.retain(|(place, _)| !place.is_empty());
    let observations =
        places.into_iter().map(|(place, probe)| to_observation(version.number, place, probe)).collect();
    Ok(outcome_with_places(join_notes(notes), observations))
}

/// One of several independent places stops a rotation if it is up and fails its test. It does not hold up the replacement
/// of a revoked value for the others, if it is going to catch up.
fn fail_if_a_place_rejects(
    rotation: &RotationContext,
    rules: KeyRules,
    places: &[(String, Probe)],
) -> Result<(), Fault> {
    let can_skip_places = rotation.current.is_none() && will_catch_up(rotation, rules);
    if !rules.has_independent_places || can_skip_places {
        return Ok(());
    }
    places.iter().try_for_each(|(_, probe)| match probe {
        Probe::Unknown(fault) if fault.class != FailureClass::Unreachable => Err(fault.clone()),
        Probe::Unknown(_) | Probe::Live | Probe::Admitted(_) | Probe::Refused(_) | Probe::Untestable(_) => {
            Ok(())
        }
    })
}

fn replica_lag_fault(replica: &str, version: &OpenedVersion) -> Fault {
    Fault::unreachable(format!(
        "waiting for {replica} to replay the password of `{}`",
        version.login.principal
    ))
}

pub(super) async fn probe_for_consumers(login: &Login, provider: &dyn Provider) -> Option<(String, Probe)> {
    let mut last = provider.probe_for_consumers(login).await?;
    for _ in 1..CONSUMER_PROBE_ATTEMPTS {
        if !matches!(last.1, Probe::Refused(_)) {
            break;
        }
        tokio::time::sleep(CONSUMER_PROBE_INTERVAL).await;
        last = provider.probe_for_consumers(login).await?;
    }
    Some(last)
}

fn refused_for_consumers(task: &StepTask, version: &OpenedVersion, place: &str, reason: &str) -> StepOutcome {
    let message = format!(
        "`{}` is refused at {place}, where consumers connect: {reason}; {}",
        version.login.principal,
        proxy::advice_for_refusal(task)
    );
    let failure = StepFailure::new(FailureClass::RejectedByTarget, message);
    StepOutcome::Failed { failure, retry_after: REFUSAL_RETRY_DELAY }
}

/// Whether a place that misses the install will get the new value later. A replica gets it through replication. An
/// independent place gets it only when an older value is retired there, so such a retirement must be outstanding.
pub(super) fn will_catch_up(rotation: &RotationContext, rules: KeyRules) -> bool {
    let has_pending_place = || rotation.places.values().flatten().any(is_missed);
    !rules.has_independent_places
        || ((is_replacement(rotation) || has_pending_place()) && !is_mutated(Mutation::PlaceBlocks))
}

/// Installs a replacement again if an independent place has missed it and would not get it otherwise.
///
/// Such a place normally gets the replacement when the revoked value is removed there. If it broke only after that
/// removal, the publication is retried until it has the replacement. Consumers are served meanwhile.
pub(super) async fn install_where_missed(
    rotation: &RotationContext,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<(), Fault> {
    let version = candidate(rotation)?;
    let missed = |number: u32| rotation.places.get(&number).into_iter().flatten().filter(|it| is_missed(it));
    let awaits_removal = |place: &str| {
        rotation.retiring.iter().flat_map(|revoked| missed(revoked.number)).any(|it| it.place == place)
    };
    if rules.has_independent_places
        && is_replacement(rotation)
        && missed(version.number).any(|it| !awaits_removal(&it.place))
    {
        provider
            .install(&InstallRequest { is_urgent: false, ..install_request(rotation, &version.login) })
            .await?;
    }
    Ok(())
}

/// Installs the value that stays in use at an independent place that has missed it, and has just responded again. Removing
/// the old key adds the new one only where the old one was still listed.
pub(super) async fn install_survivor_where_missed(
    rotation: &RotationContext,
    rules: KeyRules,
    severed: &StepOutcome,
    provider: &dyn Provider,
) {
    let Some(survivor) = &rotation.survivor else { return };
    let newest_retiring = rotation.retiring.iter().map(|it| it.number).max();
    let is_successor = newest_retiring.is_some_and(|number| number < survivor.number);
    let has_several_keys = matches!(rotation.strategy, Strategy::Overlapping { .. });
    let is_still_missed = |name: &str| {
        matches!(severed, StepOutcome::Observed { places, .. }
            if places.iter().any(|it| it.observation.place == name && is_missed(&it.observation)))
    };
    let known = rotation.places.get(&survivor.number).map(Vec::as_slice).unwrap_or_default();
    let has_returned = known.iter().any(|it| is_missed(it) && !is_still_missed(&it.place));
    if rules.has_independent_places && has_several_keys && is_successor && has_returned {
        let request = InstallRequest { is_urgent: true, ..install_request(rotation, &survivor.login) };
        // A failure must not hold up a revocation. The proof reports a place that refuses the current value.
        deadline::at_most(CATCH_UP_TIMEOUT, provider.install(&request)).await;
    }
}

fn is_missed(place: &PlaceObservation) -> bool {
    place.found == PlaceStatus::NotReached
}

/// Returns a login's liveness, ignoring unreachable places as the install did. Used while there is no other login.
pub(super) async fn liveness_at_reachable_places(login: &Login, provider: &dyn Provider) -> Liveness {
    let probes = provider.probe_everywhere(login).await;
    let results: Vec<Liveness> = probes.iter().map(|(_, probe)| probe.liveness()).collect();
    // A refusal at one place outweighs a login at another.
    let verdict = [Liveness::Refused, Liveness::Live].into_iter().find(|it| results.contains(it));
    verdict.unwrap_or(Liveness::Unknown)
}

/// Leaves out the gaps in the results of `probe_everywhere`, which limit a proof but say nothing about the login. The first
/// result is never left out, because the other places cannot stand in for the target's own server.
pub(super) fn without_gaps(probes: &[(String, Probe)]) -> impl Iterator<Item = &Probe> {
    let others = probes.iter().skip(1).filter(|(_, probe)| !matches!(probe, Probe::Untestable(_)));
    probes.first().into_iter().chain(others).map(|(_, probe)| probe)
}

/// Reports closed sessions. Each version stays pending wherever none could be closed.
pub(super) fn sever_outcome(
    task: &StepTask,
    rotation: &RotationContext,
    closed: &ClosedSessions,
    hidden_sessions: Option<String>,
    proxy_clients: Option<String>,
) -> StepOutcome {
    let spared = proxy::describe_spared_clients(task, rotation);
    let still_open =
        hidden_sessions.into_iter().chain(spared).reduce(|first, second| format!("{first}; {second}"));
    let mut places = Vec::new();
    for version in rotation.retiring.iter().map(|version| version.number) {
        let missed = closed.missed.iter().map(|(place, reason)| missed_sessions(place, reason));
        let is_revoked = rotation.proof.revoked.contains(&version);
        let exception =
            open_sessions::to_exception(task, still_open.as_deref(), proxy_clients.as_deref(), is_revoked);
        places.extend(missed.chain(exception).map(|observation| VersionObservation { version, observation }));
    }
    let mut notes = vec![describe_closed_sessions(closed)];
    notes.extend(still_open);
    let has_unseen_clients = proxy_clients.is_some();
    notes.extend(proxy_clients);
    StepOutcome::Observed { note: notes.join("; "), places, has_unseen_clients }
}

pub(super) fn missed_sessions(place: &str, reason: &str) -> PlaceObservation {
    let note = format!("the login or its sessions may still work: {}", strip_place_prefix(reason, place));
    PlaceObservation::new(place, PlaceStatus::NotReached, note)
}

pub(super) fn outcome_with_places(note: String, places: Vec<VersionObservation>) -> StepOutcome {
    if places.is_empty() { done(note) } else { StepOutcome::observed(note, places) }
}

pub(super) fn to_observation(version: u32, place: String, probe: Probe) -> VersionObservation {
    let (found, note) = match probe {
        Probe::Live => (PlaceStatus::Works, String::new()),
        Probe::Admitted(reason) => (PlaceStatus::Works, reason),
        Probe::Refused(reason) => (PlaceStatus::Refused, reason),
        Probe::Unknown(fault) => (PlaceStatus::NotReached, fault.message),
        Probe::Untestable(reason) => (PlaceStatus::CannotBeAsked, reason),
    };
    let note = strip_place_prefix(&note, &place).to_owned();
    VersionObservation { version, observation: PlaceObservation::new(place, found, note) }
}
