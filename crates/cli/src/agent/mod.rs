//! Delivers credentials to applications: `revolve agent` as a sidecar, `revolve exec` as a wrapper. Both acknowledge a value only
//! once it is in use. Secrets never go into logs, arguments or world-readable files.

pub mod certificates;
mod child;
pub mod config;
pub mod exec;
mod fetch;
mod flags;
mod follow;
mod installer;
pub mod job;
pub mod lease;
mod mapping;
mod notify;
mod pending;
mod process_group;
mod program;
pub mod proof;
mod render;
mod state;
mod status;
mod url;
mod value;
mod value_sink;
pub mod write;

pub use value::variable;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use api::{
    document::Span,
    v1::{RenewTokenRequest, RenewTokenResponse},
};
use clap::Subcommand;
use model::time::{self, Time};
use tokio::signal::unix::{SignalKind, signal};

use config::{Config, GRACE, Tell};
use follow::{Follower, Identity};
use installer::FileInstaller;
use state::Folder;

use crate::{
    app::{self, App},
    exit::{CommandError, Exit, Outcome},
    output::{Output, when},
    settings::{Flags, Settings},
    systemd,
};

/// Longest time between two checks of the token.
const RENEWED_EVERY: Duration = Duration::from_secs(3600);
/// Minimum time between token checks, and the wait after a failure.
const TOKEN_AGAIN: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];

/// Write an application's credentials to files, notify it of new values and acknowledge them
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    what: flags::AgentFlags,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the local agent's versions; exit 2 unless every value is in use
    Status {
        /// The configuration of the agent
        #[arg(long, value_name = "FILE", required_unless_present = "state", conflicts_with = "state")]
        config: Option<PathBuf>,
        /// State folder of an agent that has no configuration file
        #[arg(long, value_name = "DIR")]
        state: Option<PathBuf>,
        /// Also exit 2 when the cluster's last confirmation is older; it is saved every 30s
        #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
        max_age: Option<Span>,
    },
}

impl Args {
    #[must_use]
    pub const fn wants_log(&self) -> bool {
        self.verb.is_none()
    }
}

pub async fn run(flags: &Flags, args: Args) -> Outcome {
    match args.verb {
        None => serve(flags, &args.what).await,
        Some(Verb::Status { config, state, max_age }) => {
            let mut flags = flags.clone();
            let folder = match (config, state) {
                (Some(path), _) => config::load(&path, &mut flags)?.state,
                (None, folder) => folder.unwrap_or_default(),
            };
            let settings = Settings::gather(&flags)?;
            status::show(
                &Output::new(settings.format, app::now()),
                &folder,
                max_age.map(|span| time::Span(span.0)),
            )
        }
    }
}

/// Runs until a shutdown signal. SIGHUP reloads the configuration.
async fn serve(flags: &Flags, what: &flags::AgentFlags) -> Outcome {
    let mut terminate = signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?;
    let mut hangup = signal(SignalKind::hangup()).context("cannot wait for SIGHUP")?;
    let mut next = read(flags, what)?;
    loop {
        let (config, app) = next;
        let mut follower = start(&config)?;
        // The next configuration, or none at a shutdown signal.
        let reload_or_shutdown = async {
            loop {
                tokio::select! {
                    _ = terminate.recv() => return None,
                    _ = interrupt.recv() => return None,
                    _ = hangup.recv() => match read(flags, what) {
                        Ok(next) => return Some(next),
                        Err(error) => tracing::error!("keeping the previous configuration: {error}"),
                    },
                }
            }
        };
        let reloaded = tokio::select! {
            Err(error) = follower.run(|| app.client()) => Err(error),
            () = keep_access(&app, &config.state) => Ok(None),
            next = reload_or_shutdown => Ok(next),
        };
        let keeps_instance = matches!(&reloaded, Ok(Some((next, _))) if next.instance == config.instance);
        if !keeps_instance {
            follower.leave(|| app.client()).await;
        }
        let Some(reloaded) = reloaded? else {
            // Unfinished work is saved and resumes at the next start.
            tracing::info!("ending; the files stay");
            systemd::stopping();
            return Ok(Exit::Done);
        };
        next = reloaded;
        tracing::info!("the configuration was read again");
    }
}

fn read(flags: &Flags, what: &flags::AgentFlags) -> Result<(Config, App), CommandError> {
    let mut flags = flags.clone();
    let config = what.read(&mut flags)?;
    let mut settings = Settings::gather(&flags)?;
    settings.replacements = Some(config.state.clone());
    Ok((config, App { output: Output::new(settings.format, app::now()), settings }))
}

fn start(config: &Config) -> Result<Follower<FileInstaller>, CommandError> {
    for credential in &config.credentials {
        if matches!(credential.tell, Tell::Nobody)
            && credential.check.is_empty()
            && credential.grace.is_none()
        {
            warn_unnotified(&credential.name, "add a signal, a hook or a check");
        }
    }
    let (folder, state) = Folder::open(&config.state)?;
    let mut installer = FileInstaller::new(config.credentials.clone(), folder, state);
    installer.report_readiness();
    let (place, confirmed) = installer.place();
    let identity = Identity { instance: config.instance.clone(), acknowledges: true, ..Identity::default() };
    tracing::info!(instance = config.instance, place, "the agent follows the feed");
    Ok(Follower::new(installer, identity, place, confirmed))
}

/// Warns that an acknowledgement will prove only that a file was written. A configured grace period says that this is intended.
fn warn_unnotified(credential: &str, fix: &str) {
    tracing::warn!(
        credential,
        "the application is not told about new values, and its old login may end {GRACE:?} after its files change; \
         {fix}, or set a grace period if it rereads the files by itself"
    );
}

/// Renews the token and the client certificate, and follows the cluster's authorities. Runs until dropped.
pub async fn keep_access(app: &App, state: &Path) {
    tokio::join!(certificates::keep_current(app, state), renew_token(app));
}

/// Renews the token in the last third of its lifetime. Runs until dropped.
async fn renew_token(app: &App) {
    let mut known = None;
    loop {
        let asked = async { Ok::<_, CommandError>(app.client()?.renew_token(RenewTokenRequest {}).await?) };
        let wait = match asked.await {
            // The token never expires.
            Ok(RenewTokenResponse { expires_ms: 0 }) => return std::future::pending().await,
            Ok(RenewTokenResponse { expires_ms }) => {
                if known.is_some_and(|known| known < expires_ms) {
                    tracing::info!(
                        "the token was renewed and works until {}",
                        when::seconds(Time(expires_ms))
                    );
                }
                known = Some(expires_ms);
                Duration::from_millis(Time(expires_ms).since(app::now()).0 / 4)
            }
            Err(error) => {
                tracing::warn!("the token cannot be renewed: {error}");
                TOKEN_AGAIN[1]
            }
        };
        tokio::time::sleep(wait.clamp(TOKEN_AGAIN[0], RENEWED_EVERY)).await;
    }
}
