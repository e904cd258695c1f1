//! Tries the new value in one pod, if the workload's controller would replace every pod even though the new ones crash.
//!
//! One pod is evicted, and the ordinary restart follows once a pod with the new value has been ready for `minReady`. If
//! no such pod appears, as when a disruption budget forbids the eviction, the restart follows anyway, so that the
//! rotation needs no person.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;

use super::{SecretRollout, WorkloadPods};
use crate::binding::{
    freshness::PodValue,
    users::{ARGO_ROLLOUT, PodSummary, WorkloadSummary},
};

/// How long the restart waits for a first pod with the new value to be scheduled.
const CANARY_TIMEOUT: Duration = Duration::from_secs(60);

impl SecretRollout {
    /// Whether the restart of the workload has to wait.
    pub(super) fn awaits_canary(&self, workload: &WorkloadPods<'_>, summary: &WorkloadSummary) -> bool {
        let is_unguarded = summary.lacks_readiness_check || summary.recreates_pods;
        let has_other_restarter = summary.has_reloader || summary.id.kind == ARGO_ROLLOUT;
        let can_spare_a_pod = summary.replicas > 1 && summary.hold_reason.is_none();
        if !is_unguarded || has_other_restarter || !can_spare_a_pod || self.is_old_login_dead {
            return false;
        }
        let is_proven = workload
            .serving(PodValue::New)
            .chain(workload.serving(PodValue::Unaffected))
            .any(|pod| pod.ready_since.is_some_and(|since| self.has_elapsed(since, self.min_ready)));
        let drain_ends = workload.with(PodValue::Old).filter_map(|pod| pod.terminates_by);
        let last_progress = drain_ends.fold(self.secret.updated, Timestamp::max);
        !is_proven && (self.has_canary(workload) || !self.has_elapsed(last_progress, CANARY_TIMEOUT))
    }

    /// The pod whose replacement becomes the canary.
    pub(super) fn pod_for_canary<'a>(
        &self,
        workload: &WorkloadPods<'a>,
        summary: &WorkloadSummary,
    ) -> Option<&'a PodSummary> {
        // A pod that is created in the same second as the Secret's change would count as old.
        if self.has_canary(workload) || !self.has_elapsed(self.secret.updated, Duration::from_secs(1)) {
            return None;
        }
        self.pod_to_evict(workload, summary)
    }

    fn has_canary(&self, workload: &WorkloadPods<'_>) -> bool {
        workload.serving(PodValue::New).next().is_some()
            || workload.serving(PodValue::Unread).any(|pod| pod.scheduled > Some(self.secret.updated))
    }
}
