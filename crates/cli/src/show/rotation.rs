//! Renders rotations.

use std::io;

use api::v1;
use document::{Rotation, TestResult, wording};
use model::time::Time;

use super::evidence::render_tests;
use crate::output::{Output, TableCell, TableRow, Tone, escape_line, time_format};

impl TableRow for Rotation {
    const HEADERS: &'static [&'static str] =
        &["id", "credential", "versions", "stage", "cause", "started", "failed", "waiting for"];
    const WIDE_HEADERS: &'static [&'static str] = &["schedule", "ended", "class", "failure"];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn heading(&self) -> Option<String> {
        Some(summarize_progress(self))
    }

    fn cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            self.id.clone().into(),
            self.credential.clone().into(),
            versions_text(self).into(),
            TableCell::with_tone(stage_text(self), stage_tone(self)),
            self.cause.clone().into(),
            time_format::format_with_relative(self.started.0, now).into(),
            self.failed_attempts.to_string().into(),
            self.by_hand.clone().unwrap_or_else(|| wait_reason_or_failure(self)).into(),
        ]
    }

    fn wide_cells(&self, now: Time) -> Vec<TableCell> {
        vec![
            self.schedule.clone().unwrap_or_default().into(),
            time_format::format_with_relative(self.ended.0, now).into(),
            self.failure_class.clone().unwrap_or_default().into(),
            self.failure.clone().unwrap_or_default().into(),
        ]
    }
}

/// Prints a rotation. For people, its evidence follows as a table, in comments so that the output is still YAML.
pub fn print_with_evidence(output: &Output, mut rotation: Rotation) -> io::Result<()> {
    if output.is_machine_readable() {
        return output.print_item(&rotation);
    }
    for entry in &mut rotation.history {
        entry.note = entry.note.as_deref().map(wording::step_note);
    }
    let table = render_tests(output, &std::mem::take(&mut rotation.evidence));
    output.print_item(&rotation)?;
    let lines =
        table.lines().map(|line| if line.is_empty() { "\n".to_owned() } else { format!("# {line}\n") });
    output.print_text(&(), &lines.collect::<String>())
}

pub fn summarize_progress(rotation: &Rotation) -> String {
    let Rotation { id, credential, .. } = rotation;
    let mut line = format!("{id} {credential} {}: {}", versions_text(rotation), stage_text(rotation));
    let awaited = wait_reason(rotation);
    if !awaited.is_empty() {
        let is_waiting_stage = matches!(rotation.stage.as_str(), "drain" | "distribute");
        line.push_str(if is_waiting_stage { ": " } else { ", waiting for " });
        line.push_str(&awaited);
    }
    if let Some(until) = rotation.job_wait_until {
        line.push_str(&format!(", until {} at the latest", time_format::format_utc(Time(until.0))));
    }
    if let Some(manual_step) = &rotation.by_hand {
        line.push_str(&format!(", waiting for {manual_step}"));
    }
    if let Some(failure) = &rotation.failure {
        line.push_str(&format!(", {} failed: {failure}", rotation.failed_attempts));
    }
    line
}

