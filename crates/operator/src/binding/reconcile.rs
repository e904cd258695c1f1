//! One pass over a binding: writes the Secret, rolls the workloads, and reports to Revolve and in the status.

use std::{mem, sync::Arc};

use agent::CredentialValue;
use k8s_openapi::{api::core::v1::Secret, jiff::Timestamp};
use kube::{Api, Resource as _, runtime::events::EventType};

use super::{
    consumer::{BoundCredential, ConsumerSession, find_consumer, no_version_error, remove_consumer},
    freshness::PodValue,
    history::values_digest,
    index::SecretUserIndex,
    recreation::ForeignKeys,
    repair::SecretWrites,
    report::describe_preview,
    restart::{RestartAttempts, Restarter},
    rollout::{DEFAULT_PROGRESS_DEADLINE, RolloutState, SecretRollout},
    secret::{BoundSecret, SecretRevision, contains_secret, lacks_key},
    spec::{BindingStatus, CredentialBinding, shorten_name},
    users::{PodSummary, SecretUsers},
};
use crate::{context::OperatorContext, error::ReconcileError, metrics::METRICS, status::set_finalizer};

/// A shorter password, such as an adopted `orders`, could occur in other keys by chance.
const MIN_DISTINCTIVE_BYTES: usize = 12;

/// What the passes over one binding remember. Losing it costs a few calls, attempts or restarts, but no correctness.
#[derive(Default)]
pub struct BindingMemory {
    pub uid: Option<String>,
    /// The status after the last pass. The watch may not show it yet.
    pub status: Option<BindingStatus>,
    /// The digest of the values that the Secret holds, and when they arrived.
    arrival: Option<(String, SecretRevision)>,
    pub session: ConsumerSession,
    pub writes: SecretWrites,
    pub foreign_keys: ForeignKeys,
    restarts: RestartAttempts,
    /// Whether the previous pass read the Secret, so that no change of it has gone unseen.
    has_read_secret: bool,
    /// How many passes in a row have failed.
    pub failures: u32,
}

pub struct BindingPass<'a> {
    pub context: &'a OperatorContext,
    pub index: &'a SecretUserIndex,
    pub binding: &'a CredentialBinding,
    /// The other bindings of the same Secret, except dry runs and those that are being deleted.
    pub siblings: Vec<Arc<CredentialBinding>>,
    /// Likewise, the other bindings of the same credential in this namespace.
    pub bindings_of_credential: Vec<Arc<CredentialBinding>>,
    pub memory: &'a mut BindingMemory,
    pub status: BindingStatus,
    /// Whether running pods are known to have a value that does not work.
    pub has_locked_out_pods: bool,
    /// Whether the pass came far enough to try the next delivery.
    pub has_tried_delivery: bool,
    /// Whether the pass has found that every workload works with the current value.
    pub has_switched: bool,
}

impl<'a> BindingPass<'a> {
    /// Returns `None` once a deleted binding is released.
    pub async fn run(mut self) -> Result<Option<RolloutState>, ReconcileError> {
        let (binding, api) =
            (self.binding, Api::namespaced(self.context.kube.clone(), self.binding.namespace_name()));
        if binding.is_dry_run() {
            let preview = self.preview().await;
            let conditions = match &preview {
                Ok(preview) => describe_preview(preview, &self.describe_warning()),
                Err(error) => self.describe_error(error),
            };
            self.status.preview = preview.as_ref().ok().cloned();
            self.update_status(&api, conditions).await?;
            return preview.map(|_| Some(RolloutState::Complete));
        }
        if !binding.is_deleted() {
            set_finalizer(&api, binding, true).await?;
        } else if self.release().await? {
            set_finalizer(&api, binding, false).await?;
            return Ok(None);
        }
        let outcome = Box::pin(self.deliver()).await;
        self.status.preview = None;
        self.list_workloads();
        self.update_status(&api, self.describe_rollout(&outcome)).await?;
        outcome.map(Some)
    }

