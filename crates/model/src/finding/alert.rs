//! Groups the findings that have one cause, such as the outage of a target, into one alert.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, Kind, derive::FindingSearch};
use crate::{
    name::TargetName,
    process::{
        attempt::FailureClass,
        grant::Grant,
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    time::{Span, Time},
};

/// Replaces the findings of each alert group with one that describes them all.
pub(crate) fn merge_into_alerts(findings: impl IntoIterator<Item = Finding>) -> Vec<Finding> {
    let (mut alerts, mut groups) = (Vec::new(), BTreeMap::<String, Vec<Finding>>::new());
    for finding in findings {
        match finding.alert_group.clone() {
            Some(group) => groups.entry(group).or_default().push(finding),
            None => alerts.push(finding),
        }
    }
    alerts.extend(groups.into_iter().filter_map(|(group, members)| merge_group(&group, members)));
    alerts
}

fn merge_group(group: &str, mut members: Vec<Finding>) -> Option<Finding> {
    members.sort_by_key(|finding| (finding.severity, finding.kind, finding.since));
    // A grant or rotation counts once, by its most severe finding.
    let mut subjects = BTreeSet::new();
    members.retain(|finding| subjects.insert(noun_and_name(&finding.object)));
    let first = members.first()?.clone();
    if members.len() == 1 {
        return Some(first);
    }
    let counts = members.chunk_by(|one, other| one.kind == other.kind);
    let counts: Vec<String> =
        counts.map(|same| format!("{} ({})", same[0].kind.plural(), same.len())).collect();
    let object = noun_and_name(group);
    let text = format!(
        "One problem at `{object}` has caused several findings: {}. This is the first of them. {}",
        counts.join(", "),
        first.text
    );
    let since = members.iter().map(|finding| finding.since).min()?;
    Some(
        Finding { object, since, text, ..first }
            .with_owners(members.into_iter().flat_map(|finding| finding.owners)),
    )
}

/// Removes the suffix from an object such as `grant/bg-7/end`.
fn noun_and_name(object: &str) -> String {
    object.split('/').take(2).collect::<Vec<_>>().join("/")
}

impl FindingSearch<'_> {
    /// Sets the cause and the alert group of a finding about a rotation whose last attempt failed.
    pub(super) fn with_failure_cause(self, rotation: &Rotation, mut finding: Finding) -> Finding {
        let (Some(failure), Some(credential)) =
            (&rotation.progress.retry.last_failure, self.state.credentials().get(&rotation.credential))
        else {
            return finding;
        };
        // A store's refusal can be classed as unreachable, so its class is left out.
        finding.cause = match &credential.stores[..] {
            [placement] if failure.is_at_store => format!("{} at store `{}`", finding.cause, placement.store),
            _ if failure.is_at_store => format!("{} at a store of `{}`", finding.cause, credential.name),
            _ => format!("{} at `{}`: {}", finding.cause, credential.target, failure.class.as_str()),
        };
        let failed_in =
            rotation.history.iter().rev().map(|entry| entry.stage).find(|stage| stage.step().is_some());
        // Below feature level 6, a failure does not record where it happened.
        let concerns_store = failure.is_at_store || failed_in == Some(RotationStage::Publish);
        let group = match &credential.stores[..] {
            [placement] if concerns_store => {
                outage_name(failure.class).map(|outage| format!("store/{}/{outage}", placement.store))
            }
            _ if concerns_store => None,
            _ => self.outage_group(&credential.target, failure.class),
        };
        // An alert about routine work must not hide what needs more than waiting for the outage to end.
        finding.alert_group = group.map(|group| {
            if finding.kind == Kind::RotationQuarantined {
                format!("{group}/stopped-{}", finding.since.0 / Span::days(1).0)
            } else if finding.kind == Kind::ReplacementMissing {
                format!("{group}/replacement")
            } else if finding.is_about_revocation || rotation.order == RotationOrder::RevokeFirst {
                format!("{group}/revoked")
            } else {
                group
            }
        });
        finding
    }

    /// Sets the cause and the alert group of a finding about a grant whose login cannot be ended.
    pub(super) fn with_grant_failure_cause(self, grant: &Grant, mut finding: Finding) -> Finding {
        let Some(failure) = &grant.progress.retry.last_failure else { return finding };
        finding.cause = format!("{} at `{}`: {}", finding.cause, grant.target, failure.class.as_str());
        let suffix = if grant.revocation.is_some() { "/revoked" } else { "" };
        finding.alert_group = Some(match self.outage_group(&grant.target, failure.class) {
            Some(group) => format!("{group}{suffix}"),
            None => format!("grant/{}", grant.id),
        });
        finding
    }

    /// The alert group of a failure that affects everything at a target. `None` if it concerns only one login.
    pub(super) fn outage_group(self, target: &TargetName, class: FailureClass) -> Option<String> {
        let network = self.state.targets().get(target)?.network.as_ref();
        let has_no_worker =
            |name: &_| self.state.networks().get(name).is_some_and(|row| row.workers.is_empty());
        match network {
            Some(name) if class.is_transient() && has_no_worker(name) => Some(format!("network/{name}")),
            Some(_) | None => outage_name(class).map(|outage| format!("target/{target}/{outage}")),
        }
    }
}

pub(super) const fn outage_name(class: FailureClass) -> Option<&'static str> {
    match class {
        FailureClass::Unreachable | FailureClass::Retryable => Some("unavailable"),
        FailureClass::WrongCredential => Some("admin-login"),
        FailureClass::RejectedByTarget | FailureClass::Permanent => None,
    }
}

/// When the first of the rotation's latest attempts in these stages ended. Every retry adds to the history, so its last
/// entry does not say how long a problem has lasted.
pub(super) fn first_attempt_in(rotation: &Rotation, stages: &[RotationStage]) -> Time {
    let attempts = rotation.history.iter().rev().take_while(|entry| stages.contains(&entry.stage));
    attempts.last().map_or_else(|| rotation.stage_entered_at(), |entry| entry.at)
}
