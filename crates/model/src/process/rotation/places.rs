//! Stores what a rotation's steps have found at each place of the target.

use super::{Rotation, RotationOrder, RotationStage};
use crate::{
    State, caps,
    evidence::RefusalControl,
    level::Level,
    process::attempt::{PlaceObservation, PlaceStatus, StepOutcome, VersionObservation},
    resource::credential::Version,
    time::Time,
};

impl State {
    pub(super) fn record_places(&mut self, rotation: &mut Rotation, outcome: &StepOutcome) {
        if !self.keeps_evidence() {
            return self.record_places_below_level_5(rotation, outcome);
        }
        let stage = rotation.stage;
        // These steps replace the earlier results even if they have no place to report.
        let clears_places = stage == RotationStage::Sever
            || (stage == RotationStage::Retire && rotation.ring.is_some())
            || (stage == RotationStage::Rollback && rotation.reverting.is_none());
        if stage == RotationStage::Drain {
            self.record_use_check(rotation, outcome);
        } else if let StepOutcome::Observed { places, .. } = outcome {
            self.record_place_statuses(rotation, places);
        } else if clears_places && matches!(outcome, StepOutcome::Done { .. }) {
            self.record_place_statuses(rotation, &[]);
        } else if stage == RotationStage::Verify || matches!(outcome, StepOutcome::StillLive { .. }) {
            // Any other outcome interrupts a series of repeated tests, so their provisional results are dropped.
            self.update_versions(rotation, tested_versions(rotation), |version| {
                version.places.retain(|place| place.test.repeat_after.is_none());
            });
        }
    }

    /// Records the time of retirement, from which the target's delay counts. Also saves when each place last accepted the
    /// versions, because that shows that a later refusal is caused by the retirement.
    pub(super) fn record_retirement(&mut self, rotation: &Rotation) {
        if !self.keeps_evidence() {
            return;
        }
        let now = self.now();
        self.save_acceptance_times(rotation);
        self.update_versions(rotation, rotation.retiring.clone(), |version| {
            version.evidence_mut().retired.get_or_insert(now);
            version.places.retain(|place| place.found != PlaceStatus::Works);
        });
    }

    fn record_place_statuses(&mut self, rotation: &Rotation, places: &[VersionObservation]) {
        let now = Some(self.now());
        if rotation.stage != RotationStage::Verify {
            self.save_acceptance_times(rotation);
        }
        let is_sorted = self.level() >= Level::SIXTH && places.len() > caps::MAX_PLACES;
        self.update_versions(rotation, tested_versions(rotation), |version| {
            // The rotation may go on for other versions, and no longer tests a destroyed one.
            if !version.is_destroyed() {
                let sorted = is_sorted.then(|| doubtful_first(version, places));
                replace_places(version, sorted.as_deref().unwrap_or(places), rotation.stage, now);
            }
        });
        // The proof has logged in with the current version as a control. Some targets report that as a use, so `verified`
        // moves forward to keep it from being taken for an application's.
        let has_control =
            places.iter().any(|place| place.observation.test.control == Some(RefusalControl::AcceptsCurrent));
        if has_control && rotation.order == RotationOrder::RevokeOnly {
            let current = self.credentials().get(&rotation.credential).and_then(|row| row.current);
            self.update_versions(rotation, current, |version| version.verified = version.verified.and(now));
        }
    }

    fn save_acceptance_times(&mut self, rotation: &Rotation) {
        for number in tested_versions(rotation) {
            let key = (rotation.credential.clone(), number);
            let Some(version) = self.versions().get(&key).filter(|row| !row.is_destroyed()) else { continue };
            let mut accepted = self.acceptances_of(version);
            accepted.extend(version.places.iter().filter_map(|place| {
                let Some(RefusalControl::AcceptedBefore(at)) = place.test.control else { return None };
                Some((place.place.clone(), at))
            }));
            if !accepted.is_empty() {
                self.update_version(&key, |version| version.evidence_mut().accepted = accepted);
            }
        }
    }
}

/// Only the first places are stored, so those that keep a retirement pending must not come last.
fn doubtful_first(version: &Version, places: &[VersionObservation]) -> Vec<VersionObservation> {
    let mut sorted = Vec::from_iter(places.iter().filter(|it| it.version == version.number).cloned());
    if sorted.len() > caps::MAX_PLACES {
        sorted.sort_by_key(|VersionObservation { observation, .. }| {
            let was_missed = version.unreachable_places().any(|it| it.place == observation.place);
            (
                observation.found == PlaceStatus::Refused && !was_missed,
                observation.found == PlaceStatus::Works,
            )
        });
    }
    sorted
}

/// Replaces the test results of `version` with its entries in `places`. If `now` is `None`, they get no timestamps.
pub(super) fn replace_places(
    version: &mut Version,
    places: &[VersionObservation],
    stage: RotationStage,
    now: Option<Time>,
) {
    let previous = std::mem::take(&mut version.places);
    let observed = places.iter().filter(|place| place.version == version.number).take(caps::MAX_PLACES);
    version.places = observed.map(|place| place.observation.truncated()).collect();
    let names = version.places.iter_mut().filter_map(|place| place.test.listed_as.take());
    if let Some(name) = Vec::from_iter(names).pop().filter(|name| name.len() <= caps::TEXT_BYTES) {
        version.evidence_mut().listed_as = Some(name);
    }
    for current in &mut version.places {
        let earlier = previous.iter().find(|earlier| earlier.place == current.place);
        let is_refusal = matches!(
            current.found,
            PlaceStatus::Refused | PlaceStatus::RefusedSoFar | PlaceStatus::NotProven
        );
        let is_refused_in_proof = stage == RotationStage::ProveRefused && is_refusal;
        match earlier {
            // The sessions at a place that was unreachable have not been closed, so it stays pending despite the refusal.
            Some(unreached) if is_refused_in_proof && unreached.found == PlaceStatus::NotReached => {
                current.clone_from(unreached)
            }
            _ if stage == RotationStage::Verify && current.test.repeat_after.is_none() => {}
            _ => set_test_times(current, earlier, now),
        }
    }
}

pub(super) fn tested_versions(rotation: &Rotation) -> Vec<u32> {
    if matches!(rotation.stage, RotationStage::Verify | RotationStage::Rollback) {
        Vec::from_iter(rotation.to)
    } else {
        rotation.retiring.clone()
    }
}

fn set_test_times(current: &mut PlaceObservation, earlier: Option<&PlaceObservation>, now: Option<Time>) {
    let agreeing = earlier.filter(|earlier| {
        earlier.found == current.found
            || (earlier.found, current.found) == (PlaceStatus::RefusedSoFar, PlaceStatus::Refused)
    });
    current.test.at = now;
    current.test.steady_since = agreeing.and_then(|earlier| earlier.test.steady_since).or(now);
}
