//! A server starts again after everything that Revolve does there.

use harness::Redis;
use provider_sdk::{InstallRequest, IssueSeverity, Probe, Requirements, RetireRequest};

use super::{App, connect, create_users, login, overlapping, test_target};

const USERS: &str = "user revolve on >administrator +@all\nuser app on >the_old_password ~app:* +set\n";

#[tokio::test]
async fn included_users_are_not_rotated_but_are_revoked_in_memory() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.conf");
    std::fs::write(&file, USERS).unwrap();
    let mut server = Redis::start_with("superuser", |_| format!("include {}\n", file.display())).await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    let [old, new] = ["the_old_password", "the_new_password"].map(login);
    let fault = provider
        .preflight(Requirements { current: Some(&old), ..Requirements::rotation(&overlapping()) })
        .await
        .unwrap_err();
    assert!(fault.message.contains("an `include` file defines users"), "{fault}");
    provider.install(&InstallRequest::initial(&new)).await.unwrap_err();
    server.open("app", new.password()).await.unwrap_err();

    let mut session = server.open("app", old.password()).await.unwrap();
    let request = RetireRequest { login: &old, survivor: None };
    assert!(provider.retire(&request).await.unwrap().contains("was not saved"));
    provider.sever(&request).await.unwrap();
    assert!(matches!(
        provider.probe_everywhere(&old).await[..],
        [(_, Probe::Refused(_)), (_, Probe::Untestable(_))]
    ));
    session.command("SET app:key 1").await.unwrap_err();
    server.open("app", old.password()).await.unwrap_err();
    assert_eq!(provider.inspector().list_logins().await.unwrap(), ["default"]);
    provider.preflight(Requirements::rotation(&overlapping())).await.unwrap();
    provider.install(&InstallRequest { is_urgent: true, ..InstallRequest::initial(&new) }).await.unwrap();
    server.open("app", new.password()).await.unwrap();

    server.restart().await;
    // Test logins do not depend on Revolve's own user.
    server.run("ACL DELUSER revolve").await;
    assert_eq!(provider.probe(&old).await, Probe::Live);
    assert!(matches!(provider.probe(&new).await, Probe::Refused(_)));
}

#[tokio::test]
async fn the_right_to_rewrite_does_not_outweigh_an_include_that_was_not_read() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("users.conf"), "user other off\n").unwrap();
    let mut server =
        Redis::start_with("superuser", |_| format!("include {}/*.conf\n", directory.path().display())).await;
    create_users(&server).await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    provider.install(&InstallRequest::initial(&login("the_new_password"))).await.unwrap_err();
    server.restart().await;
}

#[tokio::test]
async fn configuration_is_rewritten_once_that_is_confirmed() {
    // Without its title, Revolve does not recognize the server as a process of this host.
    let mut server = Redis::start_with("superuser", |_| format!("set-proc-title no\n{USERS}")).await;
    let (unconfirmed, confirmed) = {
        let application = App(&server);
        let mut subject = test_target(&server, overlapping(), &application);
        let unconfirmed = connect(&subject);
        subject.params.insert("rewrite_config", "true".into());
        (unconfirmed, connect(&subject))
    };
    let new = login("the_new_password");
    confirmed.install(&InstallRequest::initial(&new)).await.unwrap();
    let issues = unconfirmed.check(Requirements::default()).await.unwrap();
    assert!(matches!(&issues[..], [issue] if issue.severity == IssueSeverity::Notice), "{issues:?}");
    server.restart().await;
    server.open("app", new.password()).await.unwrap();
    unconfirmed.install(&InstallRequest::initial(&new)).await.unwrap_err();
}

#[tokio::test]
async fn rules_that_redis_cannot_read_back_are_not_saved() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.acl");
    std::fs::write(&file, "user default on >superuser ~* &* +@all\n").unwrap();
    let acl_file = format!("aclfile {}\n", file.display());
    for (config, rules) in
        [("", "\"~it's\""), (acl_file.as_str(), "%RW~* ~b"), (acl_file.as_str(), "\"(~x) +get)\"")]
    {
        let mut server = Redis::start_with("superuser", |_| config.to_owned()).await;
        create_users(&server).await;
        server.run(&format!("ACL SETUSER other {rules}")).await;
        let provider = connect(&test_target(&server, overlapping(), &App(&server)));
        let fault = provider.install(&InstallRequest::initial(&login("the_new_password"))).await.unwrap_err();
        assert!(fault.message.contains("because `other` has"), "{rules}: {fault}");
        server.restart().await;
    }
}

#[tokio::test]
async fn a_revoked_login_is_replaced_while_the_file_cannot_be_written() {
    let directory = tempfile::tempdir().unwrap();
    let [present, moved] = ["present", "moved"].map(|name| directory.path().join(name));
    let file = present.join("users.acl");
    std::fs::create_dir(&present).unwrap();
    std::fs::write(&file, format!("user default on >superuser ~* &* +@all\n{USERS}")).unwrap();
    let mut server = Redis::start_with("superuser", |_| format!("aclfile {}\n", file.display())).await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    let [old, new] = ["the_old_password", "the_new_password"].map(login);
    let mut session = server.open("app", old.password()).await.unwrap();
    // Unlike a file mode, a missing directory also stops root.
    std::fs::rename(&present, &moved).unwrap();
    let planned = InstallRequest { current: Some(&old), ..InstallRequest::initial(&new) };
    provider.install(&planned).await.unwrap_err();
    server.open("app", new.password()).await.unwrap_err();

    let request = RetireRequest { login: &old, survivor: None };
    assert!(provider.retire(&request).await.unwrap().contains("was not saved"));
    provider.sever(&request).await.unwrap();
    session.command("SET app:key 1").await.unwrap_err();
    let probes = provider.probe_everywhere(&old).await;
    assert!(matches!(probes[..], [(_, Probe::Refused(_)), (_, Probe::Unknown(_))]), "{probes:?}");
    provider.preflight(Requirements::rotation(&overlapping())).await.unwrap();
    let urgent = InstallRequest { is_urgent: true, ..InstallRequest::initial(&new) };
    assert!(provider.install(&urgent).await.unwrap().contains("was not saved"));
    server.open("app", new.password()).await.unwrap();

    std::fs::rename(&moved, &present).unwrap();
    provider.retire(&RetireRequest { login: &old, survivor: Some(&new) }).await.unwrap();
    assert!(matches!(provider.probe_everywhere(&old).await[..], [(_, Probe::Refused(_))]));
    server.restart().await;
    server.open("app", old.password()).await.unwrap_err();
    server.open("app", new.password()).await.unwrap();
}
