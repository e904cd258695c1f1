//! Handles the messages of the extended query protocol: Parse, Bind, Execute, Describe and Close.

use std::{
    fmt::Write as _,
    sync::{Arc, OnceLock},
};

use super::{INSPECTED_BYTES, UnsentMessage, read_sql_text, text_with_literals};
use crate::{
    Refusal, RefusalCause,
    postgres::{
        buffer::MessageBuffer,
        relay::{
            BatchState, PendingResponse, Portal, PreparedStatement, ProtocolRelay, RelayGuard,
            signal::{SignalCall, bound_process_id},
        },
        wire::{FieldReader, OWN_NAME, PreparedName, ProtocolError},
    },
};

/// After a longer Parse, the next message waits for the response, so that a pipeline of long texts is not held in
/// memory.
const MAX_PIPELINED_PARSE_BYTES: usize = 64 << 10;

impl<G: RelayGuard> ProtocolRelay<G> {
    pub(super) fn handle_parse(
        &mut self,
        body: FieldReader<'_>,
        is_whole: bool,
        output: &mut MessageBuffer,
    ) -> Result<(), UnsentMessage> {
        let mut fields = body;
        let name = self.read_name(&mut fields)?;
        let text = read_sql_text(fields, is_whole)?;
        let (statement, hints) = self.analyze_text(text, is_whole, output)?;
        if self.checks_policies()
            && let Some(statement) = &statement
            && let Err(refusal) =
                self.guard.authorize(statement).and_then(|()| self.check_statement_limit(&name))
        {
            let literals = self.keeps_literals.then(|| text_with_literals(text));
            return Err(UnsentMessage::refused(refusal, Some(statement), literals));
        }
        self.is_holding_requests |= body.0.len() > MAX_PIPELINED_PARSE_BYTES;
        let prepared = Arc::new(PreparedStatement {
            parse: if is_whole { body.0.into() } else { Box::default() },
            shape: OnceLock::new(),
            is_missing: false,
            text_settings: self.lexing.settings_for(text),
            date_settings: self.lexing.dates,
            statement,
            hints,
        });
        self.expect_response(PendingResponse::Parse { name, prepared, is_own: false }, BatchState::Preparing);
        Ok(())
    }

    pub(super) fn handle_bind(
        &mut self,
        mut body: FieldReader<'_>,
        is_whole: bool,
        output: &mut MessageBuffer,
    ) -> Result<(), UnsentMessage> {
        let (name, statement) = (self.read_name(&mut body)?, self.read_name(&mut body)?);
        let Some(prepared) = self.use_statement(&statement, output)? else {
            self.allow_unknown("prepared statement", &statement)?;
            self.expect_response(PendingResponse::Bind(name, None), BatchState::Open);
            return Ok(());
        };
        if self.checks_policies() {
            self.check_portal_limit(&name).map_err(|refusal| UnsentMessage::refused(refusal, None, None))?;
        }
        let setting_bits = prepared.hints.setting_parameters;
        if setting_bits != 0 {
            let names = body
                .bind_parameters()
                .take(u64::BITS as usize)
                .enumerate()
                .filter(|(index, _)| setting_bits >> index & 1 == 1);
            names.for_each(|(_, name)| self.custom_settings.track(name.unwrap_or_default()));
            let last_name = setting_bits.ilog2() as usize;
            self.custom_settings.is_incomplete |=
                !is_whole && body.bind_parameters().nth(last_name).is_none();
        }
        let literals = self.keeps_literals.then(|| text_with_parameters(&prepared, body).into());
        if prepared.hints.may_signal
            && is_whole
            && let Some(call) = SignalCall::parse(prepared.text())
            && let Some((process_id, result_formats)) = bound_process_id(body)
            && let signal @ Some(_) = self.resolve_signal(&call, process_id)
        {
            // Bind the portal to a harmless substitute. The zeros end a string, and say that it has no parameters.
            self.prepare_own_statement(&[&call.substitute()[..], &[0; 3]].concat(), output);
            output.put_message(b'B', &[name.as_bytes(), &[0], OWN_NAME, &[0; 5], result_formats]);
            self.expect_response(
                PendingResponse::Bind(name, Some(Portal { prepared, literals, signal })),
                BatchState::Open,
            );
            self.close_own_statement(output);
            return Err(UnsentMessage::Dropped);
        }
        self.expect_response(
            PendingResponse::Bind(name, Some(Portal { prepared, literals, signal: None })),
            BatchState::Open,
        );
        Ok(())
    }

