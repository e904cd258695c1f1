//! Tasks with steps: each step has its own logins, and subtasks end with their parent.

use super::{
    Machine,
    lease::{create_login, end_task, issue, issue_lease, lease, machine, template},
    machine::{identity, revoke, target},
    name,
};
use crate::{
    command::{EnterStep, IssueLease, PutLeaseTemplate, StartTask},
    features::leases::task::{TaskLogin, TaskStep},
    feed::event::{ReasonCode, RevocationSubject},
    outcome::CommandEffect,
    process::grant::GrantStage,
    refusal::Code,
    time::Span,
};

fn step(text: &str, target_name: &str) -> TaskStep {
    let login = TaskLogin { target: name(target_name), role: "reader".into() };
    TaskStep { name: text.into(), logins: [login].into() }
}

fn task(text: &str, by: &str, steps: Vec<TaskStep>) -> StartTask {
    StartTask {
        name: name(text),
        identity: name(by),
        steps,
        parent: None,
        on_behalf_of: "ann".into(),
        ttl: Span(0),
    }
}

fn subtask(text: &str, parent: &str, steps: Vec<TaskStep>) -> StartTask {
    StartTask { parent: Some(name(parent)), on_behalf_of: String::new(), ..task(text, "agent", steps) }
}

fn enter(task: &str, step: &str) -> EnterStep {
    EnterStep { task: name(task), step: step.into() }
}

fn issue_at(target_name: &str, identity: &str, task: &str) -> IssueLease {
    IssueLease { target: name(target_name), identity: name(identity), ..issue(task) }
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
    machine.refused(Code::OutsideStep, issue_at("db", "report", "nightly"));
    machine.ok(enter("nightly", "extract"));
    let first = issue_lease(&mut machine, issue_at("db", "report", "nightly"));
    create_login(&mut machine, first);
    assert_eq!(lease(&machine, first).lease.unwrap().step, "extract");
    machine.refused(Code::OutsideStep, issue_at("warehouse", "report", "nightly"));
    machine.refused(Code::OutsideStep, issue_at("db", "agent", "nightly"));

    machine.ok(enter("nightly", "load"));
    assert_eq!(lease(&machine, first).stage, GrantStage::Retire);
    machine.refused(Code::OutsideStep, issue_at("db", "report", "nightly"));
    let second = issue_lease(&mut machine, issue_at("warehouse", "report", "nightly"));
    machine.refused(Code::OutsideStep, enter("nightly", "extract"));
    machine.refused(Code::OutsideStep, enter("nightly", "unload"));
    assert_eq!(machine.ok(enter("nightly", "load")), CommandEffect::Unchanged);

    machine.ok(end_task("nightly"));
    assert!(lease(&machine, second).ended.is_some());
    machine.refused(Code::TaskOver, issue_at("warehouse", "report", "nightly"));
    machine.refused(Code::TaskOver, enter("nightly", "load"));
    assert_eq!(machine.ok(end_task("nightly")), CommandEffect::Unchanged);
    machine.ok(task("nightly", "report", vec![step("again", "db")]));
}

#[test]
fn a_subtask_is_limited_to_its_parent_step_and_ends_with_its_parent() {
    let mut machine = with_task();
    machine.ok(enter("nightly", "extract"));
    machine.refused(Code::BeyondParent, subtask("sum", "nightly", vec![step("sum", "warehouse")]));
    let for_another =
        StartTask { on_behalf_of: "bob".into(), ..subtask("sum", "nightly", vec![step("sum", "db")]) };
    machine.refused(Code::BeyondParent, for_another);
    machine.ok(subtask("sum", "nightly", vec![step("sum", "db")]));
    machine.ok(enter("sum", "sum"));
    let lease_id = issue_lease(&mut machine, issue_at("db", "agent", "sum"));
    let detail = machine.state.audit().values().next_back().unwrap().detail;
    assert!(detail.contains("part of nightly by report, on behalf of ann"), "{detail}");

    for (number, parent) in ["sum", "part-0"].into_iter().enumerate() {
        machine.ok(subtask(&format!("part-{number}"), parent, vec![step("s", "db")]));
        machine.ok(enter(&format!("part-{number}"), "s"));
    }
    machine.refused(Code::BeyondParent, subtask("deeper", "part-1", vec![step("s", "db")]));

    let records = machine.state.audit_head().sequence;
    machine.ok(revoke(RevocationSubject::Identity(name("report")), ReasonCode::Hold));
    assert_eq!(machine.state.audit_head().sequence, records + 1, "the hold writes one audit record");
    assert!(lease(&machine, lease_id).ended.is_some());
    machine.refused(Code::TaskOver, issue_at("db", "agent", "sum"));
    machine.refused(Code::TaskOver, enter("part-1", "s"));
}

#[test]
fn a_lease_expires_no_later_than_its_task() {
    let mut machine = with_task();
    let short = StartTask { ttl: Span::minutes(5), ..task("short", "report", vec![step("s", "db")]) };
    machine.ok(short);
    machine.refused(Code::AlreadyExists, task("short", "report", vec![step("s", "db")]));
    machine.ok(enter("short", "s"));
    let id = issue_lease(&mut machine, issue_at("db", "report", "short"));
    assert_eq!(lease(&machine, id).expires, Some(machine.now.plus(Span::minutes(5))));
    machine.refused(Code::TextRequired, task("none", "report", Vec::new()));
    machine.refused(Code::AlreadyExists, task("two", "report", vec![step("s", "db"), step("s", "db")]));
    machine.refused(Code::UnknownTask, subtask("p", "nobody", vec![step("s", "db")]));
}
