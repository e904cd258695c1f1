//! Rotations from feature level 2 on: working logins survive, and retired ones really end.

use super::machine::{
    Machine, alternating, begin, consumer, credential, failed, name, overlapping, revoke, schedule, single,
    still_live, target,
};
use crate::{
    command::{
        AcknowledgeEvents, ConsumerAck, LoginCheckResult, PutConsumer, PutCredential, PutSchedule, PutTarget,
        RaiseLevel, Receipt, RecordLoginChecks, ReleaseCredential, StoreCheckResult, TriggerSchedule,
    },
    feed::event::{ReasonCode, RevocationSubject},
    level::Level,
    name::{CredentialName, RotationId},
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Liveness, Step},
        rotation::{RotationOrder, RotationStage},
    },
    refusal::Code,
    resource::credential::{Strategy, VersionState},
    resource::schedule::ScheduleSettings,
    time::{Span, Time},
};

const TO_PUBLISH: [Step; 4] = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];
const TO_PROOF: [Step; 3] = [Step::Retire, Step::Sever, Step::ProveRefused];

fn machine(strategy: Strategy) -> Machine {
    let mut machine = Machine::with_credential(strategy);
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

#[test]
fn without_consumers_the_old_version_works_for_the_whole_overlap() {
    let mut machine = machine(alternating());
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    assert_eq!((machine.stage(id), machine.version_state(1)), (RotationStage::Drain, VersionState::Tainted));
    machine.wait(Span(Span::hours(1).0 - 1));
    assert_eq!(machine.stage(id), RotationStage::Drain);
    machine.wait(Span(1));
    machine.perform(id, &[Step::Watch]);
    assert_eq!(machine.run(id), TO_PROOF);
    assert_eq!(
        (machine.stage(id), machine.version_state(1)),
        (RotationStage::Settled, VersionState::Destroyed)
    );
}

#[test]
fn one_user_has_no_overlap_to_wait_for() {
    let mut machine = machine(single());
    let id = machine.trigger();
    machine.run(id);
    assert_eq!(
        (machine.stage(id), machine.version_state(1)),
        (RotationStage::Settled, VersionState::Destroyed)
    );
}

#[test]
fn the_next_rotation_takes_over_an_overlap_without_consumers() {
    let mut machine = machine(alternating());
    let first = machine.trigger();
    machine.perform(first, &TO_PUBLISH);
    let second = machine.trigger();
    assert_eq!(
        (machine.stage(first), machine.stage(second)),
        (RotationStage::Settled, RotationStage::Retire)
    );
    assert_eq!(
        (machine.version_state(1), machine.version_state(2)),
        (VersionState::Tainted, VersionState::Active)
    );
    machine.perform(second, &TO_PROOF);
    assert_eq!(
        (machine.version_state(1), machine.version_state(2)),
        (VersionState::Destroyed, VersionState::Active)
    );
    machine.perform(second, &TO_PUBLISH);
    assert_eq!(machine.version(3).principal, machine.version(1).principal);
    assert_eq!(
        (machine.stage(second), machine.version_state(2)),
        (RotationStage::Drain, VersionState::Tainted)
    );
    // A schedule that falls due does the same.
    machine.wait(Span::hours(1));
    machine.run(second);
    let third = machine.trigger();
    machine.perform(third, &TO_PUBLISH);
    machine.ok(PutSchedule {
        timing: crate::timing::Timing::Every { period: Span::minutes(30), phase: Span(0) },
        ..schedule("nightly", "orders-db")
    });
    machine.wait(Span::minutes(31));
    assert_eq!(
        (machine.stage(third), machine.credential().rotation),
        (RotationStage::Settled, Some(RotationId(4)))
    );
}

#[test]
fn an_unacknowledged_rotation_blocks_the_next_one() {
    let mut machine = machine(alternating());
    machine.ok(consumer("edge", true));
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    machine.refused(Code::RotationInFlight, TriggerSchedule { name: name("nightly") });
}

#[test]
fn overlap_min_applies_even_if_all_consumers_have_switched() {
    let mut machine = machine(overlapping());
    machine.ok(consumer("edge", true));
    machine.ok(PutSchedule {
        settings: ScheduleSettings { overlap_min: Span::minutes(10), ..Default::default() },
        ..schedule("nightly", "orders-db")
    });
    let too_long = PutSchedule {
        settings: ScheduleSettings { overlap_min: Span::hours(2), ..Default::default() },
        ..schedule("nightly", "orders-db")
    };
    machine.refused(Code::OutOfRange, too_long);
    for is_acknowledged in [true, false] {
        let id = machine.trigger();
        machine.perform(id, &TO_PUBLISH);
        machine.deliver("edge");
        let revision = machine.rotation(id).published_revision.unwrap();
        if is_acknowledged {
            machine.enforce("edge", revision);
        }
        machine.wait(Span::minutes(9));
        assert_eq!(machine.stage(id), RotationStage::Drain);
        machine.wait(Span::minutes(1));
        if is_acknowledged {
            machine.perform(id, &[Step::Watch]);
        }
        assert_eq!(
            machine.stage(id),
            if is_acknowledged { RotationStage::Retire } else { RotationStage::Drain }
        );
        if !is_acknowledged {
            machine.enforce("edge", revision);
        }
        machine.run(id);
        assert_eq!(machine.stage(id), RotationStage::Settled);
    }
}

#[test]
fn steps_after_install_are_retried_until_they_succeed() {
    let mut machine = machine(single());
    let id = machine.trigger();
    let job = Job::Rotation(id);
    machine.perform(id, &[Step::Prepare, Step::Install]);
    for _ in 0..20 {
        machine.attempt(job, Step::Verify, failed(FailureClass::Retryable, Span::seconds(1)));
        machine.wait_for_retry(id);
    }
    machine.perform(id, &[Step::Verify, Step::Publish]);
    for step in TO_PROOF {
        for class in [FailureClass::Permanent, FailureClass::WrongCredential, FailureClass::Retryable] {
            for _ in 0..5 {
                machine.attempt(job, step, failed(class, Span::seconds(1)));
                machine.wait_for_retry(id);
            }
        }
        machine.perform(id, &[step]);
    }
    assert_eq!(machine.stage(id), RotationStage::Settled);
}

#[test]
fn repeated_permanent_failures_roll_the_rotation_back() {
    let mut machine = machine(single());
    let id = machine.trigger();
    let job = Job::Rotation(id);
    machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify]);
    for _ in 0..3 {
        assert_eq!(machine.stage(id), RotationStage::Publish);
        machine.attempt(job, Step::Publish, failed(FailureClass::Permanent, Span::seconds(1)));
        machine.wait_for_retry(id);
    }
    assert_eq!(machine.stage(id), RotationStage::Rollback);
    for _ in 0..20 {
        machine.attempt(job, Step::Rollback, failed(FailureClass::Permanent, Span::seconds(1)));
        machine.wait_for_retry(id);
    }
    machine.perform(id, &[Step::Rollback]);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Aborted, Some(1)));
}

