//! `revolve exec` manages every process of its program, and does not retry what cannot succeed.

use std::fs;

use harness::stage::demo::DemoStage;
use harness::stage::{CREDENTIAL, WITHIN};
use harness::{Child, Setup, cluster::revolve, eventually};
use nix::sys::signal::Signal;
use tempfile::TempDir;

/// The start script dies at SIGTERM. Its server holds a lock, as others hold a port, and exits only when the test lets it.
const START_SCRIPT: &str = r#"
sh -c '
  mkdir lock || { echo "the old server is still running" >>events; exit 1; }
  trap "echo stopping >>events; until [ -e may-exit ]; do sleep 0.02; done; rm may-exit; rmdir lock; exit" TERM
  echo "started $ORDERS_DB_PASSWORD" >>events
  while [ -e events ]; do sleep 0.02; done
'
exit 0
"#;

#[tokio::test]
async fn a_server_behind_a_start_script_has_exited_before_the_next_starts_and_before_exec_exits() {
    let stage = DemoStage::with_credential(Setup { nodes: 1, ..Setup::default() }).await;
    let (directory, mut exec) = start_exec(&stage, &["--", "sh", "-c", START_SCRIPT]);
    let expect_events = async |expected: &[&str]| {
        eventually("the server's events", WITHIN, async || {
            let events = fs::read_to_string(directory.path().join("events")).unwrap_or_default();
            assert!(!events.contains("still running"));
            events.lines().eq(expected.iter().copied()).then_some(()).ok_or(events.lines().count())
        })
        .await;
    };
    let first = format!("started {}", stage.secret().await.password);
    expect_events(&[&first]).await;

    stage.reached(&stage.trigger().await, "drain").await;
    let second = format!("started {}", stage.secret().await.password);
    expect_events(&[&first, "stopping"]).await;
    fs::write(directory.path().join("may-exit"), "").unwrap();
    expect_events(&[&first, "stopping", &second]).await;

    exec.signal(Signal::SIGTERM);
    expect_events(&[&first, "stopping", &second, "stopping"]).await;
    assert!(exec.ended().is_none(), "`exec` waits for the server");
    fs::write(directory.path().join("may-exit"), "").unwrap();
    exec.wait(WITHIN).await;
    assert!(!directory.path().join("lock").exists());
}

#[tokio::test]
async fn a_misspelled_field_is_an_error_at_once() {
    let stage = DemoStage::with_credential(Setup { nodes: 1, ..Setup::default() }).await;
    let (_directory, mut exec) = start_exec(&stage, &["--env", "PGUSER=user", "--", "true"]);
    assert!(!exec.wait(WITHIN).await.success());
    assert!(exec.stderr().contains("has no field `user`; it has "), "{}", exec.stderr());
}

fn start_exec(stage: &DemoStage, arguments: &[&str]) -> (TempDir, Child) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut command = revolve(["exec", "--credential", CREDENTIAL]);
    command.args(arguments).current_dir(directory.path());
    command.env("REVOLVE_ADDR", format!("http://{}", stage.cluster.client_address(1)));
    command.env("REVOLVE_TOKEN_FILE", stage.cluster.token_file()).env("XDG_CONFIG_HOME", directory.path());
    let exec = Child::spawn("exec", directory.path(), command);
    (directory, exec)
}
