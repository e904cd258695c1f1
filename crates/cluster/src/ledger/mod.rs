//! The node's own copy of the ledger: append-only files next to the log and the state, which a restore never rolls
//! back. Entries are produced by applying the log. They are written before the state, so the ledger contains everything
//! that the state has applied. Missing entries are regenerated from the log or fetched from another node.

mod files;

#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
};

use model::ledger::{LedgerEntry, LedgerHead};

use files::LedgerFiles;

use crate::{disk::create_dir_durably, sync::lock};

/// Maximum number of entries waiting to be written. Further entries are dropped and fetched from another node later.
const MAX_PENDING_ENTRIES: usize = 200_000;

pub(crate) struct Ledger {
    dir: PathBuf,
    files: Mutex<LedgerFiles>,
    memory: Mutex<PendingEntries>,
}

/// Entries that are not in the files yet.
#[derive(Default)]
struct PendingEntries {
    /// The last entry, in the files or here.
    head: LedgerHead,
    pending: VecDeque<LedgerEntry>,
}

impl Ledger {
    /// Opens the ledger in `dir`, moving damaged files to `damaged_dir`. All files are moved if they do not match `state_head`,
    /// the ledger head in the restored state.
    pub(crate) fn open(dir: PathBuf, damaged_dir: &Path, state_head: LedgerHead) -> io::Result<Self> {
        create_dir_durably(&dir)?;
        let mut files = LedgerFiles::open(&dir, damaged_dir)?;
        let stored = files::read_entry(&dir, state_head.sequence)?;
        if stored.is_some_and(|stored| stored.hash != state_head.hash) {
            tracing::error!(
                sequence = state_head.sequence,
                "the ledger does not match the state and was set aside"
            );
            files = LedgerFiles::set_aside(&dir, damaged_dir)?;
        }
        let memory = PendingEntries { head: files.head(), pending: VecDeque::new() };
        Ok(Self { dir, files: Mutex::new(files), memory: Mutex::new(memory) })
    }

    /// Queues entries that were produced by applying the log. Skips entries that are already present, and entries after
    /// a gap, which are fetched later.
    pub(crate) fn append(&self, entries: Vec<LedgerEntry>) {
        let mut memory = self.memory();
        for entry in entries {
            if memory.pending.len() < MAX_PENDING_ENTRIES && entry.verify_after(memory.head).is_ok() {
                memory.head = entry.head();
                memory.pending.push_back(entry);
            }
        }
    }

    /// Makes all entries durable.
    pub(crate) fn flush(&self) -> io::Result<()> {
        let mut files = lock(&self.files);
        self.write(&mut files)?;
        files.sync()
    }

    /// Writes all pending entries without syncing, so that they survive a process exit but not yet a power loss.
    pub(crate) fn write_pending(&self) -> io::Result<()> {
        let mut files = lock(&self.files);
        self.write(&mut files)
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.memory().pending.is_empty()
    }

    fn write(&self, files: &mut LedgerFiles) -> io::Result<()> {
        let pending: Vec<LedgerEntry> = self.memory().pending.iter().cloned().collect();
        files.append(&self.dir, &pending)?;
        self.memory().pending.drain(..pending.len());
        Ok(())
    }

    pub(crate) fn head(&self) -> LedgerHead {
        self.memory().head
    }

    /// Returns about `bytes` bytes of entries after sequence number `after`, with gaps where no node has the entries.
    pub(crate) fn read(&self, after: u64, bytes: usize) -> io::Result<Vec<LedgerEntry>> {
        let pending: Vec<LedgerEntry> = {
            let memory = self.memory();
            let first = memory.pending.front().map_or(u64::MAX, |entry| entry.sequence);
            let from_memory = after.saturating_add(1) >= first;
            memory.pending.iter().filter(|entry| from_memory && entry.sequence > after).cloned().collect()
        };
        let mut size = 0;
        let within_budget = |entry: &LedgerEntry| {
            let fits = size < bytes;
            size += entry.body.len() + 80;
            fits
        };
        if !pending.is_empty() {
            return Ok(pending.into_iter().take_while(within_budget).collect());
        }
        files::read(&self.dir, after, bytes)
    }

    /// Appends entries from another node. With `allow_gap`, a gap is allowed before the first entry, because no node has
    /// the missing ones.
    pub(crate) fn append_fetched(&self, entries: Vec<LedgerEntry>, allow_gap: bool) -> io::Result<()> {
        self.flush()?;
        let mut files = lock(&self.files);
        let mut memory = self.memory();
        // Append nothing if entries were queued in the meantime, because they must directly follow the files' last
        // entry.
        let mut accepted = Vec::new();
        let mut head = memory.head;
        for entry in entries.into_iter().filter(|entry| entry.sequence > memory.head.sequence) {
            let verified = match entry.verify_after(head) {
                Err(model::ledger::LedgerChainError::Gap { .. }) if allow_gap && accepted.is_empty() => {
                    entry.verify_hash()
                }
                checked => checked,
            };
            if verified.is_err() || !memory.pending.is_empty() {
                break;
            }
            head = entry.head();
            accepted.push(entry);
        }
        files.append(&self.dir, &accepted)?;
        files.sync()?;
        memory.head = head;
        Ok(())
    }

    /// Continues after `head`, skipping the missing entries before it, which no node has.
    pub(crate) fn skip_to(&self, head: LedgerHead) {
        let mut memory = self.memory();
        if memory.pending.is_empty() && memory.head.sequence < head.sequence {
            memory.head = head;
        }
    }

    fn memory(&self) -> MutexGuard<'_, PendingEntries> {
        lock(&self.memory)
    }
}

/// Writes the ledger of a new data directory.
pub(crate) fn write_new(
    dir: &Path,
    entries: impl Iterator<Item = io::Result<LedgerEntry>>,
) -> io::Result<()> {
    create_dir_durably(dir)?;
    let mut files = LedgerFiles::open(dir, dir)?;
    let mut chunk = Vec::new();
    for entry in entries {
        chunk.push(entry?);
        if chunk.len() == 1_000 {
            files.append(dir, &chunk)?;
            chunk.clear();
        }
    }
    files.append(dir, &chunk)?;
    files.sync()
}

/// Reads a ledger directory without changing it.
pub(crate) fn read_ledger_dir(
    dir: &Path,
) -> io::Result<impl Iterator<Item = io::Result<LedgerEntry>> + use<>> {
    files::read_all_entries(dir)
}
