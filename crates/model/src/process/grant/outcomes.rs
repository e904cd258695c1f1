//! Applies the outcome of a step at the target to its grant, and schedules the next attempt.

use crate::{
    State,
    apply::refuse,
    caps,
    feed::event::{EventKind, EventSubject, ReasonCode},
    level::Level,
    name::GrantId,
    note::Note,
    outcome::{CommandEffect, CommandOutcome},
    process::{
        attempt::{
            FailureClass, Liveness, ProbeResult, RetryState, StepOutcome, UnfinishedStep,
            commands::truncate_failure,
        },
        grant::{Grant, GrantEnd, GrantEvent, GrantStage},
    },
    refusal::{Code, Refusal},
    resource::schedule::RotationPolicy,
    time::Span,
};

fn check_principal_length(outcome: &StepOutcome) -> Result<(), Refusal> {
    if let StepOutcome::Prepared { principal, .. } | StepOutcome::Reserved { principal, .. } = outcome
        && !(1..=caps::USERNAME_BYTES).contains(&principal.len())
    {
        let message =
            format!("a user name of {} bytes is outside 1 to {}", principal.len(), caps::USERNAME_BYTES);
        return refuse(Code::OutcomeMismatch, message);
    }
    Ok(())
}

impl Grant {
    /// Returns to `retire` instead of the proof, if an earlier attempt could still take effect when the login was ended.
    fn repeat_early_ending(&mut self) {
        if self.stage == GrantStage::ProveRefused
            && let Some(at) = self.retire_again_at.take()
        {
            self.stage = GrantStage::Retire;
            self.progress.retry.not_before = at;
            self.compare_again();
        }
    }

    /// The login may make more changes, so the target has to be compared with the baseline again.
    fn compare_again(&mut self) {
        if let Some(history) = &mut self.history {
            history.compared_at = None;
        }
    }
}

impl State {
    pub(crate) fn finish_grant_step(&mut self, id: GrantId, outcome: &StepOutcome) -> CommandOutcome {
        let mut grant = self.known_grant(id)?.clone();
        if let StepOutcome::Unfinished(UnfinishedStep::Grant(observation)) = outcome {
            return self.record_grant_observation(grant, observation);
        }
        check_principal_length(outcome)?;
        let event = match outcome {
            StepOutcome::Failed { .. } if self.retries_every_failure(&grant) => {
                GrantEvent::Failed(FailureClass::Retryable)
            }
            StepOutcome::Prepared { .. }
            | StepOutcome::Reserved { .. }
            | StepOutcome::Issued { .. }
            | StepOutcome::Done { .. } => GrantEvent::Done,
            StepOutcome::Failed { failure, .. } => GrantEvent::Failed(failure.class),
            StepOutcome::Unknown { .. } => GrantEvent::Lost,
            // A working login does not prove that a renewal took effect, so repeat it.
            StepOutcome::Probed(ProbeResult { candidate: Liveness::Live, .. }) if grant.lease.is_some() => {
                GrantEvent::Probed(Liveness::Absent)
            }
            StepOutcome::Probed(probed) => GrantEvent::Probed(probed.candidate),
            StepOutcome::StillLive { .. } => GrantEvent::StillLive,
            StepOutcome::Observed { .. } | StepOutcome::InUse { .. } | StepOutcome::Unfinished(_) => {
                return refuse(Code::OutcomeMismatch, "a grant has one version alone".to_owned());
            }
        };
        let stage = grant.stage;
        self.transition_grant(&mut grant, event)?;
        if grant.lease.is_some() && grant.stage == GrantStage::AwaitingReview {
            self.transition_grant(&mut grant, GrantEvent::Reviewed)?;
        }
        let attempt = grant.progress.attempt.take();
        grant.progress.retry =
            self.grant_retry(&grant, stage, outcome).with_uncertain_until(attempt.as_ref(), outcome);
        if let StepOutcome::Prepared { principal, .. } | StepOutcome::Reserved { principal, .. } = outcome {
            grant.principal = Some(principal.clone());
        }
        grant.sealed = outcome.sealed().cloned().or(grant.sealed);
        if let (GrantStage::Active, Some(envelope)) = (grant.stage, &mut grant.envelope) {
            envelope.last_tested_at = self.now();
        }
        let begins_teardown = grant.stage == GrantStage::Retire && stage != GrantStage::Retire;
        if begins_teardown && let StepOutcome::Failed { failure, .. } = outcome {
            grant.ended = Some((GrantEnd::ActivationFailed, self.now()));
            self.add_grant_note(&mut grant, failure.message.clone());
        }
        if matches!(outcome, StepOutcome::StillLive { .. }) {
            self.add_still_live_note(&mut grant, outcome);
            grant.compare_again();
        }
        grant.repeat_early_ending();
        if let (GrantStage::Remove, StepOutcome::Done { note }) = (stage, outcome) {
            self.add_grant_note(&mut grant, Note::Text(note.clone()));
            if let Some(history) = &mut grant.history {
                history.baseline = None;
            }
        }
        if let (GrantStage::ProveRefused, StepOutcome::Done { .. }) = (stage, outcome) {
            self.mark_grant_refused(&mut grant);
        }
        self.write_grant(grant);
        Ok(CommandEffect::Changed)
    }

