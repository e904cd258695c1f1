//! `cargo xtask bench openbao`: compares three Revolve nodes with three OpenBao nodes. Both clusters run throughout, manage
//! the same PostgreSQL server, and are called in turn at their leader, over HTTP.

pub mod peer;
mod revolve;

use std::time::{Duration, Instant};

use benches::{anonymous_mib, cpu_seconds, median, prepare_postgres, resident_mib};
use clap::Args;
use futures::{StreamExt as _, stream};
use harness::Postgres;
use reqwest::Method;
use serde_json::Value;

/// The number of concurrent reads.
const READERS: usize = 16;
/// The number of concurrent leases and rotations.
const CALLERS: usize = 12;
/// The number of leases that a single caller waits for.
const SINGLE_LEASES: usize = 21;

#[derive(Args)]
pub struct OpenbaoOptions {
    /// Number of leases and of rotations in each round
    #[arg(long, default_value_t = 100)]
    count: usize,
    /// Seconds of reads in each round
    #[arg(long, default_value_t = 4)]
    seconds: u32,
    /// Number of rounds, of which the median is shown
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
}

/// The operations that are compared.
pub trait SecretManager {
    fn pids(&self) -> Vec<u32>;
    /// The API and the path at which the current login of the first role is read.
    fn login_location(&self) -> (&JsonApi, &'static str);
    /// Returns the id of a new lease.
    async fn issue_lease(&self) -> String;
    /// Returns once the logins are removed.
    async fn end_leases(&self, ids: Vec<String>);
    /// Returns once the first `count` roles are rotated.
    async fn rotate(&self, count: usize);
}

/// The name and value of each figure of a round.
type Figures = Vec<(&'static str, f64)>;

#[tokio::main(flavor = "current_thread")]
pub async fn run(options: OpenbaoOptions) {
    rustls::crypto::aws_lc_rs::default_provider().install_default().unwrap();
    let postgres = Postgres::start().await;
    prepare_postgres(&postgres).await;
    let ours = revolve::RevolveCluster::start(&postgres, options.count).await;
    let theirs = peer::OpenbaoCluster::start(&postgres, options.count).await;
    let mut rounds = Vec::new();
    for _ in 0..options.rounds {
        rounds.push([measure_round(&ours, &options).await, measure_round(&theirs, &options).await]);
    }
    println!("| median of {} rounds | Revolve | OpenBao | ratio |\n|---|---|---|---|", options.rounds);
    for (row, (name, _)) in rounds[0][0].iter().enumerate() {
        let [ours, theirs] =
            [0, 1].map(|side| median(rounds.iter().map(|round| round[side][row].1).collect()));
        println!("| {name} | {ours:.1} | {theirs:.1} | {:.2} |", ours / theirs);
    }
}

async fn measure_round(manager: &impl SecretManager, options: &OpenbaoOptions) -> Figures {
    let (count, pids) = (options.count, manager.pids());
    let (reads, all) = measure(&pids, 1, run_reads(manager, options.seconds)).await;
    let read =
        OperationCost { seconds: f64::from(options.seconds) / reads, cpu_seconds: all.cpu_seconds / reads };
    let leases = stream::iter(0..count).map(|_| manager.issue_lease()).buffer_unordered(CALLERS).collect();
    let (ids, issue) = measure(&pids, count, leases).await;
    let ((), end) = measure(&pids, count, manager.end_leases(ids)).await;
    let (mut ids, mut waits) = (Vec::new(), Vec::new());
    for _ in 0..SINGLE_LEASES {
        let started = Instant::now();
        ids.push(manager.issue_lease().await);
        waits.push(started.elapsed().as_secs_f64() * 1e3);
    }
    manager.end_leases(ids).await;
    let ((), rotation) = measure(&pids, count, manager.rotate(count)).await;
    vec![
        ("reads of the current login, per second", 1.0 / read.seconds),
        ("leases issued, per second", 1.0 / issue.seconds),
        ("leases issued and ended, per second", 1.0 / (issue.seconds + end.seconds)),
        ("one caller's wait for a lease, ms", median(waits)),
        ("rotations, per second", 1.0 / rotation.seconds),
        ("memory of the largest node, MiB", pids.iter().copied().map(resident_mib).fold(0.0, f64::max)),
        ("the same without pages of files, MiB", pids.iter().copied().map(anonymous_mib).fold(0.0, f64::max)),
        ("processor time of the nodes for a read, µs", read.cpu_seconds * 1e6),
        ("processor time of the nodes for issuing a lease, ms", issue.cpu_seconds * 1e3),
        ("processor time of the nodes for ending a lease, ms", end.cpu_seconds * 1e3),
        ("processor time of the nodes for a rotation, ms", rotation.cpu_seconds * 1e3),
    ]
}

/// Reads with `wrk`, which takes less of the shared processors than this program would. Returns the number of reads.
async fn run_reads(manager: &impl SecretManager, seconds: u32) -> f64 {
    let (api, path) = manager.login_location();
    assert!(api.get(path).await.unwrap().to_string().contains("\"password\""));
    let mut wrk = tokio::process::Command::new("wrk");
    wrk.args([
        "-t1",
        &format!("-c{READERS}"),
        &format!("-d{seconds}s"),
        "-H",
        &format!("Authorization: Bearer {}", api.token),
    ]);
    let output = wrk.arg(format!("http://{}/v1/{path}", api.address)).output().await.unwrap();
    let report = String::from_utf8(output.stdout).unwrap();
    assert!(!report.contains("Non-2xx") && !report.contains("Socket errors"), "{report}");
    let count = report.lines().find_map(|line| line.trim().split_once(" requests in ")?.0.parse().ok());
    count.unwrap_or_else(|| panic!("wrk has reported no requests: {report}"))
}

/// The share of one operation in a measurement.
struct OperationCost {
    seconds: f64,
    cpu_seconds: f64,
}

async fn measure<T>(pids: &[u32], count: usize, work: impl Future<Output = T>) -> (T, OperationCost) {
    let used = || pids.iter().copied().map(cpu_seconds).sum::<f64>();
    let (started, used_before) = (Instant::now(), used());
    let result = work.await;
    let seconds = started.elapsed().as_secs_f64() / count as f64;
    (result, OperationCost { seconds, cpu_seconds: (used() - used_before) / count as f64 })
}

/// The JSON API of one node. Both products accept a bearer token.
pub struct JsonApi {
    http: reqwest::Client,
    address: String,
    token: String,
}

impl JsonApi {
    fn new(address: String, token: &str) -> Self {
        let http = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(60)).build().unwrap();
        Self { http, address, token: token.to_owned() }
    }

    async fn get(&self, path: &str) -> Result<Value, String> {
        self.call(Method::GET, path, String::new()).await
    }

    async fn post(&self, path: &str, body: Value) -> Result<Value, String> {
        self.call(Method::POST, path, body.to_string()).await
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Result<Value, String> {
        let request = self.http.request(method, format!("http://{}/v1/{path}", self.address));
        let response = request.bearer_auth(&self.token).body(body).send().await;
        let response = response.map_err(|error| format!("{path}: {error}"))?;
        let (status, body) = (response.status(), response.bytes().await.map_err(|error| error.to_string())?);
        if !status.is_success() {
            return Err(format!("{path}: {status}: {}", String::from_utf8_lossy(&body)));
        }
        Ok(serde_json::from_slice(&body).unwrap_or_default())
    }
}
