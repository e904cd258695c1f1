//! Tests of how a receiver manages and polls streams, against the real model.

use axum::http::StatusCode;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use model::{
    command::{ConfirmRestore, LiftRevocation, PutConsumer, RaiseLevel, RecordRestore},
    feed::event::ReasonCode,
    level::Level,
    resource::consumer::{Channel, Consumer, Subscription},
    time::Time,
};
use node::service::feed::{test_receiver, test_receiver::posting_node};
use serde_json::{Value, json};

use super::*;
use crate::tests::TestApi;

const VERIFICATION: &str = "https://schemas.openid.net/secevent/ssf/event-type/verification";
const UPDATED: &str = "https://schemas.openid.net/secevent/ssf/event-type/stream-updated";

/// The receiver of the consumer `gate`.
struct Receiver {
    api: TestApi,
    id: String,
}

impl Receiver {
    /// Creates a receiver with a poll stream.
    async fn new() -> Self {
        Self::with_stream(TestApi::new(), json!({})).await
    }

    async fn pushed_to(endpoint: &test_receiver::TestReceiver, events: &[&str], level: Level) -> Self {
        let node = posting_node();
        node.cluster.apply("test", RaiseLevel { to: level }.into()).unwrap();
        let delivery = json!({ "method": PUSH_METHOD, "endpoint_url": endpoint.url });
        Self::with_stream(
            TestApi::from_node(node),
            json!({ "delivery": delivery, "events_requested": events }),
        )
        .await
    }

    async fn with_stream(api: TestApi, configuration: Value) -> Self {
        let (status, stream) = api.request_json("gate", "POST", STREAMS_PATH, Some(configuration)).await;
        assert_eq!(status, StatusCode::CREATED, "{stream}");
        Self { api, id: stream["stream_id"].as_str().unwrap().to_owned() }
    }

    async fn request_json(&self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let body = Some(body).filter(|body| !body.is_null());
        let (status, response) = self.api.request_json("gate", method, path, body).await;
        (status.as_u16(), response)
    }

    /// Polls without waiting. Returns the ids and claims of the events, and whether more are available.
    async fn poll(&self, body: Value) -> (Vec<(String, Value)>, bool) {
        let mut body = body;
        body["returnImmediately"] = true.into();
        let (status, response) =
            self.request_json("POST", &format!("{STREAMS_PATH}/{}/events", self.id), body).await;
        assert_eq!(status, 200, "{response}");
        let mut sets: Vec<(String, Value)> = response["sets"]
            .as_object()
            .unwrap()
            .iter()
            .map(|(id, token)| (id.clone(), claims(token.as_str().unwrap())))
            .collect();
        sets.sort_by_key(|(_, claims)| claims["iat"].as_u64());
        (sets, response["moreAvailable"] == true)
    }

    async fn set_status(&self, status: &str) {
        assert_eq!(
            self.request_json("POST", STATUS_PATH, json!({ "stream_id": self.id, "status": status })).await.0,
            200
        );
    }

    /// Emits one event, by creating a hold or lifting the current one.
    fn emit_event(&self) {
        let state = self.api.node.context.consensus.local();
        match state.revocations().values().find(|row| row.lifted.is_none()) {
            None => self.api.hold(),
            Some(row) => {
                let lift = LiftRevocation { id: row.id, reason: "over".into() };
                self.api.node.cluster.apply("test", lift.into()).unwrap();
            }
        }
    }

    fn row(&self) -> Consumer {
        let state = self.api.node.context.consensus.local();
        state.consumers().get(&"gate".parse().unwrap()).unwrap().clone()
    }

    fn jti(&self, id: &str) -> String {
        format!("{id}.{}", self.id)
    }
}

fn claims(token: &str) -> Value {
    let part = token.split('.').nth(1).unwrap();
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).unwrap()).unwrap()
}

fn ids(sets: &[(String, Value)]) -> Vec<&str> {
    sets.iter().map(|(id, _)| id.split('.').next().unwrap()).collect()
}

