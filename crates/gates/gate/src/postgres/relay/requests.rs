//! Handles the caller's messages. The `wire` module lists their tags.

mod extended;

use std::sync::Arc;

use super::{
    AnalysisState, BackendSignal, BatchState, InFlightRequest, MessageRemainder, PauseRequest,
    PendingResponse, ProtocolRelay, RelayGuard, RelayMode, SequenceTracker, SignalKind, StopReason,
    UpstreamStatus, instant_call,
    signal::{ProcessArgument, SignalCall, terminated_error},
};
use crate::{
    AnalyzedStatement, Refusal, RefusalCause,
    postgres::{
        buffer::MessageBuffer,
        hints::SqlHints,
        relay::analysis::truncated_statement,
        wire,
        wire::{FieldReader, HEADER_BYTES, PreparedName, ProtocolError, SqlError},
    },
    record::{GateCall, RequestOutcome},
    sql::MAX_TEXT_BYTES,
};

/// How much is inspected of a message that has no SQL and no name of a setting, or of one longer than [`MAX_TEXT_BYTES`].
const INSPECTED_BYTES: usize = 4 << 10;
/// Maximum number of messages that wait for a response.
const MAX_PIPELINE_DEPTH: usize = 1024;
/// Maximum recorded length of a text with its literals.
const MAX_LITERAL_BYTES: usize = 16 << 10;
/// Sent in place of a refused message. It fails both as a query and as the name of a portal to describe, and appears in
/// the upstream's log.
const REFUSAL_MARKER: &[u8] = b"refused by revolve gate\0";

/// Why a message is not forwarded.
pub(super) enum UnsentMessage {
    /// The upstream does not need the message, or the gate has already sent a replacement for it.
    Dropped,
    /// The message is processed again once all earlier ones have their response.
    Deferred,
    NeedsAnalysis(String),
    /// The message fails with this error, and the connection stays open.
    Refused(Box<(SqlError, GateCall)>),
    /// The connection ends, which rolls its transaction back.
    CloseConnection(Box<SqlError>),
}

impl UnsentMessage {
    pub fn refused(
        refusal: Refusal,
        statement: Option<&Arc<AnalyzedStatement>>,
        literals: Option<String>,
    ) -> Self {
        let call = GateCall {
            literals,
            ..instant_call(statement_text(statement), RequestOutcome::Refused(refusal.message.clone()))
        };
        Self::Refused(Box::new((SqlError { is_fatal: false, ..refusal.into() }, call)))
    }

    /// Fails the message with an error that the gate raises on behalf of PostgreSQL.
    pub fn failed(error: SqlError, statement: Option<&Arc<AnalyzedStatement>>) -> Self {
        let call = instant_call(statement_text(statement), RequestOutcome::Failed(error.code.clone()));
        Self::Refused(Box::new((error, call)))
    }
}

impl From<ProtocolError> for UnsentMessage {
    fn from(error: ProtocolError) -> Self {
        Self::CloseConnection(Box::new(error.into()))
    }
}

impl<G: RelayGuard> ProtocolRelay<G> {
    /// Relays as many caller messages from `input` as possible. An error ends the connection.
    pub fn relay_requests(
        &mut self,
        input: &mut MessageBuffer,
        output: &mut MessageBuffer,
    ) -> Result<StopReason, SqlError> {
        loop {
            if !self.request_remainder.drain(input, output) {
                return Ok(StopReason::NeedsInput(1));
            }
            if let Some(stop) = self.check_stop(output) {
                return Ok(stop);
            }
            let Some((tag, length)) = wire::parse_header(input.bytes())? else {
                return Ok(StopReason::NeedsInput(HEADER_BYTES));
            };
            let needs_whole =
                matches!(tag, b'Q' | b'P') || (tag == b'B' && self.custom_settings.has_bound_names);
            let max_buffered = if needs_whole { MAX_TEXT_BYTES } else { INSPECTED_BYTES };
            let is_whole = length <= max_buffered;
            let needed_bytes = if is_whole { length } else { INSPECTED_BYTES };
            let Some(body) = input.bytes().get(HEADER_BYTES..needed_bytes) else {
                return Ok(StopReason::NeedsInput(needed_bytes));
            };
            let is_forwarded = match self.handle_request(tag, FieldReader(body), is_whole, output) {
                Ok(()) => true,
                Err(UnsentMessage::Dropped) => false,
                Err(UnsentMessage::Deferred) => {
                    self.is_holding_requests = true;
                    continue;
                }
                Err(UnsentMessage::NeedsAnalysis(text)) => {
                    self.analysis = AnalysisState::Requested;
                    return Ok(StopReason::NeedsAnalysis(text));
                }
                Err(UnsentMessage::Refused(refused)) => {
                    let (error, call) = *refused;
                    self.guard.record(call);
                    self.send_failing_message(tag, body, error, output);
                    false
                }
                Err(UnsentMessage::CloseConnection(error)) => return Err(*error),
            };
            (self.analysis, self.current_shape) = (AnalysisState::Idle, None);
            self.request_remainder = MessageRemainder { bytes: length, is_forwarded };
        }
    }

