//! Reduces pods and workloads to what a rollout needs to know about them.

use std::{collections::BTreeMap, fmt, time::Duration};

use k8s_openapi::{
    api::{apps::v1 as apps, batch::v1 as batch, core::v1::Pod},
    jiff::Timestamp,
};
use kube::{
    ResourceExt as _,
    api::{ApiResource, DynamicObject, GroupVersionKind},
};
use serde_json::Value;

use super::{
    references::{ReadMode, SecretReference, items, parse_time, references_of},
    spec::ROLLOUT_ANNOTATION_PREFIX,
};
use crate::context::OPERATOR_NAME;

/// `"false"` on a workload or pod opts out of the restart.
pub const RESTART_ANNOTATION: &str = "revolve.dev/restart";
/// `"true"` on a workload or pod says that it does not log in with the Secret, although it reads it.
pub const IGNORE_ANNOTATION: &str = "revolve.dev/ignore";
/// The kind of Argo Rollouts, which a cluster may lack.
pub const ARGO_ROLLOUT: &str = "Rollout";
/// The name under which every workload is indexed. Its pods may use a Secret that its template does not name, such as
/// one that an admission webhook has added.
pub const ANY_SECRET: &str = "";
/// The reasons of a waiting container that is starting normally.
const STARTING_REASONS: [&str; 2] = ["ContainerCreating", "PodInitializing"];

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkloadId {
    pub kind: String,
    pub name: String,
}

/// A pod or workload, as a user of one Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretUser {
    Pod(PodSummary),
    Workload(WorkloadSummary),
}

/// The users of one Secret.
#[derive(Clone, Debug, Default)]
pub struct SecretUsers {
    pub pods: Vec<PodSummary>,
    pub workloads: BTreeMap<WorkloadId, WorkloadSummary>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodSummary {
    pub name: String,
    pub uid: Option<String>,
    /// The pod itself if it has no controller.
    pub workload: WorkloadId,
    pub references: Vec<SecretReference>,
    /// Its annotations that start with [`ROLLOUT_ANNOTATION_PREFIX`].
    pub rollouts: BTreeMap<String, String>,
    /// When it was assigned to a node. It cannot have read the Secret before.
    pub scheduled: Option<Timestamp>,
    pub ready_since: Option<Timestamp>,
    pub unready_since: Option<Timestamp>,
    /// Its resource version, while it is not ready. Other changes of a ready pod need no reconciliation.
    pub unready_version: Option<String>,
    /// Why a container is not running properly.
    pub failure: Option<String>,
    /// When the run that failed began, if the container has run.
    pub failed_run: Option<Timestamp>,
    /// Whether it runs to completion.
    pub is_job: bool,
    /// The end of its grace period, once it is terminating.
    pub terminates_by: Option<Timestamp>,
    /// Whether [`RESTART_ANNOTATION`] says that it must not be restarted.
    pub opts_out: bool,
    pub is_ignored: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkloadSummary {
    pub id: WorkloadId,
    pub uid: Option<String>,
    pub generation: i64,
    /// The references of its pod template. `rollouts` has that template's rollout annotations.
    pub references: Vec<SecretReference>,
    pub rollouts: BTreeMap<String, String>,
    /// How many long-running pods it is meant to have now.
    pub replicas: usize,
    pub opts_out: bool,
    pub is_ignored: bool,
    pub has_reloader: bool,
    /// Why a changed template does not replace every pod.
    pub hold_reason: Option<String>,
    /// Why its controller cannot create pods at the moment.
    pub replica_failure: Option<String>,
    /// Whether some of its pods still have an earlier template.
    pub is_updating: bool,
    pub progress_deadline: Option<Duration>,
    /// The controller that owns it, or else the last other tool that changed it.
    pub other_writer: Option<String>,
    /// For an Argo Rollout: the time before which it replaces pods.
    pub restart_at: Option<Timestamp>,
    /// The last `restart_at` that Argo Rollouts has finished or cancelled.
    pub restarted_at: Option<Timestamp>,
    /// False for an Argo Rollout that takes its template from a Deployment.
    pub has_template: bool,
    /// Whether its controller takes a new pod for available as soon as the containers have started.
    pub lacks_readiness_check: bool,
    /// Whether its controller stops all old pods before it starts a new one.
    pub recreates_pods: bool,
    /// For a Job or a CronJob whose last run has had a failure and no success: when that run began.
    pub failed_run: Option<Timestamp>,
    /// For a CronJob: when a run last completed.
    pub last_success: Option<Timestamp>,
    /// For a Job: the CronJob that has created it.
    pub cron_job: Option<WorkloadId>,
}

/// The kinds of objects that can use a Secret.
pub fn user_kinds() -> [ApiResource; 7] {
    [
        ApiResource::erase::<Pod>(&()),
        ApiResource::erase::<apps::Deployment>(&()),
        ApiResource::erase::<apps::StatefulSet>(&()),
        ApiResource::erase::<apps::DaemonSet>(&()),
        ApiResource::erase::<batch::Job>(&()),
        ApiResource::erase::<batch::CronJob>(&()),
        ApiResource::from_gvk(&GroupVersionKind::gvk("argoproj.io", "v1alpha1", ARGO_ROLLOUT)),
    ]
}

/// Describes an object for each Secret that it uses. Finished pods and Jobs use none.
pub fn summarize(kind: &str, object: &DynamicObject) -> BTreeMap<String, SecretUser> {
    let (spec, status) = (&object.data["spec"], &object.data["status"]);
    let is_finished = kind == "Pod" && matches!(status["phase"].as_str(), Some("Succeeded" | "Failed"))
        || kind == "Job" && ["Complete", "Failed"].iter().any(|name| true_condition(status, name).is_some());
    let template = match kind {
        _ if is_finished => return BTreeMap::new(),
        "Pod" => &object.data,
        "CronJob" => &spec["jobTemplate"]["spec"]["template"],
        _ => &spec["template"],
    };
    let describe = |(secret, references): (&str, Vec<SecretReference>)| {
        let user = match kind {
            "Pod" => SecretUser::Pod(summarize_pod(object, references)),
            _ => SecretUser::Workload(summarize_workload(kind, object, template, references)),
        };
        (secret.to_owned(), user)
    };
    let any_secret = (kind != "Pod").then_some((ANY_SECRET, Vec::new()));
    any_secret.into_iter().chain(references_of(template)).map(describe).collect()
}

impl fmt::Display for WorkloadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.name)
    }
}

