//! Carries out the restarts of a rollout, and notices when another controller undoes them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api,
    api::{DeleteParams, DynamicObject, EvictParams, Patch, PatchParams, Preconditions},
};
use serde_json::json;

use super::{
    rollout::{RolloutPlan, SecretRollout},
    users::{PodSummary, SecretUsers, WorkloadId, WorkloadSummary, user_kinds},
};
use crate::{metrics::METRICS, status::merge_params};

/// Each attempt starts a rollout, so there is only one more after the first has been undone.
const MAX_ATTEMPTS: u32 = 2;
/// The status with which Kubernetes refuses an eviction that a disruption budget does not allow yet.
const TOO_MANY_REQUESTS: u16 = 429;
/// The statuses for a pod that is gone or has changed. The watch reports that, which starts another pass.
const OUTDATED_POD: [u16; 2] = [404, 409];

/// The restarts that were requested for one change of the Secret.
#[derive(Default)]
pub struct RestartAttempts {
    annotation_value: String,
    /// By the UID of the workload: the number of attempts, and its generation after the last one.
    attempts: BTreeMap<Option<String>, (u32, i64)>,
}

pub struct Restarter<'a> {
    pub kube: &'a kube::Client,
    pub namespace: &'a str,
    pub rollout: &'a SecretRollout,
}

impl RestartAttempts {
    /// The workloads whose restart has been undone after each of the [`MAX_ATTEMPTS`] attempts.
    pub fn contested(&mut self, rollout: &SecretRollout, users: &SecretUsers) -> BTreeSet<WorkloadId> {
        if self.annotation_value != rollout.annotation_value() {
            *self = Self { annotation_value: rollout.annotation_value(), attempts: BTreeMap::new() };
        }
        let is_contested = |workload: &&WorkloadSummary| {
            self.count(workload).is_some_and(|count| count >= MAX_ATTEMPTS) && !rollout.is_rolled(workload)
        };
        users.workloads.values().filter(is_contested).map(|workload| workload.id.clone()).collect()
    }

    /// The number of attempts so far, or `None` while the watch has yet to show the last one.
    fn count(&self, workload: &WorkloadSummary) -> Option<u32> {
        let (count, generation) = self.attempts.get(&workload.uid).copied().unwrap_or_default();
        (workload.generation >= generation).then_some(count)
    }
}

impl Restarter<'_> {
    /// A workload that refuses the change, for example by an admission policy, does not hold up the others.
    pub async fn run(&self, plan: &RolloutPlan<'_>, attempts: &mut RestartAttempts) -> kube::Result<()> {
        let (namespace, mut outcome) = (self.namespace, Ok(()));
        for workload in &plan.workloads_to_roll {
            let Some(count) = attempts.count(workload) else { continue };
            tracing::info!(namespace, workload = %workload.id, version = self.rollout.version, "rolling out");
            outcome = outcome.and(self.roll(workload, &merge_params()).await.map(|generation| {
                attempts.attempts.insert(workload.uid.clone(), (count + 1, generation));
                METRICS.count_restart("rollout");
            }));
        }
        let pods = Api::<Pod>::namespaced(self.kube.clone(), namespace);
        for pod in &plan.pods_to_delete {
            tracing::info!(
                namespace,
                pod = pod.name,
                "deleting a pod that is not ready and has lost its login"
            );
            outcome = outcome.and(match pods.delete(&pod.name, &same_pod(pod)).await {
                Err(kube::Error::Api(status)) if OUTDATED_POD.contains(&status.code) => Ok(()),
                deleted => deleted.map(|_| METRICS.count_restart("deletion")),
            });
        }
        for pod in &plan.pods_to_evict {
            tracing::info!(namespace, pod = pod.name, "evicting a pod that has the previous value");
            let params = EvictParams { delete_options: Some(same_pod(pod)), ..EvictParams::default() };
            let is_for_canary = plan.workloads_awaiting_canary.iter().any(|it| it.id == pod.workload);
            outcome = outcome.and(match pods.evict(&pod.name, &params).await {
                // The ordinary restart follows without a canary, so a refusal must not halt the rotation.
                Err(kube::Error::Api(_)) if is_for_canary => Ok(()),
                Err(kube::Error::Api(status)) if status.code == TOO_MANY_REQUESTS => Ok(()),
                Err(kube::Error::Api(status)) if OUTDATED_POD.contains(&status.code) => Ok(()),
                evicted => evicted.map(|_| METRICS.count_restart("eviction")),
            });
        }
        outcome
    }

    /// Checks that Kubernetes would accept the restart of every workload that needs one at a rotation.
    pub async fn try_restarts(&self, users: &SecretUsers) -> kube::Result<()> {
        // The workloads may already have the annotation of this version.
        let next = SecretRollout { version: self.rollout.version + 1, ..self.rollout.clone() };
        let restarter = Restarter { rollout: &next, ..*self };
        for (id, pods) in users.pods_by_workload() {
            let Some(workload) = users.workloads.get(id) else { continue };
            if pods.iter().any(|pod| pod.is_long_running() && !pod.opts_out_of_restart(Some(workload))) {
                restarter.roll(workload, &merge_params().dry_run()).await?;
            }
        }
        Ok(())
    }

    /// Returns the workload's new generation.
    async fn roll(&self, workload: &WorkloadSummary, params: &PatchParams) -> kube::Result<i64> {
        let rollout = self.rollout;
        let spec = if rollout.restarts_in_place(workload) || !workload.has_template {
            json!({ "restartAt": rollout.restart_time().to_string() })
        } else {
            json!({ "template": { "metadata": { "annotations": { &rollout.annotation: rollout.annotation_value() } } } })
        };
        let resource = user_kinds().into_iter().find(|resource| resource.kind == workload.id.kind);
        let resource = resource.expect("only the watched kinds are summarized");
        let api = Api::<DynamicObject>::namespaced_with(self.kube.clone(), self.namespace, &resource);
        let patched = api.patch(&workload.id.name, params, &Patch::Merge(json!({ "spec": spec }))).await?;
        Ok(patched.metadata.generation.unwrap_or_default())
    }
}

/// Makes Kubernetes refuse the request if the pod has been replaced, or has become ready in the meantime.
fn same_pod(pod: &PodSummary) -> DeleteParams {
    DeleteParams::default()
        .preconditions(Preconditions { uid: pod.uid.clone(), resource_version: pod.unready_version.clone() })
}
