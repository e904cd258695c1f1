//! Keys that expire at their target: early runs, and the finding when there can be none.

use std::collections::BTreeMap;

use super::{findings::findings_of, machine::*, windows::freeze_between};
use crate::{
    command::{
        AbortRotation, AdoptedSecret, LoginCheckResult, PauseSchedule, PutCredential, PutSchedule,
        RaiseLevel, RecordAccessExpiry, RecordLoginChecks, RemoveSchedule, ResumeSchedule,
    },
    finding::{Kind, Severity},
    level::Level,
    name::RotationId,
    process::{
        attempt::{FailureClass, Job, Liveness, Step, StepOutcome},
        rotation::RotationStage,
    },
    resource::{
        credential::{KeyTimes, ManagedSystem, VersionState},
        schedule::{MisfirePolicy, RotationPolicy},
    },
    time::{Span, Time},
    timing::Timing,
};

/// The hour of the regular run.
const REGULAR: u64 = 40 * 24;

fn hour(hours: u64) -> Time {
    START.plus(Span::hours(hours))
}

/// An adopted key, with an overlap of 24 hours.
fn expiring_at(expires: Time) -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::FOURTH });
    let adopted = AdoptedSecret {
        times: KeyTimes { expires: Some(expires), ..KeyTimes::default() },
        ..adopt(&overlapping())
    };
    machine.ok(PutCredential { adopt: Some(adopted), ..credential("orders-db", overlapping()) });
    machine.ok(PutSchedule {
        timing: Timing::Every { period: Span::hours(REGULAR), phase: Span(0) },
        policy: RotationPolicy::default(),
        misfire: MisfirePolicy::Skip,
        ..schedule("nightly", "orders-db")
    });
    machine
}

fn next_run(machine: &Machine) -> Time {
    machine.state.next_start(machine.state.schedule_of(&name("orders-db")).unwrap(), machine.now).unwrap().0
}

fn publish(machine: &mut Machine, id: RotationId, expires: Option<Time>) {
    let job = Job::Rotation(id);
    machine.attempt(
        job,
        Step::Prepare,
        StepOutcome::Reserved { principal: "orders".into(), foreign_keys: Vec::new() },
    );
    machine.attempt(
        job,
        Step::Install,
        StepOutcome::Issued {
            principal: "key-2".into(),
            sealed: sealed(2),
            expires,
            deleted_keys: Vec::new(),
        },
    );
    machine.perform(id, &[Step::Verify, Step::Publish]);
}

fn report(machine: &mut Machine, times: KeyTimes) {
    let result = LoginCheckResult {
        credential: name("orders-db"),
        version: 1,
        found: Liveness::Live,
        note: String::new(),
        rights: None,
        times,
    };
    machine.ok(RecordLoginChecks { login_checks: vec![result], stores: vec![] });
}

pub(super) fn finding_texts(machine: &Machine, kinds: &[Kind]) -> String {
    let findings = machine.state.findings_of_kinds(
        kinds.iter().copied(),
        &Default::default(),
        machine.now,
        &BTreeMap::new(),
    );
    findings.into_iter().map(|finding| finding.text).collect()
}

fn warning(machine: &Machine) -> String {
    finding_texts(machine, &[Kind::KeyExpiring])
}

#[test]
fn a_key_rotates_an_overlap_before_it_expires_even_if_the_run_was_missed() {
    let mut machine = expiring_at(hour(168));
    assert_eq!((next_run(&machine), warning(&machine).as_str()), (hour(143), ""));
    machine.wait_until(hour(145));
    let id = machine.credential().rotation.unwrap();
    assert_eq!((next_run(&machine), warning(&machine).as_str()), (hour(REGULAR), ""));
    publish(&mut machine, id, Some(hour(300)));
    assert_eq!((machine.version(2).times.expires, next_run(&machine)), (Some(hour(300)), hour(275)));
}

#[test]
fn replacing_the_key_cancels_its_early_run() {
    for expires in [None, Some(hour(REGULAR + 25))] {
        let mut machine = expiring_at(hour(168));
        let id = machine.trigger();
        publish(&mut machine, id, expires);
        assert_eq!(next_run(&machine), hour(REGULAR));
    }
}

#[test]
fn a_short_lived_key_and_an_aborted_run_wait_for_half_of_the_remaining_time() {
    let mut machine = expiring_at(hour(8));
    let mut runs = Vec::new();
    while next_run(&machine) < hour(REGULAR) {
        machine.wait_until(next_run(&machine));
        runs.push(machine.now);
        machine.ok(AbortRotation { id: machine.credential().rotation.unwrap(), reason: "not now".into() });
        assert!(runs.len() < 15, "{runs:?}");
    }
    assert_eq!(runs[..3], [hour(4), hour(6), hour(7)]);
    assert!(warning(&machine).ends_with("does not run before then."));
}

