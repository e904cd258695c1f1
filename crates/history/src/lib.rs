//! A node's copy of the audit log and the ledger: hash chains in append-only segment files, with an index by time and
//! object. Memory use and the time to open a chain do not depend on its length.

mod archived;
mod catalog;
mod entry;
pub mod files;
mod index;
mod log;
pub mod segment;
#[cfg(test)]
mod tests;
mod writer;

use std::{io, path::Path, sync::Arc};

pub use archived::{ArchivedSegment, is_archive_dir, read_dir, select_chain};
pub use entry::{ChainEntry, EntryFilter};
pub use index::SegmentInfo;
pub use log::{EntryPage, SegmentLog};
use model::{State, audit::AuditRecord, history::ChainKind, ledger::LedgerEntry};

/// A segment is sealed at this size, unless another one is configured.
pub const DEFAULT_SEGMENT_BYTES: u64 = 8 * 1024 * 1024;

/// Both chains of a node. Clones share them. The default value has no files, and must not be flushed.
#[derive(Clone, Default)]
pub struct History {
    pub audit: Arc<SegmentLog<AuditRecord>>,
    pub ledger: Arc<SegmentLog<LedgerEntry>>,
}

impl History {
    /// Opens the chains in the data directory `data`, whose state is `state`. Damaged files are copied to `damaged`.
    pub fn open(data: &Path, damaged: &Path, segment_bytes: u64, state: &State) -> io::Result<Self> {
        let history = Self {
            audit: Arc::new(SegmentLog::open(data, damaged, segment_bytes)?),
            ledger: Arc::new(SegmentLog::open(data, damaged, segment_bytes)?),
        };
        history.adopt(state)?;
        history.audit.skip_deleted(state.archive_progress(ChainKind::Audit).head.sequence);
        history.ledger.skip_deleted(state.archive_progress(ChainKind::Ledger).head.sequence);
        Ok(history)
    }

    /// Brings the files in line with a state that was loaded instead of applied. Files of a different history are set
    /// aside. Below feature level 4 the state holds the audit log, and supplies the records that the files lack.
    pub fn adopt(&self, state: &State) -> io::Result<()> {
        self.ledger.set_aside_unless_matching(state.ledger_head())?;
        self.audit.set_aside_unless_matching(state.audit_head())?;
        if !state.audit().is_detached() {
            for record in self.audit.held().iter().filter_map(|held| state.audit().get(*held.end())) {
                self.audit.set_aside_unless_matching(record.link())?;
            }
            for missing in self.audit.gaps(state.audit_head().sequence) {
                self.audit.import(state.audit().range(missing).map(Ok))?;
            }
        }
        Ok(())
    }

    /// Whether entries are waiting to be written.
    #[must_use]
    pub fn has_pending(&self) -> bool {
        self.audit.has_pending() || self.ledger.has_pending()
    }

    /// Writes the waiting entries without syncing, so that they survive a process exit but not yet a power loss.
    pub fn write_pending(&self) -> io::Result<()> {
        self.ledger.write_pending()?;
        self.audit.write_pending()
    }

    /// Makes all entries durable.
    pub fn flush(&self) -> io::Result<()> {
        self.ledger.flush()?;
        self.audit.flush()
    }
}
