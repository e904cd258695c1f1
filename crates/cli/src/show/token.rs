//! Renders tokens.

use document::{IssuedToken, JoinToken, Token, TokenRenewed};
use model::time::Time;
use secrecy::ExposeSecret as _;

use crate::output::{Output, TableCell, TableRow, TextView, Tone, time_format};

impl TableRow for Token {
    const HEADERS: &'static [&'static str] = &["name", "principal", "role", "consumer", "state", "expires"];
    const WIDE_HEADERS: &'static [&'static str] = &["issued", "by", "for", "revoked", "limited to"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let state = match (self.revoked.0, self.expires.0) {
            (0, end) if end > 0 && end <= now.0 => TableCell::with_tone("expired", Tone::Warn),
            (0, _) => TableCell::with_tone("live", Tone::Good),
            (_, _) => TableCell::with_tone("revoked", Tone::Plain),
        };
        vec![
            self.name.clone().into(),
            self.principal.clone().into(),
            self.role.clone().into(),
            self.consumer.clone().unwrap_or_default().into(),
            state,
            time_format::format_with_relative(self.expires.0, now).into(),
        ]
    }

    fn wide_cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            time_format::format_with_relative(self.issued.0, now).into(),
            self.issued_by.clone().unwrap_or_default().into(),
            self.reason.clone().unwrap_or_default().into(),
            time_format::format_with_relative(self.revoked.0, now).into(),
            limits_text(&self.environments, &self.owners).into(),
        ]
    }
}

fn limits_text(environments: &[String], owners: &[String]) -> String {
    let limits = [("environment", environments), ("owner", owners)];
    let limits = limits.into_iter().filter(|(_, list)| !list.is_empty());
    limits.map(|(label, list)| format!("{label} {}", list.join(", "))).collect::<Vec<_>>().join("; ")
}

impl TableRow for JoinToken {
    const HEADERS: &'static [&'static str] = &["name", "by", "state", "expires", "let in"];
    const WIDE_HEADERS: &'static [&'static str] = &["issued", "revoked"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        let state = if self.used_by.is_some() {
            TableCell::with_tone("used", Tone::Plain)
        } else if self.revoked.0 > 0 {
            TableCell::with_tone("revoked", Tone::Plain)
        } else if self.expires.0 <= now.0 {
            TableCell::with_tone("expired", Tone::Warn)
        } else {
            TableCell::with_tone("open", Tone::Good)
        };
        vec![
            self.name.clone().into(),
            self.issued_by.clone().into(),
            state,
            time_format::format_with_relative(self.expires.0, now).into(),
            self.used_by.clone().unwrap_or_default().into(),
        ]
    }

    fn wide_cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            time_format::format_with_relative(self.issued.0, now).into(),
            time_format::format_with_relative(self.revoked.0, now).into(),
        ]
    }
}

impl TextView for IssuedToken {
    fn render_text(&self, _output: &Output) -> String {
        format!("{}\n", self.token.expose_secret())
    }
}

impl TextView for TokenRenewed {
    fn render_text(&self, output: &Output) -> String {
        match self.expires.0 {
            0 => "the token does not end by itself\n".to_owned(),
            end => format!(
                "the token works until {}, {}\n",
                time_format::format_utc(Time(end)),
                time_format::format_relative(Time(end), output.now())
            ),
        }
    }
}
