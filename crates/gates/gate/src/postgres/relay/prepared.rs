//! The statements and portals of the extended protocol.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use super::{
    BackendSignal, BatchState, PendingResponse, ProtocolRelay, RelayGuard,
    lexing::{DateSettings, TextSettings},
    requests::UnsentMessage,
};
use crate::{
    AnalyzedStatement, Refusal, RefusalCause,
    postgres::{
        buffer::MessageBuffer,
        hints::{SqlHints, is_fetch_or_execute},
        wire::{OWN_NAME, PreparedName, RowShape, SqlError},
    },
};

/// Limits per connection. Beyond them, the gate refuses more if a policy applies, and stops tracking them otherwise.
const MAX_STATEMENTS: usize = 20_000;
const MAX_STATEMENT_BYTES: usize = 64 << 20;
const MAX_PORTALS: usize = 4096;

#[derive(Clone)]
pub struct PreparedStatement {
    /// The body of its Parse; empty if that was too long to keep.
    pub parse: Box<[u8]>,
    /// The result columns that the caller expects, if known.
    pub shape: OnceLock<RowShape>,
    /// The statement did not match the schema during a move. The upstream has a placeholder under its name, and each
    /// use tries to prepare it again.
    pub is_missing: bool,
    /// The settings under which it was parsed, if its meaning depends on them.
    pub(super) text_settings: Option<TextSettings>,
    pub(super) date_settings: DateSettings,
    pub(super) statement: Option<Arc<AnalyzedStatement>>,
    pub(super) hints: SqlHints,
}

#[derive(Clone)]
pub(super) struct Portal {
    pub prepared: Arc<PreparedStatement>,
    /// The text and its parameter values, if the listener records literals.
    pub literals: Option<Arc<str>>,
    pub signal: Option<BackendSignal>,
}

/// Most messages are about the unnamed statement and portal, which are found without hashing.
pub(super) struct NameMap<T> {
    unnamed: Option<T>,
    pub named: HashMap<PreparedName, T>,
}

impl<T> Default for NameMap<T> {
    fn default() -> Self {
        Self { unnamed: None, named: HashMap::new() }
    }
}

impl<T> NameMap<T> {
    pub fn get(&self, name: &PreparedName) -> Option<&T> {
        if name.is_unnamed() { self.unnamed.as_ref() } else { self.named.get(name) }
    }

    /// Returns the previous value.
    pub fn set(&mut self, name: &PreparedName, value: Option<T>) -> Option<T> {
        match value {
            _ if name.is_unnamed() => std::mem::replace(&mut self.unnamed, value),
            Some(value) => self.named.insert(*name, value),
            None => self.named.remove(name),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&PreparedName, &T)> {
        self.unnamed.iter().map(|value| (&PreparedName::UNNAMED, value)).chain(&self.named)
    }

    pub fn clear(&mut self) {
        self.unnamed = None;
        self.named.clear();
    }
}

impl PreparedStatement {
    pub fn text(&self) -> &[u8] {
        self.parse.split(|byte| *byte == 0).nth(1).unwrap_or_default()
    }

    /// Returns the text, if the upstream parsed it with the settings that the gate assumes.
    pub(super) fn standard_text(&self) -> Option<&str> {
        let is_standard =
            !self.parse.is_empty() && self.text_settings.is_none_or(|settings| settings.is_standard());
        if is_standard { str::from_utf8(self.text()).ok() } else { None }
    }

    /// Its text and parameter types.
    fn definition(&self) -> &[u8] {
        self.parse.splitn(2, |byte| *byte == 0).nth(1).unwrap_or_default()
    }
}

impl<G: RelayGuard> ProtocolRelay<G> {
    pub fn prepared_statements(&self) -> impl Iterator<Item = (&PreparedName, &Arc<PreparedStatement>)> {
        self.statements.iter()
    }

    /// Replaces the tracked statements with those of a new upstream.
    pub fn replace_statements(&mut self, statements: Vec<(PreparedName, PreparedStatement)>) {
        (self.statements, self.statement_bytes) = Default::default();
        for (name, prepared) in statements {
            self.set_statement(&name, Some(Arc::new(prepared)));
        }
    }