#[tokio::test]
async fn acknowledged_events_count_as_received_and_rejected_ones_as_failed() {
    let receiver = Receiver::new().await;
    for _ in 0..4 {
        receiver.emit_event();
    }
    let (sets, more) = receiver.poll(json!({ "maxEvents": 2 })).await;
    assert_eq!((ids(&sets), more), (vec!["event-1", "event-2"], true));
    let (id, claims) = &sets[0];
    assert_eq!((id, &claims["jti"]), (&receiver.jti("event-1"), &json!(receiver.jti("event-1"))));
    assert_eq!((&claims["iss"], &claims["aud"]), (&json!("https://revolve.example"), &json!("gate")));
    assert_eq!(claims["sub_id"]["sub"], "credential/orders-db/version/1");
    assert!(claims.get("sub").is_none() && claims.get("exp").is_none());
    let event = &claims["events"][SignalEventType::CredentialChange.uri()];
    assert_eq!((&event["change_type"], &event["revolve"]["revision"]), (&json!("revoke"), &json!(1)));

    // Delivered events are not repeated immediately, and ids that were never delivered are ignored.
    let acked =
        ["event-4".into(), receiver.jti("event-4"), receiver.jti("event-99"), receiver.jti("event-1")];
    let refused = json!({ receiver.jti("event-2"): { "err": "invalid_request", "description": "what?" } });
    let (sets, _) = receiver.poll(json!({ "ack": acked, "setErrs": refused })).await;
    assert_eq!(ids(&sets), ["event-3", "event-4"]);
    let row = receiver.row();
    assert_eq!((row.received.cursor(), row.enforced.cursor()), (2, 0));
    assert_eq!(row.failed[&2], "invalid_request: what?");

    let (sets, _) = receiver.poll(json!({ "maxEvents": 0, "ack": [receiver.jti("event-4")] })).await;
    assert!(sets.is_empty());
    assert!(receiver.row().received.contains(4) && !receiver.row().received.contains(3));
}

#[tokio::test]
async fn stream_management_follows_the_shared_signals_framework() {
    let receiver = Receiver::new().await;
    let stream_url = format!("{STREAMS_PATH}?stream_id={}", receiver.id);
    let (_, configuration) = receiver.request_json("GET", &stream_url, Value::Null).await;
    assert_eq!(configuration["delivery"]["method"], POLL_METHOD);
    assert_eq!(configuration["events_delivered"], json!(SignalEventType::ALL.map(SignalEventType::uri)));
    assert_eq!(receiver.request_json("GET", STREAMS_PATH, Value::Null).await, (200, json!([configuration])));
    assert_eq!(
        receiver.request_json("POST", STREAMS_PATH, json!({})).await.0,
        409,
        "a consumer has only one stream"
    );

    let requested_events = json!([SignalEventType::SessionRevoked.uri(), "https://e.example/unknown"]);
    let change = json!({ "stream_id": receiver.id, "iss": configuration["iss"], "aud": ["gate"], "events_requested": requested_events });
    let (status, changed) = receiver.request_json("PATCH", STREAMS_PATH, change.clone()).await;
    assert_eq!((status, &changed["events_requested"]), (200, &requested_events));
    assert_eq!(changed["events_delivered"], json!([SignalEventType::SessionRevoked.uri()]));
    let description_change = json!({ "stream_id": receiver.id, "description": "ours" });
    assert_eq!(
        receiver.request_json("PATCH", STREAMS_PATH, description_change.clone()).await.1["events_requested"],
        requested_events
    );
    let (_, replaced) = receiver.request_json("PUT", STREAMS_PATH, description_change).await;
    assert_eq!((&replaced["description"], replaced.get("events_requested")), (&json!("ours"), None));
    for invalid in [
        json!({ "stream_id": receiver.id, "iss": "https://else.example" }),
        json!({ "stream_id": receiver.id, "events_requested": ["https://e.example/unknown"] }),
        json!({ "stream_id": receiver.id, "delivery": { "method": PUSH_METHOD, "endpoint_url": "https://127.0.0.1/" } }),
        json!({ "stream_id": receiver.id, "delivery": { "method": "fax" } }),
        json!({ "description": "whose?" }),
    ] {
        assert_eq!(receiver.request_json("PATCH", STREAMS_PATH, invalid.clone()).await.0, 400, "{invalid}");
    }

    for status in ["paused", "disabled", "enabled"] {
        let body = json!({ "stream_id": receiver.id, "status": status, "reason": "drill" });
        assert_eq!(receiver.request_json("POST", STATUS_PATH, body.clone()).await, (200, body.clone()));
        let stream_url = format!("{STATUS_PATH}?stream_id={}", receiver.id);
        assert_eq!(receiver.request_json("GET", &stream_url, Value::Null).await, (200, body));
    }
    let unknown = json!({ "stream_id": "other", "status": "paused" });
    assert_eq!(receiver.request_json("POST", STATUS_PATH, unknown.clone()).await.0, 404);
    assert_eq!(receiver.request_json("POST", VERIFICATIONS_PATH, unknown.clone()).await.0, 404);
    assert_eq!(
        receiver.api.request_json("", "POST", STATUS_PATH, Some(unknown.clone())).await.0,
        401,
        "authentication comes first"
    );
    assert_eq!(receiver.api.request_json("operator", "POST", STATUS_PATH, Some(unknown)).await.0, 403);

    assert_eq!(receiver.request_json("DELETE", &stream_url, Value::Null).await.0, 204);
    assert_eq!(receiver.request_json("DELETE", &stream_url, Value::Null).await.0, 404);
    assert_eq!(receiver.request_json("GET", STREAMS_PATH, Value::Null).await, (200, json!([])));
}

