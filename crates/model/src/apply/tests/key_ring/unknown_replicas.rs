//! Rotations without a deadline, when a consumer has acknowledged although one of its replicas may not have switched.

use super::*;
use crate::{
    apply::tests::delivery::binding_confirmation,
    command::{
        AcknowledgeEvents, ConfirmConnections, ConsumerAck, ForgetInstances, RemoveConsumer, ReportInstance,
        RetryRotation,
    },
    feed::unnamed_streams::UnnamedStreamReport,
    name::NodeId,
};

const OVERLAP: Span = Span::hours(1);

/// A key ring whose consumer has this role, or else a served certificate.
fn with_consumer(role: Option<KeyRole>, policy: KeyRingPolicy) -> Machine {
    let mut machine = if role.is_some() {
        without_consumers(policy)
    } else {
        let mut machine = Machine::new();
        machine.ok(RaiseLevel { to: Level::NEWEST });
        machine.ok(identity("orders"));
        let profile = Some(ProviderProfile { is_certificate: true, ..Default::default() });
        let params = [("addresses".to_owned(), "web:443".to_owned())].into();
        machine.ok(PutTarget { profile, params, ..target("db") });
        let adopted = Some(adopt(&overlapping()));
        machine.ok(PutCredential { adopt: adopted, ..credential("orders-db", overlapping()) });
        machine.ok(schedule("nightly", "orders-db"));
        machine
    };
    machine.ok(role.map_or_else(|| consumer("edge", true), |role| party("edge", role)));
    machine
}

/// These instances poll for longer than it takes the others to expire.
fn keep_polling(machine: &mut Machine, instances: &[&str]) {
    for _ in 0..8 {
        machine.wait(Span::minutes(1));
        for instance in instances {
            let instance = (*instance).to_owned();
            machine.ok(ReportInstance { consumer: name("edge"), instance, credentials: Vec::new() });
        }
    }
}

pub(in crate::apply::tests) fn lose_instance(machine: &mut Machine) {
    keep_polling(machine, &["a", "b"]);
    keep_polling(machine, &["b"]);
}

fn open_unnamed_streams(machine: &mut Machine) {
    for _ in 0..2 {
        let report = UnnamedStreamReport { consumer: name("edge"), node: NodeId(1), count: 2 };
        machine.ok(ConfirmConnections { unnamed_streams: vec![report], ..Default::default() });
        machine.wait(Span::minutes(1));
    }
}

/// Starts a rotation, whose first event for the consumer these instances acknowledge.
fn rotate(machine: &mut Machine, instances: &[&str]) -> RotationId {
    let id = machine.trigger();
    machine.run(id);
    acknowledge_as(machine, instances);
    id
}

pub(in crate::apply::tests) fn acknowledge_as(machine: &mut Machine, instances: &[&str]) {
    machine.deliver("edge");
    for instance in instances {
        let (receipt, ranges) = (Receipt::Enforced, vec![(1, machine.state.revision())]);
        let ack = ConsumerAck { basis: Default::default(), consumer: name("edge"), receipt, ranges };
        machine.ok_by("edge", AcknowledgeEvents { acks: vec![ack], instances: vec![(*instance).into()] });
    }
}

#[test]
fn an_unknown_replica_delays_a_key_ring_or_a_served_certificate_for_the_whole_overlap() {
    for role in [Some(KeyRole::Verifier), Some(KeyRole::Signer), None] {
        for (instance, evidence) in [("b", "edge/a"), ("", "give each replica a name")] {
            let mut machine = with_consumer(role, TOKENS);
            if instance.is_empty() {
                open_unnamed_streams(&mut machine);
            } else {
                lose_instance(&mut machine);
            }
            let id = rotate(&mut machine, &[instance]);
            assert_eq!(machine.run(id), [], "{role:?} {evidence}");
            if role == Some(KeyRole::Signer) {
                // The old key may have signed a token at the last moment.
                machine.wait(OVERLAP);
                assert_waits_exactly(&mut machine, id, LIFETIME);
            } else {
                assert_waits_exactly(&mut machine, id, OVERLAP);
            }
            let history = machine.rotation(id).history;
            assert!(history.iter().any(|it| it.note.describe().contains(evidence)), "{role:?} {evidence}");
        }
    }
}

