//! `revolve worker list`.

use api::document::Timestamp;
use model::{name::NodeId, time::Time};
use serde::Serialize;

use crate::app::App;
use crate::exit::CommandResult;
use crate::exit::ExitKind;
use crate::output::TableCell;
use crate::output::TableRow;
use crate::output::Tone;
use crate::output::time_format;

#[derive(Serialize)]
struct WorkerRow {
    name: String,
    network: String,
    /// `invited`, `reusable`, `connected` or `away`.
    state: &'static str,
    nodes: Vec<String>,
    expires: Timestamp,
    /// The reusable invitation that it enrolled with.
    #[serde(skip_serializing_if = "String::is_empty")]
    invitation: String,
    /// The limit of a reusable invitation.
    #[serde(rename = "maxWorkers", skip_serializing_if = "Option::is_none")]
    max_workers: Option<u32>,
}

pub(super) async fn run(app: &App) -> CommandResult {
    let workers = app.client()?.workers().await?.into_iter().map(|wire| WorkerRow {
        state: match (wire.enrolled, wire.nodes.is_empty()) {
            (false, _) if wire.max_workers > 0 => "reusable",
            (false, _) => "invited",
            (true, false) => "connected",
            (true, true) => "away",
        },
        name: wire.name,
        network: wire.network,
        nodes: wire.nodes.into_iter().map(|node| NodeId(node).to_string()).collect(),
        expires: Timestamp(wire.expires_ms),
        invitation: wire.invitation,
        max_workers: Some(wire.max_workers).filter(|max| *max > 0),
    });
    app.output.print_list(&workers.collect::<Vec<_>>())?;
    Ok(ExitKind::Done)
}

impl TableRow for WorkerRow {
    const HEADERS: &'static [&'static str] = &["name", "network", "state", "nodes", "expires"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let is_missing = self.nodes.is_empty() && self.max_workers.is_none();
        vec![
            self.name.clone().into(),
            self.network.clone().into(),
            TableCell::with_tone(self.state, if is_missing { Tone::Warn } else { Tone::Good }),
            self.nodes.join(", ").into(),
            time_format::format_with_relative(self.expires.0, now).into(),
        ]
    }
}