#[test]
fn a_rejected_install_still_quarantines_the_rotation() {
    let mut machine = machine(single());
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    let class = FailureClass::RejectedByTarget;
    machine.attempt(Job::Rotation(id), Step::Install, failed(class, Span::seconds(1)));
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Quarantined, Some(1)));
}

#[test]
fn a_revocation_is_retried_until_it_succeeds() {
    let mut machine = machine(alternating());
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    let job = Job::Rotation(id);
    assert_eq!(machine.rotation(id).order, RotationOrder::RevokeFirst);
    for _ in 0..10 {
        machine.perform(id, &[Step::Retire, Step::Sever]);
        machine.attempt(job, Step::ProveRefused, still_live());
        machine.wait_for_retry(id);
    }
    machine.perform(id, &TO_PROOF);
    machine.perform(id, &[Step::Prepare]);
    for _ in 0..5 {
        machine.attempt(job, Step::Install, failed(FailureClass::Permanent, Span::seconds(1)));
        machine.wait_for_retry(id);
    }
    machine.run(id);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, Some(2)));
}

#[test]
fn releasing_a_credential_keeps_its_login_working_and_frees_its_name() {
    let mut machine = machine(alternating());
    let release = || ReleaseCredential { name: name("orders-db"), reason: "moved to another cluster".into() };
    let id = machine.trigger();
    machine.refused(Code::RotationInFlight, release());
    machine.perform(id, &TO_PUBLISH);
    machine.ok(release());
    assert_eq!(machine.stage(id), RotationStage::Settled);
    assert!(machine.state.credentials().is_empty() && machine.state.schedules().is_empty());
    let version = machine.version(2);
    assert!(version.sealed.is_none() && version.refused.is_none(), "the version is not reported as refused");
    machine.ok(credential("orders-db", alternating()));
    assert_eq!(machine.state.next_version(&name("orders-db")), 3);
}

#[test]
fn host_aliases_count_as_the_same_server() {
    let mut machine = machine(alternating());
    let target_at = |text: &str, host: &str| PutTarget {
        provider: "postgres".into(),
        params: [("host".to_owned(), host.to_owned())].into(),
        ..target(text)
    };
    machine.ok(target_at("one", "127.0.0.1"));
    machine.ok(target_at("two", "localhost"));
    machine.ok(target_at("far", "db.example.com"));
    let put = |text: &str, target_name: &str| PutCredential {
        target: name(target_name),
        ..credential(text, Strategy::SingleUser { username: "app".into() })
    };
    machine.ok(put("first", "one"));
    machine.refused(Code::TakenByAnother, put("second", "two"));
    machine.ok(put("third", "far"));
    machine.ok(target_at("away", "other.example.com"));
    machine.refused(Code::Immutable, put("first", "away"));
    assert_eq!(machine.ok(put("first", "two")), CommandEffect::Changed, "the target was renamed");
    machine.refused(Code::TakenByAnother, put("second", "one"));
}

