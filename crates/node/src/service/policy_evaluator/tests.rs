use api::v1::{self, admin_service_server::AdminService as _};
use model::{
    command::{IssueLease, PutLeaseTemplate, PutPolicy, StartTask},
    features::leases::task::TaskLogin,
    name::GrantId,
    outcome::CommandEffect,
    time::Span,
};

use crate::testing::{TestNode, declare_credentials};
use document::FromRequest;

/// `orders` may lease `readers` at `db` for two hours, as far as `policy` allows.
fn node_with(policy: &str) -> TestNode {
    let node = TestNode::start_upgraded();
    declare_credentials(&node.cluster, &node.context.keys, []);
    let template = PutLeaseTemplate::from_request(v1::LeaseTemplate {
        name: "read".into(),
        target: "db".into(),
        role: "readers".into(),
        max_ttl_ms: Span::hours(2).0,
        identities: vec!["orders".into()],
        ..Default::default()
    });
    node.cluster.apply("test", template.unwrap().into()).unwrap();
    node.cluster
        .apply("test", PutPolicy { name: "only".parse().unwrap(), text: policy.into() }.into())
        .unwrap();
    node
}

fn request(ttl: Span) -> v1::IssueLeaseRequest {
    let (identity, target, role, task) = ("orders".into(), "db".into(), "readers".into(), "nightly".into());
    v1::IssueLeaseRequest { identity, target, role, task, ttl_ms: ttl.0, ..Default::default() }
}

/// Issues a lease without consulting the policies.
fn open_lease(node: &TestNode, ttl: Span, from: &str) -> GrantId {
    let issue = IssueLease { from: from.into(), ..IssueLease::from_request(request(ttl)).unwrap() };
    let issued = node.cluster.apply("test", issue.into()).unwrap();
    let CommandEffect::Requested(id) = issued else { panic!("{issued:?}") };
    id
}

fn stays_open(node: &TestNode, id: GrantId) -> bool {
    let state = node.context.consensus.local();
    node.context
        .policy_evaluator
        .check_active_lease(&state, state.grants().get(&id).unwrap(), state.now())
        .is_ok()
}

#[tokio::test]
async fn an_active_lease_is_evaluated_with_the_address_that_it_was_issued_to() {
    let node = node_with(
        r#"forbid (principal, action, resource) unless { context.address.isInRange(ip("10.0.0.0/8")) };"#,
    );
    assert!(stays_open(&node, open_lease(&node, Span(0), "10.1.2.3")));
    assert!(!stays_open(&node, open_lease(&node, Span(0), "192.0.2.1")));
}

#[tokio::test]
async fn a_limit_on_the_ttl_applies_to_the_default_and_to_open_leases() {
    let node = node_with(
        r#"@remedy("too long") forbid (principal, action, resource) when { context.lasts > duration("30m") };"#,
    );
    let refusal = node.admin().issue_lease(node.request("admin", request(Span(0)))).await.unwrap_err();
    assert!(refusal.message().contains("too long"), "{refusal}");

    let short = open_lease(&node, Span::minutes(30), "");
    let renewal = v1::RenewLeaseRequest { id: short.to_string(), ttl_ms: 0 };
    let refusal = node.admin().renew_lease(node.request("admin", renewal)).await.unwrap_err();
    assert!(refusal.message().contains("too long"), "{refusal}");

    assert!(stays_open(&node, short));
    assert!(!stays_open(&node, open_lease(&node, Span(0), "")));
}

#[tokio::test]
async fn a_limit_on_renewals_alone_does_not_end_a_longer_lease() {
    let node = node_with(
        r#"forbid (principal, action == Action::"renew", resource) when { context.lasts > duration("30m") };"#,
    );
    assert!(stays_open(&node, open_lease(&node, Span(0), "")));
}

#[tokio::test]
async fn a_task_supplies_the_step_and_limits_the_ttl() {
    let node = node_with(
        r#"@remedy("not yet") forbid (principal, action, resource) when { context.step == "extract" };"#,
    );
    let logins = vec![v1::TaskLogin { target: "db".into(), role: "readers".into() }];
    let start = StartTask::from_request(v1::StartTaskRequest {
        name: "short".into(),
        identity: "orders".into(),
        steps: vec![v1::TaskStep { name: "extract".into(), logins }],
        lasts_ms: Span::minutes(10).0,
        ..Default::default()
    });
    node.cluster.apply("test", start.unwrap().into()).unwrap();
    let enter = model::command::EnterStep { task: "short".parse().unwrap(), step: "extract".into() };
    node.cluster.apply("test", enter.into()).unwrap();
    for step in ["", "another"] {
        let in_step = v1::IssueLeaseRequest { task: "short".into(), step: step.into(), ..request(Span(0)) };
        let refusal = node.admin().issue_lease(node.request("admin", in_step)).await.unwrap_err();
        assert!(refusal.message().contains("not yet"), "{refusal}");
    }

    let state = node.context.consensus.local();
    let login = TaskLogin { target: "db".parse().unwrap(), role: "readers".into() };
    let ttl =
        |task| state.effective_lease_ttl(&"orders".parse().unwrap(), &login, task, Span(0), state.now());
    assert_eq!(ttl("nightly"), Span::hours(2));
    assert!((Span::minutes(9)..=Span::minutes(10)).contains(&ttl("short")), "{}", ttl("short"));
}
