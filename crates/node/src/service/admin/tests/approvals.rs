use v1::{ApprovalAnswer, approval_service_server::ApprovalService as _};

use super::*;

/// With the gates `one` and `two`, and the plain consumer `gate`.
async fn with_gates() -> TestNode {
    let node = TestNode::start_upgraded();
    apply(&node, everything(), false).await.unwrap();
    let gate = |name: &str| v1::Consumer {
        name: name.into(),
        owner: "team-gate".into(),
        gate: true,
        subscription: Some(v1::Subscription { credentials: vec!["orders-db".into()], ..Default::default() }),
        ..Default::default()
    };
    let gates =
        v1::ApplyRequest { resources: vec![gate("one").into(), gate("two").into()], ..Default::default() };
    node.admin().apply(node.request("admin", gates)).await.unwrap();
    for consumer in ["one", "two", "gate"] {
        node.issue_token(consumer, Role::Consumer, Some(consumer), None);
    }
    node
}

async fn ask(node: &TestNode, token: &str, call: &str) -> Result<v1::AskApprovalResponse, String> {
    let request = v1::AskApprovalRequest {
        identity: "orders".into(),
        task: "nightly".into(),
        listener: "tools".into(),
        target: "db".into(),
        what: "tools/call refund".into(),
        call: call.into(),
    };
    let service = crate::service::approval::ApprovalHandler::new(Arc::clone(&node.context));
    service.ask(node.request(token, request)).await.map(Response::into_inner).map_err(|it| reason(&it))
}

async fn approve(node: &TestNode, token: &str, id: &str) -> Result<(), String> {
    let request = node.request(token, v1::ApproveCallRequest { id: id.into() });
    node.admin().approve_call(request).await.map(drop).map_err(|status| reason(&status))
}

async fn list(node: &TestNode, token: &str) -> Result<Vec<v1::Approval>, String> {
    let listed = node.admin().list_approvals(node.request(token, v1::ListApprovalsRequest::default())).await;
    listed.map(|it| it.into_inner().approvals).map_err(|status| reason(&status))
}

#[tokio::test]
async fn exactly_one_of_several_concurrent_calls_consumes_an_approval() {
    let node = with_gates().await;
    let first = ask(&node, "one", "{}").await.unwrap();
    assert_eq!(first.answer(), ApprovalAnswer::Waiting);
    approve(&node, "approver", &first.id).await.unwrap();

    let answers = futures::future::try_join_all(["one", "two", "one", "two"].map(|it| ask(&node, it, "{}")));
    let (granted, others): (Vec<_>, Vec<_>) =
        answers.await.unwrap().into_iter().partition(|it| it.answer() == ApprovalAnswer::Granted);
    let [granted] = &granted[..] else { panic!("{granted:?}") };
    assert_eq!((&granted.id, granted.decided_by.as_str()), (&first.id, "approver"));
    let [again] = &list(&node, "approver").await.unwrap()[..] else {
        panic!("expected one new approval request")
    };
    assert_ne!(again.id, first.id);
    assert!(others.iter().all(|it| it.answer() == ApprovalAnswer::Waiting && it.id == again.id));
}

#[tokio::test]
async fn only_gates_ask_and_only_admins_and_approvers_in_scope_see_and_decide() {
    let node = with_gates().await;
    let denied = "permission_denied";
    for token in ["gate", "admin"] {
        assert_eq!(ask(&node, token, "{}").await.unwrap_err(), denied);
    }
    let id = ask(&node, "one", "{}").await.unwrap().id;
    for token in ["operator", "auditor", "one"] {
        assert_eq!(list(&node, token).await.unwrap_err(), denied);
        assert_eq!(approve(&node, token, &id).await.unwrap_err(), denied);
    }
    node.issue_token_for_environments("staging", Role::Approver, None, None, &["staging"]);
    assert_eq!(approve(&node, "staging", &id).await.unwrap_err(), denied);
    assert_eq!(approve(&node, "admin", "call-1").await.unwrap_err(), "unknown_approval");
    assert_eq!(list(&node, "admin").await.unwrap()[0].call, "{}");

    let deny = v1::DenyCallRequest { id, reason: "too much".into() };
    node.admin().deny_call(node.request("admin", deny)).await.unwrap();
    let answer = ask(&node, "two", "{}").await.unwrap();
    assert_eq!((answer.answer(), answer.reason.as_str()), (ApprovalAnswer::Denied, "too much"));
}

#[tokio::test]
async fn a_caller_that_keeps_asking_proposes_nothing() {
    let node = with_gates().await;
    for number in 0..model::caps::MAX_APPROVALS_PER_IDENTITY {
        ask(&node, "one", &number.to_string()).await.unwrap();
    }
    assert_eq!(ask(&node, "one", "0").await.unwrap().answer(), ApprovalAnswer::Waiting);
    assert_eq!(ask(&node, "one", "more").await.unwrap_err(), "too_many_approvals");
    let proposed = node.cluster.proposed_commands();
    let requests = proposed.iter().filter(|(_, command)| matches!(command, Command::RequestApproval(_)));
    assert_eq!(requests.count(), model::caps::MAX_APPROVALS_PER_IDENTITY);
}
