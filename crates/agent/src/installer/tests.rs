use std::{env, fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use super::super::value::tests::ring;
use super::super::value::tests::value;
use super::super::value::tests::version;
use super::*;
use crate::secret_file::FileAccess;

fn credential(dir: &Path, files: &[(&str, FileFormat)], hook: &str) -> CredentialConfig {
    let file = |(name, format): &(&str, FileFormat)| OutputFile {
        path: dir.join(name),
        format: *format,
        template: String::new(),
        access: FileAccess { mode: 0o600, ..FileAccess::default() },
    };
    let script = format!("cd {} && {hook}", dir.display());
    CredentialConfig {
        name: "orders-db".into(),
        files: files.iter().map(file).collect(),
        notify: NotifyMethod::Hook(["sh", "-c", &script].map(str::to_owned).into()),
        check: Vec::new(),
        check_timeout: Duration::ZERO,
        grace: Some(Duration::from_secs(60)),
    }
}

/// Starts an installer from the state that a previous one saved.
fn start(dir: &Path, credential: CredentialConfig) -> FileInstaller {
    let (state_dir, state) = StateDir::open(&dir.join("state")).unwrap();
    FileInstaller::new(vec![credential], state_dir, state, || {})
}

#[tokio::test]
async fn notifies_once_per_value_across_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let notified = || fs::read_to_string(dir.join("notified")).unwrap_or_default().lines().count();
    let env = [("db.env", FileFormat::Env)];
    let failing = credential(dir, &env, "echo the pool is s3cret-word >&2; exit 1");
    let mut installer = start(dir, failing);
    assert_eq!(installer.saved_cursor().0, 0);
    let message = installer.install(&value("s3cret-word")).await.unwrap_err().to_string();
    assert!(message.ends_with("exit status: 1: the pool is …"), "{message}");
    assert!(!installer.installed("orders-db").unwrap().is_in_use);
    installer.record_cursor(7, 1);
    drop(installer);

    let working = || credential(dir, &env, "echo $REVOLVE_VERSION >>notified");
    let mut installer = start(dir, working());
    assert!(!installer.installed("orders-db").unwrap().is_in_use, "the application was never notified");
    for _ in 0..2 {
        installer.install(&value("s3cret-word")).await.unwrap();
        assert_eq!(notified(), 1);
    }
    drop(installer);
    let mut installer = start(dir, working());
    assert!(installer.installed("orders-db").unwrap().is_in_use);
    assert_eq!(installer.saved_cursor().0, 7);

    installer.withdraw("orders-db").await.unwrap();
    installer.withdraw("orders-db").await.unwrap();
    assert_eq!((notified(), installer.installed("orders-db")), (2, None));
    assert!(!dir.join("db.env").exists());
}

#[tokio::test]
async fn grace_period_applies_except_with_a_check() {
    let dir = tempfile::tempdir().unwrap();
    let env = [("db.env", FileFormat::Env)];
    let mut installer = start(dir.path(), credential(dir.path(), &env, "true"));
    installer.install(&value("first")).await.unwrap();
    assert!(installer.remaining_grace("orders-db") > Duration::from_secs(30));
    installer.install(&version(4, "second")).await.unwrap();
    assert!(installer.remaining_grace("orders-db") > Duration::from_secs(30));
    drop(installer);

    let checked = || CredentialConfig {
        check: vec!["true".into()],
        check_timeout: Duration::from_secs(60),
        ..credential(dir.path(), &env, "true")
    };
    let mut installer = start(dir.path(), checked());
    assert!(
        installer.remaining_grace("orders-db") > Duration::from_secs(30),
        "a restart does not shorten the grace period"
    );
    installer.install(&version(5, "third")).await.unwrap();
    assert_eq!(installer.remaining_grace("orders-db"), Duration::ZERO);
}

#[tokio::test]
async fn render_error_changes_no_file_and_obsolete_files_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let both = [("db.env", FileFormat::Env), ("pgpass", FileFormat::Pgpass)];
    let mut installer = start(dir, credential(dir, &both, "true"));
    assert!(
        installer
            .install(&value("two\nlines"))
            .await
            .unwrap_err()
            .to_string()
            .contains("`pgpass` cannot hold `password`")
    );
    assert!(!dir.join("db.env").exists());
    installer.install(&value("one-line")).await.unwrap();
    drop(installer);

    let mut installer = start(dir, credential(dir, &[("db.json", FileFormat::Json)], "true"));
    assert!(!installer.installed("orders-db").unwrap().is_in_use, "the new file is not written yet");
    assert!(dir.join("pgpass").exists(), "the old file stays until then");
    installer.install(&value("one-line")).await.unwrap();
    assert!(dir.join("db.json").exists() && !dir.join("pgpass").exists());
}

