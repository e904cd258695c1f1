//! `revolve server`: runs one node, or creates the files for a new cluster.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::Context;
use clap::{Args as ClapArgs, Subcommand};
use server::{
    config::{Config, Rejoin},
    init::{Addresses, Plan, init},
    node::{Listeners, Server, ServerError},
    owner::give_to_owner,
};
use tokio::{
    io::AsyncReadExt,
    signal::unix::{SignalKind, signal},
};
use tokio_util::sync::CancellationToken;

use crate::{exit::CommandError, output, systemd};

/// Run one node of a cluster
#[derive(ClapArgs, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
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
enum Verb {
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
}

pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    match (args.verb, args.config) {
        (Some(Verb::Init(init)), _) => make(&init),
        (None, Some(config)) => serve(&config, args.rejoin, args.until_stdin_closes).await,
        (None, None) => unreachable!("clap requires --config without a subcommand"),
    }
}

fn make(args: &InitArgs) -> anyhow::Result<ExitCode> {
    let plan = Plan { folder: args.dir.clone(), nodes: Addresses::loopback(args.nodes, args.port) };
    for path in init(&plan)? {
        output::write(&format!("{}\n", path.display()))?;
    }
    output::complain("Keep root.key safe: without it nothing that the cluster holds can be opened.");
    output::complain(&format!(
        "Next: revolve server --config {}/node-1.toml, and so on for each node",
        args.dir.display()
    ));
    output::complain(
        "These nodes listen on this machine alone, in plain text. For several machines: revolve cluster init",
    );
    Ok(ExitCode::SUCCESS)
}

async fn serve(path: &Path, rejoin: bool, until_stdin_closes: bool) -> anyhow::Result<ExitCode> {
    let mut config = Config::load(path)?;
    if rejoin {
        config.rejoin = Rejoin::Automatic;
    }
    let data = config.data.clone();
    let result = run_until_stopped(path, config, until_stdin_closes).await;
    // An operator may have run the node manually as root. Restore ownership, so that the service can still start.
    if data.is_dir()
        && let Err(error) = give_to_owner(&data)
    {
        output::complain(&format!("some files in `{}` still belong to root: {error}", data.display()));
    }
    result
}

async fn run_until_stopped(
    path: &Path,
    config: Config,
    until_stdin_closes: bool,
) -> anyhow::Result<ExitCode> {
    // Register first: PID 1 in a container only receives signals that it handles.
    let mut terminate = signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?;
    let mut hangup = signal(SignalKind::hangup()).context("cannot wait for SIGHUP")?;
    let running = settings(path)?;
    let listeners = Listeners::bind(&config).await?;
    let shutdown = CancellationToken::new();
    let mut server = match Server::start(config, listeners, shutdown.clone()).await {
        Err(error) if error.is_refusal() => return Ok(refused(&error)),
        started => started?,
    };
    systemd::ready("running");
    tokio::spawn(systemd::feed_watchdog());
    let result = loop {
        tokio::select! {
            result = server.ended() => break result.map_err(anyhow::Error::from),
            _ = terminate.recv() => break Ok(()),
            _ = interrupt.recv() => break Ok(()),
            () = stdin_closed(), if until_stdin_closes => break Ok(()),
            _ = hangup.recv() => report_reload(reload(&server, path, &running)),
        }
    };
    systemd::stopping();
    server.stop().await;
    if let Err(error) = &result
        && let Some(error) = error.downcast_ref::<ServerError>().filter(|error| error.is_refusal())
    {
        return Ok(refused(error));
    }
    result?;
    Ok(ExitCode::SUCCESS)
}

/// Reloads keys and certificates. Returns the names of changed settings, which need a restart.
fn reload(server: &Server, path: &Path, running: &toml::Table) -> anyhow::Result<Vec<String>> {
    Config::load(path)?;
    let new = settings(path)?;
    server.reload()?;
    let removed = running.keys().filter(|name| !new.contains_key(*name));
    Ok(new.keys().filter(|name| running.get(*name) != new.get(*name)).chain(removed).cloned().collect())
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
    systemd::ready(&status);
}

fn settings(path: &Path) -> anyhow::Result<toml::Table> {
    Ok(server::text::from_toml(&server::text::read(path)?)?)
}

/// Reports that the node refuses to run, with the exit code of a refusal rather than a failure.
fn refused(error: &ServerError) -> ExitCode {
    CommandError::refused(error.to_string(), "see `revolve help RevolveNodeDown`").report().into()
}

async fn stdin_closed() {
    let mut stdin = tokio::io::stdin();
    let mut byte = [0];
    while matches!(stdin.read(&mut byte).await, Ok(read) if read > 0) {}
}
