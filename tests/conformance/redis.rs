//! Tests against a single Redis server with two passwords per user. The `servers` module covers multi-server setups.

pub mod may;
mod restarts;
pub mod servers;
mod sweep;

use std::path::PathBuf;

use async_trait::async_trait;
use harness::{Redis, redis::Connection};
use model::{process::attempt::FailureClass, resource::credential::Strategy, time::Time};
use provider_conformance::{ApplicationSession, BoxError, TestApplication};
use provider_sdk::{
    InstallRequest, IssueSeverity, Login, LoginActivity, Material, NodeSettings, PreflightIssue, Probe,
    Provider, Requirements, RetireRequest, target,
};
use secrecy::SecretString;

use super::{
    checks,
    exam::{TestTarget, assert_covered},
};

pub struct App<'a>(pub &'a Redis);
struct OpenSession(Connection);

#[async_trait]
impl TestApplication for App<'_> {
    async fn open(&self, login: &Login) -> Result<Box<dyn ApplicationSession>, BoxError> {
        let connection = self.0.open(&login.principal, login.password()).await?;
        Ok(Box::new(OpenSession(connection)))
    }
}

#[async_trait]
impl ApplicationSession for OpenSession {
    async fn is_alive(&mut self) -> bool {
        // A cluster member may redirect the command to another member.
        self.0.command("SET app:key 1").await.map_or_else(|error| error.starts_with("-MOVED"), |_| true)
    }
}

/// Starts a server with the application's users and a least-privilege user for Revolve.
async fn start() -> Redis {
    let server = Redis::start("superuser").await;
    create_users(&server).await;
    server
}

pub async fn create_users(server: &Redis) {
    for user in ["app", "app_a", "app_b", "operators"] {
        server.run(&format!("ACL SETUSER {user} off ~app:* -@all +@read +@write")).await;
    }
    server
        .run(
            "ACL SETUSER revolve on >administrator +acl|dryrun +acl|list +acl|setuser +acl|deluser +acl|save \
             +client|kill +client|list +cluster|nodes +config|get +config|rewrite +info",
        )
        .await;
}

pub fn test_target<'a>(server: &Redis, strategy: Strategy, application: &'a App<'a>) -> TestTarget<'a> {
    TestTarget {
        kind: "redis",
        params: [
            ("host", "127.0.0.1".to_owned()),
            ("port", server.port().to_string()),
            ("admin_user", "revolve".to_owned()),
        ]
        .into(),
        password: Some("administrator"),
        strategy,
        role: Some("operators"),
        application: Some(application),
        node: NodeSettings::default(),
        outage: None,
    }
}

pub fn connect(subject: &TestTarget<'_>) -> Box<dyn Provider> {
    let access = SecretString::from("administrator").into();
    target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap()
}

pub fn overlapping() -> Strategy {
    Strategy::Overlapping { username: "app".into() }
}

pub fn login(password: &str) -> Login {
    Login::new("app", SecretString::from(password))
}

#[tokio::test]
async fn redis_passes_the_conformance_suite() {
    let server = start().await;
    let application = App(&server);
    let reports = test_target(&server, overlapping(), &application).run_suite().await;
    let alternating = Strategy::AlternatingUsers { usernames: ["app_a".into(), "app_b".into()] };
    for strategy in [alternating, Strategy::SingleUser { username: "app".into() }] {
        test_target(&server, strategy, &application).run_suite().await;
    }
    let admin = Login::new("revolve", SecretString::from("administrator"));
    checks::admin_is_never_disabled(&*connect(&test_target(&server, overlapping(), &application)), &admin)
        .await;
    assert_covered("redis", "Redis 7.0", &reports);
}

#[tokio::test]
async fn rotation_survives_a_redis_restart() {
    let mut server = start().await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let (old, new) = (login("the_old_password"), login("the_new_password"));
    for login in [&old, &new] {
        provider.install(&InstallRequest::initial(login)).await.unwrap();
    }
    server.restart().await;
    assert_eq!((provider.probe(&old).await, provider.probe(&new).await), (Probe::Live, Probe::Live));
    provider.retire(&RetireRequest { login: &old, survivor: Some(&new) }).await.unwrap();
    server.restart().await;
    assert!(matches!(provider.probe(&old).await, Probe::Refused(_)));
    assert_eq!(provider.probe(&new).await, Probe::Live);
}

