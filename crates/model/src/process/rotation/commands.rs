//! Starts, advances and aborts rotations. [`crate::process::rotation::transition`] defines the legal transitions;
//! `outcomes.rs` handles the results of steps, and `effects.rs` applies them to the versions.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    evidence::SwitchEvidence,
    hooks::{self, CoreEvent},
    level::Level,
    name::{CredentialName, RotationId},
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    process::{
        attempt::{Job, StepProgress},
        rotation::{
            CompletedStages, DeliveryCheck, HistoryEntry, OverlapWatch, RetirementStatus, Rotation,
            RotationCause, RotationEvent, RotationOrder, RotationStage, transition,
        },
    },
    refusal::{Code, Refusal},
    resource::schedule::RotationPolicy,
    state::Timer,
    time::Span,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortRotation {
    pub id: RotationId,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryRotation {
    pub id: RotationId,
}

impl Apply for AbortRotation {
    fn object(&self) -> String {
        format!("rotation/{}", self.id)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_rotation(self.id)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let mut rotation = state.open_rotation(self.id)?;
        if state.is_rollback_stopped_by_rights(&rotation) {
            rotation.is_rollback_forced = true;
            rotation.progress.retry = rotation.progress.retry.reset();
            state.add_history_entry(&mut rotation, note!(RollbackForced, self.reason));
            state.write_rotation(rotation);
            return Ok(CommandEffect::Changed);
        }
        if rotation.is_aborting() {
            return Ok(CommandEffect::Unchanged);
        }
        let (next, completed) = state.plan_abort(&rotation)?;
        rotation.progress.cancel_attempt();
        rotation.completed_stages = completed;
        state.add_history_entry(&mut rotation, note!(AbortRequested, self.reason));
        state.enter_rotation_stage(rotation, next);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RetryRotation {
    fn object(&self) -> String {
        format!("rotation/{}", self.id)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_rotation(self.id)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let mut rotation = state.open_rotation(self.id)?;
        if rotation.deferred_until.is_some() {
            state.override_deferral(rotation);
            return Ok(CommandEffect::Changed);
        }
        if let Some(since) = rotation.delivery_wait_since() {
            state.force_despite_delivery_check(rotation, since);
            return Ok(CommandEffect::Changed);
        }
        // Another writer seems to keep changing the password, so a retry installs the candidate once more.
        let is_overwritten =
            state.was_installed_again(&rotation) && rotation.progress.retry.last_failure.is_some();
        let Ok((next, completed)) = transition(
            rotation.stage,
            if is_overwritten { RotationEvent::Overwritten } else { RotationEvent::RetryRequested },
            rotation.order,
            rotation.completed_stages,
        ) else {
            let message = format!("{} is in `{}`, not quarantined", self.id, rotation.stage.as_str());
            return refuse(Code::NotQuarantined, message);
        };
        if is_overwritten {
            rotation.progress.cancel_attempt();
        }
        rotation.progress.retry = rotation.progress.retry.reset();
        rotation.failed_retirements = 0;
        // If the restored candidate was discarded, the retry is a person's decision to go on without it.
        rotation.has_restored_candidate &= rotation.to.is_some();
        rotation.completed_stages = completed;
        state.add_history_entry(&mut rotation, note!(RetryRequested));
        state.enter_rotation_stage(rotation, next);
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Starts a rotation of a credential that has none in progress.
    pub(crate) fn start_rotation(
        &mut self,
        credential: &CredentialName,
        cause: RotationCause,
        order: RotationOrder,
        policy: RotationPolicy,
    ) -> RotationId {
        self.counters.rotations += 1;
        let id = RotationId(self.counters.rotations);
        let from = self.credentials().get(credential).and_then(|credential| credential.current);
        let retiring: Vec<u32> = from.into_iter().collect();
        let has_key_ring = self.is_key_ring(credential);
        let mut rotation = Rotation {
            id,
            credential: credential.clone(),
            cause,
            order,
            from,
            to: None,
            retiring,
            stage: RotationStage::Prepare,
            completed_stages: CompletedStages::none(has_key_ring),
            progress: StepProgress::default(),
            failed_retirements: 0,
            published_revision: None,
            drain_until: None,
            policy,
            started: self.now(),
            ended: None,
            history: Vec::new(),
            overlap_min: self.overlap_min_of(credential),
            held_until: None,
            is_acknowledged: false,
            used_by: String::new(),
            inherited: Vec::new(),
            job_wait_until: None,
            target_change: self.initial_target_change(credential),
            deferred_until: None,
            last_used: None,
            reverting: None,
            is_closing_gate_connections: false,
            ring: has_key_ring.then(Box::default),
            switch: None,
            foreign_keys: Vec::new(),
            delivery_check: DeliveryCheck::NotStarted,
            watch: OverlapWatch::default(),
            readers: super::ReaderGuard::default(),
            issued_at: None,
            follows_lost_value: false,
            has_restored_candidate: false,
            retire_again_at: None,
            has_unseen_clients: false,
            publishes_to: Vec::new(),
            is_rollback_forced: false,
            is_replacement_due: false,
            is_started_by_restore: false,
        };
        // Without a current version, there is nothing to drain or retire.
        if rotation.retiring.is_empty() && order == RotationOrder::OverlapFirst {
            for stage in [
                RotationStage::Drain,
                RotationStage::Retire,
                RotationStage::Sever,
                RotationStage::ProveRefused,
            ] {
                rotation.completed_stages = rotation.completed_stages.with(stage);
            }
        }
        rotation.stage = order.next_stage(rotation.completed_stages);
        self.await_late_requests(&mut rotation);
        self.set_open_rotation(credential, Some(id));
        self.write_rotation(rotation);
        self.update_job_wait(id);
        id
    }

    /// Moves a rotation into `stage` and applies the effects of entering it.
    pub(crate) fn enter_rotation_stage(&mut self, mut rotation: Rotation, stage: RotationStage) {
        let stage = if stage == RotationStage::Install {
            hooks::stage_instead_of_install(self, &mut rotation)
        } else {
            stage
        };
        let has_more_to_retire =
            stage == RotationStage::Settled && self.queue_remaining_versions(&mut rotation);
        rotation.stage = if has_more_to_retire { RotationStage::Drain } else { stage };
        (rotation.job_wait_until, rotation.deferred_until) = (None, None);
        if rotation.stage == RotationStage::Rollback && self.needs_reverse_overlap(&rotation) {
            rotation.reverting.get_or_insert_default();
        }
        if rotation.stage == RotationStage::Settled && rotation.is_reverted() {
            rotation.finish_reverse_overlap();
        }
        let (id, stage, credential) = (rotation.id, rotation.stage, rotation.credential.clone());
        rotation.reset_ring_wait(self.now());
        rotation.readers.are_stores_confirmed = false;
        if stage != RotationStage::Retire && rotation.readers.retirement == RetirementStatus::NewVersionFaulty
        {
            rotation.readers.retirement = RetirementStatus::NoEffect;
        }
        // Each check of an acknowledged overlap enters `drain` again, which must not restart the overlap.
        let continues_overlap = stage == RotationStage::Drain && rotation.is_acknowledged;
        if !continues_overlap {
            let replica_search = std::mem::take(&mut rotation.watch).replica_search;
            // The end of the overlap is no reason to restart the replicas that still work.
            if stage == RotationStage::Quarantined {
                rotation.watch.replica_search = replica_search;
            }
        }
        if stage == RotationStage::Drain && !continues_overlap && rotation.ring.is_none() {
            let has_deadline = !self.has_served_certificate(&credential);
            rotation.drain_until = has_deadline.then(|| self.now().plus(rotation.policy.overlap_max));
            rotation.is_closing_gate_connections = false;
            rotation.held_until =
                (rotation.overlap_min > Span(0)).then(|| self.now().plus(rotation.overlap_min));
        }
        let owes_replacement = rotation.is_replacement_due;
        if stage.is_terminal() {
            rotation.ended = Some(self.now());
            self.detach_rotations(&credential, |open| open == id);
        }
        self.write_rotation(rotation);
        self.plan_early_run(&credential);
        self.recheck_rotation_waits(id);
        if stage.is_terminal() {
            self.prune_finished_rotations(&credential);
        }
        if stage == RotationStage::Settled || (stage == RotationStage::Aborted && owes_replacement) {
            hooks::announce(self, CoreEvent::NextRotationAllowed(&credential));
            self.reissue_if_outdated(&credential);
        }
        if stage == RotationStage::Aborted {
            self.advance_run_if_exposed(&credential);
        }
        self.check_issuer_wait(self.issuer_of(&credential));
    }

    /// Whether an abort would be accepted now, and is not under way already.
    pub(crate) fn can_abort(&self, rotation: &Rotation) -> bool {
        !rotation.is_aborting() && self.plan_abort(rotation).is_ok()
    }

    /// The stage that an abort leads to, with the completed stages.
    fn plan_abort(&self, rotation: &Rotation) -> Result<(RotationStage, CompletedStages), Refusal> {
        let (stage, completed) = if self.has_kept_old_version(rotation) {
            if rotation.progress.attempt.is_some() {
                let message = format!(
                    "{} cannot go back while an attempt to retire the old version is running: try again in a moment",
                    rotation.id
                );
                return refuse(Code::PastAbort, message);
            }
            (RotationStage::Drain, rotation.completed_stages.without(RotationStage::Drain))
        } else {
            (rotation.stage, rotation.completed_stages)
        };
        let Ok((next, completed)) =
            transition(stage, RotationEvent::AbortRequested, rotation.order, completed)
        else {
            let reason = self.past_abort_suffix(rotation);
            let message =
                format!("{} is in `{}` and cannot go back{reason}", rotation.id, rotation.stage.as_str());
            return refuse(Code::PastAbort, message);
        };
        if self.may_sign_with_candidate(rotation) && self.version_in_use(rotation).is_none() {
            let message =
                format!("the new key of {} may be in use, and there is no key to go back to", rotation.id);
            return refuse(Code::PastAbort, message);
        }
        if let Some(reason) = self.why_no_return(rotation) {
            return refuse(Code::PastAbort, format!("{} cannot go back: {reason}", rotation.id));
        }
        Ok((next, completed))
    }

    /// Says why it is too late for an abort. It is empty below feature level 5, so that old audit logs replay unchanged.
    fn past_abort_suffix(&self, rotation: &Rotation) -> &'static str {
        if self.level() < Level::FIFTH {
            return "";
        }
        match rotation.order {
            RotationOrder::RevokeFirst if self.has_yet_to_end_previous_version(rotation) => {
                ": it has to end the previous rotation's old version first. To end that now, revoke it"
            }
            RotationOrder::OverlapFirst => ": the old version is already being retired",
            RotationOrder::RevokeFirst | RotationOrder::RevokeOnly => ": it began by ending a version",
        }
    }

    /// Whether the rotation has taken over an overlap, whose old version still works.
    fn has_yet_to_end_previous_version(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        rotation.retiring.iter().any(|number| self.is_live(&rotation.credential, *number))
    }

    /// When a repair finishes, queues the other versions that are still live for an ordinary drain and retirement.
    /// Returns whether there are any.
    fn queue_remaining_versions(&self, rotation: &mut Rotation) -> bool {
        let Some(to) = rotation.to else { return false };
        let live_versions: Vec<u32> = self
            .versions_of(&rotation.credential)
            .filter(|version| version.state.is_live() && version.number != to)
            .map(|version| version.number)
            .collect();
        if live_versions.is_empty() {
            return false;
        }
        rotation.order = RotationOrder::OverlapFirst;
        rotation.retiring = live_versions;
        rotation.failed_retirements = 0;
        for stage in
            [RotationStage::Drain, RotationStage::Retire, RotationStage::Sever, RotationStage::ProveRefused]
        {
            rotation.completed_stages = rotation.completed_stages.without(stage);
        }
        true
    }

    /// Removes the finished rotations of a credential beyond the newest [`caps::MAX_ENDED_ROTATIONS`].
    pub(crate) fn prune_finished_rotations(&mut self, credential: &CredentialName) {
        let old: Vec<RotationId> =
            self.index.ended_rotations_of(credential).skip(caps::MAX_ENDED_ROTATIONS).collect();
        for id in old {
            self.rotation.rotations.remove(&id);
            self.index.remove_ended_rotation(credential, id);
        }
    }

    pub(crate) fn add_history_entry(&self, rotation: &mut Rotation, note: Note) {
        if rotation.history.len() >= caps::MAX_ROTATION_HISTORY {
            let dropped = rotation.history.remove(0);
            if self.level() >= Level::SIXTH && dropped.is_store_write() {
                rotation.readers.dropped_write_at = Some(dropped.at);
            }
        }
        let note = note.bounded_for(self.level());
        rotation.history.push(HistoryEntry {
            at: self.now(),
            stage: rotation.stage,
            note,
            is_still_live: false,
        });
    }

    pub(crate) fn write_rotation(&mut self, rotation: Rotation) {
        let timer = Timer::Job(Job::Rotation(rotation.id));
        if rotation.stage.is_terminal() {
            self.index.add_ended_rotation(&rotation);
        }
        self.write_with_timer(timer, |state| state.rotation.rotations.put(rotation.id, rotation));
    }

    pub(in crate::process) fn open_rotation(&self, id: RotationId) -> Result<Rotation, Refusal> {
        match self.rotations().get(&id) {
            None => unknown_rotation(id),
            Some(rotation) if rotation.stage.is_terminal() => {
                refuse(Code::RotationEnded, format!("{id} has ended as `{}`", rotation.stage.as_str()))
            }
            Some(rotation) => Ok(rotation.clone()),
        }
    }

    pub(in crate::process) fn update_rotation_progress(
        &mut self,
        id: RotationId,
        change: impl FnOnce(&mut StepProgress),
    ) {
        self.rotation.rotations.update(&id, |rotation| change(&mut rotation.progress));
    }

    pub(crate) fn update_switch_evidence(
        &mut self,
        id: RotationId,
        change: impl FnOnce(&mut SwitchEvidence),
    ) {
        self.rotation.rotations.update(&id, |rotation| change(rotation.switch.get_or_insert_default()));
    }

    /// Writes a row during a restore, which rebuilds the timers and indexes afterwards.
    pub(crate) fn write_restored_rotation(&mut self, rotation: Rotation) {
        self.rotation.rotations.put(rotation.id, rotation);
    }

    pub(crate) fn prune_rotation(&mut self, id: RotationId) -> Option<Rotation> {
        let rotation = self.rotation.rotations.remove(&id)?;
        self.index.remove_ended_rotation(&rotation.credential, id);
        Some(rotation)
    }
}

pub(crate) fn unknown_rotation<T>(id: RotationId) -> Result<T, Refusal> {
    refuse(Code::UnknownRotation, format!("there is no rotation {id}"))
}
