//! Runs openraft's storage test suite on both stores, plus cases that it lacks: reopening, torn writes and crashes.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::FutureExt as _;
use openraft::{
    RaftLogReader as _, StorageError,
    storage::{IOFlushed, RaftLogStorage},
    testing::log::{StoreBuilder, Suite},
    type_config::TypeConfigExt as _,
};
use tempfile::TempDir;

use super::{DiskLog, memory::MemoryLog};
use crate::{
    disk::FreeSpace,
    fatal::FatalSignal,
    machine::{DiskStorage, SnapshotDir, StateMachine, StateWriter, store::ChangeStore},
    raft::{CommandBatch, Entry, LogId, Payload, TypeConfig, Vote, log_id, new_entry},
};

fn machine(dir: &Path) -> StateMachine {
    let (store, state, position) = ChangeStore::open(dir.join("state"), None).unwrap();
    let space = FreeSpace::open(dir.to_path_buf()).unwrap();
    let history =
        history::History::open(dir, &dir.join("damaged"), history::DEFAULT_SEGMENT_BYTES, &state).unwrap();
    let (writer, _) =
        StateWriter::start(store, position.clone(), history, space, Arc::new(FatalSignal::new())).unwrap();
    let snapshots = SnapshotDir::open(dir.join("snapshots")).unwrap();
    StateMachine::new(DiskStorage::new(writer, Arc::new(snapshots)), state, position).0
}

struct OnDisk;

impl StoreBuilder<TypeConfig, DiskLog, StateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, DiskLog, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let log = DiskLog::open(&dir.path().join("log")).unwrap();
        let machine = machine(dir.path());
        Ok((dir, log, machine))
    }
}

struct InMemory;

impl StoreBuilder<TypeConfig, MemoryLog, StateMachine, TempDir> for InMemory {
    async fn build(&self) -> Result<(TempDir, MemoryLog, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let machine = machine(dir.path());
        Ok((dir, MemoryLog::default(), machine))
    }
}

/// A log directory nested in a temporary one, because the log also keeps a file next to its directory.
struct LogDir {
    log: PathBuf,
    _outer: TempDir,
}

impl LogDir {
    fn new() -> Self {
        let outer = tempfile::tempdir().unwrap();
        let log = outer.path().join("log");
        fs::create_dir(&log).unwrap();
        Self { log, _outer: outer }
    }

    fn path(&self) -> &Path {
        &self.log
    }
}

#[test]
fn the_disk_log_passes_the_openraft_suite() {
    with_large_stack(|| async { Suite::test_all(OnDisk).await.unwrap() });
}

#[test]
fn the_memory_log_passes_the_openraft_suite() {
    with_large_stack(|| async { Suite::test_all(InMemory).await.unwrap() });
}

/// The suite is a single future that overflows the default test stack in unoptimised builds.
fn with_large_stack<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    let run = || tokio::runtime::Runtime::new().unwrap().block_on(test());
    std::thread::Builder::new().stack_size(32 * 1024 * 1024).spawn(run).unwrap().join().unwrap();
}

fn command_entry(term: u64, index: u64) -> Entry {
    new_entry(
        log_id(term, index),
        Payload::Normal(CommandBatch::from_bytes(format!("{term}/{index}").into())),
    )
}

/// Appends and waits until that is durable.
async fn append(log: &mut impl RaftLogStorage<TypeConfig>, entries: Vec<Entry>) {
    let (sender, flushed) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(sender)).await.unwrap();
    flushed.await.unwrap().unwrap();
}

#[derive(Debug, Default, PartialEq)]
struct LogContent {
    vote: Option<Vote>,
    purged: Option<LogId>,
    last: Option<LogId>,
    entries: Vec<Entry>,
}

async fn read(log: &mut impl RaftLogStorage<TypeConfig>) -> LogContent {
    let state = log.get_log_state().await.unwrap();
    let mut reader = log.get_log_reader().await;
    LogContent {
        vote: reader.read_vote().await.unwrap(),
        purged: state.last_purged_log_id,
        last: state.last_log_id,
        entries: reader.try_get_log_entries(..).await.unwrap(),
    }
}

/// Waits for the log to close, then opens it again.
async fn reopen(log: DiskLog, dir: &Path) -> DiskLog {
    let monitor = log.monitor();
    drop(log);
    while !monitor.is_closed() {
        tokio::task::yield_now().await;
    }
    DiskLog::open(dir).unwrap()
}

