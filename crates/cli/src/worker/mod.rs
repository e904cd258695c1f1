//! `revolve worker`: calls targets in a private network on behalf of the cluster. It opens no listening port and
//! stores no target secrets.

mod connections;
mod enrollment;
mod invitation;
mod list;
mod proxy;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use agent::{RenewedFiles, maintain_cluster_access};
use anyhow::Context as _;
use clap::{Subcommand, builder::NonEmptyStringValueParser};
use provider_sdk::{
    NodeSettings,
    http::guard::{AddressGuard, IpNetwork},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep_until},
};
use workers::RealTools;

use self::{enrollment::Enrollment, invitation::WorkerInvitationFile};
use crate::{
    app::{self, App},
    exit::{CommandError, CommandResult, ExitKind},
    output::Output,
    settings::{GlobalFlags, Settings},
    systemd,
};

/// Minimum time between enrollments, in case the cluster keeps refusing the new tokens.
const MIN_ENROLLMENT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct WorkerArgs {
    #[command(subcommand)]
    verb: Option<WorkerCommand>,
    /// Directory for the worker's token and certificate; created if missing
    #[arg(long, value_name = "DIR", required = true)]
    dir: Option<PathBuf>,
    /// File from `revolve worker invite`; needed at the first start
    #[arg(long, value_name = "FILE")]
    invitation: Option<PathBuf>,
    /// Directory of the programs that targets of kind `exec` may run
    #[arg(long, value_name = "DIR")]
    exec_folder: Option<PathBuf>,
    /// Private network in which the check URLs of verifiers may be, such as 10.0.0.0/8; can be repeated
    #[arg(long, value_name = "CIDR")]
    allow_check_urls: Vec<IpNetwork>,
    #[command(flatten)]
    proxy: proxy::ProxyFlags,
}

#[derive(Debug, Subcommand)]
enum WorkerCommand {
    /// Write an invitation for one worker, or a reusable one for many
    Invite(invitation::InviteWorkerArgs),
    /// List workers, and the nodes that they are connected to
    List,
    /// Show a worker or an invitation
    Get {
        /// Name of the worker or the invitation
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
    },
    /// Revoke a worker's token, or an invitation and every worker that enrolled with it
    Delete {
        /// Name of the worker or the invitation
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
}

impl WorkerArgs {
    pub const fn wants_log(&self) -> bool {
        self.verb.is_none()
    }
}

pub async fn run(flags: &GlobalFlags, mut args: WorkerArgs) -> CommandResult {
    let dir = match (args.verb.take(), args.dir.take()) {
        (Some(WorkerCommand::Invite(invite)), _) => {
            return invitation::create_invitation(&build_app(flags)?, invite).await;
        }
        (Some(WorkerCommand::List), _) => return list::run(&build_app(flags)?).await,
        (Some(WorkerCommand::Get { name }), _) => return list::get(&build_app(flags)?, &name).await,
        (Some(WorkerCommand::Delete { name, reason, yes }), _) => {
            return list::delete(&build_app(flags)?, name, reason, yes).await;
        }
        (None, Some(dir)) => dir,
        (None, None) => unreachable!("clap requires --dir without a subcommand"),
    };
    // Register first: PID 1 in a container only receives signals that it handles.
    let mut terminate = signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?;
    args.proxy.install()?;
    let read_invitation =
        || args.invitation.as_deref().map_or(Ok(None), invitation::read_secret_json::<WorkerInvitationFile>);
    let mut worker = match (Enrollment::load(&dir)?, read_invitation()?) {
        (Some(worker), None) => worker,
        (Some(worker), Some(invitation)) if worker.came_from(&invitation) => worker,
        (_, Some(invitation)) => Enrollment::create(flags, &args.proxy, &dir, invitation).await?,
        (None, None) => {
            let message =
                format!("no worker has enrolled in `{}`, and there is no invitation", dir.display());
            return Err(CommandError::usage(
                message,
                "set --invitation to the file from `revolve worker invite`",
            ));
        }
    };
    loop {
        let next_enrollment = Instant::now() + MIN_ENROLLMENT_INTERVAL;
        let refusal = tokio::select! {
            refusal = serve(worker.connection_flags(flags, &dir), &args, &dir) => refusal?,
            _ = terminate.recv() => return Ok(ExitKind::Done),
            _ = interrupt.recv() => return Ok(ExitKind::Done),
        };
        let Some(invitation) = read_invitation()?.filter(|invitation| !worker.has_used_up(invitation)) else {
            return Err(worker.token_refused_error(refusal));
        };
        tracing::warn!("enrolling again: {}", refusal.message);
        sleep_until(next_enrollment).await;
        worker = Enrollment::create(flags, &args.proxy, &dir, invitation).await?;
    }
}

/// Runs until the cluster refuses the worker's token, and returns that refusal.
async fn serve(
    flags: GlobalFlags,
    args: &WorkerArgs,
    dir: &Path,
) -> Result<revolve_client::Refused, CommandError> {
    let mut app = build_app(&flags)?;
    app.settings.renewed_files = RenewedFiles::in_dir(dir.to_owned());
    args.proxy.check_addresses(&app.settings.addresses)?;
    let node = NodeSettings {
        exec_folder: args.exec_folder.clone(),
        allowed_addresses: AddressGuard::new(args.allow_check_urls.clone()),
        ..NodeSettings::default()
    };
    systemd::notify_ready("running");
    tokio::select! {
        refusal = connections::maintain_connections(&app, Arc::new(RealTools { node })) => Ok(refusal),
        never = maintain_cluster_access(&app, || {}) => match never {},
    }
}

fn build_app(flags: &GlobalFlags) -> Result<App, CommandError> {
    let settings = Settings::resolve(flags)?;
    Ok(App { output: Output::new(settings.format, app::now()), settings })
}
