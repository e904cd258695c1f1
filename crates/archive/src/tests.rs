use std::{fs, path::PathBuf};

use history::{History, files::list_names};
use model::{
    State,
    audit::AuditRecord,
    command::{Command, RaiseLevel, RecordArchiveProgress, RecordBackupStarted, StampedCommand},
    history::ArchiveStep,
    ledger::{LedgerEntry, LedgerFact, LedgerHead, LedgerStatement},
    level::Level,
    time::{Span, Time},
};
use tempfile::TempDir;

use super::*;

const START: Time = Time(1_700_000_000_000);

/// A node with one audit record for each hour, and so with one segment for each day.
struct Node {
    dir: TempDir,
    state: State,
    history: History,
    retention: RetentionPolicy,
}

impl Node {
    fn new(days: u64, configure: impl FnOnce(&mut HistoryConfig, String)) -> Self {
        let (dir, state) = (tempfile::tempdir().unwrap(), State::default());
        fs::create_dir(dir.path().join("archive")).unwrap();
        let mut config = HistoryConfig { keep_days: 3.0, ..HistoryConfig::default() };
        configure(&mut config, dir.path().join("archive").display().to_string());
        config.check().unwrap();
        let history =
            History::open(dir.path(), &dir.path().join("damaged"), config.segment_bytes(), &state).unwrap();
        let archive = Archive::from_config(&config).unwrap().map(Arc::new);
        let mut node = Self { dir, state, history, retention: RetentionPolicy { config, archive } };
        node.apply(START, RaiseLevel { to: Level::FOURTH }.into());
        for hour in 1..days * 24 {
            node.apply(START.plus(Span::hours(hour)), RecordBackupStarted { reason: "test".into() }.into());
        }
        node
    }

    fn with_archive(days: u64) -> Self {
        Self::new(days, |config, dir| config.archive = Some(dir))
    }

    fn apply(&mut self, at: Time, command: Command) {
        let audited = self.state.audit_head().sequence;
        self.state.apply(&StampedCommand { at, actor: "alice".into(), command }).unwrap();
        self.history.audit.append(self.state.drain_audit(audited));
        self.history.write_pending().unwrap();
    }

    /// Does the leader's work until it is done or fails, and then deletes what has expired.
    async fn settle(&mut self) -> Result<(), HistoryError> {
        let (log, now) = (Arc::clone(&self.history.audit), self.state.now());
        while let Some(step) = self.retention.advance(&log, &self.state, now).await {
            let is_failure = matches!(step, ArchiveStep::Failed(_));
            self.apply(now, RecordArchiveProgress { chain: ChainKind::Audit, step }.into());
            if is_failure {
                break;
            }
        }
        self.retention.delete_expired(&log, &self.state, now).await
    }

    fn cursor(&self) -> HistoryCursor<AuditRecord> {
        HistoryCursor::new(Arc::clone(&self.history.audit), self.retention.archive.clone())
    }

    async fn verify(&self, from: Time) -> AuditVerdict {
        let mut check = AuditCheck::new(self.cursor(), from, self.state.audit_head());
        loop {
            if let Some(verdict) = check.step(&self.state).await.unwrap() {
                return verdict;
            }
        }
    }

    fn first_held(&self) -> u64 {
        self.history.audit.next_held(0).unwrap()
    }

    fn problem(&self) -> Option<String> {
        self.state.archive_progress(ChainKind::Audit).problem.map(|(_, reason)| reason)
    }

    fn archived_files(&self) -> Vec<PathBuf> {
        let dir = self.dir.path().join("archive").join(self.state.cluster_name()).join("audit");
        let mut paths: Vec<_> = list_names(&dir).unwrap().iter().map(|name| dir.join(name)).collect();
        paths.sort();
        paths
    }
}