#[tokio::test]
async fn every_write_survives_reopening() {
    let dir = LogDir::new();
    let mut log = DiskLog::open(dir.path()).unwrap();
    let mut expected = LogContent::default();
    for step in 0..6 {
        match step {
            0 => {
                expected.vote = Some(Vote::new(1, 2));
                log.save_vote(&Vote::new(1, 2)).await.unwrap();
            }
            1 => {
                expected.entries = (0..20).map(|index| command_entry(1, index)).collect();
                expected.last = Some(log_id(1, 19));
                append(&mut log, expected.entries.clone()).await;
            }
            2 => {
                expected.vote = Some(Vote::new_committed(2, 1));
                log.save_vote(&Vote::new_committed(2, 1)).await.unwrap();
            }
            3 => {
                log.truncate_after(Some(log_id(1, 14))).await.unwrap();
                append(&mut log, vec![command_entry(2, 15)]).await;
                expected.entries.truncate(15);
                expected.entries.push(command_entry(2, 15));
                expected.last = Some(log_id(2, 15));
            }
            4 => {
                log.purge(log_id(1, 4)).await.unwrap();
                expected.entries.drain(..5);
                expected.purged = Some(log_id(1, 4));
            }
            _ => {
                // As after a snapshot that is ahead of the log.
                log.purge(log_id(2, 40)).await.unwrap();
                append(&mut log, vec![command_entry(2, 41)]).await;
                expected.entries = vec![command_entry(2, 41)];
                expected.purged = Some(log_id(2, 40));
                expected.last = Some(log_id(2, 41));
            }
        }
        assert_eq!(read(&mut log).await, expected, "step {step}, before");
        log = reopen(log, dir.path()).await;
        assert_eq!(read(&mut log).await, expected, "step {step}, after");
    }
}

#[tokio::test]
async fn many_chunks_survive_a_reopening_and_purged_ones_are_deleted() {
    let dir = LogDir::new();
    let mut log = DiskLog::open(dir.path()).unwrap();
    let long = CommandBatch::from_bytes(vec![7; 1024 * 1024].into());
    for index in 0..100 {
        append(&mut log, vec![new_entry(log_id(1, index), Payload::Normal(long.clone()))]).await;
    }
    let mut log = reopen(log, dir.path()).await;
    let entries = log.limited_get_log_entries(10, 100).await.unwrap();
    assert!(!entries.is_empty() && entries.len() < 4, "{} entries of a mebibyte in one read", entries.len());
    assert_eq!(log.try_get_log_entries(0..100).await.unwrap().len(), 100);
    let before = chunks(dir.path()).len();
    log.purge(log_id(1, 98)).await.unwrap();
    let log = reopen(log, dir.path()).await;
    assert!(before >= 3 && chunks(dir.path()).len() < before);
    drop(log);
}

#[tokio::test]
async fn space_for_a_whole_chunk_is_allocated_before_it_is_written() {
    let dir = LogDir::new();
    let space = FreeSpace::open(dir.path().to_path_buf()).unwrap();
    let mut log = DiskLog::open(dir.path()).unwrap().with_preallocation(space);
    let long = CommandBatch::from_bytes(vec![7; 300 * 1024].into());
    for index in 0..40 {
        let open = chunks(dir.path()).pop().unwrap();
        append(&mut log, vec![new_entry(log_id(1, index), Payload::Normal(long.clone()))]).await;
        let allocated = fs::metadata(open).unwrap().blocks() * 512;
        assert!(allocated >= 4 * 1024 * 1024, "{allocated} bytes with entry {index}");
    }
    assert!(chunks(dir.path()).len() > 2);
}

#[tokio::test]
async fn space_that_could_not_be_allocated_is_allocated_the_next_time() {
    let dir = LogDir::new();
    let space = FreeSpace::open(dir.path().to_path_buf()).unwrap();
    let mut log = DiskLog::open(dir.path()).unwrap().with_preallocation(space);
    let open = chunks(dir.path()).pop().unwrap();
    let elsewhere = dir.path().with_extension("elsewhere");
    fs::rename(&open, &elsewhere).unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap_err();
    fs::rename(&elsewhere, &open).unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    let allocated = fs::metadata(open).unwrap().blocks() * 512;
    assert!(allocated >= 4 * 1024 * 1024, "{allocated} bytes");
}

#[tokio::test]
async fn entries_that_contradict_the_applied_state_are_removed() {
    let dir = LogDir::new();
    let mut log = DiskLog::open(dir.path()).unwrap();
    append(&mut log, (0..10).map(|index| command_entry(1, index)).collect()).await;
    log.truncate_conflicting(log_id(1, 5)).unwrap();
    log.truncate_conflicting(log_id(3, 40)).unwrap();
    assert_eq!(read(&mut log).await.last, Some(log_id(1, 9)));
    log.truncate_conflicting(log_id(2, 6)).unwrap();
    assert_eq!(read(&mut log).await.last, Some(log_id(1, 5)));
}

fn chunks(dir: &Path) -> Vec<PathBuf> {
    let mut chunks: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    chunks.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    chunks.sort();
    chunks
}

