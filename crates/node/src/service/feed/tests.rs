//! The feed as consumers see it, over the real model.

use std::time::Duration;

use api::v1;
use document::FromRequest as _;
use futures::StreamExt as _;
use model::{
    access::token::Role,
    command::{Command, CreateRevocation, PutConsumer, PutCredential, PutIdentity, PutTarget},
    feed::event::{ReasonCode, RevocationSubject},
    resource::{
        consumer::{Channel, Subscription},
        credential::Strategy,
        target::SecretPolicy,
    },
    time::{Span, Time},
};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;
use v1::watch_response::Message;

use super::*;
use crate::{service::limits::ServiceLimits, testing::TestNode};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node with two credentials, a consumer `gate` of the first one, and a consumer `all` of both.
fn node() -> TestNode {
    node_with(ServiceLimits::default())
}

fn node_with(limits: ServiceLimits) -> TestNode {
    let node = TestNode::start_with(limits);
    let put = |command: Command| node.cluster.apply("test", command).unwrap();
    put(PutIdentity {
        name: "orders".parse().unwrap(),
        owner: "team-orders".into(),
        purpose: "reads orders".into(),
        workload: "orders-api".into(),
        environment: "test".into(),
        review_by: Time(5_000_000_000_000),
        authentication: None,
        autonomy: model::resource::identity::Autonomy::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    }
    .into());
    put(PutTarget {
        name: "db".parse().unwrap(),
        provider: "postgres".into(),
        params: [("host".to_owned(), "localhost".to_owned())].into(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: vec![],
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    }
    .into());
    for name in ["first", "second"] {
        let associated_data = model::sealed::associated::version(&name.parse().unwrap(), 1);
        let sealed = node
            .context
            .keys
            .seal(&node.context.consensus.local(), &"adopted".into(), &associated_data)
            .unwrap();
        put(PutCredential {
            name: name.parse().unwrap(),
            identity: "orders".parse().unwrap(),
            target: "db".parse().unwrap(),
            strategy: Strategy::SingleUser { username: name.into() },
            stores: vec![],
            workloads: vec![],
            shared: None,
            adopt: Some(model::command::AdoptedSecret {
                username: name.into(),
                version: 1,
                sealed,
                rights: None,
                unclaimed_user: None,
                times: Default::default(),
            }),
            unrotated: None,
            settings: Default::default(),
        }
        .into());
    }
    register(
        &node,
        "gate",
        Subscription { credentials: ["first".parse().unwrap()].into(), ..Default::default() },
    );
    register(&node, "all", Subscription { all: true, ..Default::default() });
    node
}

fn register(node: &TestNode, name: &str, subscription: Subscription) {
    let command = PutConsumer {
        name: name.parse().unwrap(),
        owner: "x".into(),
        subscription,
        required: true,
        labels: Default::default(),
        silence: Default::default(),
        settings: Default::default(),
        instances: 0,
        channel: Channel::Feed,
    };
    node.cluster.apply("test", command.into()).unwrap();
    if !node.context.consensus.local().tokens().contains(&name.parse().unwrap()) {
        node.issue_token(name, Role::Consumer, Some(name), None);
    }
}

/// Two events about `credential`.
fn hold_and_lift(node: &TestNode, credential: &str) {
    let subject = RevocationSubject::Version(credential.parse().unwrap(), 1);
    let revoke = CreateRevocation {
        subject,
        code: ReasonCode::Hold,
        reason: "drill".into(),
        ack_within: Span::minutes(1),
    };
    let effect = node.cluster.apply("test", revoke.into()).unwrap();
    let model::outcome::CommandEffect::Revoked { id, .. } = effect else { panic!("{effect:?}") };
    let lift = model::command::LiftRevocation { id, reason: "over".into() };
    node.cluster.apply("test", lift.into()).unwrap();
}

async fn watch(node: &TestNode, token: &str, request: v1::WatchRequest) -> ResponseStream<v1::WatchResponse> {
    node.feed().watch(node.request(token, request)).await.unwrap().into_inner()
}

fn watch_after(after_revision: u64) -> v1::WatchRequest {
    v1::WatchRequest { after_revision, ..Default::default() }
}

async fn next(stream: &mut ResponseStream<v1::WatchResponse>) -> Result<Message, Status> {
    let next = tokio::time::timeout(TIMEOUT, stream.next()).await.expect("a message arrives in time");
    next.expect("the stream is still open").map(|response| response.message.unwrap())
}

async fn next_event(stream: &mut ResponseStream<v1::WatchResponse>) -> v1::Event {
    loop {
        match next(stream).await.unwrap() {
            Message::Event(event) => return event,
            Message::Heartbeat(_) => {}
            Message::Snapshot(snapshot) => panic!("{snapshot:?}"),
        }
    }
}

async fn acknowledge(
    node: &TestNode,
    token: &str,
    stage: v1::ReceiptStage,
    ranges: &[(u64, u64)],
) -> Result<u64, Status> {
    let ranges = ranges.iter().map(|&(first, last)| v1::RevisionRange { first, last }).collect();
    let request = v1::AcknowledgeRequest { stage: stage.into(), ranges, detail: String::new() };
    let response = node.feed().acknowledge(node.request(token, request)).await?;
    Ok(response.into_inner().enforced_up_to)
}

fn reason(status: &Status) -> String {
    status.get_details_error_info().expect("every refusal carries its code").reason
}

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

/// A poll of the consumer `gate`, without an instance name, that waits for a long time.
fn long_poll(node: &TestNode) -> Request<PollOptions> {
    let watch = watch_after(node.context.consensus.local().revision());
    node.request("gate", PollOptions { watch, wait: 2 * TIMEOUT, limit: 1, instance: None })
}

#[tokio::test]
async fn unnamed_polls_that_wait_at_once_are_reported() {
    let node = node().upgraded();
    let feed = node.feed();
    let is_reported = || {
        node.cluster.proposed_commands().iter().any(|(_, command)| {
            matches!(command, Command::ConfirmConnections(it)
                if it.unnamed_readers.iter().any(|reader| reader.has_concurrent_polls))
        })
    };
    let reported = async {
        while !is_reported() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        _ = futures::future::join(feed.poll(long_poll(&node)), feed.poll(long_poll(&node))) => {
            panic!("the polls have ended without a report")
        }
        () = reported => {}
    }
}

#[tokio::test]
async fn the_credentials_that_an_unnamed_stream_uses_are_reported() {
    let too_long = ["first"; caps::MAX_INSTANCE_CREDENTIALS + 1].join(",");
    for (list, stated_use, used) in [
        ("first,unknown", StatedUse::Listed, vec!["first"]),
        ("", StatedUse::Unknown, vec![]),
        ("*", StatedUse::All, vec![]),
        (too_long.as_str(), StatedUse::All, vec![]),
    ] {
        let node = node().upgraded();
        let mut request = node.request("all", v1::WatchRequest::default());
        request.metadata_mut().insert(api::INSTANCE_CREDENTIALS, list.parse().unwrap());
        let _stream = node.feed().watch(request).await.unwrap();
        let reported = async {
            loop {
                for (_, command) in node.cluster.proposed_commands() {
                    if let Command::ConfirmConnections(confirmation) = command {
                        return confirmation;
                    }
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let report = tokio::time::timeout(TIMEOUT, reported).await.expect("the stream is reported");
        assert_eq!(report.unnamed_readers[0].stated_use, stated_use, "{list}");
        assert_eq!(Vec::from_iter(report.unnamed_uses.iter().map(|it| it.credential.as_str())), used);
    }
}

#[tokio::test]
async fn a_changed_subscription_ends_a_waiting_poll() {
    let node = node();
    let feed = node.feed();
    let mut poll = std::pin::pin!(feed.poll(long_poll(&node)));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut poll).await.is_err());
    register(&node, "gate", Subscription { all: true, ..Default::default() });
    let polled = tokio::time::timeout(TIMEOUT, poll).await.expect("the poll ends early");
    assert!(polled.unwrap().events.is_empty());
}