#[tokio::test]
async fn old_segments_leave_the_node_and_are_read_from_the_archive() {
    let mut node = Node::with_archive(10);
    node.settle().await.unwrap();
    assert_eq!((node.archived_files().len(), node.first_held()), (9, 6 * 24 + 1));
    let (mut cursor, head, mut sequences) = (node.cursor(), node.state.audit_head(), Vec::new());
    cursor.filter.from = START.plus(Span::hours(30));
    while let Some(records) = cursor.next(&node.state, head.sequence).await.unwrap() {
        sequences.extend(records.iter().map(|record| record.sequence));
    }
    assert_eq!(sequences, (31..=head.sequence).collect::<Vec<_>>());
    assert_eq!(node.verify(Time(0)).await, AuditVerdict { first: 1, head, problem: None });
    assert_eq!(node.verify(cursor.filter.from).await, AuditVerdict { first: 30, head, problem: None });
    assert_eq!(node.verify(Time::MAX).await.problem, None);
}

#[tokio::test]
async fn the_size_limit_applies_before_the_age_limit() {
    let mut node = Node::new(10, |config, dir| {
        (config.archive, config.keep_days, config.keep_mib) = (Some(dir), 90.0, 0.01);
    });
    node.settle().await.unwrap();
    let bytes: u64 = node.history.audit.sealed_segments().iter().map(|segment| segment.bytes).sum();
    assert!((5_000..=10_486).contains(&bytes), "{bytes}");
    assert_eq!(node.verify(Time(0)).await.problem, None);
}

#[tokio::test]
async fn verification_finds_a_changed_or_removed_file_in_the_archive() {
    let mut node = Node::with_archive(10);
    node.settle().await.unwrap();
    let files = node.archived_files();
    let mut bytes = fs::read(&files[2]).unwrap();
    bytes[30] ^= 1;
    fs::write(&files[2], bytes).unwrap();
    let problem = async |from| node.verify(from).await.problem.unwrap_or_default();
    assert!(problem(Time(0)).await.contains("in the archive is damaged: entry 49 was changed"));
    fs::remove_file(&files[2]).unwrap();
    assert!(problem(Time(0)).await.starts_with("record 49 is missing"));
    assert!(problem(START.plus(Span::hours(60))).await.starts_with("record 72 is missing"));
    fs::remove_file(&files[0]).unwrap();
    assert!(problem(Time(0)).await.starts_with("record 1 is missing"));
    assert!(problem(Time(0)).await.ends_with("check that the archive is mounted and complete"));
    assert_eq!(problem(START.plus(Span::days(4))).await, "");
}

#[tokio::test]
async fn a_damaged_file_is_repaired_before_the_node_deletes_its_copy_and_reported_after_that() {
    let mut node = Node::new(10, |config, dir| (config.archive, config.keep_days) = (Some(dir), 90.0));
    node.settle().await.unwrap();
    let files = node.archived_files();
    fs::write(&files[1], "cut short").unwrap();
    node.retention.config.keep_days = 3.0;
    node.settle().await.unwrap();
    assert_eq!((node.first_held(), node.verify(Time(0)).await.problem), (6 * 24 + 1, None));

    node.apply(node.state.now(), RaiseLevel { to: Level::FIFTH }.into());
    fs::write(&files[1], "cut short").unwrap();
    fs::remove_file(&files[4]).unwrap();
    let mut losses = Vec::new();
    while let Some(step) = node.retention.scrub(&node.history.audit, &node.state, 0).await.unwrap() {
        let ArchiveStep::Lost { first, last, .. } = step else { panic!("{step:?}") };
        losses.push((first, last));
        node.apply(node.state.now(), RecordArchiveProgress { chain: ChainKind::Audit, step }.into());
    }
    assert_eq!(losses, [(97, 120), (25, 48)]);
}

#[tokio::test]
async fn nothing_is_deleted_while_the_archive_fails_or_is_not_shared() {
    let mut node = Node::with_archive(10);
    let (archive, moved) = (node.dir.path().join("archive"), node.dir.path().join("moved"));
    fs::remove_dir(&archive).unwrap();
    node.settle().await.unwrap();
    assert!(node.problem().unwrap().contains("cannot be used: No such file or directory"));
    assert_eq!(node.first_held(), 1);

    fs::create_dir(&archive).unwrap();
    node.retention.config.keep_days = 90.0;
    node.settle().await.unwrap();
    assert_eq!(node.problem(), None);

    fs::rename(&archive, moved).unwrap();
    node.retention.config.keep_days = 3.0;
    assert!(matches!(node.settle().await, Err(HistoryError::NotInArchive { sequence: 1, .. })));
    assert_eq!(node.first_held(), 1);
}