#[tokio::test]
async fn a_paused_stream_delays_events_and_a_disabled_one_resumes_with_a_snapshot() {
    let receiver = Receiver::new().await;
    let status = async |status: &str| receiver.set_status(status).await;
    status("paused").await;
    receiver.emit_event();
    let verify = json!({ "stream_id": receiver.id, "state": "s" });
    assert_eq!(receiver.request_json("POST", VERIFICATIONS_PATH, verify.clone()).await.0, 204);
    assert!(receiver.poll(json!({})).await.0.is_empty());
    status("enabled").await;
    let (sets, _) = receiver.poll(json!({})).await;
    let verification = sets.iter().find(|(id, _)| id.starts_with("verification-1.")).unwrap();
    assert_eq!(verification.1["events"], json!({ VERIFICATION: { "state": "s" } }));
    assert_eq!(verification.1["sub_id"], json!({ "format": "opaque", "id": receiver.id }));
    assert_eq!(sets.len(), 2, "the event from during the pause is delivered too");
    receiver.poll(json!({ "ack": [verification.0] })).await;
    assert!(receiver.row().channel.stream().unwrap().verifications.is_empty());

    status("disabled").await;
    assert_eq!(receiver.request_json("POST", VERIFICATIONS_PATH, verify).await.0, 204);
    receiver.emit_event();
    status("enabled").await;
    let (sets, _) = receiver.poll(json!({})).await;
    assert_eq!(ids(&sets), ["snapshot-2"]);
    let updated = &sets[0].1["events"][UPDATED];
    assert_eq!((&updated["status"], &updated["revolve"]["revision"]), (&json!("enabled"), &json!(2)));
    receiver.poll(json!({ "ack": [sets[0].0] })).await;
    assert_eq!(receiver.row().received.cursor(), 2);
    receiver.emit_event();
    assert_eq!(ids(&receiver.poll(json!({})).await.0), ["event-3"]);
}

#[tokio::test]
async fn each_reenabling_of_a_stream_sends_a_snapshot_with_a_new_id() {
    let (receiver, mut seen_ids) = (Receiver::new().await, Vec::new());
    for _ in 0..2 {
        receiver.set_status("disabled").await;
        receiver.set_status("enabled").await;
        let (sets, _) = receiver.poll(json!({})).await;
        assert_eq!(ids(&sets), ["snapshot-0"]);
        assert!(receiver.poll(json!({})).await.0.is_empty(), "the snapshot was already delivered");
        assert!(!seen_ids.contains(&sets[0].0));
        seen_ids.push(sets[0].0.clone());
        receiver.poll(json!({ "ack": [sets[0].0] })).await;
    }
    receiver.emit_event();
    assert_eq!(ids(&receiver.poll(json!({})).await.0), ["event-1"]);
}

