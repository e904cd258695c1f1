//! Tests the store recipes. A bundle that can be read back passes the conformance suite of stores. A single value has
//! no other keys to keep, so it passes the suite in this file.

use std::time::Duration;

use model::process::attempt::FailureClass;
use provider_sdk::{
    Login, Material,
    bundle::Bundle,
    store::{Store, find_store_kind},
};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::json;

use super::mock::MockStore;
use crate::stores::{
    exam::{StoreConfig, StoreFixture as _, bundle, open_placement, retry_until_done, run_store_suite},
    other_writer::watch_after_an_hour,
    partial_login,
};

#[tokio::test]
async fn azure_key_vault() {
    run_store_suite(&MockStore::start("azure-key-vault", "bundle").await).await;
    let mock = MockStore::start("azure-key-vault", "value").await;
    run_value_suite(&mock, Rollback::Conditional).await;
    mock.write_entry("read-only", "theirs").await;
    assert_stage_fails(&mock, "read-only", &[], "may not set").await;
}

#[tokio::test]
async fn google_secret_manager() {
    run_store_suite(&MockStore::start("google-secret-manager", "bundle").await).await;
    let mock = MockStore::start("google-secret-manager", "value").await;
    run_value_suite(&mock, Rollback::Conditional).await;
    mock.write_entry("read-only", "theirs").await;
    assert_stage_fails(&mock, "read-only", &[], "secretVersionAdder").await;
}

#[tokio::test]
async fn aws_parameter_store() {
    run_store_suite(&MockStore::start("aws-parameter-store", "bundle").await).await;
    let mock = MockStore::start("aws-parameter-store", "value").await;
    run_value_suite(&mock, Rollback::Deleting).await;
    assert_stage_fails(&mock, "large", &[("large", &"{{password}}".repeat(400))], "too large").await;
}

#[tokio::test]
async fn gitlab_ci_variable() {
    for variant in ["project", "group"] {
        let mock = MockStore::start("gitlab-ci-variable", variant).await;
        run_value_suite(&mock, Rollback::Deleting).await;
        assert_stage_fails(&mock, "HIDDEN", &[], "is hidden").await;
        assert_stage_fails(&mock, "NEW", &[("SHORT", "username")], "cannot mask").await;
    }
}

#[tokio::test]
async fn github_actions_secret() {
    for variant in ["repository", "environment", "app"] {
        let mock = MockStore::start("github-actions-secret", variant).await;
        run_value_suite(&mock, Rollback::WriteOnly).await;
        assert_stage_fails(&mock, "GITHUB_TOKEN", &[], "reserves").await;
    }
}

#[tokio::test]
async fn a_github_organization_secret_must_exist_and_keeps_its_repositories() {
    for recipe in ["github-actions-secret", "github-dependabot-secret"] {
        let mock = MockStore::start(recipe, "organization").await;
        assert_stage_fails(&mock, "NEW", &[], "create the organization's secret").await;
        let store = mock.store().connect().await.unwrap();
        values_are_staged_promoted_and_restored(&mock, &*store, Rollback::WriteOnly).await;
    }
}

#[tokio::test]
async fn a_github_secret_that_changes_in_the_overlap_is_written_again() {
    let keys = [("USER", "username"), ("HOST", "host")];
    for recipe in ["github-actions-secret", "github-dependabot-secret"] {
        let mock = MockStore::start(recipe, "app").await;
        assert!(Box::pin(watch_after_an_hour(&mock, "MAIN", &keys)).await, "the secrets do not exist");
        for (changed, is_repaired) in [("UNRELATED", false), ("HOST", false), ("USER", true), ("MAIN", true)]
        {
            mock.control("age", json!({ "seconds": 3_600 })).await;
            mock.write_entry(changed, "theirs").await;
            assert_eq!(Box::pin(watch_after_an_hour(&mock, "MAIN", &keys)).await, is_repaired, "{changed}");
            assert_eq!(mock.read_entry(changed).await.unwrap() != "theirs", is_repaired, "{changed}");
        }
    }
}

#[tokio::test]
async fn the_user_name_is_put_back_if_its_password_cannot_be_written() {
    for recipe in ["github-actions-secret", "github-dependabot-secret"] {
        let mock = MockStore::start(recipe, "app").await;
        let failure = Box::pin(partial_login::publish_second_user(&mock, "FAILING")).await.unwrap_err();
        assert_eq!(mock.read_entry("USER").await.unwrap(), "app", "{failure}");
        assert!(failure.contains("may not match"), "{failure}");
    }
}

