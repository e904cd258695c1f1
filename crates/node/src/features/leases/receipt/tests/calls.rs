//! Tests of receipts that include calls. The calls are committed the way a gate commits them.

use api::v1::record_service_server::RecordService as _;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use model::{
    access::token::Role,
    command::{AdmitCaller, PutConsumer},
    resource::consumer::ConsumerSettings,
    resource::consumer::{Channel, Subscription},
};

use super::*;
use crate::features::gates::records::RecordHandler;

#[tokio::test]
async fn only_gates_can_commit_segments_and_only_with_a_valid_signature() {
    let node = with_gate();
    let good = segment(&node, 1, vec![summary(&node, "t")]);
    for (token, request, problem) in [
        ("admin", good.clone(), "gate.run"),
        ("plain", good.clone(), "is no gate"),
        (
            "gate",
            v1::CommitSegmentRequest { hash: "ab".repeat(32), ..good.clone() },
            "not made with the chain's key",
        ),
        ("gate", segment(&node, 2, Vec::new()), "leaves a gap"),
    ] {
        let error = service(&node).commit_segment(node.request(token, request)).await.unwrap_err();
        assert!(error.message().contains(problem), "{error}");
    }
    let nameless = v1::CallSummary { identity: String::new(), ..summary(&node, "t") };
    assert_eq!(commit(&node, 1, vec![nameless, summary(&node, "t")]).await, ["", "orders"]);
    assert!(jws(&node, "t", 0).await.is_err());
    let request = node.request("gate", v1::GetChainRequest { chain: good.chain });
    let head = service(&node).get_chain(request).await.unwrap().into_inner();
    assert_eq!((head.number, head.hash), (1, good.hash));
}

#[tokio::test]
async fn a_receipt_waits_for_the_end_of_a_session_and_reports_a_missing_end() {
    let node = with_gate();
    for task in ["reported", "killed"] {
        let (gate, identity) = ("gate".parse().unwrap(), "orders".parse().unwrap());
        apply(
            &node,
            AdmitCaller { gate, listener: "l".into(), identity, task: task.into(), from: String::new() },
        );
    }
    let unreported = receipt(&node, "reported").await;
    assert_eq!((unreported.result, unreported.calls.is_none()), (ReceiptResult::Open, true));
    node.cluster.advance(Span::seconds(1));
    commit(&node, 1, vec![summary(&node, "reported"), summary(&node, "killed")]).await;
    assert_eq!(receipt(&node, "reported").await.result, ReceiptResult::Open);
    commit(&node, 2, vec![v1::CallSummary { ended: true, open: false, ..summary(&node, "reported") }]).await;
    let ended = SignedTaskReceipt::from_node(jws(&node, "reported", unreported.started.0).await.unwrap())
        .parse_content()
        .unwrap();
    let calls = ended.calls.unwrap();
    assert_eq!((ended.result, calls.totals.done, calls.unlisted), (ReceiptResult::Ended, 4, 4));
    assert_eq!((calls.heads[0].first, calls.heads[0].last), (1, 2));

    node.cluster.advance(Span::hours(2));
    let killed = receipt(&node, "killed").await;
    assert_eq!(killed.result, ReceiptResult::Unproven);
    assert_eq!(killed.gaps, ["calls may be outstanding: gate gate has not committed the end of a session"]);
}

#[tokio::test]
async fn a_daily_run_is_complete_once_its_gate_seals_a_later_segment() {
    let node = with_gate();
    crate::testing::adopt_credential(&node.cluster, &node.context.keys, "app", &"adopted".into());
    commit(&node, 1, vec![v1::CallSummary { daily: true, ..summary(&node, "listener") }]).await;
    assert_eq!(receipt(&node, "listener").await.result, ReceiptResult::Open);
    node.cluster.advance(Span::hours(25));
    assert_eq!(receipt(&node, "listener").await.result, ReceiptResult::Unproven);
    commit(&node, 2, Vec::new()).await;
    assert_eq!(receipt(&node, "listener").await.result, ReceiptResult::Ended);
}

#[tokio::test]
async fn a_receipt_without_calls_omits_the_calls_field() {
    let node = with_gate();
    use_once(&node, "t", &REFUSED);
    let signed = SignedTaskReceipt::from_node(jws(&node, "t", 0).await.unwrap());
    assert_eq!((signed.receipt.get("calls"), &signed.receipt["result"]), (None, &json!("ended")));
}

#[tokio::test]
async fn the_error_for_an_unknown_task_lists_the_tasks_that_have_calls() {
    let node = with_gate();
    use_once(&node, "without-calls", &REFUSED);
    crate::testing::adopt_credential(&node.cluster, &node.context.keys, "app", &"adopted".into());
    commit(&node, 1, vec![v1::CallSummary { daily: true, ..summary(&node, "listener") }]).await;
    for (identity, end) in [("orders", "with calls at gates are `listener`"), ("", "is on record")] {
        let request =
            v1::GetTaskCallsRequest { task: "lost".into(), identity: identity.into(), started_ms: 0 };
        let error = node.admin().get_task_calls(node.request("auditor", request)).await.unwrap_err();
        assert!(error.message().ends_with(end), "{error}");
    }
}

fn with_gate() -> TestNode {
    let node = node();
    for name in ["gate", "plain"] {
        let consumer = PutConsumer {
            name: name.parse().unwrap(),
            owner: "team".into(),
            subscription: Subscription { all: true, ..Subscription::default() },
            required: false,
            instances: 0,
            channel: Channel::Feed,
            labels: Default::default(),
            silence: Default::default(),
            settings: ConsumerSettings { gate: name == "gate", ..Default::default() },
        };
        apply(&node, consumer);
        node.issue_token(name, Role::Consumer, Some(name), None);
    }
    node
}

fn service(node: &TestNode) -> RecordHandler {
    RecordHandler { context: node.context.clone() }
}

/// Returns the identities that are foreign to the gate.
async fn commit(node: &TestNode, number: u8, summaries: Vec<v1::CallSummary>) -> Vec<String> {
    let request = node.request("gate", segment(node, number, summaries));
    service(node).commit_segment(request).await.unwrap().into_inner().foreign
}

fn segment(node: &TestNode, number: u8, summaries: Vec<v1::CallSummary>) -> v1::CommitSegmentRequest {
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let (chain, now) = (hex::encode(key.public_key()), node.cluster.now().0);
    let [previous, hash] = [number - 1, number].map(|byte| hex::encode([byte; 32]));
    let signed = api::records::signed_text(&chain, number.into(), &previous, &hash);
    v1::CommitSegmentRequest {
        signature: hex::encode(key.sign(signed.as_bytes())),
        chain,
        number: number.into(),
        previous,
        hash,
        after_loss: false,
        sealed_ms: now,
        sent_ms: now,
        summaries,
    }
}

fn summary(node: &TestNode, task: &str) -> v1::CallSummary {
    let now = node.cluster.now().0;
    v1::CallSummary {
        identity: "orders".into(),
        task: task.into(),
        first_ms: now,
        last_ms: now,
        totals: Some(v1::CallTotals { done: 2, ..Default::default() }),
        open: true,
        ..Default::default()
    }
}
