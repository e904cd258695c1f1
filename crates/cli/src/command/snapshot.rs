//! `revolve cluster snapshot`: backup and restore.

mod backup_dir;
mod restore;
mod restore_error;

use std::{
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use api::v1::{ConfirmRestoreRequest, GetStatusRequest, SaveSnapshotRequest};
use clap::{Args, Subcommand};
use document::{Backup, Span, Status};
use model::refusal::Code;
use restore_error::restore_error;
use server::{
    backup::{BackupError, BackupReader, RootKey},
    restore::{RestoreError, load_backup},
};

use super::non_empty;
use crate::{
    app::{self, App},
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    output::Output,
    show,
};

/// The original cluster counts as stopped after at most 150 seconds without a write to the archive. This is a little longer.
const MAX_CONFIRM_WAIT: Duration = Duration::from_secs(160);
const CONFIRM_RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Write an encrypted backup of the state to a file
    Save(SaveSnapshotArgs),
    /// Describe and verify a backup
    Inspect(InspectSnapshotArgs),
    /// Restore the first node's data from the continuous backup, or from a backup file
    Restore(restore::RestoreSnapshotArgs),
    /// Replay the continuous backup and compare the result with the cluster
    Drill(restore::DrillArgs),
    /// Take the archive over and resume normal operation, after reviewing a restore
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
pub struct ConfirmRestoreArgs {
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
    /// Confirm although the original cluster is running or has newer changes, or the archive is unavailable
    #[arg(long)]
    force: bool,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(app: &App, verb: SnapshotCommand) -> CommandResult {
    match verb {
        SnapshotCommand::Save(args) => save_backup(app, args).await,
        SnapshotCommand::Inspect(args) => inspect_backup(app, &args).await,
        SnapshotCommand::Restore(args) => restore::restore(app, args).await,
        SnapshotCommand::Drill(args) => restore::drill(app, &args).await,
        SnapshotCommand::Confirm(args) => {
            let action = "resuming the schedules, rotations and grants of the restored cluster";
            if !args.yes {
                print_unconfirmed_restore(app).await?;
            }
            confirm(&app.output, args.yes, action, "confirm")?;
            confirm_restore(app, ConfirmRestoreRequest { reason: args.reason, force: args.force }).await?;
            app.output.print_note("the restore is confirmed, and rotations resume");
            Ok(ExitKind::Done)
        }
    }
}

/// Confirms the restore, and retries while it is unknown whether the original cluster has stopped. That can take a while,
/// because an idle cluster writes to a bucket only every two minutes.
async fn confirm_restore(app: &App, request: ConfirmRestoreRequest) -> Result<(), CommandError> {
    let (client, started) = (app.client()?, Instant::now());
    loop {
        let refused = match client.resume_after_restore(request.clone()).await {
            Ok(_) => return Ok(()),
            Err(revolve_client::Error::Refused(refused))
                if [Code::NotYet, Code::InUse].iter().any(|code| refused.code == code.as_str()) =>
            {
                refused
            }
            Err(error) => return Err(error.into()),
        };
        if refused.code == Code::InUse.as_str() || started.elapsed() > MAX_CONFIRM_WAIT {
            return Err(CommandError::refused(
                refused.message,
                "stop the original cluster and restore again, or repair the archive; `--force` confirms anyway, and stops the \
                 original as soon as it reads the archive",
            ));
        }
        app.output.print_note(&format!("waiting: {}", refused.message));
        tokio::time::sleep(CONFIRM_RETRY_DELAY).await;
    }
}

/// Shows what may be missing before a person is asked to confirm.
async fn print_unconfirmed_restore(app: &App) -> Result<(), CommandError> {
    if crate::confirm::can_prompt(&app.output) {
        app.output.print_view(&Status::from(&app.client()?.get_status(GetStatusRequest {}).await?))?;
    }
    Ok(())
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
            message.map_err(|status| anyhow::anyhow!("failed to save the backup: {}", status.message()))?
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
        // A replaced root key is kept beside the current one, as `root.key.ID`.
        let retired_key = backup
            .root_key()
            .map(|id| path.with_added_extension(id.to_string()))
            .filter(|path| path.exists());
        let root = RootKey::load(retired_key.as_ref().unwrap_or(path))
            .await
            .context("failed to load the root key")?;
        check_root_key(&backup, &root)?;
        load_backup(&file, &root).map_err(|error| restore_error(&error))?;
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
    was_decrypted: bool,
) -> Result<(), CommandError> {
    let root_key = backup.root_key().map(|id| id.to_string());
    Ok(output.print_view(&Backup {
        root_key,
        ..show::backup::describe_backup(file, backup.info(), was_decrypted)
    })?)
}

fn backup_error(error: BackupError) -> CommandError {
    restore_error(&RestoreError::from(error))
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
