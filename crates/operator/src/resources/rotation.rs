//! Starts one rotation for each value of the annotation `revolve.dev/rotate`.

use api::v1;
use document::{check::IssueWeight, kind::Kind};
use kube::{ResourceExt as _, runtime::events::EventType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    reconcile::TrackedResource,
    report::ResourceStatus,
    retry::{RetryTimer, hash_inputs},
    snapshot::RevolveSnapshot,
};
use crate::{context::OperatorContext, error::ReconcileError};

const ROTATE_ANNOTATION: &str = "revolve.dev/rotate";

/// The last request made with the annotation `revolve.dev/rotate`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(super) struct RotationRequest {
    /// The value of the annotation
    value: String,
    /// The newest rotation before the request
    after: Option<String>,
    /// The rotation that fulfils the request, once it has started
    rotation: Option<String>,
}

impl TrackedResource {
    /// Starts the requested rotation, if there is one. After `deadline`, that is left to the next pass.
    pub async fn rotate(&mut self, context: &OperatorContext, snapshot: &RevolveSnapshot, deadline: Instant) {
        let Some(value) = self.pending_rotation() else {
            (self.rotation_error, self.rotate_retry) = (None, RetryTimer::default());
            return;
        };
        let Some(schedule) = snapshot.schedules.get(&self.name) else {
            let message = "the requested rotation needs a Schedule for this credential; declare one";
            self.rotation_error = Some(ReconcileError::blocked("ScheduleMissing", message));
            return;
        };
        let running = snapshot.credentials.get(&self.name).map(|credential| &credential.rotation);
        let inputs = hash_inputs((&value, running, snapshot.generation_sum));
        if Instant::now() <= deadline && self.rotate_retry.is_due(inputs, Instant::now()) {
            self.rotation_error = Box::pin(self.trigger_once(context, value, &schedule.name)).await.err();
            self.rotate_retry.record(inputs, self.rotation_error.as_ref(), Instant::now());
        }
    }

    /// Returns the annotation's value if no rotation has started for it, and the credential is this resource's to rotate.
    fn pending_rotation(&self) -> Option<String> {
        let value = self.object.annotations().get(ROTATE_ANNOTATION)?;
        let request = self.status.rotation_request.as_ref();
        let is_done = request.is_some_and(|request| request.value == *value && request.rotation.is_some());
        (self.kind == Kind::Credential && self.applied.is_some() && !is_done).then(|| value.clone())
    }

    /// Saves the request before it triggers the rotation. After a crash or a lost response, a newer rotation than the
    /// saved one shows that the trigger took effect.
    async fn trigger_once(
        &mut self,
        context: &OperatorContext,
        value: String,
        schedule: &str,
    ) -> Result<(), ReconcileError> {
        let filter =
            v1::ListRotationsRequest { credential: self.name.clone(), limit: 1, ..Default::default() };
        let newest = context.revolve().rotations(filter).await?.rotations.pop();
        if let Some(running) = newest.as_ref().filter(|it| self.may_have_requested_before(it)) {
            let (id, request) =
                (&running.id, RotationRequest { value, after: None, rotation: Some(running.id.clone()) });
            self.save_request(context, request).await?;
            let message = format!(
                "rotation `{id}` is older than this resource and still running, so no other was started"
            );
            context.publish_event(&self.reference(), EventType::Normal, "RotationRunning", &message).await;
            return Ok(());
        }
        let newest = newest.map(|rotation| rotation.id);
        let saved = self.status.rotation_request.clone().filter(|request| request.value == value);
        let request = saved.unwrap_or(RotationRequest { value, after: newest.clone(), rotation: None });
        self.save_request(context, request.clone()).await?;
        let rotation = match newest.filter(|newest| Some(newest) != request.after.as_ref()) {
            Some(started) => started,
            None => {
                // A rotation would use up its attempts on a database that is still starting.
                require_reachable(context, v1::ResourceKind::Credential, &self.name).await?;
                let trigger = v1::TriggerScheduleRequest { name: schedule.to_owned() };
                context.revolve().trigger_schedule(trigger).await?.rotation
            }
        };
        let message = format!("started rotation `{rotation}`");
        self.save_request(context, RotationRequest { rotation: Some(rotation), ..request }).await?;
        context.publish_event(&self.reference(), EventType::Normal, "RotationStarted", &message).await;
        Ok(())
    }

    /// A resource that is restored from a backup has its annotation, but has lost the status with the request. Another
    /// rotation would end the old login of the running one, which the restored pods still use.
    fn may_have_requested_before(&self, rotation: &v1::Rotation) -> bool {
        let created = self.object.creation_timestamp().map(|time| time.0.as_millisecond().unsigned_abs());
        self.status.rotation_request.is_none()
            && rotation.ended_ms == 0
            && Some(rotation.started_ms) < created
    }

    async fn save_request(
        &mut self,
        context: &OperatorContext,
        request: RotationRequest,
    ) -> kube::Result<()> {
        self.write_status(context, ResourceStatus { rotation_request: Some(request), ..self.status.clone() })
            .await
    }
}

/// Fails unless Revolve can connect to a target, or to the target of a credential.
pub(super) async fn require_reachable(
    context: &OperatorContext,
    kind: v1::ResourceKind,
    name: &str,
) -> Result<(), ReconcileError> {
    let issues = context
        .revolve()
        .check(v1::CheckRequest { kind: kind.into(), name: name.to_owned() })
        .await?
        .obstacles;
    match issues.iter().find(|issue| issue.weight == IssueWeight::Unanswered.as_str()) {
        Some(issue) => Err(ReconcileError::blocked(
            "TargetUnavailable",
            format!("waiting for the target: {}", issue.what),
        )),
        None => Ok(()),
    }
}
