//! What passes between a caller and its upstream, without I/O. Each forwarded request leaves its expected answer in a queue. So
//! the gate knows where a pipeline stands and which statement a name means; an answer that does not fit ends the connection.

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

/// What the relay needs of a caller's session and its listener.
pub(super) trait Guard {
    /// A statement that the listener has already resolved against the catalog.
    fn known(&self, text: &str) -> Option<Arc<Statement>>;
    /// A statement whose text can be recorded, but whose tables are not known.
    fn read_without_catalog(&self, text: &str) -> Arc<Statement>;
    /// Whether a statement was read as closely as the current policies need.
    fn can_judge(&self, statement: &Statement) -> bool;
    /// Evaluates the policies.
    fn judge(&self, statement: &Arc<Statement>) -> Result<(), Refusal>;
    fn count_request(&self) -> Result<(), Refusal>;
    fn spend(&self, rows: u64, bytes: u64) -> Result<(), Refusal>;
    fn record(&self, call: Call);
    /// The connection of the same caller that has, or once had, this process id.
    fn connection_of(&self, process_id: i32) -> Option<CancelKey>;
}

/// What the gate does with statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// `judge: false`.
    Counted,
    /// No policy could refuse this caller's SQL, so all of it passes.
    Recorded,
    Judged,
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

/// A request that has been forwarded.
struct Run {
    /// The number of its message in the connection.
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
    /// With the statement whose row shape the answer shows for the first time.
    Describe(Option<Arc<Prepared>>),
    Execute(Run),
    Query(Run),
    Function(Run),
    /// With the number of its message.
    Sync(u64),
    /// The upstream got something that fails, and the caller gets this error in place of its one.
    Refused {
        error: Box<SqlError>,
        is_query: bool,
    },
    /// A message of the gate's, with the setting that it asks for.
    Own(Option<&'static str>),
    /// The gate's own Describe of a statement that is missing since a move.
    OwnDescribe,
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
    /// Statements have been prepared, described or closed since, but none was bound or run. A Sync would commit nothing.
    Preparing,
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
    /// What the caller cancels with.
    pub key: CancelKey,
    mode: Mode,
    keeps_literals: bool,

    pending: VecDeque<Pending>,
    /// The number of the last message that expects an answer.
    sent: u64,
    batch: Batch,
    request: Rest,
    answer: Rest,
    reading: Reading,
    /// What the statement of the message at the start of the input would return now, if it is missing since a move.
    current_shape: Option<RowShape>,
    /// No request is taken until all are answered.
    is_held: bool,
    is_flushed: bool,
    is_copying_in: bool,
    is_in_transaction: bool,
    pub has_left: bool,
    /// The upstream has told the caller why the connection ends.
    pub has_failed: bool,
    /// The next request was cancelled while it waited for a move.
    pub is_cancelled: bool,
    /// To be delivered before the caller gets further answers.
    pub signals: Vec<Signal>,

    /// Those that the upstream has confirmed.
    statements: ByName<Arc<Prepared>>,
    statement_bytes: usize,
    portals: ByName<Portal>,
    /// A name in `statements` may be gone or mean another statement, or the upstream has statements that are not in it.
    pub has_doubtful_names: bool,
    policy: PolicyState,
    parameters: BTreeMap<Vec<u8>, Vec<u8>>,
    /// ParameterStatus messages that a move has caused. They wait for the next response, because an idle caller takes any byte
    /// for a notification or for the end of its connection.
    unreported_parameters: Buffer,
    lexing: Lexing,
    recent: RecentTexts,
    pub custom_settings: CustomSettings,
    sequences: Sequences,

    /// Requests so far, and how many of them are on record as a count.
    pub requests: u64,
    counted: u64,
    unrecorded_rows: u64,
    unrecorded_bytes: u64,
    sums: CallSums,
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