#[test]
fn a_finding_warns_two_weeks_ahead_when_the_key_cannot_rotate_in_time() {
    let mut machine = expiring_at(hour(500));
    let pause = |until| PauseSchedule { name: name("nightly"), reason: "a sale".into(), until };
    machine.ok(pause(None));
    assert_eq!(warning(&machine), "");
    machine.wait_until(hour(500 - 14 * 24));
    assert!(warning(&machine).ends_with("is paused."));
    machine.ok(pause(Some(hour(480))));
    assert_eq!(warning(&machine), "");
    machine.ok(ResumeSchedule { name: name("nightly") });
    machine.ok(freeze_between(hour(470), hour(510)));
    assert!(warning(&machine).ends_with("because of freeze `sale`."));
    machine.wait_until(hour(490));
    assert_eq!((machine.credential().rotation, next_run(&machine)), (None, hour(510)));
    machine.ok(RemoveSchedule { name: name("nightly") });
    assert!(warning(&machine).contains("no schedule rotates it."));
}

#[test]
fn the_daily_check_updates_the_times_and_ignores_its_own_logins() {
    let mut machine = expiring_at(hour(5_000));
    machine.wait_until(hour(24));
    let times = KeyTimes { expires: Some(hour(168)), last_used: Some(hour(3)), renew_at: None };
    report(&mut machine, times);
    machine.wait_until(hour(48));
    report(&mut machine, KeyTimes { last_used: Some(hour(24)), ..KeyTimes::default() });
    assert_eq!((machine.version(1).times, next_run(&machine)), (times, hour(143)));
}

#[test]
fn a_restore_cancels_the_early_run_of_a_key_that_was_replaced_after_the_backup() {
    let mut machine = expiring_at(hour(168));
    machine.state.drain_ledger();
    let mut backup = machine.state.clone();
    let id = machine.trigger();
    publish(&mut machine, id, Some(hour(300)));
    let entries = machine.state.drain_ledger().into_iter().map(Ok::<_, crate::ledger::LedgerChainError>);
    let params = crate::restore::RestoreParams { backup_at: START, ..super::restore_params(machine.now) };
    backup.restore(entries, &params).unwrap();
    assert_eq!(backup.versions().get(&(name("orders-db"), 2)).unwrap().times.expires, Some(hour(300)));
    assert_eq!(backup.schedule_of(&name("orders-db")).unwrap().early_run, None);
}

#[test]
fn a_certificate_is_renewed_after_two_thirds_of_its_lifetime_or_when_its_issuer_suggests() {
    let mut machine = expiring_at(hour(1));
    let mut target = super::machine::target("db");
    let profile = target.profile();
    target.profile.insert(profile).is_certificate = true;
    machine.ok(target);
    report(&mut machine, KeyTimes { expires: Some(hour(900)), ..KeyTimes::default() });
    assert_eq!(next_run(&machine), hour(600));
    for renew_at in [Some(hour(30)), None] {
        report(&mut machine, KeyTimes { renew_at, ..KeyTimes::default() });
        assert_eq!(next_run(&machine), hour(30));
    }
}

#[test]
fn the_expiry_of_the_own_access_is_announced_30_days_ahead() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::FIFTH });
    let record = |expires| RecordAccessExpiry { system: ManagedSystem::Target(name("db")), expires };
    machine.ok(record(Some(hour(31 * 24))));
    assert_eq!(warning(&machine), "");
    machine.wait_until(hour(24));
    assert!(warning(&machine).starts_with("Revolve's own access to `target/db` expires in "));
    machine.ok(record(None));
    assert_eq!(warning(&machine), "");
}

/// The version that is due for renewal at hour 143, with a required consumer that never acknowledges.
fn expiring_with_a_dead_consumer() -> Machine {
    let mut machine = expiring_at(hour(168));
    machine.ok(RaiseLevel { to: Level::FIFTH });
    machine.ok(consumer("edge", true));
    machine
}

#[test]
fn fifty_renewals_go_on_although_a_consumer_is_dead() {
    let mut machine = expiring_with_a_dead_consumer();
    for number in 1..=50 {
        let expires = machine.version(number).times.expires.unwrap();
        while machine.rotation_of_current().is_none() {
            machine.wait_until(next_run(&machine));
        }
        assert!(machine.now < expires, "version {number} has expired");
        let id = machine.rotation_of_current().unwrap();
        if machine.stage(id) == RotationStage::Retire {
            machine.perform(id, &[Step::Retire, Step::Sever, Step::ProveRefused]);
        }
        let next_expiry = machine.now.plus(Span::hours(168));
        publish(&mut machine, id, Some(next_expiry));
        let credential = name("orders-db");
        let live = machine.state.versions_of(&credential).filter(|version| version.state.is_live());
        assert_eq!(Vec::from_iter(live.map(|version| version.number)), [number, number + 1]);
    }
}

