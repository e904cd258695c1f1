//! A rotation without an overlap ends the old password at once, so it first checks that the new one can be delivered.
//!
//! Before it changes anything, it waits until the agents and Kubernetes operators of all required consumers have reported a
//! successful trial delivery since the check began (see `feed/delivery.rs`). A result that is no longer recent is checked
//! again. The check is skipped for revocations and leaks, for a value that is about to expire anyway, and when a person
//! forces the rotation.
//!
//! From feature level 6 on, an acknowledged overlap makes the same check before each step that could end it. It asks only the
//! instances that offer this, as the Kubernetes operator does, because an acknowledgement says nothing about what has
//! happened since they stopped. Any report will do: one that finds a problem has withdrawn its acknowledgement first.
//! A key ring makes the check before it drops the old key. [An exposed value](super::exposed_value) waits for it only until
//! its deadline.

use serde::{Deserialize, Serialize};

use super::{Rotation, RotationCause, RotationOrder, RotationStage, TargetChange};
use crate::{
    State, caps,
    feed::delivery::{DeliveringInstance, DeliveryReport},
    finding::sanitize_line_up_to,
    level::Level,
    name::{ConsumerName, CredentialName, IdentityName, RotationId},
    note::{Note, note},
    process::{JobProcess as _, attempt::Job},
    time::{Span, Time},
};

/// How long after its beginning a passed check lets the rotation change the password.
const CHECK_VALIDITY: Span = Span::minutes(2);
/// Likewise, how long it lets an overlap end.
const OVERLAP_CHECK_VALIDITY: Span = Span::seconds(30);
/// Added for each instance. One operator reports on its bindings in turn, and a check that expires before the last report
/// would be repeated for ever.
const VALIDITY_PER_INSTANCE: Span = Span(500);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryCheck {
    #[default]
    NotStarted,
    Waiting {
        since: Time,
        /// When the current value is about to expire.
        until: Option<Time>,
    },
    /// The check that began at this time has passed.
    Passed(Time),
    Skipped,
}

impl Rotation {
    /// Since when the rotation has been waiting for reports that its value can be delivered.
    #[must_use]
    pub fn delivery_wait_since(&self) -> Option<Time> {
        let DeliveryCheck::Waiting { since, .. } = self.delivery_check else { return None };
        self.may_wait_for_delivery().then_some(since)
    }

    pub(super) fn delivery_wait_until(&self) -> Option<Time> {
        let DeliveryCheck::Waiting { until, .. } = self.delivery_check else { return None };
        if self.may_wait_for_delivery() { until } else { None }
    }

    fn may_wait_for_delivery(&self) -> bool {
        if self.stage == RotationStage::Drain {
            return (self.is_acknowledged || self.ring.is_some()) && self.cause != RotationCause::Revoked;
        }
        let is_untouched = self.stage == RotationStage::Prepare
            || (self.stage == RotationStage::Install && self.target_change == TargetChange::NotYet);
        let replaces_working_value = self.order == RotationOrder::OverlapFirst && self.from.is_some();
        is_untouched && replaces_working_value && !self.is_urgent()
    }
}

impl DeliveringInstance<'_> {
    /// Such as "instance `web-1` of consumer `orders` cannot deliver a new value: the disk is full".
    #[must_use]
    pub fn blocking_reason(&self) -> Note {
        let consumer = &self.consumer.name;
        let subject = match self.name {
            "" => note!(ConsumerNamed, consumer),
            name => note!(InstanceNamed, sanitize_line_up_to(name, caps::INSTANCE_BYTES), consumer),
        };
        // The limit leaves room for the rest of the note.
        match sanitize_line_up_to(&self.report.problem, caps::TEXT_BYTES / 2).as_str() {
            "" => note!(DeliveryUnconfirmed, subject),
            problem => note!(DeliveryImpossible, subject, problem),
        }
    }
}

