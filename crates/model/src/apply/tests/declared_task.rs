//! Declared tasks: a workload may only enter the steps that another principal has declared.

use super::{
    Machine,
    access::token,
    lease::{create_login, end_task, issue, lease, machine, template},
    machine::identity,
    name,
};
use crate::{
    access::{
        decision::{DecisionVerdict, PolicyDecision},
        token::{Role, TokenTerms},
    },
    command::{
        Command, DeclareTask, EnterStep, IssueLease, IssueToken, LockIdentity, PutIdentity, PutLeaseTemplate,
        RemoveIdentity, RenewLease, StartTask, actor_with_token,
    },
    features::leases::task::{TaskLogin, TaskStep},
    finding::Kind,
    name::GrantId,
    outcome::CommandEffect,
    refusal::Code,
    resource::identity::{DeclaredTasks, WorkloadAuthentication},
    time::Span,
};

const POD: &str = "/kubernetes.io/pod/uid";

#[test]
fn a_workload_may_use_only_the_current_step_of_a_declared_task() {
    let (mut machine, report, queue) = with_declarer();
    machine.refused_by(&report, Code::OutsideTask, issue("mine"));
    machine.refused_by(&report, Code::OutsideTask, start("mine", "report", None, "reader"));
    machine.refused_by(&report, Code::OutsideTask, declare("mine"));
    machine.refused_by(&report, Code::OutsideTask, enter("mine", "read"));
    machine.refused_by("admin", Code::OutsideTask, issue("mine"));
    assert_eq!(outside_task_count(&machine, "report"), 4);

    machine.ok_by(&queue, declare("nightly"));
    machine.refused_by(&report, Code::OutsideStep, issue("nightly"));
    machine.ok_by(&report, enter("nightly", "read"));
    let first = issue_as(&mut machine, &report, issue("nightly"));
    machine.refused_by(&report, Code::OutsideStep, IssueLease { role: "writer".into(), ..issue("nightly") });
    machine.refused_by(&report, Code::OutsideStep, IssueLease { step: "write".into(), ..issue("nightly") });
    machine.refused_by(&report, Code::OutsideTask, issue("another-name"));
    machine.ok_by(&report, enter("nightly", "write"));
    assert!(lease(&machine, first).ended.is_some());
    machine.refused_by(&report, Code::OutsideStep, enter("nightly", "read"));
    machine.ok_by(&report, end_task("nightly"));
    machine.refused_by(&report, Code::TaskOver, issue("nightly"));
    assert_eq!(outside_task_count(&machine, "report"), 10);
}

#[test]
fn only_a_listed_identity_may_declare_tasks_and_it_gets_no_login() {
    let (mut machine, _, queue) = with_declarer();
    let other = workload(&mut machine, "other", "other", &[]);
    machine.refused_by(&other, Code::OutsideTask, declare("nightly"));
    machine.refused_by(&queue, Code::OutsideTask, DeclareTask { identity: name("other"), ..declare("t") });
    machine.ok_by(&other, start("own", "other", None, "reader"));
    machine.ok_by(&other, enter("own", "read"));
    machine.refused_by(&other, Code::OutsideTask, start("part", "report", Some("own"), "reader"));
    assert_eq!(outside_task_count(&machine, "other"), 2);

    machine.ok_by(&queue, declare("nightly"));
    machine.refused_by(&queue, Code::OutsideTask, enter("nightly", "read"));
    machine.refused_by(&queue, Code::NotLeased, IssueLease { identity: name("queue"), ..issue("nightly") });
    machine.refused(Code::InUse, RemoveIdentity { name: name("queue") });
    machine.refused(Code::InvalidRequest, report_with(&["report"]));
}

#[test]
fn a_proof_that_also_matches_the_workload_cannot_declare_tasks() {
    let (mut machine, ..) = with_declarer();
    machine.ok(PutIdentity { authentication: report_with(&[]).authentication, ..identity("queue") });
    let both = workload(&mut machine, "both", "queue", &[("sub", "report")]);
    machine.refused_by(&both, Code::OutsideTask, declare("nightly"));
    let queue = workload(&mut machine, "only-queue", "queue", &[("sub", "queue")]);
    machine.ok_by(&queue, declare("nightly"));
}

