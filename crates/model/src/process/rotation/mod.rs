//! Rotations: one run of a schedule, as a state machine.
//!
//! ```text
//! due → prepare → install → verify → publish → drain → retire → sever → prove-refused → settled
//!                    └ outcome unknown → probe → install again, or continue with verify
//! any step → retry → quarantined        any stage before retire → rollback → aborted
//! ```
//! A revocation reverses the order ([`RotationOrder::RevokeFirst`]): retire, sever and prove come first, then prepare through
//! publish. If an unrevoked older version is still accepted after that, the rotation continues from drain with it.
//! A retirement that its tests have stopped can still be aborted; see the module `kept_version`.
//! A key ring adds `distribute` after `install`; see the module `key_ring`.

mod automatic_rollback;
pub(super) mod commands;
mod delivery_check;
mod early_ending;
mod effects;
mod exposed_value;
mod gates;
mod hold;
pub(super) mod inherited;
mod jobs;
mod kept_version;
mod key_ring;
mod late_consumers;
pub mod manual;
mod new_login;
mod outcomes;
pub(super) mod overlap;
mod overtake;
pub(super) mod pending_retirement;
mod places;
mod reorder;
mod repeated_failures;
mod replay;
mod replica_session;
mod restored;
mod revert;
mod scheduled;
mod stores;
mod takeover;
mod transitions;
mod untouched;
mod watch;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    caps,
    evidence::SwitchEvidence,
    mutations::{Mutation, is_mutated},
    name::{ConsumerName, CredentialName, RotationId, ScheduleName, StoreName},
    note::Note,
    process::{
        JobProcess,
        attempt::{Step, StepProgress},
    },
    resource::schedule::RotationPolicy,
    stored,
    table::{Row, group::owned_tables},
    time::{Span, Time},
};

pub use commands::*;
pub use delivery_check::DeliveryCheck;
pub use kept_version::RetirementStatus;
pub use key_ring::{ReportReencryption, RingProgress};
pub use manual::ConfirmStep;
pub use repeated_failures::RepeatedFailures;
pub use replica_session::ReplicaSearch;
pub use scheduled::TriggerSchedule;
pub use stores::ReaderGuard;
pub use transitions::{IllegalTransitionError, RotationEvent, transition};
pub use untouched::TargetChange;
pub use watch::OverlapWatch;

owned_tables! {
    (rotation):
    pub rotations: Rotation;
}

/// One run of a schedule, or one repair after a revocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub id: RotationId,
    pub credential: CredentialName,
    pub cause: RotationCause,
    pub order: RotationOrder,
    pub from: Option<u32>,
    /// The candidate, once prepared.
    pub to: Option<u32>,
    /// The versions to retire.
    pub retiring: Vec<u32>,
    pub stage: RotationStage,
    #[serde(rename = "passed")]
    pub completed_stages: CompletedStages,
    pub progress: StepProgress,
    /// How often a retired version was found to still log in.
    #[serde(rename = "refuted")]
    pub failed_retirements: u32,
    /// The revision of the event that announced the candidate.
    pub published_revision: Option<u64>,
    /// When the overlap expires, regardless of consumers.
    pub drain_until: Option<Time>,
    pub policy: RotationPolicy,
    pub started: Time,
    /// When the rotation reached `settled` or `aborted`.
    pub ended: Option<Time>,
    /// The most recent history entries, newest last.
    pub history: Vec<HistoryEntry>,
    /// Minimum overlap, even if all consumers have switched.
    pub overlap_min: Span,
    /// The end of `overlap_min`. The overlap continues at least until then.
    pub held_until: Option<Time>,
    /// Whether every required consumer has acknowledged the switch. The target is then queried to confirm it.
    pub is_acknowledged: bool,
    /// Describes who was seen using the old version since the new one was published. Empty if no one was.
    pub used_by: String,
    /// Users that a revocation disables although no version holds their password.
    pub inherited: Vec<String>,
    /// Set while the rotation waits for consumer jobs, in `prepare` or `drain`: the latest time that the wait ends.
    pub job_wait_until: Option<Time>,
    /// Whether the rotation may have changed anything at the target yet.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub target_change: TargetChange,
    /// Set while the rotation has changed nothing and waits for its window or for the end of a freeze.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub deferred_until: Option<Time>,
    /// When the old version was last seen in use during the overlap.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub last_used: Option<Time>,
    /// Set while an abort moves consumers back to the previous version: the consumers that the rotation waits for.
    /// After the rollback step, `from` and `to` are swapped until the rotation ends.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub reverting: Option<BTreeSet<ConsumerName>>,
    /// `overlapMax` has passed, and `drain_until` was extended so that gates can close connections on the old version.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub is_closing_gate_connections: bool,
    /// Set if the credential is a key ring.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub ring: Option<Box<RingProgress>>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub switch: Option<Box<SwitchEvidence>>,
    /// The account's keys that were not Revolve's when the candidate was prepared. The rotation leaves them alone.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub foreign_keys: Vec<String>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub delivery_check: DeliveryCheck,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub watch: OverlapWatch,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub readers: ReaderGuard,
    /// When the target issued the candidate, while the continuous backup was on.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub issued_at: Option<Time>,
    /// Whether applications had a value that a restore has lost, instead of `from`, when the candidate was prepared.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub follows_lost_value: bool,
    /// Whether the candidate is older than a restore, so that the original cluster may have published and revoked it. This
    /// stays set after the candidate is discarded, until another is prepared or a person lets the rotation go on.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub has_restored_candidate: bool,
    /// Set while revoked values are ended although an earlier attempt may take effect until this time.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub retire_again_at: Option<Time>,
    /// Whether connections through an undeclared proxy may have outlasted the step `sever`.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub has_unseen_clients: bool,
    /// The stores and paths that the credential had when the latest attempt to publish began.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub publishes_to: Vec<(StoreName, String)>,
    /// Whether a person wants to return to the old version although the comparison of rights has stopped the rollback.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub is_rollback_forced: bool,
    /// Whether a value was exposed or a certificate became outdated during the abort, so that another rotation has to follow.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub is_replacement_due: bool,
    /// Whether a restore has started the rotation. Its cause can then be `Revoked` although no revocation exists.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub is_started_by_restore: bool,
}

