//! The caller's messages.

use std::{fmt::Write as _, sync::Arc, time::Instant};

use super::{
    Batch, Guard, Pause, Pending, Portal, Prepared, Reading, Relay, Rest, Run, Sequences, Standing, Stop,
    call,
    lexing::{Lexing, SETTINGS},
};
use crate::{
    Cause, Refusal, Statement,
    postgres::{
        buffer::Buffer,
        hints::Hints,
        wire::{self, Fields, HEADER_BYTES, Name, OWN, OWN_MESSAGES, SqlError, Violation},
    },
    record::{Call, Outcome},
    sql::MAX_TEXT_BYTES,
};

/// Where nothing is judged, a longer Query or Parse streams through.
const TEXT_BYTES: usize = 1 << 20;
/// How much of another message is looked at.
const START_BYTES: usize = 4 << 10;
/// Messages that may wait for their answers.
const PIPELINE: usize = 1024;
const STATEMENTS: usize = 20_000;
const STATEMENT_BYTES: usize = 64 << 20;
const PORTALS: usize = 4096;
/// Of a text with its literals, in a record.
const LITERAL_BYTES: usize = 16 << 10;
/// As a query it is a syntax error, and no portal has this name. The upstream's log shows it.
const REFUSED: &[u8] = b"refused by revolve gate\0";

/// Why a message is not sent on.
enum Unsent {
    Dropped,
    /// It is looked at again when everything before it is answered.
    Later,
    Unread(String),
    Refused(Refusal, Box<Call>),
    Violation(Violation),
}

impl From<Violation> for Unsent {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

impl<G: Guard> Relay<G> {
    /// Takes as many messages from `input` as can be taken now.
    pub fn requests(&mut self, input: &mut Buffer, output: &mut Buffer) -> Result<Stop, Violation> {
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
            let is_whole = length
                <= match tag {
                    b'Q' | b'P' if self.judges => MAX_TEXT_BYTES,
                    b'Q' | b'P' => TEXT_BYTES,
                    _ => START_BYTES,
                };
            let needed = if is_whole { length } else { START_BYTES };
            let Some(body) = input.bytes().get(HEADER_BYTES..needed) else {
                return Ok(Stop::Starved(needed));
            };
            let is_passed = match self.request(tag, Fields(body), is_whole, output) {
                Ok(()) => true,
                Err(Unsent::Dropped) => false,
                Err(Unsent::Later) => {
                    self.is_held = true;
                    continue;
                }
                Err(Unsent::Unread(text)) => {
                    self.reading = Reading::Asked;
                    return Ok(Stop::Read(text));
                }
                Err(Unsent::Refused(refusal, call)) => {
                    self.guard.record(*call);
                    self.refuse(tag, body, refusal, output);
                    false
                }
                Err(Unsent::Violation(violation)) => return Err(violation),
            };
            self.reading = Reading::No;
            self.request = Rest { bytes: length, is_passed };
        }
    }

    /// Whether a text would be read by the upstream now as it was when it was judged.
    pub fn can_repeat(&self, text: &[u8]) -> bool {
        !self.judges || self.lexing.check(text).is_ok()
    }

    fn stop(&mut self, output: &mut Buffer) -> Option<Stop> {
        if self.is_copying_in && !self.has_left {
            return None;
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
        if self.pause == Pause::No || self.batch != Batch::Closed {
            return None;
        }
        if self.is_running() {
            return Some(Stop::Waiting);
        }
        (!self.is_in_transaction && (self.pause == Pause::ToStop || !self.awaits_id()))
            .then_some(Stop::Paused)
    }

    fn request(
        &mut self,
        tag: u8,
        body: Fields<'_>,
        is_whole: bool,
        output: &mut Buffer,
    ) -> Result<(), Unsent> {
        if self.is_copying_in {
            return self.copy(tag);
        }
        match tag {
            b'X' => {
                self.has_left = true;
                Err(Unsent::Dropped)
            }
            b'S' if body.0.is_empty() => {
                self.expect(Pending::Sync, Batch::Closed);
                Ok(())
            }
            // What a failed COPY has left.
            b'd' | b'c' | b'f' => Err(Unsent::Dropped),
            b'H' if body.0.is_empty() => {
                self.is_flushed = true;
                Ok(())
            }
            b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F' if self.batch == Batch::Failed => {
                Err(Unsent::Dropped)
            }
            b'Q' => self.query(body, is_whole, output),
            b'P' => self.parse(body, is_whole, output),
            b'B' => self.bind(body, output),
            b'E' => self.execute(body),
            b'D' => self.describe(body, output),
            b'C' => self.close(body),
            b'F' => self.function_call(),
            _ => Err(Violation("the caller sent a message that the protocol does not have").into()),
        }
    }