#[test]
fn a_subtask_cannot_exceed_its_parent() {
    let (mut machine, report, queue) = with_declarer();
    machine.ok_by(&queue, declare("yesterday"));
    machine.ok(end_task("yesterday"));
    machine.ok_by(&queue, bound_task("nightly", "run_id", "7"));
    machine.ok_by(&report, enter("nightly", "read"));
    machine.refused_by(&report, Code::BeyondParent, start("part", "report", Some("nightly"), "writer"));
    machine.refused_by(&report, Code::AlreadyExists, start("yesterday", "report", Some("nightly"), "reader"));
    machine.ok_by(&report, start("part", "report", Some("nightly"), "reader"));
    let second = workload(&mut machine, "second", "report", &[("run_id", "8")]);
    machine.refused_by(&second, Code::OutsideTask, enter("part", "read"));
    machine.ok_by(&report, enter("part", "read"));
    let id = issue_as(&mut machine, &report, issue("part"));
    machine.ok_by(&report, enter("nightly", "write"));
    assert!(lease(&machine, id).ended.is_some());
}

#[test]
fn another_run_neither_uses_nor_ends_a_bound_task() {
    let (mut machine, report, queue) = with_declarer();
    let second = workload(&mut machine, "second", "report", &[("run_id", "8"), (POD, "b")]);
    let unproven = workload(&mut machine, "unproven", "report", &[]);
    for (task, claim, value) in [("one", "run_id", "7"), ("two", "/run_id", "7"), ("three", POD, "a")] {
        machine.ok_by(&queue, bound_task(task, claim, value));
        machine.ok_by(&report, enter(task, "read"));
        let id = issue_as(&mut machine, &report, issue(task));
        create_login(&mut machine, id);
        let renew = RenewLease { id, ttl: Span::minutes(30), from: String::new() };
        for other_run in [&second, &unproven] {
            machine.refused_by(other_run, Code::OutsideTask, enter(task, "write"));
            machine.refused_by(other_run, Code::OutsideTask, issue(task));
            machine.refused_by(other_run, Code::OutsideTask, renew.clone());
            machine.refused_by(other_run, Code::OutsideTask, end_task(task));
            machine.refused_by(other_run, Code::OutsideTask, start("part", "report", Some(task), "reader"));
        }
        machine.ok_by(&report, renew);
        machine.ok_by(&queue, end_task(task));
    }
    assert_eq!(outside_task_count(&machine, "report"), 30);
    let without_issuer = DeclareTask { identity: name("other"), ..bound_task("t", "run_id", "7") };
    machine.refused(Code::InvalidRequest, without_issuer);
    machine.refused(Code::TextRequired, bound_task("t", "run_id", ""));
}

#[test]
fn a_task_holds_only_while_its_author_may_declare() {
    let (mut machine, report, queue) = with_declarer();
    let growth_count = |machine: &Machine| {
        machine.state.recorded_finding(Kind::PrivilegeGrown, "identity/report").map(|it| it.count)
    };
    let before = growth_count(&machine);
    machine.ok_by(&queue, declare("nightly"));
    machine.ok_by("ann", declare("by-hand"));
    machine.ok(report_with(&[]));
    machine.refused_by(&report, Code::OutsideTask, enter("nightly", "read"));
    machine.ok_by(&report, enter("by-hand", "read"));

    assert_eq!(growth_count(&machine), before);
    machine.ok(report_with(&["queue"]));
    assert!(growth_count(&machine) > before);
    machine.ok_by(&report, enter("nightly", "read"));
    machine.ok(LockIdentity { name: name("queue"), reason: "stolen".into() });
    machine.refused_by(&report, Code::OutsideTask, issue("nightly"));
}

#[test]
fn tasks_and_leases_record_their_requester_and_policies() {
    let (mut machine, report, queue) = with_declarer();
    machine.ok_by(&queue, bound_task("nightly", "ticket", "T-1"));
    let declared = machine.state.tasks().get(&name("nightly")).unwrap().origin.clone().unwrap();
    assert_eq!((declared.by.as_str(), declared.proof.as_str()), ("queue", "workload proof: sub of iss"));

    machine.ok_by(&report, enter("nightly", "read"));
    let verdict = DecisionVerdict::Allowed { by: "policies `day`, `office`".into() };
    let decision =
        PolicyDecision { policy_version: machine.state.policy_version(), verdict, request: "{}".into() };
    let id = issue_as(&mut machine, &decision.attach(&report), issue("nightly"));
    assert_eq!(lease(&machine, id).requester, "report");
    let origin = machine.state.origin_of(id).unwrap();
    assert_eq!(origin.policies, ["day", "office"]);
    assert_eq!(origin.claims.keys().collect::<Vec<_>>(), [POD, "run_id", "ticket"]);
}

