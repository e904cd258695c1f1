//! Every way to follow the feed keeps the same promises: each event once and in order, also when the leader is killed, and nobody
//! answers for what was not sent to them.

use std::collections::BTreeMap;

use client::v1;
use harness::{Cluster, eventually, http};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use harness::stage::{CREDENTIAL, Consumer, Setup, Stage, WITHIN, alternating_users};

/// Holds that are stated and lifted: two events each.
const HOLDS: usize = 6;

/// The revisions that a reader saw, each with the one before it.
type Seen = Vec<(u64, u64)>;

#[tokio::test]
async fn each_door_hands_out_every_event_once_and_in_order_while_the_leader_is_killed() {
    let mut stage = Stage::start(Setup::default(), &alternating_users(), v1::RotationPolicy::default()).await;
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
        state_and_lift(&stage).await;
    }
    let (asked, listened) = tokio::join!(
        ask_until(&stage.cluster, &tokens["asking"], last),
        listen_until(&stage.cluster, &tokens["listening"], last),
    );
    let streamed = eventually("the stream to be complete", WITHIN, async || {
        let seen: Seen =
            streaming.seen().iter().map(|event| (event.previous_revision, event.revision)).collect();
        if seen.last().is_some_and(|(_, revision)| *revision == last) { Ok(seen) } else { Err(seen) }
    })
    .await;
    for (door, seen) in [("stream", &streamed), ("poll", &asked), ("server-sent events", &listened)] {
        let revisions: Vec<u64> = seen.iter().map(|(_, revision)| *revision).collect();
        assert_eq!(revisions, (first + 1..=last).collect::<Vec<_>>(), "{door}");
        assert!(seen.windows(2).all(|pair| pair[1].0 == pair[0].1), "{door}: {seen:?}");
    }

    let node = stage.cluster.leader().await;
    let answer =
        |revision: u64| json!({ "stage": "enforced", "ranges": [{ "first": revision, "last": revision }] });
    let acknowledge = async |revision| {
        let path = "/v1/feed/acknowledgements";
        http::ask(&stage.cluster, node, path, &tokens["asking"], Some(&answer(revision))).await.unwrap()
    };
    assert_eq!(acknowledge(last).await.0, 200);
    state_and_lift(&stage).await;
    let (status, refused) = acknowledge(last + 1).await;
    assert_eq!((status, &refused["code"]), (409, &json!("never_delivered")));
}

/// Two events.
async fn state_and_lift(stage: &Stage) {
    let subject = v1::revocation_subject::Subject::Credential(CREDENTIAL.into());
    let hold = v1::CreateRevocationRequest {
        subject: Some(v1::RevocationSubject { subject: Some(subject) }),
        reason_code: "hold".into(),
        reason: "drill".into(),
        ack_within_ms: 60_000,
    };
    // A repeat after a lost answer finds the hold that stands.
    let id = stage.asked("a hold", async || stage.client.create_revocation(hold.clone()).await).await.id;
    let lift = v1::LiftRevocationRequest { id, reason: "over".into() };
    stage
        .asked("the end of a hold", async || match stage.client.lift_revocation(lift.clone()).await {
            Err(error) if error.refused().is_some_and(|it| it.code == "already_lifted") => Ok(()),
            answer => answer.map(drop),
        })
        .await;
}

/// Asks the nodes in turn, each time after what it holds.
async fn ask_until(cluster: &Cluster, token: &str, last: u64) -> Seen {
    let (mut seen, mut place) = (Seen::new(), 0);
    eventually("all events by asking", WITHIN, async || {
        for id in cluster.running() {
            let path = format!("/v1/feed?after={place}&wait=1s&limit=5");
            let Ok((200, page)) = http::ask(cluster, id, &path, token, None).await else { continue };
            seen.extend(page["events"].as_array().unwrap().iter().map(revisions));
            place = page["upTo"].as_u64().unwrap();
        }
        if place >= last { Ok(()) } else { Err(place) }
    })
    .await;
    seen
}

/// Listens to a node until it has sent some, then to the next one.
async fn listen_until(cluster: &Cluster, token: &str, last: u64) -> Seen {
    let mut seen = Seen::new();
    eventually("all events by listening", WITHIN, async || {
        for id in cluster.running() {
            let place = seen.last().map_or(0, |(_, revision)| *revision);
            let Ok(mut lines) = http::lines(cluster, id, &format!("/v1/feed?after={place}"), token).await
            else {
                continue;
            };
            let before = seen.len();
            while seen.len() < before + 5
                && seen.last().is_none_or(|(_, revision)| *revision < last)
                && let Ok(Some(line)) = lines.next_line().await
            {
                let event =
                    line.strip_prefix("data: ").and_then(|data| serde_json::from_str::<Value>(data).ok());
                seen.extend(event.filter(|event| event["type"] == "event").as_ref().map(revisions));
            }
        }
        if seen.last().is_some_and(|(_, revision)| *revision >= last) { Ok(()) } else { Err(seen.len()) }
    })
    .await;
    seen
}

fn revisions(event: &Value) -> (u64, u64) {
    (event["previousRevision"].as_u64().unwrap(), event["revision"].as_u64().unwrap())
}
