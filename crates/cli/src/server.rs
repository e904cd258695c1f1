//! `revolve server`: runs one node, or creates the files for a new cluster.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::Context;
use clap::{Args as ClapArgs, Subcommand};
use server::{
    config::{NodeConfig, RejoinConfig},
    init::{InitPlan, NodeAddresses, ROOT_KEY_FILE, init},
    node::{NodeListeners, Server, ServerError},
    owner::chown_to_owner,
    root_key::RootKey,
};
use tokio::{
    io::AsyncReadExt,
    signal::unix::{SignalKind, signal},
};
use tokio_util::sync::CancellationToken;

use crate::{command::key::WrapArgs, exit::CommandError, output, systemd};

/// Run one node of a cluster
#[derive(ClapArgs, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct ServerArgs {
    #[command(subcommand)]
    verb: Option<ServerCommand>,
    /// The node's configuration file
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    /// Rejoin as a learner after data was lost or rolled back, overriding the configuration
    #[arg(long)]
    rejoin: bool,
    /// Stop when stdin closes, so that the node does not outlive its parent
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
}

#[derive(Subcommand, Debug)]
enum ServerCommand {
    /// Create a root key, an admin token and a configuration for each node
    Init(InitArgs),
}

#[derive(ClapArgs, Debug)]
struct InitArgs {
    /// Directory for the new files
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// How many nodes the cluster will have
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    nodes: u16,
    /// The client port of the first node; each node uses two consecutive ports
    #[arg(long, default_value_t = 7800)]
    port: u16,
    #[command(flatten)]
    wrapping: WrapArgs,
}

pub async fn run(args: ServerArgs) -> anyhow::Result<ExitCode> {
    match (args.verb, args.config) {
        (Some(ServerCommand::Init(init)), _) => run_init(&init).await,
        (None, Some(config)) => serve(&config, args.rejoin, args.until_stdin_closes).await,
        (None, None) => unreachable!("clap requires --config without a subcommand"),
    }
}

async fn run_init(args: &InitArgs) -> anyhow::Result<ExitCode> {
    let plan = InitPlan { dir: args.dir.clone(), nodes: NodeAddresses::loopback(args.nodes, args.port) };
    let root = args.wrapping.prepare(RootKey::generate(), &args.dir.join(ROOT_KEY_FILE)).await?;
    for path in init(&plan, &root)? {
        output::write_stdout(&format!("{}\n", path.display()))?;
    }
    output::write_stderr_line("Keep root.key safe: without it nothing that the cluster holds can be opened.");
    output::write_stderr_line(&format!(
        "Next: revolve server --config {}/node-1.toml, and so on for each node",
        args.dir.display()
    ));
    output::write_stderr_line(
        "These nodes listen on this machine alone, in plain text. For several machines: revolve cluster init",
    );
    Ok(ExitCode::SUCCESS)
}

async fn serve(path: &Path, rejoin: bool, until_stdin_closes: bool) -> anyhow::Result<ExitCode> {
    let mut config = NodeConfig::load(path)?;
    if rejoin {
        config.rejoin = RejoinConfig::Automatic;
    }
    let data_dir = config.data.clone();
    let result = run_until_stopped(path, config, until_stdin_closes).await;
    // An operator may have run the node manually as root. Restore ownership, so that the service can still start.
    if data_dir.is_dir()
        && let Err(error) = chown_to_owner(&data_dir)
    {
        output::write_stderr_line(&format!(
            "some files in `{}` still belong to root: {error}",
            data_dir.display()
        ));
    }
    result
}

async fn run_until_stopped(
    path: &Path,
    config: NodeConfig,
    until_stdin_closes: bool,
) -> anyhow::Result<ExitCode> {
    // Register first: PID 1 in a container only receives signals that it handles.
    let mut terminate = signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?;
    let mut hangup = signal(SignalKind::hangup()).context("cannot wait for SIGHUP")?;
    let running_config = read_raw_config(path)?;
    let listeners = NodeListeners::bind(&config).await?;
    if config.history.backup_window().is_none_or(|window| window.0 == 0) {
        tracing::warn!(
            "the continuous backup is off, so this node cannot notice if the cluster's disks were rolled \
             back, and would then accept tokens that were revoked since; see `revolve help restore`"
        );
    }
    let shutdown = CancellationToken::new();
    // Handle signals during the start, which may wait for the service that unwraps the root key, or for admission.
    let mut starting = Server::start(config, listeners, shutdown.clone());
    let started = loop {
        tokio::select! {
            started = &mut starting => break started,
            _ = terminate.recv() => shutdown.cancel(),
            _ = interrupt.recv() => shutdown.cancel(),
        }
    };
    let mut server = match started {
        // A signal has interrupted the wait for the root key, which is a normal stop.
        Err(ServerError::RootKey(_)) if shutdown.is_cancelled() => return Ok(ExitCode::SUCCESS),
        Err(error) if error.is_refusal() => return Ok(report_refusal(&error)),
        started => started?,
    };
    systemd::notify_ready("running");
    tokio::spawn(systemd::feed_watchdog());
    let result = loop {
        tokio::select! {
            result = server.wait_for_shutdown() => break result.map_err(anyhow::Error::from),
            _ = terminate.recv() => break Ok(()),
            _ = interrupt.recv() => break Ok(()),
            () = stdin_closed(), if until_stdin_closes => break Ok(()),
            _ = hangup.recv() => report_reload(reload(&server, path, &running_config)),
        }
    };
    systemd::notify_stopping();
    server.stop().await;
    if let Err(error) = &result
        && let Some(error) = error.downcast_ref::<ServerError>().filter(|error| error.is_refusal())
    {
        return Ok(report_refusal(error));
    }
    result?;
    Ok(ExitCode::SUCCESS)
}

/// Reloads keys and certificates. Returns the names of changed settings, which need a restart.
fn reload(server: &Server, path: &Path, running_config: &toml::Table) -> anyhow::Result<Vec<String>> {
    // Reload nothing if the file is invalid.
    NodeConfig::load(path)?;
    let new_config = read_raw_config(path)?;
    server.reload()?;
    let removed = running_config.keys().filter(|name| !new_config.contains_key(*name));
    Ok(new_config
        .keys()
        .filter(|name| running_config.get(*name) != new_config.get(*name))
        .chain(removed)
        .cloned()
        .collect())
}

fn report_reload(outcome: anyhow::Result<Vec<String>>) {
    let status = match &outcome {
        Ok(changed) if changed.is_empty() => "reloaded keys and certificates".to_owned(),
        Ok(changed) => {
            format!("reloaded keys and certificates; restart the node to apply: {}", changed.join(", "))
        }
        Err(error) => format!("reload failed, the node keeps its old state: {error:#}"),
    };
    match outcome {
        Ok(_) => tracing::info!("{status}"),
        Err(_) => tracing::error!("{status}"),
    }
    systemd::notify_ready(&status);
}

fn read_raw_config(path: &Path) -> anyhow::Result<toml::Table> {
    Ok(server::text::from_toml(&server::text::read(path)?)?)
}

/// Reports that the node refuses to run, with the exit code of a refusal rather than a failure.
fn report_refusal(error: &ServerError) -> ExitCode {
    CommandError::refused(error.to_string(), "see `revolve help RevolveNodeDown`").report().into()
}

async fn stdin_closed() {
    let mut stdin = tokio::io::stdin();
    let mut byte = [0];
    while matches!(stdin.read(&mut byte).await, Ok(read) if read > 0) {}
}
