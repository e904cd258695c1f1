//! Remembers the workloads that have failed with the new value. Their failing pods can disappear, because a workload is
//! scaled to zero or recreated, or because a Job has given up. That is no sign that the value works.

use std::{collections::BTreeSet, time::Duration};

use super::{RolloutState, SecretRollout};
use crate::binding::{
    freshness::PodValue,
    users::{PodSummary, SecretUsers, WorkloadSummary},
};

/// A pod that was not ready for this long may have been failing its probe, and not merely starting.
const NORMAL_START_TIME: Duration = Duration::from_secs(60);

impl SecretRollout {
    /// Updates `failed`, the workloads that have failed and have not worked since. Returns `state`, unless that would let the
    /// old login end despite a failure.
    pub fn track_failures(
        &self,
        users: &SecretUsers,
        failed: &mut BTreeSet<String>,
        state: RolloutState,
    ) -> RolloutState {
        let mut failing_job = None;
        let mut failures = Vec::new();
        for (id, pods) in users.pods_by_workload() {
            let Some(workload) = users.workloads.get(id) else { continue };
            if self.has_failing_run(workload, &pods) {
                let owner = workload.cron_job.as_ref().unwrap_or(id);
                failing_job = Some(owner);
                // A Job without a CronJob never runs again, so nothing could clear its failure.
                failures.extend((owner.kind == "CronJob").then_some(owner));
            } else if self.has_worked(workload, &pods) {
                failed.remove(&id.to_string());
            } else if state != RolloutState::Complete && pods.iter().any(|pod| self.is_failing(pod, workload))
            {
                failures.push(id);
            }
        }
        failed.extend(failures.into_iter().map(ToString::to_string));
        let version = self.version;
        match (&state, failing_job, failed.first()) {
            (RolloutState::Failed(_) | RolloutState::Progressing(_), ..) | (_, None, None) => state,
            (_, Some(job), _) => {
                RolloutState::Failed(format!("{job} fails with version {version}: its last run has failed"))
            }
            (_, None, Some(workload)) => RolloutState::Failed(format!(
                "{workload} failed with version {version}, and has not worked since: run it again, or use \
                 `revolve consumer waive` if it is no longer needed"
            )),
        }
    }

    /// Whether the workload is a Job or a CronJob whose last attempt has failed with the new value.
    fn has_failing_run(&self, workload: &WorkloadSummary, pods: &[&PodSummary]) -> bool {
        // With the restart policy `OnFailure`, a container is restarted only after a failure.
        let is_crashing = |pod: &&PodSummary| {
            pod.is_job
                && pod.failure.is_some()
                && pod.references.iter().any(|reference| reference.has_restarted)
                && self.value_in(pod, Some(workload)) == PodValue::New
        };
        let is_retrying = pods.iter().any(|pod| pod.ready_since.is_some());
        pods.iter().any(is_crashing) || workload.failed_run > Some(self.secret.updated) && !is_retrying
    }

    fn has_worked(&self, workload: &WorkloadSummary, pods: &[&PodSummary]) -> bool {
        let is_serving = |pod: &&PodSummary| {
            matches!(self.value_in(pod, Some(workload)), PodValue::New | PodValue::Unaffected)
                && pod.ready_since.is_some_and(|since| self.has_elapsed(since, self.min_ready))
        };
        workload.last_success > Some(self.secret.updated) || pods.iter().any(is_serving)
    }

    fn is_failing(&self, pod: &PodSummary, workload: &WorkloadSummary) -> bool {
        let mut starts = pod.references.iter().filter_map(|reference| reference.started);
        pod.is_long_running()
            && pod.ready_since.is_none()
            && self.value_in(pod, Some(workload)) == PodValue::New
            && (self.failure_of(pod).is_some()
                || starts.any(|started| self.has_elapsed(started, NORMAL_START_TIME)))
    }
}
