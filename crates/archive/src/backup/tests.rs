use std::{fs, path::PathBuf, slice};

use model::{
    command::{Command, RaiseLevel, RecordBackupStarted, RecordRestore, StampedCommand},
    level::Level,
    time::Span,
};
use tempfile::TempDir;
use tokio::{runtime::Handle, task::spawn_blocking};

use super::*;
use crate::HistoryConfig;

const START: Time = Time(1_700_000_000_000);

/// A cluster whose entry N is one command at hour N.
struct Timeline {
    dir: TempDir,
    archive: Arc<Archive>,
    root: Arc<RootKey>,
    states: Vec<State>,
    commands: Vec<(u64, Bytes)>,
}

impl Timeline {
    fn new(entries: u64, reason: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config =
            HistoryConfig { archive: Some(dir.path().display().to_string()), ..HistoryConfig::default() };
        let archive = Arc::new(Archive::from_config(&config).unwrap().unwrap());
        let (mut states, mut commands) = (vec![State::default()], Vec::new());
        for index in 1..=entries {
            let command: Command = match index {
                1 => RaiseLevel { to: Level::FIFTH }.into(),
                _ => RecordBackupStarted { reason: reason.into() }.into(),
            };
            let (mut state, stamped) = (
                states.last().unwrap().clone(),
                StampedCommand { at: hour(index), actor: "ann".into(), command },
            );
            state.apply(&stamped).unwrap();
            state.drain_audit(0);
            states.push(state);
            commands.push((index, stamped.encode().into()));
        }
        Self { dir, archive, root: Arc::new(RootKey::generate()), states, commands }
    }

    fn state(&self, index: u64) -> &State {
        &self.states[usize::try_from(index).unwrap()]
    }

    async fn store(&self, files: &[(u64, u64)]) {
        for &(after, last) in files {
            let (state, root) = (self.state(last), Arc::clone(&self.root));
            if after == last {
                self.archive
                    .store_full(Arc::new(state.clone()), last, &History::default(), root)
                    .await
                    .unwrap();
            } else {
                let commands = self.commands.iter().filter(|(index, _)| (after + 1..=last).contains(index));
                self.archive
                    .store_log(state, (after, last), commands.cloned().collect(), root)
                    .await
                    .unwrap();
            }
        }
    }

    fn roots(&self) -> Vec<Arc<RootKey>> {
        vec![Arc::clone(&self.root)]
    }

    async fn write_head(&self, index: u64) -> Result<(), HistoryError> {
        self.archive
            .write_head(self.state(index), &BackupInfo::of(self.state(index), index, 0), &self.roots())
            .await
    }

    /// The state after the entry `index`, restored at `at`.
    fn restored(&self, index: u64, at: Time) -> State {
        let (mut state, head) = (self.state(index).clone(), self.state(index).ledger_head());
        let restore = RecordRestore {
            backup_at: hour(index),
            backup: head,
            ledger: head,
            accepted_loss: None,
            is_from_archive: true,
            is_rehearsal: false,
        };
        state.apply(&StampedCommand { at, actor: "ann".into(), command: restore.into() }).unwrap();
        state
    }

    fn writers_file(&self, name: &str) -> PathBuf {
        self.dir.path().join(self.state(1).cluster_name()).join("writers").join(name)
    }

    fn path(&self, after: u64, last: u64) -> PathBuf {
        self.dir
            .path()
            .join(BackupFile { timeline: 0, after, last, at: hour(last) }.path(&self.state(1).cluster_name()))
    }

    fn damage(&self, after: u64, last: u64) {
        let mut bytes = fs::read(self.path(after, last)).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(self.path(after, last), bytes).unwrap();
    }

    /// The last entry that a restore reaches, and the damage that stops it.
    async fn restore(&self) -> Result<(u64, Option<String>), HistoryError> {
        let (archive, roots) = (Arc::clone(&self.archive), vec![Arc::clone(&self.root)]);
        let restore = move || {
            let (cluster, _) = find_clusters(&archive, &roots)?.remove(0);
            Handle::current().block_on(BackupListing::read(archive, cluster, roots))?.rebuild(None)
        };
        let (replay, damage) = spawn_blocking(restore).await.unwrap()?;
        assert_eq!(replay.state.digest(), self.state(replay.index).digest());
        assert_eq!(replay.audit.len() as u64, replay.index - replay.backup.applied);
        Ok((replay.index, damage.map(|damage| damage.to_string())))
    }
}

