//! `cargo xtask bench webhooks`: delivers events to many local receivers, compared with a bare loop that sends the same requests
//! with the same HTTP client. In both cases the sender is a separate process.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use clap::Args;
use futures::{StreamExt as _, stream};
use harness::{
    Cluster, Receiver, Setup, eventually,
    hold::{hold, lift},
    retry_expecting_success,
};
use model::time::Time;
use provider_sdk::http::{OutboundHttpClient, guard::AddressGuard};
use revolve_client::{Client, v1};
use workers::channel::webhook::{REQUEST_TIMEOUT, SigningKey, WebhookMessage, post};

const TIMEOUT: Duration = Duration::from_secs(300);
const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";

#[derive(Args)]
pub struct WebhooksOptions {
    /// Number of consumers with a webhook
    #[arg(long, default_value_t = 200)]
    receivers: usize,
    /// Number of events sent to each consumer
    #[arg(long, default_value_t = 50)]
    events: usize,
    /// Number of nodes
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// Number of runs, alternating between Revolve and the bare loop
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Run as the bare loop, sending the requests that this file describes
    #[arg(long, hide = true)]
    bare: Option<PathBuf>,
}

/// The input of the bare loop: the signing secret, the URLs, and the id and body of each message.
type Plan = (String, Vec<String>, Vec<(String, String)>);

#[tokio::main]
pub async fn run(options: WebhooksOptions) {
    match &options.bare {
        Some(path) => println!("{}", send(path).await.as_secs_f64()),
        None => measure(&options).await,
    }
}

async fn measure(options: &WebhooksOptions) {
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
        ours.push(measure_delivery(&client, options.events, &receivers).await);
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

/// Returns the seconds from the first event until every receiver has the last one.
async fn measure_delivery(client: &Client, events: usize, receivers: &[Receiver]) -> f64 {
    let expected: Vec<usize> = receivers.iter().map(|receiver| receiver.count() + events).collect();
    let started = Instant::now();
    for _ in 0..events.div_ceil(2) {
        let id = hold(client, "orders", 1).await.unwrap();
        lift(client, id).await.unwrap();
    }
    eventually("every receiver to get every event", TIMEOUT, async || {
        receivers.iter().zip(&expected).all(|(receiver, expected)| receiver.count() >= *expected)
    })
    .await;
    let last = receivers.iter().filter_map(|receiver| Some(receiver.requests().last()?.at)).max();
    last.unwrap().duration_since(started).as_secs_f64()
}

fn bare_loop(plan: &Path) -> f64 {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["webhooks", "--bare"])
        .arg(plan)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
}

/// Sends every message to every receiver, sequentially per receiver.
async fn send(plan: &Path) -> Duration {
    let (secret, urls, messages): Plan = serde_json::from_str(&fs::read_to_string(plan).unwrap()).unwrap();
    let http = OutboundHttpClient::guarded(AddressGuard::allow_all(), REQUEST_TIMEOUT).unwrap();
    let messages: Vec<WebhookMessage> =
        messages.into_iter().map(|(id, body)| WebhookMessage { id, body, checkpoint: None }).collect();
    let messages = Arc::new(messages);
    let keys = Arc::new([SigningKey::read(&secret).unwrap()]);
    let started = Instant::now();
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
    started.elapsed()
}

fn now() -> Time {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    Time(u64::try_from(elapsed.as_millis()).unwrap())
}

async fn declare(client: &Client, secret: &str, receivers: &[Receiver]) {
    let (identity, target) = crate::manual_identity_and_target();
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
    resources.extend(receivers.iter().enumerate().map(|(index, receiver)| {
        let consumer = v1::Consumer {
            name: format!("partner-{index}"),
            owner: "team".into(),
            subscription: Some(v1::Subscription { all: true, ..Default::default() }),
            webhook: Some(v1::Webhook { url: receiver.url(), sign_with: "signs".into() }),
            ..Default::default()
        };
        consumer.into()
    }));
    let request = || v1::ApplyRequest { resources: resources.clone(), ..Default::default() };
    retry_expecting_success("the consumers to be applied", TIMEOUT, async || client.apply(request()).await)
        .await;
}