/// An identity, a task and an origin with every field set.
pub(super) fn write_golden_rows(machine: &mut Machine) {
    let (mut source, report, queue) = with_declarer();
    source.ok_by(&queue, bound_task("declared", "run_id", "7"));
    source.ok_by(&report, enter("declared", "read"));
    let id = issue_as(&mut source, &report, issue("declared"));
    machine.state.write_identity(report_with(&["queue"]));
    machine
        .state
        .features
        .leases
        .tasks
        .put(name("declared"), source.state.tasks().get(&name("declared")).unwrap().clone());
    machine.state.features.leases.origins.put(id, source.state.origin_of(id).unwrap().clone());
}

/// A move of the property tests.
pub(super) fn any_move(number: u8) -> Command {
    let (identity_name, logins) = (name("orders"), [].into());
    match number % 4 {
        0 => PutIdentity { declared_tasks: Some(Box::default()), ..identity("orders") }.into(),
        1 => {
            let steps = vec![TaskStep { name: "read".into(), logins }];
            DeclareTask { identity: identity_name, steps, ..declare("nightly") }.into()
        }
        2 => enter("nightly", "read").into(),
        _ => end_task("nightly").into(),
    }
}

/// `queue` declares the tasks of `report`. Returns their actors.
pub(super) fn with_declarer() -> (Machine, String, String) {
    let mut machine = machine();
    machine.ok(identity("queue"));
    machine.ok(identity("other"));
    machine.ok(report_with(&["queue"]));
    for (text, role) in [("read-db", "reader"), ("write-db", "writer")] {
        let identities = [name("report"), name("other")].into();
        machine.ok(PutLeaseTemplate { name: name(text), role: role.into(), identities, ..template() });
    }
    let claims = [("run_id", "7"), (POD, "a"), ("ticket", "T-1"), ("user_email", "ann@corp")];
    let report = workload(&mut machine, "report", "report", &claims);
    let queue = workload(&mut machine, "queue", "queue", &[]);
    (machine, report, queue)
}

fn report_with(from: &[&str]) -> PutIdentity {
    let authentication = WorkloadAuthentication {
        issuer: "https://issuer.example".into(),
        audience: "revolve".into(),
        claims: [("sub".into(), "report".into())].into(),
        keys: String::new(),
        certificate: String::new(),
        authorities: String::new(),
    };
    let tasks = DeclaredTasks { from: from.iter().map(|it| name(it)).collect() };
    PutIdentity {
        authentication: Some(authentication),
        declared_tasks: Some(Box::new(tasks)),
        ..identity("report")
    }
}

fn workload(machine: &mut Machine, text: &str, principal: &str, claims: &[(&str, &str)]) -> String {
    let claims = claims.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let issue = IssueToken {
        principal: principal.into(),
        identity: Some(name(principal)),
        reason: "sub of iss".into(),
        terms: TokenTerms::Exchanged { proof: [1; 32], from: String::new(), claims },
        ..token(&format!("exchanged.{text}"), Role::Workload)
    };
    let actor = actor_with_token(principal, &issue.name);
    machine.ok(issue);
    actor
}

fn step(text: &str, role: &str) -> TaskStep {
    TaskStep { name: text.into(), logins: [TaskLogin { target: name("db"), role: role.into() }].into() }
}

pub(super) fn declare(task: &str) -> DeclareTask {
    DeclareTask {
        name: name(task),
        identity: name("report"),
        steps: vec![step("read", "reader"), step("write", "writer")],
        on_behalf_of: "ann".into(),
        ttl: Span::hours(1),
        claims: [].into(),
    }
}

fn bound_task(task: &str, claim: &str, value: &str) -> DeclareTask {
    DeclareTask { claims: [(claim.into(), value.into())].into(), ..declare(task) }
}

fn start(task: &str, by: &str, parent: Option<&str>, role: &str) -> StartTask {
    StartTask {
        name: name(task),
        identity: name(by),
        steps: vec![step("read", role)],
        parent: parent.map(name),
        on_behalf_of: String::new(),
        ttl: Span(0),
    }
}

fn enter(task: &str, step: &str) -> EnterStep {
    EnterStep { task: name(task), step: step.into() }
}

fn issue_as(machine: &mut Machine, actor: &str, command: IssueLease) -> GrantId {
    let applied = machine.ok_by(actor, command);
    let CommandEffect::Requested(id) = applied else { panic!("{applied:?}") };
    id
}

/// How often the identity was found outside of its task.
fn outside_task_count(machine: &Machine, identity: &str) -> u32 {
    machine
        .state
        .recorded_finding(Kind::OutsideTask, &format!("identity/{identity}"))
        .map_or(0, |row| row.count)
}
