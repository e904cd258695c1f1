//! One pass over a binding: writes the Secret, rolls the workloads, and reports to Revolve and in the status.

use std::sync::Arc;

use agent::CredentialValue;
use k8s_openapi::{
    api::core::v1::{Pod, Secret},
    jiff::Timestamp,
};
use kube::{
    Api, Resource as _, ResourceExt as _,
    api::{ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Patch, Preconditions},
    runtime::events::EventType,
};
use serde_json::json;

use super::{
    consumer::{
        BoundCredential, ConsumerSession, NO_VALID_VERSION, find_consumer, no_version_error, remove_consumer,
    },
    index::SecretUserIndex,
    rollout::{RolloutPlan, RolloutState, SecretRollout},
    secret::{contains_secret, lacks_key, sync_secret},
    spec::{BindingStatus, CredentialBinding, shorten_name},
    users::SecretUsers,
};
use crate::{
    context::OperatorContext,
    error::ReconcileError,
    status::{READY, StatusCondition, merge_params, patch_status, set_finalizer},
};

const MAX_LISTED_WORKLOADS: usize = 50;
/// A shorter password, such as an adopted `orders`, could occur in other keys by chance.
const MIN_DISTINCTIVE_BYTES: usize = 12;

pub struct BindingPass<'a> {
    pub context: &'a OperatorContext,
    pub index: &'a SecretUserIndex,
    pub binding: &'a CredentialBinding,
    /// The other bindings of the same Secret that are not being deleted.
    pub siblings: Vec<Arc<CredentialBinding>>,
    pub session: &'a mut ConsumerSession,
    pub status: BindingStatus,
}

