//! Decides why a rotation waits. The command line and the dashboard only show the result.
//!
//! - While a manual step or a hold is pending, the waits for consumers, a key ring and the overlap are left out.
//! - A retry, or a test of an old value, is listed only if there is no other reason besides the overlap.
//! - The overlap comes last, and is a reason only once no consumer is awaited. Key rings have no overlap.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    State,
    note::NoteCode,
    process::{
        attempt::Job,
        rotation::{Rotation, RotationStage},
    },
    time::Time,
};

use crate::{
    TestResult, Timestamp,
    field::document,
    names::{names, string_enum},
    rotation::{effective_stage, has_code},
};
use api::v1;

const FIRST_USE_TEXT: &str = "the new login to be seen in use";

document! {
    /// One reason why a rotation waits
    struct RotationWait shows v1::RotationWait {
        /// Such as `consumer`, `job` or `manual-step`
        #[schemars(extend("enum" = names!(WaitCode)))]
        code: String,
        /// A short text for people that follows "waiting for"; it does not include the time
        text: String,
        /// The consumers that are awaited, or the credentials of the awaited certificates
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        names: Vec<String>,
        /// The running instances of an awaited consumer that have not switched yet, as `CONSUMER/INSTANCE`
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        instances: Vec<String>,
        /// The name of a job, the users of the old login, advice, or the problem that holds the rotation up
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<String>,
        /// When this wait ends
        #[serde(skip_serializing_if = "Option::is_none")]
        until: Option<Timestamp> = until_ms,
    }
}

string_enum! {
    /// What a rotation waits for.
    pub enum WaitCode {
        Hold = "hold",
        ManualStep = "manual-step",
        Consumer = "consumer",
        NeverConnected = "never-connected",
        TrialDelivery = "trial-delivery",
        Job = "job",
        Window = "window",
        FirstUse = "first-use",
        Certificates = "certificates",
        Reencryption = "reencryption",
        TokenExpiry = "token-expiry",
        CacheExpiry = "cache-expiry",
        OldLoginInUse = "old-login-in-use",
        ContinuousBackup = "continuous-backup",
        ConclusiveTest = "conclusive-test",
        Retry = "retry",
        EarlierAttempt = "earlier-attempt",
        OverlapUntilUnused = "overlap-until-unused",
        OverlapPastDeadline = "overlap-past-deadline",
        OverlapAfterRepair = "overlap-after-repair",
        OverlapAfterAbort = "overlap-after-abort",
        OverlapForStoreReaders = "overlap-for-store-readers",
        FullOverlap = "full-overlap",
        MinimumOverlap = "minimum-overlap",
    }
}

impl WaitCode {
    /// Whether it says why the overlap goes on although no consumer is awaited.
    #[must_use]
    pub const fn is_overlap(self) -> bool {
        matches!(
            self,
            Self::OverlapUntilUnused
                | Self::OverlapPastDeadline
                | Self::OverlapAfterRepair
                | Self::OverlapAfterAbort
                | Self::OverlapForStoreReaders
                | Self::FullOverlap
                | Self::MinimumOverlap
        )
    }
}

impl RotationWait {
    /// `None` for a code of a later release.
    #[must_use]
    pub fn known_code(&self) -> Option<WaitCode> {
        WaitCode::ALL.into_iter().find(|code| code.as_str() == self.code)
    }

    /// Whether it is the wait for one consumer's acknowledgement.
    #[must_use]
    pub fn is_for_consumer(&self) -> bool {
        matches!(self.known_code(), Some(WaitCode::Consumer | WaitCode::NeverConnected))
    }
}

/// What the decision needs beyond the other fields of a rotation's message. Only a node knows it.
#[derive(Default)]
pub(crate) struct StateFacts<'a> {
    pub(crate) archive_problem: Option<&'a str>,
    is_on_hold: bool,
    /// Whether the next step waits for an attempt that was cancelled and may still be running.
    awaits_cancelled_attempt: bool,
    /// Whether the rotation has taken over an overlap whose old version is still in use.
    awaits_old_users: bool,
    /// Set if the rotation has stopped during its overlap: the consumers that have not acknowledged.
    stopped_in_overlap: Option<Vec<String>>,
    /// Those of them that have never connected.
    never_connected: Vec<String>,
    /// Why the overlap would continue even if no consumer were awaited.
    overlap: Option<(WaitCode, &'static str)>,
    /// See [`State::lost_instances_of`].
    lost_instances: Vec<String>,
    /// See [`State::consumers_with_unnamed_replicas`].
    with_unnamed_replicas: Vec<String>,
    /// See [`State::late_consumers_of`].
    late_consumers: Vec<String>,
    /// See [`State::removal_grace_of`].
    removal_grace_until: Option<Time>,
}

