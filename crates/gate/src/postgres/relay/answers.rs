//! Handles the upstream's messages.

use std::{collections::BTreeMap, sync::Arc};

use super::{Batch, Guard, Mode, Pending, Relay, Rest, Run, Standing, call};
use crate::{
    postgres::{
        buffer::Buffer,
        wire::{self, Fields, HEADER_BYTES, Name, RowShape, SqlError, Violation},
    },
    record::Outcome,
};

/// How much of a message is inspected. Shorter messages are only forwarded once complete, so that an error can follow
/// them.
const START_BYTES: usize = 32 << 10;
/// A RowDescription is inspected in full. PostgreSQL allows up to 1,664 columns.
const DESCRIPTION_BYTES: usize = 512 << 10;
const PARAMETERS: usize = 256;
/// The SQLSTATE with which `pg_terminate_backend` ends a session.
pub const ADMIN_SHUTDOWN: &str = "57P01";
const UNEXPECTED: Violation = Violation("the upstream sent a message that matches no request");

impl<G: Guard> Relay<G> {
    /// Relays as many upstream messages from `input` as possible. An error ends the connection.
    pub fn answers(&mut self, input: &mut Buffer, output: &mut Buffer) -> Result<(), SqlError> {
        while self.answer.pass(input, output)
            && let Some((tag, length)) = wire::header(input.bytes())?
            && let limit = if tag == b'T' { DESCRIPTION_BYTES } else { START_BYTES }
            && let Some(body) = input.bytes().get(HEADER_BYTES..length.min(limit))
        {
            // Leave this error to the connection, which may find out the cause before it notifies the caller.
            if tag == b'E' && self.standing != Standing::AsMoved {
                let error = SqlError::read(body);
                if error.is_fatal && error.code == ADMIN_SHUTDOWN {
                    return Err(error);
                }
            }
            // Errors, notices and settings can carry data as well as rows can.
            let is_data = match (tag, self.pending.front()) {
                (b'D', Some(Pending::Own(_))) | (b'E', Some(Pending::Refused { .. })) | (b'S', None) => false,
                _ => matches!(tag, b'D' | b'd' | b'V' | b'E' | b'N' | b'A' | b'S'),
            };
            if is_data {
                self.spend(u64::from(matches!(tag, b'D' | b'd')), length as u64)?;
            }
            if matches!(tag, b'S' | b'Z') && !self.unreported_parameters.is_empty() {
                self.report_parameters(output);
            }
            let is_passed = self.answer(tag, body, output)?;
            self.answer = Rest { bytes: length, is_passed };
        }
        Ok(())
    }

    /// Handles the messages that a new upstream has sent so far. The caller only receives the parameters whose final
    /// value differs, with its next response or from [`Self::report_parameters`].
    pub fn moved(&mut self, received: &mut Buffer, output: &mut Buffer) -> Result<(), SqlError> {
        let (mut parameters, mut messages) = (BTreeMap::new(), Buffer::default());
        while let Some((tag, length)) = wire::header(received.bytes())? {
            let message = Fields(received.bytes()).bytes(length)?;
            let mut fields = Fields(&message[HEADER_BYTES..]);
            match tag {
                b'S' => drop(parameters.insert(fields.text()?.to_vec(), fields.text()?.to_vec())),
                _ => messages.put(message),
            }
            received.consume(length);
        }
        self.answers(&mut messages, output)?;
        for (name, value) in
            parameters.iter().filter(|(name, value)| self.parameters.get(*name) != Some(value))
        {
            messages.message(b'S', &[name, &[0], value, &[0]]);
        }
        let mut unreported = std::mem::take(&mut self.unreported_parameters);
        self.answers(&mut messages, &mut unreported)?;
        self.unreported_parameters = unreported;
        Ok(())
    }

    pub fn report_parameters(&mut self, output: &mut Buffer) {
        output.put(std::mem::take(&mut self.unreported_parameters).bytes());
    }