    /// Removes the consumer of a deleted binding. Returns false instead if workloads would then lose their login at the
    /// next rotation.
    async fn release(&self) -> Result<bool, ReconcileError> {
        let consumer = match find_consumer(self.context, self.binding).await {
            Ok(Some(consumer)) => consumer,
            // A consumer of the same name that is not the operator's is left alone.
            Ok(None) | Err(ReconcileError::Blocked { .. }) => return Ok(true),
            Err(error) => return Err(error),
        };
        let is_replaced = self.siblings.iter().any(|sibling| sibling.replaces(self.binding));
        if !is_replaced && !self.users().pods_by_workload().is_empty() {
            return Ok(false);
        }
        remove_consumer(self.context, consumer.name).await?;
        Ok(true)
    }

    async fn deliver(&mut self) -> Result<RolloutState, ReconcileError> {
        let is_continuous = mem::take(&mut self.memory.has_read_secret);
        let bound = match BoundCredential::resolve(self.context, self.binding).await {
            Ok(bound) => bound,
            Err(error) => return self.report_lost_access(&error).await.and(Err(error)),
        };
        self.status.consumer = Some(bound.consumer.name.clone());
        if bound.is_new {
            self.memory.session = ConsumerSession::default();
        }
        let outcome = self.roll_out(&bound, is_continuous).await;
        let reported = self.report_delivery(&bound, &outcome).await;
        outcome.and_then(|state| reported.map(|()| state))
    }

    async fn roll_out(
        &mut self,
        bound: &BoundCredential,
        is_continuous: bool,
    ) -> Result<RolloutState, ReconcileError> {
        let value = &self.memory.session.current_value(self.context, bound).await?;
        self.context.clock.refresh(&self.context.kube).await?;
        // Invalid durations must stop the pass before the Secret changes.
        self.binding.min_ready().and(self.binding.reload_grace())?;
        let (mut secret, has_events) =
            (self.read_secret(value).await?, self.memory.session.has_pending_events());
        let digest = &values_digest(self.binding, value, bound.version_created_ms());
        // Release 0.4 recorded only the version, and trusted the Secret for as long as it had that.
        let is_legacy_status = self.status.values_digest.is_none() && self.status.version.is_some();
        let was_complete =
            self.status.version == Some(value.version) && self.status.not_ready_since().is_none();
        if is_legacy_status && was_complete && !has_events && !secret.needs_write() {
            self.status.values_digest = Some(digest.clone());
        }
        self.status.observe_secret(
            &secret,
            digest,
            is_continuous || is_legacy_status,
            self.context.clock.now(),
        );
        self.remember_secret(&secret);
        self.memory.has_read_secret = true;
        self.memory.arrival.take_if(|(arrived, _)| arrived != digest || !is_continuous || !secret.is_right());
        let is_previous_valid = match value.ring() {
            Some(ring) => self.status.version.is_none_or(|version| ring.contains(&version)),
            None => bound.previous_version().is_some(),
        };
        let wrong_since = if is_previous_valid { None } else { self.status.was_seen_wrong_since(digest) };
        let has_started_since = |since| {
            self.users().pods.iter().flat_map(|pod| &pod.references).any(|it| it.started >= Some(since))
        };
        self.has_locked_out_pods = !secret.is_right() && wrong_since.is_some_and(has_started_since);
        let is_old_login_dead = has_events && !is_previous_valid || wrong_since.is_some();

        // The replacement of a revoked value must not wait.
        if is_previous_valid && !secret.is_right() {
            self.check_username_is_read(&bound.credential, value, &secret)?;
            self.check_shadowed_keys(&bound.credential, value).await?;
        }
        // The removal of a revoked key from a ring must not wait either, even if it is not the current key.
        let may_drop_ring_key = value.has_no_current_key() || has_events && value.ring().is_some();
        if !is_old_login_dead && !may_drop_ring_key {
            self.check_removed_keys(&secret)?;
        }
        if !has_events && !secret.is_external && self.memory.foreign_keys.may_return() {
            let name = self.binding.secret_name();
            return Ok(RolloutState::Progressing(format!("Secret `{name}` has been deleted")));
        }
        let lacks_current_key = lacks_key(self.binding, value);
        if !lacks_current_key || secret.exists() {
            self.write_secret(&mut secret, digest).await?;
        }
        if lacks_current_key {
            // The revoked key is gone from the Secret. There is no rollout, because new pods cannot start without a key.
            self.memory.session.acknowledge_staged_keys().await?;
            return Err(no_version_error(&value.credential));
        }
        if !secret.is_right() {
            return Ok(self.wait_for_other_tool(value.version, digest, has_events && !is_previous_valid));
        }
        self.switch_workloads(bound, value, &secret, digest, is_old_login_dead).await
    }