#[tokio::test]
async fn missing_permissions_get_one_fix_and_admin_roles_are_refused() {
    let server = start().await;
    server.run("ACL SETUSER revolve -client|kill -acl|save").await;
    server.run("ACL SETUSER operators +@admin").await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let strategy = overlapping();
    let requirements =
        Requirements { break_glass_roles: &["operators".to_owned()], ..Requirements::rotation(&strategy) };
    let missing = provider.check(requirements).await.unwrap();
    assert_eq!(missing.len(), 1, "{missing:?}");
    server.run(missing[0].fix.as_ref().unwrap()).await;
    let refused = provider.check(requirements).await.unwrap();
    assert_eq!(
        refused.iter().map(|issue| issue.severity).collect::<Vec<_>>(),
        [IssueSeverity::Refused],
        "{refused:?}"
    );
    server.run(refused[0].fix.as_ref().unwrap()).await;
    assert_eq!(provider.check(requirements).await.unwrap(), Vec::<PreflightIssue>::new());
}

#[tokio::test]
async fn tls_works_only_with_a_trusted_certificate() {
    let (server, other) = tokio::join!(start(), start());
    let application = App(&server);
    let mut subject = test_target(&server, overlapping(), &application);
    subject.params.insert("port", server.tls_port().to_string());
    subject.params.insert("ca_file", server.certificate().display().to_string());
    let new = login("the_new_password");
    let provider = connect(&subject);
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    provider.verify(&new).await.unwrap();
    subject.params.insert("ca_file", other.certificate().display().to_string());
    let fault = connect(&subject).install(&InstallRequest::initial(&new)).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::Permanent, "{fault}");
    checks::tls_modes(&subject, &SecretString::from("administrator").into(), &server.certificate()).await;
}

#[tokio::test]
async fn second_user_is_created_and_repaired_unless_it_is_in_use() {
    let server = start().await;
    let (application, strategy) =
        (App(&server), Strategy::AlternatingUsers { usernames: ["app".into(), "two".into()] });
    let mut subject = test_target(&server, strategy.clone(), &application);
    let unmanaged = connect(&subject);
    subject.params.insert("manage_second_user", "true".into());
    let managed = connect(&subject);
    let (first, second) =
        (login("the_old_password"), Login::new("two", SecretString::from("the_new_password")));
    let in_use = |current| Requirements { current: Some(current), ..Requirements::rotation(&strategy) };

    let fault = unmanaged.preflight(in_use(&first)).await.unwrap_err();
    assert!(
        fault.message.contains("manage_second_user: true") && fault.message.contains("~app:*"),
        "{fault}"
    );
    managed.preflight(in_use(&first)).await.unwrap();
    managed.install(&InstallRequest::initial(&second)).await.unwrap();
    server.open("two", second.password()).await.unwrap().command("SET app:key 1").await.unwrap();

    server.run("ACL SETUSER two ~more:*").await;
    checks::assert_rights_lost(&*managed, ["two", "app"], "`~more:*`").await;
    assert_eq!(checks::lost_rights(&*managed, ["app", "two"]).await, "");
    let fault = managed.preflight(in_use(&second)).await.unwrap_err();
    assert!(fault.message.contains("may be in use"), "{fault}");
    managed.preflight(in_use(&first)).await.unwrap();
    assert_eq!(unmanaged.check(in_use(&first)).await.unwrap(), []);
}

#[tokio::test]
async fn client_certificate_is_presented_when_redis_requires_one() {
    let server = start().await;
    server.run("CONFIG SET tls-auth-clients yes").await;
    let application = App(&server);
    let mut subject = test_target(&server, overlapping(), &application);
    subject.params.insert("port", server.tls_port().to_string());
    subject.params.insert("ca_file", server.certificate().display().to_string());
    let read = |path: PathBuf| SecretString::from(std::fs::read_to_string(path).unwrap());
    let access = [
        ("password", SecretString::from("administrator")),
        ("client_certificate", read(server.certificate())),
        ("client_key", read(server.certificate().with_extension("key"))),
    ];
    let access = Material::new(access.map(|(name, secret)| (name.to_owned(), secret)));
    let provider = target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap();
    assert_eq!(provider.check(Requirements::rotation(&overlapping())).await.unwrap(), []);
    let fault = connect(&subject).check(Requirements::rotation(&overlapping())).await.unwrap_err();
    assert!(fault.message.contains("client_certificate"), "{fault}");
}

