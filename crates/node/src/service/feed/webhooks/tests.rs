//! Webhooks over the real model, with a local receiver.

use std::collections::BTreeSet;

use aws_lc_rs::signature::{ED25519, KeyPair as _, UnparsedPublicKey};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use model::{
    caps,
    command::{
        AcknowledgeEvents, Command, ConfirmRestore, ConsumerAck, CreateRevocation, LiftRevocation,
        PutConsumer, RaiseLevel, Receipt, RecordRestore, RemoveConsumer, ReplayConsumer, RotateSigningKey,
        Tick,
    },
    feed::event::{ReasonCode, RevocationSubject},
    level::Level,
    outcome::CommandEffect,
    resource::consumer::Webhook,
    time::{Span, Time},
};
use serde_json::Value;
use tokio::time::Instant;

use super::{
    super::test_receiver::{ReceivedRequest, TestReceiver, posting_node, wait_for_consumer, wait_for_state},
    retry::REPORT_AFTER_FAILURES,
    *,
};
use crate::testing::{TestNode, declare_credentials};

#[tokio::test]
async fn events_arrive_in_order_and_their_receipts_are_committed() {
    let (node, receiver) = (node(), TestReceiver::start(200, r#"{"stage": "enforced"}"#).await);
    hold_and_lift(&node);
    put_consumer(&node, &receiver, everything());
    hold_and_lift(&node);
    hold_and_lift(&node);
    assert_eq!(names(&receiver, 4).await, ["event-3", "event-4", "event-5", "event-6"]);
    let enforced = wait_for_consumer(&node, |consumer| consumer.enforced.cursor() == 6).await;
    assert_eq!((enforced.delivered, enforced.received.cursor()), (6, 6));
    let first = body(&receiver.wait_for_requests(1).await[0]);
    assert_eq!((&first["type"], &first["data"]["revision"]), (&"credential-revoked".into(), &3.into()));

    replay(&node, 4);
    let ids = ids(&receiver, 6).await;
    assert_eq!(ids[4..], ids[2..4], "replayed events keep their ids");
}

#[tokio::test]
async fn a_changed_subscription_gets_a_snapshot_with_a_unique_id_first() {
    let (node, receiver) = (node(), TestReceiver::start(204, "").await);
    put_consumer(&node, &receiver, everything());
    hold_and_lift(&node);
    wait_for_consumer(&node, |consumer| consumer.received.cursor() == 2).await;
    let narrow = Subscription { credentials: ["other".parse().unwrap()].into(), ..Subscription::default() };
    for subscription in [narrow.clone(), everything(), narrow] {
        put_consumer(&node, &receiver, subscription);
        wait_for_consumer(&node, |consumer| !consumer.needs_snapshot).await;
    }
    hold_and_lift(&node);
    wait_for_consumer(&node, |consumer| consumer.received.cursor() == 4).await;
    let (received, mut names) = (receiver.wait_for_requests(7).await, names(&receiver, 7).await);
    assert_eq!(body(&received[2])["data"]["versions"][0]["credential"], "other");
    let ids: BTreeSet<&String> = received.iter().map(|request| &request.headers["webhook-id"]).collect();
    assert_eq!(ids.len(), received.len());
    names.dedup();
    assert_eq!(names, ["event-1", "event-2", "snapshot-2", "event-3", "event-4"]);
}

#[tokio::test]
async fn message_ids_are_unique_across_clusters_declarations_and_restores() {
    let (one, other, receiver) = (node(), node(), TestReceiver::start(204, "").await);
    for node in [&one, &other] {
        put_consumer(node, &receiver, everything());
        hold_and_lift(node);
        wait_for_consumer(node, |consumer| consumer.received.cursor() == 2).await;
    }
    restore(&one);
    replay(&one, 0);
    wait_for_consumer(&one, |consumer| consumer.received.cursor() == 2).await;
    apply(&other, RemoveConsumer { name: partner() });
    put_consumer(&other, &receiver, everything());
    hold_and_lift(&other);
    assert_eq!(BTreeSet::from_iter(ids(&receiver, 8).await).len(), 8);
    let state = one.context.consensus.local();
    assert_ne!(
        message::message_id_seed(&state, &partner()),
        message::message_id_seed(&state, &"other".parse().unwrap())
    );
}

#[tokio::test]
async fn a_delivery_failure_is_recorded_and_the_same_message_is_retried() {
    let (node, receiver) = (node(), TestReceiver::start(500, "").await);
    put_consumer(&node, &receiver, everything());
    hold_and_lift(&node);
    let failing = wait_for_consumer(&node, |consumer| !consumer.undelivered.is_empty()).await;
    assert_eq!((failing.undelivered.as_str(), failing.received.cursor()), ("HTTP 500", 0));
    assert_eq!(BTreeSet::from_iter(ids(&receiver, REPORT_AFTER_FAILURES).await).len(), 1);

    // A replay skips the backoff.
    let replayed_at = Instant::now();
    replay(&node, 0);
    receiver.wait_for_requests(2 * REPORT_AFTER_FAILURES).await;
    assert!(replayed_at.elapsed() < Duration::from_secs(4), "{:?}", replayed_at.elapsed());

    // Fixing the webhook skips the backoff.
    let fixed = TestReceiver::start(200, "").await;
    put_consumer(&node, &fixed, everything());
    assert_eq!(names(&fixed, 2).await, ["event-1", "event-2"]);
    assert_eq!(wait_for_consumer(&node, |consumer| consumer.received.cursor() == 2).await.undelivered, "");
}

#[tokio::test]
async fn a_revocation_or_a_replay_skips_a_long_backoff() {
    let wakers: [fn(&TestNode); 2] = [hold_and_lift, |node| replay(node, 0)];
    for wake in wakers {
        let (node, receiver) = failing_for(Span::days(6), 503).await;
        wait_for_consumer(&node, |consumer| consumer.undelivered == "HTTP 503").await;
        assert_eq!(receiver.wait_for_requests(1).await.len(), 1);
        // Waking the sender resets the backoff.
        receiver.respond_with(&[(503, ""), (204, "")]);
        wake(&node);
        let recovered = wait_for_consumer(&node, |consumer| consumer.received.cursor() >= 2).await;
        assert_eq!((recovered.undelivered_since, recovered.is_gone), (None, false));
    }
}

#[tokio::test]
async fn delivery_to_a_gone_receiver_stops_until_a_replay_and_loses_no_event() {
    for (days, status, expected_detail) in
        [(0, 410, "it is gone (HTTP 410)"), (7, 503, "failed for 7d: HTTP 503")]
    {
        let (node, receiver) = failing_for(Span::days(days), status).await;
        let gone = wait_for_consumer(&node, |consumer| consumer.is_gone).await;
        assert!(
            gone.delivery_problem().ends_with(expected_detail) && !needs_push_delivery(&gone),
            "{gone:?}"
        );
        hold_and_lift(&node);
        receiver.respond_with(&[(204, "")]);
        replay(&node, 0);
        assert_eq!(names(&receiver, 5).await, ["event-1", "event-1", "event-2", "event-3", "event-4"]);
    }
}

#[tokio::test]
async fn nothing_is_sent_without_a_signature() {
    let (node, receiver) = (node(), TestReceiver::start(200, "").await);
    put_consumer(&node, &receiver, everything());
    let subject = RevocationSubject::Credential("secret".parse().unwrap());
    let (code, reason) = (ReasonCode::Hold, "drill".into());
    let hold = CreateRevocation { subject, code, reason, ack_within: Span::minutes(1) };
    let CommandEffect::Revoked { id, .. } = apply(&node, hold) else { panic!() };
    let waiting = wait_for_consumer(&node, |consumer| !consumer.undelivered.is_empty()).await;
    assert!(waiting.undelivered.contains("`secret`"), "{}", waiting.undelivered);
    assert_eq!(receiver.wait_for_requests(0).await.len(), 0);
    apply(&node, LiftRevocation { id, reason: "over".into() });
    assert_eq!(names(&receiver, 2).await, ["event-1", "event-2"]);
}

#[tokio::test]
async fn every_published_key_signs_across_rotations_and_a_restore() {
    let (node, receiver) = (node(), TestReceiver::start(204, "").await);
    let webhook = Webhook { url: receiver.url.clone(), sign_with: None };
    apply(&node, PutConsumer { channel: Channel::Webhook(webhook), ..consumer(&receiver, everything()) });
    // Waits for key `newest`, checks that every published key signs the next message, and returns the keys.
    let signers = async |newest: u32| {
        wait_for_state(&node, |state| state.next_signing_key() > newest).await;
        hold_and_lift(&node);
        let revision = node.context.consensus.local().revision();
        wait_for_consumer(&node, |consumer| consumer.received.cursor() == revision).await;
        let (keys, received) =
            (public_keys(&node, "partner"), receiver.wait_for_requests(1).await.pop().unwrap());
        assert_eq!(received.headers["webhook-signature"].split(' ').count(), keys.len());
        assert!(keys.iter().all(|key| is_signed(&received, key)), "{received:?}");
        assert!(!public_keys(&node, "another").iter().any(|key| is_signed(&received, key)));
        keys
    };
    let first = signers(1).await;
    node.cluster.advance(caps::SIGNING_KEY_LIFETIME);
    let both = signers(2).await;
    assert_eq!((both.len(), &both[..1]), (2, &first[..]));
    node.cluster.advance(caps::SIGNING_KEY_OVERLAP);
    apply(&node, Tick {});
    assert_eq!(signers(2).await, both[1..]);

    let (id, sealed) = node.context.keys.new_signing_key(&node.context.consensus.local()).await.unwrap();
    apply(&node, RotateSigningKey { id, sealed, immediately: true, reason: "leak".into() });
    let [third] = signers(3).await.try_into().unwrap();
    restore(&node);
    let [fourth] = signers(4).await.try_into().unwrap();
    assert!(!both.contains(&third) && third != fourth);
}

#[tokio::test]
async fn the_key_cache_drops_keys_that_no_longer_sign() {
    let (node, receiver) = (node(), TestReceiver::start(204, "").await);
    let mut opened = message::SigningKeyCache::default();
    let mut current = || {
        let state = node.context.consensus.local();
        let row = state.consumers().get(&partner()).unwrap();
        let public = |key: &webhook::SigningKey| match key {
            webhook::SigningKey::Hmac(_) => Vec::new(),
            webhook::SigningKey::Ed25519(key) => key.public_key().as_ref().to_vec(),
        };
        let keys = opened.current_keys(&state, &node.context.keys, row)?;
        Ok::<_, message::WebhookKeyError>(keys.iter().map(public).collect::<Vec<_>>())
    };
    put_consumer(&node, &receiver, everything());
    assert_eq!(current().unwrap().len(), 1);
    let subject = RevocationSubject::Credential("secret".parse().unwrap());
    let (code, reason) = (ReasonCode::Hold, "drill".into());
    apply(&node, CreateRevocation { subject, code, reason, ack_within: Span::minutes(1) });
    assert!(current().unwrap_err().to_string().contains("has no usable version"));

    let webhook = Webhook { url: receiver.url.clone(), sign_with: None };
    apply(&node, PutConsumer { channel: Channel::Webhook(webhook), ..consumer(&receiver, everything()) });
    wait_for_state(&node, |state| state.next_signing_key() > 1).await;
    let first = current().unwrap();
    assert_eq!(first, public_keys(&node, "partner"));
    let (id, sealed) = node.context.keys.new_signing_key(&node.context.consensus.local()).await.unwrap();
    apply(&node, RotateSigningKey { id, sealed, immediately: true, reason: "leak".into() });
    assert_eq!(current().unwrap(), public_keys(&node, "partner"));
    assert_ne!(current().unwrap(), first);
}

/// A node with the credentials `secret`, which signs, and `other`.
fn node() -> TestNode {
    let node = posting_node();
    apply(&node, RaiseLevel { to: Level::NEWEST });
    declare_credentials(&node.cluster, &node.context.keys, ["other".to_owned()]);
    crate::testing::adopt_credential(&node.cluster, &node.context.keys, "secret", &"a1B2".repeat(10).into());
    node
}

/// A node as a new leader finds it, with two events that the previous leader failed to deliver for `span`.
async fn failing_for(span: Span, status: u16) -> (TestNode, TestReceiver) {
    let (receiver, node) = (TestReceiver::start(status, "").await, node());
    put_consumer(&node, &receiver, everything());
    hold_and_lift(&node);
    let receipt = Receipt::Undelivered { detail: "no answer".into() };
    let answers =
        vec![ConsumerAck { basis: Default::default(), consumer: partner(), receipt, ranges: Vec::new() }];
    apply(&node, AcknowledgeEvents { acks: answers, instances: Vec::new() });
    node.cluster.advance(span);
    (node, receiver)
}

fn apply(node: &TestNode, command: impl Into<Command>) -> CommandEffect {
    node.cluster.apply("test", command.into()).unwrap()
}

fn partner() -> ConsumerName {
    "partner".parse().unwrap()
}

fn consumer(receiver: &TestReceiver, subscription: Subscription) -> PutConsumer {
    let webhook = Webhook { url: receiver.url.clone(), sign_with: Some("secret".parse().unwrap()) };
    PutConsumer {
        name: partner(),
        owner: "x".into(),
        subscription,
        required: true,
        labels: Default::default(),
        silence: Default::default(),
        settings: Default::default(),
        instances: 0,
        channel: Channel::Webhook(webhook),
    }
}

fn put_consumer(node: &TestNode, receiver: &TestReceiver, subscription: Subscription) {
    apply(node, consumer(receiver, subscription));
}

fn everything() -> Subscription {
    Subscription { all: true, ..Subscription::default() }
}

/// Emits two events.
fn hold_and_lift(node: &TestNode) {
    let subject = RevocationSubject::Version("other".parse().unwrap(), 1);
    let (code, reason) = (ReasonCode::Hold, "drill".into());
    let effect = apply(node, CreateRevocation { subject, code, reason, ack_within: Span::minutes(1) });
    let CommandEffect::Revoked { id, .. } = effect else { panic!("{effect:?}") };
    apply(node, LiftRevocation { id, reason: "over".into() });
}

fn replay(node: &TestNode, after: u64) {
    apply(node, ReplayConsumer { name: partner(), after });
}

fn restore(node: &TestNode) {
    let (backup, ledger) = Default::default();
    apply(
        node,
        RecordRestore {
            is_from_archive: false,
            is_rehearsal: false,
            backup_at: Time(1),
            backup,
            ledger,
            accepted_loss: None,
        },
    );
    apply(node, ConfirmRestore { reason: "checked".into() });
}

async fn ids(receiver: &TestReceiver, count: usize) -> Vec<String> {
    receiver
        .wait_for_requests(count)
        .await
        .iter()
        .map(|request| request.headers["webhook-id"].clone())
        .collect()
}

/// The prefixes of the message ids.
async fn names(receiver: &TestReceiver, count: usize) -> Vec<String> {
    ids(receiver, count).await.iter().map(|id| id.split_once('_').unwrap().0.to_owned()).collect()
}

fn body(received: &ReceivedRequest) -> Value {
    serde_json::from_str(&received.body).unwrap()
}

fn public_keys(node: &TestNode, consumer: &str) -> Vec<Vec<u8>> {
    let (state, consumer) = (node.context.consensus.local(), consumer.parse().unwrap());
    let set = node.context.keys.webhook_verification_keys(&state, &consumer).unwrap();
    let bytes = |key: &Value| BASE64_STANDARD.decode(key["whpk"].as_str()?.strip_prefix("whpk_")?).ok();
    set["keys"].as_array().unwrap().iter().map(|key| bytes(key).unwrap()).collect()
}

fn is_signed(ReceivedRequest { headers, body }: &ReceivedRequest, key: &[u8]) -> bool {
    let signed = format!("{}.{}.{body}", headers["webhook-id"], headers["webhook-timestamp"]);
    headers["webhook-signature"].split(' ').any(|signature| {
        let signature = BASE64_STANDARD.decode(signature.strip_prefix("v1a,").unwrap()).unwrap();
        UnparsedPublicKey::new(&ED25519, key).verify(signed.as_bytes(), &signature).is_ok()
    })
}