    /// The part of a pass that follows once the Secret holds the current value.
    async fn switch_workloads(
        &mut self,
        bound: &BoundCredential,
        value: &CredentialValue,
        secret: &BoundSecret<'_>,
        digest: &str,
        is_old_login_dead: bool,
    ) -> Result<RolloutState, ReconcileError> {
        self.status.keys = self.keys_in_use(value, secret);
        // Another writer's change of other keys moves the time, which must not start the rollout again.
        let revision = secret.revision_of(&secret.keys())?;
        let arrival =
            self.memory.arrival.get_or_insert_with(|| (digest.to_owned(), revision.clone())).1.clone();
        let mut rollout = SecretRollout {
            was_right_until: self.status.was_right_until(digest),
            is_old_login_dead,
            ..self.rollout(value, arrival)?
        };
        let state = self.advance(bound, &mut rollout).await?;
        let mut state = self.track_failures(bound, &rollout, digest, state);
        let may_abort = bound.may_keep_old_login
            && value.ring().is_none()
            && bound.previous_version() < Some(value.version);
        if may_abort && let RolloutState::Failed(message) = &mut state {
            message.push_str("; a container that restarts gets the new value too, and aborting the rotation puts the old one back");
        }
        self.has_locked_out_pods = is_old_login_dead && matches!(state, RolloutState::Failed(_));
        self.check_unbound_keys(value, secret)?;
        self.check_kubelet_cache(secret)?;
        self.check_shadowed_keys(&bound.credential, value).await?;
        let users = self.users();
        let job = job_to_protect(bound, &rollout, &users);
        if state == RolloutState::Complete {
            self.memory.session.acknowledge().await?;
            self.status.record_rollout(value.version, revision.updated, digest);
            self.has_switched = true;
        }
        if self.job_of_late_binding(bound).is_none() {
            self.set_job(bound, job).await?;
        }
        self.check_next_delivery(bound, secret, &rollout, digest).await?;
        self.check_username_is_read(&bound.credential, value, secret)?;
        Ok(state)
    }

    /// Keeps the failures in the status, for as long as they can keep the old login working.
    fn track_failures(
        &mut self,
        bound: &BoundCredential,
        rollout: &SecretRollout,
        digest: &str,
        mut state: RolloutState,
    ) -> RolloutState {
        let mut failed = mem::take(&mut self.status.failed_workloads);
        let has_same_values = self.status.failed_values_digest.take().is_some_and(|it| it == digest);
        if !bound.may_keep_old_login {
            return state;
        }
        if !has_same_values {
            failed.clear();
        }
        let users = self.users();
        for ignored in self.all_users().workloads.keys().filter(|id| !users.workloads.contains_key(id)) {
            failed.remove(&ignored.to_string());
        }
        state = rollout.track_failures(&users, &mut failed, state);
        self.status.failed_values_digest = (!failed.is_empty()).then(|| digest.to_owned());
        self.status.failed_workloads = failed;
        state
    }