#[tokio::test]
async fn a_log_with_a_torn_tail_opens_as_a_prefix() {
    let dir = LogDir::new();
    let mut log = DiskLog::open(dir.path()).unwrap();
    append(&mut log, (0..5).map(|index| command_entry(1, index)).collect()).await;
    let chunk = chunks(dir.path()).pop().unwrap();
    let before = fs::metadata(&chunk).unwrap().len();
    append(&mut log, vec![command_entry(1, 5)]).await;
    let whole = fs::read(&chunk).unwrap();
    let whole_content = read(&mut log).await;
    drop(log);
    assert!(whole.len() as u64 > before, "the last record is in the same chunk");
    for length in before..=whole.len() as u64 {
        let copy = LogDir::new();
        fs::write(copy.path().join(chunk.file_name().unwrap()), &whole[..usize::try_from(length).unwrap()])
            .unwrap();
        let mut log = DiskLog::open(copy.path()).unwrap();
        let content = read(&mut log).await;
        let kept_count = if length == whole.len() as u64 { 6 } else { 5 };
        assert_eq!(content.entries, whole_content.entries[..kept_count], "cut at {length}");
        // The truncated entry can be written again.
        append(&mut log, vec![command_entry(2, kept_count as u64)]).await;
        let mut log = reopen(log, copy.path()).await;
        assert_eq!(read(&mut log).await.last, Some(log_id(2, kept_count as u64)), "cut at {length}");
    }
}

#[tokio::test]
async fn a_flipped_bit_in_the_log_is_always_detected() {
    let dir = LogDir::new();
    let mut log = DiskLog::open(dir.path()).unwrap();
    log.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
    append(&mut log, (0..3).map(|index| command_entry(1, index)).collect()).await;
    let chunk = chunks(dir.path()).pop().unwrap();
    let whole = fs::read(&chunk).unwrap();
    let whole_content = read(&mut log).await;
    let log = reopen(log, dir.path()).await;
    assert_eq!(log.lost_position(), None);
    drop(log);
    let mut refused_count = 0;
    for offset in 0..whole.len() {
        let copy = LogDir::new();
        let mut damaged = whole.clone();
        damaged[offset] ^= 1 << (offset % 8);
        fs::write(copy.path().join(chunk.file_name().unwrap()), &damaged).unwrap();
        fs::copy(dir.path().with_extension("durable"), copy.path().with_extension("durable")).unwrap();
        match DiskLog::open(copy.path()) {
            Err(_) => refused_count += 1,
            Ok(mut log) => {
                let content = read(&mut log).await;
                assert!(log.lost_position().is_some(), "flipped at {offset}");
                assert!(whole_content.entries.starts_with(&content.entries), "flipped at {offset}");
                assert!(content.vote.is_none() || content.vote == whole_content.vote, "flipped at {offset}");
            }
        }
    }
    assert!(refused_count * 10 > whole.len() * 8, "{refused_count} of {} refused", whole.len());
}

#[tokio::test]
async fn a_crash_keeps_only_flushed_writes() {
    let mut log = MemoryLog::default();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    append(&mut log, vec![command_entry(1, 0)]).await;
    log.flush_manually();
    let (sender, mut flushed) = TypeConfig::oneshot();
    log.append(vec![command_entry(1, 1)], IOFlushed::signal(sender)).await.unwrap();
    assert_eq!(read(&mut log).await.last, Some(log_id(1, 1)), "readable before it is durable");
    assert!((&mut flushed).now_or_never().is_none(), "not acknowledged before it is durable");
    assert_eq!(read(&mut log.crash()).await.last, Some(log_id(1, 0)));
    log.flush();
    flushed.await.unwrap().unwrap();
    let mut restarted = log.crash();
    assert_eq!(read(&mut restarted).await.last, Some(log_id(1, 1)));
    assert_eq!(read(&mut restarted).await.vote, Some(Vote::new(1, 1)));
}

#[tokio::test]
pub(crate) async fn nothing_is_acknowledged_before_it_is_durable() {
    let dir = LogDir::new();
    let mut log = DiskLog::open(dir.path()).unwrap();
    for term in 1..20 {
        log.save_vote(&Vote::new(term, 1)).await.unwrap();
        assert_eq!(log.durable_position().term, term);
        append(&mut log, vec![command_entry(term, term - 1)]).await;
        assert_eq!(log.durable_position().last, Some((term, term - 1)));
    }
}

#[tokio::test]
async fn a_leaders_append_is_acknowledged_before_a_later_vote() {
    let dir = LogDir::new();
    let mut log = DiskLog::open(dir.path()).unwrap();
    for term in 1..20 {
        log.save_vote(&Vote::new_committed(term, 1)).await.unwrap();
        let (sender, flushed) = TypeConfig::oneshot();
        log.append(vec![command_entry(term, term - 1)], IOFlushed::signal(sender)).await.unwrap();
        // No other task has run yet, so the flush for the entry has not started.
        log.save_vote(&Vote::new(term + 1, 2)).await.unwrap();
        flushed.now_or_never().expect("the append completes first").unwrap().unwrap();
    }
}
