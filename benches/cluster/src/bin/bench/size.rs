//! `cargo xtask bench size`: grows one cluster through several sizes, and reports memory, disk usage and timings at each.

use std::{
    fs,
    future::ready,
    ops::Range,
    path::Path,
    time::{Duration, Instant},
};

use benches::median;
use clap::Args;
use futures::{StreamExt as _, stream};
use harness::{Cluster, Setup, eventually, hold::hold, http, retry_expecting_success};
use revolve_client::{Client, SubscribeOptions, Update, v1};
use secrecy::ExposeSecret as _;
use tokio::sync::mpsc;

const TIMEOUT: Duration = Duration::from_secs(120);
const QUARTER_MS: u64 = 90 * 24 * 3_600_000;
const TARGETS: usize = 100;
const CREDENTIALS_PER_IDENTITY: usize = 10;
const CREDENTIALS_PER_CONSUMER: usize = 100;
/// The number of credentials per request.
const BATCH_SIZE: usize = 500;
/// The maximum number of feeds that a node accepts.
const MAX_FEEDS_PER_NODE: usize = 8_192;
const CONCURRENT_BATCHES: usize = 4;
const CONCURRENT_TOKEN_REQUESTS: usize = 64;
/// The number of events that no consumer subscribes to. Each consumer's cursor stays behind them.
const OTHER_EVENTS: usize = 1_000;
const ROUNDS: usize = 5;
const PAGES: [&str; 9] = [
    "/ui",
    "/ui/credentials",
    "/ui/credentials?q=team-7",
    "/ui/credentials?sort=next",
    "/ui/credentials/app-50",
    "/ui/timeline?span=month",
    "/ui/findings",
    "/ui/audit",
    "/ui/identities",
];

#[derive(Args)]
pub struct SizeOptions {
    /// Sizes in credentials; each has a value and a schedule, ten share an identity, and every hundredth has a consumer
    #[arg(long, value_delimiter = ',', default_value = "100000,1000000")]
    credentials: Vec<usize>,
    /// Number of nodes
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// Stop adding credentials after this many seconds; the size reached by then is the last one measured
    #[arg(long, default_value_t = 1_800)]
    seconds: u64,
}

#[tokio::main]
pub async fn run(options: SizeOptions) {
    let deadline = Instant::now() + Duration::from_secs(options.seconds);
    let environment = vec![("REVOLVE_LOG".into(), "info".into())];
    let setup = Setup { nodes: options.nodes, environment, ..Setup::default() };
    let mut cluster = Cluster::start_with(setup).await;
    let admin = cluster.admin();
    declare(&admin, (0..TARGETS).map(target).collect()).await;
    let mut size = 0;
    for target_size in options.credentials {
        let (before, started) = (size, Instant::now());
        size += grow(&admin, size..target_size, deadline).await;
        println!("{size} credentials, {} consumers, {} nodes", consumers(0..size).count(), options.nodes);
        print_elapsed(&format!("declare the last {}", size - before), started);
        declare(&admin, consumers(before..size).map(consumer).collect()).await;
        add_other_events(&admin, before..size).await;
        measure(&mut cluster).await;
        if size < target_size {
            break;
        }
    }
    let started = Instant::now();
    declare(&admin, applications(size..size + BATCH_SIZE)).await;
    print_elapsed(&format!("declare {BATCH_SIZE} more"), started);
    measure_feeds(&cluster, size).await;
}

/// Returns how many credentials were declared in time.
async fn grow(admin: &Client, numbers: Range<usize>, deadline: Instant) -> usize {
    let end = numbers.end;
    let parts = numbers.step_by(BATCH_SIZE).map(|first| first..end.min(first + BATCH_SIZE));
    let declared = stream::iter(parts).map(|part| async move {
        if Instant::now() >= deadline {
            return 0;
        }
        declare(admin, applications(part.clone())).await;
        part.len()
    });
    declared.buffer_unordered(CONCURRENT_BATCHES).fold(0, |sum, count| ready(sum + count)).await
}

async fn add_other_events(admin: &Client, numbers: Range<usize>) {
    let others = numbers.filter(|index| !index.is_multiple_of(CREDENTIALS_PER_CONSUMER)).take(OTHER_EVENTS);
    let add_event = |index| async move {
        hold(admin, &format!("app-{index}"), 1).await.unwrap();
    };
    stream::iter(others).for_each_concurrent(CONCURRENT_BATCHES, add_event).await;
}

async fn print_median(what: &str, work: impl AsyncFn()) {
    let mut seconds = Vec::new();
    for _ in 0..ROUNDS {
        let started = Instant::now();
        work().await;
        seconds.push(started.elapsed().as_secs_f64());
    }
    println!("  {what}: {:.3} s, the median of {seconds:.3?}", median(seconds.clone()));
}

async fn measure(cluster: &mut Cluster) {
    let id = cluster.leader().await;
    let (client, token) = (cluster.client_of(id), cluster.admin_token());
    let lines = format!("Cookie: revolve={0}\r\nAuthorization: Bearer {0}\r\n", token.expose_secret());
    print_median("status", async || drop(client.get_status(v1::GetStatusRequest::default()).await.unwrap()))
        .await;
    print_median("/metrics", async || {
        assert_eq!(http::get_with_headers(cluster, id, "/metrics", &lines).await.0, 200)
    })
    .await;
    for path in PAGES {
        for visit in ["first", "again"] {
            let started = Instant::now();
            let (code, ..) = http::get_with_headers(cluster, id, path, &lines).await;
            print_elapsed(&format!("{path}, {visit}: {code}"), started);
        }
    }
    print_memory(cluster, id).await;
    let data = cluster.folder().join(format!("node-{id}"));
    for part in ["log", "snapshots", "state", "audit", "ledger"] {
        println!("  {part}/: {} MiB", bytes_in(&data.join(part)) >> 20);
    }
    cluster.kill_node(id);
    let started = Instant::now();
    cluster.start_node(id);
    cluster.ready(id).await;
    let request = || v1::ListRotationsRequest { limit: 1, ..Default::default() };
    retry_expecting_success("a current read", TIMEOUT, async || client.list_rotations(request()).await).await;
    print_elapsed("from a start after `kill -9` to a current read", started);
    print_memory(cluster, id).await;
}