impl<'a> StateFacts<'a> {
    pub(crate) fn collect(state: &'a State, rotation: &Rotation) -> Self {
        let job = Job::Rotation(rotation.id);
        let is_stopped_in_overlap =
            rotation.stage == RotationStage::Quarantined && effective_stage(rotation) == RotationStage::Drain;
        let has_overlap = if rotation.ring.is_some() {
            state.unknown_replica_deadline(rotation).is_some()
        } else {
            rotation.stage == RotationStage::Drain
        };
        let late =
            if is_stopped_in_overlap { state.awaited_consumers(rotation).collect() } else { Vec::new() };
        let newcomers = if has_overlap { state.late_consumers_of(rotation) } else { Vec::new() };
        let absent = late.iter().filter(|consumer| state.has_never_connected(consumer));
        Self {
            archive_problem: rotation.stage.step().and_then(|step| state.archive_problem_blocking(job, step)),
            is_on_hold: state.blocking_hold(rotation).is_some(),
            awaits_cancelled_attempt: rotation.stage.step().is_some()
                && rotation.progress.retry.cancelled_fence.is_some()
                && rotation.progress.retry.not_before > state.now(),
            awaits_old_users: state.is_retirement_waiting_for_users(rotation),
            stopped_in_overlap: is_stopped_in_overlap
                .then(|| late.iter().map(|consumer| consumer.name.to_string()).collect()),
            never_connected: absent.map(|consumer| consumer.name.to_string()).collect(),
            overlap: has_overlap.then(|| overlap_reason(state, rotation)),
            lost_instances: if has_overlap { state.lost_instances_of(rotation) } else { Vec::new() },
            with_unnamed_replicas: if has_overlap {
                state.consumers_with_unnamed_replicas(rotation)
            } else {
                Vec::new()
            },
            late_consumers: newcomers.iter().map(|consumer| consumer.name.to_string()).collect(),
            removal_grace_until: state.removal_grace_of(rotation),
        }
    }
}

/// Returns the reasons why a rotation waits, in the order in which they are shown.
pub(crate) fn decide_waits(rotation: &v1::Rotation, facts: &StateFacts<'_>) -> Vec<v1::RotationWait> {
    let needs_person = !rotation.by_hand.is_empty();
    let mut waits = if needs_person {
        let code = if facts.is_on_hold { WaitCode::Hold } else { WaitCode::ManualStep };
        vec![new_wait(code, &rotation.by_hand)]
    } else {
        consumer_waits(rotation, facts)
    };
    // With unnamed replicas, the outstanding acknowledgements will not end the overlap.
    let overlap =
        if waits.is_empty() || !facts.with_unnamed_replicas.is_empty() { facts.overlap } else { None };
    if !rotation.waiting_for_delivery.is_empty() {
        let problem = &rotation.waiting_for_delivery;
        waits.push(detailed_wait(WaitCode::TrialDelivery, &format!("a trial delivery ({problem})"), problem));
    }
    waits.extend(rotation.waiting_for_jobs.iter().map(|job| v1::RotationWait {
        names: vec![job.consumer.clone()],
        until_ms: rotation.job_wait_until_ms,
        ..detailed_wait(WaitCode::Job, &format!("job {} of {}", job.name, job.consumer), &job.name)
    }));
    if rotation.deferred_until_ms > 0 {
        let until_ms = rotation.deferred_until_ms;
        waits.push(v1::RotationWait { until_ms, ..new_wait(WaitCode::Window, "its window or a freeze") });
    }
    if !rotation.first_use_advice.is_empty() {
        waits.push(detailed_wait(WaitCode::FirstUse, FIRST_USE_TEXT, &rotation.first_use_advice));
    }
    if !needs_person {
        waits.extend(key_ring_waits(rotation, facts));
    }
    let is_in_overlap = rotation.stage == RotationStage::Drain.as_str() || facts.stopped_in_overlap.is_some();
    if facts.awaits_old_users || (is_in_overlap && !rotation.used_by.is_empty()) {
        waits.push(old_login_wait(rotation));
    }
    if let Some(problem) = facts.archive_problem {
        waits.push(detailed_wait(
            WaitCode::ContinuousBackup,
            &format!("the continuous backup: {problem}"),
            problem,
        ));
    }
    if waits.is_empty() {
        waits.extend(step_wait(rotation, facts));
    }
    if let Some((code, text)) = overlap
        && waits.iter().all(|wait| wait.code != code.as_str())
    {
        waits.push(overlap_wait(code, text, facts));
    }
    waits
}

