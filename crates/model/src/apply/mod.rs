//! Applies commands. Each command is one state transition with one audit record.

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    State,
    access::{decision::Decision, scope::Scope},
    audit::{AuditHead, AuditRecord},
    caps,
    command::{Command, StampedCommand, keyed, who},
    level::Level,
    outcome::{CommandEffect, Outcome},
    refusal::{Code, Refusal},
    state::Timer,
    table::{Row, Table},
};

pub(crate) mod check;
mod once;
#[cfg(test)]
mod tests;
mod tick;

pub use once::IdempotencyRecord;
pub use tick::Tick;

/// The actor of automatic changes.
pub(crate) const SYSTEM: &str = "system";

/// The behaviour of a command. Implement it beside the command's row, and list it in [`crate::command`].
pub(crate) trait Apply: Serialize + DeserializeOwned + 'static {
    /// The feature level that introduced the command.
    const SINCE: Level = Level::FIRST;

    /// Whether the command removes the resource that it refers to.
    const REMOVES: bool = false;

    /// Whether `apply` receives the full actor, with token and policy decision, instead of only the principal.
    const NEEDS_REQUESTER: bool = false;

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
    fn scopes<'a>(&'a self, _: &'a State) -> Vec<Scope<'a>> {
        vec![Scope::Shared("the cluster")]
    }

    /// Whether an audit record is written automatically. A few commands write their own.
    fn is_audited(&self) -> bool {
        true
    }

    /// Performs the transition, or refuses and leaves the state unchanged.
    fn apply(&self, state: &mut State, actor: &str) -> Outcome;

    /// Writes further audit records when one is not enough.
    fn record_more(&self, _: &mut State, _: &str, _: &Outcome) {}
}

pub(crate) fn apply(state: &mut State, stamped: &StampedCommand) -> Outcome {
    state.counters.now = state.counters.now.max(stamped.at);
    match keyed(&stamped.actor) {
        Some((actor, key)) => {
            state.apply_once(&StampedCommand { actor: actor.to_owned(), ..stamped.clone() }, key)
        }
        None => apply_plain(state, stamped),
    }
}

fn apply_plain(state: &mut State, stamped: &StampedCommand) -> Outcome {
    if let Command::IfGeneration(conditional) = &stamped.command
        && conditional.check(state).is_ok()
    {
        let command = Command::clone(&conditional.command);
        return apply_plain(state, &StampedCommand { at: stamped.at, actor: stamped.actor.clone(), command });
    }
    let outcome = state.run(stamped);
    state.state_in_ledger(stamped, || stamped.command.detail());
    outcome
}

impl State {
    fn run(&mut self, stamped: &StampedCommand) -> Outcome {
        let command = &stamped.command;
        let (actor, decision) = Decision::detach(&stamped.actor);
        if !command.is_audited() {
            let outcome = command.apply(self, actor);
            // From feature level 3 on, a refusal is audited even if the command is not.
            if outcome.is_ok() || self.level().max(command.level()) < Level::THIRD {
                return outcome;
            }
        }
        let before = self.content_digest();
        let authorized = decision.as_ref().map_or(Ok(()), |decision| decision.check(self));
        let caller = if command.needs_requester() { stamped.actor.as_str() } else { who(actor).0 };
        let outcome = authorized.and_then(|()| command.apply(self, caller));
        if command.removes() && outcome.is_ok() {
            self.forget_labels(&command.object());
            self.remove_generation(&command.object());
        }
        if command.changes_declaration() && outcome == Ok(CommandEffect::Changed) {
            self.advance_generation(command.object());
        }
        let mut detail = command.detail();
        let refused = match &outcome {
            Ok(applied) => {
                append(&mut detail, &command.context(self));
                append(&mut detail, &effect(applied));
                append(&mut detail, decision.as_ref().map_or("", Decision::by));
                None
            }
            Err(refusal) => {
                detail.clone_from(&refusal.message);
                Some(refusal.code.as_str())
            }
        };
        self.record(before, actor, command.action(), command.object(), detail, refused);
        if let Some(decision) = decision {
            self.note_asked(decision);
        }
        command.record_more(self, actor, &outcome);
        outcome
    }
}

impl State {
    /// Applies a command that another command triggers.
    pub(crate) fn apply_by_itself(&mut self, stamped: &StampedCommand) -> Outcome {
        apply_plain(self, stamped)
    }

    /// Writes an audit record of an automatic change.
    pub(crate) fn record_effect(&mut self, before: [u8; 32], action: &str, object: String, detail: String) {
        self.record(before, SYSTEM, action, object, detail, None);
    }

    pub(crate) fn record(
        &mut self,
        before: [u8; 32],
        actor: &str,
        action: &str,
        object: String,
        detail: String,
        refused: Option<&str>,
    ) {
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
            refused: refused.map(str::to_owned),
            before,
            after: self.content_digest(),
            previous: head.hash,
            hash: [0; 32],
            #[cfg(test)]
            trial_field: 0,
        };
        record.hash = record.expected_hash();
        self.counters.audit = AuditHead { sequence: record.sequence, hash: record.hash };
        self.audit.append(record);
    }

    pub(crate) fn write_counters(&mut self) {
        if self.meta.get(&0) != Some(&self.counters) {
            self.meta.put(0, self.counters.clone());
        }
    }

    /// Runs `write`, which changes a row that `timer` depends on, then updates the timer and the job indexes to match.
    pub(crate) fn timed<T>(&mut self, timer: Timer, write: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.instant_of(&timer);
        if let Timer::Job(job) = timer {
            self.forget_work(job);
        }
        let result = write(self);
        let after = self.instant_of(&timer);
        if let Timer::Job(job) = timer {
            self.note_work(job);
            if self.is_open(job) {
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

pub(crate) fn list<T: std::fmt::Display>(items: impl Iterator<Item = T>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(" ")
}

fn effect(applied: &CommandEffect) -> String {
    match applied {
        CommandEffect::Changed | CommandEffect::Unchanged | CommandEffect::Answered { .. } => String::new(),
        CommandEffect::Started(id) => id.to_string(),
        CommandEffect::Begun { fence } => format!("attempt {fence}"),
        CommandEffect::Revoked { id, revisions } => format!("{id}, revisions {}", list(revisions.iter())),
        CommandEffect::Requested(id) => id.to_string(),
        CommandEffect::Admitted(id) => id.to_string(),
    }
}

fn append(detail: &mut String, more: &str) {
    if !detail.is_empty() && !more.is_empty() {
        detail.push_str("; ");
    }
    detail.push_str(more);
}

/// Truncates `text` to at most `bytes` bytes, at a character boundary.
pub(crate) fn clip(text: &str, bytes: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes)).unwrap_or_default()
}

pub(crate) fn refuse<T>(code: Code, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::new(code, message))
}

pub(crate) fn put<V: Row + PartialEq>(table: &mut Table<V>, key: V::Key, row: V) -> CommandEffect {
    if table.get(&key) == Some(&row) {
        return CommandEffect::Unchanged;
    }
    table.put(key, row);
    CommandEffect::Changed
}
