//! The order of events, who may watch them, and when a stream is closed.

use super::*;

#[tokio::test]
async fn events_arrive_in_order_with_the_previous_revision() {
    let node = node();
    hold_and_lift(&node, "first");
    hold_and_lift(&node, "second");
    hold_and_lift(&node, "first");
    let mut stream = watch(&node, "gate", watch_after(0)).await;
    let mut seen = Vec::new();
    for _ in 0..4 {
        let event = next_event(&mut stream).await;
        assert_eq!(event.credential, "first");
        seen.push((event.previous_revision, event.revision));
    }
    assert_eq!(seen, [(0, 1), (1, 2), (2, 5), (5, 6)]);
    let Message::Heartbeat(heartbeat) = next(&mut stream).await.unwrap() else {
        panic!("expected a heartbeat")
    };
    assert_eq!(heartbeat.revision, 6);

    hold_and_lift(&node, "second");
    hold_and_lift(&node, "first");
    let event = next_event(&mut stream).await;
    assert_eq!((event.previous_revision, event.revision), (6, 9));
    let mut resumed = watch(&node, "gate", watch_after(5)).await;
    let event = next_event(&mut resumed).await;
    assert_eq!((event.previous_revision, event.revision), (5, 6));
}

#[tokio::test]
async fn watching_another_consumer_needs_the_right_role_and_is_not_a_delivery() {
    let node = node();
    hold_and_lift(&node, "first");
    let observed = v1::WatchRequest { consumer: "gate".into(), ..Default::default() };
    let mut stream = watch(&node, "auditor", observed.clone()).await;
    assert_eq!(next_event(&mut stream).await.revision, 1);
    let whole_feed = v1::WatchRequest { all: true, ..Default::default() };
    let mut stream = watch(&node, "operator", whole_feed.clone()).await;
    assert_eq!(next_event(&mut stream).await.revision, 1);
    let row = node.context.consensus.local().consumers().get(&"gate".parse().unwrap()).unwrap().clone();
    assert_eq!(row.delivered, 0);

    for (token, request) in [("all", observed), ("all", whole_feed.clone()), ("approver", whole_feed)] {
        let refusal = node.feed().watch(node.request(token, request)).await.err().unwrap();
        assert_eq!(refusal.code(), Code::PermissionDenied, "{token}");
    }
    let missing_consumer = node.feed().watch(node.request("admin", watch_after(0))).await.err().unwrap();
    assert_eq!(reason(&missing_consumer), "invalid_request");
}

#[tokio::test]
async fn a_stalled_reader_is_disconnected() {
    let node =
        node_with(ServiceLimits { send_timeout: Duration::from_millis(50), ..ServiceLimits::default() });
    for _ in 0..100 {
        hold_and_lift(&node, "first");
    }
    let stream = watch(&node, "gate", watch_after(0)).await;
    while node.context.stream_limit.open_count() > 0 {
        tokio::task::yield_now().await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let received: Vec<_> = stream.collect().await;
    assert!(received.len() < 100, "{} messages were buffered", received.len());
    let last = received.last().unwrap().as_ref().unwrap_err();
    assert_eq!(reason(last), "too_slow");
}

#[tokio::test]
async fn a_stream_closes_on_token_revocation_expiry_and_shutdown() {
    let node = node();
    let mut stream = watch(&node, "gate", watch_after(0)).await;
    assert!(next(&mut stream).await.is_ok());
    let revoke = model::command::RevokeToken { name: "gate".parse().unwrap(), reason: "lost".into() };
    node.cluster.apply("test", revoke.into()).unwrap();
    assert_eq!(reason(&next(&mut stream).await.unwrap_err()), "token_dead");

    let expires = Some(node.context.consensus.now().plus(Span::hours(1)));
    node.issue_token("late", Role::Consumer, Some("gate"), expires);
    let mut stream = watch(&node, "late", watch_after(0)).await;
    assert!(next(&mut stream).await.is_ok());
    node.cluster.advance(Span::hours(2));
    assert_eq!(reason(&next(&mut stream).await.unwrap_err()), "token_dead");

    let mut stream = watch(&node, "all", watch_after(0)).await;
    assert!(next(&mut stream).await.is_ok());
    node.shutdown.cancel();
    assert_eq!(reason(&next(&mut stream).await.unwrap_err()), "shutting_down");
    while node.context.stream_limit.open_count() > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn one_token_cannot_take_all_streams() {
    let node = node_with(ServiceLimits { streams_per_token: 2, ..ServiceLimits::default() });
    let _open = [watch(&node, "gate", watch_after(0)).await, watch(&node, "gate", watch_after(0)).await];
    let refusal = node.feed().watch(node.request("gate", watch_after(0))).await.err().unwrap();
    assert_eq!((refusal.code(), reason(&refusal).as_str()), (Code::ResourceExhausted, "overloaded"));
    assert!(node.feed().watch(node.request("all", watch_after(0))).await.is_ok());
}

#[tokio::test]
async fn a_checkpoint_names_the_last_revision_of_the_readers_stream() {
    let node = node();
    hold_and_lift(&node, "first");
    hold_and_lift(&node, "second");
    let get_checkpoint = |token: &str, request: v1::GetCheckpointRequest| {
        let request = node.request(token, request);
        async { node.feed().get_checkpoint(request).await.map(Response::into_inner) }
    };
    let gate_checkpoint = get_checkpoint("gate", v1::GetCheckpointRequest::default()).await.unwrap();
    assert_eq!(gate_checkpoint.revision, 2);
    assert_eq!(gate_checkpoint.checkpoint.split('.').count(), 3);
    let all = v1::GetCheckpointRequest { all: true, ..Default::default() };
    assert_eq!(get_checkpoint("operator", all.clone()).await.unwrap().revision, 4);
    assert_eq!(get_checkpoint("gate", all).await.unwrap_err().code(), tonic::Code::PermissionDenied);
}
