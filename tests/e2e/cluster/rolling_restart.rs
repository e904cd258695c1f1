//! The nodes are restarted one at a time, as in an upgrade, while clients write and schedules fire every few seconds. No
//! scheduled run is missed or duplicated, no acknowledged write is lost, and no call fails twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use harness::{Cluster, eventually};
use nix::sys::signal::Signal;
use revolve_client::{Client, v1};
use tokio::task::JoinHandle;

use harness::stage::demo::{DemoStage, assert_none_missed_none_doubled, every};
use harness::stage::{WITHIN, describe_rotation, identity};

const PERIOD_MS: u64 = 5_000;
const SCHEDULES: usize = 3;
const WRITERS: usize = 4;
/// The number of writes per writer between two restarts.
const WRITES: u64 = 20;
/// The pause between two writes while no node is being restarted.
const QUIET_PAUSE: Duration = Duration::from_millis(500);
const STOPS_WITHIN: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_loses_no_write_and_runs_each_rotation_once() {
    let mut stage = DemoStage::start(harness::Setup::three_nodes()).await;
    let names: Vec<String> = (1..=SCHEDULES).map(|n| format!("db-{n}")).collect();
    let timings: Vec<_> = names.iter().map(|name| (name.clone(), every(PERIOD_MS))).collect();
    stage.declare(&timings).await;
    let load = Load::start(&stage.cluster);
    wait_for_rotations(&stage, &names).await;

    // Restarting the leader last would be least disruptive, but a script would go by node ID.
    for (id, signal) in
        stage.cluster.ids().into_iter().zip([Signal::SIGTERM, Signal::SIGINT, Signal::SIGTERM])
    {
        load.set_busy(true);
        load.wait_for_progress().await;
        let was_leader = stage.cluster.leader().await == id;
        let (status, log) = stage.cluster.stop_node_with(id, signal, STOPS_WITHIN).await;
        assert!(status.success(), "node-{id} after {signal}: {log}");
        assert!(!log.contains("the leadership transfer timed out"), "{log}");
        assert!(
            !was_leader || log.contains("transferring leadership before this node stops"),
            "{signal}: {log}"
        );
        stage.cluster.start_node(id);
        wait_until_ready(&stage.cluster, id).await;
        load.set_busy(false);
        wait_for_rotations(&stage, &names).await;
    }
    load.set_busy(true);
    load.wait_for_progress().await;
    let (acknowledged, retried) = load.stop().await;
    assert_eq!(acknowledged.len(), WRITERS);
    for (name, written) in &acknowledged {
        assert_eq!(
            purpose(&stage.client, name).await,
            written.to_string(),
            "an acknowledged write of {name}"
        );
    }
    println!("writes {acknowledged:?}, of which {retried} were sent a second time");

    stage.pause(&names).await;
    for name in &names {
        assert_none_missed_none_doubled(&stage.due_runs(name).await, PERIOD_MS, stage.cluster.ids().len());
    }
}

/// Waits until each schedule has completed a rotation that started after this call.
async fn wait_for_rotations(stage: &DemoStage, names: &[String]) {
    for name in names {
        let seen = stage.rotations_of(name).await.last().map_or(0, |rotation| rotation.due_ms);
        eventually(format!("one more rotation of {name}"), WITHIN, async || {
            let all = stage.rotations_of(name).await;
            let next = all.iter().find(|rotation| rotation.due_ms > seen && rotation.stage == "settled");
            next.map(drop).ok_or_else(|| all.last().map(describe_rotation))
        })
        .await;
    }
}

/// Waits until a node reports that it is ready again, as a script would.
async fn wait_until_ready(cluster: &Cluster, id: u64) {
    let client = cluster.client_of(id);
    eventually(format!("node-{id} to be ready"), WITHIN, async || {
        match client.health(revolve_client::Probe::Ready).await {
            Ok(reasons) if reasons.is_empty() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

async fn purpose(client: &Client, name: &str) -> String {
    let kind = v1::ResourceKind::Identity.into();
    let request = || v1::GetResourceRequest { kind, name: name.into() };
    let found = eventually(name, WITHIN, async || client.get_resource(request()).await).await;
    match found.resource.and_then(|resource| resource.kind) {
        Some(v1::resource::Kind::Identity(identity)) => identity.purpose,
        other => panic!("not an identity: {other:?}"),
    }
}

/// Clients that each write increasing numbers to their own identity.
struct Load {
    progress: Arc<Progress>,
    writers: Vec<JoinHandle<(String, u64)>>,
}

#[derive(Default)]
struct Progress {
    stopping: AtomicBool,
    is_busy: AtomicBool,
    written: AtomicU64,
    retried: AtomicU64,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        let progress = Arc::new(Progress::default());
        let writers = (1..=WRITERS).map(|n| {
            let (client, progress) = (cluster.admin(), Arc::clone(&progress));
            tokio::spawn(write(client, format!("writer-{n}"), progress))
        });
        Self { writers: writers.collect(), progress }
    }

    /// Busy writers do not pause, so that writes are always in flight.
    fn set_busy(&self, is_busy: bool) {
        self.progress.is_busy.store(is_busy, Ordering::Relaxed);
    }

    /// Waits until the writers together have made some more writes.
    async fn wait_for_progress(&self) {
        let target = self.progress.written.load(Ordering::Relaxed) + WRITES * WRITERS as u64;
        eventually("the writers to make progress", WITHIN, async || {
            let failed = self.writers.iter().any(JoinHandle::is_finished);
            assert!(!failed, "a writer has exited");
            let written = self.progress.written.load(Ordering::Relaxed);
            if written >= target { Ok(()) } else { Err(written) }
        })
        .await;
    }

    /// Returns the last acknowledged number of each writer, and the number of retried calls.
    async fn stop(self) -> (BTreeMap<String, u64>, u64) {
        self.progress.stopping.store(true, Ordering::Relaxed);
        let mut acknowledged = BTreeMap::new();
        for writer in self.writers {
            let (name, written) = writer.await.unwrap();
            acknowledged.insert(name, written);
        }
        (acknowledged, self.progress.retried.load(Ordering::Relaxed))
    }
}

/// Writes until stopped. A failed call is retried once, and must then succeed.
async fn write(client: Client, name: String, progress: Arc<Progress>) -> (String, u64) {
    let mut written = 0;
    while !progress.stopping.load(Ordering::Relaxed) {
        let purpose = (written + 1).to_string();
        let resource = v1::Identity { name: name.clone(), purpose, ..identity() };
        let request = || v1::ApplyRequest { resources: vec![resource.clone().into()], ..Default::default() };
        if let Err(first) = client.apply(request()).await {
            progress.retried.fetch_add(1, Ordering::Relaxed);
            let again = client.apply(request()).await;
            again.unwrap_or_else(|second| panic!("{name} failed twice: {first:?}, then {second:?}"));
        }
        written += 1;
        progress.written.fetch_add(1, Ordering::Relaxed);
        if !progress.is_busy.load(Ordering::Relaxed) {
            tokio::time::sleep(QUIET_PAUSE).await;
        }
    }
    (name, written)
}
