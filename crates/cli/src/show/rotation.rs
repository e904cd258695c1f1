//! Renders rotations.

use api::document::Rotation;
use model::time::Time;

use crate::output::{Cell, Show, Tone, when};

impl Show for Rotation {
    const HEADS: &'static [&'static str] =
        &["id", "credential", "versions", "stage", "cause", "started", "failed", "waiting for"];
    const WIDE: &'static [&'static str] = &["schedule", "ended", "class", "failure"];

    fn name(&self) -> String {
        self.id.clone()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        vec![
            self.id.clone().into(),
            self.credential.clone().into(),
            versions(self).into(),
            Cell::toned(self.stage.clone(), tone(self)),
            self.cause.clone().into(),
            when::cell(self.started.0, now).into(),
            self.failed_attempts.to_string().into(),
            self.by_hand.clone().unwrap_or_else(|| awaited(self)).into(),
        ]
    }

    fn wide(&self, now: Time) -> Vec<Cell> {
        vec![
            self.schedule.clone().unwrap_or_default().into(),
            when::cell(self.ended.0, now).into(),
            self.failure_class.clone().unwrap_or_default().into(),
            self.failure.clone().unwrap_or_default().into(),
        ]
    }
}

pub fn standing(rotation: &Rotation) -> String {
    let Rotation { id, credential, stage, .. } = rotation;
    let mut line = format!("{id} {credential} {}: {stage}", versions(rotation));
    let awaited = awaited(rotation);
    if !awaited.is_empty() {
        line.push_str(&format!(", waiting for {awaited}"));
    }
    if let Some(until) = rotation.job_wait_until {
        line.push_str(&format!(", until {} at the latest", when::seconds(Time(until.0))));
    }
    if let Some(by_hand) = &rotation.by_hand {
        line.push_str(&format!(", waiting for {by_hand}"));
    }
    if let Some(failure) = &rotation.failure {
        line.push_str(&format!(", {} failed: {failure}", rotation.failed_attempts));
    }
    line
}

/// Lists what a rotation is waiting for: consumers with their instances, jobs, or its window.
fn awaited(rotation: &Rotation) -> String {
    let jobs = rotation.waiting_for_jobs.iter().map(|job| format!("job {} of {}", job.name, job.consumer));
    let consumers = rotation.waiting_for.iter().map(|consumer| {
        let prefix = format!("{consumer}/");
        let instances: Vec<_> =
            rotation.waiting_for_instances.iter().filter_map(|it| it.strip_prefix(&prefix)).collect();
        if instances.is_empty() { consumer.clone() } else { format!("{consumer} ({})", instances.join(", ")) }
    });
    let window = rotation
        .deferred_until
        .map(|until| format!("its window or a freeze, until {}", when::seconds(Time(until.0))));
    consumers.chain(jobs).chain(window).collect::<Vec<_>>().join(", ")
}

fn versions(rotation: &Rotation) -> String {
    match (rotation.from_version, rotation.to_version) {
        (Some(from), 0) => format!("v{from}"),
        (Some(from), to) => format!("v{from}→v{to}"),
        (None, 0) => "-".to_owned(),
        (None, to) => format!("v{to}"),
    }
}

fn tone(rotation: &Rotation) -> Tone {
    match rotation.stage.as_str() {
        "settled" => Tone::Good,
        "quarantined" | "aborted" => Tone::Bad,
        _ if rotation.failed_attempts > 0 => Tone::Warn,
        _ => Tone::Plain,
    }
}