fn overlap_wait(code: WaitCode, text: &str, facts: &StateFacts<'_>) -> v1::RotationWait {
    let (instances, names) = (facts.lost_instances.clone(), facts.with_unnamed_replicas.clone());
    let mut parts = vec![text.to_owned()];
    if !instances.is_empty() {
        parts.push(format!("(disconnected, and may still use the old login: {})", instances.join(", ")));
    }
    if !facts.late_consumers.is_empty() {
        let consumers = facts.late_consumers.join(", ");
        parts.push(format!("(joined during the overlap, and may still use the old login: {consumers})"));
    }
    if let Some(until) = facts.removal_grace_until {
        parts.push(format!("(a removed consumer may be declared again until {until})"));
    }
    if !names.is_empty() {
        let consumers = names.join(", ");
        parts.push(format!(
            "(not all replicas of {consumers} send an instance name: give each replica a name, and `exec` the flag `--consumer`)"
        ));
    }
    v1::RotationWait { names, instances, ..new_wait(code, &parts.join(" ")) }
}

fn overlap_reason(state: &State, rotation: &Rotation) -> (WaitCode, &'static str) {
    if rotation.ring.is_some() {
        (WaitCode::FullOverlap, "the end of the overlap")
    } else if rotation.drain_until.is_none() {
        (WaitCode::OverlapUntilUnused, "the old version to be unused")
    } else if rotation.is_past_deadline() {
        (WaitCode::OverlapPastDeadline, "a check that finds the old login idle")
    } else if rotation.readers.store_repairs > 0 {
        (WaitCode::OverlapAfterRepair, "the readers of a repaired store")
    } else if rotation.is_reverted() {
        (WaitCode::OverlapAfterAbort, "the switch back to the previous version")
    } else if state.gives_store_readers_full_overlap(rotation) {
        (
            WaitCode::OverlapForStoreReaders,
            "the readers of a store (set the schedule's `overlapMin` to the time they need)",
        )
    } else if state.required_consumers_of(rotation).next().is_none()
        || state.is_timed_overlap(rotation)
        || state.keeps_exposed_value_for_lost_instance(rotation)
    {
        (WaitCode::FullOverlap, "the end of the overlap")
    } else if state.awaits_first_use(rotation) && rotation.used_by.is_empty() {
        (WaitCode::FirstUse, FIRST_USE_TEXT)
    } else {
        (WaitCode::MinimumOverlap, "the minimum overlap")
    }
}

fn consumer_waits(rotation: &v1::Rotation, facts: &StateFacts<'_>) -> Vec<v1::RotationWait> {
    let consumers = facts.stopped_in_overlap.as_ref().unwrap_or(&rotation.waiting_for);
    let never_connected: BTreeSet<&String> =
        rotation.never_connected.iter().chain(&facts.never_connected).collect();
    let mut instances_by_consumer: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (consumer, instance) in rotation.waiting_for_instances.iter().filter_map(|name| name.split_once('/'))
    {
        instances_by_consumer.entry(consumer).or_default().push(instance);
    }
    let to_wait = |consumer: &String| {
        let instances = instances_by_consumer.remove(consumer.as_str()).unwrap_or_default();
        let wait = if never_connected.contains(consumer) {
            new_wait(WaitCode::NeverConnected, &format!("{consumer} (never connected)"))
        } else if instances.is_empty() {
            new_wait(WaitCode::Consumer, consumer)
        } else {
            new_wait(WaitCode::Consumer, &format!("{consumer} ({})", instances.join(", ")))
        };
        v1::RotationWait {
            names: vec![consumer.clone()],
            instances: instances.iter().map(|instance| format!("{consumer}/{instance}")).collect(),
            ..wait
        }
    };
    consumers.iter().map(to_wait).collect()
}

