//! The trait that each command implements, and the checks that commands share.

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    level::Level,
    note::Note,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    table::{Row, Table},
};

pub(crate) mod check;

#[cfg(test)]
mod tests;

/// The actor of automatic changes.
pub(crate) const SYSTEM_ACTOR_NAME: &str = "system";

/// The behaviour of a command. Implement it beside the command's row, and list it in [`crate::command`].
pub(crate) trait Apply: Serialize + DeserializeOwned + 'static {
    /// The feature level that introduced the command.
    const SINCE: Level = Level::FIRST;

    /// Whether the command removes the resource that it refers to.
    const REMOVES: bool = false;

    /// Whether the command changes the declaration of the resource that it refers to. This is implied for every `put`.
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

    /// The resources that the command changes, which a limited token must cover. No limited token covers the default, so
    /// a command that such a token may send overrides it.
    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Shared("the cluster")]
    }

    /// Whether an audit record is written automatically. A few commands write their own.
    fn is_audited(&self) -> bool {
        true
    }

    /// Performs the transition, or refuses and leaves the state unchanged.
    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome;

    /// Adds further audit records or findings after the command's own record, even if it was refused. The actor is in the
    /// form of [`Actor::audit_name`].
    fn record_more(&self, _: &mut State, _: &str, _: &CommandOutcome) {}
}

pub(crate) fn join_with_spaces<T: std::fmt::Display>(items: impl Iterator<Item = T>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(" ")
}

/// Truncates `text` to at most `bytes` bytes, at a character boundary.
pub(crate) fn truncate_str(text: &str, bytes: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes)).unwrap_or_default()
}

pub(crate) fn refuse<T>(code: Code, message: impl Into<Note>) -> Result<T, Refusal> {
    Err(Refusal::from_note(code, message.into()))
}

pub(crate) fn put_if_changed<V: Row + PartialEq>(table: &mut Table<V>, key: V::Key, row: V) -> CommandEffect {
    if table.get(&key) == Some(&row) {
        return CommandEffect::Unchanged;
    }
    table.put(key, row);
    CommandEffect::Changed
}
