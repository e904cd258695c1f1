//! Aborts a rotation whose new version is already in use. Retiring that version immediately would lock its users out,
//! so the rotation runs its overlap in reverse: it publishes the previous version again, waits until consumers have
//! switched back, and only then retires the aborted version.

use std::collections::BTreeSet;

use crate::{
    State,
    feed::event::{EventKind, EventSubject, ReasonCode},
    level::Level,
    name::ConsumerName,
    process::rotation::{Rotation, RotationStage},
    resource::{
        consumer::Consumer,
        credential::{Credential, VersionState},
    },
    time::Span,
};

impl State {
    /// Why consumers could not be served after an abort of a published version. It is refused from feature level 5 on.
    pub(super) fn why_no_return(&self, rotation: &Rotation) -> Option<String> {
        let is_published = rotation.published_revision.is_some() && self.level() >= Level::FIFTH;
        let (name, old) = (&rotation.credential, rotation.from.filter(|_| is_published)?);
        if rotation.follows_lost_value {
            return Some(format!("`{name}@{old}` was replaced by a value that a restore has lost"));
        }
        if self.has_expired(name, old) {
            return Some(format!("`{name}@{old}` has expired"));
        }
        let is_only_old_held =
            self.is_held(name, old) && rotation.to.is_some_and(|to| !self.is_held(name, to));
        is_only_old_held
            .then(|| format!("`{name}@{old}` is on hold, so it is not served until the hold is lifted"))
    }

