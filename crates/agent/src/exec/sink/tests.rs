use futures::FutureExt as _;
use tokio::task::JoinHandle;

use super::*;
use crate::{config::DEFAULT_GRACE, value::tests::version};

/// Returns a sink, and a task that yields the `URL` variable of each start once the sink is dropped.
fn start(files: Option<FieldFiles>) -> (ProgramSink, JoinHandle<Vec<String>>) {
    let (sender, mut requests) = mpsc::channel::<ChildRequest>(1);
    let delivery = ValueDelivery {
        credentials: vec!["orders-db".into()],
        on_rotation: OnRotation::Restart,
        files,
        mappings: vec!["URL={{url}}/shop".parse().unwrap()],
        check: Vec::new(),
        grace: DEFAULT_GRACE,
        awaits_ports: false,
    };
    let program = tokio::spawn(async move {
        let mut urls = Vec::new();
        while let Some((action, done)) = requests.recv().await {
            if let ChildAction::Start(variables) = action {
                urls.push(variables.last().unwrap().1.expose_secret().to_owned());
            }
            // The sink may have been cancelled.
            let _ = done.send(());
        }
        urls
    });
    (ProgramSink::new(delivery, sender), program)
}

fn url(password: &str) -> String {
    format!("postgresql://app_a:{password}@db.example:5432/shop")
}

#[tokio::test]
async fn a_program_that_is_not_running_is_not_reported_as_alive_or_checked() {
    let (mut sink, _starts) = start(None);
    assert_eq!(sink.ack_basis("orders-db"), AckBasis::GraceElapsed);
    sink.delivery.check = vec!["true".into()];
    assert_eq!(sink.ack_basis("orders-db"), AckBasis::GraceElapsed);
}

#[tokio::test]
async fn the_program_is_restarted_only_when_the_fields_change() {
    let (mut sink, program) = start(None);
    // After a restore, a version number may be reused with another password.
    for (number, password) in [(1, "one"), (1, "one"), (2, "one"), (2, "two")] {
        sink.install(&version(number, password)).await.unwrap();
        assert_eq!(sink.installed("orders-db"), Some(InstalledValue { version: number, is_in_use: true }));
    }
    assert!(!sink.remaining_grace("orders-db").is_zero());
    drop(sink);
    assert_eq!(program.await.unwrap(), ["one", "two"].map(url));
}

#[tokio::test]
async fn aborting_during_a_restart_restores_the_old_value() {
    let (mut sink, program) = start(None);
    sink.install(&version(1, "one")).await.unwrap();
    assert!(sink.install(&version(2, "two")).now_or_never().is_none());
    sink.install(&version(1, "one")).await.unwrap();
    drop(sink);
    assert_eq!(program.await.unwrap(), ["one", "two", "one"].map(url));
}

#[tokio::test]
async fn an_event_that_interrupts_the_wait_for_a_start_causes_no_second_start() {
    let (mut sink, program) = start(None);
    assert!(sink.install(&version(1, "one")).now_or_never().is_none());
    sink.install(&version(1, "one")).await.unwrap();
    drop(sink);
    assert_eq!(program.await.unwrap(), [url("one")]);
}

#[tokio::test]
async fn revocation_removes_template_files() {
    let dir = tempfile::tempdir().unwrap();
    let files = FieldFiles::create(dir.path(), &["orders-db".into()]).unwrap();
    let path = files.computed_path("URL");
    let (mut sink, program) = start(Some(files));
    sink.install(&version(1, "one")).await.unwrap();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), url("one"));
    sink.withdraw("orders-db").await.unwrap();
    assert!(!std::fs::exists(&path).unwrap());
    drop(sink);
    assert_eq!(program.await.unwrap(), [path]);
}

#[tokio::test]
async fn shared_files_remain_until_the_last_process_exits() {
    for leaves_first in [0, 1] {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("run");
        let (mut sinks, mut paths) = (Vec::new(), Vec::new());
        for _ in 0..2 {
            let files = FieldFiles::create(&dir, &["orders-db".into()]).unwrap();
            paths = vec![files.field_path("orders-db", "password"), files.computed_path("URL")];
            let (mut sink, _program) = start(Some(files));
            sink.install(&version(1, "one")).await.unwrap();
            sinks.push(sink);
        }
        drop(sinks.remove(leaves_first));
        let texts = Vec::from_iter(paths.iter().map(|path| std::fs::read_to_string(path).unwrap()));
        assert_eq!(texts, ["one".to_owned(), url("one")]);
        drop(sinks);
        assert_eq!(std::fs::read_dir(&dir).into_iter().flatten().count(), 0);
    }
}
