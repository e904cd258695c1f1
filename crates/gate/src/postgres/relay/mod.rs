//! The I/O-free state machine between a caller and its upstream. Each forwarded request adds its expected response to a
//! queue, so the gate knows the position in a pipeline and which statement each name refers to. An unexpected response
//! ends the connection.

mod answers;
mod lexing;
mod policies;
mod prepared;
mod reading;
mod records;
mod requests;
mod signal;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Instant,
};

pub(super) use self::{
    answers::ADMIN_SHUTDOWN,
    prepared::Prepared,
    records::{SUM_WINDOW, call},
    signal::{Signal, SignalKind, terminated},
};
use self::{
    lexing::Lexing,
    policies::PolicyState,
    prepared::{ByName, Portal},
    reading::RecentTexts,
    records::CallSums,
};
use super::{
    buffer::Buffer,
    hints::CustomSettings,
    wire::{CancelKey, Name, RowShape, SqlError},
};
use crate::{Refusal, Statement, record::Call};

/// The operations that the relay needs from a caller's session and its listener.
pub(super) trait Guard {
    /// Returns the cached analysis of a text, if there is one.
    fn known(&self, text: &str) -> Option<Arc<Statement>>;
    /// A statement whose text can be recorded, but whose tables are not known.
    fn read_without_catalog(&self, text: &str) -> Arc<Statement>;
    /// Whether a statement was analyzed as deeply as the current policies require.
    fn can_judge(&self, statement: &Statement) -> bool;
    /// Evaluates the policies.
    fn judge(&self, statement: &Arc<Statement>) -> Result<(), Refusal>;
    fn count_request(&self) -> Result<(), Refusal>;
    fn spend(&self, rows: u64, bytes: u64) -> Result<(), Refusal>;
    fn record(&self, call: Call);
    /// The connection of the same caller that has, or once had, this process id.
    fn connection_of(&self, process_id: i32) -> Option<CancelKey>;
}

/// How the gate handles statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// With `judge: false`, requests are only counted.
    Counted,
    /// No policy could refuse this caller's SQL, so all of it is forwarded and recorded.
    Recorded,
    Judged,
}

/// Why [`Relay::requests`] has stopped.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The next message needs this many bytes of input.
    Starved(usize),
    /// Waiting for responses, or for a statement to be analyzed.
    Waiting,
    /// This text must be analyzed, and the result passed to [`Relay::has_read`].
    Read(String),
    /// Paused between transactions, as requested by [`Relay::pause`].
    Paused,
    /// The caller sent Terminate, and all responses have arrived.
    Left,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    No,
    ToMove,
    ToStop,
}

/// Whether the state of the upstream session is known without querying it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Any statement may have changed the state without the gate noticing.
    Used,
    /// Nothing has been sent since a move.
    AsMoved,
    /// Nothing has been sent since a move, and the upstream then terminated the session. The caller does not need to be
    /// notified.
    Terminated,
}

/// A request that has been forwarded.
struct Run {
    /// The sequence number of its message on this connection.
    number: u64,
    /// `None` if requests are only counted.
    statement: Option<Arc<Statement>>,
    /// `None` if it is not recorded on its own.
    began: Option<Instant>,
    literals: Option<String>,
    subject: Option<Box<Name>>,
    signal: Option<Signal>,
    failure: Option<String>,
    rows: u64,
    bytes: u64,
}

/// A message that is waiting for its response.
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
    /// Holds the statement, if this response is the first to show its result columns.
    Describe(Option<Arc<Prepared>>),
    Execute(Run),
    Query(Run),
    Function(Run),
    /// Holds the message's sequence number.
    Sync(u64),
    /// A failing message was sent in place of a refused one. The caller gets `error` instead of the upstream's error.
    Refused {
        error: Box<SqlError>,
        is_query: bool,
    },
    /// A message that the gate injected, with the name of the setting it queries, if any.
    Own(Option<&'static str>),
    /// The gate's own Describe of a statement that is missing since a move.
    OwnDescribe,
}

/// The remainder of a message that is streamed or discarded.
#[derive(Default)]
struct Rest {
    bytes: usize,
    is_passed: bool,
}

impl Rest {
    /// Forwards or discards the available bytes. Returns whether the message is complete.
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

/// The state of the caller's current batch of messages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Batch {
    /// After a Sync or Query.
    Closed,
    /// Statements have been prepared, described or closed since, but none was bound or run. A Sync would commit
    /// nothing.
    Preparing,
    Open,
    /// After an error, everything up to the next Sync is dropped.
    Failed,
}

enum Reading {
    No,
    Asked,
    /// The result for the message at the start of the input.
    Done(Result<Arc<Statement>, Refusal>),
}

