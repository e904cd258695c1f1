//! `cargo xtask bench age`: checks that a node's memory, snapshot and restart time do not grow with its history.

use std::{
    fs,
    ops::Range,
    process::ExitCode,
    time::{Duration, Instant},
};

use benches::{
    TIMEOUT, declare, declare_demo_target, issue_and_end_lease, median, resident_mib, rotate_all,
    scheduled_credential, wait_for_leases_to_end,
};
use clap::Args;
use futures::{StreamExt as _, stream};
use harness::{Cluster, Setup, eventually};
use revolve_client::{Client, v1};
use tokio::net::TcpStream;

const CALLERS: usize = 32;
const READS_PER_LEASE: usize = 10;
/// Progress is printed after this many leases.
const BATCH_SIZE: usize = 2_500;
const RESTARTS: usize = 5;
const MAX_RATIO: f64 = 1.2;
const FIGURES: [&str; 4] = [
    "memory under load, MiB",
    "memory after a restart, MiB",
    "snapshot, MiB",
    "restart until the first read, ms",
];

#[derive(Args)]
pub struct AgeOptions {
    /// Number of leases, each with ten reads of a secret
    #[arg(long, default_value_t = 100_000)]
    leases: usize,
    /// Number of leases before the first measurement; a tenth of them by default
    #[arg(long)]
    first: Option<usize>,
    /// Number of rounds, each with a new node, of which the median is shown
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
}

#[tokio::main]
pub async fn run(options: AgeOptions) -> ExitCode {
    let AgeOptions { leases, first, rounds } = options;
    let first = first.unwrap_or(leases / 10);
    let mut results = Vec::new();
    for round in 1..=rounds {
        let figures = measure_round(first, leases).await;
        println!("round {round}: {figures:.2?}");
        results.push(figures);
    }
    println!("| median of {rounds} rounds | {first} leases | {leases} leases | ratio |\n|---|---|---|---|");
    let mut is_bounded = true;
    for (row, name) in FIGURES.iter().enumerate() {
        let [young, old] = [0, 1].map(|age| median(results.iter().map(|round| round[age][row]).collect()));
        println!("| {name} | {young:.2} | {old:.2} | {:.2} |", old / young);
        is_bounded &= old / young <= MAX_RATIO;
    }
    if is_bounded { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the [`FIGURES`] after the first leases, and after all.
async fn measure_round(first: usize, leases: usize) -> Vec<[f64; 4]> {
    let environment = vec![("REVOLVE_LOG".to_owned(), "warn".to_owned())];
    let mut cluster = Cluster::start_with(Setup { environment, ..Setup::default() }).await;
    let client = cluster.admin();
    let _service = declare_demo_target(&client).await;
    let yearly = v1::Timing { every_ms: 365 * 24 * 3_600_000, ..Default::default() };
    declare(&client, scheduled_credential(0, "pg", "overlapping", "app".into(), yearly).into()).await;
    rotate_all(&client, 1).await;

    let mut results = Vec::new();
    for numbers in [0..first, first..leases] {
        work(&cluster.admin(), numbers).await;
        results.push(measure(&mut cluster).await);
    }
    results
}

async fn work(client: &Client, numbers: Range<usize>) {
    let started = Instant::now();
    for first in numbers.clone().step_by(BATCH_SIZE) {
        let end = numbers.end.min(first + BATCH_SIZE);
        let lease_and_read = |number| async move {
            issue_and_end_lease(client, number).await;
            for _ in 0..READS_PER_LEASE {
                client.get_secret(v1::GetSecretRequest { credential: "app-0".into() }).await.unwrap();
            }
        };
        stream::iter(first..end).for_each_concurrent(CALLERS, lease_and_read).await;
        wait_for_leases_to_end(client).await;
        println!("{end} leases, {:.0?}", started.elapsed());
    }
}

/// Returns the [`FIGURES`].
async fn measure(cluster: &mut Cluster) -> [f64; 4] {
    let loaded = resident_mib(cluster.pids()[0]);
    let snapshot = take_snapshot(cluster).await;
    let (mut memory, mut millis) = (Vec::new(), Vec::new());
    for _ in 0..RESTARTS {
        cluster.stop_node(1, TIMEOUT).await;
        let started = Instant::now();
        cluster.start_node(1);
        // The client's own retries would hide the time in their pauses.
        while TcpStream::connect(cluster.client_address(1)).await.is_err() {
            assert!(started.elapsed() < TIMEOUT, "the node does not start");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        wait_for_leases_to_end(&cluster.admin()).await;
        millis.push(started.elapsed().as_secs_f64() * 1e3);
        memory.push(resident_mib(cluster.pids()[0]));
    }
    [loaded, median(memory), snapshot as f64 / 1_048_576.0, median(millis)]
}

/// Returns the size of a new snapshot. The node's own may be thousands of leases old, and a restart would replay those.
async fn take_snapshot(cluster: &mut Cluster) -> u64 {
    let (path, directory) = (cluster.folder().join("node-1.toml"), cluster.folder().join("node-1/snapshots"));
    let configuration = fs::read_to_string(&path).unwrap();
    let snapshots = || {
        let paths = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|it| it == "snapshot"))
    };
    cluster.stop_node(1, TIMEOUT).await;
    let earlier: Vec<_> = snapshots().collect();
    fs::write(&path, configuration.replace("[limits]", "[limits]\nsnapshot_every_entries = 1")).unwrap();
    cluster.start_node(1);
    wait_for_leases_to_end(&cluster.admin()).await;
    fs::write(&path, configuration).unwrap();
    eventually("a new snapshot", TIMEOUT, async || {
        let new = snapshots().find(|path| !earlier.contains(path)).ok_or("there is none".to_owned())?;
        fs::metadata(new).map(|file| file.len()).map_err(|error| error.to_string())
    })
    .await
}