    /// Handles one message, and returns whether to forward it to the caller.
    fn answer(&mut self, tag: u8, body: &[u8], output: &mut Buffer) -> Result<bool, Violation> {
        let is_last = self.pending.len() == 1;
        match (tag, self.pending.front_mut()) {
            (b'D', Some(Pending::Execute(run) | Pending::Query(run))) => {
                if let Some(signal) = run.signal.take() {
                    self.signals.push(signal);
                }
            }
            (b'd' | b'c' | b'H', Some(Pending::Execute(_) | Pending::Query(_)))
            | (b'T' | b'I', Some(Pending::Query(_)))
            | (b'V', Some(Pending::Function(_)))
            | (b't', Some(Pending::Describe(_)))
            | (b'N' | b'A', _) => {}
            (b't', Some(Pending::OwnDescribe)) => return Ok(false),
            // CopyInResponse, and the CopyBothResponse of replication.
            (b'G' | b'W', Some(Pending::Execute(_) | Pending::Query(_))) if is_last => {
                self.is_copying_in = true
            }
            (b'C', Some(Pending::Query(run))) => {
                let (number, subject) = (run.number, run.subject.clone());
                self.completed(body, number, subject.as_deref());
            }
            (b'S', _) => self.parameter(Fields(body))?,
            (b'D', Some(Pending::Own(Some(setting)))) => {
                let mut fields = Fields(body);
                fields.count()?;
                self.lexing.show(setting, fields.value()?.unwrap_or_default());
                return Ok(false);
            }
            (b'E', _) => return Ok(self.error(SqlError::read(body), output)),
            _ => return self.finish(tag, body),
        }
        Ok(true)
    }

    /// Handles the last message of a response, and returns whether to forward it.
    fn finish(&mut self, tag: u8, body: &[u8]) -> Result<bool, Violation> {
        match (tag, self.pending.pop_front().ok_or(UNEXPECTED)?) {
            (b'1', Pending::Parse { name, prepared, is_own }) => {
                self.set_statement(&name, Some(prepared));
                return Ok(!is_own);
            }
            (b'2', Pending::Bind(name, portal)) => self.set_portal(&name, portal),
            (b'3', Pending::ClosePortal(name)) => self.set_portal(&name, None),
            (b'3', Pending::CloseStatement { name, is_own }) => {
                self.set_statement(&name, None);
                return Ok(!is_own);
            }
            (b'T' | b'n', Pending::Describe(prepared)) => {
                if let Some(prepared) = prepared {
                    prepared.shape.get_or_init(|| RowShape::of(body));
                }
            }
            (b'T' | b'n', Pending::OwnDescribe) => {
                self.current_shape = Some(RowShape::of(body));
                return Ok(false);
            }
            (b'C' | b'I' | b's', Pending::Execute(run)) => {
                self.completed(body, run.number, run.subject.as_deref());
                self.record(run, Outcome::Done);
            }
            (b'1' | b'2' | b'3' | b'C', Pending::Own(_)) => return Ok(false),
            (b'Z', Pending::Sync(number)) => self.ready(body, number),
            (b'Z', Pending::Function(run)) => self.finish_batch(body, run),
            (b'Z', Pending::Query(run)) => {
                self.set_statement(&Name::UNNAMED, None);
                self.finish_batch(body, run);
            }
            (b'Z', Pending::Refused { is_query: true, .. }) => {
                self.set_statement(&Name::UNNAMED, None);
                self.ready(body, if self.is_running() { 0 } else { self.sent });
            }
            (_, pending) => {
                self.pending.push_front(pending);
                return Err(UNEXPECTED);
            }
        }
        Ok(true)
    }

    /// Finishes a request that forms its own batch: a Query or a FunctionCall.
    fn finish_batch(&mut self, status: &[u8], mut run: Run) {
        self.ready(status, run.number);
        let outcome = run.failure.take().map_or(Outcome::Done, Outcome::Failed);
        self.record(run, outcome);
    }

