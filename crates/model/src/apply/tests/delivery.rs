//! Trial deliveries: a password that cannot be delivered is not changed, and failed deliveries are findings.

use super::{
    findings::findings_of,
    machine::{
        Machine, adopt, alternating, begin, consumer, credential, failed, name, revoke, schedule, single,
    },
};
use crate::{
    caps,
    command::{
        AbortRotation, AdoptedSecret, PutConsumer, PutCredential, RaiseLevel, Receipt, RecordSecretRead,
        RemoveConsumer, RemoveInstance, ReportDelivery, ReportInstance, RetryRotation, TriggerSchedule,
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::{Kind, Severity},
    level::Level,
    name::RotationId,
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Step},
        rotation::RotationStage,
    },
    resource::{
        consumer::Subscription,
        credential::{KeyTimes, Strategy, VersionState},
    },
    time::Span,
};

const TO_PUBLISH: [Step; 4] = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];

fn report(instance: &str, problem: &str) -> ReportDelivery {
    let (consumer, credential) = (name("edge"), name("orders-db"));
    ReportDelivery {
        consumer,
        instance: instance.into(),
        credential,
        problem: problem.into(),
        is_locked_out: false,
        confirms_overlap: false,
        fails_with_value: false,
    }
}

/// What the Kubernetes operator reports for the consumer `edge` when all is well.
pub(super) fn binding_confirmation() -> ReportDelivery {
    ReportDelivery { confirms_overlap: true, ..report("", "") }
}

fn with_reporting_consumer(mut machine: Machine) -> Machine {
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(consumer("edge", true));
    machine.ok(report("", ""));
    machine.wait(Span::seconds(1));
    machine
}

fn reporting(strategy: Strategy) -> Machine {
    with_reporting_consumer(Machine::with_credential(strategy))
}

/// Lets a worker try the step, and asserts that the rotation waits instead.
fn assert_waits(machine: &mut Machine, id: RotationId, step: Step) {
    assert_eq!(machine.ok(begin(Job::Rotation(id), step)), CommandEffect::Changed);
    assert_eq!(machine.run(id), []);
}

fn waiting() -> (Machine, RotationId) {
    let mut machine = reporting(single());
    let id = machine.trigger();
    assert_waits(&mut machine, id, Step::Prepare);
    (machine, id)
}

fn texts(machine: &Machine, kind: Kind) -> Vec<String> {
    findings_of(machine, kind).into_iter().map(|finding| finding.text).collect()
}

fn fail(machine: &mut Machine, last: u64, detail: &str) {
    machine.deliver("edge");
    assert_eq!(machine.send_receipt("edge", Receipt::Failed { detail: detail.into() }, &[(1, last)]), []);
}

#[test]
fn the_only_password_changes_after_a_successful_trial_that_followed_the_start() {
    let (mut machine, id) = waiting();
    assert_eq!(texts(&machine, Kind::DeliveryFailing), [""; 0], "a restart takes a moment");
    machine.wait(Span::days(30));
    assert!(
        texts(&machine, Kind::DeliveryFailing)[0].contains("its agent or Kubernetes operator is running.")
    );
    machine.ok(report("", "the disk is full"));
    let [text] = &texts(&machine, Kind::DeliveryFailing)[..] else { panic!("one cause is one finding") };
    assert!(text.contains("the disk is full") && text.contains("is waiting"), "{text}");
    machine.ok(report("", ""));
    machine.wait(Span::seconds(1));
    assert_waits(&mut machine, id, Step::Prepare);
    machine.ok(report("", ""));
    assert_eq!(machine.run(id), TO_PUBLISH);
    assert_eq!(texts(&machine, Kind::DeliveryFailing), [""; 0]);
}

#[test]
fn the_trial_is_repeated_if_the_target_was_unreachable_for_long() {
    let (mut machine, id) = waiting();
    machine.ok(report("", ""));
    machine.perform(id, &[Step::Prepare]);
    machine.attempt(Job::Rotation(id), Step::Install, failed(FailureClass::Unreachable, Span(0)));
    machine.wait(Span::hours(2));
    assert_waits(&mut machine, id, Step::Install);
}

#[test]
fn a_person_can_force_or_abort_the_rotation_or_remove_the_consumer() {
    let (mut machine, id) = waiting();
    machine.ok(RetryRotation { id });
    assert_eq!(machine.run(id), TO_PUBLISH);
    assert!(machine.state.wants_delivery_report(&name("edge"), "", &name("orders-db")));

    let (mut machine, id) = waiting();
    machine.ok(AbortRotation { id, reason: "later".into() });
    assert_eq!((machine.stage(id), machine.version_state(1)), (RotationStage::Aborted, VersionState::Active));

    let (mut machine, id) = waiting();
    machine.ok(consumer("edge", false));
    machine.perform(id, &TO_PUBLISH);

    let (mut machine, id) = waiting();
    machine.ok(RemoveConsumer { name: name("edge") });
    machine.perform(id, &TO_PUBLISH);
}

