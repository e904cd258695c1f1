//! Fuzzing entry points for everything that a node reads from its files and from peers. Each function must return for
//! arbitrary input. The tests below run them briefly; the targets in `fuzz/` run them for hours.

use std::{io::Write as _, slice, sync::Mutex};

use bytes::Bytes;
use history::{ArchivedSegment, SegmentLog, segment};
use model::{audit::AuditRecord, history::ChainKind, ledger::LedgerEntry};
use raft_log::codeq::{Decode as _, Encode as _};
use sha2::{Digest as _, Sha256};

use crate::{
    log::{acked_positions, durable_mark},
    machine::{RecordList, SnapshotDir, compression, store::NewestLists},
    raft::{CommandBatch, EncodedPayload, Payload},
    sync::lock,
};

/// Decodes the payload of a log record.
///
/// # Panics
///
/// Panics if a payload does not round-trip.
pub fn record(bytes: &[u8]) {
    let Ok(payload) = EncodedPayload::decode(bytes) else { return };
    let mut encoded = Vec::new();
    payload.encode(&mut encoded).expect("writing into memory does not fail");
    assert!(bytes.starts_with(&encoded), "a payload has only one encoding");
    if let Ok(Payload::Normal(batch)) = payload.into_payload() {
        batch.commands().for_each(drop);
    }
}

/// Decodes the commands of a batch.
pub fn batch(bytes: &[u8]) {
    CommandBatch::from_bytes(bytes.to_vec().into()).commands().for_each(drop);
}

/// Decodes the acknowledged positions and the durable mark, with and without a valid checksum.
pub fn notes(bytes: &[u8]) {
    drop(acked_positions::decode(bytes));
    drop(acked_positions::decode(&[bytes, &Sha256::digest(bytes)].concat()));
    if let Some((body, _)) = bytes.split_first_chunk::<{ durable_mark::MARK_BYTES / 2 }>() {
        let whole = [&body[..], &Sha256::digest(body)].concat();
        let _ = durable_mark::decode(&whole.try_into().expect("half of it is the checksum"));
    }
}

/// Decodes a change list, using the input both as the compressed list and as its content.
pub fn changes(bytes: &[u8]) {
    for body in [Ok(bytes.to_vec()), compression::compress(bytes)].into_iter().flatten().map(Bytes::from) {
        if let Ok(newest) = NewestLists::from_lists(slice::from_ref(&body)) {
            drop(RecordList { number: 1, body }.decode(&newest));
        }
    }
}

/// Opens a complete and a partial snapshot file, which must be either loaded or set aside.
///
/// # Panics
///
/// Panics if the temporary directory cannot be used.
pub fn snapshot(bytes: &[u8]) {
    // All threads share the directory.
    static DIR_LOCK: Mutex<()> = Mutex::new(());
    let _guard = lock(&DIR_LOCK);
    let root = std::env::temp_dir().join(format!("revolve-fuzz-{}", std::process::id()));
    std::fs::create_dir_all(&root).expect("the temporary directory is writable");
    let path = root.join(format!("{:020}-{:020}.snapshot", 1, 1));
    let mut file = std::fs::File::create(&path).expect("the snapshot file can be created");
    file.write_all(bytes).expect("the snapshot file is writable");
    let dir = SnapshotDir::open(root.clone()).expect("the snapshot directory can be opened");
    if let Some(snapshot) = dir.newest() {
        drop(snapshot.load());
    }
    std::fs::write(root.join("snapshot.part"), bytes).expect("the partial snapshot is writable");
    drop(dir.partial_snapshot());
    std::fs::remove_dir_all(root).expect("the temporary directory can be removed");
}

/// Decodes a segment and the name of an archived one, and opens an audit log whose segments and index are the input.
///
/// # Panics
///
/// Panics if the temporary directory cannot be used.
pub fn history(bytes: &[u8]) {
    drop(segment::decode::<LedgerEntry>(bytes));
    let _ = ArchivedSegment::parse(&String::from_utf8_lossy(bytes), ChainKind::Audit);
    let root = tempfile::tempdir().expect("the temporary directory is writable");
    let dir = root.path().join("audit");
    std::fs::create_dir(&dir).expect("the temporary directory is writable");
    for name in [format!("{:020}.audit", 1), format!("{:020}.index", 1), format!("{:020}.audit", 3)] {
        std::fs::write(dir.join(name), bytes).expect("the segment is writable");
    }
    let log = SegmentLog::<AuditRecord>::open(root.path(), &root.path().join("damaged"), 1_024);
    log.and_then(|log| log.read_range(1..=u64::MAX)).expect("damaged entries are set aside");
}

/// Decodes a peer message. The first byte selects the message type.
pub fn peer(bytes: &[u8]) {
    crate::peer::fuzz::message(bytes);
}

#[cfg(test)]
mod tests {
    use api::v1;
    use fuzzing::{INPUTS, survives};
    use model::{
        State,
        command::{Command, PutIdentity, StampedCommand, Tick},
        time::Time,
    };
    use prost::Message as _;

