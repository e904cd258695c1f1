//! The results of tests at the places of a target: the servers, accounts and consumer addresses where a login works.

use serde::{Deserialize, Serialize};

use crate::{apply::truncate_str, caps, evidence::PlaceTest, note::Note, stored};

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
    pub note: Note,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub test: PlaceTest,
}

impl PlaceObservation {
    pub fn new(place: impl Into<String>, found: PlaceStatus, note: impl Into<String>) -> Self {
        Self { place: place.into(), found, note: Note::Text(note.into()), test: PlaceTest::default() }
    }

    /// Truncates the texts, which come from the target.
    pub(crate) fn truncated(&self) -> Self {
        let place = truncate_str(&self.place, caps::PLACE_BYTES).to_owned();
        Self { place, note: self.note.truncated(caps::PLACE_BYTES), ..self.clone() }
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