impl PodSummary {
    /// Whether a container that reads the Secret has started.
    pub fn has_started(&self) -> bool {
        self.references.iter().any(|reference| reference.started.is_some())
    }

    /// Whether it keeps running until it is replaced.
    pub const fn is_long_running(&self) -> bool {
        !self.is_job && self.terminates_by.is_none()
    }

    pub fn can_reload(&self) -> bool {
        self.references.iter().all(|reference| reference.mode == ReadMode::UpdatedFile)
    }

    pub fn opts_out_of_restart(&self, workload: Option<&WorkloadSummary>) -> bool {
        self.opts_out || workload.is_some_and(|workload| workload.opts_out)
    }
}

impl SecretUsers {
    pub fn add(&mut self, user: SecretUser) {
        match user {
            SecretUser::Pod(pod) => self.pods.push(pod),
            SecretUser::Workload(workload) => drop(self.workloads.insert(workload.id.clone(), workload)),
        }
    }

    /// Keeps only the users of these keys. While the keys are not known, it keeps the users of any key.
    pub fn of_keys(mut self, keys: &[String]) -> Self {
        let is_bound = |it: &SecretReference| keys.is_empty() || keys.iter().any(|key| it.includes(key));
        self.pods.retain_mut(|pod| {
            pod.references.retain(is_bound);
            let is_ignored =
                pod.is_ignored || self.workloads.get(&pod.workload).is_some_and(|it| it.is_ignored);
            !pod.references.is_empty() && !is_ignored
        });
        self.workloads.retain(|id, workload| {
            workload.references.retain(is_bound);
            !workload.references.is_empty() && !workload.is_ignored
                || self.pods.iter().any(|pod| pod.workload == *id)
        });
        self
    }

    /// Groups the pods by workload. Includes workloads without pods, and controllers of other kinds.
    pub fn pods_by_workload(&self) -> BTreeMap<&WorkloadId, Vec<&PodSummary>> {
        let mut groups: BTreeMap<_, Vec<_>> = self.workloads.keys().map(|id| (id, Vec::new())).collect();
        for pod in &self.pods {
            groups.entry(&pod.workload).or_default().push(pod);
        }
        groups
    }
}

