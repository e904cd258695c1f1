//! How instances were tracked before they had states. These rules are frozen, and only serve clusters and logs below
//! feature level 6, or below the level that a function names.

use crate::{
    State,
    apply::check,
    caps,
    feed::{
        budget::{InstanceState, InstanceStatus},
        instance::{InstanceKey, ReportInstance, check_instance_name},
    },
    hooks::{self, CoreEvent},
    outcome::{CommandEffect, CommandOutcome},
    resource::consumer::Consumer,
    time::Time,
};

impl State {
    pub(in crate::feed) fn report_instance_below_level_6(
        &mut self,
        report: &ReportInstance,
    ) -> CommandOutcome {
        check_instance_name(&report.instance)?;
        check::max_count("credentials", report.credentials.len(), caps::MAX_INSTANCE_CREDENTIALS)?;
        let consumer = self.require_consumer(&report.consumer)?;
        let key = (report.consumer.clone(), report.instance.clone());
        let is_new = !self.instances().contains(&key);
        if is_new {
            let running = self.running_instances(&report.consumer).count() + 1;
            check::max_count("instances", running, caps::MAX_INSTANCES)?;
            let departed = consumer.departed.min(consumer.vacancies(running));
            self.update_consumer_progress(&report.consumer, |consumer| consumer.departed = departed);
        }
        let is_changed = self.instances().get(&key).is_none_or(|old| old.credentials != report.credentials);
        self.refresh_instance(key, report.credentials.clone());
        if is_new {
            self.join_held_rollout(&report.consumer, &report.instance);
        }
        if is_changed {
            hooks::announce(self, CoreEvent::InstancesChanged);
        }
        Ok(CommandEffect::Changed)
    }

    pub(in crate::feed) fn expire_instance_below_level_6(&mut self, key: &InstanceKey) {
        self.drop_instance(key);
        if let Some(consumer) = self.consumers().get(&key.0).cloned() {
            self.recount_instances(consumer);
        }
    }

    /// Converts turns and failures to states, when the cluster reaches feature level 6.
    pub(crate) fn convert_turns_to_states(&mut self) {
        for key in Vec::from_iter(self.instances().keys().cloned()) {
            let Some(consumer) = self.consumers().get(&key.0) else { continue };
            let state = if consumer.failures().any(|(name, _)| *name == key.1) {
                InstanceState::Down
            } else if consumer.turns.get(&key.1).is_some_and(|turn| self.is_turn_held(turn)) {
                InstanceState::Restarting
            } else {
                InstanceState::Unknown
            };
            let saw_rollout = self.is_rolling_out(consumer);
            let status = InstanceStatus {
                state,
                saw_rollout,
                joined: Time(0),
                ..InstanceStatus::new(self.now(), false)
            };
            self.feed.instances.update(&key, |row| {
                row.status = InstanceStatus {
                    seen: Time(row.expires.0.saturating_sub(caps::INSTANCE_TTL.0)),
                    ..status
                };
            });
        }
        let with_turns = self.consumers().values().filter(|consumer| !consumer.turns.is_empty());
        for name in Vec::from_iter(with_turns.map(|consumer| consumer.name.clone())) {
            self.update_consumer_progress(&name, |consumer| consumer.turns.clear());
        }
    }
}

impl Consumer {
    /// Running instances are unknown, so only the number of receipts counts.
    pub(in crate::feed) fn mark_enforced_below_level_4(&mut self, revisions: impl Iterator<Item = u64>) {
        for revision in revisions {
            if self.has_expected_receipts(revision) {
                self.enforced.insert_range(revision, revision);
            }
        }
    }
}
