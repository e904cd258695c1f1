//! A replica without a check acknowledges a new version merely because it runs, although it may be unable to log in, or
//! may still be loading. So the target is searched for a session with the new version before the next replica restarts.
//!
//! - The search ends when such a session is seen, or if the target cannot show one.
//! - While the old version is seen in use, the search goes on, because a restart could end the service that uses it.
//! - If neither version is seen in use, a restart interrupts nothing that the target shows, and the search gives up.
//! - Only replicas of the same program wait. Another program may be the one that opens the first session.
//!
//! This applies from feature level 6 on.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Rotation, RotationStage};
use crate::{
    State, caps,
    evidence::UseCheckResult,
    name::{ConsumerName, CredentialName, RotationId},
    process::attempt::StepOutcome,
    time::{Span, Time},
};

/// How long the search lasts if the old version is not seen either.
const IDLE_SEARCH: Span = Span::seconds(10);
/// A search that lasts this long is reported as a halted rollout.
const HALTS_AFTER: Span = Span::seconds(30);
const MIN_PAUSE: Span = Span(100);
/// The pause between two checks is the age of the search, divided by this.
const PAUSE_DIVISOR: u64 = 50;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaSearch {
    #[default]
    NotStarted,
    Running {
        since: Time,
        /// The first check after this time gives up. `None` until the target has shown that it can report sessions.
        until: Option<Time>,
    },
    Ended,
}

impl ReplicaSearch {
    #[must_use]
    pub const fn is_running(self) -> bool {
        matches!(self, Self::Running { .. })
    }
}

impl State {
    /// Whether an instance that holds these versions has to wait until a replica's session is seen.
    pub(crate) fn awaits_replica_session(
        &self,
        (consumer, instance): (&ConsumerName, &str),
        versions: &BTreeMap<CredentialName, u32>,
    ) -> bool {
        let Some(row) = self.instances().get(&(consumer.clone(), instance.to_owned())) else { return false };
        versions.iter().any(|(credential, number)| {
            self.open_rotation_of(credential).is_some_and(|rotation| {
                rotation.watch.replica_search.is_running()
                    && rotation.retiring.contains(number)
                    && self.unseen_replicas(rotation, consumer).contains_key(&row.status.program)
            })
        })
    }

    /// The replica whose session is overdue while others wait for it, and since when that halts the rollout.
    pub(crate) fn overdue_replica<'a>(
        &'a self,
        rotation: &Rotation,
        consumer: &ConsumerName,
        now: Time,
    ) -> Option<(&'a str, Time)> {
        let ReplicaSearch::Running { since, .. } = rotation.watch.replica_search else { return None };
        if now.since(since) < HALTS_AFTER {
            return None;
        }
        let unseen = self.unseen_replicas(rotation, consumer);
        let mut waiting = self.instances_of(consumer).filter(|(_, row)| row.status.is_waiting);
        let name = waiting.find_map(|(_, row)| unseen.get(&row.status.program).copied())?;
        Some((name, since.plus(HALTS_AFTER)))
    }

    /// Starts the search as soon as a replica has switched without evidence.
    pub(super) fn start_replica_search(&mut self, id: RotationId) {
        let is_due = |rotation: &&Rotation| {
            rotation.stage == RotationStage::Drain
                && rotation.watch.replica_search == ReplicaSearch::NotStarted
                && self.has_replica_behind_unseen_one(rotation)
                && self.can_watch(rotation)
                && self.hold_on_new_version(rotation).is_none()
        };
        let Some(mut rotation) = self.rotations().get(&id).filter(is_due).cloned() else { return };
        rotation.watch.is_active = true;
        rotation.watch.replica_search = ReplicaSearch::Running { since: self.now(), until: None };
        if rotation.progress.retry.count == 0 {
            rotation.progress.retry.not_before = self.now();
        }
        self.write_rotation(rotation);
    }

    /// Advances the search after a successful check. Returns the pause before the next check, or `None` if no search
    /// was running.
    pub(super) fn advance_replica_search(
        &self,
        rotation: &mut Rotation,
        outcome: &StepOutcome,
    ) -> Option<Span> {
        let ReplicaSearch::Running { since, until } = rotation.watch.replica_search else { return None };
        let now = self.now();
        let until = if matches!(outcome, StepOutcome::InUse { new_use: Some(UseCheckResult::NotSeen), .. }) {
            now.plus(self.quiet_period_of(rotation).max(IDLE_SEARCH))
        } else if matches!(outcome, StepOutcome::Observed { .. }) {
            until.unwrap_or(now.plus(IDLE_SEARCH))
        } else {
            until.unwrap_or(now)
        };
        rotation.watch.replica_search = if !self.has_replica_behind_unseen_one(rotation) {
            // A replica that has exited may return with the new version, so the search has to be able to start again.
            ReplicaSearch::NotStarted
        } else if until <= now {
            ReplicaSearch::Ended
        } else {
            ReplicaSearch::Running { since, until: Some(until) }
        };
        Some(if rotation.watch.replica_search.is_running() {
            Span(now.since(since).0 / PAUSE_DIVISOR).clamp(MIN_PAUSE, caps::WATCH_INTERVAL)
        } else {
            self.first_check_delay(rotation)
        })
    }

    fn has_replica_behind_unseen_one(&self, rotation: &Rotation) -> bool {
        rotation.acknowledgements().any(|(consumer, ..)| {
            let unseen = self.unseen_replicas(rotation, consumer);
            !unseen.is_empty()
                && self.instances_of(consumer).any(|(_, row)| {
                    unseen.contains_key(&row.status.program)
                        && row
                            .versions
                            .get(&rotation.credential)
                            .is_some_and(|it| rotation.retiring.contains(it))
                })
        })
    }

    /// For each program of the consumer, an instance that has the new version without any evidence that it works.
    fn unseen_replicas<'a>(&'a self, rotation: &Rotation, consumer: &ConsumerName) -> BTreeMap<u32, &'a str> {
        let is_weak = rotation.acknowledgements().any(|(name, basis, _)| name == consumer && basis.is_weak());
        if !is_weak || rotation.reverting.is_some() || rotation.is_new_login_seen() == Some(true) {
            return BTreeMap::new();
        }
        self.instances_of(consumer)
            .filter(|(_, row)| {
                row.versions.get(&rotation.credential).is_some_and(|it| Some(*it) == rotation.to)
            })
            .map(|(name, row)| (row.status.program, name))
            .collect()
    }
}
