//! Two versions in one cluster. A node that encounters an unknown command stops and says what to do. The others continue, and the
//! node catches up once it is upgraded.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::{Cluster, eventually};
use revolve_client::{Client, v1};

const WITHIN: Duration = Duration::from_secs(120);
/// The header of a record: its type, the entry's term and index, and the payload length.
const HEADER_BYTES: usize = 4 + 8 + 8 + 4;
/// The trailer of a record: a CRC-32 in eight bytes.
const CHECKSUM_BYTES: usize = 8;
/// The type of a record that appends an entry.
const APPEND: u32 = 1;
/// The offset of the first command, which follows the payload's tag and the command's length.
const COMMAND_OFFSET: usize = HEADER_BYTES + 1 + 4;
/// An encoding that no version writes.
const UNKNOWN_ENCODING: u8 = 200;

#[tokio::test]
async fn a_node_stops_at_an_unknown_command_and_resumes_after_an_upgrade() {
    let mut cluster = Cluster::start_three_nodes().await;
    let leader = cluster.leader().await;
    let older = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    // The write goes through this node, so it is in the node's log when the response arrives.
    put(&cluster.client_of(older), "a-new-kind").await;
    cluster.kill_node(older);

    // Rewrite the log as a version that is too old would see it. The state is deleted so that the node has to apply the command
    // again.
    let data = cluster.folder().join(format!("node-{older}"));
    fs::remove_dir_all(data.join("state")).unwrap();
    let (chunk, known) = last_chunk(&data);
    fs::write(&chunk, with_unknown_encoding(&known, "a-new-kind")).unwrap();
    cluster.start_node(older);
    let exited = eventually("the outdated node to exit", WITHIN, async || {
        let exited = cluster.reap();
        (!exited.is_empty()).then_some(exited)
    })
    .await;
    assert_eq!(exited, [older], "only the outdated node may exit");
    let stderr = fs::read_to_string(cluster.folder().join(format!("node-{older}.stderr"))).unwrap();
    let last = stderr.lines().rev().take(5).collect::<Vec<_>>().join("\n");
    for part in ["encoding 200", "not known to this build", "upgrade this node and start it again"] {
        assert!(last.contains(part), "`{part}` is not in: {last}");
    }

    put(&cluster.client_of(leader), "meanwhile").await;
    assert_eq!((cluster.reap(), cluster.running().len()), (vec![], 2), "the other nodes must keep running");

    // Simulate the upgrade by restoring the log that this binary understands.
    let (chunk, _) = last_chunk(&data);
    fs::write(&chunk, known).unwrap();
    cluster.start_node(older);
    let client = cluster.client_of(older);
    for name in ["a-new-kind", "meanwhile"] {
        eventually(format!("`{name}` at the upgraded node"), WITHIN, async || {
            let request =
                v1::GetResourceRequest { kind: v1::ResourceKind::Identity.into(), name: name.into() };
            client.get_resource(request).await
        })
        .await;
    }
    assert_eq!(cluster.reap(), [0_u64; 0]);
}

async fn put(client: &Client, name: &str) {
    let identity = v1::Identity {
        name: name.into(),
        owner: "team".into(),
        purpose: "a test".into(),
        workload: "worker".into(),
        environment: "test".into(),
        review_by_ms: 4_102_444_800_000,
        ..Default::default()
    };
    let request = v1::ApplyRequest { resources: vec![identity.into()], ..Default::default() };
    eventually(format!("`{name}` written"), WITHIN, async || client.apply(request.clone()).await).await;
}

/// Returns the path and contents of the active log chunk.
fn last_chunk(data: &Path) -> (PathBuf, Vec<u8>) {
    let files = fs::read_dir(data.join("log")).unwrap().map(|file| file.unwrap().path());
    let chunk =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).max().unwrap();
    let bytes = fs::read(&chunk).unwrap();
    (chunk, bytes)
}

/// Returns the log with the entry that contains `text` marked with an unknown encoding, and with a valid checksum.
fn with_unknown_encoding(log: &[u8], text: &str) -> Vec<u8> {
    let offset = log.windows(text.len()).position(|bytes| bytes == text.as_bytes()).unwrap();
    let record =
        (0..offset).rev().find_map(|start| append_record_at(log, start).filter(|at| at.contains(&offset)));
    let record = record.expect("no append record contains the text");
    let mut bytes = log.to_vec();
    bytes[record.start + COMMAND_OFFSET] = UNKNOWN_ENCODING;
    let checksum = u64::from(crc32fast::hash(&bytes[record.clone()]));
    bytes[record.end..record.end + CHECKSUM_BYTES].copy_from_slice(&checksum.to_be_bytes());
    bytes
}

/// Returns the range of the append record that begins at `start`, if there is one, without its checksum.
fn append_record_at(log: &[u8], start: usize) -> Option<Range<usize>> {
    let number = |at: usize, bytes: usize| -> Option<u64> {
        Some(log.get(at..at + bytes)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    };
    let length = usize::try_from(number(start + HEADER_BYTES - 4, 4)?).ok()?;
    let end = start + HEADER_BYTES + length;
    let is_valid = number(start, 4)? == u64::from(APPEND)
        && number(end, CHECKSUM_BYTES)? == u64::from(crc32fast::hash(log.get(start..end)?));
    is_valid.then_some(start..end)
}
