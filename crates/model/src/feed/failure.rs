//! The instances that have failed on a new version. From feature level 5 on, an instance has one failure for each
//! credential, so that the failure of one rotation does not hide that of another.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    apply::truncate_str,
    caps,
    feed::{
        event::{EventKind, EventSubject},
        receipt::{ConsumerAck, Receipt},
    },
    level::Level,
    name::CredentialName,
    resource::{
        consumer::{Channel, Consumer},
        credential::{Credential, VersionState},
    },
    time::Time,
};

/// An instance could not work with the version that an event announces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceFailure {
    pub revision: u64,
    pub at: Time,
    /// What the instance reported.
    pub detail: String,
}

/// A consumer has failed to switch to a version, and no other version works.
pub(crate) struct Lockout<'a> {
    pub credential: &'a CredentialName,
    pub since: Time,
    pub detail: &'a str,
}

impl Consumer {
    /// Each failure with the name of its instance.
    pub fn failures(&self) -> impl Iterator<Item = (&String, &InstanceFailure)> {
        self.instance_failures
            .iter()
            .chain(self.further_failures.iter().map(|(name, failure)| (name, failure)))
    }

    pub(crate) fn retain_failures(&mut self, keep: impl Fn(&str, &InstanceFailure) -> bool) {
        self.instance_failures.retain(|name, failure| keep(name, failure));
        self.further_failures.retain(|(name, failure)| keep(name, failure));
    }

    /// Whether an instance has failed on the version that an event announces.
    pub(crate) fn has_failed_instance(&self, revision: u64) -> bool {
        self.failures().any(|(_, failure)| failure.revision == revision)
    }
}

impl State {
    /// Records or clears the failures that `ack` reports, and drops those on events that no rotation waits for. It is
    /// used from feature level 6 on.
    pub(super) fn update_failures(&self, consumer: &mut Consumer, ack: &ConsumerAck, instance: &str) {
        let covers =
            |revision: &u64| ack.ranges.iter().any(|(first, last)| (first..=last).contains(&revision));
        let rotations = self.announced.iter().filter_map(|id| self.rotations().get(id));
        let awaited: Vec<u64> = rotations
            .filter(|rotation| self.is_overlapping(rotation))
            .filter_map(|rotation| self.awaited_revision(rotation, consumer))
            .filter(|revision| !self.is_about_unsubscribed_credential(consumer, *revision))
            .collect();
        consumer.retain_failures(|name, failure| {
            let has_recovered =
                ack.receipt == Receipt::Enforced && name == instance && covers(&failure.revision);
            awaited.contains(&failure.revision) && !has_recovered
        });
        if let Receipt::Failed { detail } = &ack.receipt
            && consumer.instance_failures.len() < caps::MAX_INSTANCES
        {
            for revision in awaited.into_iter().filter(covers) {
                let at =
                    self.failure_of(consumer, instance, revision).map_or(self.now(), |failure| failure.at);
                self.record_failure(consumer, instance, (revision, at), detail);
            }
        }
    }

    /// The credential and the version of an event, from feature level 5 on.
    pub(super) fn version_in_event(&self, revision: u64) -> Option<(&Credential, u32)> {
        if self.level() < Level::FIFTH {
            return None;
        }
        let event = self.events().get(&revision)?;
        let EventSubject::Version { credential, version } = &event.about else { return None };
        Some((self.credentials().get(credential)?, *version))
    }

    /// The credential of an event. From feature level 6 on, it is also known for an event that was pruned, or dropped by a
    /// restore, while a rotation waits for it.
    fn credential_in_event(&self, revision: u64) -> Option<&Credential> {
        if self.events().contains(&revision) || !self.has_restart_budget() {
            return self.version_in_event(revision).map(|(credential, _)| credential);
        }
        let mut rotations = self.announced.iter().filter_map(|id| self.rotations().get(id));
        let rotation = rotations.find(|it| {
            it.published_revision == Some(revision) || self.verifier_revisions(it).contains(&revision)
        })?;
        self.credentials().get(&rotation.credential)
    }

    /// The failure of an instance on the credential that event `revision` is about.
    pub(super) fn failure_of<'a>(
        &self,
        consumer: &'a Consumer,
        instance: &str,
        revision: u64,
    ) -> Option<&'a InstanceFailure> {
        let mut failures = consumer.failures().filter(|(name, _)| *name == instance).map(|(_, it)| it);
        failures.find(|failure| !self.are_about_different_credentials(failure.revision, revision))
    }

    pub(super) fn clear_failure(&self, consumer: &mut Consumer, instance: &str, revision: u64) {
        consumer.retain_failures(|name, failure| {
            name != instance || self.are_about_different_credentials(failure.revision, revision)
        });
    }

    /// Records a failure, which replaces an earlier one of that instance on the same credential.
    pub(super) fn record_failure(
        &self,
        consumer: &mut Consumer,
        instance: &str,
        (revision, at): (u64, Time),
        detail: &str,
    ) {
        self.clear_failure(consumer, instance, revision);
        let failure =
            InstanceFailure { revision, at, detail: truncate_str(detail, caps::PLACE_BYTES).to_owned() };
        if !consumer.instance_failures.contains_key(instance) {
            consumer.instance_failures.insert(instance.to_owned(), failure);
        } else if consumer.further_failures.len() < caps::MAX_INSTANCES {
            consumer.further_failures.push((instance.to_owned(), failure));
        }
    }

    /// The credentials for which a consumer has failed to switch to the only working version.
    pub(crate) fn lockouts_of<'a>(&'a self, consumer: &'a Consumer) -> impl Iterator<Item = Lockout<'a>> {
        let is_required_feed_consumer = consumer.required && consumer.channel == Channel::Feed;
        let failed = consumer
            .failed
            .iter()
            .filter(move |(revision, _)| is_required_feed_consumer && !consumer.has_settled(**revision));
        failed.filter_map(move |(revision, detail)| {
            let (event, (credential, number)) =
                (self.events().get(revision)?, self.version_in_event(*revision)?);
            let has_other_version = credential.strategy.has_overlap()
                && self.versions_of(&credential.name).any(|version| version.state == VersionState::Tainted);
            let is_locked_out =
                matches!(event.kind, EventKind::CredentialRotated | EventKind::CredentialRestored)
                    && credential.current == Some(number)
                    // The first version has ended no login.
                    && number > 1
                    && !has_other_version
                    && consumer.may_read(credential)
                    && !self.has_key_ring(credential);
            is_locked_out.then_some(Lockout { credential: &credential.name, since: event.at, detail })
        })
    }

    fn are_about_different_credentials(&self, one: u64, other: u64) -> bool {
        let credential = |revision| Some(&self.credential_in_event(revision)?.name);
        credential(one).zip(credential(other)).is_some_and(|(one, other)| one != other)
    }

    /// Whether an event is known to be about a credential that the consumer does not follow.
    pub(super) fn is_about_unsubscribed_credential(&self, consumer: &Consumer, revision: u64) -> bool {
        self.credential_in_event(revision).is_some_and(|credential| {
            !consumer.subscription.covers_credential(&credential.name, &credential.target)
        })
    }
}
