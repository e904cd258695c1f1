//! Documents and conversions of rotations.

use model::{
    State,
    evidence::UNSEEN_CLIENTS,
    feed::event::RevocationSubject,
    note::{Note, NoteCode},
    process::{
        attempt::{FailureClass, Job, Step},
        rotation::{self, RotationCause, RotationStage},
    },
    resource::consumer::Consumer,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    ConsumerJob, FromRow, RotationWait, TestResult, Timestamp, code_name, consumer_job, evidence,
    failure_code,
    field::document,
    names::{names, string_enum},
    or_zero,
    rotation_wait::{StateFacts, decide_waits},
    wording,
};
use api::v1;

document! {
    /// A run of a schedule
    struct Rotation shows v1::Rotation {
        id: String,
        credential: String,
        #[schemars(extend("enum" = names!(CauseKind)))]
        cause: String,
        /// Whether a restore has started it. The cause `revoked` then does not imply a revocation
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        started_by_restore: bool = (is_started_by_restore),
        /// Whether a restore has ended it. The stage `aborted` then does not imply a rollback
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        ended_by_restore: bool = (is_ended_by_restore),
        schedule: Option<String>,
        from_version: Option<u32>,
        to_version: u32,
        /// Such as `verify`, `drain`, `quarantined`, `settled`
        #[schemars(extend("enum" = names!(RotationStage)))]
        stage: String,
        /// For a key ring: 1 while verifiers accept the new key, 2 while signers switch to it, 3 while the old key is dropped
        #[serde(skip_serializing_if = "Option::is_none")]
        phase: Option<u32>,
        failed_attempts: u32,
        #[schemars(extend("enum" = names!(FailureClass)))]
        failure_class: Option<String>,
        failure: Option<String>,
        /// The code of `failure`, such as `DeadlinePassed`
        #[serde(skip_serializing_if = "Option::is_none")]
        failure_code: Option<String>,
        /// Why the rotation waits
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        waits: Vec<RotationWait> = (waits),
        /// Required consumers that have not switched yet
        waiting_for: Vec<String>,
        /// Their running instances that have not switched yet, as `CONSUMER/INSTANCE`
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        waiting_for_instances: Vec<String>,
        /// When the token lifetime or cache time that the phase waits for ends
        #[serde(skip_serializing_if = "Option::is_none")]
        wait_until: Option<Timestamp> = wait_until_ms,
        /// Whether the old key is kept until re-encryption is reported
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        awaits_reencryption: bool,
        /// Consumers that have not reported re-encryption yet
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        waiting_for_reencryption: Vec<String>,
        /// Certificates that must be replaced before the old authority leaves the trust bundle
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        waiting_for_certificates: Vec<String>,
        /// When the window opens or the freeze ends, if the rotation has changed nothing yet and is waiting for that
        #[serde(skip_serializing_if = "Option::is_none")]
        deferred_until: Option<Timestamp> = (deferred_until),
        attempt_node: Option<String>,
        /// The manual step that a person must do before the rotation continues
        by_hand: Option<String>,
        /// Who was seen to use the old version during the overlap
        #[serde(skip_serializing_if = "Option::is_none")]
        used_by: Option<String>,
        /// Running jobs that keep the rotation in its current stage
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        waiting_for_jobs: Vec<ConsumerJob>,
        /// The latest time until which the rotation waits for those jobs
        #[serde(skip_serializing_if = "Option::is_none")]
        job_wait_until: Option<Timestamp> = (job_wait_until),
        /// The consumers in `waitingFor` that have never connected
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        never_connected: Vec<String>,
        /// Whether the target could show the new version in use, but has never shown a delivered login in use
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        switch_unconfirmed: bool,
        /// What to do, if the old version is kept because the new one has not been seen in use
        #[serde(skip_serializing_if = "Option::is_none")]
        first_use_advice: Option<String>,
        /// Set while the rotation keeps the old value, because a consumer may be unable to deliver the new one
        #[serde(skip_serializing_if = "Option::is_none")]
        waiting_for_delivery: Option<String>,
        /// Whether consumers may connect through an undeclared pooler, whose open connections may still work
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_unseen_clients: bool,
        /// The tests behind what the rotation claims
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        evidence: Vec<TestResult>,
        due: Timestamp = due_ms,
        not_before: Timestamp = not_before_ms,
        drain_until: Timestamp = drain_until_ms,
        started: Timestamp = started_ms,
        ended: Timestamp = ended_ms,
        history: Vec<HistoryEntry>,
    }
}