    /// A workload is using the login of a revealed lease, so a failed renewal must not end it. The lease still expires.
    fn retries_every_failure(&self, grant: &Grant) -> bool {
        self.level() >= Level::SIXTH && grant.lease.is_some() && grant.revealed.is_some()
    }

    /// Records the first report that an ended login still works. The note raises a finding.
    fn add_still_live_note(&self, grant: &mut Grant, outcome: &StepOutcome) {
        if self.level() < Level::FIFTH {
            return self.add_still_live_note_below_level_5(grant, outcome);
        }
        if grant.still_live_note().is_none() {
            self.add_grant_note(grant, outcome.note());
            // The list of notes may be full.
            grant.still_live = Some(outcome.note().bounded_for(self.level()));
        }
    }

    /// Erases the secret and notifies consumers, unless a revocation already did.
    fn mark_grant_refused(&mut self, grant: &mut Grant) {
        grant.refused_at = Some(self.now());
        grant.sealed = None;
        if grant.ended_revision.is_none() {
            let ack_within = RotationPolicy::default().ack_within;
            let subject = EventSubject::Grant(grant.id);
            let code = match grant.lease {
                Some(_) => ReasonCode::CessationOfOperation,
                None => ReasonCode::BreakGlassEnded,
            };
            grant.ended_revision = self.append_event(EventKind::GrantEnded, subject, code, None, ack_within);
        }
    }

    fn grant_retry(&self, grant: &Grant, previous_stage: GrantStage, outcome: &StepOutcome) -> RetryState {
        let (old, now) = (&grant.progress.retry, self.now());
        match outcome {
            StepOutcome::Failed { failure, retry_after } if grant.stage == previous_stage => {
                old.after_failure(&truncate_failure(failure), now, *retry_after)
            }
            StepOutcome::Failed { failure, .. } => {
                RetryState { last_failure: Some(truncate_failure(failure)), ..old.reset() }
            }
            StepOutcome::StillLive { retry_after, .. } => old.after_inconclusive(now, *retry_after),
            StepOutcome::Unknown { .. } if grant.stage != previous_stage => {
                old.after_inconclusive(now, Span(0))
            }
            StepOutcome::Unknown { .. } => old.after_inconclusive(now, old.lost_attempt_backoff()),
            StepOutcome::Probed(probed) => match probed.candidate {
                Liveness::Live => old.reset(),
                Liveness::Unknown => old.after_inconclusive(now, probed.retry_after),
                Liveness::Refused | Liveness::Absent => {
                    RetryState { not_before: now.plus(old.lost_attempt_backoff()), ..old.clone() }
                }
            },
            StepOutcome::Prepared { .. }
            | StepOutcome::Reserved { .. }
            | StepOutcome::Issued { .. }
            | StepOutcome::Done { .. }
            | StepOutcome::Observed { .. }
            | StepOutcome::InUse { .. }
            | StepOutcome::Unfinished(_) => old.reset(),
        }
    }
}