fn summarize_pod(pod: &DynamicObject, references: Vec<SecretReference>) -> PodSummary {
    let (spec, status) = (&pod.data["spec"], &pod.data["status"]);
    let true_since = |name| parse_time(&true_condition(status, name)?["lastTransitionTime"]);
    let created = pod.creation_timestamp().map(|time| time.0);
    let mut containers = items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    let (failure, failed_run) = containers.find_map(container_failure).unzip();
    // The condition's own time comes from the kubelet's clock. The last write of the status is not earlier than the change.
    let status_writes = pod.managed_fields().iter().filter(|it| it.subresource.as_deref() == Some("status"));
    let written = status_writes.filter_map(|it| it.time.as_ref().map(|time| time.0)).max();
    let ready_since = true_since("Ready").map(|reported| written.unwrap_or(reported));
    let unready = items(&status["conditions"]).find(|it| it["type"] == "Ready" && it["status"] != "True");
    let has_node = spec["nodeName"].is_string();
    PodSummary {
        name: pod.name_any(),
        uid: pod.uid(),
        workload: workload_of(pod),
        references,
        rollouts: rollout_annotations(pod.annotations().iter().map(|(key, text)| (key, text.as_str()))),
        scheduled: if has_node { true_since("PodScheduled").or(created) } else { None },
        ready_since,
        unready_since: unready.and_then(|it| parse_time(&it["lastTransitionTime"])),
        unready_version: if ready_since.is_none() { pod.resource_version() } else { None },
        failure,
        failed_run: failed_run.flatten(),
        is_job: matches!(spec["restartPolicy"].as_str(), Some("Never" | "OnFailure")),
        terminates_by: pod.metadata.deletion_timestamp.as_ref().map(|time| time.0),
        opts_out: is_annotated(pod, RESTART_ANNOTATION, "false"),
        is_ignored: is_annotated(pod, IGNORE_ANNOTATION, "true"),
    }
}

/// Leaves out the container's own message, which could quote the secret.
fn container_failure(container: &Value) -> Option<(String, Option<Timestamp>)> {
    if container["ready"] == true {
        return None;
    }
    let name = container["name"].as_str()?;
    if let Some(run) = ["state", "lastState"].iter().find_map(|state| container[state].get("terminated")) {
        let failure = format!("container `{name}` exited with code {}", run["exitCode"]);
        return Some((failure, parse_time(&run["startedAt"])));
    }
    let reason = container["state"]["waiting"]["reason"].as_str()?;
    (!STARTING_REASONS.contains(&reason))
        .then(|| (format!("container `{name}` cannot start ({reason})"), None))
}

fn workload_of(pod: &DynamicObject) -> WorkloadId {
    let Some(owner) = pod.owner_references().iter().find(|owner| owner.controller == Some(true)) else {
        return WorkloadId { kind: "Pod".to_owned(), name: pod.name_any() };
    };
    if owner.kind != "ReplicaSet" {
        return WorkloadId { kind: owner.kind.clone(), name: owner.name.clone() };
    }
    // These kinds name a ReplicaSet after themselves and the template's hash, so ReplicaSets need not be watched.
    let parents = [(ARGO_ROLLOUT, "rollouts-pod-template-hash"), ("Deployment", "pod-template-hash")];
    let parent = parents.into_iter().find_map(|(kind, label)| {
        Some((kind, owner.name.strip_suffix(&format!("-{}", pod.labels().get(label)?))?))
    });
    let (kind, name) = parent.unwrap_or((&owner.kind, &owner.name));
    WorkloadId { kind: kind.to_owned(), name: name.to_owned() }
}