#[tokio::test]
async fn a_ring_notifies_only_when_a_file_changes_and_never_writes_an_empty_key() {
    let dir = tempfile::tempdir().unwrap();
    let read = |name| fs::read_to_string(dir.path().join(name)).ok();
    let mut config =
        credential(dir.path(), &[("key", FileFormat::Template)], "echo v$REVOLVE_VERSION >>notified");
    config.files[0].template = "{{key}}".into();
    let mut installer = start(dir.path(), config);
    for (ring, key) in [
        (ring(0, &[1]), None),
        (ring(1, &[1]), Some("key-1")),
        (ring(1, &[1, 2]), Some("key-1")),
        (ring(0, &[]), None),
    ] {
        installer.install(&ring).await.unwrap();
        assert_eq!((read("key").as_deref(), installer.installed_ring("orders-db")), (key, ring.ring()));
    }
    assert_eq!(read("notified").unwrap(), "v1\nv\n");
    assert!(!installer.remaining_grace("orders-db").is_zero());
}

#[tokio::test]
async fn an_application_is_restarted_again_only_if_it_still_fails_its_check() {
    let dir = tempfile::tempdir().unwrap();
    let (serves, starts) = (dir.path().join("serves"), dir.path().join("starts"));
    let config = CredentialConfig {
        check: vec!["test".into(), "-e".into(), serves.display().to_string()],
        ..credential(dir.path(), &[("db.env", FileFormat::Env)], "echo >>starts")
    };
    let mut installer = start(dir.path(), config);
    for count in [1, 2] {
        installer.install(&value("first")).await.unwrap_err();
        assert_eq!(fs::read(&starts).unwrap().len(), count);
    }
    fs::write(serves, "").unwrap();
    installer.credentials[0].check_timeout = Duration::from_secs(60);
    installer.install(&value("first")).await.unwrap();
    assert_eq!(fs::read(&starts).unwrap().len(), 2);
}

/// Logs its arguments, and the passwords that the unit would start with.
const FAKE_SYSTEMCTL: &str = r#"#!/bin/sh
. ./orders-db && . ./cache && echo "$* $ORDERS_DB_PASSWORD $CACHE_PASSWORD" >>calls
"#;

/// A test cannot safely change its own `PATH`, so this one runs itself in a process that finds only the fake.
#[tokio::test]
async fn a_unit_restarts_once_for_credentials_that_change_together() {
    const DIR_VARIABLE: &str = "FAKE_SYSTEMCTL_DIR";
    if let Some(dir) = env::var_os(DIR_VARIABLE) {
        return install_credentials_of_one_unit(Path::new(&dir)).await;
    }
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fs::write(dir.join("systemctl"), FAKE_SYSTEMCTL).unwrap();
    fs::set_permissions(dir.join("systemctl"), fs::Permissions::from_mode(0o700)).unwrap();
    let mut test = Command::new(env::current_exe().unwrap());
    test.arg("a_unit_restarts_once_for_credentials_that_change_together").current_dir(dir);
    let output = test.env("PATH", dir).env(DIR_VARIABLE, dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let expected = ["one one", "two two", "two three"]
        .map(|passwords| format!("--no-ask-password restart shop {passwords}\n"));
    assert_eq!(fs::read_to_string(dir.join("calls")).unwrap(), expected.concat());
}

/// Changes both credentials twice, and then only the second.
async fn install_credentials_of_one_unit(dir: &Path) {
    let names = ["orders-db", "cache"];
    let credentials = names.map(|name| CredentialConfig {
        name: name.into(),
        notify: NotifyMethod::Systemd { unit: "shop".into(), action: UnitAction::Restart },
        ..credential(dir, &[(name, FileFormat::Env)], "")
    });
    let (state_dir, state) = StateDir::open(&dir.join("state")).unwrap();
    let mut installer = FileInstaller::new(credentials.into(), state_dir, state, || {});
    for (number, password, changed) in
        [(1, "one", &names[..]), (2, "two", &names[..]), (3, "three", &names[1..])]
    {
        let values = Vec::from_iter(changed.iter().map(|name| {
            let mut value = version(number, password);
            value.credential = String::from(*name);
            value
        }));
        installer.stage(&values.iter().collect::<Vec<_>>()).await.unwrap();
        for value in &values {
            installer.install(value).await.unwrap();
            assert_eq!(
                installer.installed(&value.credential),
                Some(InstalledValue { version: number, is_in_use: true })
            );
        }
    }
}