#[test]
fn a_revocation_and_a_rotation_with_an_overlap_do_not_wait() {
    let (mut machine, id) = waiting();
    machine.ok(report("", "the disk is full"));
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    machine.run(id);
    assert_eq!((machine.stage(id), machine.credential().current), (RotationStage::Settled, Some(2)));

    let mut machine = reporting(alternating());
    machine.ok(report("", "the disk is full"));
    assert_eq!(findings_of(&machine, Kind::DeliveryFailing)[0].severity, Severity::Warning);
    let id = machine.trigger();
    assert_eq!(machine.run(id), TO_PUBLISH);
    machine.ok(ReportDelivery { is_locked_out: true, ..report("", "a pod has a wrong value") });
    assert_eq!(findings_of(&machine, Kind::DeliveryFailing)[0].severity, Severity::Critical);
}

#[test]
fn an_overlap_ends_only_after_a_recent_report_of_a_consumer_that_offers_one() {
    let remedies: [fn(&mut Machine, RotationId); 3] = [
        |it, _| drop(it.ok(binding_confirmation())),
        // The operator of release 0.5 has taken over.
        |it, _| drop(it.ok(report("", ""))),
        |it, id| drop(it.ok(RetryRotation { id })),
    ];
    // The longer outage passes `overlapMax`.
    for (remedy, minutes) in remedies.into_iter().flat_map(|it| [(it, 2), (it, 120)]) {
        let mut machine = reporting(alternating());
        machine.ok(binding_confirmation());
        let id = machine.trigger();
        machine.run(id);
        machine.deliver("edge");
        machine.enforce("edge", 1);
        machine.wait(Span::seconds(1));
        assert_waits(&mut machine, id, Step::Watch);
        machine.wait(Span::minutes(minutes));
        assert_eq!(machine.stage(id), RotationStage::Drain);
        assert!(texts(&machine, Kind::DeliveryFailing)[0].contains("still uses the new value"));
        remedy(&mut machine, id);
        machine.run(id);
        assert_eq!(machine.stage(id), RotationStage::Settled);
    }
}

#[test]
fn a_check_of_many_consumers_stays_valid_although_their_reports_take_minutes() {
    let consumers = Vec::from_iter((0..300).map(|number| format!("binding-{number}")));
    let report_all = |machine: &mut Machine| {
        for consumer in &consumers {
            machine.ok(ReportDelivery { consumer: name(consumer), confirms_overlap: true, ..report("", "") });
            machine.wait(Span(450));
        }
    };
    for (strategy, step) in [(single(), Step::Prepare), (alternating(), Step::Watch)] {
        let mut machine = Machine::with_credential(strategy);
        machine.ok(RaiseLevel { to: Level::NEWEST });
        for name in &consumers {
            machine.ok(consumer(name, true));
        }
        report_all(&mut machine);
        let id = machine.trigger();
        if step == Step::Watch {
            machine.run(id);
            for consumer in &consumers {
                machine.deliver(consumer);
                machine.enforce(consumer, 1);
            }
        }
        machine.wait(Span::seconds(1));
        assert_waits(&mut machine, id, step);
        report_all(&mut machine);
        assert_eq!(machine.run(id).first(), Some(&step));
    }
}

#[test]
fn a_value_does_not_expire_while_its_rotation_waits() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    let times = KeyTimes { expires: Some(machine.now.plus(Span::hours(10))), ..KeyTimes::default() };
    let adopt = Some(AdoptedSecret { times, ..adopt(&single()) });
    machine.ok(PutCredential { adopt, ..credential("orders-db", single()) });
    machine.ok(schedule("nightly", "orders-db"));
    let mut machine = with_reporting_consumer(machine);
    let id = machine.trigger();
    assert_waits(&mut machine, id, Step::Prepare);
    machine.wait_until(machine.version(1).about_to_expire_at().unwrap());
    machine.perform(id, &[Step::Prepare]);
}

