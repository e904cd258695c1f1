//! What passes between a caller and its upstream, without I/O. Each request that is sent on leaves what it is to be answered
//! with in a queue. So the gate knows where a pipeline stands and which statement a name means; an answer that does not fit
//! ends the connection.

mod answers;
mod lexing;
mod requests;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::Instant,
};

pub(super) use self::answers::ADMIN_SHUTDOWN;
use self::lexing::Lexing;
use super::{
    buffer::Buffer,
    hints::{CustomSettings, Hints},
    wire::{Name, SqlError},
};
use crate::{
    Cause, Refusal, Statement,
    record::{Call, Outcome},
    sql::Lasting,
};

/// A session and the statements that its listener has read.
pub(super) trait Guard {
    fn known(&self, text: &str) -> Option<Arc<Statement>>;
    /// Asks the policies alone.
    fn judge(&self, statement: &Arc<Statement>) -> Result<(), Refusal>;
    /// Counts a request, and judges its statement if it has one.
    fn check(&self, statement: Option<&Arc<Statement>>) -> Result<(), Refusal>;
    fn spend(&self, rows: u64, bytes: u64) -> Result<(), Refusal>;
    fn record(&self, call: Call);
}

/// Why [`Relay::requests`] has stopped.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The next message needs this many bytes of input.
    Starved(usize),
    /// For answers, or for a statement that is being read.
    Waiting,
    /// This text is to be read, and given to [`Relay::has_read`].
    Read(String),
    /// Between transactions, as [`Relay::pause`] has asked.
    Paused,
    /// The caller has said goodbye, and everything is answered.
    Left,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    No,
    ToMove,
    ToStop,
}

/// Whether the state of the upstream's session is known without asking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Any statement may have changed it unseen.
    Used,
    /// Nothing has been sent since a move.
    AsMoved,
    /// And the upstream has ended it, which the caller need not hear.
    Terminated,
}

/// A statement of the extended protocol.
#[derive(Clone)]
pub(super) struct Prepared {
    /// The body of its Parse; empty if that was too long to keep.
    pub parse: Box<[u8]>,
    /// It could not be prepared after a move, and is tried again when it is used.
    is_missing: bool,
    statement: Option<Arc<Statement>>,
    hints: Hints,
}

#[derive(Clone)]
struct Portal {
    prepared: Arc<Prepared>,
    /// For records with literals.
    literals: Option<Arc<str>>,
}

/// A request that has been sent on.
struct Run {
    /// Only for one that is judged.
    judged: Option<(Arc<Statement>, Instant)>,
    literals: Option<String>,
    subject: Option<Name>,
    failure: Option<String>,
    rows: u64,
    bytes: u64,
}

/// A message whose answer is still to come.
enum Pending {
    Parse {
        name: Name,
        prepared: Arc<Prepared>,
        is_own: bool,
    },
    Bind(Name, Option<Portal>),
    CloseStatement {
        name: Name,
        is_own: bool,
    },
    ClosePortal(Name),
    Describe,
    Execute(Run),
    Query(Run),
    /// Passes only where nothing is judged.
    Function,
    Sync,
    /// The upstream got something that fails, and the caller gets this error in place of its one.
    Refused {
        error: SqlError,
        is_query: bool,
    },
    /// A message of the gate's, with the setting that it asks for.
    Own(Option<&'static str>),
}

/// What is still to come of a long message.
#[derive(Default)]
struct Rest {
    bytes: usize,
    is_passed: bool,
}

impl Rest {
    /// Whether the message is over.
    fn pass(&mut self, input: &mut Buffer, output: &mut Buffer) -> bool {
        let count = self.bytes.min(input.len());
        if count > 0 {
            if self.is_passed {
                output.put(&input.bytes()[..count]);
            }
            input.consume(count);
            self.bytes -= count;
        }
        self.bytes == 0
    }
}

/// Where the caller's messages stand.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Batch {
    /// After a Sync or Query.
    Closed,
    Open,
    /// After an error, everything up to the next Sync is dropped.
    Failed,
}

enum Reading {
    No,
    Asked,
    /// For the message at the start of the input.
    Done(Result<Arc<Statement>, Refusal>),
}

pub(super) struct Relay<G> {
    pub guard: G,
    pub pause: Pause,
    pub standing: Standing,
    judges: bool,
    keeps_literals: bool,

    pending: VecDeque<Pending>,
    batch: Batch,
    request: Rest,
    answer: Rest,
    reading: Reading,
    /// No request is taken until all are answered.
    is_held: bool,
    is_flushed: bool,
    is_copying_in: bool,
    is_in_transaction: bool,
    pub has_left: bool,
    /// The upstream has told the caller why the connection ends.
    pub has_failed: bool,

    /// Those that the upstream has confirmed.
    pub statements: HashMap<Name, Arc<Prepared>>,
    statement_bytes: usize,
    portals: HashMap<Name, Portal>,
    lasting: Lasting,
    /// A name in `statements` may be gone, or mean another statement.
    pub has_doubtful_names: bool,
    parameters: BTreeMap<Vec<u8>, Vec<u8>>,
    lexing: Lexing,
    pub custom_settings: CustomSettings,
    sequences: Sequences,

    /// Requests so far, and how many of them are on record as a count.
    pub requests: u64,
    counted: u64,
    unrecorded_rows: u64,
    unrecorded_bytes: u64,
}

/// `currval` and `lastval` cannot be carried to another connection, so none moves between an INSERT and their likely use.
struct Sequences {
    /// Each INSERT takes one. When none is left, the caller is not expected to ask.
    patience: u8,
    is_after_insert: bool,
}

