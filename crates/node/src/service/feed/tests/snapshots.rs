//! When a reader gets a snapshot, and what happens to its position after a restore.

use super::*;

#[tokio::test]
async fn a_consumer_behind_the_retained_history_gets_a_snapshot_and_then_new_events() {
    let node = node();
    hold_and_lift(&node, "first");
    for _ in 0..model::caps::MAX_FEED_EVENTS / 2 + 1 {
        hold_and_lift(&node, "second");
    }
    assert!(node.context.consensus.local().history_starts_after() > 2);
    for after in [0, 1] {
        let mut stream = watch(&node, "gate", watch_after(after)).await;
        let Message::Snapshot(snapshot) = next(&mut stream).await.unwrap() else {
            panic!("a snapshot comes first")
        };
        assert_eq!(snapshot.revision, node.context.consensus.local().revision());
        let versions: Vec<_> =
            snapshot.versions.iter().map(|v| (v.credential.as_str(), v.version, v.state.as_str())).collect();
        assert_eq!(versions, [("first", 1, "active")]);
        hold_and_lift(&node, "first");
        let event = next_event(&mut stream).await;
        assert_eq!((event.previous_revision, event.revision), (snapshot.revision, snapshot.revision + 1));
    }
}

#[tokio::test]
async fn a_changed_subscription_triggers_a_snapshot() {
    let node = node();
    let mut stream = watch(&node, "gate", watch_after(0)).await;
    assert!(matches!(next(&mut stream).await, Ok(Message::Heartbeat(_))));
    register(&node, "gate", Subscription { all: true, ..Default::default() });
    hold_and_lift(&node, "second");
    loop {
        match next(&mut stream).await.unwrap() {
            Message::Snapshot(snapshot) => break assert_eq!(snapshot.versions.len(), 2),
            Message::Heartbeat(_) | Message::Event(_) => {}
        }
    }
}

#[tokio::test]
async fn a_reader_that_was_away_while_its_subscription_grew_gets_a_snapshot() {
    let node = node().upgraded();
    hold_and_lift(&node, "second");
    register(&node, "gate", Subscription { all: true, ..Default::default() });
    let mut stream = watch(&node, "gate", watch_after(2)).await;
    assert!(matches!(next(&mut stream).await, Ok(Message::Snapshot(_))));
    assert!(matches!(next(&mut stream).await, Ok(Message::Heartbeat(_))));

    hold_and_lift(&node, "first");
    let mut stream = watch(&node, "gate", watch_after(3)).await;
    assert!(matches!(next(&mut stream).await, Ok(Message::Event(_))));
}

#[tokio::test]
async fn a_position_from_before_the_consumer_was_declared_gets_a_snapshot() {
    let node = node();
    hold_and_lift(&node, "first");
    register(&node, "late", Subscription { all: true, ..Default::default() });
    hold_and_lift(&node, "first");
    let mut stream = watch(&node, "late", watch_after(1)).await;
    assert!(matches!(next(&mut stream).await.unwrap(), Message::Snapshot(_)));
    for after in [0, 2] {
        let mut stream = watch(&node, "late", watch_after(after)).await;
        assert_eq!(next_event(&mut stream).await.revision, 3);
    }
}

#[tokio::test]
async fn a_new_reader_waits_until_a_restore_that_may_have_lost_revocations_is_confirmed() {
    for (is_from_archive, accepted_loss) in [(false, None), (true, None), (false, Some("fire".to_owned()))] {
        let node = node().upgraded();
        hold_and_lift(&node, "first");
        let is_lossy = is_from_archive || accepted_loss.is_some();
        let (backup, ledger) = Default::default();
        let restore = model::command::RecordRestore {
            backup_at: Time(1),
            backup,
            ledger,
            accepted_loss,
            is_from_archive,
            is_rehearsal: false,
        };
        let confirm = model::command::ConfirmRestore { reason: "checked".into() };
        for (command, must_wait) in [(Command::from(restore), is_lossy), (confirm.into(), false)] {
            node.cluster.apply("test", command).unwrap();
            let expected = must_wait.then_some(Code::Unavailable);
            let mut new = watch(&node, "gate", watch_after(0)).await;
            assert_eq!(next(&mut new).await.err().map(|status| status.code()), expected);
            let snapshot = node.feed().get_snapshot(node.request("gate", PollOptions::default())).await;
            assert_eq!(snapshot.err().map(|status| status.code()), expected);
            let mut running = watch(&node, "gate", watch_after(1)).await;
            next(&mut running).await.unwrap();
        }
    }
}

#[tokio::test]
async fn only_agents_and_gates_resume_from_a_snapshot_before_a_restore_is_confirmed() {
    let node = node().upgraded();
    hold_and_lift(&node, "first");
    // Position 1 precedes these consumers, so they need a snapshot.
    for (name, gate) in [("plain", false), ("proxy", true)] {
        let subscription = Some(v1::Subscription { credentials: vec!["first".into()], ..Default::default() });
        let wire =
            v1::Consumer { name: name.into(), owner: "ops".into(), gate, subscription, ..Default::default() };
        node.cluster.apply("test", Command::from(PutConsumer::from_request(wire).unwrap())).unwrap();
        node.issue_token(name, Role::Consumer, Some(name), None);
    }
    let (backup, ledger) = Default::default();
    let restore = model::command::RecordRestore {
        backup_at: Time(1),
        backup,
        ledger,
        accepted_loss: None,
        is_from_archive: true,
        is_rehearsal: false,
    };
    let confirm = model::command::ConfirmRestore { reason: "checked".into() };
    for (command, is_confirmed) in [(Command::from(restore), false), (confirm.into(), true)] {
        node.cluster.apply("test", command).unwrap();
        for (token, list, is_served) in
            [("plain", "", is_confirmed), ("plain", "first", true), ("proxy", "", true)]
        {
            let mut request = node.request(token, watch_after(1));
            request.metadata_mut().insert(api::INSTANCE_CREDENTIALS, list.parse().unwrap());
            let mut stream = node.feed().watch(request).await.unwrap().into_inner();
            let is_snapshot = next(&mut stream).await.map(|it| matches!(it, Message::Snapshot(_)));
            let expected = if is_served { Ok(true) } else { Err(Code::Unavailable) };
            assert_eq!(is_snapshot.map_err(|status| status.code()), expected, "{token} with `{list}`");
        }
    }
}

#[tokio::test]
async fn a_cursor_beyond_the_last_event_is_refused_and_reported_once() {
    let node = node();
    let raise = model::command::RaiseLevel { to: model::level::Level::NEWEST };
    node.cluster.apply("test", Command::from(raise)).unwrap();
    for _ in 0..2 {
        let mut stream = watch(&node, "gate", watch_after(7)).await;
        let refusal = next(&mut stream).await.unwrap_err();
        assert_eq!(reason(&refusal), "unknown_revision");
    }
    let state = node.context.consensus.local();
    let lost = state.findings().values().filter(|it| it.kind == model::finding::Kind::HistoryLost);
    assert_eq!(Vec::from_iter(lost.map(|it| (it.object.as_str(), it.count))), [("consumer/gate", 1)]);
    assert!(state.consumers().values().all(|consumer| consumer.delivered < 7));
}
