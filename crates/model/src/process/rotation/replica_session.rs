//! A replica without a check acknowledges a new version merely because it runs, although it may be unable to log in, or
//! may still be loading. So the target is searched for a session with the new version before the next replica restarts.
//!
//! - The search ends when such a session is seen, or if the target cannot show one.
//! - While the old version is seen in use, the search goes on, because a restart could end the service that uses it.
//! - If neither version is seen in use, a restart interrupts nothing that the target shows, and the search gives up.
//! - Only replicas of the same program wait. Another program may be the one that opens the first session.
//! - A session does not show which process has opened it, so the rotation's history says that the replicas are unconfirmed.
//!
//! This applies from feature level 6 on.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Rotation, RotationStage};
use crate::{
    State, caps,
    evidence::UseCheckResult,
    name::{ConsumerName, CredentialName, RotationId},
    note::{NoteCode, note},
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

    /// Whether an instance of the consumer has been refused a turn because of the search.
    pub(crate) fn is_waiting_for_session(&self, rotation: &Rotation, consumer: &ConsumerName) -> bool {
        if !rotation.watch.replica_search.is_running() {
            return false;
        }
        let unseen = self.unseen_replicas(rotation, consumer);
        self.instances_of(consumer)
            .any(|(_, row)| row.status.is_waiting && unseen.contains_key(&row.status.program))
    }

    /// Starts the search as soon as a replica has switched without evidence, and notes what the search cannot show.
    pub(super) fn start_replica_search(&mut self, id: RotationId) {
        let is_due = |rotation: &&Rotation| {
            self.has_restart_budget()
                && rotation.stage == RotationStage::Drain
                && rotation.ring.is_none()
                && rotation.watch.replica_search == ReplicaSearch::NotStarted
                && self.has_replica_behind_unchecked_one(rotation)
                && self.hold_on_new_version(rotation).is_none()
        };
        let Some(before) = self.rotations().get(&id).filter(is_due) else { return };
        let mut rotation = before.clone();
        if !rotation.history.iter().any(|entry| entry.note.has_code(NoteCode::UncheckedReplicas)) {
            self.add_history_entry(&mut rotation, note!(UncheckedReplicas));
        }
        if self.can_watch(&rotation) && rotation.is_new_login_seen() != Some(true) {
            rotation.watch.is_active = true;
            rotation.watch.replica_search = ReplicaSearch::Running { since: self.now(), until: None };
            if rotation.progress.retry.count == 0 {
                rotation.progress.retry.not_before = self.now();
            }
        }
        if rotation != *before {
            self.write_rotation(rotation);
        }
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
        let is_seen = rotation.is_new_login_seen() == Some(true);
        rotation.watch.replica_search = if is_seen || !self.has_replica_behind_unchecked_one(rotation) {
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

    fn has_replica_behind_unchecked_one(&self, rotation: &Rotation) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        let consumers = self.consumers().values();
        consumers.filter(|it| it.subscription.covers_credential(&credential.name, &credential.target)).any(
            |consumer| {
                let unchecked = self.unchecked_replicas(rotation, &consumer.name);
                !unchecked.is_empty()
                    && self.instances_of(&consumer.name).any(|(_, row)| {
                        unchecked.contains_key(&row.status.program)
                            && row
                                .versions
                                .get(&rotation.credential)
                                .is_some_and(|it| rotation.retiring.contains(it))
                    })
            },
        )
    }

    /// For each program of the consumer, an instance that has the new version without any evidence that it works.
    fn unseen_replicas<'a>(&'a self, rotation: &Rotation, consumer: &ConsumerName) -> BTreeMap<u32, &'a str> {
        if rotation.is_new_login_seen() == Some(true) {
            return BTreeMap::new();
        }
        self.unchecked_replicas(rotation, consumer)
    }

    /// For each program of the consumer, an instance that has acknowledged the new version without a check.
    fn unchecked_replicas<'a>(
        &'a self,
        rotation: &Rotation,
        consumer: &ConsumerName,
    ) -> BTreeMap<u32, &'a str> {
        if rotation.reverting.is_some() {
            return BTreeMap::new();
        }
        self.instances_of(consumer)
            .filter(|(_, row)| {
                rotation.published_revision.is_some_and(|it| row.unchecked_revisions.contains(&it))
                    && row.versions.get(&rotation.credential).is_some_and(|it| Some(*it) == rotation.to)
            })
            .map(|(name, row)| (row.status.program, name))
            .collect()
    }
}