impl Rotation {
    /// Describes the stage in plain words.
    #[must_use]
    pub fn describe_stage(&self) -> &str {
        if self.ended_by_restore { "ended by a restore" } else { wording::stage(&self.stage) }
    }

    /// Returns the cause, or `restore` if a restore has started the rotation.
    #[must_use]
    pub fn describe_cause(&self) -> &str {
        if self.started_by_restore { "restore" } else { &self.cause }
    }

    /// Describes the phase of a key rotation, such as `phase 1 of 3: verifiers accept the new key`.
    #[must_use]
    pub fn describe_phase(&self) -> Option<String> {
        let phase = self.phase?;
        let activity = match phase {
            1 => "verifiers accept the new key",
            2 => "signers switch keys",
            _ => "verifiers drop the unused key",
        };
        Some(format!("phase {phase} of 3: {activity}"))
    }
}

fn is_started_by_restore(wire: &v1::Rotation) -> bool {
    wire.history.first().is_some_and(|passage| passage.code == NoteCode::StartedByRestore.as_str())
}

fn is_ended_by_restore(wire: &v1::Rotation) -> bool {
    wire.history.last().is_some_and(|passage| has_code(passage, NoteCode::EndedByRestore))
}

fn waits(wire: &v1::Rotation) -> Vec<RotationWait> {
    if wire.waits.is_empty() {
        // Fallback for released nodes: they send only the fields from which the reasons follow.
        return decide_waits(wire, &StateFacts::default()).iter().map(RotationWait::from).collect();
    }
    wire.waits.iter().map(RotationWait::from).collect()
}

fn job_wait_until(wire: &v1::Rotation) -> Option<Timestamp> {
    (wire.job_wait_until_ms > 0).then_some(Timestamp(wire.job_wait_until_ms))
}

fn deferred_until(wire: &v1::Rotation) -> Option<Timestamp> {
    (wire.deferred_until_ms > 0).then_some(Timestamp(wire.deferred_until_ms))
}

document! {
    /// When a rotation entered a stage
    struct HistoryEntry shows v1::Passage {
        #[schemars(extend("enum" = names!(RotationStage)))]
        stage: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        /// What the note says, such as `AbortRequested`
        #[serde(skip_serializing_if = "Option::is_none")]
        code: Option<String>,
        at: Timestamp = at_ms,
    }
}

/// A rotation that was started
#[derive(Debug, Serialize, JsonSchema)]
pub struct RotationReference {
    pub rotation: String,
}

string_enum! {
    /// The kind of a [`RotationCause`].
    enum CauseKind {
        Due = "due",
        Departure = "departure",
        Triggered = "triggered",
        Revoked = "revoked",
        Leak = "leak",
    }
}

/// Converts a rotation to its message, including what it waits for.
#[must_use]
pub fn to_wire(state: &State, rotation: &rotation::Rotation) -> v1::Rotation {
    let facts = StateFacts::collect(state, rotation);
    let mut wire = to_wire_without_waits(state, rotation, facts.archive_problem);
    wire.waits = decide_waits(&wire, &facts);
    wire
}

