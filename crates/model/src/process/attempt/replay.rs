//! The outcomes that earlier feature levels know. These rules are frozen, and only serve clusters and logs below the
//! levels that they name.

use super::{FailureClass, PlaceStatus, Step, StepFailure, StepOutcome, UnfinishedStep, VersionObservation};
use crate::{State, evidence::PlaceTest, level::Level, time::Span};

impl StepOutcome {
    /// Downgrades the outcome to the cluster's feature level. At a level without places, an unreachable place fails
    /// the step.
    #[must_use]
    pub fn downgrade_to(self, level: Level) -> Self {
        match self {
            Self::Issued { principal, sealed, .. } if level < Level::FOURTH => {
                Self::Issued { principal, sealed, expires: None, deleted_keys: Vec::new() }
            }
            Self::Issued { principal, sealed, expires, .. } if level < Level::SIXTH => {
                Self::Issued { principal, sealed, expires, deleted_keys: Vec::new() }
            }
            Self::Unfinished(unfinished) if level < Level::FOURTH => unfinished.to_failure(),
            Self::Observed { note, places, .. } if level < Level::FIFTH => {
                downgrade_places(note, places, level)
            }
            Self::Observed { note, mut places, .. } if level < Level::SIXTH => {
                for place in &mut places {
                    place.observation.test.root_identifier = None;
                }
                Self::observed(note, places)
            }
            Self::InUse { by, retry_after, .. } if level < Level::SIXTH => {
                Self::InUse { by, retry_after, new_use: None }
            }
            Self::Failed { failure, retry_after } if level < Level::SIXTH => Self::Failed {
                failure: StepFailure { is_at_store: false, kept: None, has_partial_login: false, ..failure },
                retry_after,
            },
            Self::Prepared { .. }
            | Self::Done { .. }
            | Self::Failed { .. }
            | Self::Unknown { .. }
            | Self::Probed(_)
            | Self::StillLive { .. }
            | Self::Reserved { .. }
            | Self::Issued { .. }
            | Self::Observed { .. }
            | Self::Unfinished(_)
            | Self::InUse { .. } => self,
        }
    }
}

impl State {
    /// These steps cannot report their tests.
    pub(super) fn is_outcome_invalid_below_level_5(&self, step: Step, outcome: &StepOutcome) -> bool {
        self.level() < Level::FIFTH
            && matches!(outcome, StepOutcome::Observed { .. })
            && matches!(step, Step::Install | Step::Watch | Step::Rollback)
    }

    /// A retirement cannot wait.
    pub(super) fn is_outcome_invalid_below_level_6(&self, step: Step, outcome: &StepOutcome) -> bool {
        self.level() < Level::SIXTH
            && step == Step::Retire
            && matches!(
                outcome,
                StepOutcome::Unfinished(UnfinishedStep::Waiting { .. }) | StepOutcome::InUse { .. }
            )
    }
}

impl UnfinishedStep {
    /// The closest outcome below feature level 4: a failure that is retried without limit.
    fn to_failure(&self) -> StepOutcome {
        let (message, retry_after) = match self {
            Self::Waiting { retry_after, .. } => (self.note().frozen_text(), *retry_after),
            Self::Placeholder(_)
            | Self::Irreversible
            | Self::StoresConfirmed
            | Self::Overwritten
            | Self::Grant(_)
            | Self::LeftOut
            | Self::OtherRights { .. }
            | Self::StoreChanged { .. }
            | Self::StoreRepaired { .. } => (
                format!("{}; this needs feature level 4: finish the upgrade", self.note().frozen_text()),
                Span::minutes(1),
            ),
        };
        StepOutcome::Failed { failure: StepFailure::new(FailureClass::Unreachable, message), retry_after }
    }
}

/// The closest outcome below feature level 5, where a test cannot be provisional. A refusal that is not final is then
/// no proof. Below level 3, which has no places, an unreachable place fails the step.
fn downgrade_places(note: String, mut places: Vec<VersionObservation>, level: Level) -> StepOutcome {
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
            observation.note =
                format!("{}: {}", observation.found.as_str(), observation.note.frozen_text()).into();
            observation.found = PlaceStatus::CannotBeAsked;
        }
    }
    if level >= Level::THIRD && !places.is_empty() {
        return StepOutcome::observed(note, places);
    }
    match places.iter().find(|place| place.observation.found == PlaceStatus::NotReached) {
        None => StepOutcome::Done { note },
        Some(VersionObservation { observation, .. }) => {
            let message = format!("{}: {}", observation.place, observation.note.frozen_text());
            let failure = StepFailure::new(FailureClass::Unreachable, message);
            StepOutcome::Failed { failure, retry_after: Span::seconds(5) }
        }
    }
}