fn key_ring_waits(rotation: &v1::Rotation, facts: &StateFacts<'_>) -> Vec<v1::RotationWait> {
    let mut waits = Vec::new();
    if !rotation.waiting_for_certificates.is_empty() {
        let names = rotation.waiting_for_certificates.clone();
        let text = format!("certificate {}", names.join(", certificate "));
        waits.push(v1::RotationWait { names, ..new_wait(WaitCode::Certificates, &text) });
    }
    if rotation.awaits_reencryption {
        let names = rotation.waiting_for_reencryption.clone();
        let text = if names.is_empty() {
            "an admin to report re-encryption".to_owned()
        } else {
            format!("re-encryption by {}", names.join(", "))
        };
        waits.push(v1::RotationWait { names, ..new_wait(WaitCode::Reencryption, &text) });
    }
    if rotation.wait_until_ms > 0 {
        let wait = if !facts.lost_instances.is_empty() {
            let lost = facts.lost_instances.join(", ");
            let text = format!("the time for disconnected {lost} (see `revolve consumer forget`) to run out");
            let is_draining = rotation.stage == RotationStage::Drain.as_str();
            new_wait(if is_draining { WaitCode::TokenExpiry } else { WaitCode::CacheExpiry }, &text)
        } else if rotation.stage == RotationStage::Drain.as_str() {
            new_wait(WaitCode::TokenExpiry, "old tokens to expire")
        } else if rotation.stage == RotationStage::Distribute.as_str() && rotation.cause == "revoked" {
            // A replacement does not wait for caches, and waits for verifiers only until this time.
            new_wait(WaitCode::CacheExpiry, "the verifiers' time to run out")
        } else {
            new_wait(WaitCode::CacheExpiry, "cached keys to expire")
        };
        waits.push(v1::RotationWait { until_ms: rotation.wait_until_ms, ..wait });
    }
    waits
}

fn old_login_wait(rotation: &v1::Rotation) -> v1::RotationWait {
    let is_new_login_seen = rotation.evidence.iter().find_map(|test| TestResult::from(test).is_seen_in_use());
    let switched =
        if is_new_login_seen == Some(true) { "; an application has switched to the new one" } else { "" };
    let users = &rotation.used_by;
    detailed_wait(WaitCode::OldLoginInUse, &format!("users of the old login ({users}){switched}"), users)
}

/// The wait for the rotation's own step, if that has to be repeated.
fn step_wait(rotation: &v1::Rotation, facts: &StateFacts<'_>) -> Option<v1::RotationWait> {
    let repeats_ending = rotation.attempt_node.is_empty()
        && rotation.history.last().is_some_and(|entry| has_code(entry, NoteCode::EndingRepeated));
    if repeats_ending || facts.awaits_cancelled_attempt {
        let wait = new_wait(WaitCode::EarlierAttempt, "the timeout of an earlier attempt");
        return Some(v1::RotationWait { until_ms: rotation.not_before_ms, ..wait });
    }
    // A follow-up rotation, which repeats inconclusive tests, has no new version.
    if rotation.stage == RotationStage::ProveRefused.as_str() && rotation.to_version == 0 {
        let text = "a conclusive test that an old, revoked value is refused";
        return Some(new_wait(WaitCode::ConclusiveTest, text));
    }
    let failure = &rotation.failure;
    (!failure.is_empty() && rotation.ended_ms == 0)
        .then(|| detailed_wait(WaitCode::Retry, &format!("a retry after: {failure}"), failure))
}

fn new_wait(code: WaitCode, text: &str) -> v1::RotationWait {
    v1::RotationWait { code: code.as_str().to_owned(), text: text.to_owned(), ..v1::RotationWait::default() }
}

