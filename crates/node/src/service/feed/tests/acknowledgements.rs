//! Deliveries and acknowledgements: what is recorded, batched and refused.

use super::*;

#[tokio::test]
async fn delivery_is_committed_before_an_event_is_sent() {
    let node = node();
    hold_and_lift(&node, "first");
    let mut stream = watch(&node, "gate", watch_after(0)).await;
    let event = next_event(&mut stream).await;
    let delivered =
        node.context.consensus.local().consumers().get(&"gate".parse().unwrap()).unwrap().delivered;
    assert!(delivered >= event.revision);
    assert_eq!(acknowledge(&node, "gate", v1::ReceiptStage::Enforced, &[(1, 2)]).await.unwrap(), 2);
}

#[tokio::test]
async fn a_range_covers_only_the_credentials_that_the_instance_lists() {
    let node = node();
    for credential in ["first", "second", "first"] {
        hold_and_lift(&node, credential);
    }
    node.context.feed_batches.record_delivery(&"all".parse().unwrap(), 6).await.unwrap();
    let acknowledge_for = async |credentials: &str, first, last| {
        let (stage, ranges) = (v1::ReceiptStage::Enforced.into(), vec![v1::RevisionRange { first, last }]);
        let mut request =
            node.request("all", v1::AcknowledgeRequest { stage, ranges, detail: String::new() });
        request.metadata_mut().insert(api::INSTANCE_CREDENTIALS, credentials.parse().unwrap());
        node.feed().acknowledge(request).await.map(|response| response.into_inner().enforced_up_to)
    };
    assert_eq!(acknowledge_for("first", 1, 6).await.unwrap(), 2);
    assert_eq!(acknowledge_for("first", 3, 4).await.unwrap(), 2);
    assert_eq!(reason(&acknowledge_for("first", 1, u64::MAX).await.unwrap_err()), "unknown_revision");
    assert_eq!(acknowledge_for("second", 1, 4).await.unwrap(), 6);
}

#[tokio::test]
async fn invalid_ranges_are_refused_when_the_instance_lists_its_credentials() {
    let node = node();
    hold_and_lift(&node, "first");
    node.context.feed_batches.record_delivery(&"all".parse().unwrap(), 2).await.unwrap();
    let range = |first, last| v1::RevisionRange { first, last };
    for ranges in [vec![], vec![range(0, 2)], vec![range(2, 1)]] {
        let stage = v1::ReceiptStage::Enforced.into();
        let mut request =
            node.request("all", v1::AcknowledgeRequest { stage, ranges, detail: String::new() });
        request.metadata_mut().insert(api::INSTANCE_CREDENTIALS, "second".parse().unwrap());
        assert_eq!(reason(&node.feed().acknowledge(request).await.unwrap_err()), "invalid_range");
    }
}

#[tokio::test]
async fn acknowledgements_share_one_log_entry_and_are_refused_individually() {
    let node =
        node_with(ServiceLimits { feed_linger: Duration::from_millis(50), ..ServiceLimits::default() });
    hold_and_lift(&node, "first");
    let names: Vec<_> = (0..20).map(|n| format!("c{n}")).collect();
    for name in &names {
        register(&node, name, Subscription { all: true, ..Default::default() });
    }
    hold_and_lift(&node, "first");
    for name in &names {
        node.context.feed_batches.record_delivery(&name.parse().unwrap(), 4).await.unwrap();
    }
    let before = acknowledgement_entry_count(&node);
    let acknowledgements = names.iter().enumerate().map(|(n, name)| {
        let node = &node;
        async move {
            acknowledge(node, name, v1::ReceiptStage::Enforced, &[(3, if n == 7 { 9 } else { 4 })]).await
        }
    });
    for (n, result) in futures::future::join_all(acknowledgements).await.into_iter().enumerate() {
        match result {
            Ok(upto) => assert_eq!((upto, n != 7), (4, true)),
            Err(status) => assert_eq!((reason(&status).as_str(), n), ("unknown_revision", 7)),
        }
    }
    assert_eq!(acknowledgement_entry_count(&node) - before, 1);
    let refusal =
        node.context.consensus.local().audit().values().rev().find_map(|record| record.refused.clone());
    assert_eq!(refusal.as_deref(), Some("unknown_revision"), "the refused acknowledgement is audited");
}

fn acknowledgement_entry_count(node: &TestNode) -> usize {
    node.cluster
        .proposed_commands()
        .iter()
        .filter(|(_, command)| matches!(command, Command::AcknowledgeEvents(_)))
        .count()
}

#[tokio::test]
async fn deliveries_of_many_streams_go_into_few_entries() {
    // Long enough for all streams to wake within it on a busy host.
    let node =
        node_with(ServiceLimits { feed_linger: Duration::from_millis(500), ..ServiceLimits::default() });
    let names: Vec<_> = (0..50).map(|n| format!("c{n}")).collect();
    let mut streams = Vec::new();
    for name in &names {
        register(&node, name, Subscription { all: true, ..Default::default() });
    }
    for name in &names {
        streams.push(watch(&node, name, watch_after(0)).await);
    }
    for stream in &mut streams {
        assert!(matches!(next(stream).await, Ok(Message::Heartbeat(_))));
    }
    hold_and_lift(&node, "first");
    for stream in &mut streams {
        next_event(stream).await;
    }
    let deliveries = node
        .cluster
        .proposed_commands()
        .iter()
        .filter(|(_, command)| matches!(command, Command::RecordDelivery(_)))
        .count();
    assert!(deliveries <= 4, "{deliveries} entries for 50 streams");
}

#[tokio::test]
async fn a_forged_acknowledgement_is_refused_and_audited() {
    let node = node();
    hold_and_lift(&node, "first");
    let never_sent = acknowledge(&node, "gate", v1::ReceiptStage::Enforced, &[(1, 1)]).await.unwrap_err();
    assert_eq!(reason(&never_sent), "never_delivered");
    let not_a_consumer =
        acknowledge(&node, "operator", v1::ReceiptStage::Enforced, &[(1, 1)]).await.unwrap_err();
    assert_eq!(not_a_consumer.code(), Code::PermissionDenied);
    let audited = || {
        let state = node.context.consensus.local();
        let refusal: Vec<_> = state.audit().values().filter_map(|record| record.refused.clone()).collect();
        refusal
    };
    while !audited().contains(&"permission_denied".to_owned()) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(audited().contains(&"never_delivered".to_owned()));
}
