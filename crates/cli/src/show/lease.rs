//! Renders leases.

use api::document::{Lease, LeaseIssued, LeaseRenewed};
use model::time::Time;
use secrecy::ExposeSecret as _;

use super::secret::for_shells;
use crate::output::{Cell, Output, Screen, Show, Tone, when};

impl Show for Lease {
    const HEADS: &'static [&'static str] =
        &["id", "identity", "target", "role", "task", "step", "state", "expires"];
    const WIDE: &'static [&'static str] = &["issued", "requester", "username", "end", "refused"];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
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
            Cell::toned(self.state.clone(), tone),
            if self.state == "ended" { String::new() } else { when::cell(self.expires.0, now) }.into(),
        ]
    }

    fn wide(&self, now: Time) -> Vec<Cell> {
        vec![
            when::cell(self.issued.0, now).into(),
            self.requester.clone().into(),
            self.username.clone().unwrap_or_default().into(),
            self.end_reason.clone().unwrap_or_default().into(),
            when::cell(self.refused.0, now).into(),
        ]
    }
}

impl Screen for LeaseIssued {
    /// `key=value` lines, which a shell can source.
    fn screen(&self, _output: &Output) -> String {
        let login = [
            ("lease", self.id.as_str()),
            ("username", self.username.as_str()),
            ("password", self.password.expose_secret()),
        ];
        let connection = self.connection.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        for_shells(login.into_iter().chain(connection))
    }
}

impl Screen for LeaseRenewed {
    fn screen(&self, output: &Output) -> String {
        let end = Time(self.expires.0);
        format!("the lease works until {}, {}\n", when::seconds(end), when::distance(end, output.now()))
    }
}