fn hour(hours: u64) -> Time {
    START.plus(Span::hours(hours))
}

#[tokio::test]
async fn a_replay_follows_overlapping_files_and_passes_a_damaged_backup() {
    let timeline = Timeline::new(20, "test");
    timeline.store(&[(2, 2), (2, 5), (2, 7), (5, 6), (7, 12), (9, 9), (12, 20), (12, 15), (15, 20)]).await;
    assert_eq!(timeline.restore().await.unwrap(), (20, None));
    timeline.damage(9, 9);
    timeline.damage(12, 20);
    assert_eq!(timeline.restore().await.unwrap(), (20, None));
}

#[tokio::test]
async fn a_replay_reports_a_file_that_is_damaged_or_missing() {
    let timeline = Timeline::new(9, "test");
    timeline.store(&[(2, 2), (2, 4), (4, 6), (6, 9)]).await;
    timeline.damage(6, 9);
    let (reached, damage) = timeline.restore().await.unwrap();
    assert!(reached == 6 && damage.unwrap().contains("is damaged"));
    fs::remove_file(timeline.path(4, 6)).unwrap();
    assert_eq!(
        timeline.restore().await.unwrap(),
        (4, Some("the archive lacks the log after entry 4".into()))
    );
    timeline.damage(2, 2);
    assert!(timeline.restore().await.unwrap_err().is_damage());
}

#[tokio::test]
async fn a_replay_notices_a_file_of_another_history_and_another_root_key() {
    let mut timeline = Timeline::new(6, "test");
    let other = Timeline { root: Arc::clone(&timeline.root), ..Timeline::new(6, "other") };
    timeline.store(&[(2, 2), (2, 4), (4, 6)]).await;
    other.store(&[(2, 4)]).await;
    fs::copy(other.path(2, 4), timeline.path(2, 4)).unwrap();
    assert!(matches!(timeline.restore().await, Err(HistoryError::Diverged { index: 4 })));
    timeline.root = Arc::new(RootKey::generate());
    assert!(matches!(timeline.restore().await, Err(HistoryError::OtherRootKey { .. })));
}

#[tokio::test]
async fn a_restore_does_not_choose_between_two_copies_of_a_cluster() {
    let timeline = Timeline::new(6, "test");
    timeline.store(&[(2, 2), (2, 6)]).await;
    for last_write in [hour(5), hour(7)] {
        let restored = BackupFile { timeline: hour(4).0, after: 1, last: 2, at: last_write };
        let path = timeline.path(2, 6).with_file_name(restored.name());
        fs::write(&path, "").unwrap();
        assert!(matches!(timeline.restore().await, Err(HistoryError::CompetingTimelines { .. })));
        fs::remove_file(path).unwrap();
    }
    assert_eq!(timeline.restore().await.unwrap(), (6, None));
}

#[tokio::test]
async fn only_the_root_key_authenticates_an_upload_that_the_cluster_lacks() {
    let timeline = Timeline::new(5, "test");
    timeline.store(&[(2, 2), (2, 5)]).await;
    for (root, expected) in [(&timeline.root, true), (&Arc::new(RootKey::generate()), false)] {
        let found =
            timeline.archive.read_position(timeline.state(2), slice::from_ref(root)).await.unwrap().newest;
        assert_eq!(found.map(|upload| (upload.info.applied, upload.is_authentic)), Some((5, expected)));
    }
}

#[tokio::test]
async fn a_damaged_upload_that_the_cluster_lacks_fails_the_rollback_check() {
    let timeline = Timeline::new(5, "test");
    timeline.store(&[(2, 2), (2, 5)]).await;
    fs::write(timeline.path(2, 5), "").unwrap();
    let found = timeline.archive.read_position(timeline.state(2), &timeline.roots()).await;
    assert!(matches!(found, Err(HistoryError::Damaged { .. })));
}