/// Returns the stage that a rotation is in, or was in when it stopped. `Uncertain` counts as `Install`.
#[must_use]
pub fn effective_stage(rotation: &rotation::Rotation) -> RotationStage {
    if rotation.completed_stages.contains(RotationStage::Rollback) {
        return RotationStage::Rollback;
    }
    let stage = if rotation.stage == RotationStage::Quarantined {
        rotation.order.next_stage(rotation.completed_stages)
    } else {
        rotation.stage
    };
    if stage == RotationStage::Uncertain { RotationStage::Install } else { stage }
}

/// Whether the note of a history entry has this code.
#[must_use]
pub fn has_code(passage: &v1::Passage, code: NoteCode) -> bool {
    if passage.code.is_empty() {
        // Fallback for released nodes: they send only the sentence, as does a cluster below feature level 6.
        return Note::Text(passage.note.clone()).has_code(code);
    }
    passage.code == code.as_str()
}

/// The result of the step, if the history entry records that the step took effect.
#[must_use]
pub fn step_result(passage: &v1::Passage) -> Option<&str> {
    if passage.code.is_empty() {
        // Fallback for released nodes: they send only the sentence, as does a cluster below feature level 6.
        return passage.note.strip_prefix("done: ").or_else(|| passage.note.strip_prefix("so far: "));
    }
    let has_result = has_code(passage, NoteCode::Done) || has_code(passage, NoteCode::DoneSoFar);
    has_result.then_some(passage.result.as_str())
}

/// Whether connections through an undeclared pooler may still work with the old version.
#[must_use]
pub fn has_unseen_clients(rotation: &v1::Rotation) -> bool {
    // Fallback for released nodes: they send only the sentence, as does a cluster below feature level 6.
    let says_so = |passage: &v1::Passage| passage.code.is_empty() && passage.note.contains(UNSEEN_CLIENTS);
    rotation.has_unseen_clients || rotation.history.iter().any(says_so)
}

/// Converts the history. If a restore has started the rotation, the first entry says so.
#[must_use]
pub fn history_to_wire(rotation: &rotation::Rotation) -> Vec<v1::Passage> {
    let start = rotation.is_started_by_restore.then(|| v1::Passage {
        at_ms: rotation.started.0,
        stage: RotationStage::Prepare.as_str().to_owned(),
        note: Note::Coded(NoteCode::StartedByRestore, Vec::new()).describe(),
        code: NoteCode::StartedByRestore.as_str().to_owned(),
        result: String::new(),
    });
    start.into_iter().chain(rotation.history.iter().map(v1::Passage::from_row)).collect()
}

/// The kind of a cause, its schedule, and the time at which it was due.
fn cause_to_wire(cause: &RotationCause) -> (&'static str, String, u64) {
    match cause {
        RotationCause::Due { schedule, at } => (CauseKind::Due.as_str(), schedule.to_string(), at.0),
        RotationCause::Departure => (CauseKind::Departure.as_str(), String::new(), 0),
        RotationCause::Triggered { schedule } => (CauseKind::Triggered.as_str(), schedule.to_string(), 0),
        RotationCause::Leak => (CauseKind::Leak.as_str(), String::new(), 0),
        RotationCause::Revoked => (CauseKind::Revoked.as_str(), String::new(), 0),
    }
}

