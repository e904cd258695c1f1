//! The store after restarts and damage.

use std::{collections::BTreeMap, fs, path::Path};

use model::{
    State,
    resource::identity::Identity,
    table::{Row as _, RowRecord},
    time::Time,
};
use tempfile::TempDir;

use super::*;
use crate::machine::SnapshotDir;

fn long_record(name: &str, length: usize) -> RowRecord {
    let identity = Identity {
        name: name.parse().unwrap(),
        owner: "o".repeat(length),
        purpose: String::new(),
        workload: String::new(),
        environment: String::new(),
        review_by: Time(0),
        authentication: None,
        autonomy: model::resource::identity::Autonomy::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    };
    // Encode it as a table does, which omits trailing fields that have default values.
    let mut value = postcard::to_vec(&identity).unwrap();
    assert_eq!(value.split_off(value.len() - 5), [0; 5]);
    RowRecord { table: Identity::TAG, key: postcard::to_vec(&identity.name).unwrap(), value: Some(value) }
}

fn changed_rows(records: Vec<RowRecord>) -> ChangedRows {
    let mut rows = ChangedRows::default();
    rows.add(records).unwrap();
    rows
}

fn position_of(state: &State) -> StatePosition {
    StatePosition { digest: state.digest(), applied: Some((1, 1)), ..StatePosition::default() }
}

#[test]
fn long_rows_are_stored_in_parts_and_survive_resizing_and_removal() {
    let dir = TempDir::new().unwrap();
    let (mut store, _, _) = ChangeStore::open(dir.path().to_path_buf(), None).unwrap();
    let short = long_record("neighbour", 10);
    for length in [300_000, 70_000, 10, 200_000] {
        let records = vec![long_record("long", length), short.clone()];
        let state = State::load::<RestoreError>(records.iter().cloned().map(Ok)).unwrap();
        store.write(changed_rows(records), &position_of(&state)).unwrap();
        store.checkpoint().unwrap();
        drop(store);
        let (reopened, loaded, _) = ChangeStore::open(dir.path().to_path_buf(), None).unwrap();
        assert_eq!(loaded.digest(), state.digest(), "{length}");
        store = reopened;
    }
    let removed = RowRecord { value: None, ..long_record("long", 0) };
    let state = State::load::<RestoreError>([Ok(short)]).unwrap();
    store.write(changed_rows(vec![removed]), &position_of(&state)).unwrap();
    store.checkpoint().unwrap();
    drop(store);
    let (_, loaded, _) = ChangeStore::open(dir.path().to_path_buf(), None).unwrap();
    assert_eq!(loaded.digest(), state.digest());
}

/// A snapshot with these rows, and a store that is based on it.
fn store_on_snapshot(dir: &Path, rows: &BTreeMap<String, RowRecord>) -> (SnapshotDir, ChangeStore) {
    let state = state_of(rows);
    let snapshots = SnapshotDir::open(dir.join("snapshots")).unwrap();
    snapshots.write(&state, position_of(&state)).unwrap();
    let next = NextGeneration::begin(&dir.join("state"), &position_of(&state)).unwrap();
    (snapshots, next.finish(&position_of(&state)).unwrap())
}

fn state_of(rows: &BTreeMap<String, RowRecord>) -> State {
    State::load::<RestoreError>(rows.values().cloned().map(Ok)).unwrap()
}

#[test]
fn rows_of_a_snapshot_can_be_changed_removed_and_recreated() {
    let dir = TempDir::new().unwrap();
    fs::create_dir(dir.path().join("state")).unwrap();
    let row =
        |number: usize, length| (format!("row-{number}"), long_record(&format!("row-{number}"), length));
    let mut rows: BTreeMap<_, _> = (0..20).map(|number| row(number, number * 10_000)).collect();
    let (snapshots, mut store) = store_on_snapshot(dir.path(), &rows);
    // Each round removes one row and writes another, which is new, recreated, or resized across the part size limit.
    for round in 0..30 {
        let (removed, changed) = (round % 20, (round * 7 + 3) % 25);
        let (name, record) = row(changed, (round * 37 % 20) * 10_000);
        rows.insert(name, record.clone());
        let mut records = vec![record];
        if removed != changed {
            records.push(RowRecord { value: None, ..row(removed, 0).1 });
            rows.remove(&format!("row-{removed}"));
        }
        let state = state_of(&rows);
        store.write(changed_rows(records), &position_of(&state)).unwrap();
        store.checkpoint().unwrap();
        drop(store);
        let opened = ChangeStore::open(dir.path().join("state"), snapshots.newest().as_ref());
        let (reopened, loaded, _) = opened.unwrap();
        assert_eq!((loaded.digest(), loaded.count_records()), (state.digest(), rows.len() as u64), "{round}");
        store = reopened;
    }
}