    /// Handles an ErrorResponse. Returns whether to forward it, which is not the case when a refusal replaces it.
    fn error(&mut self, error: SqlError, output: &mut Buffer) -> bool {
        if error.code == ADMIN_SHUTDOWN && self.standing == Standing::AsMoved {
            self.standing = Standing::Terminated;
            return false;
        }
        self.is_copying_in = false;
        self.has_failed = error.is_fatal;
        let mut is_passed = true;
        match self.pending.front_mut() {
            _ if error.is_fatal => return true,
            None | Some(Pending::Sync(_)) => return true,
            Some(Pending::Query(run) | Pending::Function(run)) => {
                run.failure = Some(error.code);
                return true;
            }
            Some(Pending::Refused { error, is_query }) => {
                output.error(error);
                if *is_query {
                    return false;
                }
                is_passed = false;
            }
            Some(pending) => {
                if let Some(statement) = pending.prepared().and_then(|prepared| prepared.statement.as_ref()) {
                    self.guard.record(call(Arc::clone(&statement.text), Outcome::Failed(error.code.clone())));
                }
            }
        }
        match self.pending.pop_front() {
            Some(Pending::Execute(run)) => self.record(run, Outcome::Failed(error.code)),
            Some(Pending::Parse { name: Name::UNNAMED, is_own: false, .. }) => {
                self.set_statement(&Name::UNNAMED, None)
            }
            _ => {}
        }
        // The server now skips everything up to the next Sync.
        match self.pending.iter().position(|pending| matches!(pending, Pending::Sync(_))) {
            Some(skipped) => drop(self.pending.drain(..skipped)),
            None => {
                self.pending.clear();
                self.batch = Batch::Failed;
            }
        }
        is_passed
    }

    /// Updates the tracked transaction, prepared statements, portals and sequences from a command tag.
    fn completed(&mut self, tag: &[u8], number: u64, subject: Option<&Name>) {
        let is_insert = tag.starts_with(b"INSERT");
        // PDO and psycopg may deallocate a statement between an INSERT and the request for its id.
        if !tag.starts_with(b"DEALLOCATE") {
            self.sequences.is_after_insert = is_insert;
        }
        self.sequences.patience = self.sequences.patience.saturating_sub(is_insert.into());
        match (tag, subject) {
            (b"DEALLOCATE\0", Some(name)) => self.set_statement(name, None),
            (b"DEALLOCATE\0", None) => self.has_doubtful_names = true,
            (b"DEALLOCATE ALL\0" | b"DISCARD ALL\0", _) => self.forget_named_statements(),
            (b"COMMIT\0", _) => {
                self.portals.clear();
                self.policy.uncommitted.forget_until(number - 1);
            }
            // Once SQL has reassigned a name, it must not be authorized as its previous statement.
            _ if self.mode == Mode::Counted => {}
            (b"PREPARE\0", Some(name)) => self.set_statement(name, None),
            (b"PREPARE\0", None) if self.has_doubtful_names && self.is_judged() => {
                self.forget_named_statements()
            }
            (b"DECLARE CURSOR\0", Some(name)) => self.set_portal(name, None),
            (b"DECLARE CURSOR\0", None) => {
                // `FETCH` may still reach the forgotten portals, and new rules can no longer be applied to them.
                self.has_doubtful_names |= !self.portals.named.is_empty();
                self.portals.named.clear();
            }
            _ => {}
        }
    }

    /// Handles the ReadyForQuery that responds to message `number`.
    fn ready(&mut self, status: &[u8], number: u64) {
        self.is_in_transaction = status != b"I";
        if !self.is_in_transaction {
            self.portals.clear();
            self.policy.uncommitted.forget_until(number);
        }
        self.lexing.settle(self.is_running());
    }

    fn parameter(&mut self, mut fields: Fields<'_>) -> Result<(), Violation> {
        // The terminator is only missing if the value is too long to be inspected.
        let (name, value) = (fields.text()?, fields.text().unwrap_or_default());
        self.lexing.report(name, value);
        if self.parameters.len() < PARAMETERS {
            self.parameters.insert(name.to_vec(), value.to_vec());
        }
        Ok(())
    }

    fn spend(&mut self, rows: u64, bytes: u64) -> Result<(), SqlError> {
        self.guard.spend(rows, bytes)?;
        let (all_rows, all_bytes) = match self.pending.front_mut() {
            Some(Pending::Execute(run) | Pending::Query(run) | Pending::Function(run))
                if run.statement.is_some() =>
            {
                (&mut run.rows, &mut run.bytes)
            }
            _ => (&mut self.unrecorded_rows, &mut self.unrecorded_bytes),
        };
        *all_rows += rows;
        *all_bytes += bytes;
        Ok(())
    }
}
