//! Delivers credentials to applications: `revolve agent` as a sidecar, `revolve exec` as a wrapper. Both acknowledge
//! a value only once it is in use. Secrets never go into logs, arguments or world-readable files.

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

use api::{
    document::Span,
    v1::{RenewTokenRequest, RenewTokenResponse},
};
use clap::Subcommand;
use model::time::{self, Time};
use tokio::signal::unix::{SignalKind, signal};

use child::SupervisorError;
use config::{Config, GRACE, Tell};
use follow::{Follower, Identity};
use installer::FileInstaller;
use state::{AgentStateError, Folder};
use value_sink::SinkError;
use write::SecretFileError;

use crate::{
    app::{self, App},
    exit::{CommandError, Exit, Outcome},
    output::{Output, when},
    settings::{Flags, Settings},
    systemd,
};

const RENEWED_EVERY: Duration = Duration::from_secs(3600);
const MIN_TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TOKEN_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Write an application's credentials to files, notify it of new values and acknowledge them
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    agent_flags: flags::AgentFlags,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the local agent's versions; exit 2 unless every value is in use
    Status {
        /// The agent's configuration file
        #[arg(long, value_name = "FILE", required_unless_present = "state", conflicts_with = "state")]
        config: Option<PathBuf>,
        /// State directory of an agent that has no configuration file
        #[arg(long, value_name = "DIR")]
        state: Option<PathBuf>,
        /// Also exit 2 if the cluster's last confirmation is older than this; the agent saves it every 30s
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
        None => serve(flags, &args.agent_flags).await,
        Some(Verb::Status { config, state, max_age }) => {
            let mut flags = flags.clone();
            let state_dir = match (config, state) {
                (Some(path), _) => config::load(&path, &mut flags)?.state,
                (None, state_dir) => state_dir.unwrap_or_default(),
            };
            let settings = Settings::gather(&flags)?;
            status::show(
                &Output::new(settings.format, app::now()),
                &state_dir,
                max_age.map(|span| time::Span(span.0)),
            )
        }
    }
}

/// Runs until a shutdown signal. SIGHUP reloads the configuration.
async fn serve(flags: &Flags, agent_flags: &flags::AgentFlags) -> Outcome {
    let listen = |kind| signal(kind).map_err(SupervisorError::Signals);
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut hangup = listen(SignalKind::hangup())?;
    let mut next = read(flags, agent_flags)?;
    loop {
        let (config, app) = next;
        let mut follower = start(&config)?;
        // Resolves to the reloaded configuration, or to `None` on a shutdown signal.
        let reload_or_shutdown = async {
            loop {
                tokio::select! {
                    _ = terminate.recv() => return None,
                    _ = interrupt.recv() => return None,
                    _ = hangup.recv() => match read(flags, agent_flags) {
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
            tracing::info!("shutting down; the files stay in place");
            systemd::stopping();
            return Ok(Exit::Done);
        };
        next = reloaded;
        tracing::info!("reloaded the configuration");
    }
}

fn read(flags: &Flags, agent_flags: &flags::AgentFlags) -> Result<(Config, App), CommandError> {
    let mut flags = flags.clone();
    let config = agent_flags.read(&mut flags)?;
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
    let (state_dir, state) = Folder::open(&config.state)?;
    let mut installer = FileInstaller::new(config.credentials.clone(), state_dir, state);
    installer.report_readiness();
    let (cursor, confirmed) = installer.place();
    let identity = Identity { instance: config.instance.clone(), acknowledges: true, ..Identity::default() };
    tracing::info!(instance = config.instance, place = cursor, "following the feed");
    Ok(Follower::new(installer, identity, cursor, confirmed))
}

/// Warns that an acknowledgement will only prove that a file was written. Setting a grace period marks that as intended.
fn warn_unnotified(credential: &str, fix: &str) {
    tracing::warn!(
        credential,
        "the application is not notified of new values, and its old login may be retired {GRACE:?} after its files change; \
         {fix}, or set a grace period if it rereads the files by itself"
    );
}

/// Renews the token and the client certificate, and updates the trusted CAs. Runs until dropped.
pub async fn keep_access(app: &App, state: &Path) {
    tokio::join!(certificates::keep_current(app, state), renew_token(app));
}

/// Renews the token in the last third of its lifetime. Runs until dropped.
async fn renew_token(app: &App) {
    let mut last_expiry = None;
    loop {
        let renewal = async { Ok::<_, CommandError>(app.client()?.renew_token(RenewTokenRequest {}).await?) };
        let wait = match renewal.await {
            // The token never expires.
            Ok(RenewTokenResponse { expires_ms: 0 }) => return std::future::pending().await,
            Ok(RenewTokenResponse { expires_ms }) => {
                if last_expiry.is_some_and(|last_expiry| last_expiry < expires_ms) {
                    tracing::info!(
                        "the token was renewed and is valid until {}",
                        when::seconds(Time(expires_ms))
                    );
                }
                last_expiry = Some(expires_ms);
                Duration::from_millis(Time(expires_ms).since(app::now()).0 / 4)
            }
            Err(error) => {
                tracing::warn!("failed to renew the token: {error}");
                TOKEN_RETRY_DELAY
            }
        };
        tokio::time::sleep(wait.clamp(MIN_TOKEN_CHECK_INTERVAL, RENEWED_EVERY)).await;
    }
}

impl From<AgentStateError> for CommandError {
    fn from(error: AgentStateError) -> Self {
        Self::Other(error.into())
    }
}

impl From<SecretFileError> for CommandError {
    fn from(error: SecretFileError) -> Self {
        Self::Other(error.into())
    }
}

impl From<SinkError> for CommandError {
    fn from(error: SinkError) -> Self {
        Self::Other(error.into())
    }
}

impl From<SupervisorError> for CommandError {
    fn from(error: SupervisorError) -> Self {
        Self::Other(error.into())
    }
}
