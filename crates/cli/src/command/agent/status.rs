//! `revolve agent status`: shows the versions in use, from the agent's local state.

use std::path::Path;

use agent::state::{self, InstallStep};
use document::Timestamp;
use model::time::{Span, Time};
use serde::Serialize;

use crate::{
    exit::{CommandError, CommandResult, ExitKind},
    output::{Output, TableCell, TableRow, TextView, Tone, time_format},
};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct AgentStatus {
    running: bool,
    /// When the cluster last confirmed that these versions are the newest.
    confirmed: Timestamp,
    revision: u64,
    credentials: Vec<CredentialStatusRow>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct CredentialStatusRow {
    credential: String,
    version: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ring: Option<Vec<u32>>,
    since: Timestamp,
    in_use: bool,
    problem: Option<String>,
}

/// Shows the versions in use by the agent with this state directory. Exits 2 unless the agent is running, every
/// value is in use and, if `max_age` is set, the cluster has confirmed them that recently.
pub fn print_status(output: &Output, state_dir: &Path, max_age: Option<Span>) -> CommandResult {
    let state = state::read_state(state_dir)
        .map_err(|error| CommandError::failed(error.to_string(), "run this command as the agent's user"))?;
    let rows = state.credentials.into_iter().map(|(credential, saved)| CredentialStatusRow {
        credential,
        // The agent saves version 0 for a key ring without a current key.
        version: saved.version.filter(|version| *version != 0),
        ring: saved.ring.clone(),
        since: Timestamp(saved.since_ms),
        in_use: saved.version.is_some() && !saved.lacks_key && saved.step == InstallStep::Done,
        problem: saved.describe_problem(),
    });
    let status = AgentStatus {
        running: state::is_locked(state_dir),
        confirmed: Timestamp(state.confirmed_ms),
        revision: state.cursor,
        credentials: rows.collect(),
    };
    output.print_view(&status)?;
    let age = output.now().since(Time(state.confirmed_ms));
    let is_fresh = max_age.is_none_or(|max_age| age <= max_age);
    let is_healthy = status.running && is_fresh && status.credentials.iter().all(|row| row.in_use);
    Ok(if is_healthy && !status.credentials.is_empty() { ExitKind::Done } else { ExitKind::Attention })
}

impl TextView for AgentStatus {
    fn render_text(&self, output: &Output) -> String {
        let agent = if self.running { "running" } else { "NOT RUNNING" };
        let confirmed = time_format::format_with_relative(self.confirmed.0, output.now());
        format!("agent      {agent}\nconfirmed  {confirmed}\n\n{}", output.render_table(&self.credentials))
    }
}

impl TableRow for CredentialStatusRow {
    const HEADERS: &'static [&'static str] = &["credential", "version", "since", "state"];

    fn name(&self) -> String {
        self.credential.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let state = match (&self.problem, self.in_use, self.version) {
            (Some(problem), _, _) => TableCell::with_tone(problem.clone(), Tone::Warn),
            (None, true, _) => "delivered".to_owned().into(),
            (None, false, Some(_)) => "being delivered".to_owned().into(),
            (None, false, None) if self.ring.is_some() => {
                TableCell::with_tone("no current key".to_owned(), Tone::Warn)
            }
            (None, false, None) => TableCell::with_tone("revoked".to_owned(), Tone::Warn),
        };
        let version = self.version.map_or_else(|| "-".to_owned(), |version| version.to_string());
        vec![
            self.name().into(),
            version.into(),
            time_format::format_with_relative(self.since.0, now).into(),
            state,
        ]
    }
}
