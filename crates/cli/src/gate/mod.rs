//! `revolve gate`: runs the `gate` crate as a process, and handles its configuration, signals and cluster access.

mod check;
pub mod config;

use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
};

use agent::keep_access;
use anyhow::Context as _;
use clap::Subcommand;
use futures::{FutureExt as _, future::Fuse};
use gate::{
    Cause, Gate, GateError,
    config::{BoxError, Callers, Config},
    session::Proof,
};
use model::refusal::Code;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use self::config::{PAGE, in_one_line};
use crate::{
    app::{self, App},
    exit::{CommandError, Exit, Outcome},
    output::Output,
    settings::{Flags, Settings},
    systemd,
};

/// Let applications and agents use a login that they never see; see `revolve help gate` for the configuration
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// The gate's configuration file
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    /// Serve only this MCP listener, on standard input and output
    #[arg(long, value_name = "LISTENER")]
    stdio: Option<String>,
    /// With --stdio: the file with the caller's own token
    #[arg(long, value_name = "FILE", requires = "stdio")]
    proof: Option<PathBuf>,
    /// With --stdio: the caller's task
    #[arg(long, value_name = "NAME", requires = "stdio")]
    task: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Check the configuration, that the cluster accepts the gate, and that its logins work at the callers' databases
    Check {
        /// The gate's configuration file
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Check only the files
        #[arg(long)]
        offline: bool,
    },
}

impl Args {
    #[must_use]
    pub const fn wants_log(&self) -> bool {
        self.verb.is_none()
    }
}

pub async fn run(flags: &Flags, args: Args) -> Outcome {
    if let Some(Verb::Check { config, offline }) = &args.verb {
        let (config, app) = read(flags, config)?;
        return check::run(&app, &config, *offline).await;
    }
    prepare_process()?;
    let (config, app) = read(flags, &args.config.unwrap_or_default())?;
    // Create a client early, so that a bad token file keeps its own exit code.
    app.client()?;
    let (app, state, stop) = (Arc::new(app), config.state.clone(), CancellationToken::new());
    let options = {
        let app = Arc::clone(&app);
        move || app.options(&app.settings.addresses).map_err(|error| BoxError::from(in_one_line(error)))
    };
    let signals = Signals::listen()?;
    let (gate, proof) = match &args.stdio {
        Some(listener) => {
            let proof = proof(&config, listener, args.proof.as_deref());
            (Gate::for_stdio(config, listener, options).map_err(explain)?, Some(proof?))
        }
        None => (Gate::bind(config, options).await.map_err(explain)?, None),
    };
    let drains = proof.is_none();
    let serving = async {
        match proof {
            Some(proof) => gate.run_stdio(proof, &args.task.unwrap_or_default(), stop.clone()).await,
            None => gate.run(stop.clone()).await,
        }
    };
    let background = async {
        let notify_ready = async {
            gate.ready().await;
            systemd::ready("accepting connections");
        };
        tokio::join!(
            signals.obey(&gate, &stop, drains),
            notify_ready,
            systemd::feed_watchdog(),
            keep_access(&*app, &state)
        );
    };
    tokio::select! {
        served = serving => served.map(|()| Exit::Done).map_err(explain),
        () = background => Ok(Exit::Done),
    }
}

fn read(flags: &Flags, path: &Path) -> Result<(Config, App), CommandError> {
    let mut flags = flags.clone();
    let config = config::load(path, &mut flags)?;
    let mut settings = Settings::gather(&flags)?;
    settings.replacements = Some(config.state.clone());
    Ok((config, App { output: Output::new(settings.format, app::now()), settings }))
}

/// Keeps logins out of core dumps and away from other processes of the same user. Each connection needs two descriptors.
fn prepare_process() -> anyhow::Result<()> {
    setrlimit(Resource::RLIMIT_CORE, 0, 0).context("failed to disable core dumps")?;
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_dumpable(false)
        .context("failed to protect the gate's memory from other processes")?;
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard_limit)| setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit));
    if let Err(error) = raised {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
    Ok(())
}

/// Returns the proof for the caller on stdin. No password is required, because that caller can read the configuration.
fn proof(config: &Config, listener: &str, file: Option<&Path>) -> Result<Proof, CommandError> {
    let has_password = |(it, _): &(gate::config::Listener, _)| {
        it.name == listener && matches!(it.callers, Callers::Password { .. })
    };
    if config.listeners.iter().any(has_password) {
        return Ok(Proof::Password);
    }
    let Some(file) = file else {
        return Err(CommandError::usage(
            "`--stdio` needs the caller's token",
            "pass its file with `--proof`",
        ));
    };
    // The file's mode is not checked, because Kubernetes makes it readable by everyone in the pod.
    let token = server::text::read(file)
        .map_err(|error| CommandError::usage(format!("failed to read `{}`: {error}", file.display()), ""))?;
    Ok(Proof::Token(token.trim().into()))
}

fn explain(error: GateError) -> CommandError {
    match error {
        GateError::Config(problem) => CommandError::usage(problem, PAGE),
        GateError::Cluster(error) => of_cluster(error),
        GateError::Refused(refusal) => {
            let exit = match refusal.cause {
                Cause::Unproven | Cause::Forbidden => Exit::Denied,
                Cause::Unavailable => Exit::Unreachable,
                Cause::Malformed | Cause::NeedsApproval | Cause::Limit | Cause::Ended => Exit::Refused,
            };
            CommandError::Said { exit, message: refusal.message, next: refusal.remedy }
        }
        GateError::Listen { ref source, .. } => CommandError::failed(
            format!("{error}: {source}"),
            "stop the process that uses the address, or change `listen`",
        ),
        GateError::State { ref source, .. } => CommandError::failed(
            format!("{error}: {source}"),
            "set `state` to a directory that this user can write to",
        ),
        GateError::Broken(_) => {
            CommandError::failed(error.to_string(), "check the log, and restart the gate")
        }
    }
}

fn of_cluster(error: client::Error) -> CommandError {
    let next = "a gate needs the token of a consumer with `gate: true`: \
                `revolve token issue NAME --role consumer --consumer NAME`";
    CommandError::advising(error, Code::PermissionDenied, next)
}

struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    hangup: tokio::signal::unix::Signal,
}

impl Signals {
    fn listen() -> anyhow::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?,
            hangup: signal(SignalKind::hangup()).context("cannot wait for SIGHUP")?,
        })
    }

    /// Handles signals until dropped. If `drains` is set, the gate keeps serving for its drain time after the first SIGTERM.
    async fn obey(mut self, gate: &Gate, stop: &CancellationToken, mut drains: bool) {
        let mut draining = pin!(Fuse::terminated());
        loop {
            tokio::select! {
                _ = self.terminate.recv() => {
                    if std::mem::take(&mut drains) {
                        systemd::stopping();
                        draining.set(gate.drain().fuse());
                        continue;
                    }
                }
                () = &mut draining => {}
                _ = self.interrupt.recv() => {}
                _ = self.hangup.recv() => {
                    gate.reload();
                    tracing::info!("reloaded the token and the certificates; other changes need a restart");
                    continue;
                }
            }
            systemd::stopping();
            stop.cancel();
        }
    }
}