fn detailed_wait(code: WaitCode, text: &str, detail: &str) -> v1::RotationWait {
    v1::RotationWait { detail: detail.to_owned(), ..new_wait(code, text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(rotation: &v1::Rotation, facts: &StateFacts<'_>) -> Vec<String> {
        decide_waits(rotation, facts).into_iter().map(|wait| wait.text).collect()
    }

    #[test]
    fn a_hold_comes_before_consumers_and_consumers_before_the_overlap() {
        let overlap = Some((WaitCode::MinimumOverlap, "the minimum overlap"));
        let facts = StateFacts { overlap, ..Default::default() };
        let acknowledged = v1::Rotation { stage: "drain".into(), ..Default::default() };
        assert_eq!(texts(&acknowledged, &facts), ["the minimum overlap"]);
        let waiting = v1::Rotation {
            waiting_for: vec!["api".into(), "batch".into(), "web".into()],
            waiting_for_instances: vec!["api/a".into(), "api/b".into()],
            never_connected: vec!["batch".into()],
            ..acknowledged
        };
        assert_eq!(texts(&waiting, &facts), ["api (a, b)", "batch (never connected)", "web"]);
        let held = v1::Rotation { by_hand: "the hold to be lifted".into(), ..waiting };
        let waits = decide_waits(&held, &StateFacts { is_on_hold: true, ..facts });
        assert_eq!(waits, [new_wait(WaitCode::Hold, "the hold to be lifted")]);
    }

    #[test]
    fn a_stopped_rotation_still_says_who_has_never_connected() {
        let (stopped_in_overlap, never_connected) =
            (Some(vec!["api".into(), "batch".into()]), vec!["batch".into()]);
        let facts = StateFacts { stopped_in_overlap, never_connected, ..Default::default() };
        assert_eq!(texts(&v1::Rotation::default(), &facts), ["api", "batch (never connected)"]);
    }

    #[test]
    fn only_an_open_rotation_waits_for_a_retry() {
        let open = v1::Rotation { failure: "connection refused".into(), ..Default::default() };
        assert_eq!(texts(&open, &StateFacts::default()), ["a retry after: connection refused"]);
        assert!(texts(&v1::Rotation { ended_ms: 1, ..open }, &StateFacts::default()).is_empty());
    }

    #[test]
    fn a_wait_for_the_continuous_backup_is_not_a_retry() {
        let rotation =
            v1::Rotation { failure: "waiting for the continuous backup: full".into(), ..Default::default() };
        let facts = StateFacts { archive_problem: Some("full"), ..Default::default() };
        assert_eq!(texts(&rotation, &facts), ["the continuous backup: full"]);
    }

    #[test]
    fn a_replacement_that_waits_for_an_earlier_attempt_says_so() {
        let history = vec![v1::Passage { code: "EndingRepeated".into(), ..Default::default() }];
        let rotation = v1::Rotation { stage: "retire".into(), history, ..Default::default() };
        assert_eq!(texts(&rotation, &StateFacts::default()), ["the timeout of an earlier attempt"]);
    }

    #[test]
    fn a_full_overlap_names_the_late_consumer_that_causes_it() {
        let overlap = Some((WaitCode::FullOverlap, "the end of the overlap"));
        let facts = StateFacts { overlap, late_consumers: vec!["reports".into()], ..Default::default() };
        let rotation = v1::Rotation { stage: "drain".into(), ..Default::default() };
        let expected =
            "the end of the overlap (joined during the overlap, and may still use the old login: reports)";
        assert_eq!(texts(&rotation, &facts), [expected]);
    }

    #[test]
    fn a_key_ring_names_the_disconnected_instance_that_it_waits_for() {
        let facts = StateFacts { lost_instances: vec!["api/b".into()], ..Default::default() };
        for stage in ["distribute", "drain"] {
            let rotation = v1::Rotation { stage: stage.into(), wait_until_ms: 1, ..Default::default() };
            assert!(texts(&rotation, &facts)[0].contains("disconnected api/b"), "{stage}");
        }
    }

    #[test]
    fn a_rotation_that_only_tests_an_old_value_says_so() {
        let rotation = v1::Rotation { stage: "prove-refused".into(), ..Default::default() };
        let expected = "a conclusive test that an old, revoked value is refused";
        assert_eq!(texts(&rotation, &StateFacts::default()), [expected]);
    }
}
