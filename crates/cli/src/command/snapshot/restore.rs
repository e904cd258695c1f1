//! `revolve cluster snapshot restore` and `drill`: rebuild the state from a backup, or only check that this works.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use api::v1::GetClusterRequest;
use clap::Args;
use document::{Date, RestoreDrill, Timestamp};
use model::{
    name::{ConsumerName, NodeId},
    time::Time,
};
use server::{
    backup::{BackupError, BackupReader},
    config::NodeConfig,
    restore::{
        self, ArchiveAccess, ArchiveSource, ConsumerRecord, HistoryError, RestoreError, RestorePlan,
        RestoreReport, RestoreSource,
    },
};
use tokio::task::spawn_blocking;

use super::{backup_error, check_root_key, non_empty};
use crate::{
    app::{self, App},
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    query::unexpected_response,
    show,
};

#[derive(Debug, Args)]
pub struct RestoreSnapshotArgs {
    /// A backup file; omit it to restore from the continuous backup
    file: Option<PathBuf>,
    /// Configuration of the first node; its data directory must be empty
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Put back the declarations of this moment; values and revocations stay current
    #[arg(long, value_name = "INSTANT", conflicts_with = "file")]
    until: Option<Date>,
    /// The cluster's name in the archive, if the root key fits several
    #[arg(long, value_name = "NAME", conflicts_with = "file", value_parser = parse_cluster_name)]
    cluster: Option<String>,
    /// An exported ledger, an old node's data directory or the cluster's directory in the archive; may be repeated
    #[arg(long = "ledger", value_name = "PATH")]
    ledgers: Vec<PathBuf>,
    /// A consumer's events from `revolve feed watch -o json`; NAME= names the consumer
    #[arg(long = "consumer", value_name = "[NAME=]FILE", value_parser = parse_consumer_record)]
    consumers: Vec<ConsumerRecord>,
    /// A revision that a consumer or other client is known to have seen
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    seen_revision: u64,
    /// Restore although changes are known to be missing; revoked access may become valid again
    #[arg(long, requires = "reason")]
    accept_loss: bool,
    /// Reason for accepting the loss, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: Option<String>,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub struct DrillArgs {
    /// A node's configuration, which names the archive and the root key
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

pub(super) async fn restore(app: &App, args: RestoreSnapshotArgs) -> CommandResult {
    if args.until.is_some_and(|until| until.0 > app::now().0) {
        return Err(CommandError::usage(
            "`--until` is in the future",
            "name a moment before the change that you want to undo",
        ));
    }
    let config = NodeConfig::load(&args.config).context("failed to load the configuration")?;
    let node = NodeId(config.node);
    let peers = config.peer_addresses().context("failed to load the configuration")?;
    let address = peers.get(&node).cloned().unwrap_or_default();
    let source = match args.file.clone() {
        Some(path) => {
            let root = server::node::read_root_key(&config).await.context("failed to load the root key")?;
            check_root_key(&BackupReader::open(&path).map_err(backup_error)?, &root)?;
            RestoreSource::File { path, root }
        }
        None => {
            let (cluster, until) = (args.cluster.clone(), args.until.map(|until| Time(until.0)));
            RestoreSource::Archive(ArchiveSource {
                access: open_archive(&config, &args.config).await?,
                cluster,
                until,
            })
        }
    };
    if args.accept_loss {
        let action =
            "accepting the loss (access revoked, rotated or ended since the backup may become valid again)";
        confirm(&app.output, args.yes, action, "accept-loss")?;
    }
    app.output.print_note(if args.file.is_some() {
        "reading the backup and the ledgers"
    } else {
        "replaying the archive"
    });
    let (data, config_path) = (config.data.clone(), args.config.clone());
    let restoring = spawn_blocking(move || {
        restore::restore(&RestorePlan {
            source,
            ledgers: &args.ledgers,
            consumers: &args.consumers,
            seen_revision: args.seen_revision,
            accept_loss: args.reason.filter(|_| args.accept_loss),
            actor: "operator".to_owned(),
            at: app::now(),
            data,
            node,
            address,
        })
    });
    let report =
        restoring.await.context("the restore was interrupted")?.map_err(|error| restore_error(&error))?;
    app.output.print_view(&show::backup::describe_restore(&report, &config.data))?;
    if report.archive.is_some() && config.history.backup_days.is_none() {
        app.output.print_note(
            "warning: the configuration has no `history.backup_days`, so the backup will not continue",
        );
    }
    app.output.print_note(&format!(
        "next: revolve server --config {} and the other nodes with empty data folders; \
         rotations are paused until you run: revolve cluster snapshot confirm --reason …",
        config_path.display()
    ));
    Ok(if needs_attention(&report) { ExitKind::Attention } else { ExitKind::Done })
}

fn needs_attention(report: &RestoreReport) -> bool {
    let summary = &report.summary;
    report.loss_accepted
        || summary.from_consumers > 0
        || !(summary.unproven.is_empty() && summary.lost.is_empty())
        || !(summary.reopened.is_empty() && summary.leaks.is_empty())
        || report.undo.as_ref().is_some_and(|undo| !undo.kept.is_empty())
}

pub(super) async fn drill(app: &App, args: &DrillArgs) -> CommandResult {
    let config = NodeConfig::load(&args.config).context("failed to load the configuration")?;
    let access = open_archive(&config, &args.config).await?;
    let backup = app.client()?.get_cluster(GetClusterRequest {}).await?.continuous_backup;
    let backup = backup.filter(|backup| backup.applied > 0).ok_or_else(|| {
        CommandError::refused(
            "the cluster has no continuous backup yet",
            "see `revolve status` and `revolve help restore`",
        )
    })?;
    let digest = hex::decode(&backup.digest).ok().and_then(|digest| digest.try_into().ok());
    let (cluster, index, digest) =
        (backup.cluster.clone(), backup.applied, digest.ok_or_else(unexpected_response)?);
    let archive = access.archive.location().to_owned();
    app.output.print_note("replaying the archive");
    let replayed = spawn_blocking(move || access.drill(cluster, index, digest))
        .await
        .context("the drill was interrupted")?;
    let replay = replayed.map_err(|error| {
        CommandError::failed(
            format!("a restore would fail: {error}"),
            "check this host's archive and root key; if the archive is damaged, restart the leader, which then verifies it and begins a new backup",
        )
    })?;
    app.output.print_view(&RestoreDrill {
        archive,
        backup_at: Timestamp(replay.backup.created_at.0),
        credentials: replay.state.credentials().len() as u64,
        backup: (&backup).into(),
    })?;
    Ok(ExitKind::Done)
}

async fn open_archive(config: &NodeConfig, path: &Path) -> Result<ArchiveAccess, CommandError> {
    ArchiveAccess::open(config).await.context("failed to open the archive")?.ok_or_else(|| {
        CommandError::usage(
            format!("`{}` has no `history.archive`", path.display()),
            "add the cluster's `[history]` section to it",
        )
    })
}

fn parse_cluster_name(text: &str) -> anyhow::Result<String> {
    let is_name = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    anyhow::ensure!(is_name, "a cluster's name has 16 hexadecimal digits");
    Ok(text.to_ascii_lowercase())
}

pub(super) fn restore_error(error: &RestoreError) -> CommandError {
    let mut message = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        message = format!("{message}: {cause}");
        source = cause.source();
    }
    let next = match error {
        RestoreError::NoLedger { .. } => {
            "pass `--ledger` with an old node's data directory or an exported ledger, and with the archive if the backup is old; if there is none, use `--accept-loss --reason …`"
        }
        RestoreError::LedgerGap { .. } => {
            "add `--ledger` with a source of the entries in between, such as the archive or another node's data directory; if there is none, use `--accept-loss --reason …`"
        }
        RestoreError::LedgerEndsInArchive { .. } => {
            "add `--ledger` with an old node's data directory or an exported ledger; if there is none, use `--accept-loss --reason …`"
        }
        RestoreError::ArchiveGap { .. } => {
            "put back the file from a copy, or add `--ledger` with an old node's data directory; if there is none, use `--accept-loss --reason …`"
        }
        RestoreError::BackupTurnedOff(_) => {
            "restore a newer backup file, or add `--ledger` with an old node's data directory; if there is none, use `--accept-loss --reason …`"
        }
        RestoreError::Archive(HistoryError::NoBackup { qualifier, .. }) if !qualifier.is_empty() => {
            "choose a later time: `--until` reaches back `history.backup_days`, and not beyond the last restore"
        }
        RestoreError::Archive(HistoryError::OtherRootKey { .. }) => {
            "use the cluster's root.key, and put a former key beside it as root.key.ID"
        }
        RestoreError::Archive(
            HistoryError::Load(_) | HistoryError::NewerCommand(_) | HistoryError::Diverged { .. },
        ) => "use the version of revolve that the cluster ran",
        RestoreError::Archive(HistoryError::CompetingTimelines { .. }) => {
            "a name begins with the time of that copy's restore in Unix milliseconds, or with zeros for the original; afterwards, repeat the revocations of the copy that you leave out"
        }
        RestoreError::Archive(_) => {
            "check the `[history]` section of the configuration, and see `revolve help restore`"
        }
        RestoreError::SeveralClusters(_) => "choose one with `--cluster NAME`",
        RestoreError::UnreadableNode { .. } | RestoreError::OtherCluster(_) => "omit that directory",
        RestoreError::LedgerTooOld { .. } | RestoreError::DamagedLedgerEnd { .. } => {
            "look for a newer ledger; if there is none, use `--accept-loss --reason …`"
        }
        RestoreError::MissingEvents { .. } => {
            "look for a newer ledger, or for the event file of a consumer that receives all events; if there is none, use `--accept-loss --reason …`"
        }
        RestoreError::Contradiction { .. } => "omit the file that comes from another cluster or was modified",
        RestoreError::InvalidRecord { .. } | RestoreError::IncompatibleRecords(_) => {
            "pass the output of `revolve feed watch -o json`"
        }
        RestoreError::Forked(..) => {
            "omit it if it comes from another cluster; otherwise find out which one is correct"
        }
        RestoreError::CreateDataDir { .. } => {
            "use a configuration whose data directory is empty, or move its contents elsewhere"
        }
        RestoreError::DataKey => "use the root key that the cluster had at the end of the backup",
        RestoreError::Backup(BackupError::WrongRootKey) => {
            "use the root key that the cluster had when the backup was taken"
        }
        RestoreError::Backup(BackupError::Format(_)) | RestoreError::Load(_) => {
            "use the version of revolve that created the backup"
        }
        RestoreError::Backup(_) | RestoreError::Io(_) | RestoreError::Ledger(_) => "use another copy",
    };
    CommandError::refused(message, next)
}

/// Parses `FILE` or `NAME=FILE`. A path that contains `=` needs a leading `./`.
fn parse_consumer_record(text: &str) -> anyhow::Result<ConsumerRecord> {
    let (consumer, path) = match text.split_once('=') {
        Some((name, path)) if !name.contains('/') => (Some(name.parse::<ConsumerName>()?), path),
        Some(_) | None => (None, text),
    };
    if path.is_empty() {
        anyhow::bail!("the file name is missing");
    }
    Ok(ConsumerRecord { consumer, path: path.into() })
}