    /// Whether the upstream would parse the statement now as it did the first time.
    pub fn can_repeat(&self, prepared: &PreparedStatement) -> bool {
        !prepared.parse.is_empty()
            && prepared.text_settings.is_none_or(|settings| self.lexing.matches(settings))
    }

    /// Whether a new upstream would give the statement the meaning that it has now.
    pub fn can_move(&self, prepared: &PreparedStatement) -> bool {
        self.can_repeat(prepared)
            && self.lexing.reads_dates_as_before(prepared.text(), Some(prepared.date_settings))
    }

    /// Like [`Self::can_move`], for a `PREPARE` whose text comes from the upstream.
    pub fn can_repeat_sql(&self, text: &[u8]) -> bool {
        self.lexing.reads_backslashes_as_before(text)
            && self.lexing.reads_dates_as_before(text, None)
            && (!self.checks_policies() || self.lexing.check_text(text).is_ok())
    }

    pub(super) fn set_statement(&mut self, name: &PreparedName, prepared: Option<Arc<PreparedStatement>>) {
        let is_untracked =
            prepared.is_some() && !self.checks_policies() && self.check_statement_limit(name).is_err();
        self.has_untracked_names |= is_untracked;
        let prepared = if is_untracked { None } else { prepared };
        self.statement_bytes += prepared.as_ref().map_or(0, |prepared| prepared.parse.len());
        self.statement_bytes -= self.statements.set(name, prepared).map_or(0, |old| old.parse.len());
    }

    pub(super) fn set_portal(&mut self, name: &PreparedName, portal: Option<Portal>) {
        let is_untracked =
            portal.is_some() && !self.checks_policies() && self.check_portal_limit(name).is_err();
        self.has_untracked_names |= is_untracked;
        self.portals.set(name, if is_untracked { None } else { portal });
    }

    pub(super) fn forget_named_statements(&mut self) {
        self.statements.named.clear();
        self.statement_bytes = self.statements.iter().map(|(_, prepared)| prepared.parse.len()).sum();
    }

    pub(super) fn check_statement_limit(&self, name: &PreparedName) -> Result<(), Refusal> {
        if name.is_unnamed()
            || self.statements.named.len() < MAX_STATEMENTS && self.statement_bytes <= MAX_STATEMENT_BYTES
        {
            return Ok(());
        }
        let message = "this connection has more prepared statements than the gate keeps";
        Err(Refusal::new(RefusalCause::LimitExceeded, message, "close those that are no longer used"))
    }

    pub(super) fn check_portal_limit(&self, name: &PreparedName) -> Result<(), Refusal> {
        if name.is_unnamed() || self.portals.named.len() < MAX_PORTALS {
            return Ok(());
        }
        Err(Refusal::new(
            RefusalCause::LimitExceeded,
            "this transaction has more portals than the gate keeps",
            "close some",
        ))
    }

    /// Returns the statement that the upstream will find under `name`, preparing it again if it is missing.
    pub(super) fn use_statement(
        &mut self,
        name: &PreparedName,
        output: &mut MessageBuffer,
    ) -> Result<Option<Arc<PreparedStatement>>, UnsentMessage> {
        let pending = self.find_latest_pending(|pending| pending.statement_update(name))?;
        match pending.unwrap_or_else(|| self.statements.get(name)).cloned() {
            Some(prepared) if prepared.is_missing => self.prepare_again(name, &prepared, output).map(Some),
            prepared => Ok(prepared),
        }
    }

    /// Returns the portal that the upstream will find under `name`.
    pub(super) fn use_portal(&self, name: &PreparedName) -> Result<Option<Portal>, UnsentMessage> {
        Ok(self
            .find_latest_pending(|pending| pending.portal_update(name))?
            .unwrap_or_else(|| self.portals.get(name))
            .cloned())
    }

