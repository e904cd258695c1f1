//! Approvals of single calls at gates.

use std::collections::BTreeMap;

use super::{Machine, machine::identity, name};
use crate::{
    RestoreParams, State, caps,
    command::{
        ApproveCall, Command, ConfirmRestore, DenyCall, LockIdentity, RaiseLevel, RemoveIdentity,
        RequestApproval, UnlockIdentity, UseApproval,
    },
    features::gates::approval::{Approval, ApprovalStage, GatedCall},
    finding::{Finding, Kind},
    ledger::{FeedRecord, LedgerChainError, LedgerEntry},
    level::Level,
    name::ApprovalId,
    outcome::CommandEffect,
    refusal::Code,
    resource::notification::ResourceSelector,
    time::{Span, Time},
};

#[test]
fn an_approval_can_be_used_only_once() {
    let mut machine = machine();
    let id = request_approval(&mut machine, request("secret-argument"));
    assert_eq!(machine.ok(request("secret-argument")), CommandEffect::Unchanged);
    machine.refused(Code::ApprovalOver, UseApproval { id });
    let [finding] = &waiting_findings(&machine)[..] else { panic!("one") };
    assert_eq!(finding.next_step, format!("revolve approval approve {id}"));
    assert_eq!(
        finding.text,
        format!(
            "Identity `orders` requests approval for one call through the gate's listener `tools`, as part \
             of task `nightly`. Approve the call, or deny it with `revolve approval deny {id} --reason \
             REASON`. The call is: tools/call refund."
        )
    );

    machine.ok_by("ann", ApproveCall { id });
    assert_eq!(waiting_findings(&machine), []);
    machine.ok(UseApproval { id });
    machine.refused(Code::ApprovalOver, UseApproval { id });
    machine.refused(Code::ApprovalOver, ApproveCall { id });
    assert_eq!(machine.state.approvals().get(&id).unwrap().call.text, "");
    assert_ne!(
        request_approval(&mut machine, request("secret-argument")),
        id,
        "even in the same millisecond"
    );

    let details: Vec<String> = machine.state.audit().values().map(|record| record.detail.clone()).collect();
    assert!(details.iter().any(|detail| detail.contains(&request("secret-argument").call.digest())));
    assert!(details.iter().any(|detail| detail == "approved by ann"));
    assert!(details.iter().all(|detail| !detail.contains("secret-argument")));
}

#[test]
fn an_approval_applies_only_to_an_identical_call() {
    let mut machine = machine();
    machine.ok(identity("other"));
    let id = request_approval(&mut machine, request("1"));
    machine.ok(ApproveCall { id });
    let call = || request("1").call;
    for other in [
        request("2").call,
        GatedCall { identity: name("other"), ..call() },
        GatedCall { task: "other".into(), ..call() },
        GatedCall { listener: "other".into(), ..call() },
        GatedCall { target: "other".into(), ..call() },
        GatedCall { operation: "other".into(), ..call() },
    ] {
        assert_eq!(machine.state.open_approval_for(&other, machine.now), None);
    }
    assert_eq!(request_approval(&mut machine, RequestApproval { gate: name("second"), call: call() }), id);
}

#[test]
fn a_denial_withdraws_an_approval_and_stands_until_it_expires() {
    let mut machine = machine();
    let id = request_approval(&mut machine, request("1"));
    machine.ok(ApproveCall { id });
    machine.refused(Code::TextRequired, DenyCall { id, reason: String::new() });
    machine.ok(DenyCall { id, reason: "too much".into() });
    machine.refused(Code::ApprovalOver, UseApproval { id });
    machine.refused(Code::ApprovalOver, ApproveCall { id });
    assert_eq!((request_approval(&mut machine, request("1")), waiting_findings(&machine)), (id, Vec::new()));
    machine.wait(caps::APPROVAL_TTL);
    assert_ne!(request_approval(&mut machine, request("1")), id);
    machine.refused(Code::UnknownApproval, ApproveCall { id });
}

#[test]
fn requests_and_approvals_expire() {
    let mut machine = machine();
    let (ignored, unused) =
        (request_approval(&mut machine, request("1")), request_approval(&mut machine, request("2")));
    machine.wait(Span::minutes(30));
    machine.ok(ApproveCall { id: unused });
    machine.wait(Span::minutes(30));
    assert_eq!(waiting_findings(&machine), []);
    machine.refused(Code::ApprovalOver, ApproveCall { id: ignored });
    assert!(machine.state.approvals().get(&unused).unwrap().is_open(machine.now));
    machine.wait(Span::minutes(30));
    machine.refused(Code::ApprovalOver, UseApproval { id: unused });
}

#[test]
fn oversized_or_unprintable_calls_are_refused() {
    let mut machine = machine();
    machine.refused(Code::TooLong, request(&"x".repeat(caps::APPROVAL_CALL_BYTES + 1)));
    for text in ["", "\u{202e}evil", "\u{1b}[2J", "\u{430}dmin", "a\rb"] {
        machine.refused(Code::InvalidRequest, request(text));
    }
}