    fn copy(&mut self, tag: u8) -> Result<(), Unsent> {
        match tag {
            b'd' => Ok(()),
            b'c' | b'f' => {
                (self.is_copying_in, self.is_held, self.is_flushed) = (false, true, false);
                Ok(())
            }
            // The server ignores them too, unless the COPY has failed by then; the gate could not tell which.
            b'S' | b'H' => Err(Unsent::Dropped),
            _ => Err(Violation("the caller sent another message than data during a COPY").into()),
        }
    }

    fn query(&mut self, mut body: Fields<'_>, is_whole: bool, output: &mut Buffer) -> Result<(), Unsent> {
        let text = is_whole.then(|| body.text()).transpose()?;
        let (statement, hints) = self.read(text, output)?;
        let literals = self.keeps_literals.then(|| literals(text.unwrap_or_default()));
        let run = self.start(statement, hints, literals)?;
        self.expect(Pending::Query(run), Batch::Closed);
        Ok(())
    }

    fn parse(&mut self, body: Fields<'_>, is_whole: bool, output: &mut Buffer) -> Result<(), Unsent> {
        let mut fields = body;
        let name = self.name(&mut fields)?;
        let text = is_whole.then(|| fields.text()).transpose()?;
        let (statement, hints) = self.read(text, output)?;
        let refused = |refusal| {
            let literals = self.keeps_literals.then(|| literals(text.unwrap_or_default()));
            refused(refusal, statement.as_ref(), literals)
        };
        if let Some(statement) = &statement {
            self.guard.judge(statement).map_err(refused)?;
        }
        if name != Name::UNNAMED
            && (self.statements.len() >= STATEMENTS || self.statement_bytes > STATEMENT_BYTES)
        {
            let message = "this connection has more prepared statements than the gate keeps";
            return Err(refused(Refusal::new(Cause::Limit, message, "close those that are no longer used")));
        }
        // A pipeline of long texts would otherwise be kept whole.
        self.is_held |= body.0.len() > STATEMENT_BYTES / PIPELINE;
        let parse = if is_whole { body.0.into() } else { Box::default() };
        let prepared = Arc::new(Prepared { parse, is_missing: false, statement, hints });
        self.expect(Pending::Parse { name, prepared, is_own: false }, Batch::Open);
        Ok(())
    }

    fn bind(&mut self, mut body: Fields<'_>, output: &mut Buffer) -> Result<(), Unsent> {
        let (name, statement) = (self.name(&mut body)?, self.name(&mut body)?);
        let prepared = self.use_statement(statement, output)?;
        if self.judges && prepared.is_none() {
            return Err(unknown("prepared statement", &statement));
        }
        if self.portals.len() >= PORTALS && name != Name::UNNAMED {
            let message = "this transaction has more portals than the gate keeps";
            return Err(refused(Refusal::new(Cause::Limit, message, "close some"), None, None));
        }
        let portal = prepared.map(|prepared| {
            let named = prepared.hints.setting_parameters;
            if named != 0 {
                let names =
                    body.parameters().take(64).enumerate().filter(|(index, _)| named >> index & 1 == 1);
                names.for_each(|(_, name)| self.custom_settings.note(name.unwrap_or_default()));
            }
            Portal {
                literals: self.keeps_literals.then(|| with_parameters(&prepared, body).into()),
                prepared,
            }
        });

        self.expect(Pending::Bind(name, portal), Batch::Open);
        Ok(())
    }

    fn execute(&mut self, mut body: Fields<'_>) -> Result<(), Unsent> {
        let name = self.name(&mut body)?;
        let pending = self.newest(|pending| pending.portal(&name))?;
        let run = match pending.unwrap_or_else(|| self.portals.get(&name)) {
            Some(Portal { prepared, literals }) => self.start(
                prepared.statement.clone(),
                prepared.hints,
                literals.as_deref().map(str::to_owned),
            )?,
            None if self.judges => return Err(unknown("portal", &name)),
            None => self.start(None, Hints::default(), None)?,
        };
        self.expect(Pending::Execute(run), Batch::Open);
        Ok(())
    }

    fn describe(&mut self, mut body: Fields<'_>, output: &mut Buffer) -> Result<(), Unsent> {
        if body.array()? == *b"S" {
            let name = self.name(&mut body)?;
            self.use_statement(name, output)?;
        }
        self.expect(Pending::Describe, Batch::Open);
        Ok(())
    }