#[tokio::test]
async fn an_acknowledgement_from_before_a_restore_or_subscription_change_is_ignored() {
    let receiver = Receiver::new().await;
    let apply = |command| receiver.api.node.cluster.apply("test", command).unwrap();
    receiver.emit_event();
    let (before, _) = receiver.poll(json!({})).await;
    let (backup, ledger) = Default::default();
    apply(
        RecordRestore {
            is_from_archive: false,
            is_rehearsal: false,
            backup_at: Time(1),
            backup,
            ledger,
            accepted_loss: None,
        }
        .into(),
    );
    apply(ConfirmRestore { reason: "checked".into() }.into());
    let (after, _) = receiver.poll(json!({ "ack": [before[0].0] })).await;
    assert_eq!(ids(&after), ["event-1"]);
    assert_ne!(after[0].0, before[0].0);

    let mut ack = after[0].0.clone();
    let narrow = Subscription { credentials: ["orders-db".parse().unwrap()].into(), ..Default::default() };
    for subscription in [narrow, receiver.row().subscription] {
        let Consumer { name, owner, required, instances, silence, .. } = receiver.row();
        let (labels, channel) = (Default::default(), Channel::Feed);
        apply(
            PutConsumer {
                name,
                owner,
                subscription,
                required,
                instances,
                channel,
                labels,
                silence,
                settings: Default::default(),
            }
            .into(),
        );
        let (sets, _) = receiver.poll(json!({ "ack": [ack] })).await;
        assert_eq!(ids(&sets), ["snapshot-1"]);
        ack.clone_from(&sets[0].0);
    }
}

#[tokio::test]
async fn an_event_rejected_with_invalid_key_stays_outstanding() {
    let receiver = Receiver::new().await;
    receiver.emit_event();
    receiver.poll(json!({})).await;
    receiver.poll(json!({ "setErrs": { receiver.jti("event-1"): { "err": "invalid_key" } } })).await;
    let row = receiver.row();
    assert_eq!((row.received.cursor(), row.delivery_problem().as_str()), (0, "invalid_key"));
}

#[tokio::test]
async fn a_leak_is_polled_as_caep_and_risc_and_acknowledging_either_is_enough() {
    let (caep, risc) = (SignalEventType::CredentialChange.uri(), SignalEventType::CredentialCompromise.uri());
    for (supported, max_events) in [(caep, 1), (caep, 10), (risc, 1), (risc, 10)] {
        let receiver = Receiver::new().await;
        receiver.api.revoke(ReasonCode::KeyCompromise);
        let (mut delivered, mut poll_body) = (Vec::new(), json!({}));
        for _ in 0..3 {
            poll_body["maxEvents"] = max_events.into();
            let (sets, _) = receiver.poll(poll_body).await;
            poll_body = json!({ "ack": [], "setErrs": {} });
            for (jti, claims) in &sets {
                if claims["events"].get(supported).is_some() {
                    poll_body["ack"] = json!([jti]);
                } else {
                    poll_body["setErrs"][jti] = json!({ "err": "invalid_request" });
                }
            }
            delivered.extend(sets);
        }
        assert_eq!(ids(&delivered), ["compromise-1", "event-1"], "{supported} {max_events}");
        assert_eq!(delivered[0].1["txn"], delivered[1].1["txn"]);
        assert_eq!(delivered[0].1["events"][risc]["credential_type"], "password");
        let row = receiver.row();
        assert_eq!((row.received.cursor(), row.failed.len()), (1, 0), "{supported} {max_events}");
    }
}