/// Lists what a rotation is waiting for: consumers with their instances, jobs, its window, or the conditions of a key ring.
pub fn waiting_for_text(rotation: &Rotation) -> String {
    let jobs = rotation.waiting_for_jobs.iter().map(|job| format!("job {} of {}", job.name, job.consumer));
    let consumers = rotation.waiting_for.iter().map(|consumer| {
        let prefix = format!("{consumer}/");
        let instances: Vec<_> = rotation
            .waiting_for_instances
            .iter()
            .filter_map(|instance| instance.strip_prefix(&prefix))
            .collect();
        if rotation.never_connected.contains(consumer) {
            return format!("{consumer} (never connected)");
        }
        if instances.is_empty() { consumer.clone() } else { format!("{consumer} ({})", instances.join(", ")) }
    });
    let window = rotation
        .deferred_until
        .map(|until| format!("its window or a freeze, until {}", time_format::format_utc(Time(until.0))));
    let first_use = rotation.first_use_advice.as_ref().map(|_| "the new login to be seen in use".to_owned());
    let delivery =
        rotation.waiting_for_delivery.as_ref().map(|reason| format!("a trial delivery ({reason})"));
    consumers
        .chain(delivery)
        .chain(jobs)
        .chain(window)
        .chain(first_use)
        .chain(key_ring_waits(rotation))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Adds the cause to the name of an awaited consumer that events do not reach. Only for output that people read.
pub fn explain_unreachable_consumer(rotation: &mut Rotation, consumer: &v1::Consumer) {
    // Webhooks and the Kubernetes operator, which proves an identity, have no running instances.
    let has_no_instance =
        consumer.webhook.is_none() && consumer.identity.is_empty() && consumer.running_instances.is_empty();
    let Some(name) = rotation.waiting_for.iter_mut().find(|name| **name == consumer.name) else { return };
    if !consumer.undelivered.is_empty() {
        *name = format!("{name} (its webhook is failing: {})", escape_line(&consumer.undelivered));
    } else if has_no_instance && !rotation.never_connected.contains(&consumer.name) {
        name.push_str(" (no instance is known to be running)");
    }
}

/// Like [`waiting_for_text`], but names the users or the test of the old login if nothing else is awaited.
fn wait_reason(rotation: &Rotation) -> String {
    let awaited = waiting_for_text(rotation);
    let only_tests =
        rotation.stage == "prove-refused" && rotation.to_version == 0 && rotation.by_hand.is_none();
    if only_tests && awaited.is_empty() {
        return "a conclusive test that an old, revoked value is refused".to_owned();
    }
    match &rotation.used_by {
        Some(users) if rotation.first_use_advice.is_some() => {
            format!("{awaited}, users of the old login ({})", escape_line(users))
        }
        Some(users) if awaited.is_empty() && rotation.stage == "drain" => {
            let has_switched = rotation.evidence.iter().find_map(TestResult::is_seen_in_use) == Some(true);
            let switched = if has_switched { "; an application has switched to the new one" } else { "" };
            format!("users of the old login ({}){switched}", escape_line(users))
        }
        Some(_) | None => awaited,
    }
}

fn wait_reason_or_failure(rotation: &Rotation) -> String {
    let reason = wait_reason(rotation);
    match &rotation.failure {
        Some(failure) if reason.is_empty() && rotation.ended.0 == 0 => format!("a retry after: {failure}"),
        Some(_) | None => reason,
    }
}

fn key_ring_waits(rotation: &Rotation) -> impl Iterator<Item = String> {
    let certificates = rotation.waiting_for_certificates.iter().map(|name| format!("certificate {name}"));
    let reencryption =
        rotation.awaits_reencryption.then(|| match rotation.waiting_for_reencryption.as_slice() {
            [] => "an admin to report re-encryption".to_owned(),
            consumers => format!("re-encryption by {}", consumers.join(", ")),
        });
    let timer = rotation
        .wait_until
        .map(|until| format!("{} at {}", rotation.timer_purpose(), time_format::format_utc(Time(until.0))));
    certificates.chain(reencryption).chain(timer)
}

fn stage_text(rotation: &Rotation) -> String {
    let stage = wording::stage(&rotation.stage);
    match rotation.phase {
        Some(phase) => format!("{stage} (phase {phase} of 3)"),
        None => stage.to_owned(),
    }
}

fn versions_text(rotation: &Rotation) -> String {
    match (rotation.from_version, rotation.to_version) {
        (Some(from), 0) => format!("v{from}"),
        (Some(from), to) => format!("v{from}→v{to}"),
        (None, 0) => "-".to_owned(),
        (None, to) => format!("v{to}"),
    }
}

fn stage_tone(rotation: &Rotation) -> Tone {
    match rotation.stage.as_str() {
        "settled" => Tone::Good,
        "quarantined" | "aborted" => Tone::Bad,
        _ if rotation.failed_attempts > 0 => Tone::Warn,
        _ => Tone::Plain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_names_why_events_do_not_reach_a_consumer() {
        let explain = |consumer: v1::Consumer| {
            let mut rotation =
                Rotation::from(&v1::Rotation { waiting_for: vec!["orders".into()], ..Default::default() });
            explain_unreachable_consumer(&mut rotation, &v1::Consumer { name: "orders".into(), ..consumer });
            wait_reason(&rotation)
        };
        assert_eq!(explain(v1::Consumer::default()), "orders (no instance is known to be running)");
        let failing = v1::Consumer { undelivered: "status 503".into(), ..Default::default() };
        assert_eq!(explain(failing), "orders (its webhook is failing: status 503)");
        let running = v1::Consumer { running_instances: vec!["a".into()], ..Default::default() };
        assert_eq!(explain(running), "orders");
    }

    #[test]
    fn only_an_open_rotation_waits_for_a_retry() {
        for (ended_ms, expected) in [(0, "a retry after: connection refused"), (1, "")] {
            let wire = v1::Rotation { failure: "connection refused".into(), ended_ms, ..Default::default() };
            assert_eq!(wait_reason_or_failure(&Rotation::from(&wire)), expected);
        }
    }

    #[test]
    fn a_rotation_that_only_tests_an_old_value_says_so() {
        let rotation = Rotation::from(&v1::Rotation { stage: "prove-refused".into(), ..Default::default() });
        assert_eq!(wait_reason(&rotation), "a conclusive test that an old, revoked value is refused");
    }
}