#[test]
fn every_running_instance_is_awaited_and_a_stopped_one_only_until_it_is_replaced() {
    let mut machine = reporting(single());
    for instance in ["a", "b", "c"] {
        machine.ok(ReportInstance {
            consumer: name("edge"),
            instance: instance.into(),
            credentials: Vec::new(),
        });
        machine.ok(report(instance, ""));
    }
    machine.wait(Span::seconds(1));
    let id = machine.trigger();
    assert_waits(&mut machine, id, Step::Prepare);
    machine.ok(report("a", ""));
    machine.ok(RemoveInstance { consumer: name("edge"), instance: "b".into() });
    assert_eq!(machine.state.awaited_delivery(&machine.rotation(id)).unwrap().name, "c");
    machine.wait(Span::minutes(2));
    machine.ok(ReportInstance { consumer: name("edge"), instance: "a".into(), credentials: Vec::new() });
    machine.wait(Span(caps::INSTANCE_TTL.0 - Span::minutes(2).0 - 1_000));
    assert!(machine.rotation(id).delivery_wait_since().is_none());
}

#[test]
fn a_failed_switch_without_an_overlap_is_critical_at_once() {
    let mut machine = reporting(single());
    let id = machine.trigger();
    machine.ok(report("", ""));
    machine.run(id);
    fail(&mut machine, 1, "the pod crashes");
    machine.ok(report("", "the pod crashes"));
    assert!(
        texts(&machine, Kind::RolloutHalted)[0]
            .ends_with("no longer works. Fix the application, and restart it. It reported: the pod crashes.")
    );
    assert_eq!(texts(&machine, Kind::DeliveryFailing), [""; 0]);
    machine.enforce("edge", 1);
    assert_eq!(texts(&machine, Kind::RolloutHalted), [""; 0]);
}

#[test]
fn a_first_version_that_is_not_delivered_locks_no_application_out() {
    let mut machine = Machine::with_target();
    machine.ok(credential("orders-db", single()));
    machine.ok(schedule("nightly", "orders-db"));
    let mut machine = with_reporting_consumer(machine);
    let id = machine.trigger();
    machine.run(id);
    fail(&mut machine, 1, "waiting for another tool");
    machine.ok(report("", "waiting for another tool"));
    assert_eq!(texts(&machine, Kind::RolloutHalted), [""; 0]);
    assert_eq!(findings_of(&machine, Kind::DeliveryFailing)[0].severity, Severity::Warning);
}

/// Publishes new versions of `orders-db` and `other`, in this order.
fn two_rotations(subscription: Subscription) -> (Machine, RotationId) {
    let mut machine = Machine::alternating();
    let users = Strategy::AlternatingUsers { usernames: ["other_a".into(), "other_b".into()] };
    machine.ok(PutCredential { adopt: Some(adopt(&users)), ..credential("other", users) });
    machine.ok(schedule("other", "other"));
    let mut machine = with_reporting_consumer(machine);
    machine.ok(PutConsumer { subscription, ..consumer("edge", true) });
    machine.ok(ReportInstance { consumer: name("edge"), instance: "a".into(), credentials: Vec::new() });
    let id = machine.trigger();
    machine.run(id);
    let CommandEffect::Started(other) = machine.ok(TriggerSchedule { name: name("other") }) else { panic!() };
    machine.run(other);
    (machine, id)
}

#[test]
fn the_rotation_of_another_credential_does_not_hide_a_failure() {
    let (mut machine, id) =
        two_rotations(Subscription { credentials: [name("orders-db")].into(), ..Default::default() });
    machine.ok(AbortRotation { id, reason: "errors".into() });
    machine.run(id);
    fail(&mut machine, 3, "the pod crashes");
    let [text] = &texts(&machine, Kind::RolloutHalted)[..] else { panic!("only `orders-db` has halted") };
    assert!(text.contains("`orders-db`"), "{text}");

    let (mut machine, _) = two_rotations(Subscription { all: true, ..Default::default() });
    fail(&mut machine, 2, "the disk is full");
    assert_eq!(texts(&machine, Kind::RolloutHalted).len(), 2);
    machine.enforce("edge", 2);
    let [text] = &texts(&machine, Kind::RolloutHalted)[..] else { panic!("`orders-db` is still halted") };
    assert!(text.contains("`orders-db`"), "{text}");
}

#[test]
fn an_abort_waits_for_a_later_consumer_that_has_read_the_aborted_version() {
    let mut machine = reporting(alternating());
    let id = machine.trigger();
    machine.run(id);
    machine.ok(consumer("late", true));
    machine.ok(consumer("unused", true));
    let (credential, reader) = (name("orders-db"), Some(name("late")));
    machine.ok(RecordSecretRead { credential, version: 2, reader, address: String::new() });
    machine.ok(AbortRotation { id, reason: "errors".into() });
    assert_eq!(machine.run(id), [Step::Rollback]);
    assert_eq!(machine.rotation(id).reverting, Some([name("late")].into()));
}
