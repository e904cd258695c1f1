//! Decides how far a rollout has come and what it needs next. It has no I/O, and takes the time as an argument.

mod canary;
mod failures;
mod health;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use k8s_openapi::jiff::Timestamp;

use super::{
    freshness::PodValue,
    secret::SecretRevision,
    users::{ARGO_ROLLOUT, PodSummary, RESTART_ANNOTATION, SecretUsers, WorkloadId, WorkloadSummary},
};

/// For workloads without `progressDeadlineSeconds`. It is that field's default.
pub const DEFAULT_PROGRESS_DEADLINE: Duration = Duration::from_secs(600);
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
    /// Set if these values were rolled out before: when the Secret stopped holding them.
    pub was_right_until: Option<Timestamp>,
    pub min_ready: Duration,
    pub reload_grace: Duration,
    /// Whether the pods that have another value are already locked out.
    pub is_old_login_dead: bool,
    /// The workloads at which another controller keeps undoing the restart.
    pub contested: BTreeSet<WorkloadId>,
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
    pub workloads_to_roll: Vec<&'a WorkloadSummary>,
    /// These are rolled once one pod has worked with the new value.
    pub workloads_awaiting_canary: Vec<&'a WorkloadSummary>,
    pub pods_to_delete: Vec<&'a PodSummary>,
    pub pods_to_evict: Vec<&'a PodSummary>,
}

