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
    backup::BackupReader,
    config::NodeConfig,
    restore::{self, ArchiveAccess, ConsumerRecord, RestorePlan, RestoreReport},
};
use tokio::task::spawn_blocking;

use super::{backup_error, check_root_key, non_empty, restore_error};
use crate::{
    app::{self, App},
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    query::unexpected_response,
    show,
};

#[derive(Debug, Args)]
pub struct RestoreSnapshotArgs {
    /// A backup file; omit it to restore from the continuous backup or a data directory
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
    /// Create a cluster for inspection, which contacts no target or store and cannot be confirmed
    #[arg(long)]
    rehearsal: bool,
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
    let (node, address) = (NodeId(config.node), config.own_peer_address());
    let mut access = ArchiveAccess::open(&config)
        .await
        .context("failed to load the root key or the archive's settings")?;
    let has_continuous_backup = config.history.backup_window().is_some_and(|window| window.0 > 0);
    if let (Some(path), Some(root)) = (&args.file, access.roots.first()) {
        check_root_key(&BackupReader::open(path).map_err(backup_error)?, root)?;
        if !has_continuous_backup {
            access.archive = None;
        }
    } else if access.archive.is_none() && (args.ledgers.is_empty() || args.until.is_some()) {
        return Err(missing_archive(&args.config));
    }
    if args.accept_loss {
        let action =
            "accepting the loss (access revoked, rotated or ended since the backup may become valid again)";
        confirm(&app.output, args.yes, action, "accept-loss")?;
    }
    app.output.print_note(if args.file.is_some() {
        "reading the backup and the ledgers"
    } else if access.archive.is_some() {
        "replaying the archive"
    } else {
        "reading the data directories"
    });
    let (data, config_path, is_rehearsal) = (config.data.clone(), args.config.clone(), args.rehearsal);
    let restoring = spawn_blocking(move || {
        restore::restore(&RestorePlan {
            file: args.file,
            access,
            cluster: args.cluster,
            until: args.until.map(|until| Time(until.0)),
            is_rehearsal,
            ledgers: &args.ledgers,
            consumers: &args.consumers,
            seen_revision: args.seen_revision,
            accept_loss: if args.accept_loss { args.reason } else { None },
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
    print_next_steps(app, &report, (&config, &config_path), is_rehearsal);
    Ok(if needs_attention(&report) { ExitKind::Attention } else { ExitKind::Done })
}

fn print_next_steps(
    app: &App,
    report: &RestoreReport,
    (config, config_path): (&NodeConfig, &Path),
    is_rehearsal: bool,
) {
    let node = NodeId(config.node);
    if report.archive.is_some() && config.history.backup_days.is_none() {
        app.output.print_note(
            "warning: the configuration has no `history.backup_days`, so the backup will not continue",
        );
    }
    let has_configured_id = node.0 > 0;
    if has_configured_id && report.node != node {
        app.output.print_note(&format!(
            "the cluster has removed {node}, so the restored node runs as {}",
            report.node
        ));
    }
    if !is_rehearsal {
        app.output.print_note(
            "revocations and holds from after the restored state are lost: repeat them as soon as the node runs, \
             and before you confirm, because it reports those versions to consumers as valid",
        );
    }
    let config_path = config_path.display();
    app.output.print_note(&if is_rehearsal {
        format!("next: revolve server --config {config_path}; inspect the rehearsal, then stop it and delete its data directory")
    } else {
        format!(
            "next: revolve server --config {config_path} and the other nodes with empty data folders; \
             rotations are paused until you run: revolve cluster snapshot confirm --reason …"
        )
    });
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
    let access = ArchiveAccess::open(&config).await.context("failed to open the archive")?;
    let archive = access.archive.as_ref().ok_or_else(|| missing_archive(&args.config))?.location().to_owned();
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

fn missing_archive(config: &Path) -> CommandError {
    CommandError::usage(
        format!("`{}` has no `history.archive`", config.display()),
        "add the cluster's `[history]` section to it",
    )
}

fn parse_cluster_name(text: &str) -> anyhow::Result<String> {
    let is_name = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    anyhow::ensure!(is_name, "a cluster's name has 16 hexadecimal digits");
    Ok(text.to_ascii_lowercase())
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
