//! The statements and portals of the extended protocol.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use super::{Batch, Guard, Pending, Relay, Signal, lexing::TextSettings, requests::UnsentMessage};
use crate::{
    Cause, Refusal, Statement,
    postgres::{
        buffer::Buffer,
        hints::{Hints, resumes_another},
        wire::{Name, OWN, RowShape, SqlError},
    },
};

/// Limits per connection. Beyond them, the gate refuses more if a policy applies, and stops tracking them otherwise.
const STATEMENTS: usize = 20_000;
const STATEMENT_BYTES: usize = 64 << 20;
const PORTALS: usize = 4096;

#[derive(Clone)]
pub struct Prepared {
    /// The body of its Parse; empty if that was too long to keep.
    pub parse: Box<[u8]>,
    /// The result columns that the caller expects, if known.
    pub shape: OnceLock<RowShape>,
    /// The statement did not match the schema during a move. The upstream has a placeholder under its name, and each
    /// use tries to prepare it again.
    pub is_missing: bool,
    /// The settings under which it was parsed, if its meaning depends on them.
    pub(super) text_settings: Option<TextSettings>,
    pub(super) statement: Option<Arc<Statement>>,
    pub(super) hints: Hints,
}

#[derive(Clone)]
pub(super) struct Portal {
    pub prepared: Arc<Prepared>,
    /// For records with literals.
    pub literals: Option<Arc<str>>,
    pub signal: Option<Signal>,
}

/// Most messages are about the unnamed statement and portal, which are found without hashing.
pub(super) struct ByName<T> {
    unnamed: Option<T>,
    pub named: HashMap<Name, T>,
}

impl<T> Default for ByName<T> {
    fn default() -> Self {
        Self { unnamed: None, named: HashMap::new() }
    }
}

impl<T> ByName<T> {
    pub fn get(&self, name: &Name) -> Option<&T> {
        if name.is_unnamed() { self.unnamed.as_ref() } else { self.named.get(name) }
    }

    /// Returns the previous value.
    pub fn set(&mut self, name: &Name, value: Option<T>) -> Option<T> {
        match value {
            _ if name.is_unnamed() => std::mem::replace(&mut self.unnamed, value),
            Some(value) => self.named.insert(*name, value),
            None => self.named.remove(name),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Name, &T)> {
        self.unnamed.iter().map(|value| (&Name::UNNAMED, value)).chain(&self.named)
    }

    pub fn clear(&mut self) {
        self.unnamed = None;
        self.named.clear();
    }
}

impl Prepared {
    pub fn text(&self) -> &[u8] {
        self.parse.split(|byte| *byte == 0).nth(1).unwrap_or_default()
    }

    /// Returns the text, if the upstream parsed it with the settings that the gate assumes.
    pub(super) fn standard_text(&self) -> Option<&str> {
        let is_standard = !self.parse.is_empty() && self.text_settings.is_none_or(|it| it.is_standard());
        str::from_utf8(self.text()).ok().filter(|_| is_standard)
    }

    /// Its text and parameter types.
    fn definition(&self) -> &[u8] {
        self.parse.splitn(2, |byte| *byte == 0).nth(1).unwrap_or_default()
    }
}

impl<G: Guard> Relay<G> {
    pub fn prepared_statements(&self) -> impl Iterator<Item = (&Name, &Arc<Prepared>)> {
        self.statements.iter()
    }

    /// Replaces the tracked statements with those of a new upstream.
    pub fn replace_statements(&mut self, statements: Vec<(Name, Prepared)>) {
        (self.statements, self.statement_bytes) = Default::default();
        for (name, prepared) in statements {
            self.set_statement(&name, Some(Arc::new(prepared)));
        }
    }

    /// Whether the upstream would parse the statement now as it did the first time.
    pub fn can_repeat(&self, prepared: &Prepared) -> bool {
        !prepared.parse.is_empty() && prepared.text_settings.is_none_or(|then| self.lexing.has(then))
    }

    /// Like [`Self::can_repeat`], for a `PREPARE` whose text comes from the upstream.
    pub fn can_repeat_sql(&self, text: &[u8]) -> bool {
        self.lexing.reads_backslashes_as_before(text)
            && (!self.is_judged() || self.lexing.check(text).is_ok())
    }

    pub(super) fn set_statement(&mut self, name: &Name, prepared: Option<Arc<Prepared>>) {
        let is_lost = prepared.is_some() && !self.is_judged() && self.check_room_for_statement(name).is_err();
        self.has_doubtful_names |= is_lost;
        let prepared = prepared.filter(|_| !is_lost);
        self.statement_bytes += prepared.as_ref().map_or(0, |prepared| prepared.parse.len());
        self.statement_bytes -= self.statements.set(name, prepared).map_or(0, |old| old.parse.len());
    }

    pub(super) fn set_portal(&mut self, name: &Name, portal: Option<Portal>) {
        let is_lost = portal.is_some() && !self.is_judged() && self.check_room_for_portal(name).is_err();
        self.has_doubtful_names |= is_lost;
        self.portals.set(name, portal.filter(|_| !is_lost));
    }

    pub(super) fn forget_named_statements(&mut self) {
        self.statements.named.clear();
        self.statement_bytes = self.statements.iter().map(|(_, prepared)| prepared.parse.len()).sum();
    }

