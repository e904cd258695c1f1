//! `cargo xtask bench feed`: times a revocation on three nodes, from the call until the last consumer's acknowledgement is
//! committed. The baseline is a NATS JetStream message with one durable consumer per receiver and confirmed acknowledgements.

mod jetstream;

use std::time::{Duration, Instant};

use clap::Args;
use futures::{StreamExt as _, stream};
use harness::{
    Cluster,
    hold::{hold, lift},
    retry_expecting_success,
};
use jetstream::JetStream;
use revolve_client::{Client, ReceiptStage, SubscribeOptions, Subscriber, Update, v1};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

const TIMEOUT: Duration = Duration::from_secs(120);
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// The number of concurrent setup requests.
const SETUP_CONCURRENCY: usize = 32;

#[derive(Args)]
pub struct FeedOptions {
    /// Numbers of consumers; each is measured separately
    #[arg(long, value_delimiter = ',', default_value = "1,100,1000")]
    consumers: Vec<usize>,
    /// Consecutive revocations to measure with the last number of consumers; 0 skips this
    #[arg(long, default_value_t = 50)]
    row: usize,
    /// In both systems, acknowledge events that arrive together as a batch instead of one by one
    #[arg(long)]
    together: bool,
    /// Runs per measurement; the median is reported
    #[arg(long, default_value_t = 9)]
    runs: usize,
}

/// Publishes events to all consumers, and returns the time until all their acknowledgements are committed.
trait Feed {
    async fn tell(&mut self, events: usize) -> Duration;
}

#[tokio::main]
pub async fn run(options: FeedOptions) {
    println!("consumers  events  revolve ms  jetstream ms  ratio");
    for count in &options.consumers {
        let row = (options.consumers.last() == Some(count) && options.row > 0).then_some(options.row);
        let ours = measure(&mut Revolve::start(*count, options.together).await, options.runs, row).await;
        let theirs = measure(&mut JetStream::start(*count, options.together).await, options.runs, row).await;
        for ((events, ours), (_, theirs)) in ours.into_iter().zip(theirs) {
            println!("{count:9}  {events:6}  {ours:10.1}  {theirs:12.1}  {:5.2}", ours / theirs);
        }
    }
    println!(
        "JetStream does not sync its files before it answers, unless `sync_interval: always` is set; Revolve does"
    );
}

async fn measure(feed: &mut impl Feed, runs: usize, row: Option<usize>) -> Vec<(usize, f64)> {
    let mut medians = Vec::new();
    for (events, runs) in [(1, runs), (row.unwrap_or_default(), 3)] {
        if events == 0 {
            continue;
        }
        let mut took = Vec::new();
        for _ in 0..runs {
            // With many consumers, streams pause for up to half a second after an event, so let them go idle before each run.
            tokio::time::sleep(IDLE_PAUSE).await;
            took.push(feed.tell(events).await.as_secs_f64() * 1_000.0);
        }
        took.sort_by(f64::total_cmp);
        medians.push((events, took[took.len() / 2]));
    }
    medians
}

/// Waits for `count` acknowledgements: one per consumer and event.
async fn wait_for_acknowledgements(from: &mut UnboundedReceiver<()>, count: usize) {
    let all = async {
        for _ in 0..count {
            from.recv().await.unwrap();
        }
    };
    tokio::time::timeout(TIMEOUT, all).await.expect("timed out waiting for acknowledgements");
}

struct Revolve {
    _cluster: Cluster,
    admin: Client,
    consumers: usize,
    acknowledged: UnboundedReceiver<()>,
}

impl Revolve {
    async fn start(consumers: usize, together: bool) -> Self {
        let cluster = Cluster::start_three_nodes().await;
        let admin = cluster.admin();
        let names: Vec<String> = (0..consumers).map(|index| format!("edge-{index}")).collect();
        let request = || v1::ApplyRequest { resources: build_resources(&names), ..Default::default() };
        retry_expecting_success("the consumers to be applied", TIMEOUT, async || {
            admin.apply(request()).await
        })
        .await;
        let (sender, acknowledged) = mpsc::unbounded_channel();
        let tokens: Vec<String> = stream::iter(&names)
            .map(|name| {
                let request = v1::IssueTokenRequest {
                    name: name.clone(),
                    principal: String::new(),
                    role: "consumer".into(),
                    consumer: name.clone(),
                    ttl_ms: 0,
                };
                let admin = admin.clone();
                async move { admin.issue_token(request).await.unwrap().token }
            })
            .buffered(SETUP_CONCURRENCY)
            .collect()
            .await;
        for token in tokens {
            let feed = cluster.client(token.into()).subscribe(SubscribeOptions::default());
            tokio::spawn(consume(feed, together, sender.clone()));
        }
        let mut this = Self { _cluster: cluster, admin, consumers, acknowledged };
        this.tell(1).await;
        this
    }
}

impl Feed for Revolve {
    async fn tell(&mut self, events: usize) -> Duration {
        let started = Instant::now();
        for _ in 0..events.div_ceil(2) {
            let id = hold(&self.admin, "orders", 1).await.unwrap();
            if events == 1 {
                wait_for_acknowledgements(&mut self.acknowledged, self.consumers).await;
                let took = started.elapsed();
                lift(&self.admin, id).await.unwrap();
                wait_for_acknowledgements(&mut self.acknowledged, self.consumers).await;
                return took;
            }
            lift(&self.admin, id).await.unwrap();
        }
        wait_for_acknowledgements(&mut self.acknowledged, events.div_ceil(2) * 2 * self.consumers).await;
        started.elapsed()
    }
}

async fn consume(mut feed: Subscriber, together: bool, on_committed: UnboundedSender<()>) {
    while let Ok(updates) = feed.next_batch().await {
        let revision = |update: &Update| match update {
            Update::Event(event) => Some(event.revision),
            Update::Snapshot(_) | Update::CaughtUp { .. } => None,
        };
        let revisions: Vec<u64> = updates.iter().filter_map(revision).collect();
        for covered in revisions.chunks(if together { usize::MAX } else { 1 }) {
            let range = [covered[0]..=covered[covered.len() - 1]];
            feed.acknowledge(ReceiptStage::Enforced, range).await.unwrap();
            for _ in covered {
                on_committed.send(()).unwrap();
            }
        }
    }
}

fn build_resources(names: &[String]) -> Vec<v1::Resource> {
    let (identity, target) = crate::manual_identity_and_target();
    let credential = v1::Credential {
        name: "orders".into(),
        identity: "app".into(),
        target: "by-hand".into(),
        strategy: "overlapping".into(),
        usernames: vec!["orders".into()],
        adopt_password: "something".into(),
        ..Default::default()
    };
    let consumers = names.iter().map(|name| {
        v1::Consumer {
            name: name.clone(),
            owner: "team".into(),
            subscription: Some(v1::Subscription { all: true, ..Default::default() }),
            ..Default::default()
        }
        .into()
    });
    [identity.into(), target.into(), credential.into()].into_iter().chain(consumers).collect()
}