#[test]
fn a_renewal_keeps_an_older_value_that_a_consumer_may_still_use() {
    let mut machine = expiring_with_a_dead_consumer();
    let first = machine.trigger();
    publish(&mut machine, first, Some(hour(100)));
    while machine.rotation_of_current().is_none() {
        machine.wait_until(next_run(&machine));
    }
    assert!((hour(99)..hour(100)).contains(&machine.now), "a third key is the last resort");
    let second = machine.rotation_of_current().unwrap();
    publish(&mut machine, second, Some(hour(900)));
    assert_eq!(
        (machine.stage(second), machine.rotation(second).retiring),
        (RotationStage::Drain, vec![1, 2])
    );
    assert!(machine.version_state(1).is_live());
}

#[test]
fn a_quarantined_rotation_resumes_for_a_renewal_and_then_does_not_give_up() {
    let mut machine = expiring_with_a_dead_consumer();
    let id = machine.trigger();
    let fail = |machine: &mut Machine| {
        machine.attempt(Job::Rotation(id), Step::Prepare, failed(FailureClass::RejectedByTarget, Span(0)));
    };
    let severities = |machine: &Machine| {
        Vec::from_iter(findings_of(machine, Kind::KeyExpiring).iter().map(|finding| finding.severity))
    };
    fail(&mut machine);
    assert_eq!(
        (machine.stage(id), severities(&machine)),
        (RotationStage::Quarantined, vec![Severity::Warning])
    );
    machine.wait_until(hour(143));
    (0..20).for_each(|_| fail(&mut machine));
    assert_eq!((machine.stage(id), severities(&machine)), (RotationStage::Prepare, vec![Severity::Critical]));
    publish(&mut machine, id, Some(hour(900)));
    assert_eq!(severities(&machine), []);
}

#[test]
fn a_renewal_that_stops_far_beyond_the_expiry_resumes_within_an_hour() {
    for (level, is_certificate, resumes_at) in [
        (Level::FIFTH, false, REGULAR),
        (Level::FIFTH, true, 650),
        (Level::SIXTH, false, 501),
        (Level::SIXTH, true, 501),
    ] {
        let mut machine = expiring_at(hour(200));
        let mut target = super::machine::target("db");
        let profile = target.profile();
        target.profile.insert(profile).is_certificate = is_certificate;
        machine.ok(target);
        machine.ok(RaiseLevel { to: level });
        machine.wait_until(hour(500));
        let id = machine.credential().rotation.unwrap();
        machine.attempt(Job::Rotation(id), Step::Prepare, failed(FailureClass::Permanent, Span(0)));
        assert_eq!(
            (machine.stage(id), next_run(&machine)),
            (RotationStage::Quarantined, hour(resumes_at)),
            "{level:?} {is_certificate}"
        );
        machine.wait_until(hour(resumes_at));
        assert_eq!(machine.stage(id), RotationStage::Prepare, "{level:?} {is_certificate}");
    }
}

impl Machine {
    fn rotation_of_current(&self) -> Option<RotationId> {
        let credential = self.credential();
        credential.rotation.filter(|id| self.rotation(*id).from == credential.current)
    }
}

#[test]
fn a_renewal_leaves_a_failing_retirement_to_a_follow_up() {
    for failing in [Step::Sever, Step::ProveRefused] {
        let mut machine = expiring_at(hour(160));
        machine.ok(RaiseLevel { to: Level::FIFTH });
        let first = machine.trigger();
        publish(&mut machine, first, Some(hour(100)));
        machine.wait_until(hour(25));
        let steps = [Step::Retire, Step::Sever];
        machine.perform(first, &steps[..if failing == Step::Sever { 1 } else { 2 }]);
        machine.attempt(Job::Rotation(first), failing, failed(FailureClass::Unreachable, Span::days(30)));
        while machine.rotation_of_current().is_none() {
            machine.wait_until(next_run(&machine));
        }
        assert!(machine.now < hour(100));
        let follow_up = machine.credential().owed.unwrap();
        machine.wait(Span::minutes(1));
        machine.perform(follow_up, &[Step::Retire, Step::Sever, Step::ProveRefused]);
        assert_eq!(machine.version_state(1), VersionState::Destroyed);
    }
}

#[test]
fn a_rotation_is_late_once_it_has_taken_as_long_as_the_key_has_left() {
    let mut machine = expiring_at(hour(160));
    machine.trigger();
    machine.wait_until(hour(79));
    assert_eq!(findings_of(&machine, Kind::KeyExpiring), []);
    machine.wait_until(hour(81));
    assert_eq!(findings_of(&machine, Kind::KeyExpiring).len(), 1);
}

#[test]
fn a_key_expires_by_the_real_time_although_a_fast_clock_has_moved_the_state() {
    let mut machine = expiring_at(hour(100));
    machine.ok(RemoveSchedule { name: name("nightly") });
    machine.wait_until(hour(200));
    machine.ok(RaiseLevel { to: Level::FIFTH });
    assert!(warning(&machine).contains("expired"));
    machine.now = hour(1);
    assert!(warning(&machine).contains("expires"), "{}", warning(&machine));
}
