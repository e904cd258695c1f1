//! The results of tests at the places of a target: the servers, accounts and consumer addresses where a login works.

use serde::{Deserialize, Serialize};

use super::{FailureClass, StepFailure, StepOutcome, UnfinishedStep};
use crate::{apply::truncate_str, caps, evidence::PlaceTest, level::Level, stored, time::Span};

/// The observed status of one version at one place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionObservation {
    pub version: u32,
    #[serde(rename = "at")]
    pub observation: PlaceObservation,
}

/// The status of a version at one place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceObservation {
    /// A human-readable name, such as `db-2:5432` or `app@10.%`. It is empty if the target is a single place.
    pub place: String,
    pub found: PlaceStatus,
    pub note: String,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub test: PlaceTest,
}

impl PlaceObservation {
    pub fn new(place: impl Into<String>, found: PlaceStatus, note: impl Into<String>) -> Self {
        Self { place: place.into(), found, note: note.into(), test: PlaceTest::default() }
    }

    /// Truncates the texts, which come from the target.
    pub(crate) fn truncated(&self) -> Self {
        let truncate = |text: &str| truncate_str(text, caps::PLACE_BYTES).to_owned();
        Self { place: truncate(&self.place), note: truncate(&self.note), ..self.clone() }
    }
}

/// The observed status of a version at a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlaceStatus {
    Works,
    Refused,
    /// The place did not respond, so the step is still pending there.
    NotReached,
    /// Revolve has no way to check this place.
    CannotBeAsked,
    /// Every test was refused, but the target may still be spreading the change. Requires feature level 5.
    RefusedSoFar,
    /// The test was refused, but nothing shows that it can succeed. Requires feature level 5.
    NotProven,
}

impl PlaceStatus {
    crate::enum_names! {
        Works = "works",
        Refused = "refused",
        NotReached = "not reached",
        CannotBeAsked = "cannot be asked",
        RefusedSoFar = "refused so far",
        NotProven = "not proven",
    }
}

/// The closest outcome below feature level 5, where a test cannot be provisional. A refusal that is not final is then
/// no proof. Below level 3, which has no places, an unreachable place fails the step.
pub(super) fn downgrade(note: String, mut places: Vec<VersionObservation>, level: Level) -> StepOutcome {
    let working =
        places.iter().map(|place| &place.observation).filter(|place| place.found == PlaceStatus::Works);
    if let Some(retry_after) = working.filter_map(|place| place.test.repeat_after).min() {
        return StepOutcome::Unfinished(UnfinishedStep::Waiting { note, retry_after }).downgrade_to(level);
    }
    // Only a lease, which has no version, records the refusal of a target that is a single place.
    places.retain(|VersionObservation { version, observation }| {
        *version == 0 || !observation.place.is_empty() || observation.found != PlaceStatus::Refused
    });
    for VersionObservation { observation, .. } in &mut places {
        observation.test = PlaceTest::default();
        if matches!(observation.found, PlaceStatus::RefusedSoFar | PlaceStatus::NotProven) {
            observation.note = format!("{}: {}", observation.found.as_str(), observation.note);
            observation.found = PlaceStatus::CannotBeAsked;
        }
    }
    if level >= Level::THIRD && !places.is_empty() {
        return StepOutcome::Observed { note, places };
    }
    match places.iter().find(|place| place.observation.found == PlaceStatus::NotReached) {
        None => StepOutcome::Done { note },
        Some(VersionObservation { observation, .. }) => {
            let message = format!("{}: {}", observation.place, observation.note);
            let failure = StepFailure { class: FailureClass::Unreachable, message };
            StepOutcome::Failed { failure, retry_after: Span::seconds(5) }
        }
    }
}
