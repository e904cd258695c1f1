//! Findings about consumers that cannot bring a value to their applications.

use super::{
    Finding, Kind, Severity, derive::FindingSearch, rollout::describe_instance, sanitize_line_up_to,
    wording::quote,
};
use crate::{
    caps,
    feed::delivery::DeliveringInstance,
    process::rotation::{Rotation, RotationStage},
    resource::{consumer::Consumer, credential::Credential},
    time::Span,
};

/// An operator or agent that is being restarted responds within this time.
const RESPONSE_TIME: Span = Span::minutes(1);

impl<'a> FindingSearch<'a> {
    pub(super) fn consumers_locked_out(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.consumers().marked().flat_map(move |(_, consumer)| {
            self.state.lockouts_of(consumer).filter_map(move |lockout| {
                let (name, credential) = (&consumer.name, lockout.credential);
                let text = format!(
                    "Consumer `{name}` has failed on the new version of `{credential}`, and the old login \
                     no longer works. Fix the application, and restart it.{}",
                    quote("It reported", &sanitize_line_up_to(lockout.detail, caps::TEXT_BYTES / 2))
                );
                let object = format!("credential/{credential}/rollout/{name}");
                let finding = Finding::new(
                    Kind::RolloutHalted,
                    object,
                    lockout.since,
                    text,
                    format!("revolve consumer get {name}"),
                );
                Some(finding.with_owners([self.selected_owner_of(credential)?, consumer.owner.clone()]))
            })
        })
    }

    pub(super) fn deliveries_failing(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.consumers().marked().flat_map(move |(_, consumer)| {
            let credentials =
                consumer.delivery_reports.keys().filter_map(|name| self.state.credentials().get(name));
            credentials.filter_map(move |credential| self.delivery_failing(consumer, credential))
        })
    }

    /// Reports the rotations that wait for an instance that does not respond.
    pub(super) fn deliveries_unconfirmed(self) -> impl Iterator<Item = Finding> + 'a {
        self.open_rotations().filter_map(move |rotation| {
            let since = rotation.delivery_wait_since()?.plus(RESPONSE_TIME);
            let silent = self.state.awaited_delivery(rotation).filter(|it| it.report.problem.is_empty())?;
            let finding =
                self.describe_delivery(self.state.credentials().get(&rotation.credential)?, silent)?;
            (since <= self.now).then_some(Finding { since, ..finding })
        })
    }

    fn delivery_failing(self, consumer: &'a Consumer, credential: &Credential) -> Option<Finding> {
        let instances = self.state.delivering_instances(consumer, credential);
        let failing = instances.filter(|instance| !instance.report.problem.is_empty());
        let worst = failing.min_by_key(|instance| (!instance.report.is_locked_out, instance.report.since))?;
        // The finding `rollout-halted` already has this cause.
        let is_halting = self.open_rotation_of(credential).is_some_and(|rotation| {
            self.state
                .halting_instances(rotation, self.now)
                .iter()
                .any(|it| it.consumer.name == consumer.name)
        });
        let is_reported = is_halting && !worst.report.is_locked_out
            || self.state.lockouts_of(consumer).any(|lockout| *lockout.credential == credential.name);
        if is_reported { None } else { self.describe_delivery(credential, worst) }
    }

    fn describe_delivery(self, credential: &Credential, instance: DeliveringInstance<'_>) -> Option<Finding> {
        let (name, consumer, report) = (&credential.name, instance.consumer, instance.report);
        let waiting = self.open_rotation_of(credential).filter(|it| it.delivery_wait_since().is_some());
        let effect = match waiting {
            _ if report.is_locked_out => format!("Applications have lost their login to `{name}`"),
            Some(Rotation { id, .. }) if consumer.required => {
                format!("Rotation {id} of `{name}` is waiting")
            }
            Some(_) | None => format!("`{name}` cannot be rotated safely"),
        };
        let subject = describe_instance(consumer, instance.name);
        let text = if report.problem.is_empty() {
            let is_overlap = waiting.is_some_and(|it| it.stage == RotationStage::Drain);
            let claim = if is_overlap { "it still uses the new value" } else { "it can deliver a new value" };
            format!(
                "{effect}, because {subject} has not confirmed that {claim}. Check that \
                 its agent or Kubernetes operator is running."
            )
        } else {
            format!(
                "{effect}, because {subject} cannot deliver a new value. Fix what its agent or Kubernetes \
                 operator reports: {}",
                sanitize_line_up_to(&report.problem, caps::TEXT_BYTES / 2)
            )
        };
        let finding = Finding::new(
            Kind::DeliveryFailing,
            format!("credential/{name}/delivery/{}", consumer.name),
            report.since,
            text,
            format!("revolve consumer get {}", consumer.name),
        );
        let finding = finding.with_owners([self.selected_owner_of(name)?, consumer.owner.clone()]);
        Some(if report.is_locked_out {
            Finding { severity: Severity::Critical, revision: 2, ..finding }
        } else {
            finding
        })
    }

    fn open_rotation_of(self, credential: &Credential) -> Option<&'a Rotation> {
        self.state.rotations().get(&credential.rotation?)
    }
}
