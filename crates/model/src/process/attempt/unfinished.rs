//! Steps that have neither succeeded nor failed.

use serde::{Deserialize, Serialize};

use super::Step;
use crate::{
    note::{Note, note},
    process::grant::GrantObservation,
    time::Span,
};

/// Why a step is unfinished. None of these uses up an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnfinishedStep {
    /// The step has to run again later, for example because the target's declared delay has not passed.
    Waiting { note: String, retry_after: Span },
    /// A placeholder key is about to be issued, or was issued. The step continues once that is recorded.
    Placeholder(PlaceholderKey),
    /// The previous value no longer exists, so the rotation continues instead of rolling back.
    Irreversible,
    /// The new value has other rights than expected, and there is no old value to return to. The step continues once that
    /// is recorded as a finding. Requires feature level 5.
    OtherRights { difference: String },
    /// A store does not hold the current version. The step continues once that is recorded. Requires feature level 6.
    StoreChanged { change: String },
    /// Another writer had changed a store, so its readers need the overlap again. Requires feature level 6.
    StoreRepaired { repairs: String },
    /// The stores hold the current version, and a person does the rest of the step. Requires feature level 6.
    StoresConfirmed,
    /// The target keeps refusing the new value, so it is installed again. Requires feature level 6.
    Overwritten,
    /// What a worker has found out about a temporary login's target. Requires feature level 6.
    Grant(Box<GrantObservation>),
    /// The login could not be ended as part of a batch, so it gets an attempt of its own. Requires feature level 6.
    LeftOut,
}

/// A key whose secret is discarded. It lets Revolve delete all other keys at a service that refuses to delete the last one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlaceholderKey {
    /// It is about to be issued. If the response is lost, a key with the mark of that request is the placeholder.
    Intended,
    Issued {
        id: String,
    },
}

impl UnfinishedStep {
    pub(super) const fn is_valid_for(&self, step: Step) -> bool {
        match self {
            Self::Waiting { .. } => matches!(
                step,
                Step::Prepare
                    | Step::Verify
                    | Step::Watch
                    | Step::Retire
                    | Step::ProveRefused
                    | Step::Rollback
            ),
            Self::Placeholder(_) => matches!(step, Step::Retire | Step::Rollback),
            Self::StoresConfirmed => matches!(step, Step::Retire),
            Self::LeftOut => matches!(step, Step::Retire | Step::Sever),
            Self::Grant(observation) => observation.is_valid_for(step),
            Self::Irreversible => matches!(step, Step::Rollback),
            Self::OtherRights { .. } | Self::Overwritten => matches!(step, Step::Verify),
            Self::StoreChanged { .. } | Self::StoreRepaired { .. } => {
                matches!(step, Step::Watch | Step::Retire)
            }
        }
    }

    pub(super) fn note(&self) -> Note {
        match self {
            Self::Waiting { note, .. } => note!(Waiting, note),
            Self::Placeholder(PlaceholderKey::Intended) => note!(PlaceholderIntended),
            Self::Placeholder(PlaceholderKey::Issued { id }) => note!(PlaceholderIssued, id),
            Self::OtherRights { difference } => note!(OtherRights, difference),
            Self::StoresConfirmed => note!(StoresConfirmed),
            Self::LeftOut => note!(LeftOut),
            Self::Overwritten => note!(Overwritten),
            Self::Grant(observation) => match &**observation {
                GrantObservation::Baseline { .. } => note!(BaselineRecorded),
                GrantObservation::Compared(_) => note!(TargetCompared),
                GrantObservation::UserKept { reason } => note!(UserKept, reason),
            },
            Self::StoreChanged { change } => Note::Text(change.clone()),
            Self::StoreRepaired { repairs } => note!(StoreRepaired, repairs),
            Self::Irreversible => note!(Irreversible),
        }
    }
}