#[tokio::test]
async fn github_dependabot_secret() {
    let mock = MockStore::start("github-dependabot-secret", "app").await;
    run_value_suite(&mock, Rollback::WriteOnly).await;
}

#[tokio::test]
async fn azure_devops_variable() {
    let mock = MockStore::start("azure-devops-variable", "default").await;
    let store = mock.store().connect().await.unwrap();
    for path in ["CANCELLED", "MAIN", "URL"] {
        mock.write_entry(path, "placeholder").await;
    }
    values_are_staged_promoted_and_restored(&mock, &*store, Rollback::WriteOnly).await;
    a_cancelled_promotion_can_be_completed(&mock, &*store).await;
    each_extra_key_is_an_entry(&mock).await;

    // Each of these writes replaces the whole group.
    let (two, three) = (bundle(2), bundle(3));
    tokio::try_join!(store.promote("MAIN", &two), store.promote("EXISTING", &three)).unwrap();
    assert_holds(&mock, "MAIN", &two).await;
    assert_holds(&mock, "EXISTING", &three).await;
    assert_eq!(mock.read_entry("signing.key").await.unwrap(), "hidden");
    assert_eq!(mock.read_entry("region").await.unwrap(), "eu");

    for path in ["NEW", "region"] {
        assert_stage_fails(&mock, path, &[], "as a secret variable").await;
    }
    assert_config_fails(mock.refused(), "Administrator").await;
    assert_config_fails(mock.store_with("group", "vault"), "`azure-key-vault`").await;
    an_invalid_token_is_recognized(&mock).await;
}

#[tokio::test]
async fn circleci_context_variable() {
    let mock = MockStore::start("circleci-context-variable", "default").await;
    run_value_suite(&mock, Rollback::WriteOnly).await;
    let unknown = mock.store_with("context_id", "00000000-0000-4000-8000-000000000000");
    assert_config_fails(unknown, "check `context_id`").await;
}

#[tokio::test]
async fn vercel_environment_variable() {
    let mock = MockStore::start("vercel-environment-variable", "default").await;
    run_value_suite(&mock, Rollback::WriteOnly).await;
    an_invalid_token_is_recognized(&mock).await;
    assert_config_fails(mock.store_with("team_id", "team_other"), "`team_id`").await;
    assert_stage_fails(&mock, "INTEGRATION", &[], "an integration").await;
    let store = open_placement(&mock, "CONTENDED", &[]).await;
    assert!(store.access_expiry().await.unwrap().is_some());

    let one = bundle(1);
    mock.control("contend", json!({})).await;
    retry_until_done(|| store.promote("CONTENDED", &one)).await;
    assert_holds(&mock, "CONTENDED", &one).await;
}

#[tokio::test]
async fn a_vercel_variable_reaches_exactly_the_declared_environments() {
    let mock = MockStore::start("vercel-environment-variable", "default").await;
    for path in ["SHARED", "SHARED_REVERSED", "CUSTOM"] {
        assert_stage_fails(&mock, path, &[], "other environments").await;
    }
    mock.store().connect().await.unwrap().promote("SPLIT", &bundle(1)).await.unwrap();
    assert_holds(&mock, "SPLIT", &bundle(1)).await;
    assert_eq!(mock.read_entry("SPLIT@preview").await.unwrap(), "theirs");

    let store = mock.store_with("environments", "production,preview,development").connect().await.unwrap();
    for path in ["SHARED", "SPLIT"] {
        store.promote(path, &bundle(2)).await.unwrap();
        for environment in ["production", "preview", "development"] {
            assert_holds(&mock, &format!("{path}@{environment}"), &bundle(2)).await;
        }
    }
}

#[tokio::test]
async fn heroku_config_var() {
    let mock = MockStore::start("heroku-config-var", "default").await;
    run_value_suite(&mock, Rollback::WriteOnly).await;
    for path in ["MAIL_PASSWORD", "REPORTS_URL"] {
        assert_stage_fails(&mock, path, &[], "an add-on").await;
    }
    assert_stage_fails(&mock, "PASSWORD", &[("USER", "username")], "only the user name").await;
    // The add-on has a variable of this name only in the app that owns it.
    mock.store().connect().await.unwrap().stage("DATABASE_URL", &bundle(1)).await.unwrap();
}

