//! Rollouts onto a login that does not work.

use super::*;
use crate::{
    apply::tests::machine::{alternating, failed, unknown},
    command::{LoginCheckResult, PutStore, RecordLoginChecks, StartJob},
    process::attempt::{FailureClass, KeepReason, Liveness, StepFailure},
    resource::credential::SecretPlacement,
};

impl Rollout {
    fn record_test(&mut self, found: Liveness) {
        let result = LoginCheckResult {
            credential: name("orders-db"),
            version: 2,
            found,
            note: "no such key".into(),
            rights: None,
            times: Default::default(),
        };
        self.machine.ok(RecordLoginChecks { login_checks: vec![result], stores: Vec::new() });
    }
}

#[test]
fn no_instance_restarts_onto_a_login_that_has_not_passed_its_last_test() {
    let remedies: [fn(&mut Rollout); 2] = [
        |it| it.record_test(Liveness::Live),
        |it| {
            it.machine
                .ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
        },
    ];
    for found in [Liveness::Refused, Liveness::Absent, Liveness::Unknown] {
        for remedy in remedies {
            let mut rollout = Rollout::rotating(2, &["a", "b"]);
            rollout.report("a", Serving, 2, false);
            rollout.record_test(found);
            assert!(!rollout.may_restart("b"), "{found:?}");
            assert!(rollout.halted()[0].contains("no such key"));
            remedy(&mut rollout);
            assert!(rollout.may_restart("b"));
        }
        let mut released = Rollout::start(2, &["a", "b"]);
        released.record_test(found);
        assert!(!released.may_switch("a") && !released.may_switch("b"));
        assert!(released.halted()[0].contains("no such key"));
        released.record_test(Liveness::Live);
        assert!(released.may_switch("a"));
    }
}

impl Rollout {
    /// Whether a request for a turn would make the node test the new login, if it arrived `after` this span.
    fn is_tested_for(&self, instance: &str, after: Span) -> bool {
        let request = ReportInstanceState {
            consumer: name("edge"),
            instance: instance.into(),
            report: StateReport {
                sequence: self.status(instance).sequence,
                state: Serving,
                wants_restart: true,
            },
            versions: [(name("orders-db"), 1)].into(),
            problem: String::new(),
            listens: false,
        };
        let state = &self.machine.state;
        !request.logins_to_test(state, state.now().plus(after)).is_empty()
    }

    /// Connects a new process, and returns the version that it starts with.
    fn start_version(&mut self, instance: &str, program: u32) -> u32 {
        let reader =
            ReportInstance { consumer: name("edge"), instance: instance.into(), credentials: Vec::new() };
        self.machine.ok(ConnectInstance { reader, connection: STREAM, program, replays_feed: true });
        let old = self
            .machine
            .state
            .old_version_to_start_with((&name("edge"), instance), &self.machine.credential());
        old.map_or(2, |version| version.number)
    }
}

#[test]
fn the_new_login_is_tested_before_each_turn() {
    let mut rollout = Rollout::rotating(3, &["a", "b", "c"]);
    assert!(rollout.is_tested_for("a", Span(0)) && rollout.may_restart("a"));
    assert!(!rollout.may_restart("b"));
    assert!(!rollout.is_tested_for("b", Span(0)), "a repeated request for a turn that is taken");
    rollout.report("a", Serving, 2, false);
    assert!(rollout.is_tested_for("b", Span(0)));
}

#[test]
fn the_new_login_is_tested_if_a_concurrent_report_could_free_the_turn() {
    // After the publication, each instance has to report again, so neither sees the other as serving.
    let mut rollout = Rollout::serving(Machine::alternating(), 2, &["a", "b"]);
    rollout.publish(&[]);
    let is_tested = rollout.is_tested_for("b", Span(0));
    assert!(!rollout.may_restart("a") && rollout.may_restart("b"));
    assert!(is_tested);
}

#[test]
fn a_check_of_the_sessions_knows_that_the_new_login_may_be_tested() {
    let may_test = |it: &Rollout| it.machine.state.may_test_new_login(&it.machine.rotation(it.id));
    let mut rollout = Rollout::rotating(2, &["a", "b"]);
    assert!(rollout.is_tested_for("a", Span(0)) && may_test(&rollout));
    rollout.record_test(Liveness::Unknown);
    assert!(!rollout.may_restart("a") && may_test(&rollout), "the leader repeats the test");
}