impl BindingPass<'_> {
    /// Returns `None` once a deleted binding is released.
    pub async fn run(mut self) -> Result<Option<RolloutState>, ReconcileError> {
        let (binding, api) =
            (self.binding, Api::namespaced(self.context.kube.clone(), self.binding.namespace_name()));
        let users = self.index.users_of(binding.namespace_name(), binding.secret_name());
        if !binding.is_deleted() {
            set_finalizer(&api, binding, true).await?;
        } else if self.release(&users).await? {
            set_finalizer(&api, binding, false).await?;
            return Ok(None);
        }
        let outcome = self.deliver(&users).await;
        let failure = match &outcome {
            Ok(RolloutState::Failed(message)) => Some(message.clone()),
            Err(error) if !error.is_transient() && error.reason() != NO_VALID_VERSION => {
                Some(error.to_string())
            }
            Ok(_) | Err(_) => None,
        };
        self.update_status(&api, &users, &outcome, failure.is_some()).await?;
        if let Some(failure) = failure {
            self.session
                .report_failure(format!("in namespace `{}`, {failure}", binding.namespace_name()))
                .await?;
        }
        outcome.map(Some)
    }

    /// Removes the consumer of a deleted binding, unless workloads would lose their login at the next rotation.
    async fn release(&self, users: &SecretUsers) -> Result<bool, ReconcileError> {
        let consumer = match find_consumer(self.context, self.binding).await {
            Ok(Some(consumer)) => consumer,
            // A consumer of the same name that is not the operator's is left alone.
            Ok(None) | Err(ReconcileError::Blocked { .. }) => return Ok(true),
            Err(error) => return Err(error),
        };
        let is_replaced = self.siblings.iter().any(|sibling| sibling.replaces(self.binding));
        if !is_replaced && !users.pods_by_workload().is_empty() {
            return Ok(false);
        }
        remove_consumer(self.context, consumer.name).await?;
        Ok(true)
    }

    async fn deliver(&mut self, users: &SecretUsers) -> Result<RolloutState, ReconcileError> {
        let bound = BoundCredential::resolve(self.context, self.binding).await?;
        self.status.consumer = Some(bound.consumer.name.clone());
        let value = self.session.current_value(self.context, &bound).await?;
        let outcome = self.roll_out(&bound, &value, users).await;
        // Without an overlap, a rotation would lock out the pods of a binding that cannot deliver. A job delays it.
        if outcome.as_ref().is_err_and(|error| !error.is_transient()) && !bound.has_overlap() {
            self.set_job(&bound, (!users.pods.is_empty()).then_some(("binding-not-ready", value.version)))
                .await?;
        }
        outcome
    }

    async fn roll_out(
        &mut self,
        bound: &BoundCredential,
        value: &CredentialValue,
        users: &SecretUsers,
    ) -> Result<RolloutState, ReconcileError> {
        let (binding, has_events) = (self.binding, self.session.has_pending_events());
        let (min_ready, reload_grace) = (binding.min_ready()?, binding.reload_grace()?);
        let api = Api::<Secret>::namespaced(self.context.kube.clone(), binding.namespace_name());
        let existing = api.get_opt(binding.secret_name()).await?.unwrap_or_default();
        let other_bindings: Vec<String> =
            self.siblings.iter().map(|sibling| sibling.field_manager()).collect();
        if lacks_key(binding, value) {
            // New pods could not start, so the revoked key leaves the Secret without a rollout.
            if existing.data.is_some() {
                sync_secret(&api, binding, value, &existing, &other_bindings).await?;
            }
            self.session.acknowledge_staged_keys().await?;
            return Err(no_version_error(&value.credential));
        }
        let Some(mut secret) = sync_secret(&api, binding, value, &existing, &other_bindings).await? else {
            return Ok(RolloutState::Progressing(format!(
                "waiting for another tool to write version {} into Secret `{}`; set `writeSecret: true` if none does",
                value.version,
                binding.secret_name()
            )));
        };
        // The time also moves when a deleted Secret is recreated, or another writer changes other keys. The pods are
        // still current then.
        if (secret.is_first || secret.is_external)
            && !has_events
            && self.status.version == Some(value.version)
        {
            let rolled_out = self.status.secret_update_time.as_ref().and_then(|time| time.parse().ok());
            secret.updated = rolled_out.unwrap_or(secret.updated);
        }
        let is_previous_valid = match value.ring() {
            Some(ring) => self.status.version.is_none_or(|version| ring.contains(&version)),
            None => bound.previous_version().is_some(),
        };
        let rollout = SecretRollout {
            annotation: binding.rollout_annotation(),
            version: value.version,
            ring: value.ring(),
            secret,
            min_ready,
            reload_grace,
            is_old_login_dead: has_events && !is_previous_valid,
            now: Timestamp::now(),
        };
        let state = self.advance(&rollout, users).await?;
        if !secret.is_external {
            self.check_unbound_keys(value, &existing)?;
        }
        if state == RolloutState::Complete {
            self.session.acknowledge().await?;
            self.status.version = Some(value.version);
            self.status.secret_update_time = Some(secret.updated.to_string());
        }
        self.set_job(bound, job_to_protect(bound, &rollout, users)).await?;
        Ok(state)
    }

    /// Fails while a key that no binding writes holds the password, because its readers would lose their login.
    fn check_unbound_keys(&mut self, value: &CredentialValue, secret: &Secret) -> Result<(), ReconcileError> {
        let bindings = || self.siblings.iter().map(AsRef::as_ref).chain([self.binding]);
        let is_bound = |key: &String| {
            bindings()
                .map(|binding| &binding.spec.keys)
                .any(|keys| keys.contains_key(key) || keys.is_empty() && value.field(key).is_ok())
        };
        let is_distinctive = value.field("password").is_ok_and(|text| text.len() >= MIN_DISTINCTIVE_BYTES);
        // During a rotation the previous password cannot be read, so the status remembers which keys have it.
        let had_password = |key| self.session.has_pending_events() && self.status.unbound_keys.contains(key);
        let unbound = secret.data.iter().flatten().filter(|(key, bytes)| {
            !is_bound(key) && (is_distinctive && contains_secret(bytes, value) || had_password(*key))
        });
        self.status.unbound_keys = unbound.map(|(key, _)| key.clone()).collect();
        let Some(key) = self.status.unbound_keys.first() else { return Ok(()) };
        let message = format!(
            "key `{key}` of Secret `{}` holds the password but is not updated; add it to `keys`, or remove it from the Secret",
            self.binding.secret_name()
        );
        Err(ReconcileError::blocked("UnboundKey", message))
    }

    /// Makes Revolve wait for `job`, a name and a version, and for no other job of this binding.
    async fn set_job(
        &mut self,
        bound: &BoundCredential,
        job: Option<(&str, u32)>,
    ) -> Result<(), client::Error> {
        let consumer = &bound.consumer.name;
        let wanted = job.map(|(name, version)| (shorten_name(&format!("{name}.{consumer}")), version));
        self.status.awaited_job = None;
        match self.session.sync_job(self.context, bound, wanted).await {
            Ok(()) => self.status.awaited_job = job.map(|(name, _)| name.to_owned()),
            // For example, a rotation is already changing the only password. That is no failure of the rollout.
            Err(client::Error::Refused(refusal)) => {
                tracing::warn!(consumer, "failed to register a job: {refusal}")
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn advance(
        &self,
        rollout: &SecretRollout,
        users: &SecretUsers,
    ) -> Result<RolloutState, ReconcileError> {
        let is_unchanged = self.status.secret_update_time == Some(rollout.secret.updated.to_string());
        // Once a rollout is complete, the health of the workloads says nothing about the credential.
        if is_unchanged && self.status.version == Some(rollout.version) {
            return Ok(RolloutState::Complete);
        }
        let plan = rollout.plan(users);
        self.restart_pods(rollout, &plan).await?;
        if plan.state != RolloutState::Complete || !self.session.has_pending_events() {
            return Ok(plan.state);
        }
        let (namespace, secret) = (self.binding.namespace_name(), self.binding.secret_name());
        Ok(rollout.plan(&self.index.confirmed_users_of(&self.context.kube, namespace, secret).await?).state)
    }

    /// A workload that refuses the change, for example by an admission policy, does not hold up the others.
    async fn restart_pods(&self, rollout: &SecretRollout, plan: &RolloutPlan<'_>) -> kube::Result<()> {
        let (kube, namespace) = (&self.context.kube, self.binding.namespace_name());
        let annotations = json!({ &rollout.annotation: rollout.annotation_value() });
        let patch =
            Patch::Merge(json!({ "spec": { "template": { "metadata": { "annotations": annotations } } } }));
        let mut outcome = Ok(());
        for workload in &plan.workloads_to_roll {
            tracing::info!(namespace, %workload, version = rollout.version, "rolling out");
            let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("apps", "v1", &workload.kind));
            let api = Api::<DynamicObject>::namespaced_with(kube.clone(), namespace, &resource);
            outcome = outcome.and(api.patch(&workload.name, &merge_params(), &patch).await.map(drop));
        }
        let pods =
            Api::<DynamicObject>::namespaced_with(kube.clone(), namespace, &ApiResource::erase::<Pod>(&()));
        for pod in &plan.pods_to_delete {
            tracing::info!(
                namespace,
                pod = pod.name,
                "deleting a pod that is not ready and has lost its login"
            );
            let same_pod = Preconditions { uid: pod.uid.clone(), resource_version: None };
            outcome = outcome.and(
                pods.delete(&pod.name, &DeleteParams::default().preconditions(same_pod)).await.map(drop),
            );
        }
        outcome
    }

    async fn update_status(
        &mut self,
        api: &Api<CredentialBinding>,
        users: &SecretUsers,
        outcome: &Result<RolloutState, ReconcileError>,
        has_failed: bool,
    ) -> kube::Result<()> {
        let (previous, generation) =
            (self.binding.status.clone().unwrap_or_default(), self.binding.metadata.generation);
        self.status.observed_generation = generation;
        self.status.workloads = list_workloads(users);
        let ready =
            outcome.as_ref().map_or_else(StatusCondition::from_error, |state| self.ready_condition(state));
        let ready = ready.following(&previous.conditions, generation.unwrap_or_default());
        self.status.conditions = vec![ready.clone()];
        if self.status == previous {
            return Ok(());
        }
        patch_status(api, &self.binding.name_any(), &self.status).await?;
        if ready.has_new_reason(&previous.conditions) || self.status.version != previous.version {
            let event_type = if has_failed { EventType::Warning } else { EventType::Normal };
            self.context
                .publish_event(&self.binding.object_ref(&()), event_type, &ready.reason, &ready.message)
                .await;
        }
        Ok(())
    }

    fn ready_condition(&self, state: &RolloutState) -> StatusCondition {
        let (secret, version) = (self.binding.secret_name(), self.status.version.unwrap_or_default());
        let job = self.status.awaited_job.as_ref();
        let note = job.map(|job| format!("; the next rotation waits for job `{job}`")).unwrap_or_default();
        let (reason, message) = match state {
            RolloutState::Complete if self.binding.is_deleted() => (
                "InUse",
                &format!(
                    "the binding is deleted once Secret `{secret}` is no longer used by {}",
                    self.status.workloads.join(", ")
                ),
            ),
            RolloutState::Complete => (
                "RolledOut",
                &format!("Secret `{secret}` and every pod that uses it have version {version}{note}"),
            ),
            RolloutState::WaitingForJob(message) => ("WaitingForJob", message),
            RolloutState::Progressing(message) => ("RollingOut", message),
            RolloutState::Failed(message) => ("RolloutFailed", message),
        };
        StatusCondition::new(READY, *state == RolloutState::Complete, reason, message)
    }
}

fn list_workloads(users: &SecretUsers) -> Vec<String> {
    let groups = users.pods_by_workload();
    let more = groups.len().saturating_sub(MAX_LISTED_WORKLOADS);
    let names = groups.keys().take(MAX_LISTED_WORKLOADS).map(ToString::to_string);
    names.chain((more > 0).then(|| format!("and {more} more"))).collect()
}

/// Returns the name and version of the job that Revolve must wait for. With an overlap, that is a Job with the previous
/// version. Without one, the next rotation must not begin while a Job has the current version.
fn job_to_protect<'a>(
    bound: &BoundCredential,
    rollout: &SecretRollout,
    users: &'a SecretUsers,
) -> Option<(&'a str, u32)> {
    let version = if bound.has_overlap() { bound.previous_version()? } else { rollout.version };
    let running = users.pods.iter().filter(|pod| pod.is_job && pod.scheduled.is_some());
    let with_version = running
        .filter(|pod| rollout.has_new_value(pod, users.workloads.get(&pod.workload)) != bound.has_overlap());
    let oldest = with_version.min_by_key(|pod| pod.scheduled)?;
    Some((&oldest.workload.name, version))
}
