//! `revolve cluster snapshot`: backup and restore.

mod backup_dir;

use std::{
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use api::{
    document::{Backup, Span},
    v1::{ConfirmRestoreRequest, SaveSnapshotRequest},
};
use clap::{Args, Subcommand};
use model::name::{ConsumerName, NodeId};
use server::{
    backup::{BackupError, BackupReader, RootKey},
    config::NodeConfig,
    restore::{self, ConsumerRecord, RestoreError, RestorePlan, RestoreReport},
};

use super::non_empty;
use crate::{
    app::{self, App},
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    output::Output,
    show,
};

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Write an encrypted backup of the state to a file
    Save(SaveSnapshotArgs),
    /// Describe and verify a backup
    Inspect(InspectSnapshotArgs),
    /// Restore the first node's data from a backup and the newest ledger
    Restore(RestoreSnapshotArgs),
    /// Resume normal operation after reviewing a restore
    Confirm(ConfirmRestoreArgs),
}

#[derive(Debug, Args)]
pub struct SaveSnapshotArgs {
    /// A new file, or a directory in which to create a timestamped backup
    file: PathBuf,
    /// With a directory: keep this many backups of this cluster and delete older ones
    #[arg(long, value_name = "COUNT", value_parser = backup_dir::parse_count)]
    keep: Option<std::num::NonZeroUsize>,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
}

