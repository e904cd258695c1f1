//! The whole cluster loses power at once, so unsynced data is lost, torn or partly kept. No acknowledged write is lost, every
//! node restarts, and all nodes have the same state.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::power::Power;
use harness::{Cluster, Setup, eventually};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use revolve_client::{Client, v1};
use tokio::task::JoinSet;

/// Power cuts per test. They are split over two concurrent clusters, because each spends most of its time on elections.
const CUTS: u64 = 10;
/// The number of writers per node.
const WRITERS: usize = 6;
const WITHIN: Duration = Duration::from_secs(120);
/// How long a writer waits after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_loses_power_keeps_every_acknowledged_write() {
    lose_power(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_cluster_that_loses_power_keeps_every_acknowledged_write() {
    lose_power(CUTS).await;
}

async fn lose_power(first_seed: u64) {
    // With less logging, the nodes spend more of their time writing data.
    let environment = vec![("REVOLVE_LOG".into(), "info".into())];
    // Snapshot and purge often, so that power cuts interrupt them too.
    let limits = vec![("snapshot_every_entries".into(), 40), ("kept_entries".into(), 10)];
    let setup = Setup { volatile: true, environment, limits, ..Setup::three_nodes() };
    let mut cluster = Cluster::start_with(setup).await;
    let mut power = Power::default();
    let writes = Arc::new(Writes::default());
    for seed in first_seed..first_seed + CUTS {
        let mut rng = StdRng::seed_from_u64(seed);
        let writers_guard = start_writers(&cluster, &writes);
        // A quarter of the cuts happen while the nodes are still reconnecting after the previous one.
        if rng.random_bool(0.25) {
            let bytes = rng.random_range(1..20_000);
            eventually("some bytes in the journals", WITHIN, async || {
                Power::journal_bytes(&cluster) >= bytes
            })
            .await;
        } else {
            let enough = writes.acknowledged() + rng.random_range(20..250);
            eventually("acknowledged writes", WITHIN, async || {
                let now = writes.acknowledged();
                if now >= enough { Ok(()) } else { Err(now) }
            })
            .await;
            wait_for_disk_activity(&cluster).await;
        }
        let fates = power.cut(&mut cluster, seed);
        drop(writers_guard);
        for id in fates.keys() {
            cluster.start_node(*id);
        }
        cluster.leader().await;
        writes.verify(&cluster, seed).await;
        assert_nodes_agree(&mut cluster, seed).await;
    }
    assert!(writes.acknowledged() > CUTS * 20, "{} writes were acknowledged", writes.acknowledged());
}

/// Waits until something has just been written and is probably not durable yet.
async fn wait_for_disk_activity(cluster: &Cluster) {
    let before = Power::journal_bytes(cluster);
    let changed = async {
        while Power::journal_bytes(cluster) == before {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(WITHIN, changed).await.expect("the writers make progress");
}

/// Tracks all writes. Some names are written once, and others are overwritten repeatedly.
#[derive(Debug, Default)]
struct Writes {
    rows: Mutex<BTreeMap<String, Row>>,
    acknowledged: AtomicU64,
    writers: AtomicU64,
}

/// The numbers that were written under one name.
#[derive(Clone, Copy, Debug, Default)]
struct Row {
    /// The last number that was acknowledged, if any.
    acknowledged: Option<u64>,
    /// The last number that was sent.
    sent: u64,
}

impl Writes {
    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Writes `number` under `name`, and records whether the write was acknowledged.
    async fn put(&self, client: &Client, name: &str, number: u64) -> bool {
        self.rows.lock().unwrap().entry(name.to_owned()).or_default().sent = number;
        let request =
            v1::ApplyRequest { resources: vec![identity(name, number).into()], ..Default::default() };
        let acknowledged = client.apply(request).await.is_ok();
        if acknowledged {
            self.rows.lock().unwrap().get_mut(name).unwrap().acknowledged = Some(number);
            self.acknowledged.fetch_add(1, Ordering::SeqCst);
        }
        acknowledged
    }

    /// Reads everything back from every node.
    async fn verify(&self, cluster: &Cluster, seed: u64) {
        let expected = self.rows.lock().unwrap().clone();
        for id in cluster.running() {
            let stored = stored_numbers(&cluster.client_of(id)).await;
            for (name, row) in &expected {
                let (first, last) = (row.acknowledged, row.sent);
                let is_valid = match stored.get(name) {
                    Some(number) => first.is_none_or(|first| first <= *number) && *number <= last,
                    None => first.is_none(),
                };
                assert!(
                    is_valid,
                    "after cut {seed} node {id} holds {:?} for `{name}`, but the writes were {row:?}",
                    stored.get(name)
                );
            }
        }
    }
}

/// Starts writers on every node. They run until the returned set is dropped.
fn start_writers(cluster: &Cluster, writes: &Arc<Writes>) -> JoinSet<()> {
    let mut writers_guard = JoinSet::new();
    for client in cluster.running().into_iter().flat_map(|id| vec![cluster.client_of(id); WRITERS]) {
        let writes = Arc::clone(writes);
        let writer = writes.writers.fetch_add(1, Ordering::SeqCst);
        writers_guard.spawn(async move {
            let mut name = format!("writer-{writer}-0");
            for number in 0..1_000_000 {
                let acknowledged = match number % 2 {
                    0 => writes.put(&client, &name, number).await,
                    _ => writes.put(&client, &format!("write-{writer}-{number}"), number).await,
                };
                if !acknowledged {
                    // An unacknowledged write may still be applied, even after the next one, so stop using this name.
                    name = format!("writer-{writer}-{number}");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        });
    }
    writers_guard
}

/// Returns all stored numbers by name.
async fn stored_numbers(client: &Client) -> BTreeMap<String, u64> {
    let mut stored = BTreeMap::new();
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
            stored.insert(row.name, row.purpose.parse().unwrap());
        }
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return stored;
        }
    }
}

fn identity(name: &str, number: u64) -> v1::Identity {
    v1::Identity {
        name: name.into(),
        owner: "power".into(),
        // Padded, so that concurrent writes fill more than one page of the log.
        purpose: format!("{number:0>1000}"),
        workload: "power".into(),
        environment: "test".into(),
        review_by_ms: 4_102_444_800_000,
        ..Default::default()
    }
}

async fn assert_nodes_agree(cluster: &mut Cluster, seed: u64) {
    let clients: Vec<Client> = cluster.running().into_iter().map(|id| cluster.client_of(id)).collect();
    let digests = eventually("all nodes to reach the same log index", WITHIN, async || {
        let mut seen = Vec::new();
        for client in &clients {
            let node =
                client.get_cluster(v1::GetClusterRequest {}).await.map_err(|error| error.to_string())?;
            seen.push((node.applied, node.digest));
        }
        let (applied, _) = seen[0];
        if seen.iter().all(|(other, _)| *other == applied) { Ok(seen) } else { Err(format!("{seen:?}")) }
    })
    .await;
    assert!(digests.iter().all(|node| *node == digests[0]), "after cut {seed} states differ: {digests:?}");
    assert_eq!(cluster.reap(), Vec::<u64>::new(), "after cut {seed} a node exited");
    assert_eq!(digests.len(), 3);
}
