//! What consumers report about their ability to deliver a new value to their applications.
//!
//! The Kubernetes operator and the agent run beside an application, which keeps running when they stop or cannot
//! write. They therefore report, for each credential, whether a trial delivery works. A reported problem is a finding,
//! and `rotation/delivery_check.rs` makes rotations wait for these reports. Consumers that never report are not awaited.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check},
    caps,
    hooks::{self, CoreEvent},
    level::Level,
    name::{ConsumerName, CredentialName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::Code,
    resource::{consumer::Consumer, credential::Credential},
    stored,
    time::Time,
};

/// The last report of each instance. The name is empty if the consumer does not name its instances.
pub type DeliveryReports = BTreeMap<String, DeliveryReport>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryReport {
    pub at: Time,
    /// Why a new value would not arrive; empty if it would.
    pub problem: String,
    /// When `problem` last changed between empty and not empty.
    pub since: Time,
    /// Whether applications already lack a login that works.
    pub is_locked_out: bool,
    /// Whether the instance checks its applications again on request, before an overlap ends.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub confirms_overlap: bool,
    /// Since when applications that have received the current value have been failing with it.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub failing_since: Option<Time>,
}

/// An instance reports the result of a trial delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportDelivery {
    pub consumer: ConsumerName,
    pub instance: String,
    pub credential: CredentialName,
    pub problem: String,
    pub is_locked_out: bool,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub confirms_overlap: bool,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub fails_with_value: bool,
}

/// An instance that is expected to deliver a credential, with its last report.
#[derive(Clone, Copy, Debug)]
pub struct DeliveringInstance<'a> {
    pub consumer: &'a Consumer,
    pub name: &'a str,
    pub report: &'a DeliveryReport,
}

impl Apply for ReportDelivery {
    const SINCE: Level = Level::FIFTH;

    fn object(&self) -> String {
        format!("consumer/{}", self.consumer)
    }

    /// The rotation's history records what a report has held up.
    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::max_length("instance", &self.instance, caps::INSTANCE_BYTES)?;
        check::optional_text("problem", &self.problem)?;
        if self.is_locked_out {
            check::required_text("problem", &self.problem, Code::TextRequired)?;
        }
        state.subscribed_credential(&self.consumer, &self.credential)?;
        let (mut consumer, at) = (state.require_consumer(&self.consumer)?.clone(), state.now());
        let mut reports = consumer.delivery_reports.remove(&self.credential).unwrap_or_default();
        let previous = reports.remove(&self.instance);
        let failing_since =
            self.fails_with_value.then(|| previous.as_ref().and_then(|old| old.failing_since).unwrap_or(at));
        let since = previous
            .filter(|old| old.problem.is_empty() == self.problem.is_empty())
            .map_or(at, |old| old.since);
        let Self { is_locked_out, confirms_overlap, .. } = *self;
        let problem = self.problem.clone();
        let report = DeliveryReport { at, problem, since, is_locked_out, confirms_overlap, failing_since };
        reports.insert(self.instance.clone(), report.clone());
        // Drop the reports that are no longer expected, such as that of a stopped instance, but always keep this one.
        let expected = state.expected_reports(&consumer, &self.credential, &reports);
        let mut reports: DeliveryReports = expected.map(|(name, it)| (name.clone(), it.clone())).collect();
        reports.insert(self.instance.clone(), report);
        consumer.delivery_reports.retain(|credential, _| state.credentials().contains(credential));
        consumer.delivery_reports.insert(self.credential.clone(), reports);
        state.write_consumer_progress(consumer);
        if let Some(id) = state.credentials().get(&self.credential).and_then(|credential| credential.rotation)
        {
            hooks::announce(state, CoreEvent::DeliveryReported(id));
        }
        Ok(CommandEffect::Changed)
    }
}

impl Consumer {
    /// The last report on a credential, if the consumer is a Kubernetes binding. That is what confirms overlaps without an
    /// instance name: it reports on all of its pods.
    pub(crate) fn binding_report(&self, credential: &CredentialName) -> Option<&DeliveryReport> {
        self.delivery_report(credential, "").filter(|report| report.confirms_overlap)
    }

    fn delivery_report(&self, credential: &CredentialName, instance: &str) -> Option<&DeliveryReport> {
        self.delivery_reports.get(credential)?.get(instance)
    }
}

impl State {
    /// Whether a report says something new, or a rotation waits for it.
    #[must_use]
    pub fn needs_delivery_report(&self, report: &ReportDelivery) -> bool {
        let consumer = self.consumers().get(&report.consumer);
        consumer.and_then(|it| it.delivery_report(&report.credential, &report.instance)).is_none_or(|last| {
            last.problem != report.problem
                || last.is_locked_out != report.is_locked_out
                || last.confirms_overlap != report.confirms_overlap
                || last.failing_since.is_some() != report.fails_with_value
                || self.is_delivery_report_awaited(&report.credential, last)
        })
    }

    /// Whether an instance should try a delivery now: for a waiting rotation, after a problem, or because it has never
    /// reported on a credential without an overlap.
    #[must_use]
    pub fn wants_delivery_report(
        &self,
        consumer: &ConsumerName,
        instance: &str,
        name: &CredentialName,
    ) -> bool {
        let Some((consumer, credential)) = self.consumers().get(consumer).zip(self.credentials().get(name))
        else {
            return false;
        };
        consumer.may_read(credential)
            && consumer.delivery_report(name, instance).map_or(!credential.strategy.has_overlap(), |last| {
                !last.problem.is_empty() || self.is_delivery_report_awaited(name, last)
            })
    }

    /// The instances of a consumer that are expected to deliver a credential.
    pub(crate) fn delivering_instances<'a>(
        &'a self,
        consumer: &'a Consumer,
        credential: &Credential,
    ) -> impl Iterator<Item = DeliveringInstance<'a>> + use<'a> {
        let reports = if consumer.may_read(credential) {
            consumer.delivery_reports.get_key_value(&credential.name)
        } else {
            None
        };
        reports
            .into_iter()
            .flat_map(move |(credential, reports)| self.expected_reports(consumer, credential, reports))
            .map(move |(name, report)| DeliveringInstance { consumer, name, report })
    }

    /// The reports of the running instances that follow the credential, and the newest reports of stopped instances: one
    /// for each expected instance that is missing, and at least one if no running instance follows the credential.
    fn expected_reports<'a>(
        &self,
        consumer: &Consumer,
        credential: &CredentialName,
        reports: &'a DeliveryReports,
    ) -> impl Iterator<Item = (&'a String, &'a DeliveryReport)> + use<'a> {
        let instance = |name: &str| {
            self.instances().get(&(consumer.name.clone(), name.to_owned())).filter(|it| it.is_running())
        };
        let follows = |name: &str| instance(name).is_some_and(|it| it.follows(credential));
        let (mut running, mut stopped): (Vec<_>, Vec<_>) =
            reports.iter().partition(|(name, _)| instance(name).is_some());
        running.retain(|(name, _)| follows(name));
        let names = || self.running_instances(&consumer.name);
        let vacancies =
            consumer.expected_instances().min(caps::MAX_INSTANCES).saturating_sub(names().count());
        stopped.sort_by_key(|(_, report)| Reverse(report.at));
        let has_follower = names().any(follows);
        stopped.truncate(if has_follower { vacancies } else { vacancies.max(1) });
        running.into_iter().chain(stopped)
    }
}
