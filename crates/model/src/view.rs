//! Read-only queries on the state.

use std::ops::Bound;

use crate::{
    State,
    access::certificate::CertificateSerial,
    audit::{AuditHead, AuditLog},
    cluster::key::{DataKey, DataKeyState, RootKey, RootKeyState},
    feed::event::{Event, EventSubject, Revocation, RevocationSubject},
    ledger::LastBackup,
    name::{CredentialName, GrantId, RevocationId, TargetName},
    process::{attempt::Job, rotation::Rotation},
    resource::{
        consumer::{Consumer, Subscription},
        credential::{Credential, Version},
        schedule::Schedule,
    },
    sealed::{Ciphertext, SecretLocation},
    time::Time,
};

impl State {
    /// The audit records that the state holds. From feature level 4 on, a node's state holds none.
    #[must_use]
    pub const fn audit(&self) -> &AuditLog {
        &self.audit
    }

    /// The last backup that was delivered completely.
    #[must_use]
    pub fn last_backup(&self) -> Option<&LastBackup> {
        self.backups().get(&0)
    }

    /// Model time: the latest command timestamp applied so far.
    #[must_use]
    pub fn now(&self) -> Time {
        self.counters.now
    }

    /// The revision of the last event; 0 before the first.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.counters.revision
    }

    #[must_use]
    pub fn audit_head(&self) -> AuditHead {
        self.counters.audit
    }

    /// The active data key, which seals new values.
    #[must_use]
    pub fn active_data_key(&self) -> Option<&DataKey> {
        self.data_keys().values().find(|key| key.state == DataKeyState::Active)
    }

    #[must_use]
    pub fn retiring_data_key(&self) -> Option<&DataKey> {
        self.data_keys().values().find(|key| key.state == DataKeyState::Retiring)
    }

    /// The root key that wraps the data keys; `None` before it is known.
    #[must_use]
    pub fn active_root_key(&self) -> Option<&RootKey> {
        self.root_keys().values().find(|key| key.state == RootKeyState::Active)
    }

    /// The replaced root key that nodes may still use to authenticate each other.
    #[must_use]
    pub fn leaving_root_key(&self) -> Option<&RootKey> {
        self.root_keys().values().find(|key| key.state == RootKeyState::Leaving)
    }

    /// How many values are sealed under a data key.
    #[must_use]
    pub fn count_sealed_under(&self, key: u32) -> u64 {
        self.targets().count_sealed_under(key)
            + self.stores().count_sealed_under(key)
            + self.versions().count_sealed_under(key)
            + self.grants().count_sealed_under(key)
            + self.notifications().count_sealed_under(key)
            + self.consumers().count_sealed_under(key)
            + self.signing_keys().count_sealed_under(key)
            + self.sign_ins().count_sealed_under(key)
            + self.fingerprint_keys().count_sealed_under(key)
    }

    /// All sealed values whose location sorts after `after`, in order.
    pub fn sealed_values_after<'a>(
        &'a self,
        after: Option<&'a SecretLocation>,
    ) -> impl Iterator<Item = (SecretLocation, &'a Ciphertext)> + 'a {
        let targets = self.targets().iter().filter_map(|(name, target)| {
            target.admin.as_ref().map(|sealed| (SecretLocation::Target(name.clone()), sealed))
        });
        let stores = self.stores().iter().filter_map(|(name, store)| {
            store.access.as_ref().map(|sealed| (SecretLocation::Store(name.clone()), sealed))
        });
        // Grants are the kind of location that sorts directly after versions.
        let past_versions = after.is_some_and(|after| *after >= SecretLocation::Grant(GrantId(0)));
        let versions = match after {
            Some(SecretLocation::Version(name, number)) => Bound::Excluded((name.clone(), *number)),
            Some(_) | None => Bound::Unbounded,
        };
        let versions =
            if past_versions { None } else { Some(self.versions().range((versions, Bound::Unbounded))) };
        let versions = versions.into_iter().flatten().filter_map(|((name, number), version)| {
            version.sealed.as_ref().map(|sealed| (SecretLocation::Version(name.clone(), *number), sealed))
        });
        let grants = self.grants().iter().filter_map(|(id, grant)| {
            grant.sealed.as_ref().map(|sealed| (SecretLocation::Grant(*id), sealed))
        });
        let notifications = self.notifications().iter().filter_map(|(name, notification)| {
            notification.access.as_ref().map(|sealed| (SecretLocation::Notification(name.clone()), sealed))
        });
        let streams = self.consumers().iter().filter_map(|(name, consumer)| {
            consumer.channel.sealed().map(|sealed| (SecretLocation::Stream(name.clone()), sealed))
        });
        let signing =
            self.signing_keys().iter().map(|(id, key)| (SecretLocation::SigningKey(*id), &key.sealed));
        let sign_ins = self.sign_ins().iter().filter_map(|(name, sign_in)| {
            sign_in.client_secret.as_ref().map(|sealed| (SecretLocation::SignIn(name.clone()), sealed))
        });
        targets
            .chain(stores)
            .chain(versions)
            .chain(grants)
            .chain(notifications)
            .chain(streams)
            .chain(signing)
            .chain(sign_ins)
            .chain(self.fingerprint_key().map(|sealed| (SecretLocation::FingerprintKey, sealed)))
            .filter(move |(location, _)| after.is_none_or(|after| location > after))
    }

    #[must_use]
    pub fn sealed_value_at(&self, location: &SecretLocation) -> Option<&Ciphertext> {
        match location {
            SecretLocation::Target(name) => self.targets().get(name)?.admin.as_ref(),
            SecretLocation::Store(name) => self.stores().get(name)?.access.as_ref(),
            SecretLocation::Version(name, number) => {
                self.versions().get(&(name.clone(), *number))?.sealed.as_ref()
            }
            SecretLocation::Grant(id) => self.grants().get(id)?.sealed.as_ref(),
            SecretLocation::Notification(name) => self.notifications().get(name)?.access.as_ref(),
            SecretLocation::Stream(consumer) => self.consumers().get(consumer)?.channel.sealed(),
            SecretLocation::SignIn(name) => self.sign_ins().get(name)?.client_secret.as_ref(),
            SecretLocation::SigningKey(id) => self.signing_keys().get(id).map(|key| &key.sealed),
            SecretLocation::FingerprintKey => self.fingerprint_key(),
        }
    }

    pub fn revoked_serials(&self) -> impl Iterator<Item = &CertificateSerial> {
        self.certificates()
            .values()
            .filter(|certificate| certificate.revoked.is_some())
            .map(|certificate| &certificate.serial)
    }

    /// The versions of a credential, oldest first.
    pub fn versions_of(&self, credential: &CredentialName) -> impl DoubleEndedIterator<Item = &Version> {
        self.versions()
            .range((credential.clone(), 0)..=(credential.clone(), u32::MAX))
            .map(|(_, version)| version)
    }

    /// Rotations and grants that have not finished.
    pub fn open_jobs(&self) -> impl Iterator<Item = Job> {
        self.open.iter().copied()
    }

    /// The revision after which all events are retained. A consumer whose cursor is below it needs a snapshot.
    #[must_use]
    pub fn history_starts_after(&self) -> u64 {
        self.events().iter().next().map_or(self.revision(), |(first, _)| first - 1)
    }

    /// The retained events for `consumer` with a revision above `after`, oldest first.
    pub fn events_for_consumer<'a>(
        &'a self,
        consumer: &'a Consumer,
        after: u64,
    ) -> impl Iterator<Item = &'a Event> {
        let rest = (Bound::Excluded(after), Bound::Unbounded);
        self.events().range(rest).map(|(_, event)| event).filter(|event| consumer.is_recipient_of(event))
    }

    /// The retained events for `consumer` that are neither enforced nor waived, oldest first.
    pub fn outstanding_events<'a>(&'a self, consumer: &'a Consumer) -> impl Iterator<Item = &'a Event> {
        self.events_for_consumer(consumer, consumer.enforced.cursor())
            .filter(|event| !consumer.has_settled(event.revision))
    }

    /// The required consumers for which `revision` is neither enforced nor waived.
    pub fn consumers_missing_receipt(&self, revision: u64) -> impl Iterator<Item = &Consumer> {
        let event = self.events().get(&revision);
        self.consumers().values().filter(move |consumer| {
            consumer.required
                && event.is_some_and(|event| consumer.is_recipient_of(event))
                && !consumer.has_settled(revision)
        })
    }

    #[must_use]
    pub fn schedule_of(&self, credential: &CredentialName) -> Option<&Schedule> {
        self.schedules().get(self.index.schedule_of(credential)?)
    }

    /// The required consumers that have not settled the event announcing `rotation`'s new version, even if that event
    /// was pruned. Empty until the version is announced. For a key ring, those that its current phase waits for.
    /// An optional consumer is included while its instances are taking turns, and a newer binding while its pods fail.
    pub fn awaited_consumers<'a>(&'a self, rotation: &'a Rotation) -> impl Iterator<Item = &'a Consumer> {
        // No consumer can be using a version that is on hold, whatever it has acknowledged.
        let is_held = self.blocking_hold(rotation).is_some();
        let required = self.required_receipts(rotation).filter(move |&(consumer, revision)| {
            is_held
                || !consumer.has_settled(revision)
                || consumer.has_failed_instance(revision)
                || self.holds_retiring_version(consumer, rotation)
        });
        let failing =
            self.consumers().values().filter(move |it| self.late_binding_failure(rotation, it).is_some());
        required
            .map(|(consumer, _)| consumer)
            .chain(self.optional_consumers_taking_turns(rotation))
            .chain(failing)
    }

    /// Each consumer with the event that it must acknowledge in `rotation`'s current phase, even if it has done so.
    pub(crate) fn required_receipts<'a>(
        &'a self,
        rotation: &'a Rotation,
    ) -> impl Iterator<Item = (&'a Consumer, u64)> {
        let of_ring = rotation.ring.iter().flat_map(|_| self.subscribers_of(&rotation.credential));
        // The consumers of a login may include optional ones after an abort.
        let of_login = rotation.ring.is_none().then(|| self.required_consumers_of(rotation));
        let consumers = of_ring.filter(|consumer| consumer.required).chain(of_login.into_iter().flatten());
        consumers.filter_map(move |consumer| Some((consumer, self.awaited_revision(rotation, consumer)?)))
    }

    /// The consumers that must acknowledge `rotation`'s new version: the required ones, or after an abort those that
    /// may have switched.
    pub fn required_consumers_of<'a>(&'a self, rotation: &'a Rotation) -> impl Iterator<Item = &'a Consumer> {
        let target = self.credentials().get(&rotation.credential).map(|credential| &credential.target);
        let published = rotation.published_revision.zip(target);
        let awaits_optional_consumers = self.keeps_evidence() && rotation.reverting.is_some();
        published.into_iter().flat_map(move |(revision, target)| {
            self.consumers().values().filter(move |consumer| {
                (consumer.required || awaits_optional_consumers)
                    && rotation.reverting.as_ref().is_none_or(|awaited| awaited.contains(&consumer.name))
                    && revision > consumer.since
                    && consumer.subscription.covers_credential(&rotation.credential, target)
            })
        })
    }

    /// Whether every required consumer has settled every event of `revocation`, including pruned events.
    #[must_use]
    pub fn is_acked(&self, revocation: &Revocation) -> bool {
        revocation.revisions.iter().all(|revision| {
            self.notified_consumers(revocation, *revision)
                .all(|consumer| !consumer.required || consumer.has_settled(*revision))
        })
    }

    /// The consumers that must acknowledge event `revision` of `revocation`. If the event was pruned, the
    /// revocation's subject decides, so pruning never counts as acknowledgement.
    pub fn notified_consumers<'a>(
        &'a self,
        revocation: &'a Revocation,
        revision: u64,
    ) -> impl Iterator<Item = &'a Consumer> {
        let event = self.events().get(&revision);
        self.consumers().values().filter(move |consumer| match event {
            Some(event) => consumer.is_recipient_of(event),
            None => {
                revision > consumer.since
                    && self.subscription_covers(&revocation.subject, &consumer.subscription)
            }
        })
    }

    /// Whether `subscription` covers any part of `subject`.
    pub(crate) fn subscription_covers(
        &self,
        subject: &RevocationSubject,
        subscription: &Subscription,
    ) -> bool {
        let covers =
            |credential: &Credential| subscription.covers_credential(&credential.name, &credential.target);
        match subject {
            RevocationSubject::Credential(name) | RevocationSubject::Version(name, _) => {
                self.credentials().get(name).is_some_and(covers)
            }
            RevocationSubject::Identity(name) => self
                .credentials()
                .values()
                .any(|credential| &credential.identity == name && covers(credential)),
            RevocationSubject::Credentials(names) => {
                names.iter().any(|name| self.credentials().get(name).is_some_and(covers))
            }
            RevocationSubject::Grant(id) => {
                let target = self.grants().get(id).map(|grant| &grant.target);
                subscription.all || target.is_some_and(|target| subscription.targets.contains(target))
            }
        }
    }

    /// The target that an event's subject belongs to.
    #[must_use]
    pub fn target_of(&self, about: &EventSubject) -> Option<&TargetName> {
        match about {
            EventSubject::Version { credential, .. } => {
                self.credentials().get(credential).map(|credential| &credential.target)
            }
            EventSubject::Grant(id) => self.grants().get(id).map(|grant| &grant.target),
        }
    }

    /// Whether an active hold covers this version.
    #[must_use]
    pub fn is_held(&self, credential: &CredentialName, version: u32) -> bool {
        self.find_hold(credential, version).is_some()
    }

    /// The newest active hold that covers this version.
    pub(crate) fn find_hold(&self, credential: &CredentialName, version: u32) -> Option<RevocationId> {
        let identity = &self.credentials().get(credential)?.identity;
        let hold = self.active_holds().find(|revocation| match &revocation.subject {
            RevocationSubject::Credential(name) => name == credential,
            RevocationSubject::Version(name, number) => name == credential && *number == version,
            RevocationSubject::Identity(name) => name == identity,
            RevocationSubject::Credentials(names) => names.contains(credential),
            RevocationSubject::Grant(_) => false,
        });
        hold.map(|revocation| revocation.id)
    }

    /// The active holds, newest first.
    pub fn active_holds(&self) -> impl Iterator<Item = &Revocation> {
        self.index.holds().filter_map(|id| self.revocations().get(id))
    }

    /// The number of the next version of `credential`. Numbers are never reused, even if a credential is removed and
    /// declared again.
    #[must_use]
    pub fn next_version(&self, credential: &CredentialName) -> u32 {
        self.versions_of(credential).next_back().map_or(1, |last| self.version_after(last))
    }
}
