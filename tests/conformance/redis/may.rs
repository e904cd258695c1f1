//! Temporary users with `may` permissions: what they are granted, and which refusals are reported.

use harness::Redis;
use model::{
    features::usage::{AccessAction, AccessRight, UsageCoverage},
    resource::permissions::LeasePermissions,
    time::Time,
};
use provider_sdk::{IssueSeverity, Login, Provider, TemporaryUser};
use secrecy::SecretString;

use super::{App, connect, overlapping, start, test_target};

const NAME: &str = "revolve_bg_nightly";
const PASSWORD: &str = "lent_for_a_while";

#[tokio::test]
async fn login_has_exactly_the_keys_in_may_even_after_a_restart() {
    let mut server = start().await;
    let provider = provider(&server);
    assert_eq!(provider.temporary_users().check_permissions(&nightly_permissions()).await.unwrap(), []);
    for _ in 0..2 {
        provider.temporary_users().install_user(&temporary_user(nightly_permissions())).await.unwrap();
    }
    server.restart().await;
    assert_eq!(provider.inspector().granted_rights(NAME).await.unwrap(), nightly_permissions().rights());
    let mut session = server.open(NAME, PASSWORD).await.unwrap();
    for command in ["PING", "STRLEN in:1", "SET out:1 x", "INCR both:1", "EXISTS both:1", "DEL out:1"] {
        assert!(session.command(command).await.is_ok(), "{command}");
    }
    let forbidden = "SET in:1 x,DEL in:1,GET out:1,STRLEN out:1,SET out:1 x GET,GETDEL out:1,XAUTOCLAIM out:1 g c 0 0,GET other,RENAME in:1 out:1,\
        KEYS *,SCAN 0,RANDOMKEY,DBSIZE,FLUSHALL,FLUSHDB,SORT in:1,SORT_RO in:1,EVAL return 0,FCALL f 0,SELECT 1,MOVE both:1 1,\
        COPY both:1 out:1,PUBLISH in:1 x,SUBSCRIBE in:1,MONITOR,INFO,CLIENT LIST,CONFIG GET dir,ACL LIST";
    for command in forbidden.split(',') {
        assert!(session.command(command).await.unwrap_err().starts_with("-NOPERM"), "{command}");
    }
    provider.temporary_users().remove_user(NAME, "nightly").await.unwrap();
    assert!(server.open(NAME, PASSWORD).await.is_err());

    let all = || ["*".to_owned(), "a".to_owned()].into();
    provider
        .temporary_users()
        .install_user(&temporary_user(LeasePermissions {
            read: all(),
            write: all(),
            ..nightly_permissions()
        }))
        .await
        .unwrap();
    server.restart().await;
    assert!(server.open(NAME, PASSWORD).await.unwrap().command("INCR any").await.is_ok());
    let permanent_rights =
        [AccessAction::Read, AccessAction::Write].map(|action| AccessRight::new(action, "app:*"));
    assert_eq!(provider.inspector().granted_rights("app").await.unwrap(), permanent_rights.into());
}

#[tokio::test]
async fn refusals_are_reported_per_user_without_data_and_commands_per_server() {
    let server = start().await;
    let provider = provider(&server);
    let user = temporary_user(nightly_permissions());
    provider.temporary_users().install_user(&user).await.unwrap();
    provider.verify(&user.login).await.unwrap();
    let unmeasured = provider.inspector().access_stats(NAME).await.unwrap();
    assert_eq!(unmeasured.coverage, UsageCoverage::Unmeasured);
    server.run(unmeasured.gap.split_once("run: ").unwrap().1).await;

    let mut session = server.open(NAME, PASSWORD).await.unwrap();
    session.command("SET out:1 x").await.unwrap();
    for command in ["GET session:token-1", "GET session:token-2", "GET token-3", "KEYS *"] {
        session.command(command).await.unwrap_err();
    }
    let usage = provider.inspector().access_stats(NAME).await.unwrap();
    let refused = [("command keys", 1), ("key *", 1), ("key session:*", 2)];
    assert_eq!(
        usage.refused,
        refused.map(|(object, count)| (AccessRight::new(AccessAction::Other, object), count))
    );
    assert!(usage.coverage == UsageCoverage::Partial && usage.used.is_empty(), "{usage:?}");
    assert!(usage.gap.contains("all users together (reads: 0, writes: 1)"), "{usage:?}");
    assert_eq!(provider.inspector().access_stats("app").await.unwrap().refused, []);
}

#[tokio::test]
async fn limits_that_redis_cannot_enforce_are_refused_or_reported() {
    let server = start().await;
    let provider = provider(&server);
    let columns = [("in:*".to_owned(), ["id".to_owned()].into())].into();
    let rules = ["a +@all".to_owned()].into();
    for may in [
        LeasePermissions { columns, ..nightly_permissions() },
        LeasePermissions { write: rules, ..nightly_permissions() },
    ] {
        assert_eq!(
            provider.temporary_users().check_permissions(&may).await.unwrap()[0].severity,
            IssueSeverity::Refused
        );
        provider.temporary_users().install_user(&temporary_user(may)).await.unwrap_err();
    }
    assert!(server.open(NAME, PASSWORD).await.is_err());
    server.run("ACL SETUSER default nopass").await;
    let issues = provider.temporary_users().check_permissions(&nightly_permissions()).await.unwrap();
    server.run(issues[0].fix.as_deref().unwrap()).await;
    assert_eq!(provider.temporary_users().check_permissions(&nightly_permissions()).await.unwrap(), []);
}

/// Checks that the login has its ACL rules on every server, discovered through the first, and that refusals are summed.
pub async fn check_lease_permissions_on_all(servers: &[&Redis]) {
    let provider = provider(servers[0]);
    provider.temporary_users().install_user(&temporary_user(nightly_permissions())).await.unwrap();
    for server in servers {
        server.run("ACL SETUSER revolve +acl|log").await;
        let mut session = server.open(NAME, PASSWORD).await.unwrap();
        let read = session.command("STRLEN in:1").await;
        assert!(read.as_ref().map_or_else(|error| error.starts_with("-MOVED"), |_| true), "{read:?}");
        if read.is_err() {
            assert!(session.read("CLUSTER NODES").await.is_ok());
        }
        assert!(session.command("STRLEN out:1").await.unwrap_err().starts_with("-NOPERM"));
    }
    let count = u64::try_from(servers.len()).unwrap();
    assert_eq!(
        provider.inspector().access_stats(NAME).await.unwrap().refused,
        [(AccessRight::new(AccessAction::Other, "key out:*"), count)]
    );
    provider.temporary_users().remove_user(NAME, "nightly").await.unwrap();
    for server in servers {
        assert!(server.open(NAME, PASSWORD).await.is_err());
    }
}

fn provider(server: &Redis) -> Box<dyn Provider> {
    connect(&test_target(server, overlapping(), &App(server)))
}

fn nightly_permissions() -> LeasePermissions {
    LeasePermissions {
        read: ["in:*".to_owned(), "both:*".to_owned()].into(),
        write: ["out:*".to_owned(), "both:*".to_owned()].into(),
        ..LeasePermissions::default()
    }
}

fn temporary_user(may: LeasePermissions) -> TemporaryUser {
    let login = Login::new(NAME, SecretString::from(PASSWORD));
    TemporaryUser { login, role: "nightly".into(), permissions: Some(may), valid_until: Time(0) }
}