#[test]
fn the_leader_repeats_a_failed_test_and_its_result_counts_at_every_node() {
    let refusal_pause = caps::REFUSED_LOGIN_CHECK_INTERVAL;
    for (found, early, due) in
        [(Liveness::Unknown, Span(0), Span::minutes(1)), (Liveness::Refused, Span::minutes(5), refusal_pause)]
    {
        let mut rollout = Rollout::rotating(2, &["a", "b"]);
        rollout.record_test(found);
        assert!(!rollout.may_restart("a") && !rollout.is_tested_for("a", due));
        let state = &rollout.machine.state;
        for (after, is_due) in [(early, false), (due, true)] {
            let now = state.now().plus(after);
            assert_eq!(state.has_new_login_to_retest(now), is_due, "{found:?}");
            assert_eq!(state.versions_due_for_login_check(None, now).any(|it| it.number == 2), is_due);
        }
        rollout.record_test(Liveness::Live);
        assert!(!rollout.is_tested_for("a", Span(0)) && rollout.is_tested_for("a", Span::minutes(1)));
    }
}

#[test]
fn an_instance_that_starts_during_a_halt_gets_the_version_that_works() {
    // The instance that starts, and its version while `b` still runs and after `b` has crashed.
    let cases =
        [("a", WEB, [2, 1]), ("replacement", WEB, [2, 1]), ("b", WEB, [1, 1]), ("job", WORKER, [1, 1])];
    for (instance, program, versions) in cases {
        for (has_crashed, version) in [false, true].into_iter().zip(versions) {
            let mut rollout = Rollout::rotating(2, &["a", "b"]);
            rollout.fail("a");
            rollout.report("a", Crashed, 2, false);
            if has_crashed {
                rollout.report("b", Crashed, 1, false);
            }
            assert_eq!(rollout.start_version(instance, program), version, "{instance} {has_crashed}");
        }
    }
}

#[test]
fn the_old_version_is_handed_out_only_while_it_works_and_the_new_one_does_not() {
    let mut rollout = Rollout::rotating(2, &["a", "b"]);
    assert_eq!(rollout.start_version("c", WEB), 2);
    rollout.record_test(Liveness::Refused);
    assert_eq!(rollout.start_version("c", WEB), 1);
    rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    assert_eq!(rollout.start_version("c", WEB), 2);
}

#[test]
fn a_library_starts_with_the_old_version_during_a_halt_unless_that_is_exposed() {
    // The failed instance, another known one, and one that has yet to connect.
    for instance in ["a", "b", "new"] {
        let start_version = |it: &Rollout| {
            let old = it
                .machine
                .state
                .old_version_to_start_with((&name("edge"), instance), &it.machine.credential());
            old.map_or(2, |version| version.number)
        };
        let mut rollout = Rollout::start(2, &["a", "b"]);
        assert_eq!(start_version(&rollout), 2, "{instance}");
        rollout.fail("a");
        assert_eq!(start_version(&rollout), 1, "{instance}");
        rollout.machine.state.waive_reader_guard(rollout.id);
        assert_eq!(start_version(&rollout), 2, "{instance}");
    }
}

#[test]
fn a_job_can_start_with_the_old_version_for_as_long_as_the_halt_lasts() {
    for (waited, stage) in [(Span(0), RotationStage::Drain), (Span::hours(2), RotationStage::Quarantined)] {
        let mut rollout = Rollout::rotating(2, &["a", "b"]);
        rollout.fail("a");
        rollout.machine.wait(waited);
        assert_eq!(rollout.machine.stage(rollout.id), stage);
        rollout.machine.ok(StartJob {
            credential: name("orders-db"),
            name: name("import"),
            consumer: name("edge"),
            version: Some(1),
            ttl: Span(0),
        });
    }
}

#[test]
fn a_halt_names_the_stores_that_hold_the_new_version() {
    let mut machine = Machine::alternating();
    machine.ok(PutStore { name: name("files"), kind: "file".into(), params: [].into(), access: None });
    let placement = SecretPlacement { store: name("files"), path: "orders".into(), keys: Default::default() };
    machine.ok(PutCredential { stores: vec![placement], ..credential("orders-db", alternating()) });
    let mut rollout = Rollout::serving(machine, 2, &["a", "b"]);
    rollout.publish(&["a", "b"]);
    rollout.fail("a");
    let text = rollout.halted().remove(0);
    assert!(
        text.contains("Readers of store `files` get the new version. If it is at fault, abort"),
        "{text}"
    );

    rollout.machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Hold));
    rollout.machine.refused(Code::PastAbort, AbortRotation { id: rollout.id, reason: "test".into() });
    let text = rollout.halted().concat();
    assert!(text.contains("Readers of store `files`") && !text.contains("abort"), "{text}");
}

fn kept(reason: KeepReason) -> StepOutcome {
    let failure = StepFailure::new(FailureClass::RejectedByTarget, "the old login is kept".into());
    StepOutcome::Failed { failure: StepFailure { kept: Some(reason), ..failure }, retry_after: Span(0) }
}