    pub(super) fn check_room_for_statement(&self, name: &Name) -> Result<(), Refusal> {
        if name.is_unnamed()
            || self.statements.named.len() < STATEMENTS && self.statement_bytes <= STATEMENT_BYTES
        {
            return Ok(());
        }
        let message = "this connection has more prepared statements than the gate keeps";
        Err(Refusal::new(Cause::Limit, message, "close those that are no longer used"))
    }

    pub(super) fn check_room_for_portal(&self, name: &Name) -> Result<(), Refusal> {
        if name.is_unnamed() || self.portals.named.len() < PORTALS {
            return Ok(());
        }
        Err(Refusal::new(Cause::Limit, "this transaction has more portals than the gate keeps", "close some"))
    }

    /// Returns the statement that the upstream will find under `name`, preparing it again if it is missing.
    pub(super) fn use_statement(
        &mut self,
        name: &Name,
        output: &mut Buffer,
    ) -> Result<Option<Arc<Prepared>>, UnsentMessage> {
        let pending = self.newest(|pending| pending.statement(name))?;
        match pending.unwrap_or_else(|| self.statements.get(name)).cloned() {
            Some(prepared) if prepared.is_missing => self.prepare_again(name, &prepared, output).map(Some),
            prepared => Ok(prepared),
        }
    }

    /// Returns the portal that the upstream will find under `name`.
    pub(super) fn use_portal(&self, name: &Name) -> Result<Option<Portal>, UnsentMessage> {
        Ok(self.newest(|pending| pending.portal(name))?.unwrap_or_else(|| self.portals.get(name)).cloned())
    }

    /// Mirrors how PostgreSQL handles a statement whose tables have changed: parses it with its original parameter
    /// types, and fails if its result columns differ from before.
    fn prepare_again(
        &mut self,
        name: &Name,
        missing: &Prepared,
        output: &mut Buffer,
    ) -> Result<Arc<Prepared>, UnsentMessage> {
        self.check_lexing(missing.text(), output)?;
        let outdated = || UnsentMessage::failed(SqlError::changed_result_type(), missing.statement.as_ref());
        if !self.can_repeat(missing) {
            return Err(outdated());
        }
        if !resumes_another(missing.text()) {
            let Some(shape) = &self.current_shape else {
                // Use the gate's own statement name, so that the placeholder stays if this fails.
                self.parse_own(missing.definition(), output);
                output.message(b'D', &[b"S", OWN, &[0]]);
                self.expect(Pending::OwnDescribe, Batch::Preparing);
                self.close_own(output);
                return Err(UnsentMessage::Later);
            };
            if missing.shape.get() != Some(shape) {
                return Err(outdated());
            }
        }
        let prepared = Arc::new(Prepared { is_missing: false, ..missing.clone() });
        output.message(b'C', &[b"S", name.as_bytes(), &[0]]);
        self.expect(Pending::CloseStatement { name: *name, is_own: true }, Batch::Preparing);
        output.message(b'P', &[&prepared.parse]);
        self.expect(
            Pending::Parse { name: *name, prepared: Arc::clone(&prepared), is_own: true },
            Batch::Preparing,
        );
        Ok(prepared)
    }

    /// Prepares the gate's own statement. `definition` is the body of a Parse without its name.
    pub(super) fn parse_own(&mut self, definition: &[u8], output: &mut Buffer) {
        // An error may have left the previous statement open.
        self.close_own(output);
        output.message(b'P', &[OWN, &[0], definition]);
        self.expect(Pending::Own(None), Batch::Preparing);
    }

    pub(super) fn close_own(&mut self, output: &mut Buffer) {
        output.message(b'C', &[b"S", OWN, &[0]]);
        self.expect(Pending::Own(None), Batch::Preparing);
    }

    /// Returns the newest pending message that `find` matches. A match in the current batch is reliable, because its
    /// failure would skip the rest of the batch. A match in an earlier batch has to wait for its response.
    fn newest<'a, T>(&'a self, find: impl Fn(&'a Pending) -> Option<T>) -> Result<Option<T>, UnsentMessage> {
        let mut is_earlier = false;
        for pending in self.pending.iter().rev() {
            is_earlier |= matches!(pending, Pending::Sync(_));
            if let Some(found) = find(pending) {
                return if is_earlier { Err(UnsentMessage::Later) } else { Ok(Some(found)) };
            }
        }
        Ok(None)
    }
}

impl Pending {
    /// The statement of a Parse or Bind.
    pub(super) const fn prepared(&self) -> Option<&Arc<Prepared>> {
        if let Self::Parse { prepared, .. } | Self::Bind(_, Some(Portal { prepared, .. })) = self {
            return Some(prepared);
        }
        None
    }

    /// Returns the portal's value after this message, or `None` if the message does not affect that portal.
    pub(super) fn portal(&self, target: &Name) -> Option<Option<&Portal>> {
        if let Self::Bind(name, portal) = self {
            return (name == target).then_some(portal.as_ref());
        }
        matches!(self, Self::ClosePortal(name) if name == target).then_some(None)
    }

    /// Like [`Self::portal`], for a statement.
    fn statement(&self, target: &Name) -> Option<Option<&Arc<Prepared>>> {
        if let Self::Parse { name, prepared, .. } = self {
            return (name == target).then_some(Some(prepared));
        }
        matches!(self, Self::CloseStatement { name, .. } if name == target).then_some(None)
    }
}
