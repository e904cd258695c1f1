//! Consumers that do not acknowledge: deadlines, suspension and expiring waivers.

use super::machine::{Machine, consumer, name};
use crate::{
    access::token::Role,
    command::{IssueToken, PutConsumer, RaiseLevel, RenewToken, WaiveReceipt},
    feed::silence::SilencePolicy,
    level::Level,
    outcome::CommandEffect,
    refusal::Code,
    time::Span,
};

fn waive(revision: u64, ttl: Span) -> WaiveReceipt {
    WaiveReceipt { consumer: name("edge"), revision, reason: "it is being moved".into(), lasts: ttl }
}

/// With a consumer of two outstanding events.
fn silent() -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    let silence = SilencePolicy {
        rotated_within: Span::minutes(10),
        revoked_within: Span::minutes(10),
        suspend_after: Span::hours(1),
        ..SilencePolicy::default()
    };
    machine.ok(PutConsumer { silence, ..consumer("edge", true) });
    machine.append_events(2);
    machine.deliver("edge");
    machine
}

fn outstanding(machine: &Machine) -> usize {
    machine.state.outstanding_events(&machine.consumer("edge")).count()
}

#[test]
fn a_silent_consumer_is_suspended_until_it_acknowledges() {
    let mut machine = silent();
    let suspended = |machine: &Machine| {
        let row = machine.consumer("edge");
        machine.state.suspending_event(&row, machine.now).map(|event| event.revision)
    };
    machine.wait(Span::minutes(69));
    assert_eq!(suspended(&machine), None);
    machine.wait(Span::minutes(1));
    assert_eq!(suspended(&machine), Some(1));
    machine.enforce("edge", 1);
    assert_eq!(suspended(&machine), Some(2));
    machine.enforce("edge", 2);
    assert_eq!(suspended(&machine), None);
    let row = machine.consumer("edge");
    assert_eq!((row.received_after, row.enforced_after), (Span::minutes(70), Span::minutes(70)));
}

#[test]
fn a_waiver_needs_another_person_and_expires() {
    let mut machine = silent();
    machine.refused_by("edge team", Code::OwnWaiver, waive(1, Span::days(1)));
    machine.ok(IssueToken {
        name: name("edge-1"),
        principal: "eve".into(),
        role: Role::Consumer,
        consumer: Some(name("edge")),
        hash: [7; 32],
        expires: None,
        reason: String::new(),
        environments: Vec::new(),
        owners: Vec::new(),
        identity: None,
        terms: Default::default(),
    });
    machine.refused_by("eve", Code::OwnWaiver, waive(0, Span::days(1)));
    machine.ok_by("bob", waive(1, Span::days(1)));
    assert_eq!(outstanding(&machine), 1);
    machine.ok_by("bob", waive(2, Span::days(2)));
    assert_eq!(outstanding(&machine), 0);
    machine.wait(Span::days(1));
    assert_eq!(outstanding(&machine), 1, "the first is outstanding again");
    machine.ok_by("bob", waive(0, Span::days(3)));
    machine.wait(Span::days(2));
    assert_eq!(outstanding(&machine), 0, "both were given a later end");
    machine.enforce("edge", 2);
    machine.wait(Span::days(1));
    assert_eq!(outstanding(&machine), 1, "what was enforced meanwhile stays so");
    assert!(machine.consumer("edge").waived_until.is_empty());
}

#[test]
fn a_consumer_token_is_extended_when_renewed_in_its_last_third() {
    let mut machine = silent();
    let token = |text: &str, role, expires| IssueToken {
        name: name(text),
        principal: text.into(),
        role,
        consumer: (role == Role::Consumer).then(|| name("edge")),
        hash: [7; 32],
        expires,
        reason: String::new(),
        environments: Vec::new(),
        owners: Vec::new(),
        identity: None,
        terms: Default::default(),
    };
    let renew = |text: &str| RenewToken { name: name(text) };
    let end = Some(machine.now.plus(Span::days(90)));
    machine.ok(token("agent", Role::Consumer, end));
    machine.ok(token("person", Role::Operator, end));
    machine.wait(Span::days(59));
    assert_eq!(machine.ok(renew("agent")), CommandEffect::Unchanged);
    machine.wait(Span::days(1));
    assert_eq!(machine.ok(renew("person")), CommandEffect::Unchanged);
    assert_eq!(machine.ok(renew("agent")), CommandEffect::Changed);
    let expires = |machine: &Machine| machine.state.tokens().get(&name("agent")).unwrap().expires;
    assert_eq!(expires(&machine), Some(machine.now.plus(Span::days(90))));
    let issued = machine.state.tokens().get(&name("agent")).unwrap().issued;
    for _ in 0..6 {
        machine.wait(Span::days(61));
        machine.ok(renew("agent"));
    }
    assert_eq!(expires(&machine), Some(issued.plus(Span::days(365))), "renewals stop after a year");
    machine.refused(Code::UnknownToken, renew("nobody"));
}
