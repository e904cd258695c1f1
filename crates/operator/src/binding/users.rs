//! Reduces pods and workloads to what a rollout needs to know about them.

use std::{collections::BTreeMap, fmt, time::Duration};

use k8s_openapi::{
    api::{apps::v1 as apps, batch::v1 as batch, core::v1::Pod},
    jiff::Timestamp,
};
use kube::{
    ResourceExt as _,
    api::{ApiResource, DynamicObject},
};
use serde_json::Value;

use super::spec::ROLLOUT_ANNOTATION_PREFIX;

/// `"false"` on a workload or pod opts out of the restart.
pub const RESTART_ANNOTATION: &str = "revolve.dev/restart";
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
#[derive(Debug, Default)]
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
    pub rollouts: BTreeMap<String, String>,
    /// When it was assigned to a node. It cannot have read the Secret before.
    pub scheduled: Option<Timestamp>,
    /// The earliest time at which a container may have started.
    pub started: Option<Timestamp>,
    pub ready_since: Option<Timestamp>,
    /// Why a container is not running properly.
    pub failure: Option<String>,
    /// Whether it runs to completion.
    pub is_job: bool,
    pub is_terminating: bool,
    pub opts_out: bool,
    /// Whether it gets the Secret only in files that the kubelet updates.
    pub can_reload: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkloadSummary {
    pub id: WorkloadId,
    pub rollouts: BTreeMap<String, String>,
    /// Whether it is meant to have long-running pods now.
    pub wants_pods: bool,
    pub opts_out: bool,
    pub has_reloader: bool,
    /// Why a changed template does not replace every pod.
    pub hold_reason: Option<&'static str>,
    pub progress_deadline: Option<Duration>,
}

/// The kinds of objects that can use a Secret.
pub fn user_kinds() -> [ApiResource; 6] {
    [
        ApiResource::erase::<Pod>(&()),
        ApiResource::erase::<apps::Deployment>(&()),
        ApiResource::erase::<apps::StatefulSet>(&()),
        ApiResource::erase::<apps::DaemonSet>(&()),
        ApiResource::erase::<batch::Job>(&()),
        ApiResource::erase::<batch::CronJob>(&()),
    ]
}

/// Describes an object for each Secret that it uses. Finished pods and Jobs use none.
pub fn summarize(kind: &str, object: &DynamicObject) -> BTreeMap<String, SecretUser> {
    let (spec, status) = (&object.data["spec"], &object.data["status"]);
    let is_finished = matches!(status["phase"].as_str(), Some("Succeeded" | "Failed"))
        || kind == "Job" && ["Complete", "Failed"].iter().any(|name| true_since(status, name).is_some());
    let template = match kind {
        _ if is_finished => return BTreeMap::new(),
        "Pod" => &object.data,
        "CronJob" => &spec["jobTemplate"]["spec"]["template"],
        _ => &spec["template"],
    };
    let describe = |(secret, can_reload): (&str, bool)| {
        let user = match kind {
            "Pod" => SecretUser::Pod(summarize_pod(object, can_reload)),
            _ => SecretUser::Workload(summarize_workload(kind, object, template)),
        };
        (secret.to_owned(), user)
    };
    referenced_secrets(&template["spec"]).into_iter().map(describe).collect()
}

impl fmt::Display for WorkloadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.name)
    }
}

impl SecretUsers {
    pub fn add(&mut self, user: SecretUser) {
        match user {
            SecretUser::Pod(pod) => self.pods.push(pod),
            SecretUser::Workload(workload) => drop(self.workloads.insert(workload.id.clone(), workload)),
        }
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

/// Returns the Secrets of a pod spec, each with whether a running pod sees every change of it.
fn referenced_secrets(spec: &Value) -> BTreeMap<&str, bool> {
    let in_containers = |field: &'static str| {
        items(&spec["containers"])
            .chain(items(&spec["initContainers"]))
            .flat_map(move |container| items(&container[field]))
    };
    let mut secrets = BTreeMap::new();
    for volume in items(&spec["volumes"]) {
        let is_updated = in_containers("volumeMounts")
            .filter(|mount| mount["name"] == volume["name"])
            .all(|mount| mount["subPath"].is_null() && mount["subPathExpr"].is_null());
        let projected = items(&volume["projected"]["sources"]).map(|source| &source["secret"]["name"]);
        for name in projected.chain([&volume["secret"]["secretName"]]).filter_map(Value::as_str) {
            *secrets.entry(name).or_insert(true) &= is_updated;
        }
    }
    let whole = in_containers("envFrom").map(|source| &source["secretRef"]["name"]);
    let keys = in_containers("env").map(|variable| &variable["valueFrom"]["secretKeyRef"]["name"]);
    secrets.extend(whole.chain(keys).filter_map(Value::as_str).map(|name| (name, false)));
    secrets
}

fn summarize_pod(pod: &DynamicObject, can_reload: bool) -> PodSummary {
    let (spec, status) = (&pod.data["spec"], &pod.data["status"]);
    let created = pod.creation_timestamp().map(|time| time.0);
    let containers = || items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]));
    // The status does not say when a restarted container first ran.
    let first_start = |container: &Value| match container["restartCount"].as_u64() {
        Some(1..) => created,
        _ => ["running", "terminated"].iter().find_map(|state| time(&container["state"][state]["startedAt"])),
    };
    PodSummary {
        name: pod.name_any(),
        uid: pod.uid(),
        workload: workload_of(pod),
        rollouts: rollout_annotations(pod.annotations().iter().map(|(key, text)| (key, text.as_str()))),
        scheduled: true_since(status, "PodScheduled").or(created).filter(|_| spec["nodeName"].is_string()),
        started: containers().filter_map(first_start).min(),
        ready_since: true_since(status, "Ready"),
        failure: containers().find_map(container_failure),
        is_job: matches!(spec["restartPolicy"].as_str(), Some("Never" | "OnFailure")),
        is_terminating: pod.metadata.deletion_timestamp.is_some(),
        opts_out: opts_out(pod),
        can_reload,
    }
}

