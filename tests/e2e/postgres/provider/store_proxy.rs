//! A proxy that takes its passwords from a store, as RDS Proxy does. PgBouncer stands in for it.

use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt as _, path::Path, sync::Arc};

use harness::{PgBouncer, eventually, port, postgres::connect};
use model::{
    process::attempt::{FailureClass, Step, StepOutcome},
    resource::store::Store,
};
use provider_sdk::NodeSettings;
use workers::{
    RealTools,
    placement::{SecretOwnership, StorePlacement},
    task::{RotationContext, StepSubject},
};

use super::stage::{POLL_TIMEOUT, ProviderFixture, STEP_TIMEOUT, expect_success, failure_class};

/// An `exec` store that keeps the last request that changed it.
fn store(directory: &Path) -> StorePlacement {
    let programs = directory.join("files");
    fs::create_dir(&programs).unwrap();
    fs::set_permissions(&programs, fs::Permissions::from_mode(0o755)).unwrap();
    for (verb, file) in [("stage", "staged"), ("promote", "current"), ("restore", "current")] {
        fs::write(programs.join(verb), format!("#!/bin/sh\ncat > {file}\necho '{{}}'\n")).unwrap();
        fs::set_permissions(programs.join(verb), fs::Permissions::from_mode(0o755)).unwrap();
    }
    let params = [("programs".to_owned(), "files".to_owned())].into();
    let store = Store { name: "files".parse().unwrap(), kind: "exec".into(), params, access: None };
    StorePlacement {
        store,
        access: None,
        path: "orders".into(),
        keys: BTreeMap::new(),
        claims: SecretOwnership::default(),
    }
}

fn sync_pooler_from_store(pooler: &mut PgBouncer, directory: &Path) {
    let request: serde_json::Value =
        serde_json::from_slice(&fs::read(directory.join("files/current")).unwrap()).unwrap();
    let bundle = request.get("current").unwrap_or(&request["bundle"]);
    pooler.set_auth_file(&[(bundle["username"].as_str().unwrap(), bundle["password"].as_str().unwrap())]);
}

#[tokio::test]
async fn store_backed_proxy_is_probed_after_publication_and_follows_rollback() {
    let mut stage = ProviderFixture::new().await;
    let first = stage.publish_version(&stage.single_user_rotation(), None, 1).await;
    let mut pooler =
        PgBouncer::start_with_auth_file(&stage.postgres, &[("app", first.login.password())]).await;
    stage.set_param("consumer_port", pooler.port());
    stage.set_param("consumer_auth", "store");
    let directory = tempfile::tempdir().unwrap();
    let run = RotationContext {
        candidate: Some(stage.prepare_version(&stage.single_user_rotation(), Some(&first), 2).await),
        current: Some(first.clone()),
        placements: vec![store(directory.path())],
        ..stage.single_user_rotation()
    };
    let perform = async |step, failures| {
        let node = NodeSettings { exec_folder: Some(directory.path().to_owned()), ..NodeSettings::default() };
        let mut task = stage.task(step, StepSubject::Rotation(run.clone()));
        task.failures = failures;
        workers::perform_step(task, Arc::new(RealTools { node }), STEP_TIMEOUT).await
    };
    expect_success(&perform(Step::Install, 0).await);
    expect_success(&perform(Step::Verify, 0).await);
    assert_eq!(
        failure_class(&perform(Step::Publish, 0).await),
        FailureClass::Retryable,
        "the proxy has not read the store yet"
    );
    assert_eq!(
        failure_class(&perform(Step::Publish, 100).await),
        FailureClass::RejectedByTarget,
        "the proxy never reads the store"
    );

    sync_pooler_from_store(&mut pooler, directory.path());
    eventually("the proxy to accept the new login", POLL_TIMEOUT, async || {
        matches!(perform(Step::Publish, 1).await, StepOutcome::Done { note } if note.contains("it logs in at"))
    })
    .await;

    expect_success(&perform(Step::Rollback, 0).await);
    sync_pooler_from_store(&mut pooler, directory.path());
    eventually("the old login to work through the proxy", POLL_TIMEOUT, async || {
        let client =
            connect(port::loopback(pooler.port()), "app", first.login.password(), "postgres").await?;
        client.batch_execute("SELECT 1").await
    })
    .await;
}