/// One workload with its pods.
struct WorkloadPods<'a> {
    id: &'a WorkloadId,
    /// `None` if the operator cannot roll it.
    summary: Option<&'a WorkloadSummary>,
    pods: Vec<(&'a PodSummary, PodValue)>,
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
            let pods = pods.into_iter().map(|pod| (pod, self.value_in(pod, summary))).collect();
            let workload = WorkloadPods { id, summary, pods };
            if let Some(summary) = summary
                && workload.pods_to_restart().next().is_some()
            {
                let locked_out = self.pods_to_delete(&workload, summary);
                if self.eviction_reason(&workload).is_some() {
                    if locked_out.is_empty() {
                        plan.pods_to_evict.extend(self.pod_to_evict(&workload, summary));
                    }
                } else if !self.is_rolled(summary) && self.awaits_canary(&workload, summary) {
                    plan.workloads_awaiting_canary.push(summary);
                    plan.pods_to_evict.extend(self.pod_for_canary(&workload, summary));
                } else if !self.is_rolled(summary)
                    && !self.is_left_to_reloader(&workload)
                    && (summary.has_template || self.restarts_in_place(summary))
                {
                    plan.workloads_to_roll.push(summary);
                }
                plan.pods_to_delete.extend(locked_out);
            }
            plan.state = plan.state.max(self.state_of(&workload));
        }
        plan
    }

    /// Whether Argo Rollouts is asked to evict the pods, which skips its canary steps. A workload with a single working
    /// pod is not restarted that way, because it would be down in the meantime.
    pub fn restarts_in_place(&self, workload: &WorkloadSummary) -> bool {
        workload.id.kind == ARGO_ROLLOUT && self.may_lose_a_pod(workload)
    }

    /// Whether the workload has been asked to replace its pods.
    pub fn is_rolled(&self, workload: &WorkloadSummary) -> bool {
        // A restart that a user has scheduled for later replaces nothing yet.
        let is_due = workload.restart_at <= Some(self.now.max(self.restart_time()));
        self.is_annotated(&workload.rollouts) || is_due && workload.restart_at > Some(self.secret.updated)
    }

    /// The `restartAt` that makes Argo Rollouts replace every pod that may have the old value.
    pub fn restart_time(&self) -> Timestamp {
        self.secret.updated + Duration::from_secs(1)
    }

    fn state_of(&self, workload: &WorkloadPods<'_>) -> RolloutState {
        let (id, version) = (workload.id, self.version);
        if workload.with(PodValue::Old).any(|pod| pod.is_job) {
            return RolloutState::WaitingForJob(format!("{id} is still running with the previous value"));
        }
        // One stable pod shows that the value works. Waiting for all would let scaling hold up the rotation.
        let first_ready = workload.serving(PodValue::New).filter_map(|pod| pod.ready_since).min();
        let old_pods = workload.with(PodValue::Old).count();
        let needs_new_pod = old_pods > 0 || first_ready.is_none() && self.must_show_ready_pod(workload);
        // Pods that have waited for their Secret show an error until the kubelet tries them again.
        let unable_to_start = workload
            .serving(PodValue::Unread)
            .filter(|pod| needs_new_pod && pod.scheduled >= Some(self.secret.updated));
        // A container that has lost its login may exit, and get the new value when it is restarted.
        let ran_with_new_value =
            |pod: &&PodSummary| pod.failed_run.is_none_or(|run| run >= self.secret.updated);
        let mut suspects = workload.serving(PodValue::New).filter(ran_with_new_value).chain(unable_to_start);
        if let Some(failure) = suspects.find_map(|pod| pod.failure.as_ref()) {
            return RolloutState::Failed(format!("{id} fails with version {version}: {failure}"));
        }
        let reloading =
            || workload.serving(PodValue::Old).filter(|pod| pod.opts_out_of_restart(workload.summary));
        if reloading().any(|pod| !pod.can_reload()) {
            return RolloutState::Failed(describe_missing_reload(id));
        }
        if reloading().next().is_some() && !self.has_elapsed(self.secret.updated, self.reload_grace) {
            return RolloutState::Progressing(format!("{id} is given time to reload the mounted Secret"));
        }
        if reloading().any(|pod| pod.unready_since > Some(self.secret.updated)) {
            return RolloutState::Failed(format!(
                "{id} has not been ready since its Secret got version {version}"
            ));
        }
        if old_pods > 0 {
            let count = self.describe_old_pods(workload);
            let needs_restart = workload.pods_to_restart().next().is_some();
            let hold_reason = if needs_restart { self.hold_reason(workload) } else { None };
            return match hold_reason {
                Some(reason) if self.is_old_login_dead => {
                    RolloutState::Failed(format!("{id}: {count}; {reason}"))
                }
                Some(reason) => self.progressing_or_stalled(workload, &format!("{count}; {reason}")),
                None => self.progressing_or_stalled(workload, &count),
            };
        }
        match first_ready {
            None if needs_new_pod => {
                self.progressing_or_stalled(workload, "no pod with the new value is ready")
            }
            Some(since) if !self.has_elapsed(since, self.min_ready) => RolloutState::Progressing(format!(
                "{id}: the new pods have not yet been ready for `minReady`"
            )),
            Some(_) | None if workload.with(PodValue::Settling).next().is_some() => {
                RolloutState::Progressing(format!(
                    "{id}: the kubelet is given time to see the changed Secret"
                ))
            }
            Some(_) | None => RolloutState::Complete,
        }
    }

    /// Whether a workload without old pods has to show that the new value works.
    fn must_show_ready_pod(&self, workload: &WorkloadPods<'_>) -> bool {
        let was_replaced = |summary: &WorkloadSummary| self.is_rolled(summary) || summary.has_reloader;
        let has_kept_pods = workload
            .serving(PodValue::Unaffected)
            .chain(workload.serving(PodValue::Settling))
            .next()
            .is_some();
        workload.summary.is_none_or(|summary| summary.replicas > 0)
            && (workload.serving(PodValue::New).next().is_some()
                || workload.summary.is_some_and(was_replaced) && !has_kept_pods)
    }

    /// A pod that drains within its grace period counts as progress.
    fn progressing_or_stalled(&self, workload: &WorkloadPods<'_>, problem: &str) -> RolloutState {
        let progress_times = workload.pods.iter().filter_map(|(pod, value)| match value {
            PodValue::Old => pod.terminates_by,
            PodValue::New | PodValue::Unread => pod.scheduled,
            PodValue::Unaffected | PodValue::Settling => None,
        });
        let deadline = workload.summary.and_then(|summary| summary.progress_deadline);
        let last_progress = progress_times.fold(self.secret.updated, Timestamp::max);
        if self.has_elapsed(last_progress, deadline.unwrap_or(DEFAULT_PROGRESS_DEADLINE)) {
            RolloutState::Failed(format!("{} has stalled: {problem}", workload.id))
        } else {
            RolloutState::Progressing(format!("{}: {problem}", workload.id))
        }
    }

    /// Why the old pods are not replaced until a person acts.
    fn hold_reason(&self, workload: &WorkloadPods<'_>) -> Option<String> {
        let Some(summary) = workload.summary else { return Some(UNKNOWN_CONTROLLER.to_owned()) };
        let is_draining = workload.pods.iter().any(|(pod, _)| pod.terminates_by.is_some());
        let needs_eviction = self.eviction_reason(workload).is_some() || !summary.has_template;
        let only_pod = (needs_eviction && !self.may_lose_a_pod(summary)).then(|| {
            "an eviction would interrupt its only pod, so delete that pod or add a replica".to_owned()
        });
        let replica_failure = if is_draining { None } else { summary.replica_failure.clone() };
        summary.hold_reason.clone().or(replica_failure).or(only_pod)
    }

    fn describe_old_pods(&self, workload: &WorkloadPods<'_>) -> String {
        let (old, all) = (workload.with(PodValue::Old).count(), workload.pods.len());
        let eviction = self
            .eviction_reason(workload)
            .map(|reason| format!("; {reason}, so pods are evicted as their disruption budget allows"));
        format!("the previous value is still in {old} of {all} pods{}", eviction.unwrap_or_default())
    }

    /// Why the workload's controller is not going to replace the old pods, although it was asked to.
    fn eviction_reason(&self, workload: &WorkloadPods<'_>) -> Option<String> {
        let summary = workload.summary?;
        if self.contested.contains(workload.id) {
            let writer = summary.other_writer.as_deref().unwrap_or("another controller");
            return Some(format!("`{writer}` keeps undoing the restart"));
        }
        // A deployment can cancel the restart. A later `restartAt` would also replace pods that have the new value.
        let has_restart_ended =
            summary.restart_at > Some(self.secret.updated) && summary.restarted_at == summary.restart_at;
        (has_restart_ended && workload.pods_to_restart().next().is_some())
            .then(|| "Argo Rollouts has cancelled the restart".to_owned())
    }

    /// The pods that are locked out and not ready. StatefulSets, Argo Rollouts and disruption budgets wait for pods
    /// to become ready before they replace any, and without a login these never will.
    fn pods_to_delete<'a>(
        &self,
        workload: &WorkloadPods<'a>,
        summary: &WorkloadSummary,
    ) -> Vec<&'a PodSummary> {
        // A pause does not apply to a restart by Argo Rollouts.
        let is_held = summary.hold_reason.is_some() && !self.restarts_in_place(summary);
        // A pod that is created in the same second as the Secret's change would count as old, and be deleted again.
        let is_too_early = !self.has_elapsed(self.secret.updated, Duration::from_secs(1));
        if !self.is_old_login_dead || is_held || is_too_early {
            return Vec::new();
        }
        workload.pods_to_restart().filter(|pod| pod.ready_since.is_none()).collect()
    }

    /// The next pod to replace without the workload's help. At most one pod is down at a time.
    fn pod_to_evict<'a>(
        &self,
        workload: &WorkloadPods<'a>,
        summary: &WorkloadSummary,
    ) -> Option<&'a PodSummary> {
        let next = workload.pods_to_restart().min_by_key(|pod| (pod.ready_since.is_some(), &pod.name))?;
        let is_stable = |(pod, value): &(&PodSummary, PodValue)| {
            pod.terminates_by.is_none()
                && (*value == PodValue::Old
                    || pod.ready_since.is_some_and(|since| {
                        self.is_old_login_dead || self.has_elapsed(since, self.min_ready)
                    }))
        };
        let is_safe = self.may_lose_a_pod(summary)
            && summary.hold_reason.is_none()
            && workload.pods.len() >= summary.replicas
            && workload.pods.iter().all(is_stable);
        is_safe.then_some(next)
    }

    const fn may_lose_a_pod(&self, workload: &WorkloadSummary) -> bool {
        workload.replicas > 1 || self.is_old_login_dead
    }

    /// Two rollouts for one change would restart the pods twice. Reloader may be absent or set up for other Secrets,
    /// so the operator takes over unless pods are being replaced.
    fn is_left_to_reloader(&self, workload: &WorkloadPods<'_>) -> bool {
        let new_pods = workload.pods.iter().filter(|(pod, value)| {
            *value == PodValue::New || *value == PodValue::Unread && pod.failure.is_none()
        });
        let progress_times = new_pods.map(|(pod, _)| pod.ready_since.unwrap_or(self.now));
        workload.summary.is_some_and(|summary| summary.has_reloader)
            && !self.is_old_login_dead
            && (workload.with(PodValue::Old).any(|pod| pod.terminates_by.is_some())
                || !self.has_elapsed(
                    progress_times.fold(self.secret.updated, Timestamp::max),
                    RELOADER_HEAD_START,
                ))
    }

    pub(super) fn is_annotated(&self, annotations: &BTreeMap<String, String>) -> bool {
        annotations.get(&self.annotation) == Some(&self.annotation_value())
    }

    pub(super) fn has_elapsed(&self, start: Timestamp, duration: Duration) -> bool {
        Duration::try_from(self.now.duration_since(start)).unwrap_or_default() >= duration
    }
}

