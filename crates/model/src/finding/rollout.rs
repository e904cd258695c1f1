//! Findings about applications that cannot switch to a new login, or have none.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Finding, Kind,
    derive::FindingSearch,
    sanitize_line,
    wording::{count_of, describe_span, list_named, quote, to_sentence},
};
use crate::{
    caps,
    feed::{
        instance::AwaitedInstances,
        rollout::{HaltCause, HaltingInstance},
    },
    process::rotation::{Rotation, RotationOrder, RotationStage},
    resource::consumer::Consumer,
};

impl FindingSearch<'_> {
    pub(super) fn rollout_halted(self, rotation: &Rotation) -> Option<Finding> {
        let halting = self
            .state
            .halting_instances(rotation, self.now)
            .into_iter()
            .min_by_key(|instance| instance.since)?;
        let (id, credential, consumer) = (rotation.id, &rotation.credential, &halting.consumer.name);
        let (alternative, next_step) = match self.state.can_abort(rotation) {
            _ if matches!(halting.cause, HaltCause::Gone(_) | HaltCause::Disconnected) => (
                " If it is gone permanently, tell Revolve to forget it instead.",
                format!("revolve consumer forget {consumer} --reason REASON"),
            ),
            _ if halting.cause == HaltCause::Missing && self.state.has_restart_budget() => (
                " If the consumer needs fewer, lower its `instances` instead.",
                format!("revolve consumer get {consumer}"),
            ),
            false => ("", format!("revolve rotation get {id}")),
            true => (
                " If the new value is at fault, abort the rotation instead.",
                format!("revolve rotation abort {id} --reason REASON"),
            ),
        };
        let fleet = self.state.fleet_of(halting.consumer, self.now);
        let is_outage =
            self.state.has_restart_budget() && !fleet.instances.iter().any(|it| it.serves(self.now));
        let outage =
            if is_outage && fleet.instances.len() > 1 { " No instance is known to serve." } else { "" };
        let text = format!(
            "The rollout of `{credential}` has halted, and Revolve has not disabled the old login.{outage}{}{} {}",
            self.warn_of_stores(rotation),
            self.announce_rollback(rotation),
            describe_halt(halting, alternative)
        );
        let owners = [self.selected_owner_of(credential)?, halting.consumer.owner.clone()];
        Some(
            Finding::new(
                Kind::RolloutHalted,
                format!("rotation/{id}/rollout"),
                halting.since,
                text,
                next_step,
            )
            .with_owners(owners),
        )
    }

    /// A sentence, with its leading space, about the stores that hold the new version. Only an abort writes the old one back.
    fn warn_of_stores(self, rotation: &Rotation) -> String {
        let placements =
            self.state.credentials().get(&rotation.credential).into_iter().flat_map(|it| &it.stores);
        let stores = BTreeSet::from_iter(placements.map(|it| it.store.as_str()));
        if stores.is_empty() || rotation.is_reverted() || rotation.ring.is_some() {
            return String::new();
        }
        let advice = if self.state.can_abort(rotation) {
            " If it is at fault, abort the rotation before they start or reload."
        } else {
            ""
        };
        format!(" Readers of {} get the new version.{advice}", list_named("store", &Vec::from_iter(stores)))
    }

    /// A sentence, with its leading space, if the rotation is going to roll back by itself.
    fn announce_rollback(self, rotation: &Rotation) -> String {
        self.state.failure_limit_of(rotation).map_or_else(String::new, |limit| {
            format!(
                " Revolve rolls the rotation back once the failure has lasted for {}.",
                describe_span(limit)
            )
        })
    }

    /// Reports the refused restarts that no rotation waits for, such as those after a restore or of an optional consumer.
    pub(super) fn restarts_halted(self) -> Vec<Finding> {
        let rows = self.state.instances().iter().filter(|(_, row)| row.status.is_waiting);
        let mut waiting = BTreeMap::from_iter(rows.map(|((consumer, _), row)| (consumer, row)));
        for rotation in self.open_rotations() {
            if waiting.is_empty() {
                break;
            }
            for reported in self.state.halting_instances(rotation, self.now) {
                waiting.remove(&reported.consumer.name);
            }
        }
        let findings = waiting.into_iter().filter_map(|(name, row)| {
            let consumer = self.state.consumers().get(name)?;
            let owner = row
                .credentials
                .iter()
                .chain(row.versions.keys())
                .find_map(|it| self.selected_owner_of(it))?;
            let halting =
                *self.state.unavailable_instances(consumer, &[], row.status.since, self.now).first()?;
            let text =
                format!("The rollout of a new value to `{name}` has halted. {}", describe_halt(halting, ""));
            let (object, next_step) =
                (format!("consumer/{name}/rollout"), format!("revolve consumer get {name}"));
            let finding = Finding::new(Kind::RolloutHalted, object, halting.since, text, next_step);
            Some(finding.with_owners([owner, consumer.owner.clone()]))
        });
        findings.collect()
    }

    /// Reports that a revocation disabled the last login, and an attempt to create its replacement failed.
    pub(super) fn replacement_missing(self, rotation: &Rotation) -> Option<Finding> {
        let retired_after =
            if rotation.ring.is_some() { RotationStage::Retire } else { RotationStage::ProveRefused };
        let is_replacing =
            rotation.order == RotationOrder::RevokeFirst && rotation.completed_stages.contains(retired_after);
        if !is_replacing {
            return None;
        }
        let failure = rotation.progress.retry.last_failure.as_ref()?;
        let credential = self
            .state
            .credentials()
            .get(&rotation.credential)
            .filter(|credential| credential.current.is_none())?;
        let text = format!(
            "`{}` was revoked, and the rotation that replaces it has failed. Applications have no login \
             until you fix the cause.{}",
            credential.name,
            quote("The last error was", &sanitize_line(&failure.message.describe()))
        );
        let (object, next_step) = (
            format!("rotation/{}/replacement", rotation.id),
            format!("revolve rotation get {}", rotation.id),
        );
        // A revocation can take over a rotation that began long before it.
        let revoked_at = rotation.retiring.iter().filter_map(|number| {
            let version = self.state.versions().get(&(credential.name.clone(), *number))?;
            Some(self.state.events().get(&version.revoked_revision?)?.at)
        });
        let since = revoked_at.fold(rotation.started, Ord::max);
        let finding = Finding::new(Kind::ReplacementMissing, object, since, text, next_step);
        Some(self.with_failure_cause(
            rotation,
            finding.with_owners([self.selected_owner_of(&rotation.credential)?]),
        ))
    }

    /// Returns a last sentence with the newest failure that a consumer has reported for an outstanding event.
    pub(super) fn describe_failed_receipt(consumer: &Consumer) -> String {
        let newest = consumer
            .failed
            .iter()
            .rfind(|(revision, detail)| !consumer.has_settled(**revision) && !detail.is_empty());
        newest
            .map(|(revision, detail)| {
                quote(&format!("It failed on event {revision} and reported"), &sanitize_line(detail))
            })
            .unwrap_or_default()
    }

    /// Returns a sentence that says where to look, with the instances that have yet to enforce an event.
    pub(super) fn advise_on_receipt(self, consumer: &Consumer, revision: u64) -> String {
        if self.state.has_never_connected(consumer) {
            return "It has never connected, so start its application with `revolve exec -- PROGRAM`, the \
                    agent or a client library."
                .to_owned();
        }
        let AwaitedInstances { running, missing } = self.state.awaited_instances(consumer, revision);
        let mut awaited = Vec::new();
        if !running.is_empty() {
            awaited.push(list_named("instance", &running));
        }
        if missing > 0 && consumer.instances > 1 {
            let verb = if missing == 1 { "is" } else { "are" };
            awaited.push(format!("{} that {verb} not connected", count_of(missing, "instance")));
        }
        if awaited.is_empty() {
            return "Check that it is running and can reach Revolve.".to_owned();
        }
        let blocked = self.state.instances_of(&consumer.name).find(|(name, row)| {
            let has_blocker = row.status.program == 0 && !row.problem.is_empty();
            has_blocker && running.contains(name) && !row.status.is_gone(self.now)
        });
        if let Some((name, row)) = blocked {
            let reason = quote(&format!("Instance `{name}` reports"), &sanitize_line(&row.problem));
            return format!("Revolve is waiting for {}.{reason}", awaited.join(", and for "));
        }
        if consumer.settings.gate {
            return format!(
                "Revolve is waiting for {}. A running gate waits while a connection cannot move to the \
                 new login, and its log says why. Otherwise, check that it can reach Revolve.",
                awaited.join(", and for ")
            );
        }
        format!(
            "Revolve is waiting for {}. Check that every instance is running and can reach Revolve.",
            awaited.join(", and for ")
        )
    }
}