impl Row for Rotation {
    type Key = RotationId;
    const TAG: u8 = 7;
}

impl Rotation {
    /// When the rotation entered its current stage, or the oldest retained entry if the history no longer reaches back
    /// that far. A history entry names the stage in which it was written, so the last one of another stage marks the change.
    #[must_use]
    pub fn stage_entered_at(&self) -> Time {
        let is_truncated = self.history.len() >= caps::MAX_ROTATION_HISTORY;
        let change = self.history.iter().rfind(|entry| entry.stage != self.stage);
        let oldest = if is_truncated { self.history.first() } else { None };
        change.or(oldest).map_or(self.started, |entry| entry.at)
    }

    /// When the last history entry was written. That includes a revocation or a lifted hold, which restart a stage.
    #[must_use]
    pub fn last_entry_at(&self) -> Time {
        self.history.last().map_or(self.started, |entry| entry.at)
    }

    /// The start of the delay that a target needs to apply a change, which is when the previous stage ended. `None` for the
    /// proof of a repeated retirement, which gets no further delay.
    #[must_use]
    pub fn delay_starts_at(&self) -> Option<Time> {
        let is_repeated = self.stage == RotationStage::ProveRefused && self.failed_retirements > 0;
        if is_repeated {
            return None;
        }
        self.history.iter().rfind(|entry| entry.stage != self.stage).map(|entry| entry.at)
    }
}

impl JobProcess for Rotation {
    fn progress(&self) -> &StepProgress {
        &self.progress
    }

    fn step(&self) -> Option<Step> {
        // Replicas restart while a job delays the end of the overlap, so the search for their sessions has to run too.
        let is_waiting = (self.job_wait_until.is_some() && !self.watch.replica_search.is_running())
            || self.deferred_until.is_some()
            || self.delivery_wait_since().is_some()
            || self.is_in_ring_wait();
        if is_waiting {
            return None;
        }
        let is_watched = self.stage == RotationStage::Drain && (self.is_acknowledged || self.watch.is_active);
        if is_watched { Some(Step::Watch) } else { self.stage.step() }
    }

    fn step_timeout(&self) -> Span {
        self.policy.step_timeout
    }

    fn is_finished(&self) -> bool {
        self.stage.is_terminal()
    }

    fn is_urgent(&self) -> bool {
        matches!(self.cause, RotationCause::Revoked | RotationCause::Leak)
    }

    fn ending_since(&self) -> Option<Time> {
        let is_ending = self.order != RotationOrder::OverlapFirst
            && matches!(self.stage, RotationStage::Retire | RotationStage::Sever);
        is_ending.then(|| self.last_entry_at())
    }

    fn is_first_attempt(&self) -> bool {
        self.progress.retry.count == 0 && self.failed_retirements == 0
    }

