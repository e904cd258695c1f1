//! Remembers the instances that have expired without reporting a shutdown, because their application may still run. This
//! applies from feature level 6 on.
//!
//! - A lost instance is not part of the fleet. It halts no restart, and does not make its consumer late for an event.
//! - An overlap or a key ring's phase whose old version it may hold lasts for `overlapMax`. It cannot hold a version that
//!   was created after it was last seen, so it delays each credential only once.
//! - A lost verifier is reported as trusting each revoked key that it may hold, without a time limit.
//! - It is forgotten when it returns and acknowledges, when it reports a shutdown, when a new instance of its program takes
//!   its place, or when a person says so. Each new instance takes at most one place.
//! - `overlapMin` gives instances time to report a late failure. With it, an instance that disconnects after it has
//!   acknowledged counts as lost at once, because it can no longer do that.

use std::{cell::LazyCell, cmp::Reverse, collections::BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    budget::{InstanceState, InstanceStatus},
    instance::{InstanceKey, RunningInstance},
    receipt::{ConsumerAck, Receipt},
};
use crate::{
    State,
    caps::{self, SIDECAR_BIT},
    hooks::{self, CoreEvent},
    name::{ConsumerName, CredentialName, TargetName},
    process::rotation::Rotation,
    resource::{
        consumer::{Consumer, RevisionSet},
        credential::Version,
    },
    time::Span,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostInstance {
    status: InstanceStatus,
    /// See [`RunningInstance::credentials`].
    credentials: Vec<CredentialName>,
    /// The events of open rotations, and the revocations of keys, that it has enforced.
    enforced_revisions: BTreeSet<u64>,
    /// Its receipts for events that were still open, which it does not repeat if it returns.
    receipts: Option<RevisionSet>,
}

impl State {
    /// The lost instances of required consumers that may still use the rotation's old version, as `CONSUMER/INSTANCE`.
    #[must_use]
    pub fn lost_instances_of(&self, rotation: &Rotation) -> Vec<String> {
        let mut names = Vec::new();
        for (consumer, revision) in self.required_receipts(rotation) {
            let mut instances = self.instances_gone_after_receipt(consumer, revision, rotation);
            for (name, lost) in &consumer.lost_instances {
                if self.may_hold_old_version(consumer, lost, rotation) {
                    instances.insert(name.as_str());
                }
            }
            names.extend(instances.iter().map(|name| format!("{}/{name}", consumer.name)));
        }
        names
    }

    /// The lost instances of a verifier that may still trust a revoked key.
    pub(crate) fn lost_instances_trusting<'a>(
        &self,
        consumer: &'a Consumer,
        version: &Version,
    ) -> Vec<&'a str> {
        if consumer.lost_instances.is_empty() {
            return Vec::new();
        }
        let Some(revision) = version.revoked_revision.filter(|at| self.revocation_at(*at).is_some()) else {
            return Vec::new();
        };
        let mut names = Vec::new();
        for (name, lost) in &consumer.lost_instances {
            let may_hold_key = (lost.credentials.is_empty()
                || lost.credentials.contains(&version.credential))
                && version.created <= lost.status.seen.plus(caps::INSTANCE_REPORT_INTERVAL)
                && !lost.enforced_revisions.contains(&revision);
            if may_hold_key && !self.has_instance_returned(consumer, name) {
                names.push(name.as_str());
            }
        }
        names
    }

    /// A lost instance that may still use the rotation's old version and has not returned, with its consumer.
    pub(crate) fn find_absent_instance(&self, rotation: &Rotation) -> Option<(ConsumerName, String)> {
        self.required_receipts(rotation).find_map(|(consumer, _)| {
            let (name, _) = consumer.lost_instances.iter().find(|(name, lost)| {
                self.may_hold_old_version(consumer, lost, rotation)
                    && !self.has_instance_returned(consumer, name)
            })?;
            Some((consumer.name.clone(), name.clone()))
        })
    }

    fn has_instance_returned(&self, consumer: &Consumer, instance: &str) -> bool {
        let row = self.instances().get(&(consumer.name.clone(), instance.to_owned()));
        row.is_some_and(RunningInstance::is_running)
    }

    /// The events for which it matters whether a lost instance of this consumer has enforced them.
    fn revisions_to_remember(
        &self,
        consumer: &Consumer,
        announced: &[(u64, CredentialName, TargetName)],
    ) -> BTreeSet<u64> {
        let mut revisions = revisions_for(consumer, announced);
        let revoked = LazyCell::new(|| self.revocation_revisions());
        for ring in self.credentials().values() {
            if consumer.holds_key_ring(ring) && self.has_key_ring(ring) {
                let ends = self.versions_of(&ring.name).filter_map(|it| it.revoked_revision);
                revisions.extend(ends.filter(|revision| revoked.contains(revision)));
            }
        }
        revisions
    }

    /// The instances that would report a failure after their receipt for `revision`, but are disconnected and not replaced.
    fn instances_gone_after_receipt<'a>(
        &'a self,
        consumer: &'a Consumer,
        revision: u64,
        rotation: &Rotation,
    ) -> BTreeSet<&'a str> {
        let awaits_late_failures = rotation.overlap_min > Span(0)
            && self.is_ordinary_overlap(rotation)
            && consumer.enforced.contains(revision);
        if !awaits_late_failures {
            return BTreeSet::new();
        }
        let (gone, connected): (Vec<_>, Vec<_>) = self
            .instances_of(&consumer.name)
            .filter(|(_, row)| row.is_running() && row.status.state != InstanceState::Finished)
            .filter(|(_, row)| row.follows(&rotation.credential))
            .map(|(name, row)| (name, row.status))
            .partition(|(_, status)| status.is_gone(self.now()));
        let expired = consumer
            .lost_instances
            .iter()
            .filter(|(_, lost)| lost.enforced_revisions.contains(&revision))
            .filter(|(_, lost)| {
                lost.credentials.is_empty() || lost.credentials.contains(&rotation.credential)
            })
            .map(|(name, lost)| (name.as_str(), lost.status));
        let mut names = BTreeSet::new();
        for (name, status) in gone.into_iter().chain(expired) {
            let is_covered =
                connected.iter().any(|(other, it)| *other == name || it.can_replace(&status, true));
            // A client without a program does not report its state, so its silence means nothing.
            if status.program != 0 && !is_covered {
                names.insert(name);
            }
        }
        names
    }

    fn may_hold_old_version(&self, consumer: &Consumer, lost: &LostInstance, rotation: &Rotation) -> bool {
        let Some(revision) = self.awaited_revision(rotation, consumer) else { return false };
        // It may have stayed connected until its next report was due.
        let connected_until = lost.status.seen.plus(caps::INSTANCE_REPORT_INTERVAL);
        let has_existed = |number: &u32| {
            let version = self.versions().get(&(rotation.credential.clone(), *number));
            version.is_some_and(|it| it.created <= connected_until)
        };
        (lost.credentials.is_empty() || lost.credentials.contains(&rotation.credential))
            && !lost.enforced_revisions.contains(&revision)
            && !consumer.waived.contains(&revision)
            && rotation.retiring.iter().any(has_existed)
    }

    /// What to remember of an instance if it expires now. Returns `None` if its program is known to have ended.
    pub(super) fn to_lost_instance(&self, key: &InstanceKey) -> Option<LostInstance> {
        let (consumer, row) = self.consumers().get(&key.0).zip(self.instances().get(key))?;
        if !row.is_running() || row.status.state == InstanceState::Finished {
            return None;
        }
        let has_enforced = |revision: &u64| match consumer.lost_instances.get(&key.1) {
            // The consumer has settled events without it since it was first lost.
            Some(earlier) => earlier.enforced_revisions.contains(revision),
            None => {
                consumer.enforced.contains(*revision)
                    || consumer.instance_enforced.get(&key.1).is_some_and(|it| it.contains(*revision))
            }
        };
        Some(LostInstance {
            status: InstanceStatus { state: InstanceState::Unknown, ..row.status },
            credentials: row.credentials.clone(),
            enforced_revisions: self
                .revisions_to_remember(consumer, &self.awaited_announcements())
                .into_iter()
                .filter(has_enforced)
                .collect(),
            receipts: consumer.instance_enforced.get(&key.1).cloned(),
        })
    }

    /// Gives an instance that resumes the feed the receipts that it had when it was lost.
    pub(super) fn restore_receipts_of_lost_instance(&mut self, key: &InstanceKey, program: u32) {
        let Some(consumer) = self.consumers().get(&key.0) else { return };
        let lost = consumer.lost_instances.get(&key.1).filter(|it| it.status.program == program);
        let Some(receipts) = lost.and_then(|it| it.receipts.clone()) else { return };
        let mut consumer = consumer.clone();
        consumer.lost_instances.entry(key.1.clone()).and_modify(|it| it.receipts = None);
        consumer.instance_enforced.entry(key.1.clone()).or_insert(receipts);
        self.recount_instances(consumer);
    }

    /// Records a lost instance. Beyond the limit, the one that has been gone longest is dropped.
    pub(super) fn record_lost_instance(&mut self, key: &InstanceKey, lost: LostInstance) {
        if self.is_name_of_lost_sidecar(key) {
            return;
        }
        self.update_consumer_progress(&key.0, |consumer| {
            let all = &mut consumer.lost_instances;
            all.insert(key.1.clone(), lost);
            if all.len() > caps::MAX_INSTANCES
                && let Some(oldest) =
                    all.iter().min_by_key(|(_, it)| it.status.seen).map(|(name, _)| name.clone())
            {
                all.remove(&oldest);
            }
        });
        self.replace_lost_instances(&key.0);
    }

    /// Lets new instances take the places of lost ones, beginning with the most recent loss.
    pub(super) fn replace_lost_instances(&mut self, name: &ConsumerName) {
        let Some(consumer) = self.consumers().get(name) else { return };
        let mut all =
            Vec::from_iter(consumer.lost_instances.iter().map(|(it, lost)| (it.clone(), lost.status)));
        all.sort_by_key(|(_, status)| Reverse(status.seen));
        // An instance that has returned takes its own place.
        for (instance, _) in &all {
            self.mark_as_replacement(&(name.clone(), instance.clone()));
        }
        let mut has_changed = false;
        for (instance, status) in all {
            let replacement = self
                .instances_of(name)
                .filter(|(_, row)| !row.is_replacement && row.status.can_replace(&status, true))
                .min_by_key(|(_, row)| row.status.joined)
                .map(|(it, _)| (name.clone(), it.to_owned()));
            if let Some(replacement) = replacement {
                self.mark_as_replacement(&replacement);
                self.update_consumer_progress(name, |consumer| consumer.lost_instances.remove(&instance));
                has_changed = true;
            }
        }
        if has_changed {
            hooks::announce(self, CoreEvent::ConsumerProgressed);
        }
    }

    /// Records the receipt of a lost instance that has returned, and forgets the loss once no rotation waits for it.
    pub(super) fn record_receipt_of_lost_instance(
        &mut self,
        ack: &ConsumerAck,
        instance: &str,
        announced: &[(u64, CredentialName, TargetName)],
    ) {
        let Some(consumer) = self.consumers().get(&ack.consumer) else { return };
        let Some(mut lost) = consumer.lost_instances.get(instance).cloned() else { return };
        let key = (ack.consumer.clone(), instance.to_owned());
        if ack.receipt != Receipt::Enforced || self.is_name_of_lost_sidecar(&key) {
            return;
        }
        let mut revisions = self.revisions_to_remember(consumer, announced);
        revisions.retain(|revision| {
            lost.enforced_revisions.contains(revision)
                || ack.ranges.iter().any(|(first, last)| (*first..=*last).contains(revision))
        });
        lost.enforced_revisions = revisions;
        let is_awaited = self.announced.iter().filter_map(|id| self.rotations().get(id)).any(|rotation| {
            self.required_receipts(rotation).any(|(it, _)| it.name == consumer.name)
                && self.may_hold_old_version(consumer, &lost, rotation)
        });
        self.update_consumer_progress(&key.0, |consumer| {
            if is_awaited {
                consumer.lost_instances.insert(key.1.clone(), lost);
            } else {
                consumer.lost_instances.remove(&key.1);
            }
        });
    }

    /// Forgets a lost instance that has reported a shutdown. Returns whether there was one.
    pub(super) fn forget_lost_instance(&mut self, key: &InstanceKey) -> bool {
        let is_lost = self.consumers().get(&key.0).is_some_and(|it| it.lost_instances.contains_key(&key.1))
            && !self.is_name_of_lost_sidecar(key);
        if is_lost {
            self.update_consumer_progress(&key.0, |consumer| consumer.lost_instances.remove(&key.1));
        }
        is_lost
    }

    /// Whether another program on the host of a stopped agent has taken its name. It cannot speak for the agent's
    /// application.
    fn is_name_of_lost_sidecar(&self, key: &InstanceKey) -> bool {
        let lost = self.consumers().get(&key.0).and_then(|it| it.lost_instances.get(&key.1));
        lost.is_some_and(|it| it.status.program >= SIDECAR_BIT)
            && self.instances().get(key).is_some_and(|row| (1..SIDECAR_BIT).contains(&row.status.program))
    }

    fn mark_as_replacement(&mut self, key: &InstanceKey) {
        if self.instances().get(key).is_some_and(|row| !row.is_replacement) {
            self.feed.instances.update(key, |row: &mut RunningInstance| row.is_replacement = true);
        }
    }
}

/// The revisions of the announcements that concern a consumer.
fn revisions_for(consumer: &Consumer, announced: &[(u64, CredentialName, TargetName)]) -> BTreeSet<u64> {
    let covered =
        announced.iter().filter(|(_, name, target)| consumer.subscription.covers_credential(name, target));
    covered.map(|(revision, ..)| *revision).collect()
}
