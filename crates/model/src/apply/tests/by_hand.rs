//! Manual targets: a rotation waits for confirmation, and workers skip it.

use super::access::token;
use super::findings::findings_of;
use super::machine::{Machine, adopt, consumer, credential, identity, schedule, sealed, target};
use crate::{
    access::token::Role,
    command::{
        AbortRotation, AnnounceNode, ConfirmStep, PutConsumer, PutCredential, PutTarget, RaiseLevel,
        RecordDeparture, ReportReachable,
    },
    finding::Kind,
    level::Level,
    name::{NodeId, RotationId},
    process::{
        attempt::{Job, Step, StepOutcome},
        rotation::RotationStage,
    },
    refusal::Code,
    resource::{
        consumer::ConsumerSettings,
        credential::{Strategy, VersionState},
    },
};

fn confirm(id: RotationId, key: Option<&str>) -> ConfirmStep {
    ConfirmStep {
        id,
        evidence: "INC-1".into(),
        principal: key.unwrap_or_default().into(),
        sealed: key.map(|_| sealed(7)),
    }
}

fn manual_machine() -> Machine {
    let mut machine = Machine::new();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(identity("orders"));
    machine.ok(PutTarget { provider: "manual".into(), break_glass_roles: Vec::new(), ..target("db") });
    let strategy = Strategy::Overlapping { username: "shop".into() };
    machine.ok(PutCredential { adopt: Some(adopt(&strategy)), ..credential("orders-db", strategy) });
    machine.ok(schedule("nightly", "orders-db"));
    machine.ok(AnnounceNode { id: NodeId(1), client_address: "a:1".into(), version: "0".into() });
    machine.ok(ReportReachable { nodes: [NodeId(1)].into() });
    machine
}

/// A manual rotation that has published version 2 to a gate.
fn published_to_gate() -> (Machine, RotationId) {
    let mut machine = manual_machine();
    let settings = ConsumerSettings { gate: true, ..Default::default() };
    machine.ok(PutConsumer { settings, ..consumer("edge", true) });
    let id = machine.trigger();
    let reserved = StepOutcome::Reserved { principal: "shop".into(), foreign_keys: Vec::new() };
    machine.attempt(Job::Rotation(id), Step::Prepare, reserved);
    machine.ok(confirm(id, Some("key-2")));
    machine.perform(id, &[Step::Publish]);
    (machine, id)
}

fn finish_overlap(machine: &mut Machine, id: RotationId) {
    let revision = machine.rotation(id).published_revision.unwrap();
    machine.deliver("edge");
    machine.enforce("edge", revision);
    // The overlap is extended once, so that gates can close their connections.
    for _ in 0..2 {
        if machine.state.pending_manual_step(Job::Rotation(id)).is_none() {
            machine.wait_until(machine.rotation(id).drain_until.unwrap());
        }
    }
}

fn assert_instruction(machine: &Machine, expected: &str) {
    let text = findings_of(machine, Kind::RotationByHand).remove(0).text;
    assert!(text.contains(expected), "{text}");
}

#[test]
fn a_manual_abort_never_asks_to_disable_the_value_in_use() {
    let (mut machine, id) = published_to_gate();
    machine.ok(AbortRotation { id, reason: "mistyped".into() });
    assert_instruction(&machine, "do not disable the new one yet");
    machine.ok(confirm(id, None));
    finish_overlap(&mut machine, id);
    assert_instruction(&machine, "keep version 1, which is in use again; disable the aborted version 2");
}

#[test]
fn a_manual_abort_keeps_a_published_value_that_no_consumer_is_declared_for() {
    let mut machine = manual_machine();
    let id = machine.trigger();
    let reserved = StepOutcome::Reserved { principal: "shop".into(), foreign_keys: Vec::new() };
    machine.attempt(Job::Rotation(id), Step::Prepare, reserved);
    machine.ok(confirm(id, Some("key-2")));
    machine.perform(id, &[Step::Publish]);
    machine.ok(AbortRotation { id, reason: "mistyped".into() });
    assert_instruction(&machine, "do not disable the new one yet");
}

#[test]
fn a_person_checks_the_gate_before_disabling_the_old_value() {
    let (mut machine, id) = published_to_gate();
    finish_overlap(&mut machine, id);
    assert_instruction(&machine, "check that requests through gate `edge` succeed");
}

#[test]
fn only_the_person_who_supplied_a_value_exposes_it_by_leaving() {
    for (leaver, is_exposed) in [("Bob", true), ("carol", false)] {
        let mut machine = manual_machine();
        let id = machine.trigger();
        let reserved = StepOutcome::Reserved { principal: "shop".into(), foreign_keys: Vec::new() };
        machine.attempt(Job::Rotation(id), Step::Prepare, reserved);
        machine.ok(token("bob", Role::Operator));
        machine.ok_with_token("bob", confirm(id, Some("key-2")));
        machine.perform(id, &[Step::Publish]);
        machine.wait_until(machine.rotation(id).drain_until.unwrap());
        machine.ok_by("carol", confirm(id, None));

        machine.ok(RecordDeparture { owner: leaver.into(), has_left: true, reason: "resigned".into() });
        assert_eq!(!findings_of(&machine, Kind::SecretExposed).is_empty(), is_exposed, "{leaver}");
        let next = machine.state.credentials().values().find_map(|credential| credential.rotation);
        assert_eq!(next.is_some_and(|next| next != id), is_exposed, "{leaver}");
    }
}

#[test]
fn a_manual_rotation_needs_confirmation_of_install_and_retire() {
    let mut machine = manual_machine();
    let id = machine.trigger();
    let job = Job::Rotation(id);
    machine.refused(Code::InvalidRequest, confirm(id, None));
    machine.attempt(
        job,
        Step::Prepare,
        StepOutcome::Reserved { principal: "shop".into(), foreign_keys: Vec::new() },
    );

    assert_eq!(machine.state.pending_manual_step(job), Some(Step::Install));
    assert!(machine.state.collect_ready_work(NodeId(1), machine.now).is_empty(), "no worker begins it");
    machine.refused(Code::InvalidRequest, confirm(id, None));
    machine.refused(Code::TextRequired, ConfirmStep { evidence: String::new(), ..confirm(id, Some("k")) });
    machine.ok_by("bob", confirm(id, Some("key-2")));
    assert_eq!(machine.stage(id), RotationStage::Publish, "the confirmation also covers `verify`");
    assert_eq!(
        machine.state.collect_ready_work(NodeId(1), machine.now).len(),
        1,
        "a worker publishes to the stores"
    );
    machine.perform(id, &[Step::Publish]);

    machine.wait_until(machine.rotation(id).drain_until.unwrap());
    assert_eq!(machine.state.pending_manual_step(job), Some(Step::Retire));
    machine.refused(Code::InvalidRequest, confirm(id, Some("key-3")));
    machine.ok_by("bob", confirm(id, None));
    assert_eq!(
        (machine.stage(id), machine.version_state(1)),
        (RotationStage::Settled, VersionState::Destroyed)
    );
    let is_confirmation =
        |entry: &crate::process::rotation::HistoryEntry| entry.note.describe().contains("bob says so: INC-1");
    assert!(machine.rotation(id).history.iter().any(is_confirmation));
    machine.refused(Code::RotationEnded, confirm(id, None));
}