#[tokio::test]
async fn an_emptied_archive_is_used_again_only_on_request() {
    let mut node = Node::with_archive(3);
    node.settle().await.unwrap();
    let dir = node.dir.path().join("archive").join(node.state.cluster_name());
    fs::remove_dir_all(&dir).unwrap();
    for day in [4, 8] {
        node.apply(START.plus(Span::days(day)), RecordBackupStarted { reason: "test".into() }.into());
    }
    assert!(matches!(node.settle().await, Err(HistoryError::NotInArchive { sequence: 1, .. })));
    assert!(node.problem().unwrap().contains("no longer has the directory"));
    let fact = LedgerFact::TokenRevoked("ci".parse().unwrap());
    let (actor, action, reason) = ("alice".into(), "token.revoke".into(), "left".into());
    let first = LedgerEntry::new_after(
        LedgerHead::default(),
        &LedgerStatement { at: START, actor, action, reason, fact },
    );
    let stored = node.retention.archive.as_ref().unwrap().store(&node.state, &[first]).await;
    assert!(stored.is_err() && !dir.exists(), "the other chain must not create the directory either");

    fs::create_dir(&dir).unwrap();
    node.settle().await.unwrap();
    assert!(node.first_held() > 3 * 24 - 1 && node.problem().is_none());
    assert_eq!(node.verify(Time(0)).await.problem, None);
}

#[tokio::test]
async fn without_an_archive_segments_are_deleted_only_on_request() {
    let mut node = Node::new(10, |_, _| {});
    node.settle().await.unwrap();
    assert_eq!((node.first_held(), node.problem()), (1, None));
    node.retention.config.keep_mib = 0.02;
    node.settle().await.unwrap();
    assert!(node.problem().unwrap().contains("has outgrown `history.keep_mib`"));
    assert_eq!(node.first_held(), 1);

    node.retention.config.discard = true;
    node.settle().await.unwrap();
    assert_eq!((node.first_held(), node.problem()), (6 * 24 + 1, None));
    let verdict = node.verify(Time(0)).await;
    assert_eq!((verdict.first, verdict.problem), (6 * 24 + 1, None));
}

#[test]
fn settings_that_cannot_work_are_refused() {
    let refused = |archive: &str, change: fn(&mut HistoryConfig)| {
        let mut config = HistoryConfig { archive: Some(archive.into()), ..HistoryConfig::default() };
        change(&mut config);
        config.check().err().map(|error| error.setting)
    };
    for archive in ["s3://logs", "s3://logs/", "s3://logs/revolve/prod", "/mnt/archive"] {
        assert_eq!(refused(archive, |_| {}), None, "{archive}");
    }
    for archive in ["", " ", "s3://", "s3://key:secret@logs", "https://logs.example.com"] {
        assert_eq!(refused(archive, |_| {}), Some("history.archive"), "{archive}");
    }
    assert_eq!(refused("/a", |it| it.discard = true), Some("history.discard"));
    assert_eq!(refused("/a", |it| it.backup_days = Some(-1.0)), Some("history.backup_days"));
    assert_eq!(
        refused("/a", |it| (it.archive, it.backup_days) = (None, Some(14.0))),
        Some("history.backup_days")
    );
    assert_eq!(refused("/a", |it| it.keep_days = f64::NAN), Some("history.keep_days"));
    assert_eq!(refused("/a", |it| it.s3_region = Some("eu-west-1".into())), Some("history.s3_region"));
    assert_eq!(
        refused("s3://b", |it| it.s3_endpoint = Some("http://u:p@h".into())),
        Some("history.s3_endpoint")
    );
}
