//! Puts each request on record. Calls are queued, written to chained and signed segments by a thread, and summed up for the
//! cluster from what the segments hold; so whatever is on the disk is committed once, whatever happens in between.

mod chain;
mod commit;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod listing;
mod queue;
mod segment;
mod summary;
#[cfg(test)]
mod tests;
mod writer;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::{chain::Chain, queue::Queue, writer::Writer};
pub use self::{
    listing::{ListedCall, ListingError, Wanted, list},
    segment::{CallOutcome, Damage, RecordedCall, RecordedCaller},
};
use crate::{Caller, Cause, Refusal};

/// The folder of the chains, in the state folder.
const FOLDER: &str = "records";
/// How long a call waits to be written.
const TICK: Duration = Duration::from_millis(100);
/// The SQLSTATEs of a syntax error, and of invalid bytes and escapes.
const SYNTAX_ERRORS: [&str; 5] = ["42601", "22021", "22025", "22P05", "22P06"];

#[derive(Debug)]
pub struct Call {
    pub began: Instant,
    /// `postgres`, `http` or `mcp`.
    pub protocol: &'static str,
    /// Without literals.
    pub what: Arc<str>,
    /// Only if the listener asks for them. They stay in the segments.
    pub literals: Option<String>,
    pub outcome: Outcome,
    pub rows: u64,
    pub bytes: u64,
    pub approved_by: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// With the SQLSTATE or the status, and never a message that may hold values.
    Failed(String),
    /// With the message of the refusal.
    Refused(String),
    Cut(String),
    /// That many requests were passed on without being judged.
    Passed(u64),
    /// That many requests with the same text were done.
    Summed(u64),
}

impl Call {
    /// PostgreSQL could not split the text into tokens or parse it.
    pub(crate) fn is_syntax_error(&self) -> bool {
        matches!(&self.outcome, Outcome::Failed(code) if SYNTAX_ERRORS.contains(&code.as_str()))
    }

    /// PostgreSQL parses a whole text before it runs any of it.
    pub(crate) fn was_parsed_upstream(&self) -> bool {
        match self.outcome {
            Outcome::Done | Outcome::Passed(_) | Outcome::Summed(_) => true,
            Outcome::Failed(_) => !self.is_syntax_error(),
            Outcome::Refused(_) | Outcome::Cut(_) => self.rows > 0,
        }
    }
}

#[derive(Clone)]
pub struct Recorder(Arc<Shared>);

struct Shared {
    folder: PathBuf,
    keep: Duration,
    queue: Queue,
    writer: Mutex<Writer>,
    /// How many segments its chain had when this process took it over.
    inherited: u64,
    is_failing: AtomicBool,
    sealed: Notify,
}

impl Recorder {
    /// Goes on with a chain that no other process writes to, or begins one.
    pub fn open(state: &Path, keep: Duration) -> io::Result<Self> {
        let recorder = Self::without_thread(state, keep)?;
        let shared = Arc::downgrade(&recorder.0);
        thread::Builder::new().name("records".to_owned()).spawn(move || write_on(&shared))?;
        Ok(recorder)
    }

    /// Only queues it.
    pub fn record(&self, caller: &Arc<Caller>, call: Call) {
        self.record_in(caller, None, call);
    }

    /// With the database in which its SQL runs.
    pub fn record_in(&self, caller: &Arc<Caller>, database: Option<Arc<str>>, call: Call) {
        self.0.queue.push(caller, database, call);
    }

    /// Refuses while records cannot be written, so that nothing passes unrecorded.
    pub fn ready(&self) -> Result<(), Refusal> {
        let message = if self.0.is_failing.load(Ordering::Relaxed) {
            "the gate cannot write its records"
        } else if self.0.queue.is_full() {
            "the disk of the gate does not keep up with its records"
        } else {
            return Ok(());
        };
        Err(Refusal::new(
            Cause::Unavailable,
            message,
            "try again; the gate's operator has to see to its `state` folder",
        ))
    }

    /// Its end is recorded after its last calls, and committed soon.
    pub fn session_ended(&self, caller: &Arc<Caller>) {
        self.0.queue.push_end(caller);
    }

    /// What is written so far is committed within a second.
    pub fn seal_soon(&self) {
        lock(&self.0.writer).seal_soon(Instant::now());
    }

    /// Commits segments as they are sealed, and removes old ones. After `stop` it seals and tries to commit once more.
    pub async fn run(
        &self,
        client: impl Fn() -> Option<client::Client> + Send + Sync,
        stop: CancellationToken,
    ) {
        commit::run(&self.0, client, stop).await;
    }

    fn without_thread(state: &Path, keep: Duration) -> io::Result<Self> {
        let folder = state.join(FOLDER);
        let chain = Chain::claim_or_begin(&folder)?;
        let (inherited, writer) = (chain.last(), Mutex::new(Writer::new(chain)));
        let (queue, is_failing, sealed) = (Queue::default(), AtomicBool::new(false), Notify::new());
        Ok(Self(Arc::new(Shared { folder, keep, queue, writer, inherited, is_failing, sealed })))
    }
}

impl Shared {
    /// Writes what is queued. At the end it also ends all sessions, and seals.
    fn write(&self, now: Instant, is_last: bool) {
        let mut writer = lock(&self.writer);
        let before = writer.chain().last();
        let outcome = writer.write(&self.queue, now, is_last);
        match (&outcome, self.is_failing.swap(outcome.is_err(), Ordering::Relaxed)) {
            (Err(error), false) => tracing::error!(
                "requests are refused until records can be written to `{}` again: {error}",
                writer.chain().folder().display()
            ),
            (Ok(()), true) => tracing::info!("records are written again"),
            (Err(_), true) | (Ok(()), false) => {}
        }
        if writer.chain().last() != before {
            self.sealed.notify_one();
        }
    }
}

fn write_on(shared: &Weak<Shared>) {
    loop {
        thread::sleep(TICK);
        let Some(shared) = shared.upgrade() else { return };
        shared.write(Instant::now(), false);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn now_ms() -> u64 {
    millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// The beginning of `text`, at most `bytes` long.
fn clip(text: &str, bytes: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes)).unwrap_or_default()
}