impl<'a> WorkloadPods<'a> {
    fn with(&self, wanted: PodValue) -> impl Iterator<Item = &'a PodSummary> {
        self.pods.iter().filter(move |(_, value)| *value == wanted).map(|(pod, _)| *pod)
    }

    fn serving(&self, value: PodValue) -> impl Iterator<Item = &'a PodSummary> {
        self.with(value).filter(|pod| pod.is_long_running())
    }

    fn pods_to_restart(&self) -> impl Iterator<Item = &'a PodSummary> {
        self.serving(PodValue::Old).filter(|pod| !pod.opts_out_of_restart(self.summary))
    }
}

const UNKNOWN_CONTROLLER: &str = "the operator cannot restart these pods, so delete them";

fn describe_missing_reload(id: &WorkloadId) -> String {
    format!(
        "{id} cannot reload the Secret, because it is read by a variable, a subPath, an init container \
         or a volume's driver; remove its annotation `{RESTART_ANNOTATION}`"
    )
}

/// What would keep a future value from reaching the running pods.
pub fn obstacles(users: &SecretUsers) -> Vec<String> {
    let of_workload = |(id, pods): (&WorkloadId, Vec<&PodSummary>)| {
        let summary = users.workloads.get(id);
        let (running, waiting): (Vec<&PodSummary>, Vec<_>) =
            pods.into_iter().filter(|pod| pod.is_long_running()).partition(|pod| pod.has_started());
        let (reloading, restarting): (Vec<_>, Vec<_>) =
            running.into_iter().partition(|pod| pod.opts_out_of_restart(summary));
        if reloading.iter().any(|pod| !pod.can_reload()) {
            return Some(describe_missing_reload(id));
        }
        if restarting.is_empty() {
            return None;
        }
        let start_failure =
            || Some(format!("a new pod fails: {}", waiting.iter().find_map(|pod| pod.failure.as_ref())?));
        let reason = summary.map_or(Some(UNKNOWN_CONTROLLER.to_owned()), |summary| {
            // A restart uses the newest template, whose pods may never become ready.
            let unfinished = summary.is_updating.then(|| "its rollout has not finished".to_owned());
            let held = summary.hold_reason.clone().or_else(|| summary.replica_failure.clone());
            held.or_else(start_failure).or(unfinished)
        });
        reason.map(|reason| format!("{id} would keep the old value: {reason}"))
    };
    users.pods_by_workload().into_iter().filter_map(of_workload).collect()
}

/// Warns of a workload whose controller would replace every pod without knowing that the new ones work.
pub fn outage_warning(users: &SecretUsers) -> Option<String> {
    let restarted = || users.workloads.values().filter(|it| !it.opts_out);
    if let Some(WorkloadSummary { id, .. }) = restarted().find(|it| it.recreates_pods) {
        return Some(format!(
            "{id} has the strategy `Recreate`, so each rotation stops all of its pods at once"
        ));
    }
    let id = &restarted().find(|it| it.lacks_readiness_check)?.id;
    Some(format!(
        "{id} has no readiness probe, so a rotation may replace all of its pods even if the new ones crash; add a \
         probe or `minReadySeconds`"
    ))
}

#[cfg(test)]
mod tests;
