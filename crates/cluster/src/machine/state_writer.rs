//! The thread that persists the state asynchronously after `apply`. Callers never wait for it.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use model::table::Record;
use tokio::sync::mpsc;

use super::{
    StatePosition,
    store::{ChangedRows, NextGeneration, Store},
};
use crate::{
    background::lower_priority,
    disk::{FreeSpace, is_disk_full},
    fatal::{DISK_ADVICE, FatalSignal},
    ledger::Ledger,
};

/// Capacity of the job queue. `apply` blocks while the queue is full.
const QUEUE: usize = 4_096;
/// Maximum number of records in one write.
const GATHERED_RECORDS: usize = 60_000;
/// How long records are batched. If a row changes several times in that period, only its last value is written.
const GATHER_FOR: Duration = Duration::from_secs(5);
/// A batch of at least this many records is written and synced as soon as no job has arrived for [`QUIET`]. At startup,
/// anything that is not durable must be replayed from the log, which is slower.
const MANY_RECORDS: usize = 1_000;
const QUIET: Duration = Duration::from_millis(300);
const GATHER_POLL: Duration = Duration::from_millis(10);
/// Limits how much of the log is replayed after a crash.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(10);

enum Job {
    Write(Vec<Record>, StatePosition),
    /// A snapshot at this position has started. Later changes go to the next generation of the store.
    BeginSnapshot(StatePosition),
    /// That snapshot is durable.
    FinishSnapshot(StatePosition),
    /// A snapshot from another node has replaced the whole state.
    Replace(StatePosition),
}

/// Sends jobs to the writer thread. When the last clone is dropped, the thread makes a final checkpoint and exits.
#[derive(Clone)]
pub(crate) struct StateWriter {
    jobs: mpsc::Sender<Job>,
    space: Arc<FreeSpace>,
    ledger: Arc<Ledger>,
}

impl StateWriter {
    /// Starts the thread with a store that is current up to `position`. Write errors are fatal to the node, except for
    /// a full disk: in that case nothing is stored until the next snapshot, and the log is retained.
    pub(crate) fn start(
        store: Store,
        position: StatePosition,
        ledger: Arc<Ledger>,
        space: Arc<FreeSpace>,
        fatal: Arc<FatalSignal>,
    ) -> io::Result<(Self, thread::JoinHandle<()>)> {
        let (jobs, receiver) = mpsc::channel(QUEUE);
        let dir = store.folder().to_path_buf();
        space.set_store_bytes(store.bytes()?);
        let mut writer = WriterThread {
            dir: dir.clone(),
            store: Some(store),
            next: None,
            position,
            inbox: Inbox { receiver, next: None, gather_for: GATHER_FOR },
            ledger: Arc::clone(&ledger),
            space: Arc::clone(&space),
        };
        let work = move || {
            lower_priority();
            // Raise the error before the queue closes. Otherwise Raft would report the error from `apply` as the cause.
            if let Err(error) = catch_panic(|| writer.run()) {
                fatal.raise(reason(&dir, &error));
            }
            drop(writer);
        };
        let thread = thread::Builder::new().name("state-writer".into()).spawn(work)?;
        Ok((Self { jobs, space, ledger }, thread))
    }

    pub(crate) const fn ledger(&self) -> &Arc<Ledger> {
        &self.ledger
    }

    pub(crate) async fn write(&self, records: Vec<Record>, position: StatePosition) -> io::Result<()> {
        self.send(Job::Write(records, position)).await
    }

    pub(crate) async fn begin_snapshot(&self, position: StatePosition) -> io::Result<()> {
        self.send(Job::BeginSnapshot(position)).await
    }

    pub(crate) async fn finish_snapshot(&self, position: StatePosition) -> io::Result<()> {
        self.send(Job::FinishSnapshot(position)).await
    }

    pub(crate) async fn replace(&self, position: StatePosition) -> io::Result<()> {
        self.send(Job::Replace(position)).await
    }