#[test]
fn a_consumer_has_switched_when_all_its_instances_have() {
    let mut machine = machine(overlapping());
    machine.ok(PutConsumer { instances: 2, ..consumer("edge", true) });
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    machine.deliver("edge");
    let revision = machine.rotation(id).published_revision.unwrap();
    let enforce = |machine: &mut Machine, instance: &str| {
        let ack = ConsumerAck {
            basis: Default::default(),
            consumer: name("edge"),
            receipt: Receipt::Enforced,
            ranges: vec![(revision, revision)],
        };
        machine.ok_by("edge", AcknowledgeEvents { acks: vec![ack], instances: vec![instance.into()] });
    };
    for _ in 0..3 {
        enforce(&mut machine, "pod-a");
        assert_eq!(machine.stage(id), RotationStage::Drain, "the other one has not moved");
    }
    let unnamed = machine.send_receipt("edge", Receipt::Enforced, &[(revision, revision)]);
    assert_eq!(unnamed, [Code::TextRequired]);
    enforce(&mut machine, "pod-b");
    machine.perform(id, &[Step::Watch]);
    assert_eq!(machine.stage(id), RotationStage::Retire);
    assert!(
        machine.consumer("edge").instance_enforced.is_empty(),
        "receipts that all instances share are dropped"
    );
}

#[test]
fn a_failed_store_check_is_reported_and_repeated_soon() {
    let mut machine = machine(single());
    let record_check = |machine: &mut Machine, wrong: &str, mended: &str| {
        let (credential, version, note) = (name::<CredentialName>("orders-db"), 1, String::new());
        let stores = StoreCheckResult {
            credential: credential.clone(),
            version,
            problems: wrong.into(),
            repairs: mended.into(),
            first_servers: Vec::new(),
        };
        let login = LoginCheckResult {
            credential,
            version,
            found: Liveness::Live,
            note,
            rights: None,
            times: Default::default(),
        };
        machine.ok_by("system", RecordLoginChecks { login_checks: vec![login], stores: vec![stores] });
    };
    let due = |machine: &Machine, span| {
        machine.state.versions_due_for_login_check(None, machine.now.plus(span)).count()
    };
    record_check(&mut machine, "store `vault`: the token has ended", "");
    assert_eq!((machine.state.failed_store_checks().count(), machine.state.refused_logins().count()), (1, 0));
    assert_eq!((due(&machine, Span(0)), due(&machine, Span::minutes(10))), (0, 1));
    record_check(&mut machine, "", "store `vault`: it has version 1 again");
    assert_eq!((machine.state.failed_store_checks().count(), due(&machine, Span::hours(23))), (0, 0));
    let last = machine.state.audit().values().next_back().unwrap();
    assert!(
        last.detail.ends_with("put right for `orders-db`: store `vault`: it has version 1 again"),
        "{last:?}"
    );
}

#[test]
fn logins_are_checked_daily_and_sooner_after_a_refusal() {
    let mut machine = machine(single());
    let due = |machine: &Machine, now: Time| machine.state.versions_due_for_login_check(None, now).count();
    assert_eq!(due(&machine, machine.now), 1, "an adopted version was never seen to log in");
    let record_check = |machine: &mut Machine, found| {
        let result = LoginCheckResult {
            credential: name("orders-db"),
            version: 1,
            found,
            note: "why".into(),
            rights: None,
            times: Default::default(),
        };
        machine.ok_by("system", RecordLoginChecks { login_checks: vec![result], stores: vec![] });
    };
    record_check(&mut machine, Liveness::Refused);
    assert_eq!(machine.state.refused_logins().count(), 1);
    assert_eq!((due(&machine, machine.now), due(&machine, machine.now.plus(Span::minutes(10)))), (0, 1));
    record_check(&mut machine, Liveness::Live);
    assert_eq!(machine.state.refused_logins().count(), 0);
    assert_eq!(
        (due(&machine, machine.now.plus(Span::hours(23))), due(&machine, machine.now.plus(Span::days(1)))),
        (0, 1)
    );
    let id = machine.trigger();
    assert_eq!(due(&machine, machine.now.plus(Span::days(1))), 0, "it is being replaced");
    machine.run(id);
    machine.refused(Code::WrongStep, begin(Job::Rotation(id), Step::Retire));
    assert_eq!(due(&machine, machine.now), 0, "the new one has just logged in");
}
