//! Writes, ends and prunes grants. [`super::transition`] defines the legal transitions; this file applies their effects.

use crate::{
    State,
    apply::refuse,
    caps,
    feed::event::{CreateRevocation, EventKind, EventSubject, ReasonCode},
    hooks::{self, CoreEvent},
    level::Level,
    name::GrantId,
    note::Note,
    outcome::{CommandEffect, CommandOutcome},
    process::{
        attempt::{Job, StepProgress},
        grant::{Grant, GrantEnd, GrantEvent, GrantStage, transition},
    },
    refusal::{Code, Refusal},
    sealed::Ciphertext,
    state::Timer,
};

impl State {
    pub(crate) fn revoke_grant(
        &mut self,
        id: GrantId,
        actor: &str,
        command: &CreateRevocation,
    ) -> CommandOutcome {
        if command.code == ReasonCode::Hold {
            return refuse(Code::OutOfRange, "a grant is ended, not held");
        }
        let mut grant = self.known_grant(id)?.clone();
        if let Some(existing) = grant.revocation.and_then(|existing| self.revocations().get(&existing)) {
            return Ok(CommandEffect::Revoked { id: existing.id, revisions: existing.revisions.clone() });
        }
        if transition(grant.stage, GrantEvent::Ended).is_err() || grant.ended.is_some() {
            return refuse(Code::NothingToRevoke, format!("{id} is `{}`", grant.stage.as_str()));
        }
        let revocation = self.next_revocation_id();
        let subject = EventSubject::Grant(id);
        let revision = self.append_event(
            EventKind::GrantEnded,
            subject,
            command.code,
            Some(revocation),
            command.ack_within,
        );
        grant.ended_revision = revision;
        grant.revocation = Some(revocation);
        self.end_grant_early(grant, GrantEnd::Revoked)?;
        let revisions: Vec<u64> = revision.into_iter().collect();
        self.put_revocation(revocation, actor, command, revisions.clone());
        Ok(CommandEffect::Revoked { id: revocation, revisions })
    }

    /// Handles the end of a stage: starts a scheduled grant, or expires a grant or an undecided request and cancels any
    /// attempt in flight.
    pub(crate) fn expire_grant_stage(&mut self, id: GrantId) {
        let Some(grant) = self.grants().get(&id).cloned() else { return };
        if grant.stage == GrantStage::Scheduled {
            return hooks::announce(self, CoreEvent::GrantStartReached(Box::new(grant)));
        }
        let before = self.content_digest();
        let event = if grant.stage == GrantStage::Requested { GrantEvent::Lapsed } else { GrantEvent::Ended };
        let Ok(stage) = transition(grant.stage, event) else { return };
        let mut grant = Grant { stage, ..grant };
        if event == GrantEvent::Ended {
            let end = if grant.opened.is_some() { GrantEnd::Opened } else { GrantEnd::Expired };
            grant.ended = Some((end, self.now()));
        }
        self.write_ending_grant(grant);
        let (action, kind) =
            if id.is_lease() { ("lease.expire", "lease") } else { ("breakglass.expire", "grant") };
        self.audit_system_change(before, action, format!("{kind}/{id}"), format!("now `{}`", stage.as_str()));
    }

    /// Adds a note for the requester and the reviewer. Notes are stored from feature level 2 on.
    pub(crate) fn add_grant_note(&self, grant: &mut Grant, note: Note) {
        if self.level() < Level::SECOND {
            return;
        }
        if grant.notes.len() < caps::MAX_GRANT_NOTES {
            grant.notes.push(note.bounded_for(self.level()));
        }
    }

    pub(crate) fn end_grant_early(&mut self, mut grant: Grant, end: GrantEnd) -> CommandOutcome {
        if grant.ended.is_some() {
            let is_over = matches!(grant.stage, GrantStage::AwaitingReview | GrantStage::Reviewed);
            let status = if is_over && self.level() >= Level::SIXTH {
                "has already ended"
            } else {
                "is ending already"
            };
            return refuse(Code::WrongStage, format!("{} {status}", grant.id));
        }
        self.transition_grant(&mut grant, GrantEvent::Ended)?;
        grant.ended = Some((end, self.now()));
        self.write_ending_grant(grant);
        Ok(CommandEffect::Changed)
    }