impl State {
    /// The instance that a rotation's check waits for. One with a problem comes before one that has not responded.
    #[must_use]
    pub fn awaited_delivery(&self, rotation: &Rotation) -> Option<DeliveringInstance<'_>> {
        let unconfirmed = self.unconfirmed_instances(rotation, rotation.delivery_wait_since()?);
        unconfirmed.min_by_key(|instance| instance.report.problem.is_empty())
    }

    /// Whether a rotation of the credential waits for a newer report than `last`.
    pub(crate) fn is_delivery_report_awaited(
        &self,
        credential: &CredentialName,
        last: &DeliveryReport,
    ) -> bool {
        let rotation =
            self.credentials().get(credential).and_then(|row| self.rotations().get(&row.rotation?));
        rotation.and_then(Rotation::delivery_wait_since).is_some_and(|since| last.at < since)
    }

    /// The credentials whose rotations wait for a report from a consumer of this identity.
    pub fn credentials_awaiting_reports_of<'a>(
        &'a self,
        identity: &'a IdentityName,
    ) -> impl Iterator<Item = &'a CredentialName> {
        self.rotations_awaiting_delivery().filter_map(move |(rotation, since)| {
            let mut unconfirmed = self.unconfirmed_instances(rotation, since);
            let is_awaited = unconfirmed
                .any(|it| it.report.at < since && it.consumer.settings.identity.as_ref() == Some(identity));
            is_awaited.then_some(&rotation.credential)
        })
    }

    /// Begins a check if the rotation needs one before its next step. Returns whether it has to wait.
    pub(in crate::process) fn begin_delivery_check(&mut self, job: Job) -> bool {
        let Job::Rotation(id) = job else { return false };
        let Some(rotation) = self.rotations().get(&id) else { return false };
        let Some(delivery_check) = self.due_delivery_check(rotation) else { return false };
        self.write_rotation(Rotation { delivery_check, ..rotation.clone() });
        true
    }

    /// Begins a check if a key ring needs one before it drops the old key. Returns whether it has to wait.
    pub(super) fn await_ring_confirmation(&self, rotation: &mut Rotation) -> bool {
        if rotation.delivery_wait_since().is_none()
            && let Some(check) = self.due_delivery_check(rotation)
        {
            rotation.delivery_check = check;
        }
        rotation.delivery_wait_since().is_some()
    }

    /// The check that the rotation has to begin now, if any.
    fn due_delivery_check(&self, rotation: &Rotation) -> Option<DeliveryCheck> {
        if !rotation.may_wait_for_delivery() {
            return None;
        }
        let (now, is_overlap) = (self.now(), rotation.stage == RotationStage::Drain);
        let confirmed_since = match rotation.delivery_check {
            DeliveryCheck::Skipped => return None,
            DeliveryCheck::Passed(since) if self.is_check_recent(rotation, since) => since,
            DeliveryCheck::Passed(_) | DeliveryCheck::NotStarted | DeliveryCheck::Waiting { .. } => now,
        };
        let current =
            rotation.from.and_then(|from| self.versions().get(&(rotation.credential.clone(), from)));
        // In an overlap, the value that may expire has already been replaced.
        let until = if is_overlap { None } else { current.and_then(|version| version.about_to_expire_at()) };
        if until.is_some_and(|until| until <= now)
            || self.unconfirmed_instances(rotation, confirmed_since).next().is_none()
        {
            return None;
        }
        Some(DeliveryCheck::Waiting { since: now, until })
    }

    fn is_check_recent(&self, rotation: &Rotation, since: Time) -> bool {
        let is_overlap = rotation.stage == RotationStage::Drain;
        let validity = if is_overlap { OVERLAP_CHECK_VALIDITY } else { CHECK_VALIDITY };
        let age = self.now().since(since);
        if age <= validity || self.level() < Level::SIXTH {
            return age <= validity;
        }
        let instances = self.unconfirmed_instances(rotation, Time(u64::MAX));
        age.0 <= instances.fold(validity.0, |total, _| total + VALIDITY_PER_INSTANCE.0)
    }

    /// Ends a rotation's check if it has passed, or if there is no time left for it.
    pub(crate) fn update_delivery_check(&mut self, id: RotationId) {
        let Some(rotation) = self.rotations().get(&id) else { return };
        let Some(since) = rotation.delivery_wait_since() else { return };
        if self.awaited_delivery(rotation).is_none() {
            let mut passed = Rotation { delivery_check: DeliveryCheck::Passed(since), ..rotation.clone() };
            // The target was not watched during the wait, so a long one does not count towards the quiet period.
            if passed.stage == RotationStage::Drain && !self.is_check_recent(rotation, since) {
                passed.watch.resumed_at = Some(self.now());
            }
            self.write_rotation(passed);
            self.check_ring_wait(id);
        } else if rotation.delivery_wait_until().is_some_and(|until| until <= self.now()) {
            self.skip_delivery_check(rotation.clone(), &note!(OldValueExpiring));
        }
    }

    /// Must be called after consumers or their instances have changed.
    pub(crate) fn update_delivery_checks(&mut self) {
        for id in Vec::from_iter(self.rotations_awaiting_delivery().map(|(rotation, _)| rotation.id)) {
            self.update_delivery_check(id);
        }
    }

    /// Skips the check at a person's request. The instances that have not responded are not awaited again
    /// until they report, because they may have been replaced by something that never does.
    pub(super) fn force_despite_delivery_check(&mut self, mut rotation: Rotation, since: Time) {
        // A triggered rotation ignores its window. Otherwise this one could be deferred, and run unchecked much later.
        if let RotationCause::Due { schedule, .. } = &rotation.cause {
            rotation.cause = RotationCause::Triggered { schedule: schedule.clone() };
        }
        let (credential, silent) =
            (rotation.credential.clone(), self.unconfirmed_instances(&rotation, since));
        let silent: Vec<(ConsumerName, String)> = silent
            .filter(|instance| instance.report.at < since)
            .map(|instance| (instance.consumer.name.clone(), instance.name.to_owned()))
            .collect();
        self.skip_delivery_check(rotation, &note!(Forced));
        for (consumer, instance) in silent {
            self.update_consumer_progress(&consumer, |consumer| {
                consumer.delivery_reports.get_mut(&credential).map(|reports| reports.remove(&instance))
            });
        }
    }

    fn skip_delivery_check(&mut self, mut rotation: Rotation, reason: &Note) {
        let problem = self.awaited_delivery(&rotation).map(|instance| instance.blocking_reason());
        let note = note!(DeliveryCheckSkipped, reason, problem.unwrap_or_default());
        self.add_history_entry(&mut rotation, note);
        let id = rotation.id;
        self.write_rotation(Rotation { delivery_check: DeliveryCheck::Skipped, ..rotation });
        self.check_ring_wait(id);
    }

    fn rotations_awaiting_delivery(&self) -> impl Iterator<Item = (&Rotation, Time)> {
        // Rotations sort before grants.
        let rotations = self.open_jobs().map_while(|job| match job {
            Job::Rotation(id) => Some(id),
            Job::Grant(_) => None,
        });
        let rotations = rotations.filter_map(|id| self.rotations().get(&id));
        rotations.filter_map(|rotation| Some((rotation, rotation.delivery_wait_since()?)))
    }

    fn unconfirmed_instances<'a>(
        &'a self,
        rotation: &Rotation,
        since: Time,
    ) -> impl Iterator<Item = DeliveringInstance<'a>> + use<'a> {
        let (is_overlap, revision) = (rotation.stage == RotationStage::Drain, rotation.published_revision);
        let has_time = !rotation.replaces_exposed_value() || self.exposed_value_deadline(rotation).is_some();
        let credential = self
            .credentials()
            .get(&rotation.credential)
            .filter(|it| if is_overlap { has_time } else { !it.strategy.has_overlap() });
        let instances = credential.into_iter().flat_map(move |credential| {
            let required = self.consumers().values().filter(|consumer| consumer.required);
            required.flat_map(move |consumer| self.delivering_instances(consumer, credential))
        });
        instances.filter(move |instance| {
            let DeliveringInstance { consumer, report, .. } = *instance;
            if is_overlap {
                let is_waived = revision.is_some_and(|it| consumer.waived.contains(&it));
                report.at < since && report.confirms_overlap && !is_waived
            } else {
                report.at < since || !report.problem.is_empty()
            }
        })
    }
}
