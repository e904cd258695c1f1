//! `cargo xtask bench cost`: counts the allocations of one write, one read and one lease, and fails if they have risen
//! above a baseline. These counts depend far less on the host and its load than times do.
//!
//! Three nodes and their client run in this process, so the counts include the API, replication, storage and the
//! PostgreSQL provider.
#![expect(clippy::print_stdout, reason = "the benchmark prints its results")]
#![expect(clippy::unwrap_used, reason = "the benchmark aborts on any error")]

use std::{
    alloc::System,
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use benches::{
    TIMEOUT, declare_rotated_roles, declare_target, identity, issue_and_end_lease, prepare_postgres,
};
use clap::Parser;
use harness::{Postgres, cluster::PATIENT, eventually, port};
use model::level::Level;
use provider_registry as _;
use revolve_client::{Client, v1};
use server::{
    config::NodeConfig,
    init::{ADMIN_TOKEN_FILE, InitPlan, NodeAddresses, init},
    node::{NodeListeners, Server},
    root_key::{NewRootKeyFile, RootKey},
};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use tokio_util::sync::CancellationToken;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const NODES: u16 = 3;
/// How far a count may be above its baseline.
const TOLERANCE_PERCENT: usize = 15;
/// Timers and heartbeats only ever add allocations, so the cheapest samples are the ones that repeat.
const SAMPLES: usize = 40;

/// The counts by name, such as `write: allocations`.
type Counts = BTreeMap<String, usize>;

#[derive(Parser)]
struct Options {
    /// The JSON file with the accepted counts
    baseline: PathBuf,
    /// Write the counts to that file instead of comparing them
    #[arg(long)]
    update: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let options = Options::parse();
    rustls::crypto::aws_lc_rs::default_provider().install_default().unwrap();
    let (postgres, dir) = (Postgres::start().await, tempfile::tempdir().unwrap());
    prepare_postgres(&postgres).await;
    let (servers, client) = start_cluster(dir.path()).await;
    declare_target(&client, &postgres).await;
    declare_rotated_roles(&client, &postgres, 1).await;
    let counts = measure_all(&servers, &client).await;
    futures::future::join_all(servers.into_iter().map(Server::stop)).await;
    if options.update {
        fs::write(&options.baseline, serde_json::to_string_pretty(&counts).unwrap() + "\n").unwrap();
    }
    compare(&counts, &serde_json::from_slice(&fs::read(&options.baseline).unwrap()).unwrap())
}

/// Returns the nodes and a client of their leader.
async fn start_cluster(dir: &Path) -> (Vec<Server>, Client) {
    let nodes = NodeAddresses::loopback(NODES, port::free_range(2 * NODES));
    let root = NewRootKeyFile::plain(RootKey::generate());
    init(&InitPlan { dir: dir.to_owned(), nodes: nodes.clone() }, &root).unwrap();
    let mut servers = Vec::new();
    for number in 1..=NODES {
        let path = dir.join(format!("node-{number}.toml"));
        fs::write(&path, fs::read_to_string(&path).unwrap() + PATIENT).unwrap();
        let config = NodeConfig::load(&path).unwrap();
        let listeners = NodeListeners::bind(&config).await.unwrap();
        servers.push(Server::start(config, listeners, CancellationToken::new()).await.unwrap());
    }
    let leads = |server: &Server| {
        server.cluster().status().is_leader && server.cluster().local_state().level() == Level::NEWEST
    };
    let leader = eventually("a leader", TIMEOUT, async || servers.iter().position(leads)).await;
    let token = fs::read_to_string(dir.join(ADMIN_TOKEN_FILE)).unwrap();
    let token = secrecy::SecretString::from(token.trim());
    let options = revolve_client::Options::new([format!("http://{}", nodes[leader].client)]).token(token);
    (servers, Client::connect(options).unwrap())
}

async fn measure_all(servers: &[Server], client: &Client) -> Counts {
    let write = async |index: usize| {
        let Some(v1::resource::Kind::Identity(template)) = identity().kind else { unreachable!() };
        let resources = vec![v1::Identity { name: format!("written-{index}"), ..template }.into()];
        client.apply(v1::ApplyRequest { resources, brief: true, ..Default::default() }).await.unwrap();
    };
    let read = async |_| {
        client.get_secret(v1::GetSecretRequest { credential: "app-0".into() }).await.unwrap();
    };
    let lease = async |index| issue_and_end_lease(client, index).await;
    let mut counts = measure("read", servers, read).await;
    counts.extend(measure("lease", servers, lease).await);
    counts.extend(measure("write", servers, write).await);
    counts
}

/// Returns the lower quartile of the allocations that an operation causes on all nodes.
async fn measure(name: &str, servers: &[Server], operation: impl AsyncFn(usize)) -> Counts {
    let (mut allocations, mut bytes) = (Vec::new(), Vec::new());
    for index in 0..SAMPLES {
        let region = Region::new(ALLOCATOR);
        operation(index).await;
        tokio::time::timeout(TIMEOUT, wait_until_settled(servers)).await.unwrap();
        let change = region.change();
        allocations.push(change.allocations + change.reallocations);
        bytes.push(change.bytes_allocated);
    }
    let quartile = |(unit, mut samples): (&str, Vec<usize>)| {
        samples.sort_unstable();
        (format!("{name}: {unit}"), samples[SAMPLES / 4])
    };
    [("allocations", allocations), ("bytes", bytes)].map(quartile).into()
}

/// Waits until all nodes have the same state, without open jobs. Unlike `eventually`, it allocates nothing while it polls.
async fn wait_until_settled(servers: &[Server]) {
    let state = |server: &Server| server.cluster().local_state();
    let is_settled = |server: &Server| {
        state(server).open_jobs().next().is_none() && state(server).digest() == state(&servers[0]).digest()
    };
    while !servers.iter().all(is_settled) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn compare(counts: &Counts, baseline: &Counts) -> ExitCode {
    let mut has_risen = false;
    for (name, count) in counts {
        let percent = count * 100 / baseline[name];
        let is_above = percent > 100 + TOLERANCE_PERCENT;
        has_risen |= is_above;
        let mark = if is_above { "  RISEN" } else { "" };
        println!("{name:<20} {count:>10}, {percent:>3} % of the baseline {}{mark}", baseline[name]);
    }
    if has_risen {
        println!(
            "Remove the new cost, or accept it with `cargo xtask bench cost --update` and commit the baseline."
        );
    }
    if has_risen { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
