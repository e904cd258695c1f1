//! Renders `revolve status`.

use document::{OddVersion, Severity, Status, UnconfirmedRestore};
use model::time::Time;

use super::finding_blocks::{OVERVIEW_LIMIT, render_findings};
use crate::{
    doctor,
    output::{Output, TableRow, TextView, time_format},
};

impl TextView for Status {
    fn render_text(&self, output: &Output) -> String {
        let leader = self.leader.map_or_else(|| "NONE".to_owned(), |id| format!("node-{id}"));
        let mut text = format!(
            "cluster     leader {leader}, {} of {} voting nodes reachable, latest event {}\n\
             manages     identities: {}, credentials: {}, schedules: {}, rotations in progress: {}\n\
             as of       {}\n",
            self.reachable,
            self.voters,
            self.revision,
            self.identities,
            self.credentials,
            self.schedules,
            self.open_rotations,
            time_format::format_utc(Time(self.now.0)),
        );
        if let Some(backup) = &self.continuous_backup {
            text.push_str(&format!("backup      {}\n", super::backup::describe_progress(backup, output)));
        }
        let critical = self.findings.iter().filter(|finding| finding.severity == Severity::Critical).count();
        if critical > 0 {
            text.push_str(&format!("critical    {critical} of the findings below\n"));
        }
        if self.leader.is_none() {
            text.push_str(
                "\nNO LEADER: Nothing can be rotated, revoked or changed. This status may be outdated.\n\
                 Next: Run `revolve doctor`, and read `revolve help do-not-panic`.\n",
            );
        }
        if let Some(observing) = &self.observing {
            text.push_str(&render_unconfirmed_restore(observing));
        }
        if !self.has_all_findings {
            push_legacy_lists(&mut text, output, self);
        }
        push_table(&mut text, output, "active grants", &self.live_grants);
        text.push_str(&render_findings(
            &self.findings.iter().map(doctor::finding_to_diagnosis).collect::<Vec<_>>(),
            OVERVIEW_LIMIT,
            output,
        ));
        if self.leader.is_some() && !self.needs_attention() {
            text.push_str("\nnothing needs attention\n");
        }
        text
    }
}

/// Appends the problems that older nodes report in separate lists instead of as findings.
fn push_legacy_lists(text: &mut String, output: &Output, status: &Status) {
    push_names(text, "missing from the backup, so rotate them", &status.lost_secrets);
    push_names(text, "logins that no longer work", &status.refused_logins);
    push_names(text, "credentials with an outdated store", &status.outdated_stores);
    push_names(text, "failing notifications", &status.failing_notifications);
    push_names(text, "overdue schedules", &status.overdue_schedules);
    push_table(text, output, "failing rotations", &status.failing);
    push_table(text, output, "stopped rotations", &status.quarantined);
    push_table(text, output, "rotations that need a manual step", &status.by_hand);
    push_table(text, output, "consumers that have not acknowledged", &status.unacknowledged);
    push_table(text, output, "grants that wait for approval", &status.waiting_grants);
    push_table(text, output, "grants that wait for a review", &status.awaiting_review);
    push_names(text, "overdue reviews", &status.overdue_reviews);
}

fn render_unconfirmed_restore(restore: &UnconfirmedRestore) -> String {
    let loss =
        restore.accepted_loss.as_ref().map(|reason| format!("\nLOSS ACCEPTED: {reason}")).unwrap_or_default();
    let entries = match (restore.backup_entry.saturating_add(1), restore.ledger_entry) {
        (first, last) if first > last => "no ledger entry replayed".to_owned(),
        (first, last) if first == last => format!("ledger entry {first} replayed"),
        (first, last) => format!("ledger entries {first} to {last} replayed"),
    };
    if restore.rehearsal {
        let backup_at = time_format::format_utc(Time(restore.backup_at.0));
        return format!(
            "\nREHEARSAL: This is a copy of the cluster, restored from the backup of {backup_at} ({entries}).\n\
             It contacts no target.{loss}\n\
             Next: Inspect the copy. Then stop the node and empty its data directory.\n"
        );
    }
    format!(
        "\nRESTORED at {} from the backup of {} ({entries}).\n\
         Rotations are paused until you confirm.{loss}\n\
         Changes that were made after the backup may be missing. The findings below list the known ones.\n\
         Repeat any revocation or hold that is missing, because Revolve reports those versions to consumers as valid.\n\
         {}Next: Check the findings, and then run `revolve cluster snapshot confirm --reason REASON`.\n",
        time_format::format_utc(Time(restore.at.0)),
        time_format::format_utc(Time(restore.backup_at.0)),
        render_probe_results(restore),
    )
}

/// Renders the results of probing the restored versions.
fn render_probe_results(restore: &UnconfirmedRestore) -> String {
    let probed = restore.log_in + restore.refused + restore.not_asked;
    let remaining = match restore.to_look_at.saturating_sub(probed) {
        0 => String::new(),
        remaining => format!(", {remaining} not tested yet"),
    };
    let mut text = format!(
        "Test logins: {} of {} versions work, {} refused, {} could not be tested{remaining}\n",
        restore.log_in, restore.to_look_at, restore.refused, restore.not_asked
    );
    for version in &restore.odd {
        text.push_str(&format!("  {}\n", render_unexpected_version(version)));
    }
    text
}

fn render_unexpected_version(version: &OddVersion) -> String {
    let result = match version.found.as_str() {
        "live" => "should be disabled but STILL WORKS. Revolve disables it when you confirm",
        "unknown" => "could not be tested",
        _ => "should work but is REFUSED",
    };
    let note = if version.note.is_empty() { String::new() } else { format!(" ({})", version.note) };
    format!("{}@{} ({}) {result}{note}", version.credential, version.version, version.state)
}

fn push_names(text: &mut String, heading: &str, names: &[String]) {
    if !names.is_empty() {
        text.push_str(&format!("\n{heading}: {}\n", names.join(", ")));
    }
}

fn push_table<T: TableRow>(text: &mut String, output: &Output, heading: &str, items: &[T]) {
    if !items.is_empty() {
        text.push_str(&format!("\n{heading} ({})\n{}", items.len(), output.render_table(items)));
    }
}
