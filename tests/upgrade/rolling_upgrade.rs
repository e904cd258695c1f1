//! A cluster that runs a released binary is upgraded node by node while a client of that release writes to it.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use harness::eventually;
use harness::surroundings::revolve_bin;

use crate::cli::{Cli, DEADLINE, EXIT_UNAVAILABLE, describe};
use crate::cluster::Cluster;
use crate::fixture::{Fixture, assert_state};
use crate::release::Release;

/// Limits the rate of writes, so that the writer does not starve the nodes of processor time.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const MAX_WRITES: usize = 5_000;
/// How many writes must be acknowledged in each combination of versions before the upgrade continues.
const WRITES_PER_STAGE: usize = 3;

pub async fn check(release: &Release) {
    let (mut cluster, expected) = Fixture::unpack(release).into_cluster();
    cluster.start_all(&release.binary()).await;

    let old_cli = cluster.cli().with_binary(release.binary());
    let writer = Writer::default();
    tokio::join!(writer.run(&old_cli), async {
        upgrade_nodes(&mut cluster, &old_cli, &writer).await;
        writer.stopped.set(true);
    });

    assert_state(cluster.cli(), &expected).await;
    let tokens = cluster.cli().run("token list -o name").await;
    let mut lost = writer.acknowledged.take();
    lost.retain(|name| !tokens.lines().any(|listed| listed == name));
    assert!(lost.is_empty(), "acknowledged writes were lost: {lost:?}");
    cluster.wait_until_states_match().await;
    cluster.assert_no_node_exited();
}

/// Covers an old leader with a new follower, and a new leader with two old followers and then with one.
async fn upgrade_nodes(cluster: &mut Cluster, old_cli: &Cli, writer: &Writer) {
    for (id, leader) in [(3, 1), (2, 3), (1, 2)] {
        transfer_leadership(cluster, old_cli, leader).await;
        writer.wait_for_writes(cluster).await;
        cluster.stop_node(id).await;
        cluster.start_node(id, &revolve_bin());
        cluster.wait_until_healthy().await;
        writer.wait_for_writes(cluster).await;
    }
}

async fn transfer_leadership(cluster: &mut Cluster, cli: &Cli, id: u64) {
    eventually(format!("node {id} to become the leader"), DEADLINE, async || {
        cluster.assert_no_node_exited();
        if cluster.status(id).await?["leader"] == id {
            return Ok(());
        }
        Err(describe(&cli.output(&format!("cluster transfer-leader node-{id} --reason upgrade --yes")).await))
    })
    .await;
}

/// Issues tokens and remembers those whose creation was acknowledged.
#[derive(Default)]
struct Writer {
    acknowledged: RefCell<Vec<String>>,
    stopped: Cell<bool>,
}

impl Writer {
    async fn run(&self, cli: &Cli) {
        for number in 0..MAX_WRITES {
            if self.stopped.get() {
                break;
            }
            let name = format!("written-{number}");
            let output = cli.output(&format!("token issue {name} --role auditor")).await;
            match output.status.code() {
                Some(0) => self.acknowledged.borrow_mut().push(name),
                // The outcome is unknown, so the token may or may not exist.
                Some(EXIT_UNAVAILABLE) => {}
                _ => panic!("a write failed during the upgrade: {}", describe(&output)),
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    async fn wait_for_writes(&self, cluster: &mut Cluster) {
        let target = self.acknowledged.borrow().len() + WRITES_PER_STAGE;
        eventually("more acknowledged writes", DEADLINE, async || {
            cluster.assert_no_node_exited();
            self.acknowledged.borrow().len() >= target
        })
        .await;
    }
}
