//! Reports whether a binding can deliver a new value, so that a broken one is a finding and holds up a rotation
//! without an overlap. During an overlap, a binding also withdraws an acknowledgement that no longer holds.

use super::{
    consumer::{
        BoundCredential, CREDENTIAL_NOT_FOUND, NO_VALID_VERSION, PodImpact, find_consumer, remove_consumer,
    },
    reconcile::BindingPass,
    rollout::{RolloutState, SecretRollout, obstacles},
    secret::{BoundSecret, SECRET_NOT_WRITABLE},
};
use crate::error::ReconcileError;

/// After this many failed passes, an outage of Kubernetes or of an admission webhook counts as a problem.
const MAX_SILENT_FAILURES: u32 = 5;

impl BindingPass<'_> {
    /// Makes a dry run of the next rotation's write and restarts. Workloads are checked only when a rotation is about
    /// to replace the only password, because at other times a paused workload or a pod without a controller is normal.
    pub(super) async fn check_next_delivery(
        &mut self,
        bound: &BoundCredential,
        secret: &BoundSecret<'_>,
        rollout: &SecretRollout,
        digest: &str,
    ) -> Result<(), ReconcileError> {
        self.has_tried_delivery = true;
        let previous = self.memory.status.as_ref().or(self.binding.status.as_ref());
        let is_spec_new = previous.is_none_or(|it| {
            it.observed_generation != self.binding.metadata.generation || it.keys.is_empty()
        });
        let may_be_unwritable = secret.existing.immutable == Some(true)
            || previous.and_then(|it| it.ready()).is_some_and(|ready| ready.reason == SECRET_NOT_WRITABLE)
            || is_spec_new && !self.memory.writes.has_written(secret, digest);
        if may_be_unwritable || bound.is_about_to_change {
            secret.try_write(&self.secrets()).await?;
        }
        if !bound.is_about_to_change {
            return Ok(());
        }
        let users = self.users();
        self.restarter(rollout).try_restarts(&users).await?;
        let obstacle = secret.external_obstacle().or_else(|| obstacles(&users).into_iter().next());
        obstacle.map_or(Ok(()), |obstacle| Err(ReconcileError::blocked("RotationBlocked", obstacle)))
    }

    pub(super) async fn report_delivery(
        &mut self,
        bound: &BoundCredential,
        outcome: &Result<RolloutState, ReconcileError>,
    ) -> Result<(), ReconcileError> {
        self.review_acknowledgement(bound, outcome).await?;
        if let Some(job) = self.job_of_late_binding(bound) {
            self.set_job(bound, Some(job)).await?;
        }
        let problem = match outcome {
            Ok(RolloutState::Failed(message)) => Some(message.clone()),
            Ok(RolloutState::Progressing(message))
                if bound.is_about_to_change && !self.has_tried_delivery =>
            {
                Some(message.clone())
            }
            Ok(_) => None,
            // The value is revoked or on hold, and a reported problem must not delay its replacement.
            Err(error) if error.reason() == NO_VALID_VERSION => None,
            Err(error @ ReconcileError::Kubernetes(_)) if self.memory.failures >= MAX_SILENT_FAILURES => {
                Some(error.to_string())
            }
            // Nothing is known, and a rotation waits for as long as there is no report.
            Err(error) if error.is_transient() => return Ok(()),
            Err(error) => Some(error.to_string()),
        };
        let problem = problem.map(|text| format!("in namespace `{}`, {text}", self.binding.namespace_name()));
        let impact = if self.has_locked_out_pods {
            PodImpact::LockedOut
        } else if self.status.failed_workloads.is_empty() {
            PodImpact::None
        } else {
            PodImpact::FailingWithNewValue
        };
        let session = &mut self.memory.session;
        if let Some(problem) = &problem {
            session.report_failure(problem.clone()).await?;
        }
        // An overlap ends only after a report that follows a review of the acknowledgement.
        let may_end_overlap = bound.has_overlap() && !bound.credential.rotation.is_empty();
        if bound.is_about_to_change || may_end_overlap {
            session.forget_report();
        }
        let is_recorded =
            session.report_delivery(self.context, &bound.consumer, problem.as_deref(), impact).await?;
        // Below feature level 5, only a job can delay the rotation.
        if !is_recorded && problem.is_some() && outcome.is_err() && !bound.has_overlap() {
            let job = ("binding-not-ready", bound.credential.current_version);
            let has_pods = !self.users().pods.is_empty();
            self.set_job(bound, if has_pods { Some(job) } else { None }).await?;
        }
        Ok(())
    }

    /// A rotation does not wait for a consumer that was declared during its overlap, because that starts with the new
    /// version. A binding's pods may still have the old one, as in a restored namespace, so a job keeps that working.
    pub(super) fn job_of_late_binding(&self, bound: &BoundCredential) -> Option<(&'static str, u32)> {
        let consumer = &bound.consumer;
        let has_had_no_event = (consumer.last_answer_ms == 0
            || consumer.enforced_up_to <= consumer.since_revision)
            && !self.memory.session.has_pending_events();
        let needs_old_login = has_had_no_event && bound.may_keep_old_login && !self.has_switched;
        if needs_old_login { Some(("rollout", bound.previous_version()?)) } else { None }
    }

    /// An acknowledgement holds only while each pass would give it again.
    async fn review_acknowledgement(
        &mut self,
        bound: &BoundCredential,
        outcome: &Result<RolloutState, ReconcileError>,
    ) -> Result<(), revolve_client::Error> {
        let session = &mut self.memory.session;
        if self.has_switched {
            return session.renew_acknowledgement(bound).await;
        }
        let has_acknowledged =
            self.status.version == Some(bound.credential.current_version) && !session.has_pending_events();
        if !bound.may_keep_old_login || !has_acknowledged {
            return Ok(());
        }
        let cause = match outcome {
            Ok(RolloutState::Complete) => return Ok(()),
            Ok(
                RolloutState::WaitingForJob(text)
                | RolloutState::Progressing(text)
                | RolloutState::Failed(text),
            ) => text.clone(),
            Err(error) if error.reason() == NO_VALID_VERSION => return Ok(()),
            Err(error) if error.is_transient() && self.memory.failures < MAX_SILENT_FAILURES => return Ok(()),
            Err(error) => error.to_string(),
        };
        let detail = format!("in namespace `{}`, {cause}", self.binding.namespace_name());
        session.withdraw_acknowledgement(bound, &detail).await
    }

    /// When a namespace loses its access, its pods keep the last value. Rotations wait for them until an admin decides.
    pub(super) async fn report_lost_access(&mut self, error: &ReconcileError) -> Result<(), ReconcileError> {
        if ![CREDENTIAL_NOT_FOUND, "Forbidden"].contains(&error.reason()) || self.status.consumer.is_none() {
            return Ok(());
        }
        let Some(consumer) = find_consumer(self.context, self.binding).await? else {
            self.status.consumer = None;
            return Ok(());
        };
        let users = self.users();
        let Some(user) = users.pods_by_workload().into_keys().next() else {
            self.status.consumer = None;
            return Ok(remove_consumer(self.context, consumer.name).await?);
        };
        let problem = format!(
            "namespace `{}` has lost its access, and {user} keeps the last value; restore the \
             NamespaceAccess, or let that login end with `revolve consumer remove {}`",
            self.binding.namespace_name(),
            consumer.name
        );
        self.memory.session.report_delivery(self.context, &consumer, Some(&problem), PodImpact::None).await?;
        Ok(())
    }
}