    fn close(&mut self, mut body: Fields<'_>) -> Result<(), Unsent> {
        let pending = match (body.array()?, self.name(&mut body)?) {
            ([b'S'], name) => Pending::CloseStatement { name, is_own: false },
            (_, name) => Pending::ClosePortal(name),
        };
        self.expect(pending, Batch::Open);
        Ok(())
    }

    fn function_call(&mut self) -> Result<(), Unsent> {
        if self.judges {
            let message = "the gate cannot judge a call by the fast-path interface";
            return Err(refused(
                Refusal::new(Cause::Forbidden, message, "call the function by SELECT"),
                None,
                None,
            ));
        }
        self.start(None, Hints::default(), None)?;
        self.expect(Pending::Function, Batch::Closed);
        Ok(())
    }

    /// What a text does, where that is judged, and its hints. `None` is a text that is too long.
    fn read(
        &mut self,
        text: Option<&[u8]>,
        output: &mut Buffer,
    ) -> Result<(Option<Arc<Statement>>, Hints), Unsent> {
        let statement = match text {
            _ if !self.judges => None,
            Some(text) => Some(self.statement(text, output)?),
            None => {
                let message =
                    format!("the gate judges no statement of more than {} MiB", MAX_TEXT_BYTES >> 20);
                let refusal =
                    Refusal::new(Cause::Malformed, message, "send long values as parameters or by COPY");
                return Err(refused(refusal, None, None));
            }
        };
        Ok((statement, text.map_or(Hints::UNREAD, |text| Hints::of(text, &mut self.custom_settings))))
    }

    fn statement(&mut self, text: &[u8], output: &mut Buffer) -> Result<Arc<Statement>, Unsent> {
        self.check_lexing(text, output)?;
        let statement = match (&self.reading, str::from_utf8(text)) {
            (Reading::Done(statement), _) => statement.clone(),
            (_, Ok(text)) => Ok(self.guard.known(text).ok_or_else(|| Unsent::Unread(text.to_owned()))?),
            (_, Err(_)) => Err(Refusal::new(Cause::Malformed, "the statement is not UTF-8", "")),
        };
        statement.map_err(|refusal| refused(refusal, None, None))
    }

    fn check_lexing(&mut self, text: &[u8], output: &mut Buffer) -> Result<(), Unsent> {
        if !self.judges || !Lexing::matters(text) {
            return Ok(());
        }
        if !self.lexing.is_stale {
            return self.lexing.check(text).map_err(|refusal| refused(refusal, None, None));
        }
        if self.batch == Batch::Open || !self.is_running() {
            for setting in SETTINGS {
                output.own_statement(format!("SHOW {setting}").as_bytes(), &[]);
                (0..OWN_MESSAGES).for_each(|_| self.expect(Pending::Own(Some(setting)), Batch::Open));
            }
            // Nothing is taken before the answers are here.
            self.lexing.is_stale = false;
        }
        Err(Unsent::Later)
    }

    fn start(
        &mut self,
        statement: Option<Arc<Statement>>,
        hints: Hints,
        literals: Option<String>,
    ) -> Result<Run, Unsent> {
        let verdict = self.guard.check(statement.as_ref()).and_then(|()| {
            statement.iter().try_for_each(|it| self.judge_resumed(it).and_then(|()| self.lasting.note(it)))
        });
        if let Err(refusal) = verdict {
            return Err(refused(refusal, statement.as_ref(), literals));
        }
        self.requests += 1;
        self.is_held |= hints.is_barrier || (self.judges && hints.may_take_name);
        if hints.reads_sequence {
            self.sequences.patience = Sequences::PATIENCE_AFTER_READ;
        }

        let judged = statement.map(|statement| (statement, Instant::now()));
        Ok(Run { judged, literals, subject: hints.subject, failure: None, rows: 0, bytes: 0 })
    }

    /// The statement that the upstream will find under a name.
    fn use_statement(&mut self, name: Name, output: &mut Buffer) -> Result<Option<Arc<Prepared>>, Unsent> {
        let pending = self.newest(|pending| pending.statement(&name))?;
        let Some(mut prepared) = pending.unwrap_or_else(|| self.statements.get(&name)).cloned() else {
            return Ok(None);
        };
        if prepared.is_missing {
            self.check_lexing(prepared.text(), output)?;
            Arc::make_mut(&mut prepared).is_missing = false;
            output.message(b'P', &[&prepared.parse]);
            self.expect(Pending::Parse { name, prepared: Arc::clone(&prepared), is_own: true }, Batch::Open);
        }
        Ok(Some(prepared))
    }

