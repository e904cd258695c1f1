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
fn where_nobody_is_registered_the_old_version_lives_for_the_whole_overlap() {
    let mut machine = machine(alternating());
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    assert_eq!((machine.stage(id), machine.standing(1)), (RotationStage::Drain, VersionState::Tainted));
    machine.wait(Span(Span::hours(1).0 - 1));
    assert_eq!(machine.stage(id), RotationStage::Drain);
    machine.wait(Span(1));
    assert_eq!(machine.run(id), TO_PROOF);
    assert_eq!((machine.stage(id), machine.standing(1)), (RotationStage::Settled, VersionState::Destroyed));
}

#[test]
fn one_user_has_no_overlap_to_wait_for() {
    let mut machine = machine(single());
    let id = machine.trigger();
    machine.run(id);
    assert_eq!((machine.stage(id), machine.standing(1)), (RotationStage::Settled, VersionState::Destroyed));
}

#[test]
fn the_next_rotation_may_begin_during_such_an_overlap_and_ends_it() {
    let mut machine = machine(alternating());
    let first = machine.trigger();
    machine.perform(first, &TO_PUBLISH);
    let second = machine.trigger();
    assert_eq!(
        (machine.stage(first), machine.stage(second)),
        (RotationStage::Settled, RotationStage::Retire)
    );
    assert_eq!((machine.standing(1), machine.standing(2)), (VersionState::Tainted, VersionState::Active));
    machine.perform(second, &TO_PROOF);
    assert_eq!((machine.standing(1), machine.standing(2)), (VersionState::Destroyed, VersionState::Active));
    machine.perform(second, &TO_PUBLISH);
    assert_eq!(machine.version(3).principal, machine.version(1).principal);
    assert_eq!((machine.stage(second), machine.standing(2)), (RotationStage::Drain, VersionState::Tainted));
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
fn a_rotation_that_consumers_have_not_answered_is_not_followed_by_another() {
    let mut machine = machine(alternating());
    machine.ok(consumer("edge", true));
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    machine.refused(Code::RotationInFlight, TriggerSchedule { name: name("nightly") });
}

#[test]
fn the_least_overlap_lasts_though_everybody_has_moved() {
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
    for answered in [true, false] {
        let id = machine.trigger();
        machine.perform(id, &TO_PUBLISH);
        machine.deliver("edge");
        let news = machine.rotation(id).published_revision.unwrap();
        if answered {
            machine.enforce("edge", news);
        }
        machine.wait(Span::minutes(9));
        assert_eq!(machine.stage(id), RotationStage::Drain);
        machine.wait(Span::minutes(1));
        if answered {
            machine.perform(id, &[Step::Watch]);
        }
        assert_eq!(machine.stage(id), if answered { RotationStage::Retire } else { RotationStage::Drain });
        if !answered {
            machine.enforce("edge", news);
        }
        machine.run(id);
        assert_eq!(machine.stage(id), RotationStage::Settled);
    }
}

#[test]
fn after_the_change_a_step_is_repeated_until_it_succeeds() {
    let mut machine = machine(single());
    let id = machine.trigger();
    let job = Job::Rotation(id);
    machine.perform(id, &[Step::Prepare, Step::Install]);
    for _ in 0..20 {
        machine.attempt(job, Step::Verify, failed(FailureClass::Retryable, Span::seconds(1)));
        machine.wait_out(id);
    }
    machine.perform(id, &[Step::Verify, Step::Publish]);
    for step in TO_PROOF {
        for class in [FailureClass::Permanent, FailureClass::WrongCredential, FailureClass::Retryable] {
            for _ in 0..5 {
                machine.attempt(job, step, failed(class, Span::seconds(1)));
                machine.wait_out(id);
            }
        }
        machine.perform(id, &[step]);
    }
    assert_eq!(machine.stage(id), RotationStage::Settled);
}

#[test]
fn a_change_that_cannot_be_completed_is_taken_back_by_itself() {
    let mut machine = machine(single());
    let id = machine.trigger();
    let job = Job::Rotation(id);
    machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify]);
    for _ in 0..3 {
        assert_eq!(machine.stage(id), RotationStage::Publish);
        machine.attempt(job, Step::Publish, failed(FailureClass::Permanent, Span::seconds(1)));
        machine.wait_out(id);
    }
    assert_eq!(machine.stage(id), RotationStage::Rollback);
    for _ in 0..20 {
        machine.attempt(job, Step::Rollback, failed(FailureClass::Permanent, Span::seconds(1)));
        machine.wait_out(id);
    }
    machine.perform(id, &[Step::Rollback]);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Aborted, Some(1)));
}

#[test]
fn before_the_change_a_rotation_is_still_given_up() {
    let mut machine = machine(single());
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare]);
    let class = FailureClass::RejectedByTarget;
    machine.attempt(Job::Rotation(id), Step::Install, failed(class, Span::seconds(1)));
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Quarantined, Some(1)));
}

#[test]
fn a_revocation_is_never_given_up() {
    let mut machine = machine(alternating());
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let id = machine.credential().rotation.unwrap();
    let job = Job::Rotation(id);
    assert_eq!(machine.rotation(id).order, RotationOrder::RevokeFirst);
    for _ in 0..10 {
        machine.perform(id, &[Step::Retire, Step::Sever]);
        machine.attempt(job, Step::ProveRefused, still_live());
        machine.wait_out(id);
    }
    machine.perform(id, &TO_PROOF);
    machine.perform(id, &[Step::Prepare]);
    for _ in 0..5 {
        machine.attempt(job, Step::Install, failed(FailureClass::Permanent, Span::seconds(1)));
        machine.wait_out(id);
    }
    machine.run(id);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, Some(2)));
}

