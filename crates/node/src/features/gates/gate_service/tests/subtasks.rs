//! A declared task and its subtasks count as one unit, and task names must not contain tokens.

use model::{
    command::{DeclareTask, EnterStep, LockIdentity, StartTask},
    features::leases::task::{TaskLogin, TaskStep},
    resource::identity::DeclaredTasks,
    time::Span,
};

use super::*;

#[tokio::test]
async fn policies_see_the_declared_task_and_its_step_whatever_a_subtask_is_called() {
    let fixture = with_declared_task();
    for (task, parent) in [("part", "nightly"), ("deeper", "part")] {
        start_subtask(&fixture, task, parent, "job");
        for request in [with_lease(&fixture.token), without_lease(&fixture.token)] {
            let admitted = fixture.admit(for_task(task, request)).await.unwrap();
            assert_eq!((admitted.root_task.as_str(), admitted.step.as_str()), ("nightly", "extract"));
        }
    }
    let session = fixture.session(for_task("deeper", with_lease(&fixture.token))).await;
    let extend = async || {
        let request = v1::ExtendRequest { lease: session.lease.clone() };
        into_result(fixture.service().extend(fixture.request("gate-1", request)).await)
    };
    let allow_only = |condition: &str| {
        fixture.policy(&format!("forbid (principal, action, resource) unless {{ {condition} }};"))
    };
    allow_only(r#"context.task == "nightly" && context.step == "extract""#);
    fixture.admit(for_task("deeper", with_lease(&fixture.token))).await.unwrap();
    extend().await.unwrap();
    allow_only(r#"context.task == "deeper" || context.step == "notify""#);
    assert_refused(
        fixture.admit(for_task("deeper", with_lease(&fixture.token))).await,
        "denied_by_policy",
        "guard",
    );
    assert_refused(extend().await, "denied_by_policy", "guard");
}

#[tokio::test]
async fn limit_usage_is_shared_across_gates_and_subtasks() {
    let fixture = with_declared_task();
    start_subtask(&fixture, "part", "nightly", "agent");
    let root = fixture.admit(with_lease(&fixture.token)).await.unwrap();
    let part = for_task("part", without_lease(&fixture.jwt("7")));
    let delegated = fixture.admit_at("gate-2", part.clone()).await.unwrap();
    assert_eq!(root.limit_key, delegated.limit_key);
    let report = async |gate: &str, admitted: &v1::AdmitResponse, counter: u64, rows: u64| {
        let used = Some(v1::LimitUse { rows, bytes: 0, requests: 1 });
        let uses = vec![v1::TaskUseReport { session: admitted.session.clone(), counter, used }];
        let mut response =
            fixture.review_at(gate, v1::ReviewRequest { uses, ..Default::default() }).await.unwrap();
        response.used_elsewhere.remove(&counter).map(|usage| (usage.rows, usage.requests))
    };
    assert_eq!(report("gate-1", &root, 1, 90).await, Some((0, 0)));
    assert_eq!(report("gate-2", &root, 3, 500).await, None, "another gate has admitted that session");
    assert_eq!(report("gate-2", &delegated, 2, 5).await, Some((90, 1)));
    let proposed = fixture.node.cluster.proposed_commands().len();
    assert_eq!(report("gate-1", &root, 1, 90).await, Some((5, 1)));
    assert_eq!(fixture.node.cluster.proposed_commands().len(), proposed);

    fixture.node.cluster.advance(Span::minutes(2));
    fixture.end_task("part").await.unwrap();
    start_subtask(&fixture, "part", "nightly", "agent");
    let readmitted = fixture.admit_at("gate-2", part.clone()).await.unwrap();
    assert_eq!((readmitted.used_rows, readmitted.used_requests), (95, 0));

    fixture.end_task("nightly").await.unwrap();
    fixture.node.cluster.advance(Span::seconds(1));
    fixture.apply(declaration());
    let next_run = fixture.admit(with_lease(&fixture.token)).await.unwrap();
    assert!(next_run.used_rows == 0 && next_run.limit_key != root.limit_key);
}

#[tokio::test]
async fn a_delegated_subtask_stops_when_the_author_of_the_declared_task_is_locked() {
    let fixture = GateFixture::start();
    let from = ["robot".parse().unwrap()].into();
    fixture.apply(PutIdentity {
        declared_tasks: Some(Box::new(DeclaredTasks { from })),
        ..fixture.identity("job")
    });
    fixture.issue("robot", Role::Workload);
    let author = model::command::actor_with_token("robot", &"robot".parse().unwrap());
    fixture.node.cluster.apply(&author, declaration().into()).unwrap();
    enter(&fixture, "nightly", "extract");
    start_subtask(&fixture, "part", "nightly", "agent");
    let session = fixture.session(for_task("part", without_lease(&fixture.jwt("7")))).await;
    fixture.apply(LockIdentity { name: "robot".parse().unwrap(), reason: "odd".into() });
    assert!(fixture.close_reason(&session).await.unwrap().contains("on hold"));
}

#[tokio::test]
async fn a_token_as_a_name_is_refused_before_anything_is_proposed() {
    let fixture = GateFixture::start();
    let (admin, proposed) = (fixture.node.admin(), fixture.node.cluster.proposed_commands().len());
    for token in [fixture.token.clone(), fixture.jwt("7")] {
        let lease = v1::IssueLeaseRequest {
            identity: "job".into(),
            target: "db".into(),
            role: "readers".into(),
            task: "nightly".into(),
            ..Default::default()
        };
        let mut refusals =
            vec![fixture.admit(for_task(&token, with_lease(&fixture.token))).await.unwrap_err()];
        for request in [
            v1::IssueLeaseRequest { task: token.clone(), ..lease.clone() },
            v1::IssueLeaseRequest { step: token.clone(), ..lease.clone() },
            v1::IssueLeaseRequest { role: token.clone(), ..lease.clone() },
            v1::IssueLeaseRequest { identity: token.clone(), ..lease },
        ] {
            refusals.push(
                into_result(admin.issue_lease(fixture.node.request("admin", request)).await).unwrap_err(),
            );
        }
        let task =
            v1::StartTaskRequest { name: "nightly".into(), identity: "job".into(), ..Default::default() };
        let steps = vec![v1::TaskStep { name: token.clone(), logins: Vec::new() }];
        for request in [
            v1::StartTaskRequest { name: token.clone(), ..task.clone() },
            v1::StartTaskRequest { on_behalf_of: token.clone(), ..task.clone() },
            v1::StartTaskRequest { steps, ..task },
        ] {
            refusals.push(
                into_result(admin.start_task(fixture.node.request("admin", request)).await).unwrap_err(),
            );
        }
        for (code, message) in refusals {
            assert!(
                code == "invalid_request" && !model::token_text::contains_token(&message),
                "{code}: {message}"
            );
        }
    }
    assert_eq!(fixture.node.cluster.proposed_commands().len(), proposed);
}

/// `job` is in the step `extract` of `nightly`.
fn with_declared_task() -> GateFixture {
    let fixture = GateFixture::start();
    fixture.apply(declaration());
    enter(&fixture, "nightly", "extract");
    fixture
}

fn declaration() -> DeclareTask {
    DeclareTask {
        name: "nightly".parse().unwrap(),
        identity: "job".parse().unwrap(),
        steps: steps("extract"),
        on_behalf_of: String::new(),
        ttl: Span(0),
        claims: [].into(),
    }
}

/// Starts a subtask, and enters its step `notify`.
fn start_subtask(fixture: &GateFixture, name: &str, parent: &str, identity: &str) {
    fixture.apply(StartTask {
        name: name.parse().unwrap(),
        identity: identity.parse().unwrap(),
        steps: steps("notify"),
        parent: Some(parent.parse().unwrap()),
        on_behalf_of: String::new(),
        ttl: Span(0),
    });
    enter(fixture, name, "notify");
}

fn enter(fixture: &GateFixture, task: &str, step: &str) {
    fixture.apply(EnterStep { task: task.parse().unwrap(), step: step.into() });
}

fn steps(name: &str) -> Vec<TaskStep> {
    let login = TaskLogin { target: "db".parse().unwrap(), role: "readers".into() };
    vec![TaskStep { name: name.into(), logins: [login].into() }]
}

fn for_task(task: &str, request: v1::AdmitRequest) -> v1::AdmitRequest {
    v1::AdmitRequest { task: task.into(), ..request }
}