#[tokio::test]
async fn pruning_keeps_what_every_moment_after_the_cutoff_needs() {
    let timeline = Timeline::new(12, "test");
    let files = [(2, 2), (2, 4), (4, 7), (5, 5), (7, 12), (10, 10)];
    timeline.store(&files).await;
    let prune = async |cutoff| {
        timeline.archive.prune_backups(timeline.state(12), 0, hour(cutoff)).await.unwrap();
        Vec::from_iter(files.into_iter().filter(|(after, last)| timeline.path(*after, *last).exists()))
    };
    assert_eq!(prune(4).await, files);
    assert_eq!(prune(9).await, files[2..]);
    assert_eq!(prune(99).await, files[4..]);
    assert_eq!(timeline.restore().await.unwrap(), (12, None));
}

#[tokio::test]
async fn a_restore_notices_that_the_newest_files_are_gone() {
    let timeline = Timeline::new(6, "test");
    timeline.store(&[(2, 2), (2, 4), (4, 6)]).await;
    timeline.write_head(6).await.unwrap();
    fs::remove_file(timeline.path(4, 6)).unwrap();
    assert_eq!(
        timeline.restore().await.unwrap(),
        (4, Some("the archive lacks the log after entry 4".into()))
    );
}

#[tokio::test]
async fn a_verification_fails_wherever_a_restore_would() {
    for fault in 0..4 {
        let timeline = Timeline::new(8, "test");
        timeline.store(&[(2, 2), (2, 4), (4, 6), (6, 8)]).await;
        let rival = BackupFile { timeline: hour(3).0, after: 1, last: 2, at: hour(5) };
        match fault {
            1 => timeline.damage(6, 8),
            2 => fs::remove_file(timeline.path(4, 6)).unwrap(),
            3 => fs::write(timeline.path(2, 4).with_file_name(rival.name()), "").unwrap(),
            _ => {}
        }
        let (archive, state) = (Arc::clone(&timeline.archive), timeline.state(4));
        let (listing, point) = (
            BackupListing::read(archive, state.cluster_name(), timeline.roots()).await,
            state.backup_point(4),
        );
        let verified = spawn_blocking(move || listing?.verify(&point).map(drop)).await.unwrap();
        let is_restorable = matches!(timeline.restore().await, Ok((8, None)));
        assert_eq!((verified.is_ok(), is_restorable), (fault == 0, fault == 0), "fault {fault}");
    }
}

#[tokio::test]
async fn of_two_copies_that_take_the_archive_over_at_once_at_most_one_writes() {
    for _ in 0..20 {
        let timeline = Timeline::new(4, "test");
        timeline.store(&[(2, 2), (2, 4)]).await;
        let (archive, roots) = (&timeline.archive, timeline.roots());
        let copies = [timeline.restored(4, hour(5)), timeline.restored(4, hour(6))];
        drop(tokio::join!(
            archive.take_over(&copies[0], &roots, hour(8)),
            archive.take_over(&copies[1], &roots, hour(8))
        ));
        let positions = tokio::join!(
            archive.read_position(&copies[0], &roots),
            archive.read_position(&copies[1], &roots)
        );
        assert!(positions.0.is_err() || positions.1.is_err());
        assert!(matches!(timeline.write_head(4).await, Err(HistoryError::Superseded { .. })));
    }
}

