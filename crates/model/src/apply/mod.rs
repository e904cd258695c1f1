//! Applies commands. Each command is one state transition with one audit record.

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Actor, State,
    access::{decision::PolicyDecision, scope::ChangeScope},
    audit::{AuditHead, AuditRecord, describe_attachment},
    caps,
    command::{Command, StampedCommand},
    features::hooks::{self, CoreEvent},
    level::Level,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    state::Timer,
    table::{Row, Table},
    time::Time,
};

pub(crate) mod check;
mod idempotency;
#[cfg(test)]
mod tests;
mod tick;

pub use idempotency::IdempotencyRecord;
pub use tick::Tick;

/// The actor of automatic changes.
pub(crate) const SYSTEM_ACTOR_NAME: &str = "system";

/// The behaviour of a command. Implement it beside the command's row, and list it in [`crate::command`].
pub(crate) trait Apply: Serialize + DeserializeOwned + 'static {
    /// The feature level that introduced the command.
    const SINCE: Level = Level::FIRST;

    /// Whether the command removes the resource that it refers to.
    const REMOVES: bool = false;

    /// Whether the command changes the declaration of the resource that it refers to. Every `put` does so anyway.
    const CHANGES_DECLARATION: bool = false;

    /// The lowest feature level that supports the command's values. [`crate::stored`] accounts for added fields.
    fn level(&self) -> Level {
        Self::SINCE
    }

    /// The object of the audit record, such as `credential/orders-db`.
    fn object(&self) -> String;

    /// The detail of the audit record. It must not include sealed secrets.
    fn detail(&self) -> String {
        String::new()
    }

    /// More audit detail, read from the state after the command.
    fn context(&self, _: &State) -> String {
        String::new()
    }

    /// The resources that the command changes, for checking scoped tokens. Only commands of operators and approvers can
    /// be in scope.
    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Shared("the cluster")]
    }

    /// Whether an audit record is written automatically. A few commands write their own.
    fn is_audited(&self) -> bool {
        true
    }

    /// Performs the transition, or refuses and leaves the state unchanged.
    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome;

    /// Writes further audit records when one is not enough. The actor is in the form of [`Actor::audit_name`].
    fn record_more(&self, _: &mut State, _: &str, _: &CommandOutcome) {}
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

fn apply_without_key(state: &mut State, stamped: &StampedCommand) -> CommandOutcome {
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
        let provenance = records_provenance.then(|| self.plan_provenance(command, actor)).flatten();
        let effect = command.apply(self, actor)?;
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
            // From feature level 3 on, a refusal is audited even if the command is not.
            if outcome.is_ok() || self.level().max(command.level()) < Level::THIRD {
                return outcome;
            }
        }
        let before = self.content_digest();
        let authorized = decision.map_or(Ok(()), |decision| decision.check(self));
        let outcome =
            authorized.and_then(|()| self.transition(command, &stamped.actor, self.level() >= Level::FIFTH));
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
}

impl State {
    /// Applies a command that another command triggers.
    pub(crate) fn apply_follow_up(&mut self, stamped: &StampedCommand) -> CommandOutcome {
        apply_without_key(self, stamped)
    }

    /// Writes an audit record of an automatic change.
    pub(crate) fn audit_system_change(
        &mut self,
        before: [u8; 32],
        action: &str,
        object: String,
        detail: String,
    ) {
        self.append_audit_record(before, SYSTEM_ACTOR_NAME, action, object, detail, None);
    }

    pub(crate) fn append_audit_record(
        &mut self,
        before: [u8; 32],
        actor: &str,
        action: &str,
        object: String,
        detail: String,
        refusal_code: Option<&str>,
    ) {
        let record = self.next_audit_record(before, actor, action, object, detail, refusal_code);
        self.audit.append(record);
    }

    /// Writes an audit record that carries data out of the state, and returns its sequence number.
    pub(crate) fn audit_attachment(
        &mut self,
        action: &str,
        object: String,
        detail: &str,
        attachment: Vec<u8>,
    ) -> u64 {
        let detail = format!("{detail}; {}", describe_attachment(&attachment));
        let record =
            self.next_audit_record(self.content_digest(), SYSTEM_ACTOR_NAME, action, object, detail, None);
        self.audit.append(AuditRecord { attachment: attachment.into(), ..record });
        self.counters.audit.sequence
    }

    /// Advances the head of the audit log to a new record, which the caller must append.
    fn next_audit_record(
        &mut self,
        before: [u8; 32],
        actor: &str,
        action: &str,
        object: String,
        detail: String,
        refusal_code: Option<&str>,
    ) -> AuditRecord {
        let truncate = |mut text: String| {
            text.truncate(text.floor_char_boundary(caps::AUDIT_TEXT_BYTES));
            text
        };
        let head = self.counters.audit;
        let mut record = AuditRecord {
            sequence: head.sequence + 1,
            at: self.counters.now,
            actor: truncate(actor.to_owned()),
            action: truncate(action.to_owned()),
            object: truncate(object),
            detail: truncate(detail),
            refused: refusal_code.map(str::to_owned),
            before,
            after: self.content_digest(),
            previous: head.hash,
            hash: [0; 32],
            attachment: Vec::new().into(),
            #[cfg(test)]
            trial_field: 0,
        };
        record.hash = record.expected_hash();
        self.counters.audit = AuditHead { sequence: record.sequence, hash: record.hash };
        if record.sequence == 1 && self.audit.is_detached() {
            self.record_audit_origin(&record);
        }
        record
    }

    pub(crate) fn write_counters(&mut self) {
        if self.meta.get(&0) != Some(&self.counters) {
            self.meta.put(0, self.counters.clone());
        }
    }

    /// Runs `write`, which changes a row that `timer` depends on, then updates the timer and the job indexes to match.
    pub(crate) fn write_with_timer<T>(&mut self, timer: Timer, write: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.timer_due_at(&timer);
        if let Timer::Job(job) = timer {
            self.remove_from_work_index(job);
        }
        let result = write(self);
        let after = self.timer_due_at(&timer);
        if let Timer::Job(job) = timer {
            self.add_to_work_index(job);
            if self.is_job_open(job) {
                self.open.insert(job);
            } else {
                self.open.remove(&job);
            }
        }
        if before != after {
            if let Some(at) = before {
                self.timers.remove(&(at, timer.clone()));
            }
            if let Some(at) = after {
                self.timers.insert((at, timer));
            }
        }
        result
    }
}

pub(crate) fn join_with_spaces<T: std::fmt::Display>(items: impl Iterator<Item = T>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(" ")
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

/// Truncates `text` to at most `bytes` bytes, at a character boundary.
pub(crate) fn truncate_str(text: &str, bytes: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes)).unwrap_or_default()
}

pub(crate) fn refuse<T>(code: Code, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::new(code, message))
}

pub(crate) fn put_if_changed<V: Row + PartialEq>(table: &mut Table<V>, key: V::Key, row: V) -> CommandEffect {
    if table.get(&key) == Some(&row) {
        return CommandEffect::Unchanged;
    }
    table.put(key, row);
    CommandEffect::Changed
}