#[test]
fn one_identity_cannot_crowd_out_the_others() {
    let mut machine = machine();
    let ids: Vec<_> = (0..caps::MAX_APPROVALS_PER_IDENTITY)
        .map(|number| request_approval(&mut machine, request(&number.to_string())))
        .collect();
    machine.ok(DenyCall { id: ids[0], reason: "no".into() });
    machine.refused(Code::TooManyApprovals, request("more"));
    assert_eq!(request_approval(&mut machine, request("1")), ids[1]);
    machine.ok(identity("other"));
    let others = |text| RequestApproval {
        call: GatedCall { identity: name("other"), ..request(text).call },
        ..request("")
    };
    let id = request_approval(&mut machine, others("1"));

    let closed =
        Approval { stage: ApprovalStage::Closed, ..machine.state.approvals().get(&id).unwrap().clone() };
    for id in (0..caps::MAX_APPROVALS as u64).map(ApprovalId) {
        machine.state.features.gates.approvals.put(id, Approval { id, ..closed.clone() });
    }
    machine.refused(Code::TooManyApprovals, others("2"));
    machine.wait(caps::APPROVAL_TTL);
    request_approval(&mut machine, others("2"));
    assert_eq!(machine.state.approvals().len(), 1);
}

#[test]
fn locking_or_removing_an_identity_closes_its_approvals() {
    let mut machine = machine();
    let id = request_approval(&mut machine, request("1"));
    machine.ok(ApproveCall { id });
    machine.ok(LockIdentity { name: name("orders"), reason: "why".into() });
    machine.refused(Code::IdentityLocked, request("1"));
    machine.ok(UnlockIdentity { name: name("orders"), reason: "why".into() });
    machine.refused(Code::ApprovalOver, UseApproval { id });

    let id = request_approval(&mut machine, request("1"));
    machine.ok(ApproveCall { id });
    machine.ok(RemoveIdentity { name: name("orders") });
    machine.ok(identity("orders"));
    machine.refused(Code::ApprovalOver, UseApproval { id });
}

#[test]
fn an_approval_from_a_backup_is_not_used_again() {
    let mut machine = machine();
    let id = request_approval(&mut machine, request("1"));
    machine.ok(ApproveCall { id });
    let (at, seen) = (machine.now, FeedRecord::default());
    let how = RestoreParams { consumer_records: seen, ..super::restore_params(at) };
    machine.state.restore(Vec::<Result<LedgerEntry, LedgerChainError>>::new(), &how).unwrap();
    machine.refused(Code::Observing, request("1"));
    machine.ok(ConfirmRestore { reason: "seen".into() });
    machine.refused(Code::ApprovalOver, UseApproval { id });
    assert_ne!(request_approval(&mut machine, request("1")), id);
}

pub(super) fn golden_commands() -> Vec<Command> {
    let id = ApprovalId(3);
    let deny = DenyCall { id, reason: "why".into() };
    vec![request("{}").into(), ApproveCall { id }.into(), deny.into(), UseApproval { id }.into()]
}

pub(super) fn write_golden_rows(machine: &mut Machine) {
    let RequestApproval { gate, call } = request("{}");
    let (id, stage, decided_by, reason) = (ApprovalId(3), ApprovalStage::Denied, "ann".into(), "why".into());
    let row = Approval { id, call, gate, stage, requested: Time(4), expires: Time(5), decided_by, reason };
    machine.state.features.gates.approvals.put(id, row);
}

/// A move of the property tests.
pub(super) fn any_move(state: &State, number: u8) -> Command {
    let id = state.approvals().keys().next_back().copied().unwrap_or_default();
    match number % 5 {
        0 => ApproveCall { id }.into(),
        1 => DenyCall { id, reason: "no".into() }.into(),
        2 => UseApproval { id }.into(),
        _ => request(&(number / 64).to_string()).into(),
    }
}

fn machine() -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::THIRD });
    machine
}

fn request(text: &str) -> RequestApproval {
    let call = GatedCall {
        identity: name("orders"),
        task: "nightly".into(),
        listener: "tools".into(),
        target: "db".into(),
        operation: "tools/call refund".into(),
        text: text.into(),
    };
    RequestApproval { gate: name("gate"), call }
}

fn request_approval(machine: &mut Machine, request: RequestApproval) -> ApprovalId {
    machine.ok(request.clone());
    machine.state.open_approval_for(&request.call, machine.now).unwrap().id
}

fn waiting_findings(machine: &Machine) -> Vec<Finding> {
    machine.state.findings_of_kinds(
        [Kind::ApprovalWaiting],
        &ResourceSelector::default(),
        machine.now,
        &BTreeMap::new(),
    )
}