#[tokio::test]
async fn a_heroku_write_counts_only_when_its_release_succeeds() {
    let mock = MockStore::start("heroku-config-var", "release-phase").await;
    let store = mock.store().connect().await.unwrap();
    let (path, one, two) = ("PASSWORD", bundle(1), bundle(2));
    for _ in 0..2 {
        let fault = store.promote(path, &one).await.unwrap_err();
        assert_eq!(fault.class, FailureClass::Retryable, "{fault}");
        assert!(fault.message.contains("v2 is pending"), "{fault}");
    }
    mock.control("finish", json!({ "status": "succeeded" })).await;
    store.promote(path, &one).await.unwrap();

    // A rollback must wait, because the pending release could still deploy the abandoned value.
    store.promote(path, &two).await.unwrap_err();
    let fault = store.restore(path, &two, Some(&one)).await.unwrap_err();
    assert!(fault.message.contains("v3 is pending"), "{fault}");

    mock.control("finish", json!({ "status": "failed" })).await;
    let fault = store.promote(path, &two).await.unwrap_err();
    assert!(fault.message.contains("v3 has failed"), "{fault}");
    store.restore(path, &two, Some(&one)).await.unwrap();
    assert_holds(&mock, path, &one).await;
}

#[tokio::test]
async fn terraform_cloud_variable() {
    for variant in ["workspace", "variable-set"] {
        run_value_suite(&MockStore::start("terraform-cloud-variable", variant).await, Rollback::WriteOnly)
            .await;
    }
}

/// What a store can do when a version is rolled back.
#[derive(Clone, Copy, PartialEq)]
enum Rollback {
    /// It writes the previous value, whatever the entry holds.
    WriteOnly,
    /// It leaves another writer's value alone.
    Conditional,
    /// It also deletes a first version.
    Deleting,
}

async fn run_value_suite(mock: &MockStore, rollback: Rollback) {
    let store = mock.store().connect().await.unwrap();
    values_are_staged_promoted_and_restored(mock, &*store, rollback).await;
    a_first_value_creates_the_entry(mock, &*store, rollback).await;
    a_cancelled_promotion_can_be_completed(mock, &*store).await;
    each_extra_key_is_an_entry(mock).await;
    Box::pin(partial_login::two_users_need_a_key_with_the_user_name(mock)).await;
    Box::pin(partial_login::an_access_key_needs_keys_for_its_id_and_secret(mock)).await;
    a_value_that_no_entry_can_hold_is_rolled_back(&*store).await;
    denied_access_is_detected_before_promotion(mock).await;
    if rollback == Rollback::WriteOnly {
        let kind = find_store_kind(&mock.store().declared.kind).unwrap();
        assert!(!kind.can_read_back());
        assert!(kind.documentation().notes.iter().any(|note| note.contains("cannot prove")));
    }
}

async fn values_are_staged_promoted_and_restored(mock: &MockStore, store: &dyn Store, rollback: Rollback) {
    let (path, one, two) = ("EXISTING", bundle(1), bundle(2));
    mock.write_entry(path, "original").await;
    store.stage(path, &one).await.unwrap();
    store.restore(path, &one, None).await.unwrap();
    assert_eq!(mock.read_entry(path).await.unwrap(), "original", "version 1 was never current");
    // Repeat each call, as if the first response was lost.
    for version in [&one, &one, &two, &two] {
        store.promote(path, version).await.unwrap();
        assert_holds(mock, path, version).await;
    }
    for _ in 0..2 {
        store.restore(path, &two, Some(&one)).await.unwrap();
        assert_holds(mock, path, &one).await;
    }
    assert!(store.find_changed_value(path, &one).await.unwrap().is_none());
    mock.write_entry(path, "theirs").await;
    let changed = store.find_changed_value(path, &one).await.unwrap();
    assert_eq!(changed.is_some_and(|it| it.expose_secret() == "theirs"), rollback != Rollback::WriteOnly);
    store.restore(path, &two, Some(&one)).await.unwrap();
    assert_eq!(mock.read_entry(path).await.unwrap() == "theirs", rollback != Rollback::WriteOnly);
}

async fn a_first_value_creates_the_entry(mock: &MockStore, store: &dyn Store, rollback: Rollback) {
    let (path, one) = ("FIRST", bundle(1));
    store.stage(path, &one).await.unwrap();
    assert_eq!(mock.read_entry(path).await, None, "a staged version should not be visible");
    for _ in 0..2 {
        store.promote(path, &one).await.unwrap();
        assert_holds(mock, path, &one).await;
    }
    for _ in 0..2 {
        store.restore(path, &one, None).await.unwrap();
        assert_eq!(mock.read_entry(path).await.is_none(), rollback == Rollback::Deleting);
    }
}

