//! Aborts a rotation whose new version is already in use. Retiring that version immediately would lock its users out,
//! so the rotation runs its overlap in reverse: it publishes the previous version again, waits until consumers have
//! switched back, and only then retires the aborted version.

use std::collections::BTreeSet;

use crate::{
    State,
    feed::event::{EventKind, EventSubject, ReasonCode},
    hooks,
    level::Level,
    name::{ConsumerName, CredentialName},
    process::rotation::{Rotation, RotationStage},
    resource::{
        consumer::Consumer,
        credential::{Credential, VersionState},
    },
    time::Span,
};

impl State {
    /// Why the rotation cannot return to its old version after it has published the new one. From feature level 5 on, an
    /// abort is refused for this reason.
    pub(super) fn why_no_return(&self, rotation: &Rotation) -> Option<String> {
        if self.level() < Level::FIFTH {
            return None;
        }
        let (Some(old), Some(_)) = (rotation.from, rotation.published_revision) else { return None };
        let name = &rotation.credential;
        if rotation.follows_lost_value {
            return Some(format!("`{name}@{old}` was replaced by a value that a restore has lost"));
        }
        // A restore resumes the overlap of an abort as an ordinary one, from the newer version to the older.
        let resumes_abort = rotation.to.is_some_and(|to| to < old) && !rotation.is_reverted();
        if self.level() >= Level::SIXTH && resumes_abort {
            return Some(format!("`{name}@{old}` was aborted before the restore"));
        }
        if self.level() >= Level::SIXTH && self.may_reinstall_ended_value(rotation) {
            return Some(format!(
                "`{name}@{old}` may have been ended after the backup that was restored, so finish this rotation \
                 and rotate again"
            ));
        }
        if self.has_expired(name, old) {
            return Some(format!("`{name}@{old}` has expired"));
        }
        let is_only_old_held =
            self.is_held(name, old) && rotation.to.is_some_and(|to| !self.is_held(name, to));
        is_only_old_held
            .then(|| format!("`{name}@{old}` is on hold, so it is not served until the hold is lifted"))
    }

    /// Whether a rollback has to confirm that the old version can do what the published one does.
    #[must_use]
    pub fn must_match_new_version(&self, rotation: &Rotation) -> bool {
        let is_usable = |new: u32| {
            self.is_live(&rotation.credential, new)
                && !self.is_held(&rotation.credential, new)
                && !hooks::is_leaked(self, &rotation.credential, new)
                && !hooks::is_version_exposed(self, &rotation.credential, new)
        };
        rotation.stage == RotationStage::Rollback
            && rotation.published_revision.is_some()
            && !rotation.is_rollback_forced
            && self.can_watch(rotation)
            && rotation.to.is_some_and(is_usable)
    }

    /// Whether the last attempt to roll back has found other rights, or could not compare them. Only an abort after that
    /// overrides the comparison, so that a request that is merely repeated does not.
    pub(super) fn is_rollback_stopped_by_rights(&self, rotation: &Rotation) -> bool {
        self.must_match_new_version(rotation)
            && rotation.progress.retry.last_failure.as_ref().is_some_and(|it| it.kept.is_some())
    }

    /// Lets another rotation follow an abort that is under way, because that keeps an exposed value or an outdated
    /// certificate. After a later abort, [`Self::advance_run_if_exposed`] applies instead.
    pub(crate) fn replace_after_abort(&mut self, credential: &CredentialName) {
        if self.level() >= Level::SIXTH
            && let Some(rotation) = self.open_rotation_of(credential).filter(|it| it.is_aborting())
        {
            self.write_rotation(Rotation { is_replacement_due: true, ..rotation.clone() });
        }
    }