impl Sequences {
    /// The first INSERT of a connection shows whether it asks.
    const NEW: Self = Self { patience: 2, is_after_insert: false };
    const PATIENCE_AFTER_READ: u8 = 20;
}

impl<G: Guard> Relay<G> {
    pub fn new(guard: G, judges: bool, keeps_literals: bool) -> Self {
        Self {
            guard,
            pause: Pause::No,
            standing: Standing::Used,
            judges,
            keeps_literals: judges && keeps_literals,
            pending: VecDeque::new(),
            batch: Batch::Closed,
            request: Rest::default(),
            answer: Rest::default(),
            reading: Reading::No,
            is_held: false,
            is_flushed: true,
            is_copying_in: false,
            is_in_transaction: false,
            has_left: false,
            has_failed: false,
            statements: HashMap::new(),
            statement_bytes: 0,
            portals: HashMap::new(),
            lasting: Lasting::default(),
            has_doubtful_names: false,
            parameters: BTreeMap::new(),
            lexing: Lexing::default(),
            custom_settings: CustomSettings::default(),
            sequences: Sequences::NEW,
            requests: 0,
            counted: 0,
            unrecorded_rows: 0,
            unrecorded_bytes: 0,
        }
    }

    pub fn has_read(&mut self, statement: Result<Arc<Statement>, Refusal>) {
        self.reading = Reading::Done(statement);
    }

    pub fn is_running(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether a message of the gate's can be put between the upstream's.
    pub fn is_between_answers(&self) -> bool {
        self.answer.bytes == 0
    }

    /// Between transactions, the caller may be about to ask for the id of its last INSERT.
    pub fn awaits_id(&self) -> bool {
        !self.is_in_transaction && self.sequences.is_after_insert && self.sequences.patience > 0
    }

    /// The caller has been silent for too long to ask for the id of its last INSERT.
    pub fn was_silent(&mut self) {
        self.sequences.is_after_insert = false;
    }

    /// Judges what is under way by new rules.
    pub fn judge_again(&self) -> Result<(), Refusal> {
        if self.judges && self.has_doubtful_names {
            let message = "the policies or the identity have changed, and the gate has lost track of this connection's prepared statements";
            return Err(Refusal::new(Cause::Ended, message, "connect again"));
        }
        for pending in &self.pending {
            if let Pending::Execute(run) | Pending::Query(run) = pending
                && let Some((statement, _)) = &run.judged
            {
                self.guard.judge(statement)?;
                self.judge_resumed(statement)?;
            }
        }
        Ok(())
    }

    /// `EXECUTE` and `FETCH` reach the named statements and portals of the protocol too.
    fn judge_resumed(&self, statement: &Statement) -> Result<(), Refusal> {
        let named = self.statements.iter().filter(|(name, _)| **name != Name::UNNAMED).map(|(_, it)| it);
        let prepared = named.chain(self.portals.values().map(|portal| &portal.prepared));
        self.lasting
            .judge(statement, prepared.filter_map(|it| it.statement.as_ref()), |it| self.guard.judge(it))
    }

    /// The new upstream has not taken this statement.
    pub fn miss(&mut self, name: Name) {
        if let Some(prepared) = self.statements.get_mut(&name) {
            Arc::make_mut(prepared).is_missing = true;
        }
    }

    /// Records as one count the requests that were not judged, and the bytes that belong to no request.
    pub fn record_count(&mut self, began: Instant) {
        let count = self.requests - std::mem::replace(&mut self.counted, self.requests);
        let count = if self.judges { 0 } else { count };
        let (rows, bytes) =
            (std::mem::take(&mut self.unrecorded_rows), std::mem::take(&mut self.unrecorded_bytes));
        if count > 0 || bytes > 0 {
            self.guard.record(Call { began, rows, bytes, ..call(Arc::default(), Outcome::Passed(count)) });
        }
    }

    /// Records what was under way when the connection ended.
    pub fn record_cut(&mut self, why: &str) {
        if !self.judges && self.is_running() {
            self.guard.record(call(Arc::default(), Outcome::Cut(why.to_owned())));
        }
        while let Some(pending) = self.pending.pop_front() {
            if let Pending::Execute(run) | Pending::Query(run) = pending {
                self.record(run, Outcome::Cut(why.to_owned()));
            }
        }
    }

    fn record(&self, run: Run, outcome: Outcome) {
        let Run { judged, literals, rows, bytes, .. } = run;
        if let Some((statement, began)) = judged {
            let (protocol, what) = (PROTOCOL, Arc::clone(&statement.text));
            self.guard.record(Call {
                began,
                protocol,
                what,
                literals,
                outcome,
                rows,
                bytes,
                approved_by: None,
            });
        }
    }

    fn set_statement(&mut self, name: Name, prepared: Option<Arc<Prepared>>) {
        self.statement_bytes += prepared.as_ref().map_or(0, |prepared| prepared.parse.len());
        let old = match prepared {
            Some(prepared) => self.statements.insert(name, prepared),
            None => self.statements.remove(&name),
        };
        self.statement_bytes -= old.map_or(0, |old| old.parse.len());
    }
}

const PROTOCOL: &str = "postgres";

/// A request that has ended as it began.
pub(super) fn call(what: Arc<str>, outcome: Outcome) -> Call {
    let began = Instant::now();
    Call { began, protocol: PROTOCOL, what, literals: None, outcome, rows: 0, bytes: 0, approved_by: None }
}
