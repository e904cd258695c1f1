use super::*;
use crate::consensus::Consensus as _;

async fn with_consumer(node: TestNode) -> TestNode {
    apply(&node, everything(), false).await.unwrap();
    node.issue_token("gate", Role::Consumer, Some("gate"), None);
    node
}

async fn read(node: &TestNode, token: &str) -> Result<(), String> {
    let request = node.request(token, v1::GetSecretRequest { credential: "orders-db".into() });
    let secret = node.admin().get_secret(request).await.map_err(|error| reason(&error))?;
    assert_eq!(secret.into_inner().password, CANARY);
    Ok(())
}

/// The principal and the detail of each served read in the audit log, without times.
fn audited_reads(node: &TestNode) -> Vec<String> {
    let state = node.cluster.local();
    let reads =
        state.audit().values().filter(|record| record.action == "secret.read" && record.refused.is_none());
    reads
        .map(|record| {
            let (principal, _) = model::command::split_actor(&record.actor);
            format!("{principal}: {}", record.detail.split(',').next().unwrap())
        })
        .collect()
}

async fn commit_counts(node: &TestNode) {
    node.context.repeated_reads.commit(&*node.cluster).await;
}

#[tokio::test]
async fn the_first_read_of_each_caller_is_recorded_at_once_and_repetitions_are_counted() {
    let node = with_consumer(TestNode::start_upgraded()).await;
    for token in ["gate", "gate", "admin", "gate", "gate"] {
        read(&node, token).await.unwrap();
    }
    assert_eq!(audited_reads(&node), ["gate: version 1", "admin: version 1"]);

    node.cluster.set_leaderless(true);
    assert!(read(&node, "gate").await.is_err(), "a repeated read needs a quorum too");
    commit_counts(&node).await;
    node.cluster.set_leaderless(false);
    commit_counts(&node).await;
    read(&node, "gate").await.unwrap();
    assert_eq!(audited_reads(&node)[2..], ["gate: version 1; repeated 3 times", "gate: version 1"]);
}

#[tokio::test]
async fn a_node_that_stops_records_its_counts() {
    let node = with_consumer(TestNode::start_upgraded()).await;
    read(&node, "gate").await.unwrap();
    read(&node, "gate").await.unwrap();
    node.shutdown.cancel();
    node.context.repeated_reads.run(&*node.cluster, &node.shutdown).await;
    assert_eq!(audited_reads(&node), ["gate: version 1", "gate: version 1; repeated once"]);
}

#[tokio::test]
async fn every_read_is_recorded_below_level_4() {
    let node = TestNode::start();
    let raise = model::command::RaiseLevel { to: model::level::Level::THIRD };
    node.cluster.apply("system", raise.into()).unwrap();
    let node = with_consumer(node).await;
    read(&node, "gate").await.unwrap();
    read(&node, "gate").await.unwrap();
    assert_eq!(audited_reads(&node), ["gate: version 1", "gate: version 1"]);
}

#[tokio::test]
async fn a_repeated_read_is_refused_as_soon_as_a_first_one_would_be() {
    let hold = model::command::CreateRevocation {
        subject: model::feed::event::RevocationSubject::Credential("orders-db".parse().unwrap()),
        code: model::feed::event::ReasonCode::Hold,
        reason: "drill".into(),
        ack_within: Span::minutes(1),
    };
    let revoke = model::command::RevokeToken { name: "gate".parse().unwrap(), reason: "leaked".into() };
    for (change, code) in [(Command::from(hold), "no_secret"), (revoke.into(), "token_dead")] {
        let node = with_consumer(TestNode::start_upgraded()).await;
        read(&node, "gate").await.unwrap();
        read(&node, "gate").await.unwrap();
        node.cluster.apply("test", change).unwrap();
        assert_eq!(read(&node, "gate").await, Err(code.to_owned()));
    }
}

#[tokio::test]
async fn a_consumer_that_becomes_listen_only_cannot_repeat_a_read() {
    let node = with_consumer(TestNode::start_upgraded()).await;
    read(&node, "gate").await.unwrap();
    let mut resources = everything();
    for resource in &mut resources {
        if let Some(v1::resource::Kind::Consumer(consumer)) = &mut resource.kind {
            consumer.listen_only = true;
        }
    }
    apply(&node, resources, false).await.unwrap();
    assert_eq!(read(&node, "gate").await, Err("permission_denied".to_owned()));
}

#[tokio::test]
async fn policies_are_evaluated_for_each_repeated_read() {
    let node = with_consumer(TestNode::start_upgraded()).await;
    let closes = node.cluster.now().plus(Span::minutes(1));
    let text = format!(
        r#"forbid (principal, action == Action::"read", resource) when {{ context.now > datetime("1970-01-01").offset(duration("{}ms")) }};"#,
        closes.0
    );
    let policy = v1::Policy { name: "closes".into(), policy: text };
    let request = v1::ApplyRequest { resources: vec![policy.into()], ..Default::default() };
    node.admin().apply(node.request("admin", request)).await.unwrap();
    read(&node, "gate").await.unwrap();
    read(&node, "gate").await.unwrap();
    assert_eq!(audited_reads(&node).len(), 1);
    node.cluster.advance(Span::minutes(2));
    assert_eq!(read(&node, "gate").await, Err("denied_by_policy".to_owned()));
}
