//! Performs steps at real targets and stores, and creates the first data key and token.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use model::{
    State, WorkItem,
    audit::AuditRecord,
    command::{AddDataKey, Command, IssueToken, RecordNotificationDelivery, SetZones},
    evidence::KeyRights,
    features::{
        leaks::fingerprint::FingerprintedValue,
        usage::{ObservedUsage, UsageMeasurement},
    },
    level::Level,
    name::CredentialName,
    process::{
        attempt::{Liveness, StepOutcome, UnfinishedStep},
        grant::Grant,
    },
    resource::{
        credential::KeyTimes,
        notification::{FindingChanges, Notification},
        target::Target,
    },
    sealed::{Ciphertext, SecretLocation},
    time::Time,
};
use node::{
    auth::bootstrap_token::BootstrapToken,
    keys::Keyring,
    notification::send_audit_records,
    task::{self, TaskError},
};
use provider_sdk::Fault;
use workers::{
    StepTools,
    steps::{RepairMode, StoreCheckReport},
};

use crate::{StepExecutor, former_servers, notifications::delivery, runtime, time_zones::NewestTimeZones};

/// The reason in the audit log.
const FIRST_DATA_KEY_REASON: &str = "the cluster is formed";
/// How long the removal of a login waits for its measurement. The target already refuses the login at that point.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for one batch of audit records, which may take several requests.
const AUDIT_BATCH_TIMEOUT: Duration = Duration::from_secs(60);

pub struct NodeExecutor {
    pub keys: Arc<Keyring>,
    pub tools: Arc<dyn StepTools>,
    pub bootstrap_token: Option<BootstrapToken>,
    pub zones: NewestTimeZones,
}

impl StepExecutor for NodeExecutor {
    fn bootstrap_commands(&self, state: &State) -> Vec<Command> {
        let mut commands = Vec::new();
        if state.active_data_key().is_none() {
            commands.extend(self.new_data_key(state, FIRST_DATA_KEY_REASON.to_owned()).map(Command::from));
        } else if state.level() >= Level::FOURTH && state.fingerprint_key().is_none() {
            match self.keys.new_fingerprint_key(state) {
                Ok(command) => commands.push(command.into()),
                Err(error) => tracing::error!(%error, "failed to create the fingerprint key"),
            }
        }
        if state.tokens().is_empty() {
            commands.extend(self.bootstrap_token.as_ref().map(first_token_command));
        }
        commands
    }

    fn newer_time_zones(&self, state: &State) -> Option<SetZones> {
        self.zones.missing_rules(state)
    }

    fn max_concurrent_steps(&self, target: &Target) -> usize {
        provider_sdk::target::find_target_kind(&target.provider)
            .map_or(1, |kind| kind.max_concurrent_steps(target))
    }

    fn ends_many_at_once(&self, target: &Target) -> bool {
        self.tools.key_rules(target).ends_many_at_once
    }

