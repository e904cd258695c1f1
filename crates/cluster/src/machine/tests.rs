//! The state machine after restarts, damage and snapshots.

use std::{fs, path::Path, sync::Arc};

use futures::{poll, stream};
use model::{
    State,
    command::{PutIdentity, StampedCommand},
    time::Time,
};
use openraft::{
    RaftSnapshotBuilder as _,
    storage::{EntryResponder, RaftStateMachine as _},
};

use super::{
    store::{ChangeStore, NextGeneration},
    *,
};
use crate::{
    disk::FreeSpace,
    fatal::FatalSignal,
    raft::{CommandBatch, TypeConfig, new_entry},
};

struct Fixture {
    machine: StateMachine,
    view: Arc<StateView>,
    snapshots: Arc<SnapshotDir>,
    writer_thread: std::thread::JoinHandle<()>,
    fatal: Arc<FatalSignal>,
}

impl Fixture {
    fn open(dir: &Path) -> Self {
        let snapshots = Arc::new(SnapshotDir::open(dir.join("snapshots")).unwrap());
        let opened = ChangeStore::open(dir.join("state"), snapshots.newest().as_ref());
        let (store, state, position) = opened.unwrap();
        let fatal = Arc::new(FatalSignal::new());
        let space = FreeSpace::open(dir.to_path_buf()).unwrap();
        let history =
            history::History::open(dir, &dir.join("damaged"), history::DEFAULT_SEGMENT_BYTES, &state)
                .unwrap();
        let started = StateWriter::start(store, position.clone(), history, space, Arc::clone(&fatal));
        let (writer, writer_thread) = started.unwrap();
        let (machine, view) =
            StateMachine::new(DiskStorage::new(writer, Arc::clone(&snapshots)), state, position);
        Self { machine, view, snapshots, writer_thread, fatal }
    }

    async fn apply(&mut self, entries: Vec<Entry>) -> io::Result<()> {
        let entries = entries.into_iter().map(|entry| Ok::<EntryResponder<TypeConfig>, _>((entry, None)));
        self.machine.apply(stream::iter(entries)).await
    }

    fn close(self) {
        drop((self.machine, self.view));
        self.writer_thread.join().unwrap();
        assert_eq!(self.fatal.reason(), None);
    }
}

fn put(name: &str) -> StampedCommand {
    let command = PutIdentity {
        name: name.parse().unwrap(),
        owner: "team".into(),
        purpose: "a test".into(),
        workload: "worker".into(),
        environment: "test".into(),
        review_by: Time(4_000_000_000_000),
        authentication: None,
        autonomy: model::resource::identity::Autonomy::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    };
    StampedCommand { at: Time(1_000), actor: "test".into(), command: command.into() }
}

fn put_entry(index: u64, names: &[String]) -> Entry {
    let commands: Vec<_> = names.iter().map(|name| put(name).encode().into()).collect();
    new_entry(log_id(1, index), Payload::Normal(CommandBatch::join(&commands)))
}

fn names(from: usize, to: usize) -> Vec<String> {
    (from..to).map(|number| format!("name-{number}")).collect()
}

fn has_all(state: &State, names: &[String]) -> bool {
    names.iter().all(|name| state.identities().contains(&name.parse().unwrap()))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_applied_state_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = Fixture::open(dir.path());
    first.apply(vec![put_entry(0, &names(0, 10)), put_entry(1, &names(10, 20))]).await.unwrap();
    let digest = first.view.state().digest();
    first.close();
    let mut second = Fixture::open(dir.path());
    assert_eq!(second.machine.applied_state().await.unwrap().0, Some(log_id(1, 1)));
    assert!(has_all(&second.view.state(), &names(0, 20)));
    assert_eq!(second.view.state().digest(), digest);
    second.close();
}

