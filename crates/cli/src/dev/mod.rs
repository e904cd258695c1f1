//! `revolve dev`: the whole system at work in one command, with a demo target that checks credentials for real and a
//! demo consumer that must move before the old credential dies. For looking and trying, not for production.

mod consumer;
mod gate;
mod lease;
mod nodes;
mod orders;
mod story;
mod target;
mod waiting;

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context;
use clap::Args as ClapArgs;
use tokio::signal::unix::{SignalKind, signal};

use nodes::Nodes;
use story::Story;
use target::DemoTarget;

use crate::output;

/// Run a demo cluster, target and consumer, and rotate a credential every minute
#[derive(ClapArgs, Debug)]
pub struct Args {
    /// Number of nodes; more than one run as separate processes
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=7))]
    nodes: u16,
    /// Keep state in this folder [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// The client port of the first node; each node takes two ports in a row
    #[arg(long, default_value_t = 7800)]
    port: u16,
    /// Also run a gate in front of a demo HTTP service
    #[arg(long)]
    gate: bool,
    /// Print the nodes' logs to stderr
    #[arg(long)]
    log: bool,
}

impl Args {
    #[must_use]
    pub const fn wants_log(&self) -> bool {
        self.log
    }
}

pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let scratch = tempfile::Builder::new()
        .prefix("revolve-dev-")
        .tempdir()
        .context("cannot make a temporary folder")?;
    let kept = args.data.is_some();
    let folder = args.data.clone().unwrap_or_else(|| scratch.path().join("cluster"));

    let nodes = Nodes::start(&folder, args.nodes, args.port, args.log).await?;
    let target = DemoTarget::start().await?;
    let mut story = Story::new(nodes, target, kept);
    let result = tokio::select! {
        result = story.tell(args.gate) => result,
        signal = tokio::signal::ctrl_c() => signal.context("cannot wait for Ctrl-C"),
        () = terminated() => Ok(()),
    };
    story.end().await;
    result.map(|()| ExitCode::SUCCESS)
}

/// Waits for SIGTERM: what was made in a temporary folder goes then, too.
async fn terminated() {
    match signal(SignalKind::terminate()) {
        Ok(mut asked) => drop(asked.recv().await),
        Err(_) => std::future::pending().await,
    }
}

/// Writes a line to stdout, where nothing else goes.
fn say(text: &str) -> anyhow::Result<()> {
    Ok(output::write(&format!("{text}\n"))?)
}