#[tokio::test]
async fn every_password_in_use_stays_until_the_overlap_ends() {
    let server = start().await;
    server.run("ACL SETUSER app on nopass").await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let [used, other, new] = ["the_password_in_use", "another_password", "the_new_password"].map(login);
    let strategy = overlapping();
    let requirements = Requirements { current: Some(&used), ..Requirements::rotation(&strategy) };
    let fault = provider.preflight(requirements).await.unwrap_err();
    assert!(fault.message.contains("needs no password"), "{fault}");
    server.run("ACL SETUSER app >the_password_in_use >another_password").await;
    provider.preflight(requirements).await.unwrap();
    let adopted =
        Requirements { current: Some(&used), candidate: Some(&new), ..Requirements::rotation(&strategy) };
    let fault = provider.preflight(adopted).await.unwrap_err();
    assert!(fault.message.contains("`app` has other passwords"), "{fault}");
    // A repeated install, a later rotation and the replacement of a revoked password go ahead.
    provider.preflight(Requirements { candidate: Some(&other), ..adopted }).await.unwrap();
    provider
        .preflight(Requirements { verified_age: Some(model::time::Span::days(1)), ..adopted })
        .await
        .unwrap();
    provider.preflight(Requirements { current: None, ..adopted }).await.unwrap();
    provider
        .install(&InstallRequest { current: Some(&used), ..InstallRequest::initial(&new) })
        .await
        .unwrap();
    for login in [&used, &other, &new] {
        assert_eq!(provider.probe(login).await, Probe::Live);
    }
    provider.retire(&RetireRequest { login: &used, survivor: Some(&new) }).await.unwrap();
    for login in [&used, &other] {
        assert!(matches!(provider.probe(login).await, Probe::Refused(_)));
    }
    assert_eq!(provider.probe(&new).await, Probe::Live);
}

#[tokio::test]
async fn clients_that_use_a_login_are_reported() {
    let server = start().await;
    server.run("ACL SETUSER app on >the_old_password +client|setname").await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let a_minute_ago = Time(u64::try_from(harness::certificates::now().as_millis()).unwrap() - 60_000);
    let old = login("the_old_password");
    assert_eq!(provider.inspector().logins_since(&old, a_minute_ago).await.unwrap(), LoginActivity::Idle);
    let mut open = server.open("app", old.password()).await.unwrap();
    open.command("CLIENT SETNAME billing").await.unwrap();
    let activity = provider.inspector().logins_since(&old, a_minute_ago).await.unwrap();
    assert_eq!(activity, LoginActivity::Active("127.0.0.1 (`billing`): 1 connection".into()));
    server.run("ACL SETUSER revolve -client|list").await;
    assert_eq!(
        provider.inspector().list_sessions().await.unwrap_err().class,
        model::process::attempt::FailureClass::RejectedByTarget
    );
    assert_eq!(
        provider.inspector().logins_since(&old, a_minute_ago).await.unwrap(),
        LoginActivity::Unsupported
    );
}

#[tokio::test]
async fn rotation_works_when_the_config_command_is_disabled() {
    let server = Redis::start_with("superuser", |_| "rename-command CONFIG \"\"\n".to_owned()).await;
    server.run("ACL SETUSER app off ~app:* -@all +@read +@write").await;
    server.run("ACL SETUSER revolve on >administrator +acl +client +info").await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let issues = provider.check(Requirements::rotation(&overlapping())).await.unwrap();
    assert_eq!(
        issues.iter().map(|issue| issue.severity).collect::<Vec<_>>(),
        [IssueSeverity::Notice],
        "{issues:?}"
    );
    assert!(issues[0].message.contains("lost when it restarts"), "{issues:?}");
    let new = login("the_new_password");
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    provider.verify(&new).await.unwrap();
}

#[tokio::test]
async fn role_with_access_to_all_keys_is_detected() {
    let server = Redis::start("superuser").await;
    create_users(&server).await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    for (rules, is_wide) in [("~app:*", false), ("allkeys", true), ("%R~*", true), ("~a (~* +get)", true)] {
        server.run(&format!("ACL SETUSER operators resetkeys clearselectors {rules}")).await;
        assert_eq!(
            provider.temporary_users().right_to_all_data("operators").await.unwrap().is_some(),
            is_wide,
            "{rules}"
        );
    }
}

#[tokio::test]
async fn disabled_user_loses_its_sessions_even_if_the_change_cannot_be_saved() {
    let server = start().await;
    server.run("ACL SETUSER app on >the_old_password").await;
    server.run("ACL SETUSER revolve -config|rewrite").await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    let old = login("the_old_password");
    let mut session = server.open("app", old.password()).await.unwrap();
    provider.retire(&RetireRequest { login: &old, survivor: None }).await.unwrap_err();
    assert!(session.command("SET app:key 1").await.is_err());
}

#[tokio::test]
async fn server_with_an_acl_file_needs_no_right_to_rewrite_its_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users.acl");
    std::fs::write(&file, "user default on >superuser ~* &* +@all\n").unwrap();
    let server = Redis::start_with("superuser", |_| format!("aclfile {}\n", file.display())).await;
    create_users(&server).await;
    server.run("ACL SETUSER revolve -config|rewrite").await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    assert_eq!(provider.check(Requirements::rotation(&overlapping())).await.unwrap(), []);
    provider.install(&InstallRequest::initial(&login("the_new_password"))).await.unwrap();
}
