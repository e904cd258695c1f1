//! Renders `revolve status`.

use api::document::{OddVersion, Status, UnconfirmedRestore};
use model::time::Time;

use super::check::by_cause;
use crate::{
    doctor,
    output::{Output, Screen, Show, when},
};

impl Screen for Status {
    fn screen(&self, output: &Output) -> String {
        let leader = self.leader.map_or_else(|| "NONE".to_owned(), |id| format!("node-{id}"));
        let mut text = format!(
            "cluster     leader {leader}, {} of {} voters reachable, feed at revision {}\n\
             holds       {} identities, {} credentials, {} schedules, {} open rotations\n\
             as of       {}\n",
            self.reachable,
            self.voters,
            self.revision,
            self.identities,
            self.credentials,
            self.schedules,
            self.open_rotations,
            when::seconds(Time(self.now.0)),
        );
        if self.leader.is_none() {
            text.push_str(
                "\nNO LEADER: nothing is rotated, revoked or written, and what follows may be out of date.\n\
                 next: revolve doctor, and `revolve help do-not-panic`\n",
            );
        }
        if let Some(observing) = &self.observing {
            text.push_str(&of_observing(observing));
        }
        if !self.has_all_findings {
            lists_of_older_node(&mut text, output, self);
        }
        table(&mut text, output, "live grants", &self.live_grants);
        text.push_str(&by_cause(
            &self.findings.iter().map(doctor::to_entry).collect::<Vec<_>>(),
            output.now(),
        ));
        if self.leader.is_some() && !self.needs_attention() {
            text.push_str("\nnothing needs attention\n");
        }
        text
    }
}

fn lists_of_older_node(text: &mut String, output: &Output, status: &Status) {
    names(text, "secret not in the backup, rotate", &status.lost_secrets);
    names(text, "do not log in", &status.refused_logins);
    names(text, "stores not as they have to be", &status.outdated_stores);
    names(text, "notifications do not arrive", &status.failing_notifications);
    names(text, "overdue schedules", &status.overdue_schedules);
    table(text, output, "failing", &status.failing);
    table(text, output, "quarantined", &status.quarantined);
    table(text, output, "waiting for a person", &status.by_hand);
    table(text, output, "unacknowledged", &status.unacknowledged);
    table(text, output, "grants to decide on", &status.waiting_grants);
    table(text, output, "awaiting review", &status.awaiting_review);
    names(text, "overdue reviews", &status.overdue_reviews);
}

fn of_observing(observing: &UnconfirmedRestore) -> String {
    let loss = observing
        .accepted_loss
        .as_ref()
        .map(|reason| format!("\nLOSS ACCEPTED: {reason}"))
        .unwrap_or_default();
    let entries = match (observing.backup_entry.saturating_add(1), observing.ledger_entry) {
        (first, last) if first > last => "no ledger entry carried out".to_owned(),
        (first, last) if first == last => format!("ledger entry {first} carried out"),
        (first, last) => format!("ledger entries {first} to {last} carried out"),
    };
    format!(
        "\nOBSERVING: put back at {} from a backup of {}, {entries}. NOTHING FIRES.{loss}\n\
         {}next: look at it, then: revolve cluster snapshot confirm --reason …\n",
        when::seconds(Time(observing.at.0)),
        when::seconds(Time(observing.backup_at.0)),
        found(observing),
    )
}

/// Renders the results of probing the restored versions.
fn found(observing: &UnconfirmedRestore) -> String {
    let probed = observing.log_in + observing.refused + observing.not_asked;
    let remaining = match observing.to_look_at.saturating_sub(probed) {
        0 => String::new(),
        remaining => format!(", {remaining} still to be tried"),
    };
    let mut text = format!(
        "logins    {} of {} versions log in, {} are refused, {} could not be asked{remaining}\n",
        observing.log_in, observing.to_look_at, observing.refused, observing.not_asked
    );
    for odd in &observing.odd {
        text.push_str(&format!("  {}\n", of_odd(odd)));
    }
    text
}

fn of_odd(odd: &OddVersion) -> String {
    let result = match odd.found.as_str() {
        "live" => "is over and still LOGS IN; it is ended once confirmed",
        "unknown" => "could not be asked",
        _ => "is in use and REFUSED",
    };
    let note = if odd.note.is_empty() { String::new() } else { format!(": {}", odd.note) };
    format!("{}@{} ({}) {result}{note}", odd.credential, odd.version, odd.state)
}

fn names(text: &mut String, heading: &str, names: &[String]) {
    if !names.is_empty() {
        text.push_str(&format!("\n{heading}: {}\n", names.join(", ")));
    }
}

fn table<T: Show>(text: &mut String, output: &Output, heading: &str, items: &[T]) {
    if !items.is_empty() {
        text.push_str(&format!("\n{heading} ({})\n{}", items.len(), output.table(items)));
    }
}
