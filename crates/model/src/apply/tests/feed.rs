//! The feed: revisions without holes, a bounded history, deadlines.

use super::machine::{consumer, revoke, schedule};
use super::{Machine, name};
use crate::{
    caps,
    command::{PutConsumer, PutSchedule, RecordDelivery, RemoveConsumer},
    feed::event::{ReasonCode, RevocationSubject},
    outcome::CommandEffect,
    process::rotation::RotationStage,
    refusal::Code,
    resource::{consumer::Subscription, schedule::RotationPolicy},
    time::Span,
};

#[test]
fn revisions_have_no_gaps_and_a_new_consumer_starts_at_the_latest() {
    let mut machine = Machine::alternating();
    for round in 1..=5 {
        let id = machine.trigger();
        machine.run(id);
        let revisions: Vec<u64> = machine.state.events().iter().map(|(revision, _)| *revision).collect();
        assert_eq!(revisions, (1..=2 * round).collect::<Vec<_>>());
    }
    machine.ok(consumer("edge", true));
    let edge = machine.consumer("edge");
    assert_eq!((edge.since, edge.delivered, edge.enforced.cursor()), (10, 10, 10));
    assert_eq!(machine.state.outstanding_events(&edge).count(), 0);
}

#[test]
fn the_history_is_bounded_and_says_where_it_starts() {
    let mut machine = Machine::alternating();
    assert_eq!(machine.state.history_starts_after(), 0);
    machine.append_events(caps::MAX_FEED_EVENTS + 3);
    assert_eq!(u64::try_from(machine.state.events().len()).unwrap(), caps::MAX_FEED_EVENTS);
    assert_eq!(machine.state.history_starts_after(), 3);
    assert_eq!(machine.state.revision(), caps::MAX_FEED_EVENTS + 3);
    machine.state.assert_derived();
}

#[test]
fn an_unacknowledged_revocation_stays_so_after_its_event_is_pruned() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::Hold));
    machine.append_events(caps::MAX_FEED_EVENTS);
    assert!(!machine.state.events().contains(&1));
    let revocation = machine.state.revocations().values().next().unwrap().clone();
    assert!(!machine.state.is_acked(&revocation));
    machine.deliver("edge");
    machine.enforce("edge", 1);
    assert!(machine.state.is_acked(&revocation));
}

#[test]
fn a_drain_keeps_waiting_after_its_event_is_pruned() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    let id = machine.trigger();
    machine.perform(id, &[crate::process::attempt::Step::Prepare, crate::process::attempt::Step::Install]);
    machine.perform(id, &[crate::process::attempt::Step::Verify, crate::process::attempt::Step::Publish]);
    machine.append_events(caps::MAX_FEED_EVENTS);
    assert!(!machine.state.events().contains(&1));
    machine.ok(consumer("late", true));
    assert_eq!(machine.stage(id), RotationStage::Drain);

    // Receipts for later events must not move the cursor past the awaited one.
    machine.deliver("edge");
    machine.enforce("edge", machine.state.revision());
    assert_eq!((machine.stage(id), machine.consumer("edge").enforced.cursor()), (RotationStage::Drain, 0));
    machine.enforce("edge", 1);
    assert_eq!(machine.stage(id), RotationStage::Retire);
    assert_eq!(machine.consumer("edge").enforced.cursor(), 1);
}

#[test]
fn the_cursor_skips_a_large_range_of_unrelated_revisions() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    machine.skip_revisions(1_000_000_000_000);
    machine.append_events(1);
    machine.deliver("edge");
    let last = machine.state.revision();
    machine.enforce("edge", last);
    assert_eq!(machine.consumer("edge").enforced.cursor(), last);
}

#[test]
fn a_missed_receipt_deadline_is_audited_once() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    machine.ok(consumer("curious", false));
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::Hold));
    assert_eq!(machine.state.next_due(), Some(machine.now.plus(Span::minutes(5))));
    machine.wait(Span::minutes(5));
    machine.tick();
    assert_eq!(machine.audit_count("receipt.overdue"), 1);
    let record = machine.state.audit().values().rfind(|row| row.action == "receipt.overdue").unwrap();
    assert_eq!(record.object, "event/1");
    assert!(record.detail.contains("edge") && !record.detail.contains("curious"));
    assert!(machine.event(1).escalated);
}

#[test]
fn an_event_enforced_in_time_is_not_escalated() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::Hold));
    machine.deliver("edge");
    machine.enforce("edge", 1);
    machine.wait(Span::minutes(5));
    assert_eq!(machine.audit_count("receipt.overdue"), 0);
}

#[test]
fn a_missing_receipt_is_audited_before_its_event_is_pruned() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    machine.append_events(caps::MAX_FEED_EVENTS + 1);
    assert_eq!(machine.audit_count("receipt.overdue"), 1);
}

#[test]
fn a_subscription_must_name_existing_resources() {
    let mut machine = Machine::alternating();
    let put = |subscription| PutConsumer { subscription, ..consumer("edge", true) };
    machine.refused(Code::EmptySubscription, put(Subscription::default()));
    let credentials = [name("nothing")].into();
    machine.refused(Code::UnknownCredential, put(Subscription { credentials, ..Subscription::default() }));
    let targets = [name("nowhere")].into();
    machine.refused(Code::UnknownTarget, put(Subscription { targets, ..Subscription::default() }));
    machine.refused(Code::OwnerRequired, PutConsumer { owner: String::new(), ..consumer("edge", true) });
    machine.ok(consumer("edge", true));
    assert_eq!(machine.ok(consumer("edge", true)), CommandEffect::Unchanged);
    machine.ok(RemoveConsumer { name: name("edge") });
    machine.refused(Code::UnknownConsumer, RemoveConsumer { name: name("edge") });
}

#[test]
fn widening_a_subscription_does_not_include_past_events() {
    let mut machine = Machine::alternating();
    machine.ok(super::machine::target("other"));
    let narrow = Subscription { targets: [name("other")].into(), ..Subscription::default() };
    machine.ok(PutConsumer { subscription: narrow, ..consumer("edge", true) });
    machine.append_events(3);
    machine.ok(consumer("edge", true));
    assert_eq!(machine.state.outstanding_events(&machine.consumer("edge")).count(), 0);
    machine.append_events(1);
    assert_eq!(machine.state.outstanding_events(&machine.consumer("edge")).count(), 1);
    machine.deliver("edge");
    machine.enforce("edge", 4);
    assert_eq!(machine.consumer("edge").enforced.cursor(), 4);
}

#[test]
fn delivery_of_an_unknown_revision_or_to_an_unknown_consumer_is_refused() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    machine.append_events(2);
    let deliver = |who: &str, upto| RecordDelivery { upto: [(name(who), upto)].into() };
    machine.refused(Code::UnknownRevision, deliver("edge", 3));
    machine.refused(Code::UnknownConsumer, deliver("nobody", 1));
    assert_eq!(machine.ok(deliver("edge", 2)), CommandEffect::Changed);
    assert_eq!(machine.ok(deliver("edge", 1)), CommandEffect::Unchanged);
    assert_eq!(machine.consumer("edge").delivered, 2, "the delivery cursor never decreases");
}

#[test]
fn a_zero_overlap_ends_immediately() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("edge", true));
    let put = schedule("nightly", "orders-db");
    let policy = RotationPolicy { overlap_max: Span(0), ..put.policy.clone() };
    machine.ok(PutSchedule { policy, ..put });
    let id = machine.trigger();
    machine.run(id);
    assert_eq!(machine.stage(id), RotationStage::Quarantined);
}
