//! Turns the outcome of a pass into the binding's conditions and Events.

use std::time::Duration;

use kube::{Api, Resource as _, ResourceExt as _, runtime::events::EventType};

use super::{
    consumer::{CREDENTIAL_NOT_FOUND, NO_VALID_VERSION},
    reconcile::BindingPass,
    rollout::{RolloutState, outage_warning},
    spec::{BindingPreview, CredentialBinding, DRY_RUN, WorkloadAction},
};
use crate::{
    error::ReconcileError,
    metrics::METRICS,
    status::{READY, StatusCondition, patch_status},
};

pub const MAX_LISTED_WORKLOADS: usize = 50;
/// A Credential that is applied together with its binding may become ready later than it.
const STARTUP_GRACE: Duration = Duration::from_secs(120);

/// What the conditions `Reconciling` and `Stalled` say. Flux and other users of kstatus know these names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    Done,
    Reconciling,
    Stalled,
}

impl BindingPass<'_> {
    pub(super) fn describe_rollout(
        &self,
        outcome: &Result<RolloutState, ReconcileError>,
    ) -> (StatusCondition, Progress) {
        let (secret, version) = (self.binding.secret_name(), self.status.version.unwrap_or_default());
        let job = self.status.awaited_job.as_ref();
        let note = job.map(|job| format!("; the next rotation waits for job `{job}`")).unwrap_or_default();
        let warning = self.describe_warning();
        let (reason, message, progress) = match outcome {
            Err(error) => return self.describe_error(error),
            Ok(RolloutState::Complete) if self.binding.is_deleted() => {
                let users = self.status.workloads.join(", ");
                let message =
                    format!("the binding is deleted once Secret `{secret}` is no longer used by {users}");
                ("InUse", message, Progress::Done)
            }
            Ok(RolloutState::Complete) => (
                "RolledOut",
                format!("Secret `{secret}` and every pod that uses it have version {version}{note}{warning}"),
                Progress::Done,
            ),
            Ok(RolloutState::WaitingForJob(message)) => {
                ("WaitingForJob", message.clone(), Progress::Reconciling)
            }
            Ok(RolloutState::Progressing(message)) => ("RollingOut", message.clone(), Progress::Reconciling),
            Ok(RolloutState::Failed(message)) => ("RolloutFailed", message.clone(), Progress::Stalled),
        };
        (StatusCondition::new(READY, progress == Progress::Done, reason, &message), progress)
    }

    /// An addition to the message of a binding that is ready.
    pub(super) fn describe_warning(&self) -> String {
        outage_warning(&self.users()).map(|text| format!("; warning: {text}")).unwrap_or_default()
    }

    pub(super) fn describe_error(&self, error: &ReconcileError) -> (StatusCondition, Progress) {
        let is_new = self
            .binding
            .creation_timestamp()
            .is_some_and(|it| self.context.clock.now() < it.0 + STARTUP_GRACE);
        let may_resolve = error.is_transient()
            || error.reason() == NO_VALID_VERSION
            || error.reason() == CREDENTIAL_NOT_FOUND && is_new && self.status.version.is_none();
        (
            StatusCondition::from_error(error),
            if may_resolve { Progress::Reconciling } else { Progress::Stalled },
        )
    }

    pub(super) fn list_workloads(&mut self) {
        let users = self.users();
        let groups = users.pods_by_workload();
        let more = groups.len().saturating_sub(MAX_LISTED_WORKLOADS);
        let names = groups.keys().take(MAX_LISTED_WORKLOADS).map(ToString::to_string);
        self.status.workloads = names.chain((more > 0).then(|| format!("and {more} more"))).collect();
    }

    pub(super) async fn update_status(
        &mut self,
        api: &Api<CredentialBinding>,
        (ready, progress): (StatusCondition, Progress),
    ) -> kube::Result<()> {
        let previous = self.memory.status.take().or_else(|| self.binding.status.clone()).unwrap_or_default();
        let generation = self.binding.metadata.generation;
        let is_ready = progress == Progress::Done;
        METRICS.set_binding(
            self.binding.namespace_name(),
            &self.binding.name_any(),
            is_ready,
            progress == Progress::Stalled,
        );
        let kstatus_conditions = [("Reconciling", Progress::Reconciling), ("Stalled", Progress::Stalled)]
            .map(|(kind, wanted)| {
                let message = if progress == wanted { ready.message.as_str() } else { "" };
                StatusCondition::new(kind, progress == wanted, &ready.reason, message)
            });
        let conditions = [ready.clone()].into_iter().chain(kstatus_conditions);
        self.status.conditions =
            conditions.map(|it| it.following(&previous.conditions, generation.unwrap_or_default())).collect();
        self.status.observed_generation = generation;
        self.memory.status = Some(self.status.clone());
        if self.status == previous && self.binding.status.as_ref() == Some(&previous) {
            return Ok(());
        }
        patch_status(api, &self.binding.name_any(), &self.status).await?;
        if ready.has_new_reason(&previous.conditions) || self.status.version != previous.version {
            let event_type =
                if progress == Progress::Stalled { EventType::Warning } else { EventType::Normal };
            self.context
                .publish_event(&self.binding.object_ref(&()), event_type, &ready.reason, &ready.message)
                .await;
        }
        Ok(())
    }
}

/// A dry run is ready if nothing stands in the way.
pub fn describe_preview(preview: &BindingPreview, warning: &str) -> (StatusCondition, Progress) {
    if let Some(first) = preview.obstacles.first() {
        let message = format!("{first} (1 of {} in `status.preview.obstacles`)", preview.obstacles.len());
        return (StatusCondition::new(READY, false, "DryRunBlocked", &message), Progress::Stalled);
    }
    let now = preview.workloads.iter().filter(|workload| workload.restarts_now).count();
    let later =
        preview.workloads.iter().filter(|workload| workload.at_rotation == WorkloadAction::Restart).count();
    let message = format!(
        "nothing was changed; keys to write: {}, workloads to restart now: {now}, and at each rotation: {later}; see `status.preview`{warning}",
        preview.written_keys.len()
    );
    (StatusCondition::new(READY, true, DRY_RUN, &message), Progress::Done)
}
