//! `revolve store scan`: reports the secrets of a store, and which of them Revolve could rotate.

pub mod inventory;
pub mod report;
mod resume_file;
mod selection;
pub mod static_roles;

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use indicatif::{ProgressBar, ProgressFinish};
use inventory::StoreInventory;
use model::{caps, refusal::Code, resource::credential::Strategy};

use super::non_empty;
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
};

/// Logins per request.
pub const BATCH_SIZE: usize = 100;
/// How often progress is printed without a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub struct ScanArgs {
    /// Store name
    #[arg(value_parser = non_empty())]
    store: String,
    /// Target of the selected secrets that name no host
    #[arg(long, value_name = "NAME", requires = "secrets", value_parser = non_empty())]
    target: Option<String>,
    /// User or account of the selected secrets that name none
    #[arg(long, requires = "secrets", value_parser = non_empty())]
    account: Option<String>,
    /// Only read the store, and contact no target
    #[arg(long)]
    no_login: bool,
    #[command(flatten)]
    options: ScanOptions,
}

// The flags that `store scan` and `adopt --from-store` share.
#[derive(Debug, clap::Args)]
#[group(id = "scan_options")]
pub struct ScanOptions {
    /// Select the store's secrets by PATH or PATH#KEY, where * matches any text; may be repeated
    #[arg(long = "secret", value_name = "PATTERN", value_parser = non_empty())]
    secrets: Vec<String>,
    /// Read only this part of the store, so that copies elsewhere are not found; for Kubernetes, NAMESPACE/
    #[arg(long, value_parser = non_empty())]
    pub prefix: Option<String>,
    /// A host in the store's secrets that leads to a target, such as a pooler; may be repeated
    #[arg(long = "map-host", value_name = "HOST[:PORT]=TARGET", value_parser = parse_host_mapping)]
    host_mappings: Vec<(String, String)>,
    /// Strategy for the store's logins [default: overlapping where supported, else alternating-users]
    #[arg(long, value_parser = Strategy::NAMES)]
    strategy: Option<String>,
    /// Alternate with USER_b even if that user can already log in; a rotation replaces its password
    #[arg(long)]
    reuse_second_users: bool,
    /// Take over only the selected secrets, although their other copies will stop working
    #[arg(long)]
    pub leave_copies: bool,
    /// Do not test an account that had this many failed logins from scans within a day
    #[arg(long, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=i64::from(caps::MAX_SCAN_FAILURES)))]
    pub max_failed_logins: u32,
    /// Save the scan's progress in this file, and continue from it if it exists
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
}

/// What the user asked to scan.
pub struct ScanRequest<'a> {
    pub store: &'a str,
    pub target: Option<&'a str>,
    pub account: Option<&'a str>,
    pub options: &'a ScanOptions,
}

pub async fn run(app: &App, args: &ScanArgs) -> CommandResult {
    let ScanArgs { store, target, account, no_login, options } = args;
    let request = ScanRequest { store, target: target.as_deref(), account: account.as_deref(), options };
    let client = app.client()?;
    let mut inventory = StoreInventory::read(app, &client, &request).await?;
    if !no_login {
        inventory.check_logins(app, &client, &request).await?;
    }
    let rows = report::rows(&inventory);
    app.output.print_list(&rows)?;
    report::print_summary(app, &inventory, &rows);
    if inventory.accounts.iter().any(|account| account.plan().is_some()) {
        app.output.print_note(&format!(
            "`revolve adopt --from-store {store} --secret PATTERN` takes over those that are ready."
        ));
    }
    let is_complete = report::warn_of_unread_secrets(app, &inventory);
    inventory.finish()?;
    Ok(if is_complete { ExitKind::Done } else { ExitKind::Attention })
}

/// A spinner on a terminal, and otherwise a line every few seconds.
pub struct ProgressReporter<'a> {
    app: &'a App,
    spinner: Option<ProgressBar>,
    last_line: Instant,
}

impl<'a> ProgressReporter<'a> {
    pub fn new(app: &'a App) -> Self {
        let spinner = app
            .output
            .can_animate()
            .then(|| ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear));
        Self { app, spinner, last_line: Instant::now() }
    }

    pub fn show(&mut self, text: String) {
        if let Some(spinner) = &self.spinner {
            spinner.set_message(text);
        } else if self.last_line.elapsed() >= PROGRESS_INTERVAL {
            self.app.output.print_note(&text);
            self.last_line = Instant::now();
        }
    }
}

/// Receives the next message, and fails if the stream has ended.
pub async fn next_message<T>(stream: &mut tonic::Streaming<T>) -> Result<T, CommandError> {
    let message =
        stream.message().await.map_err(|status| scan_error(revolve_client::Error::of_stream(&status)))?;
    message.ok_or_else(|| CommandError::failed("the node ended its response early", "repeat the command"))
}

/// Replaces the remedy for a store that does not respond, because the usual one concerns targets.
fn scan_error(error: revolve_client::Error) -> CommandError {
    CommandError::with_remedy(
        error,
        Code::TargetUnready,
        "check that the nodes can reach the store, then try again",
    )
}

fn parse_host_mapping(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once('=').filter(|(host, target)| !host.is_empty() && !target.is_empty());
    parts
        .map(|(host, target)| (host.to_owned(), target.to_owned()))
        .ok_or("expected HOST=TARGET or HOST:PORT=TARGET")
}