    async fn send(&self, job: Job) -> io::Result<()> {
        self.jobs.send(job).await.map_err(|_| io::Error::other("the state writer has exited"))
    }

    pub(crate) async fn wait_for_space(&self) {
        self.space.wait().await;
    }
}

fn reason(dir: &Path, error: &io::Error) -> String {
    format!("the state under `{}` cannot be written: {error}; {DISK_ADVICE}", dir.display())
}

struct WriterThread {
    dir: PathBuf,
    /// `None` after the disk was full. A restart then loads the snapshot and replays the log after it.
    store: Option<Store>,
    /// Receives the changes that follow the snapshot in progress.
    next: Option<NextGeneration>,
    /// The position of the latest state that the thread has received.
    position: StatePosition,
    inbox: Inbox,
    /// Always durable before the state that was applied with it.
    ledger: Arc<Ledger>,
    space: Arc<FreeSpace>,
}

impl WriterThread {
    fn run(&mut self) -> io::Result<()> {
        let mut checkpointed = Instant::now();
        while let Some(job) = self.inbox.next() {
            match job {
                Job::Write(records, position) => {
                    let batch = self.inbox.gather(records, position)?;
                    self.position = batch.position;
                    if !self.flush_ledger()? {
                        return Ok(());
                    }
                    self.attempt(|writer| writer.write(batch.rows))?;
                    if batch.is_complete || checkpointed.elapsed() >= CHECKPOINT_EVERY {
                        self.attempt(|writer| writer.checkpoint())?;
                        checkpointed = Instant::now();
                    }
                }
                Job::BeginSnapshot(position) => self.attempt(|writer| writer.begin_generation(&position))?,
                Job::FinishSnapshot(position) => {
                    self.attempt(|writer| writer.finish_generation(&position))?
                }
                Job::Replace(position) => {
                    self.position = position.clone();
                    self.attempt(|writer| {
                        writer.begin_generation(&position)?;
                        writer.finish_generation(&position)
                    })?;
                }
            }
        }
        if self.flush_ledger()? {
            self.attempt(|writer| writer.checkpoint())?;
        }
        self.store.take().map_or(Ok(()), close)
    }

    fn write(&mut self, rows: ChangedRows) -> io::Result<()> {
        if let Some(next) = &mut self.next {
            next.add(rows)?;
        } else if let Some(store) = &mut self.store {
            store.write(rows, &self.position)?;
        }
        Ok(())
    }

    fn checkpoint(&self) -> io::Result<()> {
        self.store.as_ref().map_or(Ok(()), Store::checkpoint)
    }

    /// Starts a new generation based on the snapshot at `position`. The current generation ends there.
    fn begin_generation(&mut self, position: &StatePosition) -> io::Result<()> {
        self.checkpoint()?;
        // A next generation already exists if an earlier snapshot was never finished.
        drop(self.next.take());
        self.next = Some(NextGeneration::begin(&self.dir, position)?);
        Ok(())
    }

    /// Switches to the generation based on the snapshot at `position`, unless another snapshot has superseded it.
    fn finish_generation(&mut self, position: &StatePosition) -> io::Result<()> {
        if let Some(next) = self.next.take_if(|next| next.is_based_on(position)) {
            self.store.take().map_or(Ok(()), close)?;
            self.store = Some(next.finish(&self.position)?);
        }
        Ok(())
    }

    /// Makes the ledger durable, waiting while the disk is full. Returns false if the node stopped in the meantime.
    fn flush_ledger(&self) -> io::Result<bool> {
        loop {
            match self.ledger.flush() {
                Err(error) if is_disk_full(&error) => {
                    tracing::error!(%error, "no disk space for the ledger; it will be written once space is freed");
                    if !self.space.wait_blocking(|| self.inbox.receiver.is_closed()) {
                        return Ok(false);
                    }
                }
                flushed => return flushed.map(|()| true),
            }
        }
    }

