//! Records where the login of an ended lease is refused, for the task receipt.

use std::time::Duration;

use model::process::attempt::{PlaceObservation, PlaceStatus, StepOutcome, VersionObservation};
use provider_sdk::{Login, Probe, Provider};

use crate::deadline::timeout;

/// Kept short: ending a lease does not depend on the consumers' address, which this node may be unable to reach.
const CONSUMER_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const CONSUMER_PLACE: &str = "the consumers' address";

/// `probes` are those of the target's own places. The address that the lease was given is tried as well.
pub(super) async fn refusal_outcome(
    note: String,
    mut probes: Vec<(String, Probe)>,
    login: &Login,
    provider: &dyn Provider,
) -> StepOutcome {
    match timeout(CONSUMER_PROBE_TIMEOUT, provider.probe_for_consumers(login)).await {
        Ok(Some((place, probe))) if place.is_empty() => probes.push((CONSUMER_PLACE.to_owned(), probe)),
        Ok(consumer_probe) => probes.extend(consumer_probe),
        Err(_) => probes
            .push((CONSUMER_PLACE.to_owned(), Probe::Untestable("it did not answer in time".to_owned()))),
    }
    let to_observation = |(place, probe): (String, Probe)| {
        let (found, note) = match probe {
            Probe::Refused(reason) => (PlaceStatus::Refused, reason),
            Probe::Live => (PlaceStatus::Works, String::new()),
            Probe::Admitted(reason) => (PlaceStatus::Works, reason),
            // Not `NotReached`, which would leave the place pending.
            Probe::Unknown(fault) => (PlaceStatus::CannotBeAsked, fault.message),
            Probe::Untestable(reason) => (PlaceStatus::CannotBeAsked, reason),
        };
        VersionObservation { version: 0, observation: PlaceObservation::new(place, found, note) }
    };
    StepOutcome::Observed { note, places: probes.into_iter().map(to_observation).collect() }
}