/// An instance without a name stands for its consumer.
pub(super) fn describe_instance(consumer: &Consumer, instance: &str) -> String {
    match instance {
        "" => format!("consumer `{}`", consumer.name),
        name => format!("instance `{}` of consumer `{}`", sanitize_line(name), consumer.name),
    }
}

fn describe_failed_login(consumer: &Consumer, reason: &str, alternative: &str) -> String {
    format!(
        "No instance of consumer `{}` is restarted, because the new login has not passed its last test. Fix the \
         cause. Revolve repeats the test, and `revolve credential check` does so at once.{alternative}{}",
        consumer.name,
        quote("The test login found", &sanitize_line(reason))
    )
}

/// `alternative` is empty, or a sentence with its leading space that says when the finding's next step applies.
fn describe_halt(halting: HaltingInstance<'_>, alternative: &str) -> String {
    let timeout = format!("has not come back within {} of its restart", describe_span(caps::TURN_TIMEOUT));
    let (cause, report) = match halting.cause {
        HaltCause::Failed(detail) => ("has failed on the new version", detail),
        HaltCause::Overdue => (timeout.as_str(), ""),
        HaltCause::Down("") => ("has not reported that it is ready", ""),
        HaltCause::Down(problem) => ("is down", problem),
        HaltCause::Gone("") => ("has stopped or lost its connection", ""),
        HaltCause::Gone(problem) => ("has stopped", problem),
        HaltCause::Disconnected => ("has lost its connection, and may still use the old login", ""),
        HaltCause::Missing => ("has fewer running instances than it declares", ""),
        HaltCause::NewLoginFailed(reason) => {
            return describe_failed_login(halting.consumer, reason, alternative);
        }
        HaltCause::Unseen => {
            ("has restarted without a check, and the target shows no session with the new login", "")
        }
    };
    let problem = to_sentence(format!("{} {cause}", describe_instance(halting.consumer, halting.name)));
    let fix = if halting.cause == HaltCause::Missing {
        "start the missing instances"
    } else if halting.cause == HaltCause::Unseen {
        "send it a request that needs the login, or restart the other replicas yourself if you know that it works"
    } else {
        "get it running again or start a replacement"
    };
    let warning = if matches!(halting.cause, HaltCause::Failed(_)) {
        " Only `revolve exec`, the agent and the pools of client libraries from 0.6 on can start another instance \
         with the old version. With any other client, do not restart one that still works."
    } else if matches!(halting.cause, HaltCause::Overdue | HaltCause::Down(_)) {
        " An instance that starts may get the new version, so do not restart one that still works."
    } else {
        ""
    };
    format!(
        "{problem} To resume the rollout, {fix}.{alternative}{warning}{}",
        quote("The instance reported", &sanitize_line(report))
    )
}
