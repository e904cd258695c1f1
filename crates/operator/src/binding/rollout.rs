//! Decides how far a rollout has come and what it needs next. It has no I/O, and takes the time as an argument.

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::jiff::Timestamp;

use super::{
    secret::SecretRevision,
    users::{PodSummary, RESTART_ANNOTATION, SecretUsers, WorkloadId, WorkloadSummary},
};

/// For workloads without `progressDeadlineSeconds`. It is that field's default.
const DEFAULT_PROGRESS_DEADLINE: Duration = Duration::from_secs(600);
/// How long Reloader has to start a rollout before the operator does.
const RELOADER_HEAD_START: Duration = Duration::from_secs(30);

/// The rollout of the values that a Secret holds now.
#[derive(Clone, Debug)]
pub struct SecretRollout {
    /// The pod template annotation that starts it.
    pub annotation: String,
    pub version: u32,
    /// The versions of a key ring, which can change twice in one second with the same current version.
    pub ring: Option<Vec<u32>>,
    pub secret: SecretRevision,
    pub min_ready: Duration,
    pub reload_grace: Duration,
    /// Whether the previous version has already stopped working.
    pub is_old_login_dead: bool,
    pub now: Timestamp,
}

/// Ordered by severity. Each text names a workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RolloutState {
    #[default]
    Complete,
    WaitingForJob(String),
    Progressing(String),
    Failed(String),
}

#[derive(Debug, Default)]
pub struct RolloutPlan<'a> {
    pub state: RolloutState,
    pub workloads_to_roll: Vec<&'a WorkloadId>,
    pub pods_to_delete: Vec<&'a PodSummary>,
}

/// One workload with its pods.
struct WorkloadPods<'a> {
    id: &'a WorkloadId,
    /// `None` if the operator cannot roll it.
    summary: Option<&'a WorkloadSummary>,
    /// The pods that may have an earlier value.
    old: Vec<&'a PodSummary>,
    new: Vec<&'a PodSummary>,
}

impl SecretRollout {
    /// Includes the time, because a container that restarted during an aborted rotation has the aborted value, even
    /// in a pod that was created for the restored version.
    pub fn annotation_value(&self) -> String {
        let ring = self.ring.as_ref().map(|ring| format!(" with keys {ring:?}")).unwrap_or_default();
        format!("version {}{ring} of {}", self.version, self.secret.updated)
    }