#[tokio::test]
async fn other_tasks_run_between_two_entries() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path());
    let mut applying = Box::pin(fixture.apply(vec![put_entry(0, &names(0, 1)), put_entry(1, &names(1, 2))]));
    assert!(poll!(&mut applying).is_pending());
    applying.await.unwrap();
    assert!(has_all(&fixture.view.state(), &names(0, 2)));
    fixture.close();
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn an_unknown_command_stops_the_node_and_nothing_of_its_entry_is_applied() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path());
    fixture.apply(vec![put_entry(0, &names(0, 1))]).await.unwrap();
    let mut unknown = put("unknown").encode();
    unknown[1..3].copy_from_slice(&u16::MAX.to_le_bytes());
    let batch = CommandBatch::join(&[put("beside").encode().into(), unknown.into()]);
    let result = fixture.apply(vec![new_entry(log_id(1, 1), Payload::Normal(batch))]).await;
    assert!(result.unwrap_err().to_string().contains("not known"));
    assert!(!has_all(&fixture.machine.state, &["beside".into()]));
    assert_eq!(fixture.machine.applied_state().await.unwrap().0, Some(log_id(1, 0)));
    fixture.close();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_carries_the_state_to_another_node() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut sender = Fixture::open(from.path());
    for index in 0..20 {
        let start = usize::try_from(index).unwrap() * 450;
        sender.apply(vec![put_entry(index, &names(start, start + 450))]).await.unwrap();
    }
    let snapshot = sender.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    assert!(snapshot.snapshot.frames().unwrap().count() > 2, "several frames");

    let mut receiver = Fixture::open(to.path());
    receiver.apply(vec![put_entry(0, &["other".into()])]).await.unwrap();
    install(&snapshot, &mut receiver).await;
    assert_eq!(receiver.view.state().digest(), sender.view.state().digest());
    assert!(!has_all(&receiver.view.state(), &["other".into()]));
    receiver.close();
    let mut restarted = Fixture::open(to.path());
    assert_eq!(restarted.machine.applied_state().await.unwrap().0, Some(log_id(1, 19)));
    assert_eq!(restarted.view.state().digest(), sender.view.state().digest());
    assert_eq!(fs::read_dir(to.path().join("state")).unwrap().count(), 1, "the old generation is gone");
    restarted.close();
    sender.close();
}

/// A node with many rows, and its snapshot.
async fn node_with_snapshot(dir: &Path) -> (Fixture, Snapshot<SnapshotFile>) {
    let mut node = Fixture::open(dir);
    for index in 0..20 {
        let start = usize::try_from(index).unwrap() * 300;
        node.apply(vec![put_entry(index, &names(start, start + 300))]).await.unwrap();
    }
    let snapshot = node.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    (node, snapshot)
}

/// Sends a snapshot as a peer does, and installs it.
async fn install(snapshot: &Snapshot<SnapshotFile>, node: &mut Fixture) {
    let mut frames = snapshot.snapshot.frames().unwrap();
    let header = frames.next().unwrap().unwrap();
    let receiver = node.snapshots.receive(header.body, 0, |_| {});
    for frame in frames {
        assert!(receiver.push(frame.unwrap()).await);
    }
    let received = receiver.finish().await.unwrap();
    node.machine.install_snapshot(&snapshot.meta, received).await.unwrap();
}