/// Opens a feed for as many consumers as the nodes accept, and times the delivery of a revocation to one of them.
async fn measure_feeds(cluster: &Cluster, size: usize) {
    let (admin, started) = (&cluster.admin(), Instant::now());
    let capacity = MAX_FEEDS_PER_NODE * cluster.ids().len();
    let issued = stream::iter(consumers(0..size).take(capacity)).map(|index| async move {
        let request = v1::IssueTokenRequest {
            name: format!("app-{index}"),
            role: "consumer".into(),
            consumer: format!("app-{index}"),
            ..Default::default()
        };
        admin.issue_token(request).await.unwrap().token
    });
    let tokens: Vec<String> = issued.buffered(CONCURRENT_TOKEN_REQUESTS).collect().await;
    print_elapsed("a token for each consumer", started);
    let (count, started) = (tokens.len() as u64, Instant::now());
    let (sender, mut revocations) = mpsc::unbounded_channel();
    for token in tokens {
        let sender = sender.clone();
        let mut feed = cluster.client(token.into()).subscribe(SubscribeOptions::default());
        tokio::spawn(async move {
            while let Ok(update) = feed.next().await {
                if matches!(update, Update::Event(event) if !event.revocation.is_empty()) {
                    sender.send(()).unwrap();
                }
            }
        });
    }
    eventually("every feed to open", TIMEOUT, async || {
        let mut open = 0;
        for id in cluster.ids() {
            open += metric(cluster, id, "revolve_streams_open").await;
        }
        if open >= count { Ok(()) } else { Err(open) }
    })
    .await;
    print_elapsed(&format!("{count} consumers open their feeds"), started);
    let started = Instant::now();
    hold(admin, "app-0", 1).await.unwrap();
    tokio::time::timeout(TIMEOUT, revocations.recv()).await.unwrap().unwrap();
    print_elapsed("a revocation reaches its consumer", started);
    for id in cluster.ids() {
        print_memory(cluster, id).await;
    }
}

fn print_elapsed(what: &str, started: Instant) {
    println!("  {what}: {:.3} s", started.elapsed().as_secs_f64());
}

async fn print_memory(cluster: &Cluster, id: u64) {
    let bytes = metric(cluster, id, "process_resident_memory_bytes").await;
    println!("  memory of node {id}: {} MiB", bytes >> 20);
}

async fn metric(cluster: &Cluster, id: u64, name: &str) -> u64 {
    let (_, text) = http::get(cluster, id, "/metrics", Some(cluster.admin_token().expose_secret())).await;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap().parse::<f64>().unwrap() as u64
}

/// The node keeps running, so a file that it has just removed counts as empty.
fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_in(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

async fn declare(client: &Client, resources: Vec<v1::Resource>) {
    for part in resources.chunks(3 * BATCH_SIZE) {
        let request = || v1::ApplyRequest { resources: part.to_vec(), dry_run: false, brief: true };
        retry_expecting_success("the resources", TIMEOUT, async || client.apply(request()).await).await;
    }
}

fn target(index: usize) -> v1::Resource {
    v1::Target { name: format!("target-{index}"), provider: "manual".into(), ..Default::default() }.into()
}

fn applications(numbers: Range<usize>) -> Vec<v1::Resource> {
    let identities = numbers.start / CREDENTIALS_PER_IDENTITY..numbers.end.div_ceil(CREDENTIALS_PER_IDENTITY);
    identities.map(identity).chain(numbers.flat_map(scheduled_credential)).collect()
}

fn identity(index: usize) -> v1::Resource {
    v1::Identity {
        name: format!("service-{index}"),
        owner: format!("team-{}", index % 200),
        purpose: "is measured".into(),
        workload: format!("service-{index}"),
        environment: "production".into(),
        review_by_ms: 4_000_000_000_000,
        ..Default::default()
    }
    .into()
}

fn scheduled_credential(index: usize) -> [v1::Resource; 2] {
    let name = format!("app-{index}");
    let credential = v1::Credential {
        name: name.clone(),
        identity: format!("service-{}", index / CREDENTIALS_PER_IDENTITY),
        target: format!("target-{}", index % TARGETS),
        strategy: "overlapping".into(),
        usernames: vec![name.clone()],
        adopt_password: format!("{index:032}"),
        ..Default::default()
    };
    let timing = Some(v1::Timing { every_ms: QUARTER_MS, ..Default::default() });
    let schedule = v1::Schedule { name: name.clone(), credential: name, timing, ..Default::default() };
    [credential.into(), schedule.into()]
}

/// Returns the numbers of the credentials in this range that have a consumer.
fn consumers(numbers: Range<usize>) -> impl Iterator<Item = usize> {
    numbers.filter(|index| index.is_multiple_of(CREDENTIALS_PER_CONSUMER))
}

fn consumer(index: usize) -> v1::Resource {
    let name = format!("app-{index}");
    let subscription = Some(v1::Subscription { credentials: vec![name.clone()], ..Default::default() });
    v1::Consumer { name, owner: "team-0".into(), subscription, ..Default::default() }.into()
}
