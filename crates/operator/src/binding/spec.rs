//! The custom resource `CredentialBinding`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use k8s_openapi::{
    apiextensions_apiserver::pkg::apis::apiextensions::v1::{CustomResourceDefinition, JSON},
    jiff::Timestamp,
};
use kube::{CustomResource, CustomResourceExt as _, ResourceExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    error::ReconcileError,
    status::{ConditionStatus, READY, StatusCondition},
};

/// The limit of a name in Revolve, and of the name part of an annotation.
pub const MAX_NAME_BYTES: usize = 63;
/// The reason of the condition `Ready` for a dry run that has found no obstacle.
pub const DRY_RUN: &str = "DryRun";
pub const FIELD_MANAGER_PREFIX: &str = "revolve-binding/";
/// The prefix of the pod template annotations that start a rollout.
pub const ROLLOUT_ANNOTATION_PREFIX: &str = "rollout.revolve.dev/";

#[derive(Clone, Debug, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "revolve.dev",
    version = "v1",
    kind = "CredentialBinding",
    shortname = "cb",
    namespaced,
    category = "revolve",
    status = "BindingStatus",
    doc = "Keeps a credential in a Secret, and rolls the workloads that use the Secret when the credential changes.",
    printcolumn = r#"{"name": "Credential", "type": "string", "jsonPath": ".spec.credential"}"#,
    printcolumn = r#"{"name": "Version", "type": "integer", "jsonPath": ".status.version"}"#,
    printcolumn = r#"{"name": "Ready", "type": "string", "jsonPath": ".status.conditions[?(@.type==\"Ready\")].status"}"#,
    printcolumn = r#"{"name": "Status", "type": "string", "jsonPath": ".status.conditions[?(@.type==\"Ready\")].reason"}"#,
    printcolumn = r#"{"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"}"#,
    printcolumn = r#"{"name": "Message", "type": "string", "priority": 1, "jsonPath": ".status.conditions[?(@.type==\"Ready\")].message"}"#
)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "self.credential == oldSelf.credential && has(self.secretName) == has(oldSelf.secretName) && (!has(self.secretName) || self.secretName == oldSelf.secretName)",
    "message": "credential and secretName are immutable; create another CredentialBinding, and delete this one",
}, {
    "rule": "!has(self.dryRun) || !self.dryRun || has(oldSelf.dryRun) && oldSelf.dryRun",
    "message": "a binding that is at work cannot become a dry run; create another CredentialBinding for that",
}]))]
pub struct CredentialBindingSpec {
    /// A Credential of this namespace, or a credential that a NamespaceAccess allows.
    #[schemars(length(max = 63), regex(pattern = "^[a-z0-9][a-z0-9._-]*$"))]
    pub credential: String,
    /// The Secret in this namespace. The default is the name of the binding.
    #[schemars(length(max = 253), regex(pattern = "^[a-z0-9][a-z0-9.-]*$"))]
    pub secret_name: Option<String>,
    /// The type of the Secret, such as `kubernetes.io/tls`. The type of an existing Secret cannot be changed.
    pub secret_type: Option<String>,
    /// How the workloads use a key ring: `verifier` (the default), `signer` or `both`.
    #[schemars(regex(pattern = "^(verifier|signer|both)$"))]
    pub key_role: Option<String>,
    /// The keys of the Secret, each with a field name or a template. The default is one key for each field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<String, String>,
    /// `false` waits for another tool to write the Secret, and `true` takes its keys over from other tools.
    pub write_secret: Option<bool>,
    /// How long new pods must have been ready before the old login may end. The default is `10s`.
    pub min_ready: Option<String>,
    /// How long pods that are not restarted get to reload the mounted Secret. The default is `3m`.
    pub reload_grace: Option<String>,
    /// `true` changes nothing, and shows in `status.preview` what the binding would do.
    pub dry_run: Option<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BindingStatus {
    pub observed_generation: Option<i64>,
    /// The consumer that represents the binding in Revolve.
    pub consumer: Option<String>,
    /// The version of the last complete rollout.
    #[schemars(with = "Option<i64>")]
    pub version: Option<u32>,
    /// When the Secret received the values of that rollout.
    pub secret_update_time: Option<String>,
    /// When the Secret stopped holding them, until the next rollout is complete.
    pub secret_change_time: Option<String>,
    /// Since when the Secret is known to have held a wrong value in their place.
    pub wrong_value_time: Option<String>,
    /// Identifies those values. It is not computed from anything secret.
    pub values_digest: Option<String>,
    /// The UID of an immutable Secret of this name that kubelets may have cached.
    pub immutable_secret_uid: Option<String>,
    /// The keys of the Secret that are bound. Empty if the users of every key count.
    #[serde(default)]
    pub keys: Vec<String>,
    /// The workloads that have failed with a new value while the old one works, and have not worked since.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub failed_workloads: BTreeSet<String>,
    /// Identifies the values with which they have failed.
    pub failed_values_digest: Option<String>,
    /// The running job that rotations wait for.
    pub awaited_job: Option<String>,
    /// The keys of the Secret that hold the password, but that no binding writes.
    #[serde(default)]
    pub unbound_keys: Vec<String>,
    /// What a dry run has found.
    pub preview: Option<BindingPreview>,
    /// The workloads that use a bound key.
    #[serde(default)]
    pub workloads: Vec<String>,
    #[serde(default)]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<StatusCondition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BindingPreview {
    /// The keys of the Secret that would be added or changed now.
    pub written_keys: Vec<String>,
    /// The workloads that use any key of the Secret.
    pub workloads: Vec<WorkloadPreview>,
    /// What would keep a new value from reaching the pods.
    pub obstacles: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadPreview {
    pub name: String,
    /// The keys that it reads. `*` stands for all.
    pub keys: Vec<String>,
    pub restarts_now: bool,
    /// `Restart`, `Reload`, `Wait` for its running pods to end, or `None`.
    pub at_rotation: WorkloadAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum WorkloadAction {
    Restart,
    Reload,
    Wait,
    None,
}

impl BindingStatus {
    pub fn ready(&self) -> Option<&StatusCondition> {
        self.conditions.iter().find(|condition| condition.kind == READY)
    }

    pub fn not_ready_since(&self) -> Option<Timestamp> {
        self.ready().filter(|ready| ready.status == ConditionStatus::False)?.last_transition_time.parse().ok()
    }
}

impl CredentialBinding {
    /// The CRD, with a default status. Without one, Flux takes a binding that the operator has not seen yet for ready.
    pub fn definition() -> CustomResourceDefinition {
        let mut definition = Self::crd();
        let schemas = definition
            .spec
            .versions
            .iter_mut()
            .filter_map(|it| it.schema.as_mut()?.open_api_v3_schema.as_mut());
        for status in schemas.filter_map(|schema| schema.properties.as_mut()?.get_mut("status")) {
            status.default = Some(JSON(serde_json::json!({ "observedGeneration": -1 })));
        }
        definition
    }

    pub fn is_dry_run(&self) -> bool {
        self.spec.dry_run == Some(true)
    }

    pub fn namespace_name(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub fn secret_name(&self) -> &str {
        self.spec.secret_name.as_deref().or(self.metadata.name.as_deref()).unwrap_or_default()
    }

    /// The key role, unless it is the default one, which does not sign.
    pub fn signing_role(&self) -> Option<&str> {
        self.spec.key_role.as_deref().filter(|role| is_signing_role(role))
    }

    pub fn binds_secret(&self, namespace: &str, name: &str) -> bool {
        self.namespace_name() == namespace && self.secret_name() == name
    }

    /// Starts with the operator's identity, because several Kubernetes clusters may share one Revolve.
    pub fn consumer_name(&self, identity: &str) -> String {
        shorten_name(&format!("{identity}.{}.{}", self.namespace_name(), self.name_any()))
    }

    /// Each binding has its own, so that several can write different keys of one Secret.
    pub fn field_manager(&self) -> String {
        format!("{FIELD_MANAGER_PREFIX}{}", shorten_name(&self.name_any()))
    }

    pub fn rollout_annotation(&self) -> String {
        format!("{ROLLOUT_ANNOTATION_PREFIX}{}", shorten_name(&self.name_any()))
    }

    pub const fn is_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    /// Whether this binding has rolled out every key of `other`, which binds the same Secret.
    pub fn replaces(&self, other: &Self) -> bool {
        let (keys, other_keys) = (&self.spec.keys, &other.spec.keys);
        let ready = self.status.as_ref().and_then(BindingStatus::ready);
        ready.is_some_and(|ready| ready.status == ConditionStatus::True && ready.reason != DRY_RUN)
            && keys.is_empty() == other_keys.is_empty()
            && other_keys.keys().all(|key| keys.contains_key(key))
    }

    pub fn min_ready(&self) -> Result<Duration, ReconcileError> {
        parse_duration("minReady", self.spec.min_ready.as_deref().unwrap_or("10s"))
    }

    /// By default, a kubelet takes up to 90 seconds to update a mounted Secret.
    pub fn reload_grace(&self) -> Result<Duration, ReconcileError> {
        parse_duration("reloadGrace", self.spec.reload_grace.as_deref().unwrap_or("3m"))
    }
}

pub fn is_signing_role(role: &str) -> bool {
    matches!(role, "signer" | "both")
}

/// Replaces the end of a long name with a hash. Kubernetes names have no `_`, so no short name gives the same result.
pub fn shorten_name(name: &str) -> String {
    if name.len() <= MAX_NAME_BYTES {
        return name.to_owned();
    }
    let hash = hex::encode(&Sha256::digest(name)[..10]);
    format!("{}_{hash}", &name[..name.floor_char_boundary(MAX_NAME_BYTES - hash.len() - 1)])
}

fn parse_duration(field: &str, text: &str) -> Result<Duration, ReconcileError> {
    humantime::parse_duration(text).map_err(|error| {
        ReconcileError::blocked("InvalidSpec", format!("`{field}` must be a duration such as `30s`: {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_stay_distinct_and_within_the_limit() {
        let [first, second] = ["a", "b"].map(|end| shorten_name(&format!("{}{end}", "n".repeat(200))));
        assert_ne!(first, second);
        assert_eq!(first.len(), MAX_NAME_BYTES);
        assert_eq!(shorten_name("kubernetes.shop.orders"), "kubernetes.shop.orders");
    }
}
