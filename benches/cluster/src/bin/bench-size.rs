//! What `cargo xtask bench size` runs: one cluster grows from size to size, and says at each what it takes of memory, disk and time.
#![expect(clippy::print_stdout, reason = "it talks to its terminal")]
#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on ends")]

use std::{
    fs,
    future::ready,
    ops::Range,
    path::Path,
    time::{Duration, Instant},
};

use clap::Parser;
use client::{Client, SubscribeOptions, Update, v1};
use futures::{StreamExt as _, stream};
use harness::{Cluster, Setup, eventually, granted, hold::hold, http};
use secrecy::ExposeSecret as _;
use tokio::sync::mpsc;

const WITHIN: Duration = Duration::from_secs(120);
const QUARTER_MS: u64 = 90 * 24 * 3_600_000;
const TARGETS: usize = 100;
const CREDENTIALS_TO_ONE_IDENTITY: usize = 10;
const CREDENTIALS_TO_ONE_CONSUMER: usize = 100;
/// Credentials of one request.
const PART: usize = 500;
/// A node refuses more.
const FEEDS_AT_ONE_NODE: usize = 8_192;
const PARTS_AT_ONCE: usize = 4;
const TOKENS_AT_ONCE: usize = 64;
const PAGES: [&str; 10] = [
    "/ui",
    "/ui/credentials",
    "/ui/credentials?q=team-7",
    "/ui/credentials?sort=next",
    "/ui/credentials/app-50",
    "/ui/timeline?span=month",
    "/ui/findings",
    "/ui/audit",
    "/ui/identities",
    "/metrics",
];

#[derive(Parser)]
struct Options {
    /// The sizes, in credentials; each has a value and a schedule, ten share an identity, and every hundredth has a consumer
    #[arg(long, value_delimiter = ',', default_value = "100000,1000000")]
    credentials: Vec<usize>,
    /// How many nodes
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// No more credentials are declared this long after the start; the size that was reached is the last
    #[arg(long, default_value_t = 1_800)]
    seconds: u64,
}

#[tokio::main]
async fn main() {
    let options = Options::parse();
    let until = Instant::now() + Duration::from_secs(options.seconds);
    let environment = vec![("REVOLVE_LOG".into(), "info".into())];
    let setup = Setup { nodes: options.nodes, environment, ..Setup::default() };
    let mut cluster = Cluster::start_with(setup).await;
    let admin = cluster.admin();
    declare(&admin, (0..TARGETS).map(target).collect()).await;
    let mut size = 0;
    for wanted in options.credentials {
        let (before, began) = (size, Instant::now());
        size += grow(&admin, size..wanted, until).await;
        println!("{size} credentials, {} consumers, {} nodes", consumers(0..size).count(), options.nodes);
        show(&format!("declare the last {}", size - before), began);
        declare(&admin, consumers(before..size).map(consumer).collect()).await;
        measure(&mut cluster).await;
        if size < wanted {
            break;
        }
    }
    let began = Instant::now();
    declare(&admin, applications(size..size + PART)).await;
    show(&format!("declare {PART} more"), began);
    follow(&cluster, size).await;
}

/// Returns how many credentials were declared in time.
async fn grow(admin: &Client, numbers: Range<usize>, until: Instant) -> usize {
    let end = numbers.end;
    let parts = numbers.step_by(PART).map(|first| first..end.min(first + PART));
    let declared = stream::iter(parts.take_while(|_| Instant::now() < until)).map(|part| async move {
        declare(admin, applications(part.clone())).await;
        part.len()
    });
    declared.buffer_unordered(PARTS_AT_ONCE).fold(0, |sum, count| ready(sum + count)).await
}

async fn measure(cluster: &mut Cluster) {
    let id = cluster.leader().await;
    let (client, began) = (cluster.client_of(id), Instant::now());
    granted("the status", WITHIN, async || client.get_status(v1::GetStatusRequest::default()).await).await;
    show("status", began);
    let token = cluster.admin_token();
    let lines = format!("Cookie: revolve={0}\r\nAuthorization: Bearer {0}\r\n", token.expose_secret());
    for path in PAGES {
        for visit in ["first", "again"] {
            let began = Instant::now();
            let (code, ..) = http::visit(cluster, id, path, &lines).await;
            show(&format!("{path}, {visit}: {code}"), began);
        }
    }
    show_memory(cluster, id).await;
    let data = cluster.folder().join(format!("node-{id}"));
    for part in ["log", "snapshots", "state", "ledger"] {
        println!("  {part}/: {} MiB", bytes_in(&data.join(part)) >> 20);
    }
    cluster.kill_node(id);
    let began = Instant::now();
    cluster.start_node(id);
    cluster.ready(id).await;
    let request = || v1::ListRotationsRequest { limit: 1, ..Default::default() };
    granted("a current read", WITHIN, async || client.list_rotations(request()).await).await;
    show("from a start after `kill -9` to a current read", began);
    show_memory(cluster, id).await;
}