#[derive(Debug, Args)]
pub struct InspectSnapshotArgs {
    /// The backup file, or a directory to use its newest backup
    file: PathBuf,
    /// Fail if the backup is older than this, such as 26h
    #[arg(long, value_name = "SPAN")]
    max_age: Option<Span>,
    /// Root key, to decrypt and verify the contents
    #[arg(long, value_name = "FILE")]
    root_key_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct RestoreSnapshotArgs {
    /// The backup
    file: PathBuf,
    /// Configuration of the first node; its data directory must be empty
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// An exported ledger, an old node's data directory or the cluster's directory in the archive; may be repeated
    #[arg(long = "ledger", value_name = "PATH")]
    ledgers: Vec<PathBuf>,
    /// A consumer's events from `revolve feed watch -o json`; NAME= names the consumer
    #[arg(long = "consumer", value_name = "[NAME=]FILE", value_parser = parse_consumer_record)]
    consumers: Vec<ConsumerRecord>,
    /// A revision that a consumer or other client is known to have seen
    #[arg(long, value_name = "REVISION", default_value_t = 0)]
    seen_revision: u64,
    /// Restore without a recent ledger; revoked access may become valid again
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
pub struct ConfirmRestoreArgs {
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(app: &App, verb: SnapshotCommand) -> CommandResult {
    match verb {
        SnapshotCommand::Save(args) => save_backup(app, args).await,
        SnapshotCommand::Inspect(args) => inspect_backup(app, &args).await,
        SnapshotCommand::Restore(args) => restore_backup(app, args).await,
        SnapshotCommand::Confirm(args) => {
            let action = "resuming the schedules, rotations and grants of the restored cluster";
            confirm(&app.output, args.yes, action, "confirm")?;
            app.client()?.confirm_restore(ConfirmRestoreRequest { reason: args.reason }).await?;
            app.output.print_note("everything fires again");
            Ok(ExitKind::Done)
        }
    }
}

async fn save_backup(app: &App, args: SaveSnapshotArgs) -> CommandResult {
    if !args.file.is_dir() {
        if args.keep.is_some() {
            return Err(CommandError::usage(
                format!("`--keep` needs a directory, but `{}` is not one", args.file.display()),
                "create the directory first",
            ));
        }
        return save_backup_to_file(app, args).await;
    }
    let file = backup_dir::new_backup_path(&args.file, app::now());
    save_backup_to_file(app, SaveSnapshotArgs { file: file.clone(), ..args }).await?;
    if let Some(keep) = args.keep {
        backup_dir::prune_backups(&app.output, &args.file, &file, keep)?;
    }
    Ok(ExitKind::Done)
}

async fn save_backup_to_file(app: &App, args: SaveSnapshotArgs) -> CommandResult {
    if args.file.exists() {
        return Err(CommandError::refused(
            format!("`{}` already exists, and a backup never overwrites a file", args.file.display()),
            "choose another name",
        ));
    }
    let write_error = || format!("failed to write `{}`", args.file.display());
    let mut file = tempfile::Builder::new()
        .suffix(".part")
        .tempfile_in(parent_dir(&args.file))
        .with_context(write_error)?;
    let mut stream = app.client()?.save_snapshot(SaveSnapshotRequest { reason: args.reason }).await?;
    let bar = indicatif::ProgressBar::new(0).with_message("records");
    let mut is_complete = false;
    loop {
        let message = stream.message().await;
        let Some(part) =
            message.map_err(|status| anyhow::anyhow!("the backup stream was interrupted: {status}"))?
        else {
            break;
        };
        bar.set_length(part.total);
        bar.inc(part.records);
        is_complete = bar.position() >= part.total;
        file.write_all(&part.data).with_context(write_error)?;
    }
    bar.finish_and_clear();
    if !is_complete {
        return Err(CommandError::failed("the backup is incomplete", "take the backup again"));
    }
    file.as_file().sync_all().with_context(write_error)?;
    let backup = BackupReader::open(file.path()).map_err(backup_error)?;
    file.persist_noclobber(&args.file).with_context(write_error)?;
    File::open(parent_dir(&args.file)).and_then(|dir| dir.sync_all()).with_context(write_error)?;
    print_backup(&app.output, &args.file, &backup, false)?;
    app.output.print_note(
        "keep it apart from root.key, and a ledger beside it: revolve ledger export --follow FILE",
    );
    Ok(ExitKind::Done)
}

async fn inspect_backup(app: &App, args: &InspectSnapshotArgs) -> CommandResult {
    let file = if args.file.is_dir() { backup_dir::newest_backup(&args.file)? } else { args.file.clone() };
    let backup = BackupReader::open(&file).map_err(backup_error)?;
    if let Some(path) = &args.root_key_file {
        let retired_key = backup
            .root_key()
            .map(|id| path.with_added_extension(id.to_string()))
            .filter(|path| path.exists());
        let root = RootKey::load(retired_key.as_ref().unwrap_or(path))
            .await
            .context("failed to load the root key")?;
        check_root_key(&backup, &root)?;
        restore::load_backup(&file, &root).map_err(|error| restore_error(&error))?;
    }
    print_backup(&app.output, &file, &backup, args.root_key_file.is_some())?;
    match args.max_age.filter(|max| app::now().since(backup.info().created_at).0 > max.0) {
        Some(max) => Err(CommandError::failed(
            format!("the backup is older than {max}"),
            "check the job that takes backups",
        )),
        None => Ok(ExitKind::Done),
    }
}

fn check_root_key(backup: &BackupReader, root: &RootKey) -> Result<(), CommandError> {
    let Some(required) = backup.root_key().filter(|id| *id != root.id()) else { return Ok(()) };
    Err(CommandError::refused(
        format!("the root key does not open this backup: it needs root key {required}, not {}", root.id()),
        format!("use the cluster's root.key, or root.key.{required} if it was replaced since"),
    ))
}

fn print_backup(
    output: &Output,
    file: &Path,
    backup: &BackupReader,
    opened: bool,
) -> Result<(), CommandError> {
    let root_key = backup.root_key().map(|id| id.to_string());
    Ok(output
        .print_view(&Backup { root_key, ..show::backup::describe_backup(file, backup.info(), opened) })?)
}

async fn restore_backup(app: &App, args: RestoreSnapshotArgs) -> CommandResult {
    let config = NodeConfig::load(&args.config).context("failed to load the configuration")?;
    let node = NodeId(config.node);
    let peers = config.peer_addresses().context("failed to load the configuration")?;
    let address = peers.get(&node).cloned().unwrap_or_default();
    let root = server::node::read_root_key(&config).await.context("failed to load the root key")?;
    check_root_key(&BackupReader::open(&args.file).map_err(backup_error)?, &root)?;
    if args.accept_loss {
        let action =
            "accepting the loss (access revoked, rotated or ended since the backup may become valid again)";
        confirm(&app.output, args.yes, action, "accept-loss")?;
    }
    app.output.print_note("reading the backup and the ledgers");
    let plan = RestorePlan {
        backup: &args.file,
        ledgers: &args.ledgers,
        consumers: &args.consumers,
        seen_revision: args.seen_revision,
        accept_loss: args.reason.filter(|_| args.accept_loss),
        actor: "operator".to_owned(),
        at: app::now(),
        data: config.data.clone(),
        node,
        address,
        root: &root,
    };
    let report = restore::restore(&plan).map_err(|error| restore_error(&error))?;
    print_restore_report(app, &report, &config.data, &args.config)?;
    let summary = &report.summary;
    let needs_attention = report.loss_accepted
        || summary.from_consumers > 0
        || !summary.unproven.is_empty()
        || !summary.lost.is_empty();
    Ok(if needs_attention { ExitKind::Attention } else { ExitKind::Done })
}

fn print_restore_report(
    app: &App,
    report: &RestoreReport,
    data: &Path,
    config: &Path,
) -> Result<(), CommandError> {
    app.output.print_view(&show::backup::describe_restore(report, data))?;
    app.output.print_note(&format!(
        "next: revolve server --config {} and the other nodes with empty data folders; \
         nothing fires until: revolve cluster snapshot confirm --reason …",
        config.display()
    ));
    Ok(())
}

fn backup_error(error: BackupError) -> CommandError {
    restore_error(&RestoreError::from(error))
}

fn restore_error(error: &RestoreError) -> CommandError {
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
        RestoreError::DataKey => "use the root key that the cluster had when the backup was taken",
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

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