    /// Mirrors how PostgreSQL handles a statement whose tables have changed: parses it with its original parameter
    /// types, and fails if its result columns differ from before.
    fn prepare_again(
        &mut self,
        name: &PreparedName,
        missing: &PreparedStatement,
        output: &mut MessageBuffer,
    ) -> Result<Arc<PreparedStatement>, UnsentMessage> {
        self.check_lexing(missing.text(), output)?;
        let outdated = || UnsentMessage::failed(SqlError::changed_result_type(), missing.statement.as_ref());
        if !self.can_repeat(missing) {
            return Err(outdated());
        }
        if !is_fetch_or_execute(missing.text()) {
            let Some(shape) = &self.current_shape else {
                // Use the gate's own statement name, so that the placeholder stays if this fails.
                self.prepare_own_statement(missing.definition(), output);
                output.put_message(b'D', &[b"S", OWN_NAME, &[0]]);
                self.expect_response(PendingResponse::InjectedDescribe, BatchState::Preparing);
                self.close_own_statement(output);
                return Err(UnsentMessage::Deferred);
            };
            if missing.shape.get() != Some(shape) {
                return Err(outdated());
            }
        }
        let prepared = Arc::new(PreparedStatement { is_missing: false, ..missing.clone() });
        output.put_message(b'C', &[b"S", name.as_bytes(), &[0]]);
        self.expect_response(
            PendingResponse::CloseStatement { name: *name, is_own: true },
            BatchState::Preparing,
        );
        output.put_message(b'P', &[&prepared.parse]);
        self.expect_response(
            PendingResponse::Parse { name: *name, prepared: Arc::clone(&prepared), is_own: true },
            BatchState::Preparing,
        );
        Ok(prepared)
    }

    /// Prepares the gate's own statement. `definition` is the body of a Parse without its name.
    pub(super) fn prepare_own_statement(&mut self, definition: &[u8], output: &mut MessageBuffer) {
        // An error may have left the previous statement open.
        self.close_own_statement(output);
        output.put_message(b'P', &[OWN_NAME, &[0], definition]);
        self.expect_response(PendingResponse::Injected(None), BatchState::Preparing);
    }

    pub(super) fn close_own_statement(&mut self, output: &mut MessageBuffer) {
        output.put_message(b'C', &[b"S", OWN_NAME, &[0]]);
        self.expect_response(PendingResponse::Injected(None), BatchState::Preparing);
    }

    /// Returns the newest pending message that `find` matches. A match in the current batch is reliable, because its
    /// failure would skip the rest of the batch. A match in an earlier batch has to wait for its response.
    fn find_latest_pending<'a, T>(
        &'a self,
        find: impl Fn(&'a PendingResponse) -> Option<T>,
    ) -> Result<Option<T>, UnsentMessage> {
        let mut is_earlier = false;
        for pending in self.pending.iter().rev() {
            is_earlier |= matches!(pending, PendingResponse::Sync(_));
            if let Some(found) = find(pending) {
                return if is_earlier { Err(UnsentMessage::Deferred) } else { Ok(Some(found)) };
            }
        }
        Ok(None)
    }
}

impl PendingResponse {
    /// The statement of a Parse or Bind.
    pub(super) const fn prepared(&self) -> Option<&Arc<PreparedStatement>> {
        if let Self::Parse { prepared, .. } | Self::Bind(_, Some(Portal { prepared, .. })) = self {
            return Some(prepared);
        }
        None
    }

    /// Returns the portal's value after this message, or `None` if the message does not affect that portal.
    pub(super) fn portal_update(&self, target: &PreparedName) -> Option<Option<&Portal>> {
        if let Self::Bind(name, portal) = self {
            return (name == target).then_some(portal.as_ref());
        }
        matches!(self, Self::ClosePortal(name) if name == target).then_some(None)
    }

    /// Like [`Self::portal_update`], for a statement.
    fn statement_update(&self, target: &PreparedName) -> Option<Option<&Arc<PreparedStatement>>> {
        if let Self::Parse { name, prepared, .. } = self {
            return (name == target).then_some(Some(prepared));
        }
        matches!(self, Self::CloseStatement { name, .. } if name == target).then_some(None)
    }
}
