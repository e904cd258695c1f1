//! Repeats tests at a target whose servers may disagree for a while after a change.
//!
//! A round is several tests, each on a new connection. Results are steady once the rounds have agreed for a fifth of the
//! delay that the target declares.

use model::{
    evidence::PlaceTest,
    process::attempt::{PlaceObservation, PlaceStatus, StepOutcome, VersionObservation},
    time::Span,
};
use provider_sdk::{Fault, Login, Probe, Provider};

use super::{StepTools, proof::PlaceProbes, rotation::candidate};
use crate::task::{RotationContext, StepTask};

const TESTS_PER_ROUND: usize = 4;
/// Where the delay is unknown, no further round follows, so the only one is longer.
const TESTS_FOR_UNKNOWN_DELAY: usize = 2 * TESTS_PER_ROUND;
const MIN_PAUSE: Span = Span(100);

/// A target without a delay needs only one test.
pub(super) fn tests_per_round(delay: Span) -> usize {
    if delay > Span(0) { TESTS_PER_ROUND } else { 1 }
}

/// The pause between two rounds.
pub(super) fn pause(delay: Span) -> Span {
    Span(delay.0 / 20).max(MIN_PAUSE)
}

const fn steady_period(delay: Span) -> Span {
    Span(delay.0 / 5)
}

/// Whether the earlier rounds at a place have had the result `status` for long enough.
pub(super) fn is_steady(
    rotation: &RotationContext,
    version: u32,
    place: &str,
    status: PlaceStatus,
    delay: Span,
) -> bool {
    let earlier = rotation.places.get(&version).into_iter().flatten().find(|earlier| earlier.place == place);
    earlier.is_some_and(|earlier| {
        let is_long_enough = |since| rotation.proof.now.since(since) >= steady_period(delay);
        // A place whose refusal is already final is tested again while another place is pending, and stays final.
        let was_final = (earlier.found, status) == (PlaceStatus::Refused, PlaceStatus::RefusedSoFar);
        was_final || (earlier.found == status && earlier.test.steady_since.is_some_and(is_long_enough))
    })
}

/// Runs one round with the candidate. Returns the outcome that repeats the step, unless the successes are steady.
pub(super) async fn await_steady_success(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    delay: Span,
) -> Result<Option<StepOutcome>, Fault> {
    let candidate = candidate(rotation)?;
    let name = &candidate.login.principal;
    for _ in 0..TESTS_PER_ROUND {
        match tools.provider(&task.target, task.access.as_ref())?.probe(&candidate.login).await {
            Probe::Live | Probe::Admitted(_) => {}
            Probe::Refused(reason) => return Err(Fault::retryable(format!("`{name}` is refused: {reason}"))),
            Probe::Unknown(fault) => return Err(fault),
            Probe::Untestable(_) => return Ok(None),
        }
    }
    if rotation.waited >= delay || is_steady(rotation, candidate.number, "", PlaceStatus::Works, delay) {
        return Ok(None);
    }
    let note = format!(
        "`{name}` works; applications receive it once it has kept working for {}",
        steady_period(delay)
    );
    let test = PlaceTest { repeat_after: Some(pause(delay)), ..PlaceTest::default() };
    let observation = PlaceObservation { test, ..PlaceObservation::new("", PlaceStatus::Works, "") };
    Ok(Some(StepOutcome::observed(note, vec![VersionObservation { version: candidate.number, observation }])))
}

/// Tests a login that must be refused: once, or for one round if the target may have a delay. Returns the first test that
/// was not refused everywhere, or else the last. Fails if no place has responded.
pub(super) async fn probe_for_refusal(
    task: &StepTask,
    tools: &dyn StepTools,
    provider: &dyn Provider,
    login: &Login,
    delay: Span,
) -> Result<PlaceProbes, Fault> {
    let mut probes = provider.probe_everywhere(login).await;
    let is_delay_unknown = delay == Span(0) && tools.key_rules(&task.target).may_cache_keys;
    let test_count = if is_delay_unknown { TESTS_FOR_UNKNOWN_DELAY } else { tests_per_round(delay) };
    for _ in 1..test_count {
        if !probes.iter().all(|(_, probe)| matches!(probe, Probe::Refused(_))) {
            break;
        }
        probes = tools.provider(&task.target, task.access.as_ref())?.probe_everywhere(login).await;
    }
    if is_delay_unknown && let [(_, Probe::Refused(reason))] = &mut probes[..] {
        *reason = format!("{test_count} test logins in a row were refused: {reason}");
    }
    if probes.iter().any(|(_, probe)| !matches!(probe, Probe::Unknown(_))) {
        return Ok(probes);
    }
    match probes.into_iter().next() {
        Some((_, Probe::Unknown(fault))) => Err(fault),
        Some(_) | None => Err(Fault::permanent("the target has no address at which to test the login")),
    }
}
