//! Findings about targets and stores that Revolve cannot use. There is one for each server.

use std::collections::BTreeMap;

use super::{Finding, Kind, Severity, alert::outage_name, derive::FindingSearch, wording::quote};
use crate::{
    name::CredentialName,
    process::{
        attempt::FailureClass,
        rotation::{Rotation, RotationStage},
    },
    resource::{
        credential::ManagedSystem,
        health::{HealthStatus, SystemHealth},
        target::ServerKey,
    },
    time::Time,
};

impl FindingSearch<'_> {
    pub(super) fn systems_failing(self, kind: Kind) -> Vec<Finding> {
        let mut servers = BTreeMap::<_, Vec<_>>::new();
        for (system, health) in self.state.health_records().marked() {
            if (health.status == HealthStatus::Refused) == (kind == Kind::AccessRefused)
                && let Some(finding) = self.system_failing(kind, system, health)
            {
                servers
                    .entry((self.server_of_system(system), health.status.as_str()))
                    .or_default()
                    .push(finding);
            }
        }
        servers.into_values().filter_map(merge_findings_of_server).collect()
    }

    /// Whether the finding about a target already explains why this rotation is being retried.
    pub(super) fn repeats_target_outage(self, rotation: &Rotation) -> bool {
        let Some(credential) = self.state.credentials().get(&rotation.credential) else { return false };
        let health = self.state.health_records().get(&ManagedSystem::Target(credential.target.clone()));
        let failure = rotation.progress.retry.last_failure.as_ref();
        rotation.stage != RotationStage::Publish
            && failure
                .is_some_and(|failure| failure.class == FailureClass::Unreachable && !failure.is_at_store)
            && health
                .is_some_and(|health| health.needs_attention && health.status != HealthStatus::PartlyReached)
    }

    /// Whether all stores of a credential have a finding, and were already failing at the time of its check.
    pub(super) fn repeats_store_outage(self, name: &CredentialName, checked_at: Time) -> bool {
        let Some(credential) = self.state.credentials().get(name) else { return false };
        !credential.stores.is_empty()
            && credential.stores.iter().all(|placement| {
                let health = self.state.health_records().get(&ManagedSystem::Store(placement.store.clone()));
                health.is_some_and(|health| health.needs_attention && health.since <= checked_at)
            })
    }

    fn system_failing(self, kind: Kind, system: &ManagedSystem, health: &SystemHealth) -> Option<Finding> {
        let (problem, class) = if kind == Kind::AccessRefused {
            (
                "refuses Revolve. Repair the account that Revolve uses there, or declare its new secret.",
                FailureClass::WrongCredential,
            )
        } else if health.status == HealthStatus::PartlyReached {
            (
                "has a server that cannot be checked. Make sure that the nodes can reach all its servers.",
                FailureClass::Unreachable,
            )
        } else {
            (
                "is unreachable. Check that it is running and that the nodes can reach it.",
                FailureClass::Unreachable,
            )
        };
        let (subject, owners, command) = match system {
            ManagedSystem::Target(name) => {
                let network = self.state.targets().get(name)?.network.as_ref();
                let network = network.and_then(|network| self.state.networks().get(network));
                // A network without a worker has its own finding.
                if class.is_transient() && network.is_some_and(|network| network.workers.is_empty()) {
                    return None;
                }
                (
                    format!("Target `{name}`"),
                    self.selected_owners_at(name)?,
                    format!("revolve target check {name}"),
                )
            }
            ManagedSystem::Store(name) => {
                let mut selected = self
                    .state
                    .credentials_using(system)
                    .filter_map(|row| Some((&row.name, self.selected_owner_of(&row.name)?)))
                    .peekable();
                let command = format!("revolve credential check {}", selected.peek()?.0);
                (format!("Store `{name}`"), selected.map(|(_, owner)| owner).collect(), command)
            }
        };
        let next_step = match health.recovery.trim_end_matches('.') {
            "" => command,
            steps => format!("{steps}. To check again at once, run `{command}`"),
        };
        let text = format!("{subject} {problem}{}", quote("The error was", &health.cause));
        let finding = Finding::new(kind, system.to_string(), health.since, text, next_step);
        // A replica may be out of reach by design, and an operation that needs it has its own finding.
        if health.status == HealthStatus::PartlyReached {
            return Some(Finding { severity: Severity::Notice, ..finding }.with_owners(owners));
        }
        let alert_group = outage_name(class).map(|outage| format!("{system}/{outage}"));
        Some(Finding { alert_group, ..finding }.with_owners(owners))
    }

    /// A system whose declaration names no server counts as a server of its own.
    fn server_of_system(self, system: &ManagedSystem) -> Option<ServerKey> {
        let (kind, params, network) = match system {
            ManagedSystem::Target(name) => {
                let target = self.state.targets().get(name)?;
                let has_server =
                    target.params.contains_key("host") || target.profile().is_identified_by_params;
                if has_server && !target.params.contains_key("url") {
                    return Some(target.server_key());
                }
                (&target.provider, &target.params, target.network.as_ref())
            }
            ManagedSystem::Store(name) => {
                let store = self.state.stores().get(name)?;
                (&store.kind, &store.params, None)
            }
        };
        let address = params.get("url").cloned().unwrap_or_else(|| system.to_string());
        Some((kind.clone(), address, network.map(ToString::to_string).unwrap_or_default()))
    }
}

/// The oldest finding stands for all, so that the alert is not sent again when another one joins it.
fn merge_findings_of_server(findings: Vec<Finding>) -> Option<Finding> {
    let mut first = findings.iter().min_by_key(|finding| finding.since)?.clone();
    if findings.len() > 1 {
        first.add_sentence(format!("This affects {} targets or stores on the same server.", findings.len()));
    }
    Some(first.with_owners(findings.into_iter().flat_map(|finding| finding.owners)))
}