fn to_wire_without_waits(
    state: &State,
    rotation: &rotation::Rotation,
    archive_problem: Option<&str>,
) -> v1::Rotation {
    let (cause, schedule, due_ms) = cause_to_wire(&rotation.cause);
    let last_failure = rotation.progress.retry.last_failure.as_ref();
    v1::Rotation {
        id: rotation.id.to_string(),
        credential: rotation.credential.to_string(),
        cause: cause.to_owned(),
        schedule,
        due_ms,
        from_version: rotation.from.unwrap_or_default(),
        to_version: rotation.to.unwrap_or_default(),
        stage: rotation.stage.as_str().to_owned(),
        failed_attempts: rotation.progress.retry.count,
        not_before_ms: rotation.progress.retry.not_before.0,
        failure_class: last_failure.map(|failure| failure.class.as_str().to_owned()).unwrap_or_default(),
        failure_code: if archive_problem.is_some() { String::new() } else { failure_code(last_failure) },
        failure: archive_problem
            .map(|problem| format!("waiting for the continuous backup: {problem}"))
            .or_else(|| last_failure.map(|failure| failure.message.describe()))
            .unwrap_or_default(),
        drain_until_ms: or_zero(rotation.drain_until),
        started_ms: rotation.started.0,
        ended_ms: or_zero(rotation.ended),
        history: history_to_wire(rotation),
        waiting_for: awaited_consumers(state, rotation).map(|consumer| consumer.name.to_string()).collect(),
        waiting_for_instances: awaited_instances(state, rotation),
        deferred_until_ms: or_zero(rotation.deferred_until),
        attempt_node: rotation
            .progress
            .attempt
            .as_ref()
            .map(|attempt| attempt.node.to_string())
            .unwrap_or_default(),
        by_hand: describe_manual_step(state, rotation).unwrap_or_default(),
        used_by: rotation.used_by.clone(),
        waiting_for_jobs: state
            .jobs_awaited_by(rotation)
            .map(|job| consumer_job::to_wire(state, job))
            .collect(),
        job_wait_until_ms: or_zero(rotation.job_wait_until),
        phase: rotation.phase().map_or(0, u32::from),
        wait_until_ms: or_zero(rotation.ring_wait_until()),
        awaits_reencryption: state.awaits_reencryption(rotation),
        waiting_for_reencryption: state
            .awaited_reencryption(rotation)
            .map(|consumer| consumer.name.to_string())
            .collect(),
        waiting_for_certificates: state
            .awaited_certificates(rotation)
            .map(|credential| credential.name.to_string())
            .collect(),
        evidence: evidence::of_rotation(state, rotation),
        never_connected: awaited_consumers(state, rotation)
            .filter(|consumer| state.has_never_connected(consumer))
            .map(|consumer| consumer.name.to_string())
            .collect(),
        // The doubt is reported only once the target has been asked who uses the new or the old version.
        switch_unconfirmed: state.is_switch_in_doubt(rotation)
            && (rotation.use_check().is_some() || !rotation.used_by.is_empty()),
        waiting_for_delivery: state
            .awaited_delivery(rotation)
            .map(|it| it.blocking_reason().describe())
            .unwrap_or_default(),
        first_use_advice: state.first_use_advice(rotation).unwrap_or_default(),
        waits: Vec::new(),
        has_unseen_clients: rotation.has_unseen_clients,
    }
}

/// Names the hold that a rotation waits for, and the command that lifts it. The text follows "waiting for".
fn describe_hold(state: &State, rotation: &rotation::Rotation) -> Option<String> {
    let hold = state.blocking_hold(rotation)?;
    // Lifting the hold of a lock would not replace the values that the lock has revoked.
    if let RevocationSubject::Identity(name) = &state.revocations().get(&hold)?.subject {
        return Some(format!(
            "the identity to be unlocked with `revolve identity unlock {name} --reason REASON`"
        ));
    }
    Some(format!("the hold to be lifted with `revolve revocation lift {hold} --reason REASON`"))
}

