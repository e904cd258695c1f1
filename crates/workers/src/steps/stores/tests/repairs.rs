//! When a secret that another writer has changed is repaired, and when it is only reported.

use super::*;

#[tokio::test]
async fn a_refused_login_is_replaced_and_other_keys_are_kept() {
    let (_service, published) = published().await;
    let memory = MemoryStore::default();
    for outdated in [
        json!({ "username": "app", "password": "first-one", "sslmode": "on" }),
        json!({ "username": "app", "password": "first-one", "sslmode": "on", "credential": "orders-db", "version": 2 }),
        json!({ "username": "key1", "password": "first-one", "sslmode": "on", "credential": "orders-db", "version": 1 }),
        json!({ "sslmode": "on" }),
    ] {
        memory.put(outdated);
        let report = run_check(&published, &memory, RepairMode::Never).await;
        assert!(report.summary().contains("store `vault`, secret `prod/app`: consumers read"), "{report:?}");
        assert_ne!(memory.get("password"), "second-one");
        let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
        assert!(report.issues.is_empty() && report.repaired.len() == 1, "{report:?}");
        assert_eq!((memory.get("password"), memory.get("sslmode")), ("second-one".into(), "on".into()));
        assert_eq!(run_check(&published, &memory, RepairMode::WhereSafe).await, StoreCheckReport::default());
    }
}

#[tokio::test]
async fn a_changed_write_only_store_is_repaired_after_a_revocation() {
    let (_service, mut published) = published().await;
    let memory = MemoryStore::default();
    for (write, age, is_repaired) in
        [(None, 0, false), (Some(Span(60_000)), 58_000, false), (Some(Span(60_000)), 50_000, true)]
    {
        published.unchecked_write_age = write;
        memory.put(json!({ "age": age }));
        let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
        assert_eq!(report.repaired.concat().contains("store `vault`"), is_repaired, "{report:?}");
        assert_eq!(memory.get("password") == "second-one", is_repaired);
    }
}

#[tokio::test]
async fn a_recreated_secret_is_reported_as_incomplete() {
    let (_service, published) = published().await;
    let report = run_check(&published, &MemoryStore::default(), RepairMode::WhereSafe).await;
    assert!(report.repaired.concat().contains("restore its other keys"), "{report:?}");
}

#[tokio::test]
async fn a_login_that_may_work_is_reported_and_not_replaced() {
    let (service, mut published) = published().await;
    let memory = MemoryStore::default();
    service.add_password(&login("app", "by-hand-1"));
    for foreign in [
        json!({ "username": "app", "password": "by-hand-1" }),
        json!({ "username": "other", "password": "unknown" }),
        json!({ "username": "app", "password": "third-one", "credential": "orders-db", "version": 3 }),
        json!({ "username": "app", "password": "third-one", "credential": "orders-db", "version": "3" }),
    ] {
        memory.put(foreign.clone());
        let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
        assert!(report.issues.len() == 1 && report.repaired.is_empty(), "{report:?}");
        assert_eq!(memory.get("password"), foreign["password"]);
    }
    // The previous version still works, but is replaced because it is about to be retired.
    published.former_logins = vec![login("app", "by-hand-1")];
    memory.put(json!({ "username": "app", "password": "by-hand-1" }));
    assert_eq!(run_check(&published, &memory, RepairMode::WhereSafe).await.repaired.len(), 1);
    // Nothing is replaced if the published login does not work.
    published.version.login = login("app", "refused-one");
    assert_eq!(run_check(&published, &memory, RepairMode::WhereSafe).await.issues.len(), 1);
    memory.put(json!({ "username": "x", "password": "y", "credential": "another" }));
    let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
    assert!(
        report.issues[0].severity == IssueSeverity::Refused && report.issues[0].message.contains("`another`"),
        "{report:?}"
    );
}

#[tokio::test]
async fn a_higher_version_is_replaced_only_if_it_is_aborted_and_refused() {
    let (service, mut published) = published().await;
    service.add_password(&login("app", "working-one"));
    published.aborted_versions = vec![4];
    let memory = MemoryStore::default();
    for (version, user, password, is_repaired) in [
        (json!(4), "app", "refused-one", true),
        (json!("4"), "app", "refused-one", true),
        (json!(4), "key4", "refused-one", true),
        // A restored cluster has used the number again.
        (json!(4), "app", "working-one", false),
        // A restored cluster has skipped the number.
        (json!(3), "app", "refused-one", false),
        // The task is stale.
        (json!(5), "app", "refused-one", false),
    ] {
        let stored =
            json!({ "username": user, "password": password, "credential": "orders-db", "version": version });
        let expected = if is_repaired { "second-one" } else { password };
        memory.put(stored.clone());
        let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
        assert_eq!(report.issues.is_empty(), is_repaired, "{stored}: {report:?}");
        assert_eq!(memory.get("password"), expected, "{stored}");

        memory.put(stored.clone());
        let status = confirm_store(&published, &published.stores[0], &memory, RepairMode::WhereSafe).await;
        assert_eq!(matches!(status.unwrap(), StoreStatus::Problem(_)), !is_repaired, "{stored}");
        assert_eq!(memory.get("password"), expected, "{stored}");
    }
}

#[tokio::test]
async fn a_store_is_confirmed_repaired_or_reported_before_a_value_ends() {
    let (service, mut published) = published().await;
    service.add_password(&login("app", "ending-one"));
    published.former_logins = vec![login("app", "ending-one")];
    let memory = MemoryStore::default();
    for (source, stored, expected) in [
        ("password", json!({ "KEY": "second-one" }), "in sync"),
        ("password", json!({ "KEY": "ending-one" }), "repaired"),
        ("password", json!({}), "repaired"),
        ("password", json!({ "username": "app", "password": "placeholder" }), "repaired"),
        ("password", json!({ "username": "app", "password": "ending-one", "host": "pool" }), "repaired"),
        (
            "password",
            json!({ "username": "app", "password": "ending-one", "credential": "orders-db", "version": 3 }),
            "repaired",
        ),
        (
            "password",
            json!({ "username": "app", "password": "theirs", "host": "new" }),
            "may be another server",
        ),
        ("password", json!({ "KEY": "second-one", "COPY": "ending-one" }), "`COPY` still holds"),
        ("password", json!("ending-one"), "not a JSON object"),
        ("in-place at pool", json!({ "KEY": "demo://app:second-one@pool/shop" }), "in sync"),
        ("in-place at pool", json!({ "KEY": "demo://app:ending-one@pool/shop" }), "repaired"),
        ("in-place at pool", json!({ "KEY": "demo://app:placeholder@pool/shop" }), "repaired"),
        ("in-place at pool", json!({ "KEY": "demo://app:ending-one@new/shop" }), "now names another server"),
        ("in-place at pool", json!({}), "no longer has a login"),
    ] {
        published.stores[0].keys.insert("KEY".into(), source.into());
        memory.put(stored.clone());
        let status = match confirm_store(&published, &published.stores[0], &memory, RepairMode::WhereSafe)
            .await
            .unwrap()
        {
            StoreStatus::InSync => "in sync".to_owned(),
            StoreStatus::Repaired(_) => "repaired".to_owned(),
            StoreStatus::Problem(issue) => issue.message,
        };
        assert!(status.contains(expected), "{stored}: {status}");
        if expected == "repaired" {
            assert!(memory.get("KEY").as_str().unwrap().contains("second-one"), "{stored}");
        } else {
            assert_eq!(memory.0.lock().unwrap().1, stored);
        }
    }
}
