//! Every feed protocol gives the same guarantees: each event is delivered once and in order, even when the leader is killed, and
//! a consumer cannot acknowledge an event that was not delivered to it.

use std::collections::BTreeMap;

use harness::{Cluster, eventually, http};
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use harness::stage::{CREDENTIAL, Consumer, Setup, Stage, WITHIN, alternating_users};

/// The number of holds that are placed and lifted. Each produces two events.
const HOLDS: usize = 6;

/// The events that a reader received, as pairs of the previous revision and the event's own.
type RevisionPairs = Vec<(u64, u64)>;

#[tokio::test]
async fn every_protocol_delivers_events_once_in_order_across_leader_failure() {
    let mut stage =
        Stage::start(Setup::three_nodes(), &alternating_users(), v1::RotationPolicy::default()).await;
    let streaming = stage.consumer("streaming").await;
    let mut tokens = BTreeMap::new();
    for name in ["asking", "listening"] {
        tokens.insert(name, stage.consumer_token(name).await.expose_secret().to_owned());
    }
    let first = stage.status().await.revision;
    let streaming = Consumer::follow(&streaming);
    let last = first + 2 * HOLDS as u64;
    let leader = stage.cluster.leader().await;
    for hold in 0..HOLDS {
        if hold == HOLDS / 2 {
            stage.cluster.kill_node(leader);
        }
        place_and_lift_hold(&stage).await;
    }
    let (polled, listened) = tokio::join!(
        poll_until(&stage.cluster, &tokens["asking"], last),
        read_sse_until(&stage.cluster, &tokens["listening"], last),
    );
    let streamed = eventually("the stream to be complete", WITHIN, async || {
        let seen: RevisionPairs = streaming
            .received_events()
            .iter()
            .map(|event| (event.previous_revision, event.revision))
            .collect();
        if seen.last().is_some_and(|(_, revision)| *revision == last) { Ok(seen) } else { Err(seen) }
    })
    .await;
    for (protocol, seen) in [("stream", &streamed), ("poll", &polled), ("server-sent events", &listened)] {
        let revisions: Vec<u64> = seen.iter().map(|(_, revision)| *revision).collect();
        assert_eq!(revisions, (first + 1..=last).collect::<Vec<_>>(), "{protocol}");
        assert!(seen.windows(2).all(|pair| pair[1].0 == pair[0].1), "{protocol}: {seen:?}");
    }

    let node = stage.cluster.leader().await;
    let body =
        |revision: u64| json!({ "stage": "enforced", "ranges": [{ "first": revision, "last": revision }] });
    let acknowledge = async |revision| {
        let path = "/v1/feed/acknowledgements";
        http::json_request(&stage.cluster, node, path, &tokens["asking"], Some(&body(revision)))
            .await
            .unwrap()
    };
    assert_eq!(acknowledge(last).await.0, 200);
    place_and_lift_hold(&stage).await;
    let (status, refused) = acknowledge(last + 1).await;
    assert_eq!((status, &refused["code"]), (409, &json!("never_delivered")));
}

/// Places a hold and lifts it, which produces two events.
async fn place_and_lift_hold(stage: &Stage) {
    let subject = v1::revocation_subject::Subject::Credential(CREDENTIAL.into());
    let hold = v1::CreateRevocationRequest {
        subject: Some(v1::RevocationSubject { subject: Some(subject) }),
        reason_code: "hold".into(),
        reason: "drill".into(),
        ack_within_ms: 60_000,
    };
    // A retry after a lost response returns the existing hold.
    let id =
        stage.call_with_retry("a hold", async || stage.client.create_revocation(hold.clone()).await).await.id;
    let lift = v1::LiftRevocationRequest { id, reason: "over".into() };
    stage
        .call_with_retry("the hold to be lifted", async || {
            match stage.client.lift_revocation(lift.clone()).await {
                Err(error) if error.refused().is_some_and(|it| it.code == "already_lifted") => Ok(()),
                result => result.map(drop),
            }
        })
        .await;
}

/// Polls the nodes in turn, each time from the last position received, until revision `last`.
async fn poll_until(cluster: &Cluster, token: &str, last: u64) -> RevisionPairs {
    let (mut seen, mut position) = (RevisionPairs::new(), 0);
    eventually("all events by polling", WITHIN, async || {
        for id in cluster.running() {
            let path = format!("/v1/feed?after={position}&wait=1s&limit=5");
            let Ok((200, page)) = http::json_request(cluster, id, &path, token, None).await else { continue };
            seen.extend(page["events"].as_array().unwrap().iter().map(revisions));
            position = page["upTo"].as_u64().unwrap();
        }
        if position >= last { Ok(()) } else { Err(position) }
    })
    .await;
    seen
}

/// Reads a few server-sent events from each node in turn, until revision `last`.
async fn read_sse_until(cluster: &Cluster, token: &str, last: u64) -> RevisionPairs {
    let mut seen = RevisionPairs::new();
    let mut disables_buffering = false;
    eventually("all server-sent events", WITHIN, async || {
        for id in cluster.running() {
            let position = seen.last().map_or(0, |(_, revision)| *revision);
            let Ok(mut lines) = http::lines(cluster, id, &format!("/v1/feed?after={position}"), token).await
            else {
                continue;
            };
            let before = seen.len();
            while seen.len() < before + 5
                && seen.last().is_none_or(|(_, revision)| *revision < last)
                && let Ok(Some(line)) = lines.next_line().await
            {
                disables_buffering |= line == "x-accel-buffering: no";
                let event =
                    line.strip_prefix("data: ").and_then(|data| serde_json::from_str::<Value>(data).ok());
                seen.extend(event.filter(|event| event["type"] == "event").as_ref().map(revisions));
            }
        }
        if seen.last().is_some_and(|(_, revision)| *revision >= last) { Ok(()) } else { Err(seen.len()) }
    })
    .await;
    assert!(disables_buffering, "a proxy would delay the events");
    seen
}

fn revisions(event: &Value) -> (u64, u64) {
    (event["previousRevision"].as_u64().unwrap(), event["revision"].as_u64().unwrap())
}