    /// Runs `work` on the store. If the disk is full, removes the partially written store. The next snapshot starts a
    /// new one, and the log is retained until then.
    fn attempt(&mut self, work: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        match catch_panic(|| work(self)) {
            Ok(()) => {
                let next = self.next.as_ref().map_or(Ok(0), NextGeneration::bytes)?;
                let store = self.store.as_ref().map_or(Ok(0), Store::bytes)?;
                self.space.set_store_bytes(store + next);
                Ok(())
            }
            // Sled may panic when the disk is full.
            Err(error) if is_disk_full(&error) || (error.kind() == PANICKED && self.space.is_low()) => {
                tracing::error!(%error, "no disk space for the state; retaining the log until space is freed");
                for closed in
                    [self.store.take().map(close), self.next.take().map(close)].into_iter().flatten()
                {
                    if let Err(later) = closed {
                        tracing::debug!(%later, "also failed to close the state store");
                    }
                }
                self.space.set_store_bytes(0);
                Store::remove_all(&self.dir)
            }
            Err(error) => Err(error),
        }
    }
}

/// Drops a store, which makes sled sync it once more.
fn close<T>(store: T) -> io::Result<()> {
    catch_panic(|| {
        drop(store);
        Ok(())
    })
}

/// The error kind that represents a caught panic. Sled panics on some disk errors.
const PANICKED: io::ErrorKind = io::ErrorKind::Other;

fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Err(io::Error::new(PANICKED, format!("the state writer panicked: {message}")))
    })
}

struct Inbox {
    receiver: mpsc::Receiver<Job>,
    /// A job that was received while batching and has not been handled yet.
    next: Option<Job>,
    gather_for: Duration,
}

/// Records that are written together.
struct WriteBatch {
    rows: ChangedRows,
    position: StatePosition,
    /// Whether the batch is large and no record has arrived for a while.
    is_complete: bool,
}

impl Inbox {
    fn next(&mut self) -> Option<Job> {
        self.next.take().or_else(|| self.receiver.blocking_recv())
    }

    /// Batches the following writes until the batch is full, the time is up, or a different kind of job arrives.
    fn gather(&mut self, records: Vec<Record>, position: StatePosition) -> io::Result<WriteBatch> {
        let deadline = Instant::now() + self.gather_for;
        let mut batch = WriteBatch { rows: ChangedRows::default(), position, is_complete: false };
        batch.rows.add(records)?;
        let mut last_received = Instant::now();
        while batch.rows.len() < GATHERED_RECORDS {
            match self.receiver.try_recv() {
                Ok(Job::Write(more, position)) => {
                    batch.rows.add(more)?;
                    batch.position = position;
                    last_received = Instant::now();
                }
                Ok(other) => {
                    self.next = Some(other);
                    break;
                }
                Err(mpsc::error::TryRecvError::Disconnected) => break,
                Err(mpsc::error::TryRecvError::Empty) => {
                    batch.is_complete = batch.rows.len() >= MANY_RECORDS && last_received.elapsed() >= QUIET;
                    if batch.is_complete || Instant::now() >= deadline {
                        break;
                    }
                    thread::sleep(GATHER_POLL);
                }
            }
        }
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use model::{resource::consumer::Consumer, table::Row as _};

    use super::*;

    #[test]
    fn many_records_are_written_as_soon_as_no_more_come() {
        let record = |number: usize| Record {
            table: Consumer::TAG,
            key: number.to_be_bytes().into(),
            value: Some(vec![0]),
        };
        let (jobs, receiver) = mpsc::channel(QUEUE);
        let mut inbox = Inbox { receiver, next: None, gather_for: Duration::from_hours(1) };
        for number in 1..MANY_RECORDS {
            jobs.try_send(Job::Write(vec![record(number)], StatePosition::default())).ok().unwrap();
        }
        let batch = inbox.gather(vec![record(0)], StatePosition::default()).unwrap();
        assert!(batch.is_complete);
        assert_eq!(batch.rows.len(), MANY_RECORDS);
    }
}
