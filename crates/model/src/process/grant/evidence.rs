//! The tests of a temporary login: where it was accepted when it was created, and where it was refused after its end.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    State, caps,
    name::GrantId,
    outcome::CommandOutcome,
    process::{
        attempt::{PlaceObservation, PlaceStatus, Step, StepOutcome, VersionObservation},
        grant::Grant,
    },
    time::Time,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantEvidence {
    /// When each place last accepted the login. The step `prove-refused` clears it.
    pub accepted: BTreeMap<String, Time>,
    /// The results of the step `prove-refused`.
    pub places: Vec<PlaceObservation>,
}

impl Grant {
    /// The results of the tests after its end. Empty below feature level 5.
    #[must_use]
    pub fn tested_places(&self) -> &[PlaceObservation] {
        self.evidence.as_ref().map_or(&[], |evidence| &evidence.places)
    }

    /// When the login was refused at every known place.
    #[must_use]
    pub fn proven_refused_at(&self) -> Option<Time> {
        let is_proven = self.tested_places().iter().all(|place| place.found == PlaceStatus::Refused);
        if is_proven { self.refused_at } else { None }
    }

    /// Whether the login was activated without a test of its own, because another lease had just passed one. Its evidence
    /// is then empty, until the step `prove-refused` fills it.
    #[must_use]
    pub fn relies_on_other_lease(&self) -> bool {
        self.evidence.as_deref() == Some(&GrantEvidence::default())
    }

    /// When each place last accepted the login. The empty name stands for a target that is a single place.
    #[must_use]
    pub fn acceptances(&self) -> BTreeMap<String, Time> {
        match &self.evidence {
            Some(evidence) => evidence.accepted.clone(),
            // Earlier releases also handed a login out only after it was accepted.
            None => self.revealed.map(|at| (String::new(), at)).into_iter().collect(),
        }
    }
}

impl State {
    /// Finishes a step of a grant, and records where its login was tested.
    pub(crate) fn finish_grant_with_places(&mut self, id: GrantId, outcome: &StepOutcome) -> CommandOutcome {
        if !self.keeps_evidence() {
            return self.finish_grant_with_places_below_level_5(id, outcome);
        }
        let step = self.known_grant(id)?.stage.step();
        let (
            Some(Step::Install | Step::Verify | Step::ProveRefused),
            StepOutcome::Observed { note, places, .. },
        ) = (step, outcome)
        else {
            return self.finish_grant_step(id, outcome);
        };
        let effect = self.finish_grant_step(id, &StepOutcome::Done { note: note.clone() })?;
        let places = bounded(places);
        let evidence = if step == Some(Step::ProveRefused) {
            GrantEvidence { places, ..GrantEvidence::default() }
        } else {
            let working = places.into_iter().filter(|place| place.found == PlaceStatus::Works);
            let accepted = working.map(|place| (place.place, self.now())).collect();
            GrantEvidence { accepted, ..GrantEvidence::default() }
        };
        self.grant.grants.update(&id, |grant| grant.evidence = Some(Box::new(evidence)));
        Ok(effect)
    }
}

/// Cuts the observations down to the size that is stored. Places that refused the login are dropped first, and lose
/// their notes.
pub(super) fn bounded(places: &[VersionObservation]) -> Vec<PlaceObservation> {
    let mut places: Vec<_> = places.iter().map(|place| place.observation.truncated()).collect();
    places.sort_by_key(|place| place.found == PlaceStatus::Refused);
    places.truncate(caps::MAX_PLACES);
    for place in places.iter_mut().filter(|place| place.found == PlaceStatus::Refused) {
        place.note = "".into();
    }
    places
}
