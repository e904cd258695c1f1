//! Manual rotation steps: a person changes the target and confirms it.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    level::Level,
    name::RotationId,
    outcome::{CommandEffect, CommandOutcome},
    process::{
        attempt::{Job, Step, StepOutcome},
        rotation::Rotation,
    },
    refusal::Code,
    sealed::Ciphertext,
    time::{Span, Time},
};

/// Confirms that a person has performed the step that a rotation waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmStep {
    pub id: RotationId,
    /// Evidence of the change, such as a ticket.
    pub evidence: String,
    /// The new value's identifier at the target, if a value was created.
    pub principal: String,
    /// The new value, if one was created.
    pub sealed: Option<Ciphertext>,
}

impl Apply for ConfirmStep {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("rotation/{}", self.id)
    }

    fn detail(&self) -> String {
        self.evidence.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_rotation(self.id)
    }

    /// One confirmation covers all steps up to the next manual change: installing includes verifying, and retiring
    /// includes checking that the login is refused.
    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        check::required_text("evidence", &self.evidence, Code::TextRequired)?;
        let rotation = state.open_rotation(self.id)?;
        let job = Job::Rotation(self.id);
        let Some(step) = state.pending_manual_step(job) else {
            let (id, stage) = (self.id, rotation.stage.as_str());
            let message =
                format!("{id} is in `{stage}` and waits for no person: see `revolve rotation get {id}`");
            return refuse(Code::InvalidRequest, message);
        };
        if !step.is_check_only() {
            state.check_restore_confirmed(step.as_str())?;
        }
        state.check_data_key_usable(self.sealed.as_ref())?;
        let note = format!("{} says so: {}", actor.principal, self.evidence);
        let mut outcome = match (step, &self.sealed) {
            (Step::Install, Some(sealed)) => {
                check::required_text("principal", &self.principal, Code::TextRequired)?;
                StepOutcome::Issued {
                    principal: self.principal.clone(),
                    sealed: sealed.clone(),
                    expires: None,
                    deleted_keys: Vec::new(),
                }
            }
            (Step::Install, None) => {
                return refuse(
                    Code::InvalidRequest,
                    format!("{} waits for the new value itself: hand it over with `--secret-file`", self.id),
                );
            }
            (_, Some(_)) => {
                return refuse(
                    Code::InvalidRequest,
                    format!("{} waits for the end of an old value, and takes no new one", self.id),
                );
            }
            (_, None) => StepOutcome::Done { note: note.clone() },
        };
        loop {
            state.finish_rotation_step(self.id, &outcome)?;
            if matches!(outcome, StepOutcome::Issued { .. })
                && let Some((credential, version)) =
                    state.rotations().get(&self.id).and_then(|it| Some((it.credential.clone(), it.to?)))
            {
                state.record_supplier(&credential, version, actor);
            }
            match state.pending_manual_step(job) {
                Some(Step::Verify | Step::Sever | Step::ProveRefused) => {
                    outcome = StepOutcome::Done { note: note.clone() };
                }
                Some(_) | None => return Ok(CommandEffect::Changed),
            }
        }
    }
}

impl State {
    /// The step that a person must perform before the job can continue.
    #[must_use]
    pub fn pending_manual_step(&self, job: Job) -> Option<Step> {
        let step = self.job_process(job)?.step()?;
        let is_manual = self.target_of_job(job).is_some_and(|target| target.is_manual());
        let is_automatic = || {
            matches!(step, Step::Prepare | Step::Publish)
                || (step == Step::Retire && self.awaits_store_check(job))
        };
        (is_manual && !is_automatic()).then_some(step)
    }

    /// What a person must do in a manual step, and the name of the target's parameter for that step.
    #[must_use]
    pub fn manual_instruction(&self, rotation: &Rotation, step: Step) -> (&'static str, String) {
        // `Prepare` and `Publish` are never manual.
        let (param, default_text) = match step {
            Step::Install => ("install", "create a new value"),
            Step::Rollback => ("rollback", "check that the old value works, and disable the new one"),
            Step::Prepare
            | Step::Probe
            | Step::Verify
            | Step::Publish
            | Step::Retire
            | Step::Sever
            | Step::ProveRefused
            | Step::Remove
            | Step::Watch => ("retire", "disable the old value, and check that it is refused"),
        };
        let target = self.target_of_job(Job::Rotation(rotation.id));
        let text = target.and_then(|target| target.params.get(param)).map_or(default_text, String::as_str);
        // While an abort moves applications back, the usual texts would name a value that is in use.
        let text = if step == Step::Rollback && rotation.reverting.is_some() {
            "check that the old value works, and do not disable the new one yet".to_owned()
        } else if rotation.is_reverted()
            && let (Some(aborted), Some(kept)) = (rotation.from, rotation.to)
        {
            format!(
                "keep version {kept}, which is in use again; disable the aborted version {aborted}, and check \
                 that it is refused"
            )
        } else if !matches!(step, Step::Install | Step::Rollback)
            && rotation.published_revision.is_some()
            && let Some(gate) = self.required_consumers_of(rotation).find(|consumer| consumer.settings.gate)
        {
            let name = &gate.name;
            format!(
                "check that requests through gate `{name}` succeed, as it may not have tested the new key; then {text}"
            )
        } else if step == Step::Retire && self.may_delay_retirement(rotation) {
            format!("check that the new value still works, because Revolve cannot test it; then {text}")
        } else {
            text.to_owned()
        };
        (param, text)
    }

    fn awaits_store_check(&self, job: Job) -> bool {
        let Job::Rotation(id) = job else { return false };
        self.rotations()
            .get(&id)
            .is_some_and(|it| !it.readers.are_stores_confirmed && self.must_confirm_stores(it))
    }

    /// The deadline of the manual step, if the target sets one.
    #[must_use]
    pub fn manual_step_deadline(&self, rotation: &Rotation) -> Option<Time> {
        let days = self.target_of_job(Job::Rotation(rotation.id))?.params.get("days")?;
        Some(rotation.stage_entered_at().plus(Span::days(days.parse().ok()?)))
    }
}