    pub(super) async fn read_secret(
        &self,
        value: &CredentialValue,
    ) -> Result<BoundSecret<'a>, ReconcileError> {
        let existing = self.secrets().get_opt(self.binding.secret_name()).await?;
        BoundSecret::new(self.binding, value, existing.unwrap_or_default())
    }

    async fn write_secret(
        &mut self,
        secret: &mut BoundSecret<'_>,
        digest: &str,
    ) -> Result<(), ReconcileError> {
        let (keys, has_rolled_out) = (&self.status.keys, self.status.version.is_some());
        // If the status of a completed rollout lists no keys, all keys count as the binding's own.
        let owns = |key: &str| keys.iter().any(|own| own == key) || keys.is_empty() && has_rolled_out;
        secret.check_other_writers(owns, &self.other_field_managers())?;
        if !secret.needs_write() {
            return Ok(());
        }
        self.memory.writes.check_limit(secret, digest)?;
        let (name, was_missing) = (self.binding.secret_name(), !secret.exists());
        let was_current = self.status.has_rolled_out(digest) && !self.memory.session.has_pending_events();
        let repair = secret.overwriter().map(|(manager, key)| {
            format!("restored key `{key}` of Secret `{name}`, which `{manager}` had overwritten")
        });
        secret.write(&self.secrets()).await?;
        let written =
            secret.revision_of(&secret.keys()).map_or_else(|_| self.context.clock.now(), |it| it.updated);
        self.status.record_write(written, digest, was_missing);
        self.memory.arrival = None;
        let is_repair = self.memory.writes.record(secret, digest, was_current);
        METRICS.count_secret_write(if is_repair { "repair" } else { "new_value" });
        if is_repair && let Some(message) = repair {
            let binding = self.binding.object_ref(&());
            self.context.publish_event(&binding, EventType::Warning, "SecretRepaired", &message).await;
        }
        if was_missing {
            self.report_lost_keys().await;
        }
        Ok(())
    }

    /// The state while another tool's Secret lacks the current version.
    fn wait_for_other_tool(&mut self, version: u32, digest: &str, is_old_login_dead: bool) -> RolloutState {
        let name = self.binding.secret_name();
        if self.status.has_rolled_out(digest) && !self.memory.session.has_pending_events() {
            return RolloutState::Failed(format!(
                "Secret `{name}` no longer holds version {version}; correct the tool that writes it"
            ));
        }
        let message = format!(
            "waiting for another tool to write version {version} into Secret `{name}`; set `writeSecret: true` if none does"
        );
        self.has_locked_out_pods |=
            is_old_login_dead && self.users().pods.iter().any(PodSummary::has_started);
        let is_late = self
            .status
            .not_ready_since()
            .is_some_and(|since| since + DEFAULT_PROGRESS_DEADLINE <= Timestamp::now());
        if is_late || self.has_locked_out_pods {
            RolloutState::Failed(message)
        } else {
            RolloutState::Progressing(message)
        }
    }

    async fn advance(
        &mut self,
        bound: &BoundCredential,
        rollout: &mut SecretRollout,
    ) -> Result<RolloutState, ReconcileError> {
        if self.status.is_secret_unchanged() {
            // Once the old login has ended, the health of the workloads says nothing about the credential.
            if !bound.may_keep_old_login || self.memory.session.has_pending_events() {
                return Ok(RolloutState::Complete);
            }
            return Ok(rollout.health(&self.users(), self.memory.session.has_withdrawn()));
        }
        let users = self.users();
        rollout.contested = self.memory.restarts.contested(rollout, &users);
        let plan = rollout.plan(&users);
        if !self.memory.writes.is_on_probation() {
            self.restarter(rollout).run(&plan, &mut self.memory.restarts).await?;
        }
        // Completion lets the old login be retired, so it is confirmed with the API server unless nothing depends on it.
        if plan.state != RolloutState::Complete
            || users.pods.is_empty() && !self.memory.session.has_pending_events()
        {
            return Ok(plan.state);
        }
        let (namespace, secret) = (self.binding.namespace_name(), self.binding.secret_name());
        let users = self.index.confirmed_users_of(&self.context.kube, namespace, secret).await?;
        Ok(rollout.plan(&users.of_keys(&self.status.keys)).state)
    }

    /// Fails while a key that no binding writes holds the password, because its readers would lose their login.
    pub(super) fn check_unbound_keys(
        &mut self,
        value: &CredentialValue,
        secret: &BoundSecret<'_>,
    ) -> Result<(), ReconcileError> {
        if secret.is_external {
            self.status.unbound_keys.clear();
            return Ok(());
        }
        let bindings = || self.siblings.iter().map(AsRef::as_ref).chain([self.binding]);
        let is_bound = |key: &String| {
            bindings()
                .map(|binding| &binding.spec.keys)
                .any(|keys| keys.contains_key(key) || keys.is_empty() && value.field(key).is_ok())
        };
        let is_distinctive = value.field("password").is_ok_and(|text| text.len() >= MIN_DISTINCTIVE_BYTES);
        // During a rotation the previous password cannot be read, so the status remembers which keys have it.
        let had_password =
            |key| self.memory.session.has_pending_events() && self.status.unbound_keys.contains(key);
        let unbound = secret.existing.data.iter().flatten().filter(|(key, bytes)| {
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
    pub(super) async fn set_job(
        &mut self,
        bound: &BoundCredential,
        job: Option<(&str, u32)>,
    ) -> Result<(), revolve_client::Error> {
        let consumer = &bound.consumer.name;
        let wanted = job.map(|(name, version)| (shorten_name(&format!("{name}.{consumer}")), version));
        self.status.awaited_job = None;
        match self.memory.session.sync_job(self.context, bound, wanted).await {
            Ok(()) => self.status.awaited_job = job.map(|(name, _)| name.to_owned()),
            // For example, a rotation is already changing the only password. That is no failure of the rollout.
            Err(revolve_client::Error::Refused(refusal)) => {
                tracing::warn!(consumer, "failed to register a job: {refusal}")
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn rollout(
        &self,
        value: &CredentialValue,
        secret: SecretRevision,
    ) -> Result<SecretRollout, ReconcileError> {
        Ok(SecretRollout {
            annotation: self.binding.rollout_annotation(),
            version: value.version,
            ring: value.ring(),
            secret,
            was_right_until: None,
            min_ready: self.binding.min_ready()?,
            reload_grace: self.binding.reload_grace()?,
            is_old_login_dead: false,
            contested: [].into(),
            now: self.context.clock.now(),
        })
    }

    pub(super) fn restarter<'r>(&self, rollout: &'r SecretRollout) -> Restarter<'r>
    where
        'a: 'r,
    {
        Restarter { kube: &self.context.kube, namespace: self.binding.namespace_name(), rollout }
    }

    pub(super) fn secrets(&self) -> Api<Secret> {
        Api::namespaced(self.context.kube.clone(), self.binding.namespace_name())
    }

    pub(super) fn other_field_managers(&self) -> Vec<String> {
        self.siblings.iter().map(|sibling| sibling.field_manager()).collect()
    }

    pub(super) fn all_users(&self) -> SecretUsers {
        self.index.users_of(self.binding.namespace_name(), self.binding.secret_name())
    }

    /// The users of the bound keys.
    pub(super) fn users(&self) -> SecretUsers {
        let keys = Vec::from_iter(self.binding.spec.keys.keys().chain(&self.status.keys).cloned());
        self.all_users().of_keys(&keys)
    }
}

/// Returns the name and version of the job that Revolve must wait for. With an overlap, that is a Job with the previous
/// version. Without one, the next rotation must not begin while a Job has the current version.
fn job_to_protect<'a>(
    bound: &BoundCredential,
    rollout: &SecretRollout,
    users: &'a SecretUsers,
) -> Option<(&'a str, u32)> {
    let version = if bound.has_overlap() { bound.previous_version()? } else { rollout.version };
    let has_version = |pod: &&PodSummary| {
        let is_old = rollout.value_in(pod, users.workloads.get(&pod.workload)) == PodValue::Old;
        is_old == bound.has_overlap()
    };
    let running = users.pods.iter().filter(|pod| pod.is_job && pod.has_started());
    let oldest = running.filter(has_version).min_by_key(|pod| pod.scheduled)?;
    Some((&oldest.workload.name, version))
}