#[tokio::test]
async fn a_leak_is_pushed_as_caep_and_risc_and_only_a_proxy_error_is_retried() {
    let endpoint = test_receiver::TestReceiver::start(202, "").await;
    endpoint.respond_with(&[(400, r#"{"err": "invalid_request"}"#), (400, "<html>"), (202, "")]);
    let receiver = Receiver::pushed_to(&endpoint, &[], Level::NEWEST).await;
    receiver.api.revoke(ReasonCode::KeyCompromise);
    let row = test_receiver::wait_for_consumer(&receiver.api.node, |row| row.received.cursor() == 1).await;
    let delivered: Vec<Value> = endpoint
        .wait_for_requests(3)
        .await
        .iter()
        .map(|request| claims(&request.body)["jti"].clone())
        .collect();
    assert_eq!(delivered, ["event-1", "compromise-1", "compromise-1"].map(|id| json!(receiver.jti(id))));
    assert!(row.failed.is_empty(), "{row:?}");
}

#[tokio::test]
async fn only_requested_events_are_pushed_and_http_410_disables_the_stream() {
    // From level 3 on, HTTP 410 also marks the consumer as gone.
    for level in [Level::SECOND, Level::THIRD] {
        let endpoint = test_receiver::TestReceiver::start(410, "").await;
        let receiver =
            Receiver::pushed_to(&endpoint, &[SignalEventType::CredentialCompromise.uri()], level).await;
        receiver.api.hold();
        receiver.api.revoke(ReasonCode::KeyCompromise);
        let is_disabled = |row: &Consumer| row.channel.stream().unwrap().status == StreamStatus::Disabled;
        let row = test_receiver::wait_for_consumer(&receiver.api.node, is_disabled).await;
        assert!(row.delivery_problem().ends_with("(HTTP 410)"), "{row:?}");
        assert_eq!(row.is_gone, level == Level::THIRD);
        let delivered = claims(&endpoint.wait_for_requests(1).await[0].body);
        assert_eq!(
            delivered["jti"],
            receiver.jti("event-2"),
            "the receiver did not request the hold's event type"
        );
    }
}

#[tokio::test]
async fn a_long_poll_returns_as_soon_as_there_is_an_event() {
    let receiver = Receiver::new().await;
    let path = format!("{STREAMS_PATH}/{}/events", receiver.id);
    let (response, ()) = tokio::join!(receiver.request_json("POST", &path, json!({})), async {
        tokio::task::yield_now().await;
        receiver.emit_event();
    });
    assert!(response.1["sets"].get(receiver.jti("event-1")).is_some(), "{response:?}");
    assert!(response.1.get("moreAvailable").is_none());
}

#[tokio::test]
async fn a_status_list_is_served_with_an_etag_and_changes_with_a_hold() {
    let api = TestApi::new();
    let path = "/v1/status-lists/orders-db";
    let uri = "https://revolve.example/v1/status-lists/orders-db";
    let found = api.request_json("gate", "GET", "/v1/status-lists", None).await;
    assert_eq!(found, (StatusCode::OK, json!({ "status_lists": [uri] })));
    let read = async |tag: &str| {
        let response = api.request("gate", "GET", path, None, &[("if-none-match", tag)]).await;
        let tag = response.headers()["etag"].to_str().unwrap().to_owned();
        let status = response.status();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status.as_u16(), tag, String::from_utf8(body.to_vec()).unwrap())
    };
    let (status, tag, token) = read("").await;
    let list = claims(&token);
    assert_eq!((status, &list["sub"], &list["ttl"]), (200, &json!(uri), &json!(60)));
    assert_eq!(read(&tag).await.0, 304);
    api.hold();
    let (status, _, token_after_hold) = read(&tag).await;
    assert_eq!(status, 200);
    assert_ne!(claims(&token_after_hold)["status_list"], list["status_list"]);
    assert_eq!(api.request_json("gate", "GET", "/v1/status-lists/none", None).await.0, 404);
    assert_eq!(api.request_json("gate", "GET", &format!("{path}?time=1"), None).await.0, 501);
    assert_eq!(api.request_json("", "GET", path, None).await.0, 401);
}