#[tokio::test]
async fn an_archive_of_an_earlier_release_is_taken_over_only_by_a_copy_that_has_everything() {
    let timeline = Timeline::new(6, "test");
    timeline.store(&[(2, 2), (2, 4), (4, 6)]).await;
    let (archive, roots) = (&timeline.archive, timeline.roots());
    let refusal = archive.check_others_have_stopped(&timeline.restored(4, hour(7)), &roots).await;
    assert!(matches!(refusal, Err(HistoryError::LaterChanges { .. })), "{refusal:?}");
    let complete = timeline.restored(6, hour(7));
    archive.check_others_have_stopped(&complete, &roots).await.unwrap();
    assert!(matches!(archive.read_position(&complete, &roots).await, Err(HistoryError::OtherWriter)));
    archive.take_over(&complete, &roots, hour(8)).await.unwrap();
    archive.read_position(&complete, &roots).await.unwrap();
    // Of the other restores that are not confirmed, only those from before the takeover are outdated.
    for (at, is_superseded) in [(hour(6).plus(Span(1)), true), (hour(9), false)] {
        let position = archive.read_position(&timeline.restored(6, at), &roots).await;
        assert_eq!(matches!(position, Err(HistoryError::Superseded { .. })), is_superseded);
    }
    // The successor has no backup yet.
    assert_eq!(timeline.restore().await.unwrap(), (6, None));
}

#[tokio::test]
async fn the_head_of_a_successor_shows_a_takeover_whose_own_file_has_expired() {
    for expired in [&["superseded"][..], &["superseded", "head"]] {
        let timeline = Timeline::new(4, "test");
        timeline.store(&[(2, 2), (2, 4)]).await;
        timeline.write_head(4).await.unwrap();
        let (archive, roots, restored) = (&timeline.archive, timeline.roots(), timeline.restored(4, hour(5)));
        archive.take_over(&restored, &roots, hour(6)).await.unwrap();
        for extension in expired {
            fs::remove_file(timeline.writers_file(&format!("0000000000000.{extension}"))).unwrap();
        }
        let position = archive.read_position(timeline.state(4), &roots).await;
        assert!(matches!(position, Err(HistoryError::Superseded { .. })), "{expired:?}: {position:?}");
        archive.read_position(&restored, &roots).await.unwrap();
    }
}

#[tokio::test]
async fn the_writer_resets_the_age_of_the_files_that_record_its_takeover() {
    let timeline = Timeline::new(4, "test");
    timeline.store(&[(2, 2), (2, 4)]).await;
    let (archive, roots, restored) = (&timeline.archive, timeline.roots(), timeline.restored(4, hour(5)));
    archive.take_over(&restored, &roots, hour(6)).await.unwrap();
    let path = timeline.writers_file("0000000000000.superseded");
    for can_delete in [true, false] {
        if !can_delete {
            fs::create_dir(timeline.path(2, 2)).unwrap();
        }
        fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        let pruned = archive.prune_backups(&restored, restored.timeline_id(), hour(9)).await;
        assert_eq!(pruned.is_ok(), can_delete, "{pruned:?}");
        assert!(fs::metadata(&path).unwrap().modified().unwrap() > std::time::UNIX_EPOCH);
    }
    assert!(matches!(timeline.write_head(4).await, Err(HistoryError::Superseded { .. })));
}

#[tokio::test]
async fn another_file_of_the_cluster_cannot_stand_in_for_a_takeover() {
    let timeline = Timeline::new(4, "test");
    timeline.write_head(4).await.unwrap();
    fs::copy(timeline.writers_file("0000000000000.head"), timeline.writers_file("0000000000000.superseded"))
        .unwrap();
    assert!(matches!(timeline.write_head(4).await, Err(HistoryError::Storage { .. })));
}

#[test]
fn only_canonical_names_are_parsed() {
    let file = BackupFile { timeline: 3, after: 4, last: 9, at: START };
    assert_eq!(BackupFile::parse(&file.name()), Some(file));
    let reversed = BackupFile { after: 10, ..file }.name();
    for name in ["", ".", "1-2-3-4.log", &file.name().replace(".log", ".tmp"), &reversed] {
        assert_eq!(BackupFile::parse(name), None, "{name}");
    }
}

#[tokio::test]
async fn a_missing_directory_is_not_taken_for_an_empty_archive() {
    let timeline = Timeline::new(1, "");
    fs::remove_dir_all(timeline.dir.path()).unwrap();
    let (archive, cluster) = (Arc::clone(&timeline.archive), timeline.state(1).cluster_name());
    let error = BackupListing::read(archive, cluster, timeline.roots()).await.err();
    assert!(matches!(error, Some(HistoryError::Storage { .. })), "{error:?}");
}