pub(super) struct Relay<G> {
    pub guard: G,
    pub pause: Pause,
    pub standing: Standing,
    /// The cancel key that the caller was given.
    pub key: CancelKey,
    mode: Mode,
    keeps_literals: bool,

    pending: VecDeque<Pending>,
    /// The number of the last message that expects a response.
    sent: u64,
    batch: Batch,
    request: Rest,
    answer: Rest,
    reading: Reading,
    /// If the next input message uses a statement that is missing since a move, the columns that the statement would
    /// return now.
    current_shape: Option<RowShape>,
    /// Whether new requests are held back until all pending ones have their response.
    is_held: bool,
    is_flushed: bool,
    is_copying_in: bool,
    is_in_transaction: bool,
    pub has_left: bool,
    /// Whether the upstream's fatal error was already forwarded to the caller.
    pub has_failed: bool,
    /// The next request was cancelled while it waited for a move.
    pub is_cancelled: bool,
    /// Signals to deliver before the caller gets further responses.
    pub signals: Vec<Signal>,

    /// The prepared statements that the upstream has confirmed.
    statements: ByName<Arc<Prepared>>,
    statement_bytes: usize,
    portals: ByName<Portal>,
    /// A name in `statements` may be gone or mean another statement, or the upstream has statements that are not in it.
    pub has_doubtful_names: bool,
    policy: PolicyState,
    parameters: BTreeMap<Vec<u8>, Vec<u8>>,
    /// ParameterStatus messages caused by a move. They wait for the next response, because an idle caller interprets
    /// any byte as a notification or as the end of its connection.
    unreported_parameters: Buffer,
    lexing: Lexing,
    recent: RecentTexts,
    pub custom_settings: CustomSettings,
    sequences: Sequences,

    /// The number of requests so far, and how many of them were already recorded as a count.
    pub requests: u64,
    counted: u64,
    unrecorded_rows: u64,
    unrecorded_bytes: u64,
    sums: CallSums,
}

/// `currval` and `lastval` cannot be transferred, so a connection does not move between an INSERT and their likely use.
struct Sequences {
    /// Decremented by each INSERT. At zero, the caller is not expected to query the id.
    patience: u8,
    is_after_insert: bool,
}

impl Sequences {
    /// A connection's first INSERT shows whether the caller queries ids.
    const NEW: Self = Self { patience: 2, is_after_insert: false };
    const PATIENCE_AFTER_READ: u8 = 20;
}

impl<G: Guard> Relay<G> {
    pub fn new(guard: G, mode: Mode, keeps_literals: bool) -> Self {
        Self {
            guard,
            pause: Pause::No,
            standing: Standing::Used,
            key: CancelKey::default(),
            mode,
            keeps_literals: mode != Mode::Counted && keeps_literals,
            pending: VecDeque::new(),
            sent: 0,
            batch: Batch::Closed,
            request: Rest::default(),
            answer: Rest::default(),
            reading: Reading::No,
            current_shape: None,
            is_held: false,
            is_flushed: true,
            is_copying_in: false,
            is_in_transaction: false,
            has_left: false,
            has_failed: false,
            is_cancelled: false,
            signals: Vec::new(),
            statements: ByName::default(),
            statement_bytes: 0,
            portals: ByName::default(),
            has_doubtful_names: false,
            policy: PolicyState::default(),
            parameters: BTreeMap::new(),
            unreported_parameters: Buffer::default(),
            lexing: Lexing::default(),
            recent: RecentTexts::default(),
            custom_settings: CustomSettings::default(),
            sequences: Sequences::NEW,
            requests: 0,
            counted: 0,
            unrecorded_rows: 0,
            unrecorded_bytes: 0,
            sums: CallSums::default(),
        }
    }

    pub fn is_running(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether the gate can insert its own message between the upstream's messages.
    pub fn is_between_answers(&self) -> bool {
        self.answer.bytes == 0
    }

    /// Whether the caller is between transactions and may be about to query the id of its last INSERT.
    pub fn awaits_id(&self) -> bool {
        !self.is_in_transaction && self.sequences.is_after_insert && self.sequences.patience > 0
    }

    /// Notes that the caller has been idle for so long that it will not query the id of its last INSERT.
    pub fn was_silent(&mut self) {
        self.sequences.is_after_insert = false;
    }

    /// Why the connection is not between transactions, for the log.
    pub fn why_busy(&self) -> Option<&'static str> {
        match self.batch {
            _ if self.is_running() => Some("a statement is still running"),
            _ if self.is_in_transaction => Some("it is idle in a transaction"),
            Batch::Open | Batch::Failed => Some(
                "its driver has sent no Sync after a statement, so an implicit transaction is still open",
            ),
            Batch::Closed | Batch::Preparing => None,
        }
    }

    fn is_judged(&self) -> bool {
        self.mode == Mode::Judged
    }
}
