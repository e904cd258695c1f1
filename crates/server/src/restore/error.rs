//! Why a restore is refused.

use std::{io, path::PathBuf};

use archive::HistoryError;
use model::{
    ledger::{FeedRecordError, LedgerChainError},
    table::LoadError,
    time::Time,
};
use workers::backup::BackupError;

use super::consumer_file;

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("the state in the backup cannot be read")]
    Load(#[from] LoadError),
    #[error("a ledger cannot be read")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Ledger(#[from] LedgerChainError),
    #[error(
        "no ledger was found that continues from entry {head}, the last one in the backup{searched_paths}"
    )]
    NoLedger {
        /// The last ledger entry in the backup.
        head: u64,
        searched_paths: String,
    },
    #[error("the ledger ends at entry {end}, but `{path}` shows that it went on to entry {resumes} at least")]
    LedgerGap { end: u64, path: PathBuf, resumes: u64 },
    #[error("the ledger ends at entry {end}, but `{path}` has a damaged end that may hold later entries")]
    DamagedLedgerEnd { end: u64, path: PathBuf },
    #[error("the ledger ends at entry {end} in the archive `{path}`, which never has the newest revocations")]
    LedgerEndsInArchive { end: u64, path: PathBuf },
    #[error(transparent)]
    Archive(#[from] HistoryError),
    #[error("the archive can be replayed only up to {until}, although the cluster went on after that")]
    ArchiveGap { until: Time, source: HistoryError },
    #[error("the continuous backup was turned off at {0}, and the cluster has run on without it")]
    BackupTurnedOff(Time),
    #[error("this root key decrypts the backups of several clusters: {0}")]
    SeveralClusters(String),
    #[error("the archive may be newer than the data directory, but cannot be used")]
    UnreadableArchive(#[source] HistoryError),
    #[error(
        "the cluster had a continuous backup, which may be newer, but the configuration has no `history.archive`"
    )]
    NoArchive,
    #[error("`{path}` is neither a data directory nor a ledger with entries")]
    EmptySource {
        path: PathBuf,
        /// A directory in it that is one.
        nested: Option<PathBuf>,
    },
    #[error("`{0}` is the data directory of a rehearsal, or of a node that has not joined a cluster")]
    NotProduction(PathBuf),
    #[error("the data directory `{path}` cannot be read")]
    UnreadableNode { path: PathBuf, source: io::Error },
    #[error("`{0}` is the data directory of another cluster, or from before an earlier restore")]
    OtherCluster(PathBuf),
    /// A later revision was observed than the ledger contains.
    #[error("the newest ledger ends at revision {found}, and revision {seen} is known to have been seen")]
    LedgerTooOld { found: u64, seen: u64 },
    /// Consumers have seen revisions whose events are neither in their records nor in the ledger.
    #[error(
        "the newest ledger ends at revision {found}, consumers have seen revision {seen}, and no record holds revision {missing}"
    )]
    MissingEvents {
        found: u64,
        seen: u64,
        /// The first revision without an event.
        missing: u64,
    },
    #[error("the record `{file}` of a consumer cannot be used")]
    InvalidRecord { file: PathBuf, source: consumer_file::ConsumerFileError },
    #[error("the records of the consumers cannot be used together")]
    IncompatibleRecords(#[source] FeedRecordError),
    #[error("`{file}` and {other} contradict each other: they differ at revision {revision}")]
    Contradiction { revision: u64, file: PathBuf, other: String },
    #[error(
        "`{0}` does not belong to this cluster, or has diverged since entry {1}: its entries contradict the others"
    )]
    Forked(PathBuf, u64),
    #[error("the root key does not open the data key in the backup")]
    DataKey,
    #[error("failed to create the data directory `{folder}`")]
    CreateDataDir { folder: PathBuf, source: io::Error },
}
