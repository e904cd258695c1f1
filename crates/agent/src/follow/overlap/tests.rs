use std::{fs, num::NonZeroU32, os::unix::fs::symlink, path::Path};

use super::*;
use crate::{
    FileFormat,
    config::{CredentialConfig, NotifyMethod, OutputFile},
    follow::{FollowerOptions, acknowledge::VersionAnnouncement},
    installer::FileInstaller,
    secret_file::FileAccess,
    state::StateDir,
    value::tests::{ring, version},
};

const CREDENTIAL: &str = "orders-db";

/// An agent that has restarted its application with version 2, and has yet to acknowledge it.
async fn after_restart(dir: &Path, check: Vec<String>) -> FeedFollower<FileInstaller> {
    let config = CredentialConfig {
        name: CREDENTIAL.into(),
        files: vec![OutputFile {
            path: dir.join("db.env"),
            format: FileFormat::Env,
            template: String::new(),
            access: FileAccess { mode: 0o600, ..FileAccess::default() },
        }],
        notify: NotifyMethod::Hook(vec!["true".into()]),
        check,
        check_timeout: Duration::from_secs(60),
        grace: Some(Duration::ZERO),
    };
    let (state_dir, state) = StateDir::open(&dir.join("state")).unwrap();
    let mut installer = FileInstaller::new(vec![config], state_dir, state, || {});
    installer.install(&version(2, "new-password")).await.unwrap();
    let options = FollowerOptions {
        consumer: None,
        instance: "web-1".into(),
        program: NonZeroU32::MIN,
        acknowledges: true,
        startup_timeout: None,
    };
    let mut follower = FeedFollower::new(installer, options, 0, 0);
    follower.announcements.insert(CREDENTIAL.into(), VersionAnnouncement::new(2, (1, 1)));
    follower
}

/// Confirms a version whose check fails only on its second run. Returns how often the check has run.
async fn confirm_with_one_failure(was_installed: bool, is_relied_on: bool) -> usize {
    let dir = tempfile::tempdir().unwrap();
    let script = format!("cd {} && echo >>checks && [ $(wc -l <checks) -ne 2 ]", dir.path().display());
    let mut follower = after_restart(dir.path(), vec!["sh".into(), "-c".into(), script]).await;
    follower.reports.last_response.is_relied_on = is_relied_on;
    let outcome = follower.confirm_in_use(CREDENTIAL, &mut PendingWork::new(), was_installed).await;
    assert!(matches!(outcome, InstallOutcome::InUse));
    fs::read(dir.path().join("checks")).unwrap().len()
}

#[tokio::test]
async fn the_check_must_keep_passing_after_a_restart_only_if_other_instances_rely_on_it() {
    assert_eq!(confirm_with_one_failure(true, false).await, 1);
    assert!(confirm_with_one_failure(true, true).await > 2);
}

#[tokio::test]
async fn a_restarted_agent_repeats_a_failed_check_before_it_reports_a_failure() {
    assert!(confirm_with_one_failure(false, false).await > 2);
}

#[tokio::test]
async fn a_file_that_is_overwritten_or_unreadable_during_the_overlap_fails_the_check() {
    for check in [Vec::new(), vec!["true".to_owned()]] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db.env");
        let mut follower = after_restart(dir.path(), check).await;
        follower.record_acknowledgement(CREDENTIAL);
        let run = || run_all(follower.overlap_checks().into_iter().map(|(check, _)| check).collect());
        assert_eq!(run().await, Ok(()));
        fs::write(&path, "ORDERS_DB_PASSWORD=old-password\n").unwrap();
        assert!(run().await.unwrap_err().contains("has overwritten"));
        fs::remove_file(&path).unwrap();
        assert_eq!(run().await, Ok(()), "an application may remove the file that it has read");
        // Unlike a file without permissions, a directory is unreadable even for root.
        fs::create_dir(&path).unwrap();
        assert!(run().await.unwrap_err().contains("failed to read"));
    }
}