impl Rollout {
    /// Both instances have switched, and the attempts to retire the old version have had these outcomes.
    fn retiring(outcomes: &[&StepOutcome]) -> Self {
        let mut rollout = Self::rotating(2, &["a", "b"]);
        for instance in ["a", "b"] {
            rollout.report(instance, Serving, 2, false);
            let (basis, ranges) = (AckBasis::CheckPassed, vec![(1, rollout.revision())]);
            let ack = ConsumerAck { basis, consumer: name("edge"), receipt: Receipt::Enforced, ranges };
            rollout
                .machine
                .ok_by("edge", AcknowledgeEvents { acks: vec![ack], instances: vec![instance.into()] });
        }
        rollout.machine.perform(rollout.id, &[Step::Watch]);
        for outcome in outcomes {
            rollout.attempt_retirement((*outcome).clone());
        }
        rollout
    }

    fn attempt_retirement(&mut self, outcome: StepOutcome) {
        self.machine.wait_for_retry(self.id);
        self.machine.attempt(Job::Rotation(self.id), Step::Retire, outcome);
    }
}

#[test]
fn the_old_version_stays_available_until_its_retirement_may_have_had_an_effect() {
    let outcomes = [
        kept(KeepReason::NewValueRefused),
        kept(KeepReason::OtherRights),
        kept(KeepReason::Unconfirmed),
        failed(FailureClass::Retryable, Span(0)),
        unknown(),
    ];
    for (first, second) in (0..5).flat_map(|first| (0..5).map(move |second| (first, second))) {
        let mut rollout = Rollout::retiring(&[&outcomes[first], &outcomes[second]]);
        if (first, second) == (0, 0) {
            assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Rollback, "after two refusals");
            continue;
        }
        let (is_intact, was_faulty) = (first < 3 && second < 3, first < 2 || second < 2);
        let expected = if is_intact && was_faulty { 1 } else { 2 };
        assert_eq!(rollout.start_version("c", WEB), expected, "{first} {second}");
        if is_intact {
            rollout.roll_back();
            assert_eq!(rollout.machine.credential().current, Some(1));
            assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Drain);
            assert!(rollout.machine.version_state(2).is_live(), "the instances switch back first");
        } else {
            rollout.machine.refused(Code::PastAbort, AbortRotation { id: rollout.id, reason: "test".into() });
        }
    }
}

#[test]
fn a_kept_version_is_not_restored_during_an_attempt_or_once_it_is_revoked() {
    let changes: [fn(&mut Rollout); 2] = [
        |it| {
            it.machine.begin(Job::Rotation(it.id), Step::Retire);
        },
        |it| {
            let old = RevocationSubject::Version(name("orders-db"), 1);
            it.machine.ok(revoke(old, ReasonCode::KeyCompromise));
        },
    ];
    for (change, version) in changes.into_iter().zip([1, 2]) {
        let mut rollout = Rollout::retiring(&[&kept(KeepReason::NewValueRefused)]);
        change(&mut rollout);
        assert_eq!(rollout.start_version("c", WEB), version);
        rollout.machine.refused(Code::PastAbort, AbortRotation { id: rollout.id, reason: "test".into() });
    }
}

#[test]
fn no_instance_starts_with_a_kept_version_while_an_attempt_may_end_it() {
    let must_wait = |it: &Rollout| it.machine.state.must_delay_start(&it.machine.credential());
    let faulty = kept(KeepReason::OtherRights);
    for (outcome, version) in [(faulty.clone(), 1), (StepOutcome::Done { note: String::new() }, 2)] {
        let mut rollout = Rollout::retiring(&[]);
        let job = Job::Rotation(rollout.id);
        let fence = rollout.machine.begin(job, Step::Retire);
        assert!(!must_wait(&rollout), "the new version has not failed");
        rollout.machine.finish(job, fence, faulty.clone());
        assert!(!must_wait(&rollout));
        rollout.machine.wait_for_retry(rollout.id);
        let fence = rollout.machine.begin(job, Step::Retire);
        assert!(must_wait(&rollout));
        rollout.machine.finish(job, fence, outcome);
        assert!(!must_wait(&rollout));
        assert_eq!(rollout.start_version("c", WEB), version);
    }
}

#[test]
fn an_instance_that_started_with_a_kept_version_switches_before_that_ends() {
    let mut rollout = Rollout::retiring(&[&kept(KeepReason::NewValueRefused)]);
    assert_eq!(rollout.start_version("a", WEB), 1);
    assert!(!rollout.may_restart("a"));
    let by = rollout.machine.state.fallback_user_of(&rollout.machine.rotation(rollout.id)).unwrap();
    assert_eq!(by, "instance `a` of consumer `edge`");
    rollout.attempt_retirement(StepOutcome::InUse { by, retry_after: Span(0), new_use: None });
    assert_eq!(rollout.machine.stage(rollout.id), RotationStage::Drain);
    assert!(!rollout.machine.rotation(rollout.id).is_acknowledged);
    assert!(rollout.may_restart("a"));
}