fn generations(dir: &Path) -> usize {
    fs::read_dir(dir.join("state")).unwrap().count()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            match fs::copy(entry.path(), target) {
                // The node has removed it meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                copied => drop(copied.unwrap()),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_killed_while_installing_a_snapshot_restarts_from_that_snapshot() {
    let (from, to, after_crash) =
        (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (sender, snapshot) = node_with_snapshot(from.path()).await;
    let digest = sender.view.state().digest();
    sender.close();
    let mut receiver = Fixture::open(to.path());
    receiver.apply(vec![put_entry(0, &["other".into()])]).await.unwrap();
    receiver.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    receiver.apply(vec![put_entry(1, &["another".into()])]).await.unwrap();
    receiver.close();
    // Keep a store that is based on the previous snapshot.
    copy(&to.path().join("state"), &after_crash.path().join("state"));
    let mut receiver = Fixture::open(to.path());
    install(&snapshot, &mut receiver).await;
    assert_eq!(receiver.view.state().digest(), digest, "the snapshot takes effect immediately");
    copy(&to.path().join("snapshots"), &after_crash.path().join("snapshots"));
    receiver.close();

    let mut restarted = Fixture::open(after_crash.path());
    assert_eq!(restarted.machine.applied_state().await.unwrap().0, None);
    // As Raft does with a snapshot that is ahead of the state.
    let current = restarted.machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(current.meta.last_log_id, Some(log_id(1, 19)));
    restarted.machine.install_snapshot(&current.meta, current.snapshot).await.unwrap();
    assert_eq!(restarted.view.state().digest(), digest);
    restarted.close();
    let reopened = Fixture::open(after_crash.path());
    assert_eq!(reopened.view.state().digest(), digest);
    assert_eq!(generations(after_crash.path()), 1);
    reopened.close();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfinished_generation_does_not_hide_the_one_before_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path());
    fixture.apply(vec![put_entry(0, &names(0, 10))]).await.unwrap();
    fixture.close();
    drop(NextGeneration::begin(&dir.path().join("state"), &StatePosition::default()).unwrap());
    let mut restarted = Fixture::open(dir.path());
    assert_eq!(restarted.machine.applied_state().await.unwrap().0, Some(log_id(1, 0)));
    assert!(has_all(&restarted.view.state(), &names(0, 10)));
    restarted.close();
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_during_a_snapshot_are_stored_in_the_next_generation() {
    let (dir, after_crash) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut node, _) = node_with_snapshot(dir.path()).await;
    node.apply(vec![put_entry(20, &names(5_000, 7_000))]).await.unwrap();
    let before = node.view.state().digest();
    let mut builder = node.machine.get_snapshot_builder().await;
    // New rows, and rows that are also in the snapshot.
    node.apply(vec![put_entry(21, &names(6_500, 7_500))]).await.unwrap();
    // Generation 1 belongs to the empty node, and generation 2 to the previous snapshot.
    eventually(|| dir.path().join("state/0000000003").exists());
    // Copy what a process that is killed here would leave behind. The log has the rest.
    copy(&dir.path().join("state"), &after_crash.path().join("state"));
    copy(&dir.path().join("snapshots"), &after_crash.path().join("snapshots"));
    builder.build_snapshot().await.unwrap();
    node.apply(vec![put_entry(22, &names(7_400, 7_600))]).await.unwrap();
    let digest = node.view.state().digest();
    drop(builder);
    node.close();
    assert_eq!(generations(dir.path()), 1);

    let mut killed = Fixture::open(after_crash.path());
    assert_eq!(killed.machine.applied_state().await.unwrap().0, Some(log_id(1, 20)));
    assert_eq!(killed.view.state().digest(), before);
    killed.close();
    let mut restarted = Fixture::open(dir.path());
    assert_eq!(restarted.machine.applied_state().await.unwrap().0, Some(log_id(1, 22)));
    assert_eq!(restarted.view.state().digest(), digest);
    // The audit log continues in the group where it ended.
    restarted.apply(vec![put_entry(23, &names(0, 3))]).await.unwrap();
    let digest = restarted.view.state().digest();
    restarted.close();
    let reopened = Fixture::open(dir.path());
    assert_eq!(reopened.view.state().digest(), digest);
    reopened.close();
}

fn eventually(condition: impl Fn() -> bool) {
    let started = std::time::Instant::now();
    while !condition() {
        assert!(
            started.elapsed() < std::time::Duration::from_secs(60),
            "timed out waiting for the condition"
        );
        std::thread::yield_now();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_snapshot_that_finishes_late_does_not_replace_a_newer_one() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (sender, snapshot) = node_with_snapshot(from.path()).await;
    let digest = sender.view.state().digest();
    sender.close();
    let mut receiver = Fixture::open(to.path());
    receiver.apply(vec![put_entry(0, &["other".into()])]).await.unwrap();
    let mut late = receiver.machine.get_snapshot_builder().await;
    install(&snapshot, &mut receiver).await;
    late.build_snapshot().await.unwrap();
    assert_eq!(receiver.snapshots.newest().unwrap().meta().last_log_id, Some(log_id(1, 19)));
    drop(late);
    receiver.close();
    let restarted = Fixture::open(to.path());
    assert_eq!(restarted.view.state().digest(), digest);
    restarted.close();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_based_on_a_damaged_snapshot_is_discarded() {
    let dir = tempfile::tempdir().unwrap();
    let (mut node, snapshot) = node_with_snapshot(dir.path()).await;
    node.apply(vec![put_entry(20, &names(0, 10))]).await.unwrap();
    node.close();
    let path = fs::read_dir(dir.path().join("snapshots")).unwrap().next().unwrap().unwrap().path();
    let whole = fs::read(&path).unwrap();
    for offset in (64..whole.len()).step_by(whole.len() / 20) {
        let copied = tempfile::tempdir().unwrap();
        copy(dir.path(), copied.path());
        let mut flipped = whole.clone();
        flipped[offset] ^= 0x10;
        fs::write(copied.path().join("snapshots").join(path.file_name().unwrap()), flipped).unwrap();
        let mut restarted = Fixture::open(copied.path());
        assert_eq!(restarted.machine.applied_state().await.unwrap().0, None, "flipped at {offset}");
        let current = restarted.snapshots.newest();
        assert!(current.is_none_or(|current| current.meta() == snapshot.meta && current.load().is_err()));
        restarted.close();
    }
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn a_damaged_snapshot_is_never_loaded() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path());
    fixture.apply(vec![put_entry(0, &names(0, 5))]).await.unwrap();
    fixture.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    fixture.close();
    let path = fs::read_dir(dir.path().join("snapshots")).unwrap().next().unwrap().unwrap().path();
    let whole = fs::read(&path).unwrap();
    let load = |bytes: &[u8]| {
        let other = tempfile::tempdir().unwrap();
        fs::write(other.path().join(path.file_name().unwrap()), bytes).unwrap();
        let dir = SnapshotDir::open(other.path().to_path_buf()).unwrap();
        dir.newest().is_some_and(|snapshot| snapshot.load().is_ok())
    };
    assert!(load(&whole));
    for offset in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[offset] ^= 0x10;
        assert!(!load(&flipped), "flipped at {offset}");
    }
    for length in (0..whole.len()).step_by(7) {
        assert!(!load(&whole[..length]), "cut at {length}");
    }
}

/// A version that does not support the feature level sets intact snapshots aside.
#[tokio::test(flavor = "multi_thread")]
async fn an_intact_snapshot_that_was_set_aside_is_used_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path());
    fixture.apply(vec![put_entry(0, &names(0, 5))]).await.unwrap();
    fixture.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    fixture.close();
    let snapshots = dir.path().join("snapshots");
    let path = fs::read_dir(&snapshots).unwrap().next().unwrap().unwrap().path();
    let (damaged_path, mut bytes) = (path.with_extension("damaged"), fs::read(&path).unwrap());
    fs::rename(&path, &damaged_path).unwrap();
    let recovered = SnapshotDir::open(snapshots.clone()).unwrap().newest().unwrap();
    assert_eq!(recovered.load().unwrap().count_records(), recovered.header().records);
    assert!(path.exists() && !damaged_path.exists());
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    fs::remove_file(&path).unwrap();
    fs::write(&damaged_path, bytes).unwrap();
    assert!(SnapshotDir::open(snapshots).unwrap().newest().is_none(), "this one is damaged");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fails_is_fatal() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path());
    fixture.apply(vec![put_entry(0, &names(0, 1))]).await.unwrap();
    fs::remove_dir_all(dir.path().join("state")).unwrap();
    drop(fixture.machine.get_snapshot_builder().await);
    assert!(fixture.fatal.wait().await.contains("cannot be written"));
}

