use model::{caps, time::Span};

use super::*;

async fn issue(node: &TestNode, name: &str, ttl: Span, reason: &str) -> v1::IssueTokenResponse {
    let (name, reason) = (name.into(), reason.into());
    let request =
        v1::IssueTokenRequest { name, role: "auditor".into(), ttl_ms: ttl.0, reason, ..Default::default() };
    node.admin().issue_token(node.request("admin", request)).await.unwrap().into_inner()
}

#[tokio::test]
async fn every_issued_token_expires() {
    let node = TestNode::start_upgraded();
    let century = Span::days(36_500);
    for (name, ttl, reason, expected_ttl) in [
        ("plain", Span(0), "", caps::TOKEN_IDLE_TIMEOUT),
        ("long", century, "", caps::TOKEN_MAX),
        ("excepted", century, "kept in the safe", caps::TOKEN_MAX_WITH_REASON),
    ] {
        let expiry = node.context.consensus.now().plus(expected_ttl);
        assert_eq!(issue(&node, name, ttl, reason).await.expires_ms, expiry.0);
    }
}

#[tokio::test]
async fn a_token_for_a_principal_who_has_left_comes_with_a_warning() {
    let node = TestNode::start_upgraded();
    let departure =
        model::command::RecordDeparture { owner: "Ada".into(), has_left: true, reason: "left".into() };
    node.cluster.apply("test", departure.into()).unwrap();
    assert!(issue(&node, "ada", Span(0), "").await.warnings[0].starts_with("`ada` has left"));
    assert!(issue(&node, "bob", Span(0), "").await.warnings.is_empty());
}

#[tokio::test]
async fn using_a_token_without_a_fixed_ttl_renews_it() {
    let node = TestNode::start_upgraded();
    let issued = issue(&node, "old-script", Span(0), "").await;
    node.cluster.advance(Span::days(80));
    let mut changes = node.context.consensus.watch();
    let mut request = Request::new(v1::GetLedgerRequest {});
    request.metadata_mut().insert("authorization", format!("Bearer {}", issued.token).parse().unwrap());
    node.admin().get_ledger(request).await.unwrap();
    let expiry =
        || node.context.consensus.local().tokens().get(&"old-script".parse().unwrap()).unwrap().expires;
    while expiry().unwrap().0 < issued.expires_ms + Span::days(80).0 {
        tokio::time::timeout(std::time::Duration::from_secs(30), changes.changed()).await.unwrap().unwrap();
    }
}