    use std::collections::BTreeMap;
    use uuid::Uuid;

    use super::*;
    use crate::{
        machine::{StatePosition, compression::RecordLists},
        raft::AckedPosition,
    };

    fn commands() -> Vec<StampedCommand> {
        let identity = PutIdentity {
            name: "orders".parse().unwrap(),
            owner: "team".into(),
            purpose: "reads orders".into(),
            workload: "orders".into(),
            environment: "test".into(),
            review_by: Time(2_000_000_000_000),
            authentication: None,
            autonomy: model::resource::identity::Autonomy::default(),
            hours: None,
            keys_from: None,
            declared_tasks: None,
            api_access: None,
        };
        let stamped = |at, command: Command| StampedCommand { at: Time(at), actor: "system".into(), command };
        vec![stamped(1, Tick {}.into()), stamped(2, identity.into()), stamped(3, Tick {}.into())]
    }

    fn sample_batch() -> CommandBatch {
        CommandBatch::join(
            &commands().iter().map(|command| Bytes::from(command.encode())).collect::<Vec<_>>(),
        )
    }

    fn payload() -> Vec<u8> {
        let mut bytes = Vec::new();
        EncodedPayload::new(&Payload::Normal(sample_batch())).encode(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn arbitrary_log_records_are_decoded_or_rejected() {
        let mut blank = Vec::new();
        EncodedPayload::new(&Payload::Blank).encode(&mut blank).unwrap();
        survives(INPUTS, vec![payload(), blank], record);
    }

    #[test]
    fn arbitrary_batches_are_decoded_or_rejected() {
        survives(INPUTS, vec![sample_batch().bytes().to_vec()], batch);
    }

    #[test]
    fn arbitrary_position_files_are_decoded_or_rejected() {
        let acked = AckedPosition { node: 1, term: 3, last: Some((3, 50)) };
        let positions = BTreeMap::from([(Uuid::from_u128(1), acked), (Uuid::from_u128(2), acked)]);
        let mark = [3_u64, 3, 51].into_iter().flat_map(u64::to_le_bytes).chain([0; 8]);
        survives(INPUTS, vec![postcard::to_vec(&positions).unwrap(), mark.collect()], notes);
    }

    #[test]
    fn arbitrary_change_lists_are_decoded_or_rejected() {
        let mut state = State::default();
        for command in commands() {
            state.apply(&command).unwrap();
        }
        let list = RecordLists::new(state.grouped_records(), usize::MAX).next().unwrap().unwrap();
        let rows = compression::decompress(&list).unwrap();
        survives(INPUTS, vec![list, rows], super::changes);
    }

    #[test]
    fn arbitrary_snapshots_are_loaded_or_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let mut state = State::default();
        for command in commands() {
            state.apply(&command).unwrap();
        }
        let position = StatePosition { digest: state.digest(), ..StatePosition::default() };
        SnapshotDir::open(dir.path().to_path_buf()).unwrap().write(&state, position).unwrap();
        let file = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
        // Use fewer inputs, because each one syncs files as a real node does.
        survives(INPUTS / 20, vec![std::fs::read(file).unwrap()], snapshot);
    }

    #[test]
    fn arbitrary_segments_are_read_or_set_aside() {
        let mut state = State::default();
        for command in commands().iter().cycle().take(12) {
            state.apply(command).unwrap();
        }
        let records = state.drain_audit(0);
        let name = ArchivedSegment::from_entries(&records).unwrap().file_name(ChainKind::Audit);
        survives(INPUTS / 20, vec![segment::encode(&records), name.into_bytes()], super::history);
    }

    #[test]
    fn arbitrary_peer_messages_are_decoded_or_rejected() {
        let id = || Some(v1::PeerLogId { term: 3, index: u64::MAX });
        let ballot = || Some(v1::PeerBallot { term: 3, node: 1, committed: true });
        let entry = v1::PeerEntry { id: id(), tag: 1, body: sample_batch().bytes().clone() };
        let append =
            v1::PeerAppendRequest { ballot: ballot(), previous: id(), entries: vec![entry], committed: id() };
        let vote = v1::PeerVoteRequest { ballot: ballot(), last: id(), ..Default::default() };
        let frame = v1::PeerSnapshotFrame { body: vec![1, 2, 3].into(), checksum: vec![0; 32].into() };
        let part = v1::PeerSnapshotPart { part: Some(v1::peer_snapshot_part::Part::Frame(frame.clone())) };
        let seed = |kind: u8, bytes: Vec<u8>| [vec![kind], bytes].concat();
        let mut seeds = vec![seed(0, append.encode_to_vec()), seed(13, frame.encode_to_vec())];
        for kind in 1..13 {
            seeds.push(seed(kind, vote.encode_to_vec()));
            seeds.push(seed(kind, part.encode_to_vec()));
        }
        survives(INPUTS, seeds, peer);
    }
}