#[test]
fn a_state_and_its_index_are_read_together() {
    const STATES: u64 = 16;
    const READS: u64 = 100_000;
    let mut state = State::default();
    let states: Vec<State> = (0..STATES)
        .map(|number| {
            let command = PutIdentity {
                name: format!("i-{number}").parse().unwrap(),
                owner: "team".into(),
                purpose: "a test".into(),
                workload: "worker".into(),
                environment: "test".into(),
                review_by: Time(4_000_000_000_000),
                authentication: None,
                autonomy: model::resource::identity::Autonomy::default(),
                hours: None,
                keys_from: None,
                declared_tasks: None,
                api_access: None,
            };
            state
                .apply(&StampedCommand { at: Time(number), actor: "test".into(), command: command.into() })
                .unwrap();
            state.drain_changes();
            state.clone()
        })
        .collect();
    let digests: Vec<_> = states.iter().map(State::digest).collect();
    let view = StateView::new(states[0].clone(), Some(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for (number, state) in (0..STATES).zip(&states).cycle().take(20_000) {
                view.publish(state.clone(), Some(number));
            }
        });
        for _ in 0..READS {
            let (state, applied) = view.state_with_index();
            assert_eq!(state.digest(), digests[usize::try_from(applied.unwrap()).unwrap()]);
        }
    });
}
