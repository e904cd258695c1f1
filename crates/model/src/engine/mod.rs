//! Applies each command with everything that surrounds its transition: conditions, idempotency, the audit record and the
//! ledger.

mod attempt_batch;
mod clock;
mod conditional;
mod idempotency;
mod internal_steps;
mod replay;
mod tick;
mod upgrade;

pub use self::{
    attempt_batch::RecordAttempts,
    clock::RecordClockLead,
    conditional::{AuthorizationBasis, IfGeneration, IfUnchanged},
    internal_steps::FinishSteps,
    tick::Tick,
    upgrade::RaiseLevel,
};
use crate::{
    Actor, State,
    access::decision::PolicyDecision,
    apply::join_with_spaces,
    command::{Command, StampedCommand},
    hooks::{self, CoreEvent},
    level::Level,
    outcome::{CommandEffect, CommandOutcome},
    resource::provenance::{Declaration, ProvenanceUpdate},
    table::group::owned_tables,
    time::Time,
};

owned_tables! {
    (engine):
    pub(crate) levels: crate::level::FeatureLevel;
    /// The outcomes of commands that had an idempotency key.
    pub(crate) idempotency_records: idempotency::IdempotencyRecord;
    pub(crate) latest_authorization: AuthorizationBasis;
}

pub(crate) fn apply(state: &mut State, stamped: &StampedCommand) -> CommandOutcome {
    if let Command::FinishSteps(steps) = &stamped.command {
        return steps.apply_each(state, stamped);
    }
    if let Command::RecordAttempts(batch) = &stamped.command {
        return Ok(batch.apply_each(state, stamped));
    }
    state.counters.now = state.counters.now.max(stamped.at);
    let outcome = match &stamped.actor.idempotency_key {
        Some(key) => state.apply_idempotent(stamped, key),
        None => apply_without_key(state, stamped),
    };
    if outcome.is_ok() {
        hooks::announce(state, CoreEvent::CommandSucceeded(stamped));
    }
    outcome
}

pub(crate) fn apply_without_key(state: &mut State, stamped: &StampedCommand) -> CommandOutcome {
    let inner = |command: &Command| StampedCommand {
        at: stamped.at,
        actor: stamped.actor.clone(),
        command: command.clone(),
    };
    if let Command::IfGeneration(conditional) = &stamped.command
        && conditional.check(state).is_ok()
    {
        return apply_without_key(state, &inner(&conditional.command));
    }
    if let Command::IfUnchanged(conditional) = &stamped.command
        && conditional.holds(state)
    {
        let effect = apply_without_key(state, &inner(&conditional.command))?;
        conditional.record_progress(state);
        return Ok(effect);
    }
    let outcome = state.apply_and_audit(stamped);
    state.append_ledger_entries(stamped, || stamped.command.detail());
    outcome
}

impl State {
    /// Applies a command to a scratch copy of the state, to learn its outcome and the resulting rows. It leaves
    /// out the audit record and the ledger entries, and records the provenance at every level, so the copy must not be
    /// stored.
    pub fn simulate(&mut self, at: Time, actor: &Actor, command: &Command) -> CommandOutcome {
        self.counters.now = self.counters.now.max(at);
        self.transition(command, actor, true)
    }

    fn transition(&mut self, command: &Command, actor: &Actor, records_provenance: bool) -> CommandOutcome {
        let provenance = if records_provenance { self.plan_provenance(command, actor) } else { None };
        let exposure = if command.removes() {
            hooks::find_exposure(self, &command.object())
        } else if provenance.as_ref().is_some_and(|update| update.replaces_secret) {
            hooks::find_replaced_exposure(self, &command.object())
        } else {
            None
        };
        let effect = command.apply(self, actor)?;
        if let Some(exposure) = exposure {
            hooks::announce(self, CoreEvent::ExposedSecretDropped(Box::new(exposure)));
        }
        if let Some(update) = provenance {
            self.update_provenance(update);
        }
        if command.removes() {
            self.remove_labels(&command.object());
            self.remove_teams(&command.object());
            self.remove_generation(&command.object());
        }
        if command.changes_declaration() && effect == CommandEffect::Changed {
            self.advance_generation(command.object());
        }
        Ok(effect)
    }

    fn apply_and_audit(&mut self, stamped: &StampedCommand) -> CommandOutcome {
        let command = &stamped.command;
        let decision = stamped.actor.decision.as_deref();
        if !command.is_audited() {
            let outcome = command.apply(self, &stamped.actor);
            // A refusal is audited even if the command is not. It changed nothing, so the command can run again below.
            if outcome.is_ok() || self.skips_refusal_audit_below_level_3(command) {
                return outcome;
            }
        }
        let before = self.content_digest();
        let authorized = decision.map_or(Ok(()), |decision| decision.check(self));
        let records_provenance = self.level() >= Level::FIFTH;
        let outcome = authorized.and_then(|()| self.transition(command, &stamped.actor, records_provenance));
        let mut detail = command.detail();
        let refusal_code = match &outcome {
            Ok(effect) => {
                append_detail(&mut detail, &command.context(self));
                append_detail(&mut detail, &describe_effect(effect));
                append_detail(&mut detail, decision.map_or("", PolicyDecision::allowed_by));
                None
            }
            Err(refusal) => {
                detail.clone_from(&refusal.message);
                Some(refusal.code.as_str())
            }
        };
        let actor = &stamped.actor.audit_name();
        self.append_audit_record(before, actor, command.action(), command.object(), detail, refusal_code);
        if let Some(decision) = decision {
            self.record_request(decision.clone());
        }
        command.record_more(self, actor, &outcome);
        outcome
    }

    /// What the command does to the provenance if it succeeds.
    fn plan_provenance(&self, command: &Command, actor: &Actor) -> Option<ProvenanceUpdate> {
        let declaration = if command.removes() {
            return Some(self.plan_removal(command.object()));
        } else if let Command::PutTarget(put) = command {
            Declaration::Target(put)
        } else if let Command::PutStore(put) = command {
            Declaration::Store(put)
        } else if let Command::PutCredential(put) = command {
            Declaration::Credential(&put.name)
        } else if let Command::PutConsumer(_) = command {
            Declaration::Consumer
        } else {
            return None;
        };
        Some(self.plan_declaration(command.object(), declaration, actor))
    }
}

fn describe_effect(effect: &CommandEffect) -> String {
    match effect {
        CommandEffect::Changed
        | CommandEffect::Unchanged
        | CommandEffect::Acknowledged { .. }
        | CommandEffect::BegunEach { .. } => String::new(),
        CommandEffect::Started(id) => id.to_string(),
        CommandEffect::Begun { fence } => format!("attempt {fence}"),
        CommandEffect::Revoked { id, revisions } => {
            format!("{id}, revisions {}", join_with_spaces(revisions.iter()))
        }
        CommandEffect::Requested(id) => id.to_string(),
        CommandEffect::Admitted(id) => id.to_string(),
        CommandEffect::Reported(id) => id.to_string(),
    }
}

fn append_detail(detail: &mut String, more: &str) {
    if !detail.is_empty() && !more.is_empty() {
        detail.push_str("; ");
    }
    detail.push_str(more);
}
