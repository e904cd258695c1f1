use std::{fs, path::PathBuf};

use model::{
    command::{Command, RaiseLevel, RecordBackupStarted, StampedCommand},
    level::Level,
    time::Span,
};
use tempfile::TempDir;
use tokio::task::spawn_blocking;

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
            let listing = BackupListing::read(archive, cluster, None, roots)?;
            let mut replay = listing.begin(Time::MAX)?;
            listing.advance(&mut replay, None, |_| {}).map(|damage| (replay, damage))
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
        let found = timeline.archive.last_unrecorded_upload(timeline.state(2), root).await.unwrap();
        assert_eq!(found.map(|(upload, is_authentic)| (upload.applied, is_authentic)), Some((5, expected)));
    }
}

#[tokio::test]
async fn a_damaged_upload_that_the_cluster_lacks_fails_the_rollback_check() {
    let timeline = Timeline::new(5, "test");
    timeline.store(&[(2, 2), (2, 5)]).await;
    fs::write(timeline.path(2, 5), "").unwrap();
    let found = timeline.archive.last_unrecorded_upload(timeline.state(2), &timeline.root).await;
    assert!(matches!(found, Err(HistoryError::Damaged { .. })));
}

#[tokio::test]
async fn pruning_keeps_what_every_moment_after_the_cutoff_needs() {
    let timeline = Timeline::new(12, "test");
    let files = [(2, 2), (2, 4), (4, 7), (5, 5), (7, 12), (10, 10)];
    timeline.store(&files).await;
    let prune = async |cutoff| {
        timeline.archive.prune_backups(timeline.state(12), hour(cutoff)).await.unwrap();
        Vec::from_iter(files.into_iter().filter(|(after, last)| timeline.path(*after, *last).exists()))
    };
    assert_eq!(prune(4).await, files);
    assert_eq!(prune(9).await, files[2..]);
    assert_eq!(prune(99).await, files[4..]);
    assert_eq!(timeline.restore().await.unwrap(), (12, None));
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
