//! A rotation or a revocation outlives the event that announced it, which may be pruned or dropped by a restore.

use super::machine::{Machine, adopt, consumer, credential, name, restore_params, revoke, schedule};
use crate::{
    RestoreParams, caps,
    command::{
        AcknowledgeEvents, ConsumerAck, PutConsumer, PutCredential, RaiseLevel, Receipt, TriggerSchedule,
        WaiveReceipt,
    },
    feed::event::{EventKind, EventSubject, ReasonCode, Revocation, RevocationSubject},
    ledger::LedgerChainError,
    level::Level,
    name::RevocationId,
    process::attempt::Step,
    resource::{
        consumer::{ReceiptStatus, Subscription},
        credential::Strategy,
    },
    time::Span,
};

#[test]
fn a_failure_on_a_range_of_pruned_events_halts_each_rotation_of_the_consumer() {
    for followed in [&["orders-db"][..], &["orders-db", "posts-db"]] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::NEWEST });
        let strategy = Strategy::Overlapping { username: "posts".into() };
        machine.ok(PutCredential { adopt: Some(adopt(&strategy)), ..credential("posts-db", strategy) });
        machine.ok(schedule("posts", "posts-db"));
        let credentials = followed.iter().map(|it| name(it)).collect();
        let subscription = Subscription { credentials, ..Subscription::default() };
        machine.ok(PutConsumer { subscription, ..consumer("edge", true) });
        let orders = machine.trigger();
        machine.ok(TriggerSchedule { name: name("posts") });
        let posts = machine.state.credentials().get(&name("posts-db")).unwrap().rotation.unwrap();
        for id in [orders, posts] {
            machine.perform(id, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
        }
        machine.deliver("edge");
        let [first, last] = [orders, posts].map(|id| machine.rotation(id).published_revision.unwrap());
        (1..=last).for_each(|revision| machine.state.prune_event(revision));

        let failure = Receipt::Failed { detail: "it crashes".into() };
        assert_eq!(machine.send_receipt("edge", failure, &[(first, last)]), []);
        let is_halted = |id| !machine.state.halting_instances(&machine.rotation(id), machine.now).is_empty();
        assert_eq!([orders, posts].map(is_halted), [true, followed.len() > 1], "{followed:?}");
    }
}

#[test]
fn a_later_receipt_does_not_count_for_a_pruned_revocation() {
    for (instances, is_waived) in [(&[""][..], false), (&["a", "b"], false), (&[""], true)] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::NEWEST });
        machine.ok(PutConsumer { instances: instances.len().try_into().unwrap(), ..consumer("edge", true) });
        machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
        let revocation = machine.state.revocations().values().next().unwrap().clone();
        let enforce = |machine: &mut Machine, ranges: &[(u64, u64)]| {
            machine.deliver("edge");
            for instance in instances {
                assert!(!machine.state.is_acked(&revocation), "{instances:?}");
                let (consumer, ranges) = (name("edge"), ranges.to_vec());
                let ack =
                    ConsumerAck { basis: Default::default(), consumer, receipt: Receipt::Enforced, ranges };
                machine.ok_by(
                    "edge",
                    AcknowledgeEvents { acks: vec![ack], instances: vec![(*instance).into()] },
                );
            }
        };
        machine.append_events(20);
        enforce(&mut machine, &[(3, 3), (5, 5), (7, 7)]);
        machine.append_events(caps::MAX_FEED_EVENTS);
        let last = machine.state.revision();
        enforce(&mut machine, &[(last, last)]);
        assert!(!machine.state.is_acked(&revocation), "{instances:?}");
        let edge = machine.consumer("edge");
        assert!(
            edge.instance_enforced
                .values()
                .chain([&edge.enforced])
                .all(|it| it.ranges() == [(3, 7), (last, last)])
        );

        if is_waived {
            machine.ok(WaiveReceipt {
                consumer: name("edge"),
                revision: 1,
                reason: "by hand".into(),
                lasts: Span(0),
            });
        } else {
            enforce(&mut machine, &[(1, last)]);
            assert_eq!(machine.consumer("edge").enforced.cursor(), last);
        }
        assert!(machine.state.is_acked(&revocation), "{instances:?}");
    }
}

#[test]
fn a_later_receipt_does_not_count_for_a_revocation_whose_event_a_restore_has_dropped() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(consumer("edge", true));
    machine.state.drain_ledger();
    let mut backup = machine.state.clone();
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
    let revocation = machine.state.revocations().values().next().unwrap().clone();
    let params = RestoreParams { skipped_revisions: 1_000, ..restore_params(machine.now) };
    backup.restore(machine.state.drain_ledger().into_iter().map(Ok::<_, LedgerChainError>), &params).unwrap();
    machine.state = backup;

    machine.append_events(1);
    machine.deliver("edge");
    let last = machine.state.revision();
    // The second range is the receipt for a snapshot.
    for (first, is_acked) in [(last, false), (1, true)] {
        assert_eq!(machine.send_receipt("edge", Receipt::Enforced, &[(first, last)]), []);
        assert_eq!(machine.state.is_acked(&revocation), is_acked);
    }
}

#[test]
fn every_missed_revocation_stays_unenforced_and_the_receipts_stay_small() {
    let cap = u64::try_from(caps::MAX_FAILED_RECEIPTS).unwrap();
    for (is_required, count) in [(true, cap + 3), (false, cap + 3), (false, 3)] {
        let case = format!("{is_required}, {count}");
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::NEWEST });
        machine.ok(consumer("edge", is_required));
        machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::KeyCompromise));
        let first = machine.state.revocations().values().next().unwrap().clone();
        for number in 2..=count {
            let id = RevocationId(number);
            let about = EventSubject::Version { credential: name("orders-db"), version: 1 };
            let revision = machine
                .state
                .append_event(EventKind::CredentialRevoked, about, first.code, Some(id), Span::days(30))
                .unwrap();
            assert_eq!(revision, number);
            machine.state.write_revocation(Revocation { id, revisions: vec![revision], ..first.clone() });
        }
        machine.state.counters.revocations = count;
        machine.append_events(caps::MAX_FEED_EVENTS + 20);
        machine.deliver("edge");
        let mut enforce = |ranges: &[(u64, u64)]| {
            assert_eq!(machine.send_receipt("edge", Receipt::Enforced, ranges), []);
            let edge = machine.consumer("edge");
            assert!(edge.missed_revocations.len() <= caps::MAX_FAILED_RECEIPTS, "{case}");
            let status = machine.state.receipt_status(&edge, count, true).0;
            (status, edge.enforced.cursor(), edge.enforced.ranges().len())
        };
        let later = [2, 4, 6].map(|offset| (count + offset, count + offset));
        assert_eq!(enforce(&later), (ReceiptStatus::Overdue, 0, 1), "{case}");
        assert_eq!(enforce(&[(1, count - 1)]), (ReceiptStatus::Overdue, count - 1, 1), "{case}");
        assert_eq!(enforce(&[(count, count)]), (ReceiptStatus::Enforced, count + 6, 0), "{case}");
    }
}
