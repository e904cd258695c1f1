//! Renders rotations.

use std::io;

use api::v1;
use document::{Rotation, RotationWait, WaitCode};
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
            self.describe_cause().to_owned().into(),
            time_format::format_with_relative(self.started.0, now).into(),
            self.failed_attempts.to_string().into(),
            list_waits(self, |_| false).into(),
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
    let table = render_tests(output, &std::mem::take(&mut rotation.evidence));
    output.print_item(&rotation)?;
    let lines =
        table.lines().map(|line| if line.is_empty() { "\n".to_owned() } else { format!("# {line}\n") });
    output.print_text(&(), &lines.collect::<String>())
}

pub fn summarize_progress(rotation: &Rotation) -> String {
    let Rotation { id, credential, .. } = rotation;
    let mut line = format!("{id} {credential} {}: {}", versions_text(rotation), stage_text(rotation));
    // These two waits would repeat `rotation.failure`, which ends the line.
    let awaited = list_waits(rotation, |code| matches!(code, WaitCode::Retry | WaitCode::ContinuousBackup));
    if !awaited.is_empty() {
        let is_waiting_stage = matches!(rotation.stage.as_str(), "drain" | "distribute");
        line.push_str(if is_waiting_stage { ": " } else { ", waiting for " });
        line.push_str(&awaited);
    }
    if let Some(until) = rotation.job_wait_until {
        line.push_str(&format!(", until {} at the latest", time_format::format_utc(Time(until.0))));
    }
    if let Some(failure) = &rotation.failure {
        line.push_str(&format!(", {} failed: {failure}", rotation.failed_attempts));
    }
    line
}

/// Lists what a rotation is waiting for, except the hidden codes. The overlap is named only if it is the only wait.
pub fn list_waits(rotation: &Rotation, is_hidden: fn(WaitCode) -> bool) -> String {
    let has_several = rotation.waits.len() > 1;
    let is_left_out = |code: WaitCode| is_hidden(code) || (has_several && code.is_overlap());
    let shown = rotation.waits.iter().filter(|wait| !wait.known_code().is_some_and(is_left_out));
    shown.map(describe_wait).collect::<Vec<_>>().join(", ")
}

/// If the rotation waits for `consumer` and events do not reach it, adds the reason to the text of that wait.
/// Use it only for output that people read.
pub fn explain_unreachable_consumer(rotation: &mut Rotation, consumer: &v1::Consumer) {
    // A webhook never has running instances, and nor does the Kubernetes operator, whose consumer has an identity.
    let has_no_instance =
        consumer.webhook.is_none() && consumer.identity.is_empty() && consumer.running_instances.is_empty();
    let is_its_wait =
        |wait: &&mut RotationWait| wait.is_for_consumer() && wait.names.contains(&consumer.name);
    let Some(wait) = rotation.waits.iter_mut().find(is_its_wait) else { return };
    if !consumer.undelivered.is_empty() {
        wait.text = format!("{} (its webhook is failing: {})", consumer.name, consumer.undelivered);
    } else if has_no_instance && wait.known_code() == Some(WaitCode::Consumer) {
        wait.text.push_str(" (no instance is known to be running)");
    }
}

fn describe_wait(wait: &RotationWait) -> String {
    let text = escape_line(&wait.text);
    let until = wait.until.map(|until| time_format::format_utc(Time(until.0)));
    match (wait.known_code(), until) {
        (Some(WaitCode::Window), Some(until)) => format!("{text}, until {until}"),
        (Some(WaitCode::TokenExpiry | WaitCode::CacheExpiry | WaitCode::EarlierAttempt), Some(until)) => {
            format!("{text} at {until}")
        }
        _ => text.into_owned(),
    }
}

fn stage_text(rotation: &Rotation) -> String {
    let stage = rotation.describe_stage();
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
            list_waits(&rotation, |_| false)
        };
        assert_eq!(explain(v1::Consumer::default()), "orders (no instance is known to be running)");
        let failing = v1::Consumer { undelivered: "status 503".into(), ..Default::default() };
        assert_eq!(explain(failing), "orders (its webhook is failing: status 503)");
        let running = v1::Consumer { running_instances: vec!["a".into()], ..Default::default() };
        assert_eq!(explain(running), "orders");
    }
}