    fn end_together<'a>(
        &'a self,
        state: &'a State,
        steps: &'a [(WorkItem, u64)],
        timeout: Duration,
    ) -> BoxFuture<'a, Vec<StepOutcome>> {
        Box::pin(async move {
            // A step that is left out gets an attempt of its own, which reports why its task cannot be built.
            let mut outcomes = vec![StepOutcome::Unfinished(UnfinishedStep::LeftOut); steps.len()];
            let tasks = steps.iter().enumerate().filter_map(|(index, (work, _))| {
                if former_servers::is_only_for_former_servers(state, work) {
                    return None;
                }
                Some((index, task::build_task(state, &*self.keys, work).ok()?))
            });
            let (indexes, tasks): (Vec<usize>, Vec<_>) = tasks.unzip();
            tracing::debug!(logins = tasks.len(), "ending logins together");
            let ended = workers::steps::end_together(tasks, Arc::clone(&self.tools), timeout).await;
            indexes.into_iter().zip(ended).for_each(|(index, outcome)| outcomes[index] = outcome);
            outcomes
        })
    }

    fn new_data_key(&self, state: &State, reason: String) -> Option<AddDataKey> {
        let command = self.keys.new_data_key(state, reason);
        command.inspect_err(|error| tracing::error!(%error, "failed to create a data key")).ok()
    }

    fn reseal(&self, state: &State, place: &SecretLocation, sealed: &Ciphertext) -> Option<Ciphertext> {
        let resealed = self.keys.reseal(state, place, sealed);
        // On failure the value stays sealed under its old key, which is therefore not destroyed.
        resealed.inspect_err(|error| tracing::error!(%place, %error, "cannot reseal a secret")).ok()
    }

    fn fingerprint(
        &self,
        state: &State,
        location: &SecretLocation,
        sealed: &Ciphertext,
    ) -> Option<FingerprintedValue> {
        let value = self.keys.fingerprint_stored(state, location, sealed);
        value.inspect_err(|error| tracing::error!(%location, %error, "cannot fingerprint a secret")).ok()?
    }

    fn probe_login<'a>(
        &'a self,
        state: &'a State,
        credential: &'a CredentialName,
        version: u32,
        timeout: Duration,
    ) -> BoxFuture<'a, (Liveness, String)> {
        Box::pin(async move {
            match task::build_login_probe(state, &*self.keys, credential, version) {
                Ok(probe_request) => {
                    workers::try_login(probe_request, Arc::clone(&self.tools), timeout).await
                }
                Err(error) => (Liveness::Unknown, error.to_string_with_causes()),
            }
        })
    }

    fn read_key_times<'a>(
        &'a self,
        state: &'a State,
        credential: &'a CredentialName,
        version: u32,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<KeyTimes, Fault>> {
        Box::pin(async move {
            let Some(row) = state.credentials().get(credential) else { return Ok(KeyTimes::default()) };
            let request = task::build_login_probe(state, &*self.keys, credential, version)
                .map_err(|error| Fault::retryable(error.to_string_with_causes()))?;
            workers::steps::read_key_times(request, row.strategy.clone(), Arc::clone(&self.tools), timeout)
                .await
        })
    }

    fn read_rights<'a>(
        &'a self,
        state: &'a State,
        credential: &'a CredentialName,
        version: u32,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Option<KeyRights>, Fault>> {
        Box::pin(async move {
            let request = task::build_login_probe(state, &*self.keys, credential, version)
                .map_err(|error| Fault::retryable(error.to_string_with_causes()))?;
            workers::steps::read_rights(request, Arc::clone(&self.tools), timeout).await
        })
    }

    fn check_stores<'a>(
        &'a self,
        state: &'a State,
        credential: &'a CredentialName,
        now: Time,
        timeout: Duration,
    ) -> BoxFuture<'a, StoreCheckReport> {
        Box::pin(async move {
            let row = state.credentials().get(credential).filter(|stored| !stored.stores.is_empty());
            // A store may have the only copy of a key that a restore has lost.
            let row = row.filter(|stored| state.reason_to_withhold(stored).is_none());
            match row.map(|stored| task::build_publication_at(state, &*self.keys, stored, now)) {
                Some(Ok(publication)) => {
                    workers::check_stores(
                        publication,
                        Arc::clone(&self.tools),
                        timeout,
                        RepairMode::WhereSafe,
                    )
                    .await
                }
                Some(Err(error)) => {
                    tracing::info!(%credential, error = error.to_string_with_causes(), "failed to check the credential's stores");
                    StoreCheckReport::default()
                }
                None => StoreCheckReport::default(),
            }
        })
    }

    fn measure_lease<'a>(&'a self, state: &'a State, lease: &'a Grant) -> BoxFuture<'a, UsageMeasurement> {
        Box::pin(async move {
            let (user, tools) = (lease.principal.clone().unwrap_or_default(), Arc::clone(&self.tools));
            let measured = match task::build_check(state, &*self.keys, &lease.target, None) {
                Ok(check) => workers::steps::measure_usage(
                    check,
                    user,
                    state.gate_evidence(lease),
                    tools,
                    MEASURE_TIMEOUT,
                )
                .await
                .map_err(|fault| fault.message),
                Err(error) => Err(error.to_string_with_causes()),
            };
            measured.unwrap_or_else(|cause| {
                let usage =
                    ObservedUsage::unmeasured(format!("failed to read usage from the target: {cause}"));
                UsageMeasurement { usage, ..UsageMeasurement::default() }.truncated()
            })
        })
    }

    fn notify<'a>(
        &'a self,
        state: &'a State,
        notification: &'a Notification,
        changes: FindingChanges,
        now: Time,
    ) -> BoxFuture<'a, RecordNotificationDelivery> {
        Box::pin(delivery::deliver_changes(state, &*self.keys, notification, changes, now))
    }

    fn send_audit_records<'a>(
        &'a self,
        state: &'a State,
        stream: &'a Notification,
        records: Vec<AuditRecord>,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            send_audit_records(state, &*self.keys, stream, &records, AUDIT_BATCH_TIMEOUT).await.map(drop)
        })
    }

    fn perform_if_internal<'a>(
        &'a self,
        state: &'a State,
        work: &'a WorkItem,
    ) -> BoxFuture<'a, Option<StepOutcome>> {
        Box::pin(async move {
            // After a failure, the step is performed as usual, which reports it.
            let task = task::build_task(state, &*self.keys, work).ok()?;
            if !workers::steps::is_internal(&task, &*self.tools)
                || former_servers::is_only_for_former_servers(state, work)
            {
                return None;
            }
            Some(
                workers::perform_step(task, Arc::clone(&self.tools), runtime::to_duration(work.timeout))
                    .await,
            )
        })
    }

    fn perform<'a>(
        &'a self,
        state: &'a State,
        work: &'a WorkItem,
        fence: u64,
        timeout: Duration,
    ) -> BoxFuture<'a, StepOutcome> {
        Box::pin(async move {
            tracing::debug!(job = %work.job, step = work.step.as_str(), fence, "performing");
            self.perform_step(state, work, timeout).await.unwrap_or_else(|error| error.to_outcome())
        })
    }
}

impl NodeExecutor {
    async fn perform_step(
        &self,
        state: &State,
        work: &WorkItem,
        timeout: Duration,
    ) -> Result<StepOutcome, TaskError> {
        if former_servers::is_only_for_former_servers(state, work) {
            return Ok(StepOutcome::Done {
                note: "nothing is left to revoke at the current address".to_owned(),
            });
        }
        let started = tokio::time::Instant::now();
        let task = task::build_task(state, &*self.keys, work)?;
        let former_logins = former_servers::logins_to_invalidate(state, &*self.keys, work, &task)?;
        let outcome = task::perform_with_valid_access(state, &*self.keys, task, &self.tools, timeout).await?;
        let remaining = timeout.saturating_sub(started.elapsed());
        Ok(former_servers::invalidate_logins(
            former_logins,
            outcome,
            work.job,
            state.keeps_evidence(),
            &self.tools,
            remaining,
        )
        .await)
    }
}

fn first_token_command(token: &BootstrapToken) -> Command {
    IssueToken::admin(token.name.clone(), token.name.to_string(), token.hash).into()
}
