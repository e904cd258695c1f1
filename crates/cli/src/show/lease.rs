//! Renders leases.

use document::{Lease, LeaseIssued, LeaseRenewed};
use model::time::Time;
use secrecy::ExposeSecret as _;

use super::secret::render_shell_assignments;
use crate::output::{Output, TableCell, TableRow, TextView, Tone, time_format};

impl TableRow for Lease {
    const HEADERS: &'static [&'static str] =
        &["id", "identity", "target", "role", "task", "step", "state", "expires"];
    const WIDE_HEADERS: &'static [&'static str] = &["issued", "requester", "username", "end", "refused"];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let tone = match self.state.as_str() {
            "active" => Tone::Good,
            "ended" => Tone::Plain,
            _ => Tone::Warn,
        };
        vec![
            self.id.clone().into(),
            self.identity.clone().into(),
            self.target.clone().into(),
            self.role.clone().into(),
            self.task.clone().into(),
            self.step.clone().unwrap_or_default().into(),
            TableCell::with_tone(self.state.clone(), tone),
            if self.state == "ended" {
                String::new()
            } else {
                time_format::format_with_relative(self.expires.0, now)
            }
            .into(),
        ]
    }

    fn wide_cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            time_format::format_with_relative(self.issued.0, now).into(),
            self.requester.clone().into(),
            self.username.clone().unwrap_or_default().into(),
            self.end_reason.clone().unwrap_or_default().into(),
            super::evidence::refusal_cell(self.refused.0, &self.refused_except_at, now),
        ]
    }
}

impl TextView for LeaseIssued {
    /// `key=value` lines, which a shell can source.
    fn render_text(&self, _output: &Output) -> String {
        let login = [
            ("lease", self.id.as_str()),
            ("username", self.username.as_str()),
            ("password", self.password.expose_secret()),
        ];
        let connection = self.connection.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        render_shell_assignments(login.into_iter().chain(connection))
    }
}

impl TextView for LeaseRenewed {
    fn render_text(&self, output: &Output) -> String {
        let end = Time(self.expires.0);
        format!(
            "the lease works until {}, {}\n",
            time_format::format_utc(end),
            time_format::format_relative(end, output.now())
        )
    }
}
