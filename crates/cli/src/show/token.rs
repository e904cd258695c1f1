//! Renders tokens.

use api::document::{IssuedToken, JoinToken, Token, TokenRenewed};
use model::time::Time;
use secrecy::ExposeSecret as _;

use crate::output::{Cell, Output, Screen, Show, Tone, when};

impl Show for Token {
    const HEADS: &'static [&'static str] = &["name", "principal", "role", "consumer", "state", "expires"];
    const WIDE: &'static [&'static str] = &["issued", "by", "for", "revoked", "limited to"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        let state = match (self.revoked.0, self.expires.0) {
            (0, end) if end > 0 && end <= now.0 => Cell::toned("expired", Tone::Warn),
            (0, _) => Cell::toned("live", Tone::Good),
            (_, _) => Cell::toned("revoked", Tone::Plain),
        };
        vec![
            self.name.clone().into(),
            self.principal.clone().into(),
            self.role.clone().into(),
            self.consumer.clone().unwrap_or_default().into(),
            state,
            when::cell(self.expires.0, now).into(),
        ]
    }

    fn wide(&self, now: Time) -> Vec<Cell> {
        vec![
            when::cell(self.issued.0, now).into(),
            self.issued_by.clone().unwrap_or_default().into(),
            self.reason.clone().unwrap_or_default().into(),
            when::cell(self.revoked.0, now).into(),
            limits(&self.environments, &self.owners).into(),
        ]
    }
}

fn limits(environments: &[String], owners: &[String]) -> String {
    let limits = [("environment", environments), ("owner", owners)];
    let limits = limits.into_iter().filter(|(_, list)| !list.is_empty());
    limits.map(|(label, list)| format!("{label} {}", list.join(", "))).collect::<Vec<_>>().join("; ")
}

impl Show for JoinToken {
    const HEADS: &'static [&'static str] = &["name", "by", "state", "expires", "let in"];
    const WIDE: &'static [&'static str] = &["issued", "revoked"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        let state = if self.used_by.is_some() {
            Cell::toned("used", Tone::Plain)
        } else if self.revoked.0 > 0 {
            Cell::toned("revoked", Tone::Plain)
        } else if self.expires.0 <= now.0 {
            Cell::toned("expired", Tone::Warn)
        } else {
            Cell::toned("open", Tone::Good)
        };
        vec![
            self.name.clone().into(),
            self.issued_by.clone().into(),
            state,
            when::cell(self.expires.0, now).into(),
            self.used_by.clone().unwrap_or_default().into(),
        ]
    }

    fn wide(&self, now: Time) -> Vec<Cell> {
        vec![when::cell(self.issued.0, now).into(), when::cell(self.revoked.0, now).into()]
    }
}

impl Screen for IssuedToken {
    fn screen(&self, _output: &Output) -> String {
        format!("{}\n", self.token.expose_secret())
    }
}

impl Screen for TokenRenewed {
    fn screen(&self, output: &Output) -> String {
        match self.expires.0 {
            0 => "the token does not end by itself\n".to_owned(),
            end => format!(
                "the token works until {}, {}\n",
                when::seconds(Time(end)),
                when::distance(Time(end), output.now())
            ),
        }
    }
}
