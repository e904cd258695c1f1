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
    table::Row,
    time::Time,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantEvidence {
    /// When each place last accepted the login. It is kept until the proof.
    pub accepted: BTreeMap<String, Time>,
    /// The results of the proof.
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

    /// When the login was refused at every place where it could be tried, provided that there is such a place. Below
    /// feature level 6, that closes a leak.
    pub(crate) fn refused_where_tried_at(&self) -> Option<Time> {
        let places = self.tested_places();
        let mut tried = places.iter().filter(|place| place.found != PlaceStatus::CannotBeAsked).peekable();
        let is_proven = tried.peek().is_some() && tried.all(|place| place.found == PlaceStatus::Refused);
        self.refused_at.filter(|_| is_proven || places.is_empty())
    }

    /// Whether the login was activated without a test of its own. This is known until its proof.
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
        let (step, keeps_evidence, now) =
            (self.known_grant(id)?.stage.step(), self.keeps_evidence(), self.now());
        let is_proof = step == Some(Step::ProveRefused) && (keeps_evidence || id.is_lease());
        let is_activation = keeps_evidence && matches!(step, Some(Step::Install | Step::Verify));
        let (true, StepOutcome::Observed { note, places }) = (is_proof || is_activation, outcome) else {
            return self.finish_grant_step(id, outcome);
        };
        let effect = self.finish_grant_step(id, &StepOutcome::Done { note: note.clone() })?;
        let places = bounded(places);
        if !keeps_evidence {
            self.grant.tested_places.put(id, TestedPlaces { places });
            return Ok(effect);
        }
        let working = places.iter().filter(|place| place.found == PlaceStatus::Works);
        let evidence = match is_proof {
            true => GrantEvidence { places, ..GrantEvidence::default() },
            false => GrantEvidence {
                accepted: working.map(|place| (place.place.clone(), now)).collect(),
                ..GrantEvidence::default()
            },
        };
        self.grant.grants.update(&id, |grant| grant.evidence = Some(Box::new(evidence)));
        Ok(effect)
    }
}

/// If the list is too long, the places that did not refuse the login are kept.
fn bounded(places: &[VersionObservation]) -> Vec<PlaceObservation> {
    let mut places: Vec<_> = places.iter().map(|place| place.observation.truncated()).collect();
    places.sort_by_key(|place| place.found == PlaceStatus::Refused);
    places.truncate(caps::MAX_PLACES);
    for place in places.iter_mut().filter(|place| place.found == PlaceStatus::Refused) {
        place.note = String::new();
    }
    places
}

/// The places where a lease's login was tested after it ended, below feature level 5. The row is removed with the lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestedPlaces {
    pub places: Vec<PlaceObservation>,
}

impl Row for TestedPlaces {
    type Key = GrantId;
    const TAG: u8 = 145;
}