#[test]
fn a_replaced_instance_delays_neither_a_key_ring_nor_a_served_certificate() {
    for role in [Some(KeyRole::Verifier), None] {
        let mut machine = with_consumer(role, TOKENS);
        lose_instance(&mut machine);
        keep_polling(&mut machine, &["b", "c"]);
        let id = rotate(&mut machine, &["b", "c"]);
        assert_ne!(machine.run(id), [], "{role:?}");
    }
}

#[test]
fn a_removed_consumer_delays_a_key_ring_or_a_served_certificate_for_two_minutes() {
    for role in [Some(KeyRole::Verifier), None] {
        let mut machine = with_consumer(role, TOKENS);
        let id = rotate(&mut machine, &[]);
        machine.ok(RemoveConsumer { name: name("edge") });
        assert_waits_exactly(&mut machine, id, Span::minutes(2));
    }
}

#[test]
fn re_encryption_cannot_be_reported_until_a_lost_writer_is_forgotten() {
    let mut machine = with_consumer(Some(KeyRole::Signer), DATA);
    lose_instance(&mut machine);
    let id = rotate(&mut machine, &["b"]);
    machine.refused(Code::NotYet, reencrypted(Some("edge"), 2));
    for _ in 0..8 {
        keep_polling(&mut machine, &["b"]);
    }
    assert_eq!(machine.state.unknown_replica_deadline(&machine.rotation(id)), None);
    machine.refused(Code::NotYet, reencrypted(Some("edge"), 2));
    machine.ok(ForgetInstances { consumer: name("edge"), reason: "decommissioned".into() });
    machine.ok(reencrypted(Some("edge"), 2));
    assert_ne!(machine.run(id), []);
}

#[test]
fn a_lost_verifier_trusts_a_revoked_key_until_it_returns_or_is_forgotten() {
    for (returns, is_pruned) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut machine = with_consumer(Some(KeyRole::Verifier), TOKENS);
        lose_instance(&mut machine);
        machine.ok(revoke_key(1, ReasonCode::KeyCompromise));
        acknowledge_as(&mut machine, &["b"]);
        if is_pruned {
            (1..=machine.state.revision()).for_each(|revision| machine.state.prune_event(revision));
        }
        let findings = finding_texts(&machine, &[Kind::RevokedKeyTrusted]);
        assert!(findings.contains("instance `a`"), "{findings:?}");
        let is_outstanding = |machine: &Machine| {
            let revision = machine.version(1).revoked_revision.unwrap();
            machine.state.receipt_status(&machine.consumer("edge"), revision, false).0.is_outstanding()
        };
        assert!(is_outstanding(&machine));
        if returns {
            keep_polling(&mut machine, &["a", "b"]);
        } else {
            machine.ok(ForgetInstances { consumer: name("edge"), reason: "decommissioned".into() });
        }
        assert!(finding_texts(&machine, &[Kind::RevokedKeyTrusted]).is_empty(), "{returns}");
        assert!(!is_outstanding(&machine), "{returns}");
    }
}

#[test]
fn a_verifier_that_is_lost_after_it_has_dropped_a_revoked_key_is_not_reported() {
    let mut machine = with_consumer(Some(KeyRole::Verifier), TOKENS);
    keep_polling(&mut machine, &["a", "b"]);
    machine.ok(revoke_key(1, ReasonCode::KeyCompromise));
    acknowledge_as(&mut machine, &["a", "b"]);
    keep_polling(&mut machine, &["b"]);
    assert!(finding_texts(&machine, &[Kind::RevokedKeyTrusted]).is_empty());
}

#[test]
fn an_old_key_or_certificate_ends_only_after_the_operator_has_checked_again() {
    for role in [Some(KeyRole::Signer), None] {
        for is_forced in [false, true] {
            let mut machine = with_consumer(role, TOKENS);
            machine.ok(binding_confirmation());
            let id = rotate(&mut machine, &[""]);
            machine.wait(LIFETIME);
            if role.is_none() {
                machine.ok(begin(Job::Rotation(id), Step::Watch));
            }
            machine.wait(OVERLAP);
            assert_eq!(machine.run(id), [], "{role:?}");
            assert!(machine.rotation(id).delivery_wait_since().is_some(), "{role:?}");
            if is_forced {
                machine.ok(RetryRotation { id });
            } else {
                machine.ok(binding_confirmation());
            }
            assert!(machine.run(id).contains(&Step::Retire), "{role:?}, {is_forced}");
        }
    }
}
