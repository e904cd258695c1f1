//! A policy decision is attached to its command, audited, and valid only while the policies are unchanged.

use super::{Machine, lease::machine, name};
use crate::{
    access::decision::{DecisionVerdict, PolicyDecision},
    actor::with_idempotency_key,
    caps,
    command::{PutPolicy, RemovePolicy},
    outcome::CommandEffect,
    refusal::Code,
    time::Span,
};

fn actor_with_decision(machine: &Machine, verdict: DecisionVerdict) -> String {
    let decision = PolicyDecision {
        policy_version: machine.state.policy_version(),
        verdict,
        request: r#"{"a":1}"#.into(),
    };
    decision.attach("alice")
}

fn denied() -> DecisionVerdict {
    DecisionVerdict::Denied { reason: "policy `night` forbids it".into() }
}

fn policy(text: &str) -> PutPolicy {
    PutPolicy { name: name("night"), text: text.into() }
}

#[test]
fn a_refusal_by_policy_names_it_and_changes_nothing() {
    let mut machine = machine();
    let stamped = super::lease::issue("nightly");
    let actor = actor_with_decision(&machine, denied());
    let before = machine.state.content_digest();
    let refusal = machine.state.apply(&crate::command::StampedCommand {
        at: machine.now,
        actor: actor.into(),
        command: stamped.clone().into(),
    });
    assert_eq!(refusal.unwrap_err().code, Code::DeniedByPolicy);
    assert_eq!(machine.state.content_digest(), before);
    let last = machine.state.audit().values().next_back().unwrap();
    assert_eq!((last.actor.as_str(), last.action.as_str()), ("alice", "lease.issue"));
    assert_eq!(last.detail, "policy `night` forbids it");
    assert!(machine.state.recorded_requests().values().all(|row| row.denied && row.request == r#"{"a":1}"#));

    let allowed = actor_with_decision(&machine, DecisionVerdict::Allowed { by: "policy `day`".into() });
    machine.ok_by(&allowed, stamped);
    let last = machine.state.audit().values().next_back().unwrap();
    assert_eq!(last.detail, "role reader at db for task nightly; lease-1; policy `day`");
}

#[test]
fn a_decision_from_outdated_policies_is_refused() {
    let mut machine = machine();
    let allowed = actor_with_decision(&machine, DecisionVerdict::Allowed { by: String::new() });
    machine.ok(policy("forbid (principal, action, resource);"));
    let stale = machine.state.apply(&crate::command::StampedCommand {
        at: machine.now,
        actor: with_idempotency_key(&allowed, "k1").into(),
        command: super::lease::issue("nightly").into(),
    });
    assert_eq!(stale.unwrap_err().code, Code::PoliciesChanged);
    let allowed = actor_with_decision(&machine, DecisionVerdict::Allowed { by: String::new() });
    for _ in 0..2 {
        let applied = machine.ok_by(&with_idempotency_key(&allowed, "k1"), super::lease::issue("nightly"));
        assert_eq!(applied.to_owned(), CommandEffect::Requested(crate::name::GrantId::lease(1)));
    }
}

#[test]
fn policies_have_a_text_within_the_limit() {
    let mut machine = machine();
    machine.refused(Code::TextRequired, policy(" \n"));
    machine.refused(Code::TooLong, policy(&"x".repeat(caps::POLICY_BYTES + 1)));
    machine.ok(policy("a"));
    assert_eq!(machine.ok(policy("a")), CommandEffect::Unchanged);
    machine.ok(RemovePolicy { name: name("night") });
    machine.refused(Code::UnknownPolicy, RemovePolicy { name: name("night") });
}

#[test]
fn identical_requests_are_recorded_once_an_hour() {
    let mut machine = machine();
    let send_request = |machine: &mut Machine| {
        let allowed = actor_with_decision(machine, DecisionVerdict::Allowed { by: String::new() });
        machine.ok_by(&allowed, super::lease::end_task("nightly"));
    };
    send_request(&mut machine);
    send_request(&mut machine);
    assert_eq!(machine.state.recorded_requests().len(), 1);
    machine.wait(Span::hours(1));
    send_request(&mut machine);
    assert_eq!(machine.state.recorded_requests().len(), 2);
}
