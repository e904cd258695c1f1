//! `cargo xtask bench backup`: what the continuous backup costs durable writes, and how long its replay takes.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use benches::{
    TIMEOUT, cpu_seconds, declare, declare_demo_target, issue_and_end_lease, median, wait_for_leases_to_end,
};
use clap::Args;
use futures::{StreamExt as _, future::join_all, stream};
use harness::{Cluster, Setup, eventually};
use revolve_client::v1;

const CALLERS: usize = 32;
/// Progress is printed after this many leases.
const BATCH_SIZE: usize = 2_500;
const ROUND: Duration = Duration::from_secs(6);

#[derive(Args)]
pub struct BackupOptions {
    /// Number of rounds of writes, with and without the backup
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Number of leases to replay
    #[arg(long, default_value_t = 50_000)]
    leases: usize,
}

#[tokio::main]
pub async fn run(options: BackupOptions) {
    if options.rounds > 0 {
        compare_writes(options.rounds).await;
    }
    if options.leases > 0 {
        replay(options.leases).await;
    }
}

async fn start(nodes: u64, archive: Option<&Path>) -> Cluster {
    let configuration =
        archive.map(|dir| format!("[history]\nbackup_days = 14\narchive = \"{}\"\n", dir.display()));
    let environment = vec![("REVOLVE_LOG".to_owned(), "warn".to_owned())];
    let configuration = configuration.unwrap_or_default();
    let cluster = Cluster::start_with(Setup { nodes, configuration, environment, ..Setup::default() }).await;
    if archive.is_some() {
        wait_until_archived(&cluster).await;
    }
    cluster
}

async fn wait_until_archived(cluster: &Cluster) {
    eventually("the backup to be up to date", TIMEOUT, async || {
        let backup = cluster.admin().get_cluster(v1::GetClusterRequest {}).await.unwrap().continuous_backup;
        backup.is_some_and(|backup| backup.applied > 0 && backup.records_behind == 0)
    })
    .await;
}

async fn compare_writes(rounds: usize) {
    let archive = tempfile::tempdir().unwrap();
    let clusters = [start(3, Some(archive.path())).await, start(3, None).await];
    let mut results = [(Vec::new(), Vec::new()), (Vec::new(), Vec::new())];
    for round in 0..rounds {
        for (cluster, (rates, costs)) in clusters.iter().zip(&mut results) {
            let used = || cluster.pids().into_iter().map(cpu_seconds).sum::<f64>();
            let (before, started) = (used(), Instant::now());
            let writes: usize =
                join_all((0..16).map(|caller| write(cluster, round, caller))).await.iter().sum();
            rates.push(writes as f64 / started.elapsed().as_secs_f64());
            costs.push((used() - before) * 1e6 / writes as f64);
        }
    }
    let [with, without] = results.map(|(rates, costs)| [median(rates), median(costs)]);
    println!("| | with the backup | without | ratio |\n|---|---|---|---|");
    for (index, name) in
        ["writes per second", "processor time of the nodes for a write, µs"].iter().enumerate()
    {
        println!(
            "| {name} | {:.0} | {:.0} | {:.2} |",
            with[index],
            without[index],
            with[index] / without[index]
        );
    }
}

/// Changes one identity again and again for a round, and returns how often.
async fn write(cluster: &Cluster, round: usize, caller: usize) -> usize {
    let (client, started, mut count) = (cluster.admin(), Instant::now(), 0);
    while started.elapsed() < ROUND {
        let (name, purpose) = (format!("app-{caller}"), format!("write {round}.{count}"));
        declare(
            &client,
            vec![v1::Identity { name, purpose, ..super::manual_identity_and_target().0 }.into()],
        )
        .await;
        count += 1;
    }
    count
}

async fn replay(leases: usize) {
    let archive = tempfile::tempdir().unwrap();
    let cluster = start(1, Some(archive.path())).await;
    let (client, started) = (cluster.admin(), Instant::now());
    let _service = declare_demo_target(&client).await;
    for first in (0..leases).step_by(BATCH_SIZE) {
        let end = leases.min(first + BATCH_SIZE);
        stream::iter(first..end)
            .for_each_concurrent(CALLERS, |number| issue_and_end_lease(&client, number))
            .await;
        wait_for_leases_to_end(&client).await;
        println!("{end} leases, {:.0?}", started.elapsed());
    }
    wait_until_archived(&cluster).await;
    let name = client.get_cluster(v1::GetClusterRequest {}).await.unwrap().continuous_backup.unwrap().cluster;
    let count = |dir| fs::read_dir(archive.path().join(&name).join(dir)).unwrap().count();
    let config = cluster.folder().join("node-1.toml");
    let mut drill = cluster.command(["cluster", "snapshot", "drill", "--config", config.to_str().unwrap()]);
    let started = Instant::now();
    assert!(drill.status().unwrap().success());
    let (elapsed, fulls, logs) = (started.elapsed(), count("backups"), count("log"));
    println!("the drill took {elapsed:.1?}; the archive has {fulls} full backups and {logs} log files");
}
