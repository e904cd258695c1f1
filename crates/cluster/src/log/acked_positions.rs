//! Tracks the entries and votes that each storage is known to have acknowledged. A node whose disk was rolled back has
//! lost some of them; its peers remember them and report them to it at startup.
//!
//! The file contains postcard data followed by its SHA-256. A damaged file is ignored, because the other nodes have the
//! same information.

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use model::name::NodeId;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::{
    disk::{invalid_data, write_durably},
    raft::{AckedPosition, LogId, term_and_index},
    sync::lock,
};

const CHECKSUM_BYTES: usize = 32;

pub(crate) struct AckedPositions {
    path: PathBuf,
    by_storage: Mutex<BTreeMap<Uuid, AckedPosition>>,
    /// Whether there is anything to save.
    changed: AtomicBool,
}

impl AckedPositions {
    /// Loads the positions that the previous run saved.
    pub(crate) fn open(path: PathBuf) -> Self {
        let positions = read(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "the acknowledged log positions cannot be read; fetching them from the other nodes");
            BTreeMap::new()
        });
        Self { path, by_storage: Mutex::new(positions), changed: AtomicBool::new(false) }
    }

    /// Records that `storage` of `node` voted in `term`, or acknowledged the entries up to `last` to that term's
    /// leader.
    pub(crate) fn record(&self, node: NodeId, storage: Uuid, term: u64, last: Option<LogId>) {
        self.merge(storage, AckedPosition { node: node.0, term, last: last.map(term_and_index) });
    }

    /// Updates the position of `storage` if `acked` is further than the known one.
    pub(crate) fn merge(&self, storage: Uuid, acked: AckedPosition) {
        let mut by_storage = lock(&self.by_storage);
        let known = by_storage
            .entry(storage)
            .or_insert(AckedPosition { node: acked.node, ..AckedPosition::default() });
        if acked.is_beyond(known) {
            *known = acked;
            self.changed.store(true, Ordering::Relaxed);
        }
    }

    /// Whether `storage` has acknowledged the entry at `index` to the leader of `term`.
    pub(crate) fn covers(&self, storage: Uuid, term: u64, index: u64) -> bool {
        let by_storage = lock(&self.by_storage);
        let last = by_storage.get(&storage).filter(|acked| acked.term == term).and_then(|acked| acked.last);
        last.is_some_and(|(_, last_index)| last_index >= index)
    }

    /// Forgets the storages that do not belong to a member.
    pub(crate) fn retain(&self, is_member: impl Fn(Uuid) -> bool) {
        lock(&self.by_storage).retain(|storage, _| is_member(*storage));
    }

    pub(crate) fn all(&self) -> BTreeMap<Uuid, AckedPosition> {
        lock(&self.by_storage).clone()
    }

    /// Writes the file for the next start, if anything has changed.
    pub(crate) fn save(&self) -> io::Result<()> {
        if !self.changed.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let mut bytes = postcard::to_vec(&self.all()).map_err(invalid_data)?;
        let checksum = Sha256::digest(&bytes);
        bytes.extend_from_slice(&checksum);
        write_durably(&self.path, &bytes).inspect_err(|_| self.changed.store(true, Ordering::Relaxed))
    }
}

fn read(path: &PathBuf) -> io::Result<BTreeMap<Uuid, AckedPosition>> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        Err(error) => return Err(error),
    };
    decode(&bytes)
}

pub(crate) fn decode(bytes: &[u8]) -> io::Result<BTreeMap<Uuid, AckedPosition>> {
    let truncated = || io::Error::from(io::ErrorKind::UnexpectedEof);
    let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or_else(truncated)?;
    if Sha256::digest(body)[..] != checksum[..] {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "checksum does not match"));
    }
    postcard::from_bytes(body).map_err(invalid_data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    const ONE: Uuid = Uuid::from_u128(1);

    #[test]
    fn the_furthest_position_survives_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("promises");
        let acked = AckedPositions::open(path.clone());
        acked.record(NodeId(1), ONE, 3, Some(log_id(3, 50)));
        acked.record(NodeId(1), ONE, 2, Some(log_id(2, 90)));
        acked.record(NodeId(1), ONE, 3, None);
        acked.save().unwrap();
        let expected = AckedPosition { node: 1, term: 3, last: Some((3, 50)) };
        assert_eq!(AckedPositions::open(path).all(), BTreeMap::from([(ONE, expected)]));
    }

    #[test]
    fn each_storage_of_a_node_has_its_own_position() {
        let dir = tempfile::tempdir().unwrap();
        let acked = AckedPositions::open(dir.path().join("promises"));
        let two = Uuid::from_u128(2);
        acked.record(NodeId(1), ONE, 3, Some(log_id(3, 50)));
        acked.record(NodeId(1), two, 1, None);
        assert_eq!(acked.all()[&two].term, 1);
        acked.retain(|storage| storage == two);
        assert!(!acked.all().contains_key(&ONE));
    }

    #[test]
    fn a_damaged_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("promises");
        let acked = AckedPositions::open(path.clone());
        acked.record(NodeId(1), ONE, 3, None);
        acked.save().unwrap();
        let whole = fs::read(&path).unwrap();
        for offset in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[offset] ^= 1;
            fs::write(&path, damaged).unwrap();
            assert!(AckedPositions::open(path.clone()).all().is_empty());
        }
    }
}