    pub(super) fn handle_execute(&mut self, mut body: FieldReader<'_>) -> Result<(), UnsentMessage> {
        let name = self.read_name(&mut body)?;
        let request = if let Some(Portal { prepared, literals, signal }) = self.use_portal(&name)? {
            let literals = literals.as_deref().map(str::to_owned);
            self.start_request(prepared.statement.clone(), &prepared.hints, literals, signal)?
        } else {
            self.allow_unknown("portal", &name)?;
            self.start_unknown_request("Execute")?
        };
        self.expect_response(PendingResponse::Execute(request), BatchState::Open);
        Ok(())
    }

    pub(super) fn handle_describe(
        &mut self,
        mut body: FieldReader<'_>,
        output: &mut MessageBuffer,
    ) -> Result<(), UnsentMessage> {
        let (kind, name) = (body.read_array()?, self.read_name(&mut body)?);
        let described = if kind == *b"S" {
            self.use_statement(&name, output)?
        } else {
            // Some drivers describe only the portal, right after its Bind, which also shows the statement's columns. Skip
            // the unnamed statement, whose Parse starts with a zero, because they do not use it again.
            let portal = self.pending.back().and_then(|last| last.portal_update(&name)).flatten();
            portal
                .map(|portal| &portal.prepared)
                .filter(|prepared| !prepared.parse.starts_with(&[0]))
                .cloned()
        };
        self.expect_response(
            PendingResponse::Describe(described.filter(|prepared| prepared.shape.get().is_none())),
            BatchState::Preparing,
        );
        Ok(())
    }

    pub(super) fn handle_close(&mut self, mut body: FieldReader<'_>) -> Result<(), UnsentMessage> {
        let pending = match (body.read_array()?, self.read_name(&mut body)?) {
            ([b'S'], name) => PendingResponse::CloseStatement { name, is_own: false },
            (_, name) => PendingResponse::ClosePortal(name),
        };
        self.expect_response(pending, BatchState::Preparing);
        Ok(())
    }

    /// Allows an untracked statement or portal, which SQL may have created, unless a policy applies. The gate would not
    /// know what it runs.
    fn allow_unknown(&self, kind: &str, name: &PreparedName) -> Result<(), UnsentMessage> {
        if !self.checks_policies() {
            return Ok(());
        }
        let message = format!("{kind} \"{}\" does not exist", name.as_bytes().escape_ascii());
        let remedy = "the gate knows only those that were created with the extended protocol";
        Err(UnsentMessage::refused(Refusal::new(RefusalCause::Malformed, message, remedy), None, None))
    }

    fn read_name(&mut self, fields: &mut FieldReader<'_>) -> Result<PreparedName, ProtocolError> {
        let name = fields.read_cstr()?;
        if name == OWN_NAME {
            return Err(ProtocolError("the name `revolve gate` is reserved"));
        }
        // The server converts names to its own encoding, so two different names may become equal.
        self.has_untracked_names |= !name.is_ascii();
        Ok(PreparedName::new(name))
    }
}

fn text_with_parameters(prepared: &PreparedStatement, bind: FieldReader<'_>) -> String {
    let mut text = text_with_literals(prepared.text());
    let inspected = FieldReader(&bind.0[..bind.0.len().min(INSPECTED_BYTES)]);
    for (number, value) in (1..).zip(inspected.bind_parameters()) {
        let value = value.map_or_else(|| "NULL".to_owned(), |value| format!("'{}'", value.escape_ascii()));
        write!(text, "\n-- ${number} = {value}").expect("writing to a String cannot fail");
    }
    text
}