    /// Returns why the next message cannot be relayed now. A requested pause only begins between transactions.
    fn check_stop(&mut self, output: &mut MessageBuffer) -> Option<StopReason> {
        if self.is_copying_in {
            return self.has_caller_left.then_some(StopReason::CallerLeft);
        }
        self.is_holding_requests = self.is_running()
            && (self.is_holding_requests || self.has_caller_left || self.pending.len() >= MAX_PIPELINE_DEPTH);
        if self.is_holding_requests {
            // Without a Flush, the upstream may keep the awaited responses in its buffer.
            if !std::mem::replace(&mut self.is_flushed, true) {
                output.put_message(b'H', &[]);
            }
            return Some(StopReason::Waiting);
        }
        if self.has_caller_left {
            return Some(StopReason::CallerLeft);
        }
        if matches!(self.analysis, AnalysisState::Requested)
            || self.upstream_status == UpstreamStatus::Terminated
        {
            return Some(StopReason::Waiting);
        }
        match self.batch {
            _ if self.pause == PauseRequest::No => None,
            BatchState::Closed if self.is_running() => Some(StopReason::Waiting),
            // The result of the gate's own Describe is only valid while its locks are held.
            _ if self.busy_reason().is_some() || self.current_shape.is_some() => None,
            BatchState::Closed | BatchState::Preparing | BatchState::Open | BatchState::Failed => {
                (self.pause == PauseRequest::ToStop || !self.may_query_insert_id())
                    .then_some(StopReason::Paused)
            }
        }
    }