#[test]
fn a_store_of_another_format_is_discarded() {
    let dir = TempDir::new().unwrap();
    let (mut store, _, _) = ChangeStore::open(dir.path().to_path_buf(), None).unwrap();
    let records = vec![long_record("one", 10)];
    let state = State::load::<RestoreError>(records.iter().cloned().map(Ok)).unwrap();
    store.write(changed_rows(records), &position_of(&state)).unwrap();
    store.checkpoint().unwrap();
    drop(store);
    let generation = fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
    // Sled unlocks a store some time after its last handle is dropped.
    let db = std::iter::repeat_with(|| sled::open(&generation)).find_map(Result::ok).unwrap();
    let mut meta = db.get("m").unwrap().unwrap().to_vec();
    meta[0] -= 1;
    db.insert("m", meta).unwrap();
    db.flush().unwrap();
    drop(db);
    let (_, loaded, position) = ChangeStore::open(dir.path().to_path_buf(), None).unwrap();
    assert_eq!((loaded.count_records(), position.applied), (0, None), "log and snapshot have the rest");
    assert!(!generation.exists() && !dir.path().join("damaged").exists());
}

#[test]
fn a_stored_state_with_a_wrong_digest_is_set_aside() {
    let dir = TempDir::new().unwrap();
    let (mut store, _, _) = ChangeStore::open(dir.path().to_path_buf(), None).unwrap();
    let state = State::load::<RestoreError>([Ok(long_record("one", 10))]).unwrap();
    // As if sled had lost a row.
    store.write(ChangedRows::default(), &position_of(&state)).unwrap();
    store.checkpoint().unwrap();
    drop(store);
    let (store, loaded, position) = ChangeStore::open(dir.path().to_path_buf(), None).unwrap();
    assert_eq!(loaded.digest(), State::default().digest());
    assert_eq!(position.applied, None);
    assert!(dir.path().join("damaged").exists());
    drop(store);
    let (_, _, position) = ChangeStore::open(dir.path().to_path_buf(), None).unwrap();
    assert_eq!(position.applied, None);
}

#[test]
fn a_damaged_store_loads_as_an_earlier_state_or_an_empty_one() {
    let dir = TempDir::new().unwrap();
    fs::create_dir(dir.path().join("state")).unwrap();
    let row = |number: u32| (number.to_string(), long_record(&format!("row-{number}"), 200));
    let snapshot_rows = (0..100).map(row).collect();
    let (snapshots, mut store) = store_on_snapshot(dir.path(), &snapshot_rows);
    let records = (50..200).map(|number| row(number).1);
    let removed = (0..20).map(|number| RowRecord { value: None, ..row(number).1 });
    let state = state_of(&(20..200).map(row).collect());
    store.write(changed_rows(records.chain(removed).collect()), &position_of(&state)).unwrap();
    store.checkpoint().unwrap();
    drop(store);
    let generation = fs::read_dir(dir.path().join("state")).unwrap().next().unwrap().unwrap().path();
    let whole = fs::read(generation.join("db")).unwrap();
    let used = whole.iter().rposition(|byte| *byte != 0).unwrap();
    for trial in 0..30 {
        let copy = TempDir::new().unwrap();
        let target = copy.path().join(generation.file_name().unwrap());
        fs::create_dir(&target).unwrap();
        for file in
            fs::read_dir(&generation).unwrap().map(Result::unwrap).filter(|file| file.path().is_file())
        {
            fs::copy(file.path(), target.join(file.file_name())).unwrap();
        }
        let mut damaged = whole.clone();
        let offset = trial * used / 30;
        match trial % 3 {
            0 => damaged[offset] ^= 1,
            1 => damaged[offset..(offset + 4_096).min(whole.len())].fill(0),
            _ => damaged.truncate(offset),
        }
        fs::write(target.join("db"), damaged).unwrap();
        let newest = snapshots.newest();
        let (_, loaded, position) = ChangeStore::open(copy.path().to_path_buf(), newest.as_ref()).unwrap();
        // Sled may keep all or none of the last batch.
        let known = [state.digest(), state_of(&snapshot_rows).digest()];
        if position.applied.is_some() {
            assert!(known.contains(&position.digest), "trial {trial}");
            assert_eq!(loaded.digest(), position.digest, "trial {trial}");
        } else {
            assert_eq!(loaded.digest(), State::default().digest(), "trial {trial}");
        }
    }
}
