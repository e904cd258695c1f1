//! Handles the caller's messages.

use std::{
    fmt::Write as _,
    sync::{Arc, OnceLock},
};

use super::{
    Batch, Guard, Mode, Pause, Pending, Portal, Prepared, Reading, Relay, Rest, Run, Sequences, Signal,
    SignalKind, Standing, Stop, call,
    reading::unreadable,
    signal::{ProcessArgument, SignalCall, bound_process_id, terminated},
};
use crate::{
    Cause, Refusal, Statement,
    postgres::{
        buffer::Buffer,
        hints::Hints,
        wire::{self, Fields, HEADER_BYTES, Name, OWN, SqlError, Violation},
    },
    record::{Call, Outcome},
    sql::MAX_TEXT_BYTES,
};

/// How much is inspected of a message other than Query or Parse, or of one longer than [`MAX_TEXT_BYTES`].
const START_BYTES: usize = 4 << 10;
/// Maximum number of messages that wait for a response.
const PIPELINE: usize = 1024;
/// After a longer Parse, the next message waits for the response, so that a pipeline of long texts is not held in
/// memory.
const PIPELINED_PARSE_BYTES: usize = 64 << 10;
/// Maximum recorded length of a text with its literals.
const LITERAL_BYTES: usize = 16 << 10;
/// Sent in place of a refused message. As a query it is a syntax error, and no portal has this name. It appears in the
/// upstream's log.
const REFUSED: &[u8] = b"refused by revolve gate\0";

/// Why a message is not forwarded.
pub(super) enum UnsentMessage {
    Dropped,
    /// The message is processed again once all earlier ones have their response.
    Later,
    Unread(String),
    /// The message fails with this error, and the connection stays open.
    Refused(Box<(SqlError, Call)>),
    /// The connection ends, which rolls its transaction back.
    Cut(Box<SqlError>),
}

impl UnsentMessage {
    pub fn refused(refusal: Refusal, statement: Option<&Arc<Statement>>, literals: Option<String>) -> Self {
        let call = Call { literals, ..call(text_of(statement), Outcome::Refused(refusal.message.clone())) };
        Self::Refused(Box::new((SqlError { is_fatal: false, ..refusal.into() }, call)))
    }

    /// Fails the message with an error that the gate raises on behalf of PostgreSQL.
    pub fn failed(error: SqlError, statement: Option<&Arc<Statement>>) -> Self {
        let call = call(text_of(statement), Outcome::Failed(error.code.clone()));
        Self::Refused(Box::new((error, call)))
    }
}

impl From<Violation> for UnsentMessage {
    fn from(violation: Violation) -> Self {
        Self::Cut(Box::new(violation.into()))
    }
}

impl<G: Guard> Relay<G> {
    /// Relays as many caller messages from `input` as possible. An error ends the connection.
    pub fn requests(&mut self, input: &mut Buffer, output: &mut Buffer) -> Result<Stop, SqlError> {
        loop {
            if !self.request.pass(input, output) {
                return Ok(Stop::Starved(1));
            }
            if let Some(stop) = self.stop(output) {
                return Ok(stop);
            }
            let Some((tag, length)) = wire::header(input.bytes())? else {
                return Ok(Stop::Starved(HEADER_BYTES));
            };
            let is_whole = length <= if matches!(tag, b'Q' | b'P') { MAX_TEXT_BYTES } else { START_BYTES };
            let needed = if is_whole { length } else { START_BYTES };
            let Some(body) = input.bytes().get(HEADER_BYTES..needed) else {
                return Ok(Stop::Starved(needed));
            };
            let is_passed = match self.request(tag, Fields(body), is_whole, output) {
                Ok(()) => true,
                Err(UnsentMessage::Dropped) => false,
                Err(UnsentMessage::Later) => {
                    self.is_held = true;
                    continue;
                }
                Err(UnsentMessage::Unread(text)) => {
                    self.reading = Reading::Asked;
                    return Ok(Stop::Read(text));
                }
                Err(UnsentMessage::Refused(refused)) => {
                    let (error, call) = *refused;
                    self.guard.record(call);
                    self.refuse(tag, body, error, output);
                    false
                }
                Err(UnsentMessage::Cut(error)) => return Err(*error),
            };
            (self.reading, self.current_shape) = (Reading::No, None);
            self.request = Rest { bytes: length, is_passed };
        }
    }

