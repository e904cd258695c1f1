//! Findings about envelopes that were opened, or that may fail when they are needed.

use super::{
    Finding, Kind,
    derive::{FindingSearch, format_to_second},
    sanitize_line,
};
use crate::{
    caps,
    process::{envelope::Envelope, grant::Grant},
    time::Time,
};

impl<'a> FindingSearch<'a> {
    /// Each finding stays open until the grant is reviewed.
    pub(super) fn envelopes_opened(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.open_envelopes().filter_map(move |(row, envelope)| {
            let since = row.opened_at()?;
            let mut owners = self.selected_owners_at(&row.target)?;
            owners.extend(self.state.consumer_owners_at(&row.target));
            owners.extend(envelope.holders.iter().map(|it| it.name.clone()));
            let (id, evidence) = (row.id, sanitize_line(&row.notes[..row.notes.len().min(2)].join("; ")));
            let text = format!(
                "{}, held by {}, was opened: {evidence}",
                describe_envelope(row),
                sanitize_line(&envelope.describe_quorum())
            );
            let (text, next) = match row.expires.filter(|_| row.ended.is_none()) {
                Some(end) => (
                    format!("{text}; its login works until {}", format_to_second(end)),
                    format!("revolve breakglass end {id} --reason REASON"),
                ),
                None => (text, format!("revolve breakglass review {id} --note NOTE")),
            };
            Some(
                Finding::new(Kind::EnvelopeOpened, format!("grant/{id}"), since, text, next)
                    .with_owners(owners),
            )
        })
    }

    pub(super) fn envelopes_due(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.open_envelopes().filter(|(row, _)| row.is_sealed()).filter_map(move |(row, envelope)| {
            let mut owners = self.selected_owners_at(&row.target)?;
            owners.extend(envelope.holders.iter().map(|it| it.name.clone()));
            Some(self.envelope_due(row, envelope)?.with_owners(owners))
        })
    }

    fn envelope_due(self, row: &Grant, envelope: &Envelope) -> Option<Finding> {
        let id = row.id;
        let due = |task: &str, since: Time, problem: String, next: String| {
            let (object, text) =
                (format!("grant/{id}/{task}"), format!("{} {problem}", describe_envelope(row)));
            Some(Finding::new(Kind::EnvelopeDue, object, since, text, next))
        };
        if let Some(flaw) = self.state.envelope_problem(&row.target, &row.role, envelope) {
            let next = format!("revolve breakglass end {id} --reason REASON");
            return due("replace", row.requested, format!("needs replacing: {}", sanitize_line(&flaw)), next);
        }
        if let Some(key) =
            row.expiring_key.as_ref().filter(|it| it.expires.since(self.now) <= caps::ENVELOPE_EXPIRY_WARNING)
        {
            let since =
                Time(key.expires.0.saturating_sub(caps::ENVELOPE_EXPIRY_WARNING.0)).max(row.requested);
            let (holder, expires) = (sanitize_line(&key.holder), format_to_second(key.expires));
            let problem = format!(
                "cannot be printed after the key of `{holder}` expires at {expires}; printed copies still open: \
                 seal another with a renewed key"
            );
            return due("key", since, problem, "revolve help envelopes".to_owned());
        }
        let Some(printed) = envelope.printed else {
            let next = format!("revolve breakglass print {id}");
            return due("print", row.requested, "has not been printed".to_owned(), next);
        };
        let end = row.expires?;
        if end.since(self.now) <= caps::ENVELOPE_EXPIRY_WARNING {
            let since = Time(end.0.saturating_sub(caps::ENVELOPE_EXPIRY_WARNING.0)).max(printed);
            let problem = format!("expires at {}: seal another", format_to_second(end));
            return due("end", since, problem, "revolve help envelopes".to_owned());
        }
        let last = envelope.drilled.unwrap_or(printed);
        let since = last.plus(caps::ENVELOPE_DRILL_INTERVAL);
        let problem = format!("has had no drill since {}", format_to_second(last));
        due("drill", since, problem, "revolve breakglass drill FILE --holder NAME".to_owned())
            .filter(|_| since <= self.now)
    }
}

fn describe_envelope(row: &Grant) -> String {
    format!("envelope {} for `{}` at `{}`", row.id, sanitize_line(&row.role), row.target)
}