    /// Whether both versions work and an application may have switched to the new one. A store may serve the new
    /// version as soon as it is verified, even if publishing it to another store fails.
    pub(super) fn needs_reverse_overlap(&self, rotation: &Rotation) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        if rotation.ring.is_some() {
            return self.may_sign_with_candidate(rotation) && self.version_in_use(rotation).is_some();
        }
        // Some targets keep both passwords of a single user, which replicas need in order to switch back in turn.
        let has_replicas = |consumer: &Consumer| self.running_instances(&consumer.name).nth(1).is_some();
        let restarts_in_turn = self.has_restart_budget()
            && self.keeps_old_value(credential)
            && self.required_consumers_of(rotation).any(has_replicas);
        // Below feature level 4, an abort always retires the new version immediately.
        self.level() >= Level::FOURTH
            && (credential.strategy.has_overlap() || restarts_in_turn)
            && rotation.completed_stages.contains(RotationStage::Verify)
            && self.version_in_use(rotation).is_some()
            && (!credential.stores.is_empty()
                || self.has_served_certificate(&credential.name)
                || rotation.published_revision.is_some() && self.has_unseen_users(credential, |_| false)
                || !self.consumers_that_may_have_switched(rotation).is_empty())
    }

    /// Whether an application that the abort does not wait for may still use the aborted version. From feature level 5 on,
    /// it gets as long to switch back as it had to switch.
    pub(super) fn may_use_aborted_version(&self, credential: &Credential, rotation: &Rotation) -> bool {
        self.has_unseen_users(credential, |consumer| {
            rotation.reverting.as_ref().is_some_and(|awaited| awaited.contains(&consumer.name))
                || rotation
                    .published_revision
                    .is_some_and(|it| it <= consumer.since || consumer.has_settled(it))
        })
    }

    /// Gates and the readers of a store can use a version without having acknowledged it. The required consumers, if
    /// there are any, speak for those readers.
    fn has_unseen_users(
        &self,
        credential: &Credential,
        is_accounted_for: impl Fn(&Consumer) -> bool,
    ) -> bool {
        let has_stores = !credential.stores.is_empty();
        let consumers = || {
            self.consumers().values().filter(|consumer| {
                consumer.subscription.covers_credential(&credential.name, &credential.target)
            })
        };
        self.level() >= Level::FIFTH
            && (has_stores && !consumers().any(|consumer| consumer.required)
                || consumers()
                    .any(|it| (it.settings.gate || it.required && has_stores) && !is_accounted_for(it)))
    }

    fn consumers_that_may_have_switched(&self, rotation: &Rotation) -> BTreeSet<ConsumerName> {
        let Some(revision) = rotation.published_revision else { return BTreeSet::new() };
        let has_stores = self.credentials().get(&rotation.credential).is_some_and(|it| !it.stores.is_empty());
        let switched = self.required_consumers_of(rotation).filter(|consumer| {
            // The Kubernetes operator has no running instances. It acknowledges receipt before it changes a Secret.
            (consumer.settings.identity.is_some() && consumer.received.contains(revision))
                || consumer.enforced.contains(revision)
                || consumer.instance_enforced.values().any(|receipts| receipts.contains(revision))
                || self.running_instances(&consumer.name).next().is_some()
                // A gate has no running instances either, and acknowledges only after its last connection has moved.
                || (consumer.settings.gate && self.level() >= Level::FIFTH)
                // It gets its values from a store, so it may be deploying the new one unseen.
                || (consumer.settings.listen_only && has_stores && self.level() >= Level::FIFTH)
        });
        let optional = self.optional_consumers_with_new_version(rotation, revision);
        let later = self.later_readers(rotation, revision);
        switched.chain(optional).chain(later).map(|consumer| consumer.name.clone()).collect()
    }

    /// The consumers that were declared after the new version was published, and so have read only that one. An abort
    /// waits for them from feature level 5 on.
    fn later_readers<'a>(
        &'a self,
        rotation: &'a Rotation,
        revision: u64,
    ) -> impl Iterator<Item = &'a Consumer> {
        let credential =
            self.credentials().get(&rotation.credential).filter(|_| self.level() >= Level::FIFTH);
        let readers = credential.into_iter().flat_map(|credential| self.readers_of(credential));
        readers
            .filter_map(|name| self.consumers().get(name))
            .filter(move |consumer| consumer.since >= revision)
    }

    /// A rotation does not wait for these, but from feature level 5 on an abort does.
    fn optional_consumers_with_new_version<'a>(
        &'a self,
        rotation: &'a Rotation,
        revision: u64,
    ) -> impl Iterator<Item = &'a Consumer> {
        let credential =
            self.credentials().get(&rotation.credential).filter(|_| self.level() >= Level::FIFTH);
        credential.filter(|_| rotation.ring.is_none()).into_iter().flat_map(move |credential| {
            self.consumers().values().filter(move |consumer| {
                !consumer.required
                    && !consumer.settings.listen_only
                    && consumer.subscription.covers_credential(&credential.name, &credential.target)
                    && (consumer.enforced.contains(revision)
                        || self.running_instances(&consumer.name).next().is_some())
            })
        })
    }

    /// Announces the previous version, which works and is back in the stores, and starts to drain the aborted one.
    pub(super) fn start_reverse_overlap(&mut self, rotation: &mut Rotation) {
        let (Some(previous), Some(aborted)) = (rotation.from, rotation.to) else { return };
        let now = self.now();
        self.update_versions(rotation, Some(aborted), |version| version.state = VersionState::Tainted);
        self.update_versions(rotation, Some(previous), |version| {
            version.state = VersionState::Active;
            version.verified = Some(now);
        });
        self.set_current_version(&rotation.credential, Some(previous));
        // Clear it first: while it is set, the lookup considers only the consumers that it contains.
        rotation.reverting = None;
        rotation.reverting = Some(self.consumers_that_may_have_switched(rotation));
        let subject = EventSubject::Version { credential: rotation.credential.clone(), version: previous };
        let (kind, ack_within) = (EventKind::CredentialRestored, rotation.policy.ack_within);
        rotation.published_revision =
            self.append_event(kind, subject, ReasonCode::Unspecified, None, ack_within);
        (rotation.from, rotation.to) = (Some(aborted), Some(previous));
        rotation.retiring.retain(|number| *number != previous);
        rotation.retiring.push(aborted);
        rotation.completed_stages =
            rotation.completed_stages.without(RotationStage::Rollback).with(RotationStage::Publish);
        (rotation.overlap_min, rotation.switch) = (Span(0), None);
        (rotation.is_acknowledged, rotation.used_by, rotation.last_used) = (false, String::new(), None);
        self.reissue_certificates(rotation);
    }
}

impl Rotation {
    /// Whether an abort has restored the previous version, and the aborted one has yet to be retired.
    #[must_use]
    pub const fn is_reverted(&self) -> bool {
        self.reverting.is_some() && !self.completed_stages.contains(RotationStage::Rollback)
    }

    /// Finishes the abort once the aborted version is retired. Swaps `from` and `to` back to their original values.
    pub(super) fn finish_reverse_overlap(&mut self) {
        self.reverting = None;
        std::mem::swap(&mut self.from, &mut self.to);
        self.stage = RotationStage::Aborted;
    }
}
