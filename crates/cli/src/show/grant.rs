//! Renders break-glass grants.

use document::Grant;
use model::time::Time;

use crate::output::{TableCell, TableRow, Tone, time_format};

impl TableRow for Grant {
    const HEADERS: &'static [&'static str] = &[
        "id",
        "requester",
        "target",
        "role",
        "duration",
        "stage",
        "approval",
        "starts",
        "expires",
        "ticket",
    ];
    const WIDE_HEADERS: &'static [&'static str] =
        &["requested", "decided by", "username", "ended", "refused", "reason"];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            self.id.clone().into(),
            self.requester.clone().into(),
            self.target.clone().into(),
            self.role.clone().into(),
            self.duration.to_string().into(),
            TableCell::with_tone(self.stage.clone(), stage_tone(&self.stage)),
            approval_cell(self),
            time_format::format_with_relative(self.starts.0, now).into(),
            time_format::format_with_relative(self.expires.0, now).into(),
            self.ticket.clone().into(),
        ]
    }

    fn wide_cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            time_format::format_with_relative(self.requested.0, now).into(),
            self.decided_by.clone().unwrap_or_default().into(),
            self.username.clone().unwrap_or_default().into(),
            time_format::format_with_relative(self.ended.0, now).into(),
            super::evidence::refusal_cell(self.refused.0, &self.refused_except_at, now),
            self.reason.clone().into(),
        ]
    }
}

fn approval_cell(grant: &Grant) -> TableCell {
    if grant.without_approver {
        return TableCell::with_tone("without-approver".to_owned(), Tone::Warn);
    }
    let approver = if grant.stage == "denied" { None } else { grant.decided_by.clone() };
    approver.unwrap_or_default().into()
}

fn stage_tone(stage: &str) -> Tone {
    match stage {
        "sealed" | "scheduled" | "reviewed" | "denied" | "lapsed" => Tone::Plain,
        "active" => Tone::Good,
        _ => Tone::Warn,
    }
}