/// Describes the pending manual step and its assignee, using the text from the target's parameters if there is one.
/// Lifting a hold counts as a manual step.
#[must_use]
pub fn describe_manual_step(state: &State, rotation: &rotation::Rotation) -> Option<String> {
    let job = Job::Rotation(rotation.id);
    let Some(step) = state.pending_manual_step(job) else { return describe_hold(state, rotation) };
    let params = &state.target_of_job(job)?.params;
    let (_, mut instruction) = state.manual_instruction(rotation, step);
    let versions_to_disable: &[u32] = match step {
        Step::Prepare | Step::Install | Step::Publish => &[],
        Step::Rollback => rotation.to.as_slice(),
        Step::Probe
        | Step::Verify
        | Step::Retire
        | Step::Sever
        | Step::ProveRefused
        | Step::Remove
        | Step::Watch => &rotation.retiring,
    };
    let versions = versions_to_disable
        .iter()
        .filter_map(|number| state.versions().get(&(rotation.credential.clone(), *number)));
    let principals: Vec<String> = versions.map(|version| format!("`{}`", version.principal)).collect();
    if !principals.is_empty() {
        instruction = format!("{instruction} ({})", principals.join(", "));
    }
    if let Some(deadline) = state.manual_step_deadline(rotation) {
        let text = deadline.to_string();
        instruction =
            format!("{instruction}, by {}", text.split_once('T').map_or(text.as_str(), |(day, _)| day));
    }
    Some(match params.get("assignee") {
        Some(assignee) => format!("{assignee}: {instruction}"),
        None => instruction,
    })
}

impl FromRow<&rotation::HistoryEntry> for v1::Passage {
    fn from_row(entry: &rotation::HistoryEntry) -> Self {
        let result = if let Note::Coded(NoteCode::Done | NoteCode::DoneSoFar, arguments) = &entry.note {
            arguments.first().map(Note::describe)
        } else {
            None
        };
        Self {
            at_ms: entry.at.0,
            stage: entry.stage.as_str().to_owned(),
            note: entry.note.describe(),
            code: code_name(entry.note.code()),
            result: result.unwrap_or_default(),
        }
    }
}

fn awaited_consumers<'a>(
    state: &'a State,
    rotation: &'a rotation::Rotation,
) -> impl Iterator<Item = &'a Consumer> {
    let may_wait = rotation.stage == RotationStage::Drain || rotation.phase().is_some();
    may_wait.then(|| state.awaited_consumers(rotation)).into_iter().flatten()
}

fn awaited_instances(state: &State, rotation: &rotation::Rotation) -> Vec<String> {
    let instances = awaited_consumers(state, rotation).flat_map(|consumer| {
        let revision = state.awaited_revision(rotation, consumer).unwrap_or_default();
        let running = state.awaited_instances(consumer, revision).running;
        running.into_iter().map(move |instance| format!("{}/{instance}", consumer.name))
    });
    instances.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_work_of_a_restore_reads_as_neither_a_revocation_nor_a_rollback() {
        let coded = |code: NoteCode| v1::Passage { code: code.as_str().into(), ..Default::default() };
        for (history, expected) in [
            (vec![coded(NoteCode::AbortRequested)], ("revoked", "rolled back")),
            (vec![coded(NoteCode::StartedByRestore)], ("restore", "rolled back")),
            (vec![coded(NoteCode::EndedByRestore)], ("revoked", "ended by a restore")),
        ] {
            let wire = v1::Rotation {
                cause: "revoked".into(),
                stage: "aborted".into(),
                history,
                ..Default::default()
            };
            let rotation = Rotation::from(&wire);
            assert_eq!((rotation.describe_cause(), rotation.describe_stage()), expected);
            assert_eq!((rotation.cause.as_str(), rotation.stage.as_str()), ("revoked", "aborted"));
        }
    }

    #[test]
    fn the_text_of_a_history_entry_counts_only_without_a_code() {
        let old = v1::Passage { note: "done: 2 sessions closed".into(), ..Default::default() };
        assert_eq!((has_code(&old, NoteCode::Done), step_result(&old)), (true, Some("2 sessions closed")));
        let other = v1::Passage { code: "AbortRequested".into(), ..old };
        assert_eq!((has_code(&other, NoteCode::Done), step_result(&other)), (false, None));
        let done = v1::Passage { code: "Done".into(), result: "written".into(), ..Default::default() };
        assert_eq!((has_code(&done, NoteCode::Done), step_result(&done)), (true, Some("written")));
    }
}