    fn stop(&mut self, output: &mut Buffer) -> Option<Stop> {
        if self.is_copying_in {
            return self.has_left.then_some(Stop::Left);
        }
        self.is_held = self.is_running() && (self.is_held || self.has_left || self.pending.len() >= PIPELINE);
        if self.is_held {
            if !std::mem::replace(&mut self.is_flushed, true) {
                output.message(b'H', &[]);
            }
            return Some(Stop::Waiting);
        }
        if self.has_left {
            return Some(Stop::Left);
        }
        if matches!(self.reading, Reading::Asked) || self.standing == Standing::Terminated {
            return Some(Stop::Waiting);
        }
        match self.batch {
            _ if self.pause == Pause::No => None,
            Batch::Closed if self.is_running() => Some(Stop::Waiting),
            // The result of the gate's own Describe is only valid while its locks are held.
            _ if self.why_busy().is_some() || self.current_shape.is_some() => None,
            Batch::Closed | Batch::Preparing | Batch::Open | Batch::Failed => {
                (self.pause == Pause::ToStop || !self.awaits_id()).then_some(Stop::Paused)
            }
        }
    }

    fn request(
        &mut self,
        tag: u8,
        body: Fields<'_>,
        is_whole: bool,
        output: &mut Buffer,
    ) -> Result<(), UnsentMessage> {
        if self.is_copying_in {
            return self.copy(tag);
        }
        let is_cancelled = std::mem::take(&mut self.is_cancelled);
        match tag {
            b'X' => {
                self.has_left = true;
                Err(UnsentMessage::Dropped)
            }
            b'S' if body.0.is_empty() => {
                self.check_commit(None)?;
                self.expect(Pending::Sync(self.sent + 1), Batch::Closed);
                Ok(())
            }
            // Leftovers of a failed COPY.
            b'd' | b'c' | b'f' => Err(UnsentMessage::Dropped),
            b'H' if body.0.is_empty() => {
                self.is_flushed = true;
                Ok(())
            }
            b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F' if self.batch == Batch::Failed => {
                Err(UnsentMessage::Dropped)
            }
            b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F' if is_cancelled => {
                Err(UnsentMessage::failed(SqlError::cancelled(), None))
            }
            b'Q' => self.query(body, is_whole, output),
            b'P' => self.parse(body, is_whole, output),
            b'B' => self.bind(body, is_whole, output),
            b'E' => self.execute(body),
            b'D' => self.describe(body, output),
            b'C' => self.close(body),
            b'F' => self.function_call(body),
            _ => Err(Violation("the caller sent an unknown message type").into()),
        }
    }

    fn copy(&mut self, tag: u8) -> Result<(), UnsentMessage> {
        match tag {
            b'd' => Ok(()),
            b'c' | b'f' => {
                (self.is_copying_in, self.is_held) = (false, true);
                self.is_flushed = self.batch == Batch::Closed;
                Ok(())
            }
            // The server also ignores Sync and Flush here, unless the COPY has already failed. The gate could not tell
            // which happened.
            b'S' | b'H' => Err(UnsentMessage::Dropped),
            b'X' => {
                self.has_left = true;
                Err(UnsentMessage::Dropped)
            }
            _ => Err(Violation("the caller sent an unexpected message during a COPY").into()),
        }
    }

    fn query(&mut self, body: Fields<'_>, is_whole: bool, output: &mut Buffer) -> Result<(), UnsentMessage> {
        let text = text(body, is_whole)?;
        let (statement, hints) = self.read(text, is_whole, output)?;
        let literals = self.keeps_literals.then(|| literals(text));
        let call = hints.may_signal.then(|| SignalCall::parse(text)).flatten();
        let signal = call.as_ref().and_then(|call| self.signal(call, None));
        // A Query also ends the implicit transaction of the messages before it.
        self.check_commit(None)?;
        let run = self.start(statement, &hints, literals, signal)?;
        self.expect(Pending::Query(run), Batch::Closed);
        let Some(call) = call.filter(|_| signal.is_some()) else { return Ok(()) };
        output.message(b'Q', &[&call.substitute(), &[0]]);
        Err(UnsentMessage::Dropped)
    }

    fn parse(&mut self, body: Fields<'_>, is_whole: bool, output: &mut Buffer) -> Result<(), UnsentMessage> {
        let mut fields = body;
        let name = self.name(&mut fields)?;
        let text = text(fields, is_whole)?;
        let (statement, hints) = self.read(text, is_whole, output)?;
        if let Some(statement) = statement.as_ref().filter(|_| self.is_judged()) {
            self.guard.judge(statement).and_then(|()| self.check_room_for_statement(&name)).map_err(
                |refusal| {
                    UnsentMessage::refused(
                        refusal,
                        Some(statement),
                        self.keeps_literals.then(|| literals(text)),
                    )
                },
            )?;
        }
        self.is_held |= body.0.len() > PIPELINED_PARSE_BYTES;
        let prepared = Arc::new(Prepared {
            parse: if is_whole { body.0.into() } else { Box::default() },
            shape: OnceLock::new(),
            is_missing: false,
            text_settings: self.lexing.settings_for(text),
            statement,
            hints,
        });
        self.expect(Pending::Parse { name, prepared, is_own: false }, Batch::Preparing);
        Ok(())
    }

    fn bind(
        &mut self,
        mut body: Fields<'_>,
        is_whole: bool,
        output: &mut Buffer,
    ) -> Result<(), UnsentMessage> {
        let (name, statement) = (self.name(&mut body)?, self.name(&mut body)?);
        let Some(prepared) = self.use_statement(&statement, output)? else {
            self.allow_unknown("prepared statement", &statement)?;
            self.expect(Pending::Bind(name, None), Batch::Open);
            return Ok(());
        };
        if self.is_judged() {
            self.check_room_for_portal(&name)
                .map_err(|refusal| UnsentMessage::refused(refusal, None, None))?;
        }
        let named = prepared.hints.setting_parameters;
        if named != 0 {
            let names = body.parameters().take(64).enumerate().filter(|(index, _)| named >> index & 1 == 1);
            names.for_each(|(_, name)| self.custom_settings.note(name.unwrap_or_default()));
        }
        let literals = self.keeps_literals.then(|| with_parameters(&prepared, body).into());
        if prepared.hints.may_signal
            && is_whole
            && let Some(call) = SignalCall::parse(prepared.text())
            && let Some((process_id, result_formats)) = bound_process_id(body)
            && let signal @ Some(_) = self.signal(&call, process_id)
        {
            self.parse_own(&[&call.substitute()[..], &[0; 3]].concat(), output);
            output.message(b'B', &[name.as_bytes(), &[0], OWN, &[0; 5], result_formats]);
            self.expect(Pending::Bind(name, Some(Portal { prepared, literals, signal })), Batch::Open);
            self.close_own(output);
            return Err(UnsentMessage::Dropped);
        }
        self.expect(Pending::Bind(name, Some(Portal { prepared, literals, signal: None })), Batch::Open);
        Ok(())
    }

    fn execute(&mut self, mut body: Fields<'_>) -> Result<(), UnsentMessage> {
        let name = self.name(&mut body)?;
        let run = if let Some(Portal { prepared, literals, signal }) = self.use_portal(&name)? {
            let literals = literals.as_deref().map(str::to_owned);
            self.start(prepared.statement.clone(), &prepared.hints, literals, signal)?
        } else {
            self.allow_unknown("portal", &name)?;
            self.start_unreadable("Execute")?
        };
        self.expect(Pending::Execute(run), Batch::Open);
        Ok(())
    }

    fn describe(&mut self, mut body: Fields<'_>, output: &mut Buffer) -> Result<(), UnsentMessage> {
        let (kind, name) = (body.array()?, self.name(&mut body)?);
        let described = if kind == *b"S" {
            self.use_statement(&name, output)?
        } else {
            // Some drivers describe only the portal, right after its Bind. They do not use the unnamed statement again.
            let portal = self.pending.back().and_then(|last| last.portal(&name)).flatten();
            portal.map(|portal| &portal.prepared).filter(|it| !it.parse.starts_with(&[0])).cloned()
        };
        self.expect(Pending::Describe(described.filter(|it| it.shape.get().is_none())), Batch::Preparing);
        Ok(())
    }

    fn close(&mut self, mut body: Fields<'_>) -> Result<(), UnsentMessage> {
        let pending = match (body.array()?, self.name(&mut body)?) {
            ([b'S'], name) => Pending::CloseStatement { name, is_own: false },
            (_, name) => Pending::ClosePortal(name),
        };
        self.expect(pending, Batch::Preparing);
        Ok(())
    }

    fn function_call(&mut self, mut body: Fields<'_>) -> Result<(), UnsentMessage> {
        if self.is_judged() {
            let message =
                "a policy applies to this caller's SQL, and cannot be checked for a fast-path function call";
            let remedy =
                "call the function by SELECT, such as `lo_get` or `lo_from_bytea` for a large object";
            return Err(UnsentMessage::refused(Refusal::new(Cause::Forbidden, message, remedy), None, None));
        }
        let run = self.start_unreadable(&format!("FunctionCall {}", u32::from_be_bytes(body.array()?)))?;
        self.expect(Pending::Function(run), Batch::Closed);
        Ok(())
    }

    /// Returns the signal to deliver if the call targets one of the gate's connections.
    fn signal(&self, call: &SignalCall<'_>, parameter: Option<i32>) -> Option<Signal> {
        let connection = match call.process {
            ProcessArgument::Id(process_id) => self.guard.connection_of(process_id)?,
            ProcessArgument::FirstParameter => self.guard.connection_of(parameter?)?,
            ProcessArgument::Own => self.key,
        };
        Some(Signal { kind: call.kind, connection })
    }

    fn start_unreadable(&mut self, message: &str) -> Result<Run, UnsentMessage> {
        let statement = (self.mode != Mode::Counted).then(|| unreadable(message));
        self.start(statement, &Hints::default(), None, None)
    }

    /// Counts and authorizes the request that will be the next message to the upstream.
    fn start(
        &mut self,
        statement: Option<Arc<Statement>>,
        hints: &Hints,
        literals: Option<String>,
        signal: Option<Signal>,
    ) -> Result<Run, UnsentMessage> {
        let own_signal = signal.filter(|signal| signal.connection == self.key);
        if own_signal.is_some() && self.is_running() {
            return Err(UnsentMessage::Later);
        }
        if let Some(statement) = statement.as_ref().filter(|_| self.is_judged()) {
            self.check_commit(Some((self.resolved(statement), hints)))?;
        }
        let number = self.sent + 1;
        let verdict = self.guard.count_request().and_then(|()| match &statement {
            Some(statement) => self.admit(statement, hints, number),
            None => Ok(()),
        });
        if let Err(refusal) = verdict {
            return Err(UnsentMessage::refused(refusal, statement.as_ref(), literals));
        }
        self.requests += 1;
        match own_signal.map(|signal| signal.kind) {
            Some(SignalKind::Cancel) => {
                return Err(UnsentMessage::failed(SqlError::cancelled(), statement.as_ref()));
            }
            Some(SignalKind::Terminate) => return Err(self.cut(terminated(), statement.as_deref())),
            None => {}
        }
        self.is_held |= hints.is_barrier || (self.is_judged() && hints.may_take_name);
        self.lexing.may_change |= hints.may_change_lexing;
        if hints.reads_sequence {
            self.sequences.patience = Sequences::PATIENCE_AFTER_READ;
        }
        let (began, subject) = (self.begin_call(), hints.subject.map(Box::new));
        Ok(Run { number, statement, began, literals, subject, signal, failure: None, rows: 0, bytes: 0 })
    }

    /// Cuts the connection if the commit is refused, because a driver treats a failed commit as the end of its
    /// transaction.
    fn check_commit(&self, request: Option<(&Statement, &Hints)>) -> Result<(), UnsentMessage> {
        self.judge_commit(request).map_err(|refusal| self.cut(refusal.into(), request.map(|(it, _)| it)))
    }

    fn cut(&self, error: SqlError, statement: Option<&Statement>) -> UnsentMessage {
        let what = statement.map(|statement| Arc::clone(&statement.text)).unwrap_or_default();
        self.guard.record(call(what, Outcome::Cut(error.message.clone())));
        UnsentMessage::Cut(Box::new(error))
    }

    /// Allows an untracked statement or portal, which SQL may have created, unless a policy applies. The gate would not
    /// know what it runs.
    fn allow_unknown(&self, kind: &str, name: &Name) -> Result<(), UnsentMessage> {
        if !self.is_judged() {
            return Ok(());
        }
        let message = format!("{kind} \"{}\" does not exist", name.as_bytes().escape_ascii());
        let remedy = "the gate knows only those that were created with the extended protocol";
        Err(UnsentMessage::refused(Refusal::new(Cause::Malformed, message, remedy), None, None))
    }

    fn name(&mut self, fields: &mut Fields<'_>) -> Result<Name, Violation> {
        let name = fields.text()?;
        if name == OWN {
            return Err(Violation("the name `revolve gate` is reserved"));
        }
        // The server converts names to its own encoding, so two different names may become equal.
        self.has_doubtful_names |= !name.is_ascii();
        Ok(Name::new(name))
    }

    /// Sends a failing message in place of a refused one, so that the transaction is aborted as after any other error.
    fn refuse(&mut self, tag: u8, body: &[u8], error: SqlError, output: &mut Buffer) {
        let error = Box::new(error);
        if matches!(tag, b'Q' | b'F') {
            output.message(b'Q', &[REFUSED]);
            return self.expect(Pending::Refused { error, is_query: true }, Batch::Closed);
        }
        if tag == b'P' && body.first() == Some(&0) {
            output.message(b'C', &[b"S\0"]);
            self.expect(Pending::CloseStatement { name: Name::UNNAMED, is_own: true }, Batch::Open);
        }
        // The caller may have created a portal with that name.
        output.message(b'C', &[b"P", REFUSED]);
        self.expect(Pending::Own(None), Batch::Open);
        output.message(b'D', &[b"P", REFUSED]);
        self.expect(Pending::Refused { error, is_query: false }, Batch::Failed);
    }

    /// Queues the expected response to a message. `batch` is the new batch state, except that an open batch never goes
    /// back to preparing.
    pub(super) fn expect(&mut self, pending: Pending, batch: Batch) {
        self.lexing.is_stale = true;
        self.standing = Standing::Used;
        self.pending.push_back(pending);
        self.sent += 1;
        if (self.batch, batch) != (Batch::Open, Batch::Preparing) {
            self.batch = batch;
        }
        self.is_flushed = batch == Batch::Closed;
        if batch == Batch::Closed {
            self.policy.last_sync = self.sent;
        }
    }
}

/// Returns the string at the start of `fields`. For a truncated message, returns the part that is available.
fn text(mut fields: Fields<'_>, is_whole: bool) -> Result<&[u8], Violation> {
    let all = fields.0;
    fields.text().or_else(|short| if is_whole { Err(short) } else { Ok(all) })
}

fn text_of(statement: Option<&Arc<Statement>>) -> Arc<str> {
    statement.map(|statement| Arc::clone(&statement.text)).unwrap_or_default()
}

fn literals(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(LITERAL_BYTES)]).into_owned()
}

fn with_parameters(prepared: &Prepared, bind: Fields<'_>) -> String {
    let mut text = literals(prepared.text());
    for (number, value) in (1..).zip(bind.parameters()) {
        let value = value.map_or_else(|| "NULL".to_owned(), |value| format!("'{}'", value.escape_ascii()));
        write!(text, "\n-- ${number} = {value}").expect("writing to a String cannot fail");
    }
    text
}
