//! Tests a temporary login at each place when it is created, and again when it has ended. The first test is the *control*:
//! it shows that the later refusal does not come from a test that refuses everything.
//!
//! At a target with a single place, a new lease is not tested if another one with the same access has passed within the
//! last minute, and none has failed. That test is then its control.
//! The test after its end is never left out.

use std::{collections::BTreeMap, time::Duration};

use model::{
    evidence::RefusalControl,
    process::attempt::{FailureClass, PlaceStatus, StepOutcome, VersionObservation},
    resource::{permissions::LeasePermissions, target::Target},
    time::{Span, Time},
};
use provider_sdk::{ExpiringList, Fault, Login, Probe, Provider};

use super::{
    StepTools, done, open_sessions,
    places::to_observation,
    proof::{NO_CONTROL, PlaceProbes, accepted_before, describe, describe_acceptance, summarize},
    proxy, retry_delay,
};
use crate::task::{GrantContext, StepTask};

/// Kept short: a lease does not depend on the consumers' address, which this node may be unable to reach.
const CONSUMER_TIMEOUT_AT_START: Duration = Duration::from_secs(1);
const CONSUMER_TIMEOUT_AT_END: Duration = Duration::from_secs(3);
/// A temporary login has no version.
const NO_VERSION: u32 = 0;

/// The target, role and permissions of leases.
type LeaseAccess = (Target, String, Option<LeasePermissions>);

/// The recent tests of new leases, with whether they have passed at a single place.
pub struct TestedLeases(ExpiringList<(LeaseAccess, bool)>);

pub(super) static TESTED_LEASES: TestedLeases = TestedLeases(ExpiringList::new(Duration::from_secs(60)));

/// Like [`verify`], unless the lease can rely on the test of another.
pub(super) async fn verify_installed(
    task: &StepTask,
    grant: &GrantContext,
    tools: &dyn StepTools,
    login: &Login,
    provider: &dyn Provider,
    note: String,
) -> Result<StepOutcome, Fault> {
    let can_share_test = grant.id.is_lease() && tools.key_rules(&task.target).usable_after == Span(0);
    let shared = if can_share_test { tools.tested_leases().zip(grant.accepted.as_ref()) } else { None };
    let Some((TestedLeases(tested), accepted)) = shared else {
        return verify(grant, login, provider, Some(note)).await;
    };
    let access = (task.target.clone(), grant.role.clone(), grant.permissions.clone());
    let has_result = |passed| {
        tested.find(|(other, result)| (*result == passed && *other == access).then_some(())).is_some()
    };
    if task.failures == 0 && has_result(true) && !has_result(false) {
        // An empty list of places records that the lease relies on another. A renewal must keep the lease's own test.
        return Ok(if accepted.is_empty() { StepOutcome::observed(note, Vec::new()) } else { done(note) });
    }
    let result = test_everywhere(grant, login, provider).await;
    let is_single_place = result.as_ref().is_ok_and(|(_, probes)| probes.len() == 1);
    tested.insert((access, is_single_place));
    let (_, probes) = result?;
    Ok(acceptances(note, probes))
}

/// Verifies a new login, and reports the places that have accepted it. `note` replaces that of the verification.
pub(super) async fn verify(
    grant: &GrantContext,
    login: &Login,
    provider: &dyn Provider,
    note: Option<String>,
) -> Result<StepOutcome, Fault> {
    let (verified, probes) = test_everywhere(grant, login, provider).await?;
    let note = note.unwrap_or(verified);
    Ok(if grant.accepted.is_some() { acceptances(note, probes) } else { done(note) })
}

/// Returns the note of the verification, and the result at each place.
async fn test_everywhere(
    grant: &GrantContext,
    login: &Login,
    provider: &dyn Provider,
) -> Result<(String, PlaceProbes), Fault> {
    let verified = provider.verify(login).await?;
    let mut probes = verified.places;
    probes.push((String::new(), Probe::Live));
    if grant.accepted.is_some() {
        probes.extend(probe_for_consumers(grant, login, provider, CONSUMER_TIMEOUT_AT_START).await);
    }
    Ok((verified.note, probes))
}

/// Records the places that have accepted the login, and names those where it got no session. They do not fail the step,
/// because a place may be lagging, or closed only to this node.
fn acceptances(note: String, probes: PlaceProbes) -> StepOutcome {
    let mut notes = vec![note];
    for (place, probe) in probes.iter().filter(|(_, probe)| *probe != Probe::Live) {
        let reason = to_observation(NO_VERSION, place.clone(), probe.clone()).observation.note.describe();
        notes.push(format!("the test login got no session at {place}: {reason}"));
    }
    let accepted = probes.into_iter().filter(|(_, probe)| probe.is_accepted());
    let places = accepted.map(|(place, _)| to_observation(NO_VERSION, place, Probe::Live)).collect();
    StepOutcome::observed(notes.join("; "), places)
}

