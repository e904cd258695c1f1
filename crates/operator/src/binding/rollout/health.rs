//! Checks that the workloads keep working after their rollout, for as long as an abort could bring the old login back.

use std::time::Duration;

use super::{DEFAULT_PROGRESS_DEADLINE, RolloutState, SecretRollout};
use crate::binding::{
    freshness::PodValue,
    users::{PodSummary, SecretUsers, WorkloadId},
};

/// A container in a crash loop is ready for a while after each restart, which is no recovery.
const RECOVERY_TIME: Duration = Duration::from_secs(60);

impl SecretRollout {
    /// A workload fails if none of its pods is ready, and one has failed with the new value. With `is_recovering`, a
    /// failure has been reported, and a pod must stay ready for a while to clear it.
    pub fn health(&self, users: &SecretUsers, is_recovering: bool) -> RolloutState {
        let of_workload = |(id, mut pods): (&WorkloadId, Vec<&PodSummary>)| {
            let summary = users.workloads.get(id);
            pods.retain(|pod| pod.is_long_running());
            let new_pods = || pods.iter().filter(|pod| self.value_in(pod, summary) == PodValue::New);
            if summary.is_some_and(|it| it.replicas == 0) || new_pods().next().is_none() {
                return RolloutState::Complete;
            }
            let has_ready_pod = pods.iter().any(|pod| pod.ready_since.is_some());
            if !has_ready_pod && let Some(failure) = new_pods().find_map(|pod| self.failure_of(pod)) {
                RolloutState::Failed(format!("{id} fails with version {}: {failure}", self.version))
            } else if is_recovering && !pods.iter().any(|pod| self.has_recovered(pod)) {
                RolloutState::Progressing(format!("{id}: no pod has stayed ready for long enough yet"))
            } else {
                RolloutState::Complete
            }
        };
        users.pods_by_workload().into_iter().map(of_workload).max().unwrap_or_default()
    }

    /// Why a pod is not ready, unless it is only starting.
    pub(super) fn failure_of<'a>(&self, pod: &'a PodSummary) -> Option<&'a str> {
        let mut starts = pod.references.iter().filter_map(|reference| reference.started);
        let is_past_start = starts.any(|started| {
            pod.unready_since > Some(started) || self.has_elapsed(started, DEFAULT_PROGRESS_DEADLINE)
        });
        pod.failure.as_deref().or(is_past_start.then_some("no pod is ready any more"))
    }

    fn has_recovered(&self, pod: &PodSummary) -> bool {
        let has_restarted = pod.references.iter().any(|reference| reference.has_restarted);
        let required = if has_restarted { self.min_ready.max(RECOVERY_TIME) } else { self.min_ready };
        pod.ready_since.is_some_and(|since| self.has_elapsed(since, required))
    }
}
