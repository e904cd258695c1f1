//! A replica whose stored state was changed together with its digest: its own disk cannot show that, but the other
//! nodes can.

use std::{fs, sync::Arc, time::Instant};

use cluster::{AdmissionStatus, Cluster};
use model::{
    State,
    name::NodeId,
    table::{LoadError, StateDigest},
};

use crate::nodes::{Nodes, WAIT_TIMEOUT, commit};

/// Part of the bytes of a row.
const ROW: &str = "name-7";
const PURPOSE: &[u8] = b"a test";
const OTHER_PURPOSE: &[u8] = b"a cost";

async fn eventually(description: &str, node: &Cluster, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(
            started_at.elapsed() < WAIT_TIMEOUT,
            "timed out waiting until {description}: {:?}",
            node.status()
        );
        tokio::time::sleep(crate::nodes::POLL_INTERVAL).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_diverged_replica_is_quarantined_and_it_rebuilds_its_state() {
    let mut nodes = Nodes::started(3).await;
    for number in 0..10 {
        commit(nodes.any(), &format!("name-{number}")).await;
    }
    nodes.wait_until_settled().await;
    let leader = nodes.wait_for_leader().await;
    let changed = NodeId(1 + leader.0 % 3);
    let original = nodes.node(changed).local_state();
    nodes.stop(changed).await;
    let digest = tamper_with_store(&nodes, changed, &original);
    nodes.start(changed).await;
    let replica = nodes.node(changed).clone();
    assert_eq!(replica.status().digest, digest, "the node cannot detect the change by itself");

    // Digests are compared at every 64th entry.
    for number in 10..80 {
        commit(nodes.node(leader), &format!("name-{number}")).await;
    }
    eventually("quarantined", &replica, || replica.status().fatal_error.is_some()).await;
    let reason = replica.status().fatal_error.unwrap();
    assert!(reason.contains("is not the one that the majority of the nodes has"), "{reason}");
    assert!(nodes.data_dir(changed).join("quarantined").exists(), "the quarantine marker is written");
    for (node, other) in nodes.running.iter().filter(|(node, _)| **node != changed) {
        assert_eq!(other.status().fatal_error, None, "`{node}` keeps running");
        assert_eq!(
            count_rows_containing(&other.local_state(), OTHER_PURPOSE),
            0,
            "`{node}` received the tampered row"
        );
    }

    let identity = fs::read(nodes.data_dir(changed).join("identity")).unwrap();
    nodes.stop(changed).await;
    nodes.start(changed).await;
    let replica = nodes.node(changed).clone();
    eventually("voting", &replica, || replica.status().admission == AdmissionStatus::Admitted).await;
    nodes.wait_until_settled().await;
    assert_ne!(fs::read(nodes.data_dir(changed).join("identity")).unwrap(), identity);
    assert_eq!(count_rows_containing(&replica.local_state(), OTHER_PURPOSE), 0);
    assert_eq!(replica.status().digest, nodes.node(leader).status().digest);
    nodes.stop_all().await;
}

/// Changes a row in the store of a stopped node, and the stored digest, which is returned.
fn tamper_with_store(nodes: &Nodes, node: NodeId, original: &State) -> StateDigest {
    let mut row = None;
    let records = original.records().map(|mut record| {
        let value = record.value.as_mut().unwrap();
        // The first record with that name is the identity itself; its audit record is in a later table.
        if row.is_none() && find_bytes(&record.key, ROW.as_bytes()).is_some() {
            replace(value, PURPOSE, OTHER_PURPOSE);
            row = Some(record.clone());
        }
        Ok::<_, LoadError>(record)
    });
    let state = State::load::<LoadError>(records.collect::<Vec<_>>()).unwrap();

    let state_dir = nodes.data_dir(node).join("state");
    let generation = fs::read_dir(state_dir).unwrap().next().unwrap().unwrap().path();
    // Sled's background threads can keep the lock for a moment after the node has stopped.
    fs::File::open(generation.join("db")).unwrap().lock().unwrap();
    let db = sled::open(generation).unwrap();
    // One more list of changes, compressed as a node does it.
    let (last, _) = db.scan_prefix("l").next_back().unwrap().unwrap();
    let number = u64::from_be_bytes(last[1..9].try_into().unwrap()) + 1;
    let key = [b"l", &number.to_be_bytes()[..], &[0, 0]].concat();
    let list = postcard::to_vec(&[row.unwrap()][..]).unwrap();
    let length = u32::try_from(list.len()).unwrap() | 1 << 31;
    let packed = [&[0][..], &length.to_le_bytes(), &zstd::bulk::compress(&list, 1).unwrap()].concat();
    assert_eq!(db.insert(key, packed).unwrap(), None);
    let mut meta = db.get("m").unwrap().unwrap().to_vec();
    let encoded = |state: &State| postcard::to_vec(&state.digest()).unwrap();
    replace(&mut meta, &encoded(original), &encoded(&state));
    db.insert("m", meta).unwrap();
    db.flush().unwrap();
    state.digest()
}

fn count_rows_containing(state: &Arc<State>, purpose: &[u8]) -> usize {
    state.records().filter(|record| find_bytes(record.value.as_ref().unwrap(), purpose).is_some()).count()
}

fn find_bytes(bytes: &[u8], needle: &[u8]) -> Option<usize> {
    bytes.windows(needle.len()).position(|window| window == needle)
}

fn replace(bytes: &mut Vec<u8>, old: &[u8], new: &[u8]) {
    let start = find_bytes(bytes, old).unwrap();
    bytes.splice(start..start + old.len(), new.iter().copied());
}