    /// Whether both versions work and an application may have switched to the new one. A store may serve the new
    /// version as soon as it is verified, even if publishing it to another store fails.
    pub(super) fn needs_reverse_overlap(&self, rotation: &Rotation) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        if rotation.ring.is_some() {
            return self.may_sign_with_candidate(rotation) && self.version_in_use(rotation).is_some();
        }
        // Below feature level 4, an abort always retires the new version immediately.
        if self.level() < Level::FOURTH {
            return false;
        }
        let do_both_work = (credential.strategy.has_overlap()
            || self.switches_back_in_turn(credential, rotation))
            && rotation.completed_stages.contains(RotationStage::Verify)
            && self.version_in_use(rotation).is_some();
        let may_have_switched = || {
            !credential.stores.is_empty()
                || !rotation.publishes_to.is_empty()
                || self.has_served_certificate(&credential.name)
                || (rotation.published_revision.is_some()
                    && (self.may_have_undeclared_readers(credential)
                        || self.has_unseen_users(credential, |_| false)))
                || !self.consumers_that_may_have_switched(rotation).is_empty()
        };
        do_both_work && may_have_switched()
    }

    /// Whether an application that is no consumer may have read a published version from Revolve itself.
    fn may_have_undeclared_readers(&self, credential: &Credential) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        credential.settings.access_for.is_none()
    }

    /// Whether a consumer's replicas can switch back one at a time although the credential has only one user. That is
    /// possible at targets that accept the replaced password alongside the new one.
    fn switches_back_in_turn(&self, credential: &Credential, rotation: &Rotation) -> bool {
        if !self.has_restart_budget() {
            return false;
        }
        let has_replicas = |consumer: &Consumer| self.running_instances(&consumer.name).nth(1).is_some();
        self.keeps_old_value(credential) && self.required_consumers_of(rotation).any(has_replicas)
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

    /// Whether a gate or another reader may be using a version without having acknowledged it. If there are required
    /// consumers, only they are considered. Consumers that pass `is_accounted_for` are ignored.
    fn has_unseen_users(
        &self,
        credential: &Credential,
        is_accounted_for: impl Fn(&Consumer) -> bool,
    ) -> bool {
        if self.level() < Level::FIFTH {
            return false;
        }
        let has_stores = !credential.stores.is_empty();
        let consumers = || {
            self.consumers().values().filter(|consumer| {
                consumer.subscription.covers_credential(&credential.name, &credential.target)
            })
        };
        let has_unrepresented_readers = (has_stores || self.may_have_undeclared_readers(credential))
            && !consumers().any(|consumer| consumer.required);
        let may_use_unseen =
            |consumer: &Consumer| consumer.settings.gate || (consumer.required && has_stores);
        has_unrepresented_readers || consumers().any(|it| may_use_unseen(it) && !is_accounted_for(it))
    }

    fn consumers_that_may_have_switched(&self, rotation: &Rotation) -> BTreeSet<ConsumerName> {
        let Some(revision) = rotation.published_revision else { return BTreeSet::new() };
        if self.level() < Level::FIFTH {
            return self.switched_consumers_below_level_5(rotation, revision);
        }
        let Some(credential) = self.credentials().get(&rotation.credential) else { return BTreeSet::new() };
        let required = self.required_consumers_of(rotation).filter(|consumer| {
            self.shows_signs_of_switch(consumer, revision)
                // A gate has no running instances, and acknowledges only after its last connection has moved.
                || consumer.settings.gate
                // It gets its values from a store, so it may be deploying the new one unseen.
                || (consumer.settings.listen_only && !credential.stores.is_empty())
        });
        // A rotation does not wait for optional consumers, but an abort waits for those that are active.
        let optional = self.consumers().values().filter(|consumer| {
            let is_optional_reader = !consumer.required && consumer.may_read(credential);
            let is_active = || {
                consumer.enforced.contains(revision)
                    || self.running_instances(&consumer.name).next().is_some()
            };
            rotation.ring.is_none() && is_optional_reader && is_active()
        });
        // These were declared after the new version was published, and so have read only that one.
        let readers = self.readers_of(credential).into_iter().filter_map(|name| self.consumers().get(name));
        let later = readers.filter(|consumer| consumer.since >= revision);
        required.chain(optional).chain(later).map(|consumer| consumer.name.clone()).collect()
    }

    /// Whether the consumer's receipts or running instances suggest that it has the version of an event.
    pub(super) fn shows_signs_of_switch(&self, consumer: &Consumer, revision: u64) -> bool {
        // The Kubernetes operator has no running instances. It acknowledges receipt before it changes a Secret.
        (consumer.settings.identity.is_some() && consumer.received.contains(revision))
            || consumer.enforced.contains(revision)
            || consumer.instance_enforced.values().any(|receipts| receipts.contains(revision))
            || self.running_instances(&consumer.name).next().is_some()
    }

    /// Announces the previous version, which works and is back in the stores, and starts to drain the aborted one.
    pub(super) fn start_reverse_overlap(&mut self, rotation: &mut Rotation) {
        let (Some(previous), Some(aborted)) = (rotation.from, rotation.to) else { return };
        let now = self.now();
        self.update_versions(rotation, Some(aborted), |version| version.state = VersionState::Tainted);
        let records_adoption = self.level() >= Level::SIXTH;
        self.update_versions(rotation, Some(previous), |version| {
            if records_adoption && version.is_adopted() {
                version.evidence_mut().was_adopted = true;
            }
            version.state = VersionState::Active;
            version.verified = Some(now);
        });
        self.set_current_version(&rotation.credential, Some(previous));
        // Clear `reverting` first: while it is set, `required_consumers_of` returns only the consumers that it lists.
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
        if !self.protects_store_readers(rotation) {
            rotation.overlap_min = Span(0);
        }
        rotation.switch = None;
        (rotation.is_acknowledged, rotation.used_by, rotation.last_used) = (false, String::new(), None);
        self.reissue_certificates(rotation);
    }
}

impl Rotation {
    pub(crate) fn is_aborting(&self) -> bool {
        self.stage == RotationStage::Rollback || self.is_reverted()
    }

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