/// Requires a response from every place of the target. Nothing else waits for a grant to end, so it can keep retrying.
pub(super) async fn prove_refused(
    task: &StepTask,
    grant: &GrantContext,
    tools: &dyn StepTools,
    login: &Login,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let (name, mut places) = (&login.principal, Vec::new());
    let mut first_fault = None;
    for (place, probe) in provider.probe_everywhere(login).await {
        // A place that is down must not hide one where the login works, and has to be disabled again.
        if let Probe::Unknown(fault) = probe {
            first_fault = first_fault.or(Some(fault));
            continue;
        }
        let result = to_observation(NO_VERSION, place, probe);
        if result.observation.found == PlaceStatus::Works {
            let message = describe_acceptance(task, NO_VERSION, name, &result.observation);
            let retry_after = retry_delay(task, tools, FailureClass::Retryable);
            return Ok(StepOutcome::StillLive { message, retry_after });
        }
        places.push(result);
    }
    if let Some(fault) = first_fault {
        return Err(fault);
    }
    let own_count = places.len();
    let at_consumers = probe_for_consumers(grant, login, provider, CONSUMER_TIMEOUT_AT_END).await;
    places.extend(at_consumers.map(|(place, probe)| to_observation(NO_VERSION, place, probe)));
    // Leases end too often for another inspection of the servers, and the tests above name those that were missed.
    let must_inspect = !grant.id.is_lease() || proxy::declares_pooler(task);
    let hidden = if must_inspect { open_sessions::describe(task, provider).await? } else { None };
    let proxy_clients = proxy::describe_unseen_clients(task).await;
    let exception = open_sessions::to_exception(task, hidden.as_deref(), proxy_clients.as_deref(), true);
    places.extend(exception.map(|observation| VersionObservation { version: NO_VERSION, observation }));
    if let Some(accepted) = &grant.accepted {
        add_controls(task, grant, provider, accepted, &mut places, own_count).await;
    }
    let notes = places[..own_count].iter().map(|place| describe(name, &place.observation)).collect();
    let note = summarize(notes, &places);
    let can_record_places = grant.accepted.is_some() || grant.id.is_lease();
    Ok(if can_record_places { StepOutcome::observed(note, places) } else { done(note) })
}

/// Adds a control to each refusal, or marks it as not proven. The first `own_count` places are the target's own. If one of
/// them has never accepted the login, such as a replica that was behind, the administrative login is tried as the control.
async fn add_controls(
    task: &StepTask,
    grant: &GrantContext,
    provider: &dyn Provider,
    accepted: &BTreeMap<String, Time>,
    places: &mut [VersionObservation],
    own_count: usize,
) {
    let mut admin_probes = None;
    for (index, VersionObservation { observation, .. }) in places.iter_mut().enumerate() {
        if observation.found != PlaceStatus::Refused {
            continue;
        }
        let is_own = index < own_count;
        let mut control = accepted_before(accepted, &observation.place, is_own && own_count == 1);
        if grant.relies_on_other_lease && is_own && own_count == 1 {
            control = Some(RefusalControl::AcceptedOtherLease);
        }
        if control.is_none() && is_own {
            if admin_probes.is_none() {
                admin_probes = Some(probe_as_admin(task, provider).await);
            }
            let mut probes = admin_probes.iter().flatten();
            let is_accepted = probes.any(|(place, probe)| *place == observation.place && probe.is_accepted());
            control = is_accepted.then_some(RefusalControl::AcceptsAdmin);
        }
        observation.test.control = control;
        if control.is_none() {
            observation.found = PlaceStatus::NotProven;
            observation.note = format!("{NO_CONTROL}; {}", observation.note.describe()).into();
        }
    }
}

async fn probe_as_admin(task: &StepTask, provider: &dyn Provider) -> PlaceProbes {
    match task.target.params.get("admin_user").zip(task.access.as_ref()) {
        Some((admin, access)) => provider.probe_everywhere(&Login::new(admin.trim(), access.clone())).await,
        None => Vec::new(),
    }
}

/// Tries the address that a lease was given. A failure there does not leave the place pending.
async fn probe_for_consumers(
    grant: &GrantContext,
    login: &Login,
    provider: &dyn Provider,
    within: Duration,
) -> Option<(String, Probe)> {
    if !grant.id.is_lease() {
        return None;
    }
    proxy::probe_within(within, provider, login).await
}