/// Leaves out the container's own message, which could quote the secret.
fn container_failure(container: &Value) -> Option<String> {
    let name = container["name"].as_str().filter(|_| container["ready"] != true)?;
    let exit_code =
        ["state", "lastState"].iter().find_map(|state| container[state]["terminated"]["exitCode"].as_i64());
    if let Some(code) = exit_code {
        return Some(format!("container `{name}` exited with code {code}"));
    }
    let reason = container["state"]["waiting"]["reason"].as_str()?;
    (!STARTING_REASONS.contains(&reason)).then(|| format!("container `{name}` cannot start ({reason})"))
}

fn workload_of(pod: &DynamicObject) -> WorkloadId {
    let Some(owner) = pod.owner_references().iter().find(|owner| owner.controller == Some(true)) else {
        return WorkloadId { kind: "Pod".to_owned(), name: pod.name_any() };
    };
    // A Deployment names its ReplicaSets after itself and the template's hash, so they need not be watched.
    let hash = pod.labels().get("pod-template-hash").filter(|_| owner.kind == "ReplicaSet");
    match hash.and_then(|hash| owner.name.strip_suffix(&format!("-{hash}"))) {
        Some(name) => WorkloadId { kind: "Deployment".to_owned(), name: name.to_owned() },
        None => WorkloadId { kind: owner.kind.clone(), name: owner.name.clone() },
    }
}

fn summarize_workload(kind: &str, workload: &DynamicObject, template: &Value) -> WorkloadSummary {
    let (spec, status) = (&workload.data["spec"], &workload.data["status"]);
    let is_positive = |number: &Value| number.as_u64().is_some_and(|number| number > 0);
    let annotations = || template["metadata"]["annotations"].as_object().into_iter().flatten();
    let mut annotation_keys = workload.annotations().keys().chain(annotations().map(|(key, _)| key));
    let holds = [
        (spec["paused"] == true, "it is paused, so resume it"),
        (spec["updateStrategy"]["type"] == "OnDelete", "its update strategy is OnDelete, so delete them"),
        (
            is_positive(&spec["updateStrategy"]["rollingUpdate"]["partition"]),
            "it has a partition, so lower it",
        ),
    ];
    WorkloadSummary {
        id: WorkloadId { kind: kind.to_owned(), name: workload.name_any() },
        rollouts: rollout_annotations(annotations().filter_map(|(key, text)| Some((key, text.as_str()?)))),
        wants_pods: workload.metadata.deletion_timestamp.is_none()
            && (is_positive(&spec["replicas"]) || is_positive(&status["desiredNumberScheduled"])),
        opts_out: opts_out(workload),
        has_reloader: annotation_keys.any(|key| key.contains("reloader.stakater.com/")),
        hold_reason: holds.into_iter().find_map(|(applies, reason)| applies.then_some(reason)),
        progress_deadline: spec["progressDeadlineSeconds"].as_u64().map(Duration::from_secs),
    }
}

fn opts_out(object: &DynamicObject) -> bool {
    object.annotations().get(RESTART_ANNOTATION).is_some_and(|text| text.eq_ignore_ascii_case("false"))
}

fn rollout_annotations<'a>(
    annotations: impl Iterator<Item = (&'a String, &'a str)>,
) -> BTreeMap<String, String> {
    let ours = annotations.filter(|(key, _)| key.starts_with(ROLLOUT_ANNOTATION_PREFIX));
    ours.map(|(key, text)| (key.clone(), text.to_owned())).collect()
}

fn true_since(status: &Value, name: &str) -> Option<Timestamp> {
    let condition = items(&status["conditions"]).find(|condition| condition["type"] == name)?;
    time(&condition["lastTransitionTime"]).filter(|_| condition["status"] == "True")
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn time(text: &Value) -> Option<Timestamp> {
    text.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_way_to_use_a_secret_is_found_and_only_whole_mounts_can_reload() {
        let spec = json!({
            "initContainers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "key"}}}, {"value": "plain"}]}],
            "containers": [{
                "envFrom": [{"secretRef": {"name": "both"}}, {"configMapRef": {"name": "settings"}}],
                "volumeMounts": [{"name": "a"}, {"name": "b", "subPath": "url"}, {"name": "c"}],
            }],
            "volumes": [
                {"name": "a", "secret": {"secretName": "mounted"}},
                {"name": "b", "secret": {"secretName": "sub-path"}},
                {"name": "c", "projected": {"sources": [{"secret": {"name": "projected"}}, {"secret": {"name": "both"}}]}},
            ],
        });
        let expected =
            [("both", false), ("key", false), ("mounted", true), ("projected", true), ("sub-path", false)];
        assert_eq!(referenced_secrets(&spec), BTreeMap::from(expected));
    }
}
