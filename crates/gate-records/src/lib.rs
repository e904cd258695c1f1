//! Records every request. Calls are queued, and a thread writes them to hash-chained, signed segments. The summaries
//! for the cluster are derived from the segments, so everything on disk is committed exactly once, even after a crash.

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

use gate_policy::{Caller, Cause, Refusal};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::{chain::Chain, queue::Queue, writer::Writer};
pub use self::{
    listing::{ListedCall, ListingError, Wanted, list},
    segment::{CallOutcome, Damage, RecordedCall, RecordedCaller},
};

/// How long records are kept, unless `keep` is set.
pub const KEEP: Duration = Duration::from_secs(30 * 24 * 3600);
/// The subdirectory of the state directory that contains the chains.
const FOLDER: &str = "records";
/// How often queued calls are written.
const TICK: Duration = Duration::from_millis(100);
/// The SQLSTATEs of a syntax error, and of invalid bytes and escapes.
const SYNTAX_ERRORS: [&str; 5] = ["42601", "22021", "22025", "22P05", "22P06"];

#[derive(Debug)]
pub struct Call {
    pub began: Instant,
    /// `postgres`, `http` or `mcp`.
    pub protocol: &'static str,
    /// The request text, without literals.
    pub what: Arc<str>,
    /// Set only if the listener enables `literals`. They are stored in the segments and never sent to the cluster.
    pub literals: Option<String>,
    pub outcome: Outcome,
    pub rows: u64,
    pub bytes: u64,
    pub approved_by: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// Holds the SQLSTATE or status code, never a message, which could contain values.
    Failed(String),
    /// Holds the refusal's message.
    Refused(String),
    Cut(String),
    /// This many requests were forwarded without a policy check.
    Passed(u64),
    /// This many requests with the same text succeeded.
    Summed(u64),
}

impl Call {
    /// Whether PostgreSQL failed to tokenize or parse the text.
    pub fn is_syntax_error(&self) -> bool {
        matches!(&self.outcome, Outcome::Failed(code) if SYNTAX_ERRORS.contains(&code.as_str()))
    }

    /// Whether the outcome proves that the text is valid SQL. PostgreSQL parses a whole text before it runs any of it.
    pub fn was_parsed_upstream(&self) -> bool {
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
    /// The number of segments that the chain had when this process claimed it.
    inherited: u64,
    is_failing: AtomicBool,
    sealed: Notify,
}

impl Recorder {
    /// Continues a chain that no other process is writing to, or starts a new one.
    pub fn open(state: &Path, keep: Duration) -> io::Result<Self> {
        let recorder = Self::without_thread(state, keep)?;
        let shared = Arc::downgrade(&recorder.0);
        thread::Builder::new().name("records".to_owned()).spawn(move || write_on(&shared))?;
        Ok(recorder)
    }

    /// Queues a call for writing.
    pub fn record(&self, caller: &Arc<Caller>, call: Call) {
        self.record_in(caller, None, call);
    }

    /// Like [`Self::record`], with the database in which the call's SQL runs.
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
            "try again; the gate's operator must check its `state` directory",
        ))
    }

    /// Queues the end of a session. It is recorded after the session's last calls, and committed soon after.
    pub fn session_ended(&self, caller: &Arc<Caller>) {
        self.0.queue.push_end(caller);
    }

    /// Has the calls written so far committed within a second.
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
    /// Writes the queued calls. With `is_last`, also ends all sessions and seals the segment.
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

/// Returns the longest prefix of `text` that fits into `bytes`.
fn clip(text: &str, bytes: usize) -> &str {
    text.get(..text.floor_char_boundary(bytes)).unwrap_or_default()
}