    pub fn plan<'a>(&self, users: &'a SecretUsers) -> RolloutPlan<'a> {
        let mut plan = RolloutPlan::default();
        for (id, pods) in users.pods_by_workload() {
            let summary = users.workloads.get(id);
            let (new, old) = pods.into_iter().partition(|pod| self.has_new_value(pod, summary));
            let workload = WorkloadPods { id, summary, old, new };
            if let Some(summary) = summary.filter(|_| workload.pods_to_restart().next().is_some()) {
                if !self.is_annotated(&summary.rollouts) && !self.is_left_to_reloader(&workload) {
                    plan.workloads_to_roll.push(id);
                }
                // A StatefulSet replaces no pod while another is not ready, and without a login they never will be.
                if self.is_old_login_dead && id.kind == "StatefulSet" && summary.hold_reason.is_none() {
                    plan.pods_to_delete
                        .extend(workload.pods_to_restart().filter(|pod| pod.ready_since.is_none()));
                }
            }
            plan.state = plan.state.max(self.state_of(&workload));
        }
        plan
    }

    /// Times have a resolution of one second, so a pod from the same second as the change needs other evidence.
    pub fn has_new_value(&self, pod: &PodSummary, workload: Option<&WorkloadSummary>) -> bool {
        let (Some(scheduled), updated) = (pod.scheduled, self.secret.updated) else { return true };
        let has_waited_for_secret =
            self.secret.is_first && pod.started.is_none_or(|started| started >= updated);
        let is_from_reloader = scheduled == updated && workload.is_some_and(|workload| workload.has_reloader);
        // A pod that is not ready may be on a node that has lost contact, and so has the old file.
        let has_reloaded = opts_out(pod, workload)
            && pod.can_reload
            && pod.ready_since.is_some()
            && self.has_elapsed(updated, self.reload_grace);
        scheduled > updated
            || self.is_annotated(&pod.rollouts)
            || has_waited_for_secret
            || is_from_reloader
            || has_reloaded
    }

    fn state_of(&self, workload: &WorkloadPods<'_>) -> RolloutState {
        let id = workload.id;
        if workload.old.iter().any(|pod| pod.is_job) {
            return RolloutState::WaitingForJob(format!("{id} is still running with the previous value"));
        }
        let serving = || workload.new.iter().filter(|pod| !pod.is_job && !pod.is_terminating);
        // Pods that have waited for their Secret show an error until the kubelet tries them again.
        let has_failed = |pod: &&&PodSummary| pod.started.is_some() || !self.secret.is_first;
        if let Some(failure) = serving().filter(has_failed).find_map(|pod| pod.failure.as_ref()) {
            return RolloutState::Failed(format!("{id} fails with version {}: {failure}", self.version));
        }
        let mut reloading =
            workload.old.iter().filter(|pod| !pod.is_terminating && opts_out(pod, workload.summary));
        if reloading.clone().any(|pod| !pod.can_reload) {
            return RolloutState::Failed(format!(
                "{id} cannot reload the Secret, because it uses variables or a subPath; remove its annotation `{RESTART_ANNOTATION}`"
            ));
        }
        if reloading.next().is_some() && !self.has_elapsed(self.secret.updated, self.reload_grace) {
            return RolloutState::Progressing(format!("{id} is given time to reload the mounted Secret"));
        }
        // One stable pod shows that the value works. Waiting for all would let scaling hold up the rotation.
        let first_ready = serving().filter_map(|pod| pod.ready_since).min();
        let wants_pods = workload.summary.map_or(serving().next().is_some(), |summary| summary.wants_pods);
        let problem = match first_ready {
            _ if !workload.old.is_empty() => workload.describe_old_pods(),
            None if wants_pods => "no pod with the new value is ready".to_owned(),
            Some(since) if wants_pods && !self.has_elapsed(since, self.min_ready) => {
                return RolloutState::Progressing(format!(
                    "{id}: the new pods have not yet been ready for `minReady`"
                ));
            }
            Some(_) | None => return RolloutState::Complete,
        };
        let last_progress =
            serving().filter_map(|pod| pod.scheduled).fold(self.secret.updated, Timestamp::max);
        let deadline = workload.summary.and_then(|summary| summary.progress_deadline);
        if self.has_elapsed(last_progress, deadline.unwrap_or(DEFAULT_PROGRESS_DEADLINE)) {
            RolloutState::Failed(format!("{id} has stalled: {problem}"))
        } else {
            RolloutState::Progressing(format!("{id}: {problem}"))
        }
    }

    /// Two rollouts for one change would restart the pods twice. Reloader may be absent or set up for other Secrets,
    /// so the operator takes over unless pods are being replaced.
    fn is_left_to_reloader(&self, workload: &WorkloadPods<'_>) -> bool {
        let steps = workload.new.iter().map(|pod| pod.ready_since.unwrap_or(self.now));
        workload.summary.is_some_and(|summary| summary.has_reloader)
            && !self.is_old_login_dead
            && (workload.old.iter().any(|pod| pod.is_terminating)
                || !self.has_elapsed(steps.fold(self.secret.updated, Timestamp::max), RELOADER_HEAD_START))
    }

    fn is_annotated(&self, annotations: &BTreeMap<String, String>) -> bool {
        annotations.get(&self.annotation) == Some(&self.annotation_value())
    }

    fn has_elapsed(&self, start: Timestamp, duration: Duration) -> bool {
        Duration::try_from(self.now.duration_since(start)).unwrap_or_default() >= duration
    }
}

impl<'a> WorkloadPods<'a> {
    fn pods_to_restart(&self) -> impl Iterator<Item = &'a PodSummary> {
        self.old
            .iter()
            .copied()
            .filter(|pod| !pod.is_job && !pod.is_terminating && !opts_out(pod, self.summary))
    }

    fn describe_old_pods(&self) -> String {
        let count = format!(
            "the previous value is still in {} of {} pods",
            self.old.len(),
            self.old.len() + self.new.len()
        );
        let hint = self
            .summary
            .map_or(Some("the operator cannot restart them, so delete them"), |summary| summary.hold_reason);
        match hint.filter(|_| self.pods_to_restart().next().is_some()) {
            Some(hint) => format!("{count}; {hint}"),
            None => count,
        }
    }
}

fn opts_out(pod: &PodSummary, workload: Option<&WorkloadSummary>) -> bool {
    pod.opts_out || workload.is_some_and(|workload| workload.opts_out)
}

#[cfg(test)]
mod tests;