    /// The last unanswered message that `find` takes. One of the present batch can be relied on, because its failure would
    /// skip the rest. For one of an earlier batch the answer has to be waited for.
    fn newest<'a, T>(&'a self, find: impl Fn(&'a Pending) -> Option<T>) -> Result<Option<T>, Unsent> {
        let mut is_earlier = false;
        for pending in self.pending.iter().rev() {
            is_earlier |= matches!(pending, Pending::Sync);
            if let Some(found) = find(pending) {
                return if is_earlier { Err(Unsent::Later) } else { Ok(Some(found)) };
            }
        }
        Ok(None)
    }

    fn name(&mut self, fields: &mut Fields<'_>) -> Result<Name, Violation> {
        let name = fields.text()?;
        if name == OWN {
            return Err(Violation("the name `revolve gate` is the gate's own"));
        }
        // The server converts names, so that two may become one.
        self.has_doubtful_names |= !name.is_ascii();
        Ok(Name::new(name))
    }

    /// Makes the upstream fail in place of a refused message, so that the transaction ends as after any error.
    fn refuse(&mut self, tag: u8, body: &[u8], refusal: Refusal, output: &mut Buffer) {
        let error = SqlError { is_fatal: false, ..refusal.into() };
        if matches!(tag, b'Q' | b'F') {
            output.message(b'Q', &[REFUSED]);
            return self.expect(Pending::Refused { error, is_query: true }, Batch::Closed);
        }
        if tag == b'P' && body.first() == Some(&0) {
            output.message(b'C', &[b"S\0"]);
            self.expect(Pending::CloseStatement { name: Name::UNNAMED, is_own: true }, Batch::Open);
        }
        // The caller may have made a portal of that name.
        output.message(b'C', &[b"P", REFUSED]);
        self.expect(Pending::Own(None), Batch::Open);
        output.message(b'D', &[b"P", REFUSED]);
        self.expect(Pending::Refused { error, is_query: false }, Batch::Failed);
    }

    fn expect(&mut self, pending: Pending, batch: Batch) {
        self.lexing.is_stale = true;
        self.standing = Standing::Used;
        self.pending.push_back(pending);
        self.batch = batch;
        self.is_flushed = batch == Batch::Closed;
    }
}

impl Pending {
    /// What a portal will be after this message, if it is about that portal.
    fn portal(&self, wanted: &Name) -> Option<Option<&Portal>> {
        if let Self::Bind(name, portal) = self {
            return (name == wanted).then_some(portal.as_ref());
        }
        matches!(self, Self::ClosePortal(name) if name == wanted).then_some(None)
    }

    /// The same for a statement.
    fn statement(&self, wanted: &Name) -> Option<Option<&Arc<Prepared>>> {
        if let Self::Parse { name, prepared, .. } = self {
            return (name == wanted).then_some(Some(prepared));
        }
        matches!(self, Self::CloseStatement { name, .. } if name == wanted).then_some(None)
    }
}

impl Prepared {
    pub fn text(&self) -> &[u8] {
        self.parse.split(|byte| *byte == 0).nth(1).unwrap_or_default()
    }
}

fn refused(refusal: Refusal, statement: Option<&Arc<Statement>>, literals: Option<String>) -> Unsent {
    let what = statement.map(|statement| Arc::clone(&statement.text)).unwrap_or_default();
    let call = Call { literals, ..call(what, Outcome::Refused(refusal.message.clone())) };
    Unsent::Refused(refusal, Box::new(call))
}

fn unknown(kind: &str, name: &Name) -> Unsent {
    let message = format!("{kind} \"{}\" does not exist", name.as_bytes().escape_ascii());
    let remedy = "the gate knows only those that were made by the extended protocol";
    refused(Refusal::new(Cause::Malformed, message, remedy), None, None)
}

fn literals(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(LITERAL_BYTES)]).into_owned()
}

fn with_parameters(prepared: &Prepared, bind: Fields<'_>) -> String {
    let mut text = literals(prepared.text());
    for (number, value) in (1..).zip(bind.parameters()) {
        let value = value.map_or_else(|| "NULL".to_owned(), |value| format!("'{}'", value.escape_ascii()));
        write!(text, "\n-- ${number} = {value}").expect("a string takes any text");
    }
    text
}