    fn handle_request(
        &mut self,
        tag: u8,
        body: FieldReader<'_>,
        is_whole: bool,
        output: &mut MessageBuffer,
    ) -> Result<(), UnsentMessage> {
        if self.is_copying_in {
            return self.handle_copy_message(tag);
        }
        let is_cancelled = std::mem::take(&mut self.is_cancelled);
        match tag {
            b'X' => {
                self.has_caller_left = true;
                Err(UnsentMessage::Dropped)
            }
            b'S' if body.0.is_empty() => {
                self.check_commit(None)?;
                self.expect_response(PendingResponse::Sync(self.last_message_number + 1), BatchState::Closed);
                Ok(())
            }
            // Leftovers of a failed COPY.
            b'd' | b'c' | b'f' => Err(UnsentMessage::Dropped),
            b'H' if body.0.is_empty() => {
                self.is_flushed = true;
                Ok(())
            }
            b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F' if self.batch == BatchState::Failed => {
                Err(UnsentMessage::Dropped)
            }
            b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F' if is_cancelled => {
                Err(UnsentMessage::failed(SqlError::cancelled(), None))
            }
            b'Q' => self.handle_query(body, is_whole, output),
            b'P' => self.handle_parse(body, is_whole, output),
            b'B' => self.handle_bind(body, is_whole, output),
            b'E' => self.handle_execute(body),
            b'D' => self.handle_describe(body, output),
            b'C' => self.handle_close(body),
            b'F' => self.handle_function_call(body),
            _ => Err(ProtocolError("the caller sent an unknown message type").into()),
        }
    }

    fn handle_copy_message(&mut self, tag: u8) -> Result<(), UnsentMessage> {
        match tag {
            b'd' => Ok(()),
            b'c' | b'f' => {
                // CopyDone or CopyFail. The next request waits for the result of the COPY, which the upstream sends
                // without a Flush only if a Query started it.
                (self.is_copying_in, self.is_holding_requests) = (false, true);
                self.is_flushed = self.batch == BatchState::Closed;
                Ok(())
            }
            // The server also ignores Sync and Flush here, unless the COPY has already failed. The gate could not tell
            // which happened.
            b'S' | b'H' => Err(UnsentMessage::Dropped),
            b'X' => {
                self.has_caller_left = true;
                Err(UnsentMessage::Dropped)
            }
            _ => Err(ProtocolError("the caller sent an unexpected message during a COPY").into()),
        }
    }

    fn handle_query(
        &mut self,
        body: FieldReader<'_>,
        is_whole: bool,
        output: &mut MessageBuffer,
    ) -> Result<(), UnsentMessage> {
        let text = read_sql_text(body, is_whole)?;
        let (statement, hints) = self.analyze_text(text, is_whole, output)?;
        let literals = self.keeps_literals.then(|| text_with_literals(text));
        let call = hints.may_signal.then(|| SignalCall::parse(text)).flatten();
        let signal = call.as_ref().and_then(|call| self.resolve_signal(call, None));
        // A Query also ends the implicit transaction of the messages before it.
        self.check_commit(None)?;
        let request = self.start_request(statement, &hints, literals, signal)?;
        self.expect_response(PendingResponse::Query(request), BatchState::Closed);
        if signal.is_some()
            && let Some(call) = call
        {
            output.put_message(b'Q', &[&call.substitute(), &[0]]);
            return Err(UnsentMessage::Dropped);
        }
        Ok(())
    }

    fn handle_function_call(&mut self, mut body: FieldReader<'_>) -> Result<(), UnsentMessage> {
        if self.checks_policies() {
            let message =
                "a policy applies to this caller's SQL, and cannot be checked for a fast-path function call";
            let remedy =
                "call the function by SELECT, such as `lo_get` or `lo_from_bytea` for a large object";
            return Err(UnsentMessage::refused(
                Refusal::new(RefusalCause::Forbidden, message, remedy),
                None,
                None,
            ));
        }
        let request =
            self.start_unknown_request(&format!("FunctionCall {}", u32::from_be_bytes(body.read_array()?)))?;
        self.expect_response(PendingResponse::Function(request), BatchState::Closed);
        Ok(())
    }

    /// Returns the signal to deliver if the call targets one of the gate's connections.
    fn resolve_signal(&self, call: &SignalCall<'_>, parameter: Option<i32>) -> Option<BackendSignal> {
        let connection = match call.process {
            ProcessArgument::Id(process_id) => self.guard.find_connection(process_id)?,
            ProcessArgument::FirstParameter => self.guard.find_connection(parameter?)?,
            ProcessArgument::Own => self.cancel_key,
        };
        Some(BackendSignal { kind: call.kind, connection })
    }

    /// Starts a request whose SQL is not known, and records `message` in its place.
    fn start_unknown_request(&mut self, message: &str) -> Result<InFlightRequest, UnsentMessage> {
        let statement = (self.mode != RelayMode::Counted).then(|| truncated_statement(message));
        self.start_request(statement, &SqlHints::default(), None, None)
    }

    /// Counts and authorizes the request that will be the next message to the upstream.
    fn start_request(
        &mut self,
        statement: Option<Arc<AnalyzedStatement>>,
        hints: &SqlHints,
        literals: Option<String>,
        signal: Option<BackendSignal>,
    ) -> Result<InFlightRequest, UnsentMessage> {
        let own_signal = signal.filter(|signal| signal.connection == self.cancel_key);
        // A signal to the caller's own connection takes effect below, so earlier requests must finish first.
        if own_signal.is_some() && self.is_running() {
            return Err(UnsentMessage::Deferred);
        }
        if self.checks_policies()
            && let Some(statement) = &statement
        {
            self.check_commit(Some((self.latest_analysis(statement), hints)))?;
        }
        let number = self.last_message_number + 1;
        let verdict = self.guard.count_request().and_then(|()| match &statement {
            Some(statement) => self.authorize_and_track(statement, hints, number),
            None => Ok(()),
        });
        if let Err(refusal) = verdict {
            return Err(UnsentMessage::refused(refusal, statement.as_ref(), literals));
        }
        self.request_count += 1;
        match own_signal.map(|signal| signal.kind) {
            Some(SignalKind::Cancel) => {
                return Err(UnsentMessage::failed(SqlError::cancelled(), statement.as_ref()));
            }
            Some(SignalKind::Terminate) => {
                return Err(self.cut_connection(terminated_error(), statement.as_deref()));
            }
            None => {}
        }
        self.is_holding_requests |= hints.is_barrier || (self.checks_policies() && hints.may_reassign_name);
        self.lexing.may_change |= hints.may_change_lexing;
        if hints.may_create_name {
            self.lexing.record_prepare();
        }
        if hints.reads_sequence {
            self.sequences.inserts_remaining = SequenceTracker::INSERTS_AFTER_READ;
        }
        let (started_at, subject) = (self.begin_call(), hints.subject.map(Box::new));
        Ok(InFlightRequest {
            number,
            statement,
            started_at,
            literals,
            subject,
            signal,
            failure: None,
            rows: 0,
            bytes: 0,
        })
    }

    /// Cuts the connection if the commit is refused, because a driver treats a failed commit as the end of its
    /// transaction.
    fn check_commit(&self, request: Option<(&AnalyzedStatement, &SqlHints)>) -> Result<(), UnsentMessage> {
        self.authorize_commit(request)
            .map_err(|refusal| self.cut_connection(refusal.into(), request.map(|(statement, _)| statement)))
    }

    fn cut_connection(&self, error: SqlError, statement: Option<&AnalyzedStatement>) -> UnsentMessage {
        let text = statement.map(|statement| Arc::clone(&statement.text)).unwrap_or_default();
        self.guard.record(instant_call(text, RequestOutcome::Aborted(error.message.clone())));
        UnsentMessage::CloseConnection(Box::new(error))
    }

    /// Sends a failing message in place of a refused one, so that the transaction is aborted as after any other error.
    fn send_failing_message(&mut self, tag: u8, body: &[u8], error: SqlError, output: &mut MessageBuffer) {
        let error = Box::new(error);
        if matches!(tag, b'Q' | b'F') {
            output.put_message(b'Q', &[REFUSAL_MARKER]);
            return self
                .expect_response(PendingResponse::Refused { error, is_query: true }, BatchState::Closed);
        }
        // In PostgreSQL, a failed Parse of the unnamed statement discards the previous one, so close that.
        if tag == b'P' && body.first() == Some(&0) {
            output.put_message(b'C', &[b"S\0"]);
            self.expect_response(
                PendingResponse::CloseStatement { name: PreparedName::UNNAMED, is_own: true },
                BatchState::Open,
            );
        }
        // A Describe of a missing portal fails. Close it first, in case the caller has created one with that name.
        output.put_message(b'C', &[b"P", REFUSAL_MARKER]);
        self.expect_response(PendingResponse::Injected(None), BatchState::Open);
        output.put_message(b'D', &[b"P", REFUSAL_MARKER]);
        self.expect_response(PendingResponse::Refused { error, is_query: false }, BatchState::Failed);
    }

    /// Queues the expected response to a message. `batch` is the new batch state, except that an open batch never goes
    /// back to preparing.
    pub(super) fn expect_response(&mut self, pending: PendingResponse, batch: BatchState) {
        self.lexing.is_stale = true;
        self.upstream_status = UpstreamStatus::Used;
        self.pending.push_back(pending);
        self.last_message_number += 1;
        if (self.batch, batch) != (BatchState::Open, BatchState::Preparing) {
            self.batch = batch;
        }
        self.is_flushed = batch == BatchState::Closed;
        if batch == BatchState::Closed {
            self.policy.last_sync = self.last_message_number;
        }
    }
}

/// Returns the string at the start of `fields`. For a truncated message, returns the part that is available.
fn read_sql_text(mut fields: FieldReader<'_>, is_whole: bool) -> Result<&[u8], ProtocolError> {
    let available = fields.0;
    fields.read_cstr().or_else(|error| if is_whole { Err(error) } else { Ok(available) })
}

fn statement_text(statement: Option<&Arc<AnalyzedStatement>>) -> Arc<str> {
    statement.map(|statement| Arc::clone(&statement.text)).unwrap_or_default()
}

fn text_with_literals(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(MAX_LITERAL_BYTES)]).into_owned()
}