async fn a_cancelled_promotion_can_be_completed(mock: &MockStore, store: &dyn Store) {
    for version in 1..9 {
        let (path, next) = ("CANCELLED", bundle(version));
        let _ = tokio::time::timeout(Duration::from_micros(100 << version), store.promote(path, &next)).await;
        retry_until_done(|| store.promote(path, &next)).await;
        assert_holds(mock, path, &next).await;
    }
}

async fn each_extra_key_is_an_entry(mock: &MockStore) {
    let store = open_placement(mock, "MAIN", &[("URL", "x://{{username}}:{{password|url}}@{{host}}")]).await;
    store.stage("MAIN", &bundle(1)).await.unwrap();
    store.promote("MAIN", &bundle(1)).await.unwrap();
    assert_holds(mock, "MAIN", &bundle(1)).await;
    assert_eq!(mock.read_entry("URL").await.unwrap(), "x://app:password%22-1@db.internal");
}

async fn a_value_that_no_entry_can_hold_is_rolled_back(store: &dyn Store) {
    let material = Material::new([("secret_access_key".to_owned(), SecretString::from("not-a-password"))]);
    let key = Bundle { login: Login::new("id", material), ..bundle(2) };
    store.stage("MAIN", &key).await.unwrap_err();
    store.restore("MAIN", &key, Some(&key)).await.unwrap();
}

async fn denied_access_is_detected_before_promotion(mock: &MockStore) {
    let store = mock.refused().connect().await.unwrap();
    let fault = store.stage("REFUSED", &bundle(1)).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::RejectedByTarget, "{fault}");
    assert_eq!(mock.read_entry("REFUSED").await, None);
}

async fn an_invalid_token_is_recognized(mock: &MockStore) {
    let config =
        StoreConfig { access: Some(json!({ "token": "expired-token" }).to_string().into()), ..mock.store() };
    let fault = config.connect().await.unwrap().stage("MAIN", &bundle(1)).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
    let fault = config.connect().await.unwrap().test_access("MAIN", &bundle(1)).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
}

async fn assert_config_fails(config: StoreConfig, expected: &str) {
    let fault = config.connect().await.unwrap().stage("MAIN", &bundle(1)).await.unwrap_err();
    assert!(fault.message.contains(expected), "{fault}");
}

async fn assert_holds(mock: &MockStore, path: &str, version: &Bundle) {
    assert_eq!(mock.read_entry(path).await.as_deref(), Some(version.login.password()));
}

async fn assert_stage_fails(mock: &MockStore, path: &str, keys: &[(&str, &str)], expected: &str) {
    let fault = open_placement(mock, path, keys).await.stage(path, &bundle(1)).await.unwrap_err();
    assert!(fault.message.contains(expected), "{fault}");
}

mod suite_aws {
    use harness::Moto;
    use serde_json::json;

    use crate::stores::exam::{StoreConfig, bundle, expected_contents, values_as_text};

    #[tokio::test]
    async fn boto3_reads_what_the_parameter_store_writes() {
        let moto = Moto::start().await;
        let params = [("region", "us-east-1"), ("url", &moto.endpoint())];
        let access = json!({ "access_key_id": "testing", "secret_access_key": "testing" }).to_string();
        let config =
            StoreConfig { access: Some(access.into()), ..StoreConfig::new("aws-parameter-store", &params) };
        let (store, path) = (config.connect().await.unwrap(), "/prod/orders-db");
        let read = async || {
            let response = moto.ssm("get_parameter", json!({ "Name": path, "WithDecryption": true })).await?;
            let json = response["Parameter"]["Value"].as_str().unwrap();
            Ok(values_as_text(serde_json::from_str(json).unwrap()).collect())
        };
        let mut current = Err("ParameterNotFound".to_owned());
        for version in 1..3 {
            store.stage(path, &bundle(version)).await.unwrap();
            assert_eq!(read().await, current, "staging should change nothing");
            store.promote(path, &bundle(version)).await.unwrap();
            current = Ok(expected_contents(version, &[]));
        }
        assert_eq!(read().await, current);
        store.restore(path, &bundle(2), None).await.unwrap();
        assert_eq!(read().await, Err("ParameterNotFound".to_owned()));
    }
}
