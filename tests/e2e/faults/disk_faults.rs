//! Disks fail, fill up and stall under write load. A node with a failed disk exits and reports why, a node with a full disk
//! refuses writes and recovers by itself, and a node with a stalled disk gives up leadership. No acknowledged write is lost.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::bad_disk::{fault_rules, limit_free_space, set_disk_rules};
use harness::http::get;
use harness::{Cluster, Setup, eventually};
use revolve_client::{Client, SubscribeOptions, Update, v1};
use secrecy::ExposeSecret;
use tokio::task::JoinSet;
use volatile::orders::{Call, Fate, Orders};

const WITHIN: Duration = Duration::from_secs(120);
/// The number of writers per node.
const WRITERS: usize = 4;
/// How long a writer waits after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const MEBIBYTE: u64 = 1024 * 1024;
/// With this much free space, excluding the reserve, a node refuses new writes.
const MIN_FREE_BYTES: u64 = 12 * MEBIBYTE;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_failed_disk_exits_without_losing_acknowledged_writes() {
    let mut fixture = Fixture::start().await;
    for (call, path_prefix, at_leader) in [
        (Call::Sync, "log/", true),
        (Call::Sync, "log/", false),
        (Call::Write, "log/", true),
        (Call::Write, "log/", false),
        (Call::Sync, "state/", false),
        (Call::Write, "state/", true),
        (Call::Sync, "snapshots/", true),
        (Call::Write, "snapshots/", false),
    ] {
        let leader = fixture.cluster.leader().await;
        let victim = if at_leader { leader } else { fixture.others(leader)[0] };
        let writers_guard = fixture.start_writers();
        set_disk_rules(&fixture.cluster, victim, &fault_rules(call, Fate::Fails, path_prefix));
        let (status, stderr) = fixture.cluster.wait_for_exit(victim, WITHIN).await;
        let context = format!("{call:?} below {path_prefix} of node {victim}, leader {leader}");
        assert_eq!(status.code(), Some(6), "{context}");
        let last = exit_error(&stderr);
        for word in
            ["stopped to protect the stored data", "node-", "Input/output error", "start this node again"]
        {
            assert!(last.contains(word), "{context}: `{word}` is not in: {last}");
        }
        fixture.wait_for_more_writes().await;
        drop(writers_guard);
        set_disk_rules(&fixture.cluster, victim, &Orders::default());
        fixture.cluster.start_node(victim);
        fixture.assert_no_writes_lost(&context).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_full_disk_hands_over_and_writes_continue() {
    let mut fixture = Fixture::start().await;
    for bytes in [11 * MEBIBYTE, 40_000] {
        let full = fixture.cluster.leader().await;
        let writers_guard = fixture.start_writers();
        set_disk_rules(&fixture.cluster, full, &limit_free_space(bytes));
        fixture.wait_for_leader("a different node", |leader| leader != full).await;
        fixture.wait_for_more_writes().await;
        set_disk_rules(&fixture.cluster, full, &Orders::default());
        drop(writers_guard);
        fixture.assert_no_writes_lost(&format!("{bytes} bytes for the leader")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_cluster_refuses_writes_serves_reads_and_recovers() {
    let mut fixture = Fixture::start().await;
    // Range from no space to an untouched reserve, so that the disk fills up at different points.
    for bytes in [0, 3_000, 50_000, 400_000, 3 * MEBIBYTE, 9 * MEBIBYTE] {
        let writers_guard = fixture.start_writers();
        fixture.wait_for_more_writes().await;
        let context = format!("{bytes} bytes for each node");
        for id in fixture.cluster.ids() {
            set_disk_rules(&fixture.cluster, id, &limit_free_space(bytes));
        }
        fixture.wait_until_all_refuse_writes(&context).await;
        drop(writers_guard);
        // Reads must still work, even after a leader change, which needs disk space.
        fixture.assert_reads_work(&context).await;
        let leader = fixture.cluster.leader().await;
        fixture.cluster.pause_node(leader);
        fixture.wait_for_leader("a different node, while the disks are full", |next| next != leader).await;
        fixture.cluster.resume_node(leader);
        fixture.assert_reads_work(&context).await;
        for id in fixture.cluster.ids() {
            set_disk_rules(&fixture.cluster, id, &Orders::default());
        }
        let writers_guard = fixture.start_writers();
        fixture.wait_for_more_writes().await;
        drop(writers_guard);
        fixture.assert_no_writes_lost(&context).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_stalls_hands_over_and_catches_up_later() {
    let mut fixture = Fixture::start().await;
    for call in [Call::Sync, Call::Write] {
        let stalled = fixture.cluster.leader().await;
        let writers_guard = fixture.start_writers();
        set_disk_rules(&fixture.cluster, stalled, &fault_rules(call, Fate::Stalls, ""));
        fixture.wait_for_leader("a different node", |leader| leader != stalled).await;
        fixture.wait_for_more_writes().await;
        set_disk_rules(&fixture.cluster, stalled, &Orders::default());
        drop(writers_guard);
        fixture.assert_no_writes_lost(&format!("{call:?} stalled")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_survives_a_signal_during_log_allocation() {
    let mut fixture = Fixture::start().await;
    let victim = fixture.others(fixture.cluster.leader().await)[0];
    fixture.cluster.kill_node(victim);
    set_disk_rules(&fixture.cluster, victim, &fault_rules(Call::Allocate, Fate::IsInterrupted, "log/"));
    // The node's first write allocates disk space.
    fixture.cluster.start_node(victim);
    let writers_guard = fixture.start_writers();
    fixture.wait_for_more_writes().await;
    drop(writers_guard);
    fixture.assert_no_writes_lost("interrupted allocations").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_failure_during_snapshot_transfer_stops_the_node_until_restart() {
    let mut fixture = Fixture::start().await;
    for call in [Call::Write, Call::Sync] {
        let victim = fixture.make_follower_need_snapshot().await;
        set_disk_rules(&fixture.cluster, victim, &fault_rules(call, Fate::Fails, "snapshots/"));
        fixture.cluster.start_node(victim);
        let (status, stderr) = fixture.cluster.wait_for_exit(victim, WITHIN).await;
        assert_eq!(status.code(), Some(6), "{call:?}");
        let last = exit_error(&stderr);
        for word in ["a snapshot cannot be written", "Input/output error", "start this node again"] {
            assert!(last.contains(word), "{call:?}: `{word}` is not in: {last}");
        }
        set_disk_rules(&fixture.cluster, victim, &Orders::default());
        fixture.cluster.start_node(victim);
        fixture.assert_no_writes_lost(&format!("{call:?} of an incoming snapshot")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_does_not_fit_is_received_once_space_is_freed() {
    let mut fixture = Fixture::start().await;
    let victim = fixture.make_follower_need_snapshot().await;
    set_disk_rules(&fixture.cluster, victim, &limit_free_space(MIN_FREE_BYTES / 2));
    fixture.cluster.start_node(victim);
    let log = fixture.cluster.folder().join(format!("node-{victim}.stderr"));
    eventually("a log line about the lack of space for a snapshot", WITHIN, async || {
        let output = std::fs::read_to_string(&log).unwrap_or_default();
        if output.contains("no disk space to receive a snapshot") { Ok(()) } else { Err("not logged yet") }
    })
    .await;
    assert_eq!(fixture.cluster.reap(), Vec::<u64>::new(), "the node must wait instead of exiting");
    let writers_guard = fixture.start_writers();
    fixture.wait_for_more_writes().await;
    drop(writers_guard);
    set_disk_rules(&fixture.cluster, victim, &Orders::default());
    fixture.assert_no_writes_lost("a snapshot that did not fit").await;
}

/// Returns the error that a node printed when it exited. Log lines may follow it.
fn exit_error(stderr: &str) -> &str {
    stderr.lines().rfind(|line| line.starts_with("error: ")).unwrap_or_default()
}

struct Fixture {
    cluster: Cluster,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
    writers: usize,
}

impl Fixture {
    async fn start() -> Self {
        let environment = vec![("REVOLVE_LOG".into(), "info".into())];
        // Snapshot and purge often, so that the faults affect them too.
        let limits = vec![("snapshot_every_entries".into(), 40), ("kept_entries".into(), 10)];
        let cluster =
            Cluster::start_with(Setup { bad_disks: true, environment, limits, ..Setup::three_nodes() }).await;
        Self { cluster, acknowledged: Arc::default(), writers: 0 }
    }

    fn others(&self, id: u64) -> Vec<u64> {
        self.cluster.ids().into_iter().filter(|other| *other != id).collect()
    }

    /// Kills a follower and writes until the others have purged entries that it lacks, so that it needs a snapshot.
    async fn make_follower_need_snapshot(&mut self) -> u64 {
        let victim = self.others(self.cluster.leader().await)[0];
        self.cluster.kill_node(victim);
        let others = self.others(victim);
        let mut last_index = 0;
        for id in &others {
            last_index = last_index.max(self.metric(*id, "revolve_raft_log_last_index").await);
        }
        let writers_guard = self.start_writers();
        for id in others {
            eventually(format!("node {id} to purge what node {victim} lacks"), WITHIN, async || {
                let purged = self.metric(id, "revolve_raft_log_purged_index").await;
                if purged > last_index { Ok(()) } else { Err(format!("{purged} of {last_index}")) }
            })
            .await;
        }
        drop(writers_guard);
        victim
    }

    /// Reads a metric from a node.
    async fn metric(&self, id: u64, name: &str) -> u64 {
        let token = self.cluster.admin_token();
        eventually(format!("the metric {name} of node {id}"), WITHIN, async || {
            let (_, metrics) = get(&self.cluster, id, "/metrics", Some(token.expose_secret())).await;
            // All metrics are floats, so an index ends in `.0`.
            let value = |line: &str| line.strip_prefix(name)?.trim().strip_suffix(".0")?.parse().ok();
            metrics.lines().find_map(value).ok_or(metrics)
        })
        .await
    }

    /// Starts writers on every node. They run until the returned set is dropped.
    fn start_writers(&mut self) -> JoinSet<()> {
        let mut writers_guard = JoinSet::new();
        for client in
            self.cluster.running().into_iter().flat_map(|id| vec![self.cluster.client_of(id); WRITERS])
        {
            let acknowledged = Arc::clone(&self.acknowledged);
            self.writers += 1;
            let writer = self.writers;
            writers_guard.spawn(async move {
                for number in 0..1_000_000 {
                    let name = format!("write-{writer}-{number}");
                    if client.apply(apply_request(&name)).await.is_ok() {
                        acknowledged.lock().unwrap().insert(name);
                    } else {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
            });
        }
        writers_guard
    }

    async fn wait_until_all_refuse_writes(&self, context: &str) {
        use std::sync::atomic::{AtomicUsize, Ordering};
        static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
        for id in self.cluster.ids() {
            let client = self.cluster.client_of(id);
            eventually(format!("refusal by node {id} with {context}"), WITHIN, async || {
                // Use a new name each time: repeating a request from before the disk filled up would succeed without a write.
                let name = format!("refused-{}", ATTEMPTS.fetch_add(1, Ordering::Relaxed));
                let result = client.apply(apply_request(&name)).await.map_err(|error| format!("{error:?}"));
                let error = result.err().ok_or("acknowledged")?;
                if error.contains("\"disk_full\"") { Ok(()) } else { Err(error) }
            })
            .await;
        }
    }

    async fn wait_for_more_writes(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let enough = count() + 20;
        eventually("more acknowledged writes", WITHIN, async || {
            let now = count();
            if now >= enough { Ok(()) } else { Err(format!("{now} of {enough}")) }
        })
        .await;
    }

    async fn wait_for_leader(&self, context: &str, is_expected: impl Fn(u64) -> bool) {
        let ids = self.cluster.running();
        let clients: Vec<Client> = ids.iter().map(|id| self.cluster.client_of(*id)).collect();
        eventually(format!("a leader: {context}"), WITHIN, async || {
            let mut votes = Vec::new();
            for client in &clients {
                let status_request = client.get_cluster(v1::GetClusterRequest {});
                // A paused node does not respond.
                if let Ok(Ok(response)) = tokio::time::timeout(Duration::from_secs(1), status_request).await {
                    votes.push(response.leader);
                }
            }
            let agreed = votes.iter().filter(|leader| **leader != 0 && is_expected(**leader)).count();
            if agreed * 2 > ids.len() { Ok(()) } else { Err(votes) }
        })
        .await;
    }

    /// Asserts that every node serves a linearizable read of all acknowledged writes, an intact audit log, and a feed that
    /// reports that it has caught up.
    async fn assert_reads_work(&self, context: &str) {
        let expected = self.acknowledged.lock().unwrap().clone();
        for id in self.cluster.running() {
            let client = self.cluster.client_of(id);
            let stored = stored_names(&client).await;
            let lost: Vec<_> = expected.difference(&stored).collect();
            assert!(lost.is_empty(), "{context}: node {id} lacks {lost:?}");
            let audit = eventually("the audit log", WITHIN, async || {
                client.verify_audit(v1::VerifyAuditRequest {}).await
            })
            .await;
            assert!(audit.intact, "{context}: {}", audit.problem);
            let mut feed = client.subscribe(SubscribeOptions { all: true, ..SubscribeOptions::default() });
            let caught_up = async {
                while !matches!(feed.next().await.expect("the feed can be read"), Update::CaughtUp { .. }) {}
            };
            let caught_up = tokio::time::timeout(WITHIN, caught_up).await;
            assert!(caught_up.is_ok(), "{context}: node {id} did not catch up on the feed");
        }
    }

    /// Asserts that every node has all acknowledged writes and that all nodes have the same state.
    async fn assert_no_writes_lost(&mut self, context: &str) {
        self.cluster.leader().await;
        self.assert_reads_work(context).await;
        let clients: Vec<Client> =
            self.cluster.running().into_iter().map(|id| self.cluster.client_of(id)).collect();
        let digests = eventually("all nodes to reach the same log index", WITHIN, async || {
            let mut seen = Vec::new();
            for client in &clients {
                let node = client.get_cluster(v1::GetClusterRequest {}).await;
                let node = node.map_err(|error| error.to_string())?;
                seen.push((node.applied, node.digest));
            }
            if seen.iter().all(|node| node.0 == seen[0].0) { Ok(seen) } else { Err(format!("{seen:?}")) }
        })
        .await;
        assert!(digests.iter().all(|node| *node == digests[0]), "{context}: states differ: {digests:?}");
        assert_eq!(self.cluster.reap(), Vec::<u64>::new(), "{context}: a node exited");
        assert_eq!(digests.len(), 3);
    }
}

/// Returns the names of all stored identities.
async fn stored_names(client: &Client) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut page_token = String::new();
    loop {
        let kind = v1::ResourceKind::Identity.into();
        let page = eventually("a page of identities", WITHIN, async || {
            let page_token = page_token.clone();
            client.list_resources(v1::ListResourcesRequest { kind, page_size: 0, page_token }).await
        })
        .await;
        for resource in page.resources {
            let Some(v1::resource::Kind::Identity(row)) = resource.kind else {
                panic!("expected only identities")
            };
            names.insert(row.name);
        }
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return names;
        }
    }
}

fn apply_request(name: &str) -> v1::ApplyRequest {
    let identity = v1::Identity {
        name: name.into(),
        owner: "disk".into(),
        purpose: "p".repeat(1_000),
        workload: "disk".into(),
        environment: "test".into(),
        review_by_ms: 4_102_444_800_000,
        ..Default::default()
    };
    v1::ApplyRequest { resources: vec![identity.into()], ..Default::default() }
}
