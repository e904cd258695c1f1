//! Tasks with steps: each has its own logins, and what was handed on ends with the whole.

use super::{
    Machine,
    lease::{ask, by_task, issue, lease, machine, make, template},
    machine::{identity, revoke, target},
    name,
};
use crate::{
    command::{EnterStep, IssueLease, PutLeaseTemplate, StartTask},
    feed::event::{ReasonCode, RevocationSubject},
    outcome::CommandEffect,
    process::{
        grant::GrantStage,
        task::{TaskLogin, TaskStep},
    },
    refusal::Code,
    time::Span,
};

fn step(text: &str, at: &str) -> TaskStep {
    let login = TaskLogin { target: name(at), role: "reader".into() };
    TaskStep { name: text.into(), logins: [login].into() }
}

fn task(text: &str, by: &str, steps: Vec<TaskStep>) -> StartTask {
    StartTask {
        name: name(text),
        identity: name(by),
        steps,
        parent: None,
        on_behalf_of: "ann".into(),
        lasts: Span(0),
    }
}

fn part(text: &str, of: &str, steps: Vec<TaskStep>) -> StartTask {
    StartTask { parent: Some(name(of)), on_behalf_of: String::new(), ..task(text, "agent", steps) }
}

fn enter(task: &str, step: &str) -> EnterStep {
    EnterStep { task: name(task), step: step.into() }
}

fn at(at: &str, identity: &str, task: &str) -> IssueLease {
    IssueLease { target: name(at), identity: name(identity), ..issue(task) }
}

/// `report` and `agent` may read at `db` and `warehouse`; the task `nightly` extracts from one and loads into the other.
fn with_task() -> Machine {
    let mut machine = machine();
    machine.ok(identity("agent"));
    machine.ok(target("warehouse"));
    let identities = [name("report"), name("agent")];
    machine.ok(PutLeaseTemplate { identities: identities.clone().into(), at_once: 0, ..template() });
    machine.ok(PutLeaseTemplate {
        name: name("read-warehouse"),
        target: name("warehouse"),
        identities: identities.into(),
        at_once: 0,
        ..template()
    });
    machine.ok(task("nightly", "report", vec![step("extract", "db"), step("load", "warehouse")]));
    machine
}

#[test]
fn a_step_has_its_own_logins_and_no_others() {
    let mut machine = with_task();
    machine.refused(Code::OutsideStep, at("db", "report", "nightly"));
    machine.ok(enter("nightly", "extract"));
    let first = ask(&mut machine, at("db", "report", "nightly"));
    make(&mut machine, first);
    assert_eq!(lease(&machine, first).lease.unwrap().step, "extract");
    machine.refused(Code::OutsideStep, at("warehouse", "report", "nightly"));
    machine.refused(Code::OutsideStep, at("db", "agent", "nightly"));

    machine.ok(enter("nightly", "load"));
    assert_eq!(lease(&machine, first).stage, GrantStage::Retire);
    machine.refused(Code::OutsideStep, at("db", "report", "nightly"));
    let second = ask(&mut machine, at("warehouse", "report", "nightly"));
    machine.refused(Code::OutsideStep, enter("nightly", "extract"));
    machine.refused(Code::OutsideStep, enter("nightly", "unload"));
    assert_eq!(machine.ok(enter("nightly", "load")), CommandEffect::Unchanged);

    machine.ok(by_task("nightly"));
    assert!(lease(&machine, second).ended.is_some());
    machine.refused(Code::TaskOver, at("warehouse", "report", "nightly"));
    machine.refused(Code::TaskOver, enter("nightly", "load"));
    assert_eq!(machine.ok(by_task("nightly")), CommandEffect::Unchanged);
    machine.ok(task("nightly", "report", vec![step("again", "db")]));
}

#[test]
fn what_is_handed_on_is_no_more_than_there_is_and_ends_with_it() {
    let mut machine = with_task();
    machine.ok(enter("nightly", "extract"));
    machine.refused(Code::BeyondParent, part("sum", "nightly", vec![step("sum", "warehouse")]));
    let for_another =
        StartTask { on_behalf_of: "bob".into(), ..part("sum", "nightly", vec![step("sum", "db")]) };
    machine.refused(Code::BeyondParent, for_another);
    machine.ok(part("sum", "nightly", vec![step("sum", "db")]));
    machine.ok(enter("sum", "sum"));
    let lent = ask(&mut machine, at("db", "agent", "sum"));
    let said = machine.state.audit().values().next_back().unwrap().detail;
    assert!(said.contains("part of nightly by report, on behalf of ann"), "{said}");

    for (number, whole) in ["sum", "part-0"].into_iter().enumerate() {
        machine.ok(part(&format!("part-{number}"), whole, vec![step("s", "db")]));
        machine.ok(enter(&format!("part-{number}"), "s"));
    }
    machine.refused(Code::BeyondParent, part("deeper", "part-1", vec![step("s", "db")]));

    let records = machine.state.audit_head().sequence;
    machine.ok(revoke(RevocationSubject::Identity(name("report")), ReasonCode::Hold));
    assert_eq!(machine.state.audit_head().sequence, records + 1, "all of it is one entry");
    assert!(lease(&machine, lent).ended.is_some());
    machine.refused(Code::TaskOver, at("db", "agent", "sum"));
    machine.refused(Code::TaskOver, enter("part-1", "s"));
}

#[test]
fn a_lease_ends_with_the_time_of_its_task() {
    let mut machine = with_task();
    let short = StartTask { lasts: Span::minutes(5), ..task("short", "report", vec![step("s", "db")]) };
    machine.ok(short);
    machine.refused(Code::AlreadyExists, task("short", "report", vec![step("s", "db")]));
    machine.ok(enter("short", "s"));
    let id = ask(&mut machine, at("db", "report", "short"));
    assert_eq!(lease(&machine, id).expires, Some(machine.now.plus(Span::minutes(5))));
    machine.refused(Code::TextRequired, task("none", "report", Vec::new()));
    machine.refused(Code::AlreadyExists, task("two", "report", vec![step("s", "db"), step("s", "db")]));
    machine.refused(Code::UnknownTask, part("p", "nobody", vec![step("s", "db")]));
}
