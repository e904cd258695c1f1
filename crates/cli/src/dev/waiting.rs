//! Sets up pending work for the demo's dashboard: an access request, and a rotation whose consumer sleeps until its
//! events are replayed.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use api::v1;
use client::Client;
use futures::StreamExt as _;
use model::{resource::target::SecretPolicy, time::Span};
use provider_sdk::{Login, Password};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

use super::{nodes::Nodes, say};
use crate::app;

const NAME: &str = "demo-reports";
/// The credential that signs webhooks.
const SIGNING: &str = "demo-signing";
const TARGET: &str = "demo";
/// The user who requests access.
const PERSON: &str = "sam";
const DAY_MS: u64 = Span::days(1).0;
const LOOK_EVERY: Duration = Duration::from_millis(50);
const WITHIN: Duration = Duration::from_secs(60);
/// Replayed events arrive just before the consumer learns of the replay.
const WAKES_WITHIN: Duration = Duration::from_secs(1);

/// Creates the pending work. If it exists in the saved state, only restarts the consumer.
pub async fn begin(nodes: &Nodes, admin: &Client) -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await.context("cannot open a port for the demo")?;
    let url = format!("http://{}/", listener.local_addr()?);
    let awake = watch::Sender::new(false);
    tokio::spawn(answer(listener, awake.subscribe()));
    tokio::spawn(wake(admin.clone(), awake));

    let declare = async |resource: v1::Resource| {
        let request = v1::ApplyRequest { resources: vec![resource], ..Default::default() };
        admin.apply_resources(request).await.context("failed to declare the demo's pending work")
    };
    let is_new = !exists(admin).await?;
    if is_new {
        for resource in
            [identity().into(), credential().into(), schedule().into(), partner().into(), signing().into()]
        {
            declare(resource).await?;
        }
        trigger(admin).await?;
        let started = Instant::now();
        while open_rotations(admin).await? > 0 {
            ensure!(
                started.elapsed() < WITHIN,
                "the first rotation of {NAME} timed out; run with --log to see why"
            );
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
    declare(consumer(url).into()).await?;
    if is_new {
        trigger(admin).await?;
        ask(nodes, admin).await?;
    }
    Ok(())
}

fn identity() -> v1::Identity {
    v1::Identity {
        name: NAME.into(),
        owner: "team-reports".into(),
        purpose: "show a rotation that waits".into(),
        workload: NAME.into(),
        environment: "dev".into(),
        review_by_ms: app::now().0 + 365 * DAY_MS,
        ..Default::default()
    }
}

fn credential() -> v1::Credential {
    v1::Credential {
        name: NAME.into(),
        identity: NAME.into(),
        target: TARGET.into(),
        strategy: "overlapping".into(),
        usernames: vec!["reports".into()],
        ..Default::default()
    }
}

/// A manual target for the key that signs the consumer's webhooks.
fn partner() -> v1::Target {
    let params =
        [("assignee", PERSON), ("install", "hand the new key over"), ("retire", "have the old key dropped")];
    v1::Target {
        name: SIGNING.into(),
        provider: "manual".into(),
        params: params.map(|(name, text)| (name.to_owned(), text.to_owned())).into(),
        ..Default::default()
    }
}

fn signing() -> v1::Credential {
    let key = Password::generate(&SecretPolicy::default());
    v1::Credential {
        name: SIGNING.into(),
        target: SIGNING.into(),
        usernames: vec![NAME.into()],
        adopt_password: Login::new(NAME, key).password().to_owned(),
        ..credential()
    }
}

fn schedule() -> v1::Schedule {
    v1::Schedule {
        name: NAME.into(),
        credential: NAME.into(),
        timing: Some(v1::Timing { every_ms: DAY_MS, ..Default::default() }),
        ..Default::default()
    }
}

fn consumer(url: String) -> v1::Consumer {
    v1::Consumer {
        name: NAME.into(),
        owner: "team-reports".into(),
        subscription: Some(v1::Subscription { credentials: vec![NAME.into()], ..Default::default() }),
        required: true,
        webhook: Some(v1::Webhook { url, sign_with: SIGNING.into() }),
        ..Default::default()
    }
}

async fn exists(admin: &Client) -> anyhow::Result<bool> {
    let all = v1::ListResourcesRequest { kind: v1::ResourceKind::Consumer.into(), ..Default::default() };
    let all = admin.resources(all).await?.resources;
    let is_demo_consumer =
        |it: &v1::Resource| matches!(&it.kind, Some(v1::resource::Kind::Consumer(row)) if row.name == NAME);
    Ok(all.iter().any(is_demo_consumer))
}

async fn trigger(admin: &Client) -> anyhow::Result<()> {
    let request = v1::TriggerScheduleRequest { name: NAME.into() };
    admin.trigger_schedule(request).await.map(drop).context("failed to start the pending rotation")
}

async fn open_rotations(admin: &Client) -> anyhow::Result<usize> {
    let request =
        v1::ListRotationsRequest { credential: NAME.into(), open_only: true, limit: 1, ..Default::default() };
    Ok(admin.rotations(request).await?.rotations.len())
}

/// Requests access as another user, because users cannot approve their own requests.
async fn ask(nodes: &Nodes, admin: &Client) -> anyhow::Result<()> {
    let token = v1::IssueTokenRequest {
        name: format!("demo-{PERSON}"),
        principal: PERSON.into(),
        role: "operator".into(),
        ttl_ms: DAY_MS,
        ..Default::default()
    };
    let token = admin.create_token(token).await.context("cannot issue a token for the demo")?.token;
    let request = v1::RequestGrantRequest {
        target: TARGET.into(),
        role: "readonly".into(),
        duration_ms: 900_000,
        ticket: "DEMO-1".into(),
        reason: "see why the nightly report is empty".into(),
    };
    nodes.client(token.into())?.request_grant(request).await.map(drop).context("failed to request access")
}

/// Wakes the consumer when a user replays its events.
async fn wake(admin: Client, awake: watch::Sender<bool>) {
    // Start at the last record, and resume after a node fails.
    let mut request = v1::WatchAuditRequest { after_sequence: 0, last: 1, follow: true };
    while !*awake.borrow() {
        if let Ok(mut records) = admin.watch_audit(request).await {
            while let Some(Ok(v1::WatchAuditResponse { record: Some(record) })) = records.next().await {
                request = v1::WatchAuditRequest { after_sequence: record.sequence, last: 0, follow: true };
                if record.action == "consumer.replay" && record.object.ends_with(NAME) {
                    awake.send_replace(true);
                    // This fails only if stdout is closed.
                    drop(say(&format!("              {NAME} woke up: its events were posted again")));
                    return;
                }
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn answer(listener: TcpListener, mut awake: watch::Receiver<bool>) {
    while let Ok((stream, _)) = listener.accept().await {
        let is_awake = matches!(timeout(WAKES_WITHIN, awake.wait_for(|awake| *awake)).await, Ok(Ok(_)));
        // Errors are ignored, because the sender retries.
        drop(answer_one(stream, is_awake).await);
    }
}

async fn answer_one(stream: TcpStream, awake: bool) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let (mut line, mut length) = (String::new(), 0);
    while stream.read_line(&mut line).await? > 2 {
        let (name, value) = line.split_once(':').unwrap_or_default();
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse().unwrap_or(0);
        }
        line.clear();
    }
    tokio::io::copy(&mut (&mut stream).take(length), &mut tokio::io::sink()).await?;
    let (status, body) = match awake {
        true => ("200 OK", r#"{"stage": "enforced"}"#),
        false => ("503 Service Unavailable", "asleep: post its events again to wake it"),
    };
    let length = body.len();
    let response =
        format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).await?;
    stream.flush().await
}