    /// Cancels the attempt in flight, and lets the teardown begin as early as possible.
    fn write_ending_grant(&mut self, mut grant: Grant) {
        let (job, node) = (Job::Grant(grant.id), grant.progress.attempt.as_ref().map(|attempt| attempt.node));
        grant.progress.cancel_attempt();
        self.write_grant(grant);
        self.end_after_cancelling(job, node);
    }

    pub(crate) fn transition_grant(&self, grant: &mut Grant, event: GrantEvent) -> Result<(), Refusal> {
        match transition(grant.stage, event) {
            Ok(stage) => {
                grant.stage = stage;
                Ok(())
            }
            Err(_) => refuse(Code::WrongStage, self.describe_grant_stage(grant)),
        }
    }

    /// For refusals. From feature level 6 on, the steps at the target are not called by their internal names.
    pub(crate) fn describe_grant_stage(&self, grant: &Grant) -> String {
        if self.level() < Level::SIXTH || grant.stage.step().is_none() {
            format!("{} is `{}`", grant.id, grant.stage.as_str())
        } else if grant.ended.is_some() {
            format!("{} is ending", grant.id)
        } else {
            format!("{} is approved and waiting for its login", grant.id)
        }
    }

    pub(crate) fn known_grant(&self, id: GrantId) -> Result<&Grant, Refusal> {
        self.grants()
            .get(&id)
            .ok_or_else(|| Refusal::new(Code::UnknownGrant, format!("there is no grant {id}")))
    }

    pub(crate) fn write_grant(&mut self, grant: Grant) {
        let (id, ended) = (grant.id, grant.stage.is_terminal());
        self.write_with_timer(Timer::Job(Job::Grant(id)), |state| state.grant.grants.put(id, grant));
        if ended {
            self.prune_finished_grants(id.is_lease());
        }
    }

    /// Removes the oldest finished grants beyond [`caps::MAX_ENDED_GRANTS`]. Leases are counted separately.
    fn prune_finished_grants(&mut self, is_lease: bool) {
        let is_over = |grant: &&Grant| grant.id.is_lease() == is_lease && grant.stage.is_terminal();
        let ended: Vec<GrantId> = self.grants().values().filter(is_over).map(|grant| grant.id).collect();
        for oldest in ended.iter().take(ended.len().saturating_sub(caps::MAX_ENDED_GRANTS)) {
            hooks::announce(self, CoreEvent::GrantPruned(*oldest));
            self.grant.grants.remove(oldest);
        }
    }

    pub(in crate::process) fn update_grant_progress(
        &mut self,
        id: GrantId,
        change: impl FnOnce(&mut StepProgress),
    ) {
        self.grant.grants.update(&id, |grant| change(&mut grant.progress));
    }

    pub(crate) fn reseal_grant(&mut self, id: GrantId, resealed: &Ciphertext) -> Option<()> {
        self.grant.grants.update(&id, |grant| grant.sealed = Some(resealed.clone()))
    }

    /// Records when and from which clients a login was used, unless an earlier use is known.
    pub(crate) fn record_first_use(&mut self, id: GrantId, clients: String) {
        let now = self.now();
        self.grant.grants.update(&id, |grant| {
            grant.history_mut().first_use.get_or_insert((now, clients));
        });
    }

    /// Writes a row during a restore, which rebuilds the timers and indexes afterwards.
    pub(crate) fn write_restored_grant(&mut self, grant: Grant) {
        self.grant.grants.put(grant.id, grant);
    }

    pub(crate) fn forget_tested_places(&mut self, id: GrantId) {
        self.grant.tested_places.remove(&id);
    }
}