    fn next_change_at(&self, is_observing: bool) -> Option<Time> {
        if is_observing || self.is_finished() {
            return None;
        }
        let deadline = if self.is_past_deadline() { None } else { self.drain_until };
        // For a key ring, `ring_wait_until` includes the grace period.
        let grace = if self.ring.is_some() { None } else { self.watch.removal_grace_until };
        let overlap = if self.stage == RotationStage::Drain {
            self.held_until.into_iter().chain(deadline).chain(grace).min()
        } else {
            None
        };
        let waits_until = self
            .job_wait_until
            .into_iter()
            .chain(self.deferred_until)
            .chain(self.delivery_wait_until())
            .min();
        waits_until.or(overlap).or(self.ring_wait_until())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationCause {
    /// A schedule became due at this time.
    Due {
        schedule: ScheduleName,
        at: Time,
    },
    Triggered {
        schedule: ScheduleName,
    },
    Revoked,
    /// A person who knows the value has left.
    Departure,
    /// The current value was reported as leaked. Requires feature level 4.
    Leak,
}

/// The order in which a rotation goes through its stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationOrder {
    /// Create the new version first, and retire the old one after the overlap.
    OverlapFirst,
    /// Retire the old version now, then create a new one.
    RevokeFirst,
    /// Retire the old version now, without a replacement.
    RevokeOnly,
}

impl RotationOrder {
    fn stages(self) -> &'static [RotationStage] {
        use RotationStage::{Drain, Install, Prepare, ProveRefused, Publish, Retire, Sever, Verify};
        match self {
            Self::OverlapFirst if is_mutated(Mutation::RetiredUnverified) => {
                &[Prepare, Install, Drain, Retire, Sever, ProveRefused, Verify, Publish]
            }
            Self::OverlapFirst => &[Prepare, Install, Verify, Publish, Drain, Retire, Sever, ProveRefused],
            Self::RevokeFirst => &[Retire, Sever, ProveRefused, Prepare, Install, Verify, Publish],
            Self::RevokeOnly => &[Retire, Sever, ProveRefused],
        }
    }

    /// The first stage not yet completed, or `Settled`. An install of unknown outcome is probed before it is repeated.
    #[must_use]
    pub fn next_stage(self, completed: CompletedStages) -> RotationStage {
        let skipped = |stage| stage == RotationStage::Sever && is_mutated(Mutation::SessionsKept);
        let stages = if completed.has_key_ring() { self.ring_stages() } else { self.stages() };
        match stages.iter().copied().find(|stage| !completed.contains(*stage) && !skipped(*stage)) {
            Some(RotationStage::Install) if completed.contains(RotationStage::Uncertain) => {
                RotationStage::Uncertain
            }
            Some(stage) => stage,
            None => RotationStage::Settled,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RotationStage {
    /// A candidate must be generated and sealed.
    Prepare,
    /// The target must be made to accept the candidate.
    Install,
    /// The outcome of an install is unknown.
    Uncertain,
    /// A login with the candidate must succeed.
    Verify,
    /// The stores must be switched to the candidate.
    Publish,
    Drain,
    /// The old version must be removed at the target.
    Retire,
    /// The old version's sessions must be terminated.
    Sever,
    /// A login with the old version must be refused.
    ProveRefused,
    /// The target and the stores must be restored to the old version.
    Rollback,
    Quarantined,
    /// Finished: the old version is ended. Its evidence says whether that is proven.
    Settled,
    Aborted,
    /// Verifiers must accept the candidate of a key ring. It follows `Install`, but stages are stored by position.
    Distribute,
}

impl RotationStage {
    crate::enum_names! {
        Prepare = "prepare",
        Install = "install",
        Uncertain = "uncertain",
        Distribute = "distribute",
        Verify = "verify",
        Publish = "publish",
        Drain = "drain",
        Retire = "retire",
        Sever = "sever",
        ProveRefused = "prove-refused",
        Rollback = "rollback",
        Quarantined = "quarantined",
        Settled = "settled",
        Aborted = "aborted",
    }

    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Settled | Self::Aborted)
    }

    /// The step that a worker must perform in this stage. `None` while waiting for consumers, quarantined or finished.
    #[must_use]
    pub const fn step(self) -> Option<Step> {
        match self {
            Self::Prepare => Some(Step::Prepare),
            Self::Install => Some(Step::Install),
            Self::Uncertain => Some(Step::Probe),
            Self::Verify => Some(Step::Verify),
            Self::Publish => Some(Step::Publish),
            Self::Retire => Some(Step::Retire),
            Self::Sever => Some(Step::Sever),
            Self::ProveRefused => Some(Step::ProveRefused),
            Self::Rollback => Some(Step::Rollback),
            Self::Distribute | Self::Drain | Self::Quarantined | Self::Settled | Self::Aborted => None,
        }
    }
}

/// The set of stages that a rotation has completed. It contains `Uncertain` while an install's outcome is unknown, and
/// `Rollback` once a rollback has been requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedStages(u16);

impl CompletedStages {
    #[must_use]
    pub const fn with(self, stage: RotationStage) -> Self {
        Self(self.0 | 1 << stage as u16)
    }

    #[must_use]
    pub const fn without(self, stage: RotationStage) -> Self {
        Self(self.0 & !(1 << stage as u16))
    }

    #[must_use]
    pub const fn contains(self, stage: RotationStage) -> bool {
        self.0 & (1 << stage as u16) != 0
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub at: Time,
    pub stage: RotationStage,
    pub note: Note,
    /// Whether it records that the retired version could still log in.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub is_still_live: bool,
}

#[cfg(test)]
mod tests;