#[tokio::test]
async fn an_overwritten_key_ring_fails_the_check_in_each_phase() {
    let dir = tempfile::tempdir().unwrap();
    let mut follower = after_restart(dir.path(), Vec::new()).await;
    // The ring after each event, and the events on which a failure is then reported.
    let phases = [
        (ring(1, &[1]), vec![]),
        (ring(1, &[1, 2]), vec![2]),
        (ring(2, &[2, 1]), vec![2, 3]),
        (ring(2, &[2]), vec![4]),
        (ring(2, &[2, 3]), vec![5]),
    ];
    for (revision, (value, expected)) in (1_u64..).zip(phases) {
        follower.sink.install(&value).await.unwrap();
        follower.credentials.get_mut(CREDENTIAL).unwrap().revisions = [revision].into();
        follower.record_acknowledgement(CREDENTIAL);
        let reported: Vec<u64> = follower.overlap_checks().into_iter().map(|(_, (first, _))| first).collect();
        assert_eq!(reported, expected);
        let run = || run_all(follower.overlap_checks().into_iter().map(|(check, _)| check).collect());
        assert_eq!(run().await, Ok(()));
        fs::write(dir.path().join("db.env"), "ORDERS_DB_KEY=key-0\n").unwrap();
        assert_eq!(run().await.is_ok(), expected.is_empty());
    }
}

/// Installs version 3, and returns what keeps it from being acknowledged while the `live` versions work.
async fn rotation_problem(follower: &mut FeedFollower<FileInstaller>, live: &[u32]) -> Option<String> {
    follower.sink.install(&version(3, "next-password")).await.unwrap();
    follower.announcements.insert(CREDENTIAL.into(), VersionAnnouncement::new(3, (2, 2)));
    let mut pending =
        PendingWork { live_versions: Some(live.iter().copied().collect()), ..PendingWork::new() };
    let outcome = follower.confirm_in_use(CREDENTIAL, &mut pending, true).await;
    if let InstallOutcome::Failed(problem) = outcome { Some(problem) } else { None }
}

#[tokio::test]
async fn a_live_value_behind_a_replaced_link_keeps_its_successor_from_being_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let (link, real) = (dir.path().join("db.env"), dir.path().join("real.env"));
    fs::write(&real, "PASSWORD=new-password\n").unwrap();
    symlink(&real, &link).unwrap();
    let mut follower = after_restart(dir.path(), Vec::new()).await;
    let first = follower.confirm_in_use(CREDENTIAL, &mut PendingWork::new(), true).await;
    assert!(matches!(first, InstallOutcome::InUse) && !link.is_symlink());

    let edited = "DEBUG=1\nPASSWORD=new-password\n";
    fs::write(&real, edited).unwrap();
    for _ in 0..2 {
        let problem = rotation_problem(&mut follower, &[2, 3]).await.unwrap();
        assert!(problem.contains("may read version 2 from") && problem.contains("real.env"), "{problem}");
    }
    assert!(fs::read_to_string(&link).unwrap().contains("next-password"));
    assert_eq!(fs::read_to_string(&real).unwrap(), edited);
    assert_eq!(rotation_problem(&mut follower, &[3]).await, None, "version 2 has ended");
    fs::write(&real, "DEBUG=1\n").unwrap();
    assert_eq!(rotation_problem(&mut follower, &[2, 3]).await, None);
}

#[tokio::test]
async fn a_written_file_that_was_moved_behind_a_link_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let (link, real) = (dir.path().join("db.env"), dir.path().join("real.env"));
    let mut follower = after_restart(dir.path(), Vec::new()).await;
    fs::rename(&link, &real).unwrap();
    symlink(&real, &link).unwrap();
    assert!(rotation_problem(&mut follower, &[2, 3]).await.unwrap().contains("real.env"));
}

#[tokio::test]
async fn a_link_that_appears_while_the_agent_runs_is_noticed_in_any_format() {
    let dir = tempfile::tempdir().unwrap();
    let (link, real) = (dir.path().join("db.env"), dir.path().join("real.json"));
    let mut follower = after_restart(dir.path(), Vec::new()).await;
    fs::write(&real, r#"{"password": "new-password"}"#).unwrap();
    fs::remove_file(&link).unwrap();
    symlink(&real, &link).unwrap();
    assert!(rotation_problem(&mut follower, &[2, 3]).await.unwrap().contains("real.json"));
}

#[tokio::test]
async fn a_placeholder_link_is_replaced_and_delays_nothing() {
    for destination in ["example.env", "missing", "/dev/null"] {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("db.env");
        fs::write(dir.path().join("example.env"), "PASSWORD=change-me\n").unwrap();
        symlink(destination, &link).unwrap();
        let mut follower = after_restart(dir.path(), Vec::new()).await;
        assert!(!link.is_symlink(), "{destination}");
        assert_eq!(rotation_problem(&mut follower, &[2, 3]).await, None, "{destination}");
    }
}