#[test]
fn a_released_credential_leaves_its_login_and_its_name() {
    let mut machine = machine(alternating());
    let release = || ReleaseCredential { name: name("orders-db"), reason: "moved to another cluster".into() };
    let id = machine.trigger();
    machine.refused(Code::RotationInFlight, release());
    machine.perform(id, &TO_PUBLISH);
    machine.ok(release());
    assert_eq!(machine.stage(id), RotationStage::Settled);
    assert!(machine.state.credentials().is_empty() && machine.state.schedules().is_empty());
    let version = machine.version(2);
    assert!(version.sealed.is_none() && version.refused.is_none(), "nobody says that it is dead");
    machine.ok(credential("orders-db", alternating()));
    assert_eq!(machine.state.next_version(&name("orders-db")), 3);
}

#[test]
fn two_names_of_one_server_are_one_server() {
    let mut machine = machine(alternating());
    let at = |text: &str, host: &str| PutTarget {
        provider: "postgres".into(),
        params: [("host".to_owned(), host.to_owned())].into(),
        ..target(text)
    };
    machine.ok(at("one", "127.0.0.1"));
    machine.ok(at("two", "localhost"));
    machine.ok(at("far", "db.example.com"));
    let put = |text: &str, place: &str| PutCredential {
        target: name(place),
        ..credential(text, Strategy::SingleUser { username: "app".into() })
    };
    machine.ok(put("first", "one"));
    machine.refused(Code::TakenByAnother, put("second", "two"));
    machine.ok(put("third", "far"));
    machine.ok(at("away", "other.example.com"));
    machine.refused(Code::Immutable, put("first", "away"));
    assert_eq!(machine.ok(put("first", "two")), CommandEffect::Changed, "the target was renamed");
    machine.refused(Code::TakenByAnother, put("second", "one"));
}

#[test]
fn a_consumer_has_moved_when_all_its_instances_have() {
    let mut machine = machine(overlapping());
    machine.ok(PutConsumer { instances: 2, ..consumer("edge", true) });
    let id = machine.trigger();
    machine.perform(id, &TO_PUBLISH);
    machine.deliver("edge");
    let news = machine.rotation(id).published_revision.unwrap();
    let enforce = |machine: &mut Machine, instance: &str| {
        let answer =
            ConsumerAck { consumer: name("edge"), receipt: Receipt::Enforced, ranges: vec![(news, news)] };
        machine.ok_by("edge", AcknowledgeEvents { answers: vec![answer], instances: vec![instance.into()] });
    };
    for _ in 0..3 {
        enforce(&mut machine, "pod-a");
        assert_eq!(machine.stage(id), RotationStage::Drain, "the other one has not moved");
    }
    let unnamed = machine.answer("edge", Receipt::Enforced, &[(news, news)]);
    assert_eq!(unnamed, [Code::TextRequired]);
    enforce(&mut machine, "pod-b");
    machine.perform(id, &[Step::Watch]);
    assert_eq!(machine.stage(id), RotationStage::Retire);
    assert!(machine.consumer("edge").instance_enforced.is_empty(), "nothing is kept of what all have");
}

#[test]
fn a_store_that_is_not_as_it_has_to_be_is_told_and_looked_at_again_soon() {
    let mut machine = machine(single());
    let look = |machine: &mut Machine, wrong: &str, mended: &str| {
        let (credential, version, note) = (name::<CredentialName>("orders-db"), 1, String::new());
        let stores = StoreCheckResult {
            credential: credential.clone(),
            version,
            wrong: wrong.into(),
            mended: mended.into(),
        };
        let login = LoginCheckResult { credential, version, found: Liveness::Live, note };
        machine.ok_by("system", RecordLoginChecks { login_checks: vec![login], stores: vec![stores] });
    };
    let due = |machine: &Machine, span| {
        machine.state.versions_due_for_login_check(None, machine.now.plus(span)).count()
    };
    look(&mut machine, "store `vault`: the token has ended", "");
    assert_eq!((machine.state.failed_store_checks().count(), machine.state.refused_logins().count()), (1, 0));
    assert_eq!((due(&machine, Span(0)), due(&machine, Span::minutes(10))), (0, 1));
    look(&mut machine, "", "store `vault`: it has version 1 again");
    assert_eq!((machine.state.failed_store_checks().count(), due(&machine, Span::hours(23))), (0, 0));
    let last = machine.state.audit().values().next_back().unwrap();
    assert!(
        last.detail.ends_with("put right for `orders-db`: store `vault`: it has version 1 again"),
        "{last:?}"
    );
}

#[test]
fn what_holders_use_is_tried_once_a_day_and_sooner_when_it_was_refused() {
    let mut machine = machine(single());
    let due = |machine: &Machine, now: Time| machine.state.versions_due_for_login_check(None, now).count();
    assert_eq!(due(&machine, machine.now), 1, "an adopted version was never seen to log in");
    let look = |machine: &mut Machine, found| {
        let looked =
            LoginCheckResult { credential: name("orders-db"), version: 1, found, note: "why".into() };
        machine.ok_by("system", RecordLoginChecks { login_checks: vec![looked], stores: vec![] });
    };
    look(&mut machine, Liveness::Refused);
    assert_eq!(machine.state.refused_logins().count(), 1);
    assert_eq!((due(&machine, machine.now), due(&machine, machine.now.plus(Span::minutes(10)))), (0, 1));
    look(&mut machine, Liveness::Live);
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