/// Every consumer that the nodes have room for opens its feed, and one of them is told of a revocation.
async fn follow(cluster: &Cluster, size: usize) {
    let (admin, began) = (&cluster.admin(), Instant::now());
    let room = FEEDS_AT_ONE_NODE * cluster.ids().len();
    let issued = stream::iter(consumers(0..size).take(room)).map(|at| async move {
        let request = v1::IssueTokenRequest {
            name: format!("app-{at}"),
            role: "consumer".into(),
            consumer: format!("app-{at}"),
            ..Default::default()
        };
        admin.issue_token(request).await.unwrap().token
    });
    let tokens: Vec<String> = issued.buffered(TOKENS_AT_ONCE).collect().await;
    show("a token for each consumer", began);
    let (count, began) = (tokens.len() as u64, Instant::now());
    let (sender, mut told) = mpsc::unbounded_channel();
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
    eventually("every feed open", WITHIN, async || {
        let mut open = 0;
        for id in cluster.ids() {
            open += metric(cluster, id, "revolve_streams_open").await;
        }
        if open >= count { Ok(()) } else { Err(open) }
    })
    .await;
    show(&format!("{count} consumers open their feeds"), began);
    let began = Instant::now();
    hold(admin, "app-0", 1).await.unwrap();
    tokio::time::timeout(WITHIN, told.recv()).await.unwrap().unwrap();
    show("a revocation reaches its consumer", began);
    for id in cluster.ids() {
        show_memory(cluster, id).await;
    }
}

fn show(what: &str, began: Instant) {
    println!("  {what}: {:.3} s", began.elapsed().as_secs_f64());
}

async fn show_memory(cluster: &Cluster, id: u64) {
    let bytes = metric(cluster, id, "process_resident_memory_bytes").await;
    println!("  memory of node {id}: {} MiB", bytes >> 20);
}

async fn metric(cluster: &Cluster, id: u64, name: &str) -> u64 {
    let (_, text) = http::get(cluster, id, "/metrics", Some(cluster.admin_token().expose_secret())).await;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap().parse::<f64>().unwrap() as u64
}

/// The node goes on working: a file that it has just removed takes no room.
fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_in(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

async fn declare(client: &Client, resources: Vec<v1::Resource>) {
    for part in resources.chunks(3 * PART) {
        let request = || v1::ApplyRequest { resources: part.to_vec(), dry_run: false, brief: true };
        granted("the resources", WITHIN, async || client.apply(request()).await).await;
    }
}

fn target(at: usize) -> v1::Resource {
    v1::Target { name: format!("target-{at}"), provider: "manual".into(), ..Default::default() }.into()
}

fn applications(numbers: Range<usize>) -> Vec<v1::Resource> {
    let identities =
        numbers.start / CREDENTIALS_TO_ONE_IDENTITY..numbers.end.div_ceil(CREDENTIALS_TO_ONE_IDENTITY);
    identities.map(identity).chain(numbers.flat_map(scheduled_credential)).collect()
}

fn identity(at: usize) -> v1::Resource {
    v1::Identity {
        name: format!("service-{at}"),
        owner: format!("team-{}", at % 200),
        purpose: "is measured".into(),
        workload: format!("service-{at}"),
        environment: "production".into(),
        review_by_ms: 4_000_000_000_000,
        ..Default::default()
    }
    .into()
}

fn scheduled_credential(at: usize) -> [v1::Resource; 2] {
    let name = format!("app-{at}");
    let credential = v1::Credential {
        name: name.clone(),
        identity: format!("service-{}", at / CREDENTIALS_TO_ONE_IDENTITY),
        target: format!("target-{}", at % TARGETS),
        strategy: "overlapping".into(),
        usernames: vec![name.clone()],
        adopt_password: format!("{at:032}"),
        ..Default::default()
    };
    let timing = Some(v1::Timing { every_ms: QUARTER_MS, ..Default::default() });
    let schedule = v1::Schedule { name: name.clone(), credential: name, timing, ..Default::default() };
    [credential.into(), schedule.into()]
}

/// Those of these credentials that have a consumer.
fn consumers(numbers: Range<usize>) -> impl Iterator<Item = usize> {
    numbers.filter(|at| at.is_multiple_of(CREDENTIALS_TO_ONE_CONSUMER))
}

fn consumer(at: usize) -> v1::Resource {
    let name = format!("app-{at}");
    let subscription = Some(v1::Subscription { credentials: vec![name.clone()], ..Default::default() });
    v1::Consumer { name, owner: "team-0".into(), subscription, ..Default::default() }.into()
}