fn summarize_workload(
    kind: &str,
    workload: &DynamicObject,
    template: &Value,
    references: Vec<SecretReference>,
) -> WorkloadSummary {
    let (spec, status) = (&workload.data["spec"], &workload.data["status"]);
    let annotations = || template["metadata"]["annotations"].as_object().into_iter().flatten();
    let mut annotation_keys = workload.annotations().keys().chain(annotations().map(|(key, _)| key));
    let replicas = spec["replicas"].as_u64().or(status["desiredNumberScheduled"].as_u64());
    let replicas = replicas.unwrap_or(u64::from(kind == ARGO_ROLLOUT));
    let is_deleted = workload.metadata.deletion_timestamp.is_some();
    let cron_job = workload.owner_references().iter().find(|owner| owner.kind == "CronJob");
    let holds = [
        (spec["paused"] == true, "it is paused, so resume it"),
        (spec["updateStrategy"]["type"] == "OnDelete", "its update strategy is OnDelete, so delete its pods"),
        (
            spec["updateStrategy"]["rollingUpdate"]["partition"].as_u64().is_some_and(|number| number > 0),
            "it has a partition, so lower it",
        ),
        // An Argo Rollout with more replicas is restarted in place, which its pause does not prevent.
        (replicas == 1 && items(&status["pauseConditions"]).next().is_some(), "it is paused, so promote it"),
    ];
    WorkloadSummary {
        id: WorkloadId { kind: kind.to_owned(), name: workload.name_any() },
        uid: workload.uid(),
        generation: workload.metadata.generation.unwrap_or_default(),
        references,
        rollouts: rollout_annotations(annotations().filter_map(|(key, text)| Some((key, text.as_str()?)))),
        replicas: if is_deleted { 0 } else { usize::try_from(replicas).unwrap_or(usize::MAX) },
        opts_out: is_annotated(workload, RESTART_ANNOTATION, "false"),
        is_ignored: is_annotated(workload, IGNORE_ANNOTATION, "true")
            || template["metadata"]["annotations"][IGNORE_ANNOTATION] == "true",
        has_reloader: annotation_keys.any(|key| key.contains("reloader.stakater.com/")),
        hold_reason: holds.into_iter().find_map(|(applies, reason)| applies.then(|| reason.to_owned())),
        replica_failure: true_condition(status, "ReplicaFailure")
            .map(|it| format!("it cannot create pods: {}", it["message"].as_str().unwrap_or_default())),
        is_updating: is_updating(kind, status),
        progress_deadline: spec["progressDeadlineSeconds"].as_u64().map(Duration::from_secs),
        other_writer: other_writer(workload),
        restart_at: parse_time(&spec["restartAt"]),
        restarted_at: parse_time(&status["restartedAt"]),
        has_template: spec["workloadRef"].is_null(),
        lacks_readiness_check: !kind.ends_with("Job") && lacks_readiness_check(spec, template),
        recreates_pods: spec["strategy"]["type"] == "Recreate",
        failed_run: failed_run(kind, status),
        last_success: parse_time(&status["lastSuccessfulTime"]),
        cron_job: cron_job.map(|owner| WorkloadId { kind: owner.kind.clone(), name: owner.name.clone() }),
    }
}

fn failed_run(kind: &str, status: &Value) -> Option<Timestamp> {
    let has_any = |field: &str| status[field].as_u64().is_some_and(|count| count > 0);
    match kind {
        "Job" if has_any("failed") && !has_any("succeeded") => parse_time(&status["startTime"]),
        "CronJob" if items(&status["active"]).next().is_none() => {
            let scheduled = parse_time(&status["lastScheduleTime"]);
            if scheduled > parse_time(&status["lastSuccessfulTime"]) { scheduled } else { None }
        }
        _ => None,
    }
}

fn lacks_readiness_check(spec: &Value, template: &Value) -> bool {
    let pod = &template["spec"];
    let has_probe = |it: &Value| it["readinessProbe"].is_object() || it["startupProbe"].is_object();
    pod.is_object()
        && spec["minReadySeconds"].as_u64().unwrap_or_default() == 0
        && !items(&pod["containers"]).any(has_probe)
}

fn is_updating(kind: &str, status: &Value) -> bool {
    let count = |field: &str| status[field].as_u64().unwrap_or_default();
    match kind {
        "Deployment" | "StatefulSet" => count("updatedReplicas") < count("replicas"),
        "DaemonSet" => count("updatedNumberScheduled") < count("currentNumberScheduled"),
        // Argo Rollouts can restart the pods of every template in place.
        _ => false,
    }
}

fn other_writer(workload: &DynamicObject) -> Option<String> {
    let owner = workload.owner_references().iter().find(|owner| owner.controller == Some(true));
    owner.map(|owner| format!("{}/{}", owner.kind, owner.name)).or_else(|| {
        let entries = workload.managed_fields().iter().filter(|entry| entry.subresource.is_none());
        let others = entries.filter(|entry| entry.manager.as_deref() != Some(OPERATOR_NAME));
        others.max_by_key(|entry| entry.time.as_ref().map(|time| time.0))?.manager.clone()
    })
}

fn is_annotated(object: &DynamicObject, key: &str, value: &str) -> bool {
    object.annotations().get(key).is_some_and(|text| text.eq_ignore_ascii_case(value))
}

fn rollout_annotations<'a>(
    annotations: impl Iterator<Item = (&'a String, &'a str)>,
) -> BTreeMap<String, String> {
    let ours = annotations.filter(|(key, _)| key.starts_with(ROLLOUT_ANNOTATION_PREFIX));
    ours.map(|(key, text)| (key.clone(), text.to_owned())).collect()
}

fn true_condition<'a>(status: &'a Value, name: &str) -> Option<&'a Value> {
    items(&status["conditions"]).find(|condition| condition["type"] == name && condition["status"] == "True")
}
