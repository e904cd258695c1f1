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

async fn request_approval(
    node: &TestNode,
    token: &str,
    call: &str,
) -> Result<v1::AskApprovalResponse, String> {
    let request = v1::AskApprovalRequest {
        identity: "orders".into(),
        task: "nightly".into(),
        listener: "tools".into(),
        target: "db".into(),
        what: "tools/call refund".into(),
        call: call.into(),
    };
    let service = crate::features::gates::approval_service::ApprovalHandler::new(Arc::clone(&node.context));
    service
        .ask(node.request(token, request))
        .await
        .map(Response::into_inner)
        .map_err(|status| reason(&status))
}

async fn approve(node: &TestNode, token: &str, id: &str) -> Result<(), String> {
    let request = node.request(token, v1::ApproveCallRequest { id: id.into() });
    node.admin().approve_call(request).await.map(drop).map_err(|status| reason(&status))
}

async fn list(node: &TestNode, token: &str) -> Result<Vec<v1::Approval>, String> {
    let listed = node.admin().list_approvals(node.request(token, v1::ListApprovalsRequest::default())).await;
    listed.map(|response| response.into_inner().approvals).map_err(|status| reason(&status))
}

#[tokio::test]
async fn exactly_one_of_several_concurrent_calls_consumes_an_approval() {
    let node = with_gates().await;
    let first = request_approval(&node, "one", "{}").await.unwrap();
    assert_eq!(first.answer(), ApprovalAnswer::Waiting);
    approve(&node, "approver", &first.id).await.unwrap();

    let responses = futures::future::try_join_all(
        ["one", "two", "one", "two"].map(|gate| request_approval(&node, gate, "{}")),
    );
    let (granted, others): (Vec<_>, Vec<_>) = responses
        .await
        .unwrap()
        .into_iter()
        .partition(|response| response.answer() == ApprovalAnswer::Granted);
    let [granted] = &granted[..] else { panic!("{granted:?}") };
    assert_eq!((&granted.id, granted.decided_by.as_str()), (&first.id, "approver"));
    let [new_request] = &list(&node, "approver").await.unwrap()[..] else {
        panic!("expected one new approval request")
    };
    assert_ne!(new_request.id, first.id);
    assert!(
        others
            .iter()
            .all(|response| response.answer() == ApprovalAnswer::Waiting && response.id == new_request.id)
    );
}

#[tokio::test]
async fn only_gates_request_approvals_and_only_approvers_in_scope_decide() {
    let node = with_gates().await;
    let denied = "permission_denied";
    for token in ["gate", "admin"] {
        assert_eq!(request_approval(&node, token, "{}").await.unwrap_err(), denied);
    }
    let id = request_approval(&node, "one", "{}").await.unwrap().id;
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
    let response = request_approval(&node, "two", "{}").await.unwrap();
    assert_eq!((response.answer(), response.reason.as_str()), (ApprovalAnswer::Denied, "too much"));
}

#[tokio::test]
async fn repeating_an_approval_request_proposes_nothing() {
    let node = with_gates().await;
    for number in 0..model::caps::MAX_APPROVALS_PER_IDENTITY {
        request_approval(&node, "one", &number.to_string()).await.unwrap();
    }
    assert_eq!(request_approval(&node, "one", "0").await.unwrap().answer(), ApprovalAnswer::Waiting);
    assert_eq!(request_approval(&node, "one", "more").await.unwrap_err(), "too_many_approvals");
    let proposed = node.cluster.proposed_commands();
    let requests = proposed.iter().filter(|(_, command)| matches!(command, Command::RequestApproval(_)));
    assert_eq!(requests.count(), model::caps::MAX_APPROVALS_PER_IDENTITY);
}
