//! What `cargo xtask bench webhooks` runs: events for many receivers on this machine, beside a bare loop of the same HTTP client that
//! sends the same requests. Both come from a process of their own.
#![expect(clippy::print_stdout, reason = "it talks to its terminal")]
#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on ends")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use clap::Parser;
use client::{Client, v1};
use futures::{StreamExt as _, stream};
use harness::{
    Cluster, Receiver, Setup, eventually, granted,
    hold::{hold, lift},
};
use model::time::Time;
use provider_sdk::http::{OutboundHttpClient, guard::AddressGuard};
use workers::channel::webhook::{REQUEST_TIMEOUT, SigningKey, WebhookMessage, post};

const WITHIN: Duration = Duration::from_secs(300);
const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";

#[derive(Parser)]
struct Options {
    /// How many consumers with a webhook
    #[arg(long, default_value_t = 200)]
    receivers: usize,
    /// How many events each is sent
    #[arg(long, default_value_t = 50)]
    events: usize,
    /// How many nodes
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// How often both are measured, in turn
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// The process of the bare loop: what it sends stands in this file
    #[arg(long, hide = true)]
    bare: Option<PathBuf>,
}

/// What the bare loop sends: the secret, the addresses, and messages as ids and bodies.
type Plan = (String, Vec<String>, Vec<(String, String)>);

#[tokio::main]
async fn main() {
    let options = Options::parse();
    match &options.bare {
        Some(path) => println!("{}", send(path).await.as_secs_f64()),
        None => measure(&options).await,
    }
}

async fn measure(options: &Options) {
    let secret = BASE64_STANDARD.encode([7; 32]);
    let setup = Setup { nodes: options.nodes, configuration: LOOPBACK.to_owned(), ..Setup::default() };
    let setup = Setup { environment: vec![("REVOLVE_LOG".into(), "info".into())], ..setup };
    let cluster = Cluster::start_with(setup).await;
    let client = cluster.admin();
    let receivers: Vec<Receiver> =
        stream::iter(0..options.receivers).then(|_| Receiver::start("")).collect().await;
    declare(&client, &secret, &receivers).await;
    let (mut ours, mut bare) = (Vec::new(), Vec::new());
    for _ in 0..options.runs {
        let before = receivers[0].count();
        ours.push(told(&client, options.events, &receivers).await);
        let sent = receivers[0].requests().split_off(before);
        let messages = sent.iter().map(|it| (it.id().to_owned(), it.body.clone())).collect();
        let plan: Plan = (secret.clone(), receivers.iter().map(Receiver::url).collect(), messages);
        let path = cluster.folder().join("plan.json");
        fs::write(&path, serde_json::to_string(&plan).unwrap()).unwrap();
        bare.push(bare_loop(&path));
    }
    let requests = (options.receivers * options.events) as f64;
    let rate = |seconds: &mut Vec<f64>| {
        seconds.sort_by(f64::total_cmp);
        requests / seconds[seconds.len() / 2]
    };
    let (ours, bare) = (rate(&mut ours), rate(&mut bare));
    println!("{} receivers, {} events, {} nodes", options.receivers, options.events, options.nodes);
    println!("webhooks: {ours:.0} requests a second");
    println!("bare loop: {bare:.0} requests a second");
    println!("ratio {:.2} (wanted: 0.7)", ours / bare);
}

/// The seconds from the first event until the last one is everywhere.
async fn told(client: &Client, events: usize, receivers: &[Receiver]) -> f64 {
    let wanted: Vec<usize> = receivers.iter().map(|receiver| receiver.count() + events).collect();
    let began = Instant::now();
    for _ in 0..events.div_ceil(2) {
        let id = hold(client, "orders", 1).await.unwrap();
        lift(client, id).await.unwrap();
    }
    eventually("every event everywhere", WITHIN, async || {
        receivers.iter().zip(&wanted).all(|(receiver, wanted)| receiver.count() >= *wanted)
    })
    .await;
    let last = receivers.iter().filter_map(|receiver| Some(receiver.requests().last()?.at)).max();
    last.unwrap().duration_since(began).as_secs_f64()
}

fn bare_loop(plan: &Path) -> f64 {
    let output = Command::new(std::env::current_exe().unwrap()).arg("--bare").arg(plan).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
}

/// Sends every message to every receiver, one after the other to each.
async fn send(plan: &Path) -> Duration {
    let (secret, urls, messages): Plan = serde_json::from_str(&fs::read_to_string(plan).unwrap()).unwrap();
    let http = OutboundHttpClient::guarded(AddressGuard::allow_all(), REQUEST_TIMEOUT).unwrap();
    let messages: Vec<WebhookMessage> =
        messages.into_iter().map(|(id, body)| WebhookMessage { id, body, checkpoint: None }).collect();
    let messages = Arc::new(messages);
    let keys = Arc::new([SigningKey::read(&secret).unwrap()]);
    let began = Instant::now();
    let mut loops = tokio::task::JoinSet::new();
    for url in urls {
        let (http, messages, keys) = (http.clone(), Arc::clone(&messages), Arc::clone(&keys));
        loops.spawn(async move {
            for message in messages.iter() {
                post(&http, &url, message, &*keys, now()).await.unwrap();
            }
        });
    }
    loops.join_all().await;
    began.elapsed()
}

fn now() -> Time {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    Time(u64::try_from(elapsed.as_millis()).unwrap())
}

async fn declare(client: &Client, secret: &str, receivers: &[Receiver]) {
    let identity = v1::Identity {
        name: "app".into(),
        owner: "team".into(),
        purpose: "is measured".into(),
        workload: "bench".into(),
        environment: "test".into(),
        review_by_ms: 4_000_000_000_000,
        ..Default::default()
    };
    let target = v1::Target { name: "by-hand".into(), provider: "manual".into(), ..Default::default() };
    let credential = |name: &str, value: &str| v1::Credential {
        name: name.into(),
        identity: "app".into(),
        target: "by-hand".into(),
        strategy: "overlapping".into(),
        usernames: vec![name.into()],
        adopt_password: value.into(),
        ..Default::default()
    };
    let (signs, orders) = (credential("signs", secret), credential("orders", "something"));
    let mut resources = vec![identity.into(), target.into(), signs.into(), orders.into()];
    resources.extend(receivers.iter().enumerate().map(|(at, receiver)| {
        let consumer = v1::Consumer {
            name: format!("partner-{at}"),
            owner: "team".into(),
            subscription: Some(v1::Subscription { all: true, ..Default::default() }),
            webhook: Some(v1::Webhook { url: receiver.url(), sign_with: "signs".into() }),
            ..Default::default()
        };
        consumer.into()
    }));
    let request = || v1::ApplyRequest { resources: resources.clone(), ..Default::default() };
    granted("the consumers", WITHIN, async || client.apply(request()).await).await;
}
