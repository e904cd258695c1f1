//! The audit log: every command, every refusal, every effect of time; and no secret.

use super::Machine;
use super::machine::{START, identity, sealed};
use crate::{
    audit,
    command::{EdgeRefusal, PutIdentity, RecordRefusals, RemoveIdentity},
    refusal::Code,
    table::LoadError,
    time::Span,
};

#[test]
fn applied_and_refused_commands_share_one_audit_chain() {
    let mut machine = Machine::new();
    machine.ok(identity("orders"));
    machine.refused_by("mallory", Code::OwnerRequired, PutIdentity { owner: String::new(), ..identity("x") });
    machine.ok_by("bob", RemoveIdentity { name: super::name("orders") });
    let records: Vec<_> = machine.state.audit().values().collect();
    let actions: Vec<_> = records.iter().map(|row| (row.actor.as_str(), row.action.as_str())).collect();
    assert_eq!(actions, [("alice", "identity.put"), ("mallory", "identity.put"), ("bob", "identity.remove")]);
    assert_eq!(records[1].refused.as_deref(), Some("owner_required"));
    assert_eq!(records[1].before, records[1].after);
    assert_ne!(records[0].before, records[0].after);
    assert_eq!((records[0].after, records[2].before), (records[1].before, records[1].after));
    assert_eq!(records[2].after, records[0].before, "the removal restores the initial digest");
    assert_eq!(audit::verify_audit_chain(records.iter(), machine.state.audit_head()), Ok(3));
}

#[test]
fn edge_refusals_are_audited() {
    let mut machine = Machine::new();
    let refusal = EdgeRefusal {
        actor: "unknown".into(),
        action: "/revolve.v1.Admin/Revoke".into(),
        object: "x".repeat(1_000_000),
        code: "unauthenticated".into(),
        count: 12,
    };
    machine.ok_by("node-1", RecordRefusals { refusals: vec![refusal] });
    let record = machine.state.audit().get(1).unwrap();
    assert_eq!((record.actor.as_str(), record.detail.as_str()), ("unknown", "12 times"));
    assert_eq!(record.refused.as_deref(), Some("unauthenticated"));
    assert!(record.object.len() <= crate::caps::AUDIT_TEXT_BYTES, "the object is truncated");
}

#[test]
fn long_failure_messages_are_truncated() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    machine.perform(id, &[crate::process::attempt::Step::Prepare]);
    let message = "ä".repeat(1_000_000);
    let failure =
        crate::process::attempt::StepFailure::new(crate::process::attempt::FailureClass::Retryable, message);
    let outcome = crate::process::attempt::StepOutcome::Failed { failure, retry_after: Span(0) };
    machine.attempt(
        crate::process::attempt::Job::Rotation(id),
        crate::process::attempt::Step::Install,
        outcome,
    );
    let rotation = machine.rotation(id);
    assert!(
        rotation.progress.retry.last_failure.unwrap().message.describe().len() <= crate::caps::TEXT_BYTES
    );
    assert!(rotation.history.last().unwrap().note.describe().len() <= crate::caps::TEXT_BYTES);
}

#[test]
fn model_time_never_goes_back() {
    let mut machine = Machine::new();
    machine.wait(Span::days(1));
    machine.now = START;
    machine.ok(identity("orders"));
    assert_eq!(machine.state.now(), START.plus(Span::days(1)));
    assert_eq!(machine.state.audit().values().next_back().unwrap().at, START.plus(Span::days(1)));
}

#[test]
fn saving_and_loading_preserves_the_state() {
    let mut machine = Machine::alternating();
    let id = machine.trigger();
    machine.perform(id, &[crate::process::attempt::Step::Prepare]);
    machine.begin(crate::process::attempt::Job::Rotation(id), crate::process::attempt::Step::Install);
    let loaded = crate::State::load(machine.state.records().map(Ok::<_, LoadError>)).unwrap();
    assert_eq!(loaded.digest(), machine.state.digest());
    assert_eq!(loaded.next_due(), machine.state.next_due());
    loaded.assert_derived();
    assert_eq!(format!("{:?}", sealed(3)), "Sealed(8 bytes)");
}
