//! Renders findings, tasks, issued leases and policy simulations.

use api::document::{ChangedAnswer, Finding, LeaseIssued, PolicySimulation, Task, TaskStep};
use model::time::Time;
use secrecy::ExposeSecret as _;

use crate::output::{Cell, Output, Screen, Show, Tone, when};

impl Show for Finding {
    const HEADS: &'static [&'static str] = &["kind", "object", "severity", "since", "owner", "what", "next"];
    const WIDE: &'static [&'static str] = &["cause"];

    fn name(&self) -> String {
        format!("{} {}", self.kind, self.object)
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        let (severity, tone) = self.severity.label();
        vec![
            self.kind.clone().into(),
            self.object.clone().into(),
            Cell::toned(severity, tone),
            when::cell(self.since.0, now).into(),
            self.owners.join(", ").into(),
            self.text.clone().into(),
            self.next.clone().into(),
        ]
    }

    fn wide(&self, _now: Time) -> Vec<Cell> {
        vec![self.cause.clone().into()]
    }
}

impl Show for Task {
    const HEADS: &'static [&'static str] = &["name", "identity", "step", "steps", "state", "ends"];
    const WIDE: &'static [&'static str] = &["part of", "on behalf of", "started", "declared by", "bound to"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        let step = |step: &TaskStep| {
            let logins: Vec<_> = step.logins.iter().map(|it| format!("{}/{}", it.target, it.role)).collect();
            format!("{}={}", step.name, logins.join(","))
        };
        let steps: Vec<String> = self.steps.iter().map(step).collect();
        let tone = if self.state == "open" { Tone::Good } else { Tone::Plain };
        vec![
            self.name.clone().into(),
            self.identity.clone().into(),
            self.step.clone().unwrap_or_default().into(),
            steps.join(" ").into(),
            Cell::toned(self.state.clone(), tone),
            when::cell(self.ends.0, now).into(),
        ]
    }

    fn wide(&self, now: Time) -> Vec<Cell> {
        vec![
            self.parent.clone().unwrap_or_default().into(),
            self.on_behalf_of.clone().unwrap_or_default().into(),
            when::cell(self.started.0, now).into(),
            self.declared_by.clone().unwrap_or_default().into(),
            self.claims
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect::<Vec<_>>()
                .join(" ")
                .into(),
        ]
    }
}

impl Show for LeaseIssued {
    const HEADS: &'static [&'static str] = &["lease", "target", "role", "username", "password", "expires"];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        vec![
            self.id.clone().into(),
            self.target.clone().into(),
            self.role.clone().into(),
            self.username.clone().into(),
            self.password.expose_secret().into(),
            when::cell(self.expires.0, now).into(),
        ]
    }
}

impl Show for ChangedAnswer {
    const HEADS: &'static [&'static str] = &["at", "who", "wants to", "what", "would be", "why"];

    fn name(&self) -> String {
        format!("{} {} {}", self.principal, self.action, self.resource)
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        let verdict =
            if self.denied { Cell::toned("denied", Tone::Bad) } else { Cell::toned("allowed", Tone::Good) };
        vec![
            when::cell(self.at.0, now).into(),
            self.principal.clone().into(),
            self.action.clone().into(),
            self.resource.clone().into(),
            verdict,
            self.why.clone().into(),
        ]
    }
}

impl Screen for PolicySimulation {
    fn screen(&self, output: &Output) -> String {
        let count =
            format!("{} of {} requests would be answered otherwise\n", self.changed.len(), self.judged);
        if self.changed.is_empty() { count } else { format!("{}\n{count}", output.table(&self.changed)) }
    }
}
