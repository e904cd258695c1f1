//! Tests against MariaDB: two passwords per user, alternating users, and the problems that can block a rotation.

pub mod may;
mod rotation_steps;
pub mod second_user;
mod sweep;
mod unobserved;

use std::time::Duration;

use async_trait::async_trait;
use harness::{MySql, eventually, mysql::Client};
use model::{process::attempt::FailureClass, resource::credential::Strategy, time::Time};
use provider_conformance::{ApplicationSession, BoxError, TestApplication};
use provider_sdk::{
    ClosedSessions, InstallRequest, IssueSeverity, Login, LoginActivity, Material, NodeSettings,
    PreflightIssue, Probe, Provider, Requirements, RetireRequest, TemporaryUser, target,
};
use secrecy::SecretString;

use super::{
    checks,
    exam::{TestTarget, assert_covered},
    topologies::mysql::start_mariadb_replication,
};

pub const SETUP: &str = "CREATE USER revolve@'%' IDENTIFIED BY 'administrator'; \
    GRANT CREATE USER, PROCESS, CONNECTION ADMIN, REPLICATION MASTER ADMIN ON *.* TO revolve@'%'; \
    GRANT SELECT ON mysql.* TO revolve@'%'; \
    CREATE DATABASE shop; CREATE ROLE orders; GRANT ALL ON shop.* TO orders; \
    GRANT orders TO revolve@'%' WITH ADMIN OPTION; \
    CREATE USER app@'%' ACCOUNT LOCK; GRANT SELECT ON shop.* TO app@'%'; \
    CREATE USER app_a@'%' ACCOUNT LOCK; GRANT orders TO app_a@'%'; SET DEFAULT ROLE orders FOR app_a@'%'; \
    CREATE USER app_b@'%' ACCOUNT LOCK; GRANT orders TO app_b@'%'; SET DEFAULT ROLE orders FOR app_b@'%'";
pub const TIMEOUT: Duration = Duration::from_secs(30);

pub struct App<'a>(pub &'a MySql);
struct OpenSession(Client);

#[async_trait]
impl TestApplication for App<'_> {
    async fn open(&self, login: &Login) -> Result<Box<dyn ApplicationSession>, BoxError> {
        let client = self.0.open(&login.principal, login.password()).await?;
        Ok(Box::new(OpenSession(client)))
    }
}

#[async_trait]
impl ApplicationSession for OpenSession {
    async fn is_alive(&mut self) -> bool {
        self.0.query("SELECT 1").await.is_ok()
    }
}

pub fn test_target<'a>(server: &MySql, strategy: Strategy, application: &'a App<'a>) -> TestTarget<'a> {
    TestTarget {
        kind: "mysql",
        params: [
            ("host", "127.0.0.1".to_owned()),
            ("port", server.port().to_string()),
            ("database", "shop".to_owned()),
            ("admin_user", "revolve".to_owned()),
        ]
        .into(),
        password: Some("administrator"),
        strategy,
        role: Some("orders"),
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

pub fn alternating() -> Strategy {
    Strategy::AlternatingUsers { usernames: ["app_a".into(), "app_b".into()] }
}

pub fn login(user: &str, password: &str) -> Login {
    Login::new(user, SecretString::from(password))
}

#[tokio::test]
async fn mariadb_passes_the_conformance_suite() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    let application = App(&server);
    let reports = test_target(&server, overlapping(), &application).run_suite().await;
    for strategy in [alternating(), Strategy::SingleUser { username: "app".into() }] {
        test_target(&server, strategy, &application).run_suite().await;
    }
    assert_eq!(server.run("SELECT User FROM mysql.user WHERE User LIKE 'revolve\\_%'").await, "");
    checks::admin_is_never_disabled(
        &*connect(&test_target(&server, alternating(), &application)),
        &login("revolve", "administrator"),
    )
    .await;
    assert_covered("mysql", "MariaDB 10.11, MySQL 9.6", &reports);
}

#[tokio::test]
async fn an_adopted_password_is_not_rotated_while_its_user_has_another() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server
        .run(
            "CREATE USER two@'%' IDENTIFIED VIA mysql_native_password USING PASSWORD('in use') \
             OR mysql_native_password USING PASSWORD('prepared') OR unix_socket; GRANT SELECT ON shop.* TO two@'%'",
        )
        .await;
    check_other_password_blocks(&server).await;
}

/// The user `two` has the passwords `in use` and `prepared`.
pub async fn check_other_password_blocks(server: &MySql) {
    let (application, strategy) = (App(server), Strategy::Overlapping { username: "two".into() });
    let provider = connect(&test_target(server, strategy.clone(), &application));
    let [used, other, new] = ["in use", "prepared", "the new one"].map(|password| login("two", password));
    let adopted =
        Requirements { current: Some(&used), candidate: Some(&new), ..Requirements::rotation(&strategy) };
    let fault = provider.preflight(adopted).await.unwrap_err();
    assert!(fault.message.contains("has other passwords"), "{fault}");
    // A repeated install and the replacement of a revoked password go ahead.
    provider.preflight(Requirements { candidate: Some(&other), ..adopted }).await.unwrap();
    provider.preflight(Requirements { current: None, ..adopted }).await.unwrap();
}

#[tokio::test]
async fn missing_privileges_are_reported_with_the_grants_that_fix_them() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server
        .run("REVOKE PROCESS, CONNECTION ADMIN ON *.* FROM revolve@'%'; GRANT UPDATE ON shop.* TO app_a@'%'")
        .await;
    server.run("REVOKE ADMIN OPTION FOR orders FROM revolve@'%'").await;
    let application = App(&server);
    let subject = test_target(&server, alternating(), &application);
    let provider = connect(&subject);
    let strategy = alternating();
    let requirements =
        Requirements { break_glass_roles: &["orders".to_owned()], ..Requirements::rotation(&strategy) };
    let issues = provider.check(requirements).await.unwrap();
    assert_eq!(
        provider.inspector().list_sessions().await.unwrap_err().class,
        model::process::attempt::FailureClass::RejectedByTarget
    );
    let fixes: Vec<String> = issues.into_iter().filter_map(|issue| issue.fix).collect();
    for statement in &fixes {
        server.run(statement).await;
    }
    assert_eq!(fixes.len(), 4, "{fixes:#?}");
    let remaining = provider.check(requirements).await.unwrap();
    let [notice] = &remaining[..] else { panic!("{remaining:#?}") };
    assert_eq!(notice.severity, IssueSeverity::Notice);
    assert!(notice.message.contains("DEFINER = CURRENT_ROLE"), "{notice:?}");
}

#[tokio::test]
async fn server_at_its_connection_limit_is_rotated_and_old_sessions_closed() {
    let server = MySql::mariadb(&["--max-connections=10"]).await;
    server.run(SETUP).await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let (old, new) = (login("app", "the old password"), login("app", "the new password"));
    provider.install(&InstallRequest::initial(&old)).await.unwrap();
    let mut sessions = Vec::new();
    while let Ok(client) = server.open("app", old.password()).await {
        sessions.push(client);
    }
    assert!(sessions.len() > 5, "{}", sessions.len());

    // Only one connection is reserved for admins, and the previous admin session may take a moment to close.
    eventually("the new password to be installed", TIMEOUT, async || {
        provider.install(&InstallRequest::initial(&new)).await
    })
    .await;
    let probe = provider.probe(&new).await;
    assert!(matches!(probe, Probe::Unknown(_)), "a probe of a full server is inconclusive: {probe:?}");
    let retirement = RetireRequest { login: &old, survivor: Some(&new) };
    eventually("the old password to be retired", TIMEOUT, async || provider.retire(&retirement).await).await;
    let closed =
        eventually("the old sessions to be closed", TIMEOUT, async || provider.sever(&retirement).await)
            .await;
    assert_eq!(usize::try_from(closed.count).unwrap(), sessions.len());
    for client in &mut sessions {
        assert!(client.query("SELECT 1").await.is_err());
    }
    assert_eq!(provider.probe(&new).await, Probe::Live);
    assert!(matches!(provider.probe(&old).await, Probe::Refused(_)));
}

#[tokio::test]
async fn user_that_holds_the_global_read_lock_is_retired() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server.run("GRANT RELOAD ON *.* TO app@'%'").await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let old = login("app", "the old password");
    provider.install(&InstallRequest::initial(&old)).await.unwrap();
    let mut session = server.open("app", old.password()).await.unwrap();
    session.query("FLUSH TABLES WITH READ LOCK").await.unwrap();
    provider.retire(&RetireRequest { login: &old, survivor: None }).await.unwrap();
    assert!(session.query("SELECT 1").await.is_err());
    assert!(matches!(provider.probe(&old).await, Probe::Refused(_)));
}

#[tokio::test]
async fn password_rejected_by_policy_changes_nothing_and_is_not_leaked() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server.run("INSTALL SONAME 'simple_password_check'").await;
    let application = App(&server);
    let provider = connect(&test_target(&server, alternating(), &application));

    let overlapping = overlapping();
    let issues = provider.check(Requirements::rotation(&overlapping)).await.unwrap();
    let refused: Vec<&PreflightIssue> =
        issues.iter().filter(|issue| issue.severity == IssueSeverity::Refused).collect();
    assert!(refused.len() == 1 && refused[0].message.contains("simple_password_check"), "{issues:?}");

    provider.preflight(Requirements::rotation(&alternating())).await.unwrap();
    let incomplete = Strategy::AlternatingUsers { usernames: ["app_a".into(), "absent".into()] };
    let mut managed = test_target(&server, incomplete.clone(), &application);
    managed.params.insert("manage_second_user", "true".into());
    let fault = connect(&managed).preflight(Requirements::rotation(&incomplete)).await.unwrap_err();
    assert!(fault.message.contains("the server validates passwords"), "{fault}");

    let weak = login("app_a", "OnlyLettersAnd1Digit");
    let fault = provider.install(&InstallRequest::initial(&weak)).await.unwrap_err();
    assert!(
        fault.message.contains("simple_password_check") && !fault.message.contains(weak.password()),
        "{fault}"
    );
    assert!(matches!(provider.probe(&weak).await, Probe::Refused(_)));

    let strong = login("app_a", r"Letters'and\1Digit");
    provider.install(&InstallRequest::initial(&strong)).await.unwrap();
    provider.verify(&strong).await.unwrap();
    provider.retire(&RetireRequest { login: &strong, survivor: None }).await.unwrap();
    assert!(matches!(provider.probe(&strong).await, Probe::Refused(_)));
}

#[tokio::test]
async fn login_is_retired_on_undeclared_replicas() {
    let (primary, replica) = tokio::join!(
        MySql::mariadb(&["--server-id=1", "--log-bin=changes"]),
        MySql::mariadb(&["--server-id=2", "--read-only"]),
    );
    start_mariadb_replication(&replica, &primary).await;
    primary.run(SETUP).await;
    let application = App(&primary);
    let mut subject = test_target(&primary, overlapping(), &application);
    let provider = connect(&subject);
    let replica_address = format!("127.0.0.1:{}", replica.port());
    eventually("the replica to be discovered", TIMEOUT, async || {
        let places = provider.places().await.unwrap();
        places.iter().any(|place| place.name == replica_address && place.unavailable_reason.is_none())
    })
    .await;
    assert_eq!(provider.inspector().hidden_sessions().await.unwrap(), None);

    let (old, new) = (login("app", "the old password"), login("app", "the new password"));
    provider.install(&InstallRequest::initial(&old)).await.unwrap();
    let verified = provider.verify(&old).await.unwrap();
    assert!(
        verified.places.iter().any(|(place, probe)| *place == replica_address && *probe == Probe::Live),
        "{verified:?}"
    );
    let mut session = replica.open("app", old.password()).await.unwrap();
    replica.run("STOP SLAVE SQL_THREAD").await;
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    let at_replica = async || {
        let places = provider.verify(&new).await.unwrap().places;
        places.into_iter().find(|(place, _)| *place == replica_address).unwrap().1
    };
    assert!(at_replica().await.is_lagging());
    // The stopped replica stands in for a proxy with its own password list.
    let mut proxied = test_target(&primary, overlapping(), &application);
    proxied.params.insert("consumer_port", replica.port().to_string());
    let proxied = connect(&proxied);
    assert_eq!(proxied.probe_for_consumers(&old).await, Some((replica_address.clone(), Probe::Live)));
    assert!(matches!(proxied.probe_for_consumers(&new).await, Some((_, Probe::Refused(_)))));
    replica.run("START SLAVE SQL_THREAD").await;
    eventually("the new password at the replica", TIMEOUT, async || at_replica().await == Probe::Live).await;
    let retirement = RetireRequest { login: &old, survivor: Some(&new) };
    provider.retire(&retirement).await.unwrap();
    assert_eq!(provider.sever(&retirement).await.unwrap(), ClosedSessions::from(1));
    assert!(session.query("SELECT 1").await.is_err());
    eventually("every server to refuse the old login", TIMEOUT, async || {
        let probes = provider.probe_everywhere(&old).await;
        probes.len() == 2 && probes.iter().all(|(_, probe)| matches!(probe, Probe::Refused(_)))
    })
    .await;

    // An admin that may not list the replicas' addresses can still detect that there are replicas.
    primary.run("REVOKE REPLICATION MASTER ADMIN ON *.* FROM revolve@'%'").await;
    assert!(provider.inspector().hidden_sessions().await.unwrap().unwrap().contains("endpoints"));
    subject.params.insert("endpoints", replica_address);
    assert_eq!(connect(&subject).inspector().hidden_sessions().await.unwrap(), None);
    let follower = Strategy::SingleUser { username: "replica".into() };
    let issues = connect(&subject).check(Requirements::rotation(&follower)).await.unwrap();
    assert!(issues.iter().any(|issue| issue.message.contains("replicas log in as")), "{issues:?}");
}

#[tokio::test]
async fn accounts_with_the_same_name_rotate_together_and_keep_their_plugin() {
    let server = MySql::mariadb(&["--plugin-load-add=auth_ed25519"]).await;
    server.run(SETUP).await;
    let with = "IDENTIFIED VIA ed25519 USING PASSWORD('leaked')";
    server
        .run(&format!(
            "CREATE USER far@'%' {with}, far@'10.%' {with}, far@'10.1.%' IDENTIFIED BY 'its own'; \
            GRANT SELECT ON shop.* TO far@'%'"
        ))
        .await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let (leaked, new) = (login("far", "leaked"), login("far", "the new one"));
    let strategy = Strategy::Overlapping { username: "far".into() };
    let fault = provider.preflight(Requirements::rotation(&strategy)).await.unwrap_err();
    assert!(fault.message.contains("alternating-users"), "{fault}");
    let strategy = Strategy::SingleUser { username: "far".into() };
    provider.preflight(Requirements::rotation(&strategy)).await.unwrap();
    provider
        .install(&InstallRequest { current: Some(&leaked), ..InstallRequest::initial(&new) })
        .await
        .unwrap();
    provider.verify(&new).await.unwrap();
    let probes = provider.probe_everywhere(&new).await;
    assert!(matches!(&probes[..], [(_, Probe::Live), (_, Probe::Admitted(_))]), "{probes:?}");
    provider.retire(&RetireRequest { login: &leaked, survivor: Some(&new) }).await.unwrap();
    let probes = provider.probe_everywhere(&leaked).await;
    assert!(matches!(&probes[..], [(_, Probe::Refused(_)), (_, Probe::Refused(_))]), "{probes:?}");

    provider.retire(&RetireRequest { login: &new, survivor: None }).await.unwrap();
    assert!(matches!(provider.probe(&new).await, Probe::Refused(_)));
    let last = login("far", "the last one");
    provider.install(&InstallRequest::initial(&last)).await.unwrap();
    let probes = provider.probe_everywhere(&last).await;
    assert!(
        matches!(&probes[..], [(_, Probe::Live), (_, Probe::Admitted(_))]),
        "both should be unlocked: {probes:?}"
    );
    let plugins =
        "SELECT Host, JSON_VALUE(Priv, '$.plugin') FROM mysql.global_priv WHERE User = 'far' ORDER BY Host";
    let plugins = server.run(plugins).await;
    assert_eq!(plugins, "%\ted25519\n10.%\ted25519\n10.1.%\tmysql_native_password");
}

mod suite_topologies {
    use super::{App, MySql, Probe, SETUP, connect, login, overlapping, test_target};

    /// About four of the server's random challenges end with a zero byte.
    #[tokio::test]
    async fn a_working_ed25519_password_is_never_reported_as_refused() {
        let server = MySql::mariadb(&["--plugin-load-add=auth_ed25519"]).await;
        server.run(SETUP).await;
        server.run("ALTER USER app@'%' IDENTIFIED VIA ed25519 USING PASSWORD('right') ACCOUNT UNLOCK").await;
        let application = App(&server);
        let provider = connect(&test_target(&server, overlapping(), &application));
        for _ in 0..1_000 {
            assert_eq!(provider.probe(&login("app", "right")).await, Probe::Live);
        }
        println!("{}", server.run("SHOW GLOBAL STATUS LIKE 'Aborted_connects'").await);
        assert!(matches!(provider.probe(&login("app", "wrong")).await, Probe::Refused(_)));
    }

    /// Without repeats, each count would be about six. One refusal is tolerated, because two in a row are possible.
    #[tokio::test]
    async fn ed25519_logins_of_the_admin_of_an_adoption_and_at_a_proxy_are_repeated() {
        let server = MySql::mariadb(&["--plugin-load-add=auth_ed25519"]).await;
        server.run(SETUP).await;
        for user in ["app", "revolve"] {
            let with = "IDENTIFIED VIA ed25519 USING PASSWORD('administrator')";
            server.run(&format!("ALTER USER {user}@'%' {with} ACCOUNT UNLOCK")).await;
        }
        let application = App(&server);
        let mut subject = test_target(&server, overlapping(), &application);
        subject.params.insert("consumer_host", "localhost".to_owned());
        let provider = connect(&subject);
        subject.params.insert("admin_user", "app".to_owned());
        let (adoption, app) = (connect(&subject), login("app", "administrator"));
        let mut refusals = [0; 3];
        for _ in 0..1_500 {
            refusals[0] += u32::from(provider.inspector().hidden_sessions().await.is_err());
            refusals[1] += u32::from(adoption.probe(&app).await != Probe::Live);
            refusals[2] += u32::from(provider.probe_for_consumers(&app).await.unwrap().1 != Probe::Live);
        }
        assert!(refusals.iter().all(|count| *count <= 1), "{refusals:?}");
    }

    #[tokio::test]
    async fn a_wrong_admin_password_is_repeated_only_once() {
        let server = MySql::mariadb(&["--max-password-errors=4"]).await;
        server.run(SETUP).await;
        server.run("ALTER USER app@'%' IDENTIFIED BY 'right' ACCOUNT UNLOCK").await;
        let application = App(&server);
        let mut subject = test_target(&server, overlapping(), &application);
        subject.params.insert("admin_user", "app".to_owned());
        let provider = connect(&subject);
        for _ in 0..2 {
            assert!(provider.inspector().hidden_sessions().await.is_err());
        }
        assert_eq!(provider.probe(&login("app", "right")).await, Probe::Live, "the account is not blocked");
    }
}

/// On Amazon RDS, no user may kill other users' sessions directly. A stored procedure does it instead.
#[tokio::test]
async fn sessions_are_closed_with_the_amazon_rds_procedure() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server.run("REVOKE CONNECTION ADMIN ON *.* FROM revolve@'%'").await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let (strategy, old) = (overlapping(), login("app", "the old password"));
    let fault = provider.preflight(Requirements::rotation(&strategy)).await.unwrap_err();
    assert!(fault.message.contains("may not terminate other users' sessions"), "{fault}");
    server
        .run(
            "CREATE PROCEDURE mysql.rds_kill(IN thread BIGINT) SQL SECURITY DEFINER KILL CONNECTION thread; \
             GRANT EXECUTE ON PROCEDURE mysql.rds_kill TO revolve@'%'",
        )
        .await;
    provider.preflight(Requirements::rotation(&strategy)).await.unwrap();
    provider.install(&InstallRequest::initial(&old)).await.unwrap();
    let mut session = server.open("app", old.password()).await.unwrap();
    let retirement = RetireRequest { login: &old, survivor: None };
    provider.retire(&retirement).await.unwrap();
    assert_eq!(provider.sever(&retirement).await.unwrap().count, 1);
    assert!(session.query("SELECT 1").await.is_err());
}

#[tokio::test]
async fn login_activity_is_detected_even_for_short_sessions() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let old = login("app", "the old password");
    provider.install(&InstallRequest::initial(&old)).await.unwrap();
    let long_ago = async || provider.inspector().logins_since(&old, Time(0)).await.unwrap();
    assert_eq!(long_ago().await, LoginActivity::Idle);
    let _idle = server.open("app", old.password()).await.unwrap();
    let LoginActivity::Active(clients) = long_ago().await else { panic!("the login should be active") };
    assert!(clients.starts_with("1 session from 127.0.0.1"), "{clients}");
    let now = server.run("SELECT UNIX_TIMESTAMP()").await.parse::<u64>().unwrap();
    let later = Time((now + 60) * 1_000);
    assert_eq!(
        provider.inspector().logins_since(&old, later).await.unwrap(),
        LoginActivity::Idle,
        "the session started earlier"
    );
    let (activity, ()) = tokio::join!(provider.inspector().logins_since(&old, later), async {
        for _ in 0..5 {
            server.open("app", old.password()).await.unwrap().query("SELECT SLEEP(0.1)").await.unwrap();
        }
    });
    assert!(
        matches!(activity.unwrap(), LoginActivity::Active(clients) if clients.contains("from 127.0.0.1"))
    );
}

#[tokio::test]
async fn user_that_requires_tls_is_only_rotated_over_tls() {
    let (server, other) = tokio::join!(MySql::mariadb(&[]), MySql::mariadb(&[]));
    server.run(SETUP).await;
    server.run("ALTER USER app@'%' REQUIRE SSL").await;
    let application = App(&server);
    let mut subject = test_target(&server, overlapping(), &application);
    // Without TLS the server also rejects the correct password, which could be mistaken for proof that it is retired.
    let fault = connect(&subject).preflight(Requirements::rotation(&overlapping())).await.unwrap_err();
    assert!(fault.message.contains("tls: verify"), "{fault}");

    subject.params.insert("ca_file", server.certificate().display().to_string());
    let provider = connect(&subject);
    let new = login("app", "the new password");
    provider.preflight(Requirements::rotation(&overlapping())).await.unwrap();
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    provider.verify(&new).await.unwrap();
    subject.params.insert("ca_file", other.certificate().display().to_string());
    let fault = connect(&subject).preflight(Requirements::rotation(&overlapping())).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::Permanent, "{fault}");
    checks::tls_modes(&subject, &SecretString::from("administrator").into(), &server.certificate()).await;
}

#[tokio::test]
async fn user_that_requires_x509_is_rotated_with_a_client_certificate() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    server.run("ALTER USER app@'%' REQUIRE X509").await;
    let application = App(&server);
    let mut subject = test_target(&server, overlapping(), &application);
    subject.params.insert("ca_file", server.certificate().display().to_string());
    let strategy = overlapping();
    let fault = connect(&subject).preflight(Requirements::rotation(&strategy)).await.unwrap_err();
    assert!(fault.message.contains("client_certificate"), "{fault}");

    let read = |name| std::fs::read_to_string(server.certificate().with_file_name(name)).unwrap();
    let access = [
        ("password", "administrator".to_owned()),
        ("client_certificate", read("server.pem")),
        ("client_key", read("server.key")),
    ];
    let access = Material::new(access.map(|(name, text)| (name.to_owned(), text.into())));
    let provider = target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap();
    let new = login("app", "the new password");
    provider.preflight(Requirements::rotation(&strategy)).await.unwrap();
    provider.install(&InstallRequest::initial(&new)).await.unwrap();
    provider.verify(&new).await.unwrap();
}

#[tokio::test]
async fn removing_a_temporary_user_lists_the_objects_it_defined() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    let application = App(&server);
    let provider = connect(&test_target(&server, overlapping(), &application));
    let temporary_login = login("revolve_bg_1_test", "lent for a while");
    let temporary = TemporaryUser {
        login: temporary_login.clone(),
        role: "orders".into(),
        permissions: None,
        valid_until: Time(0),
    };
    provider.temporary_users().install_user(&temporary).await.unwrap();
    let mut session = server.open(&temporary_login.principal, temporary_login.password()).await.unwrap();
    session.query("CREATE VIEW shop.seen AS SELECT 1 AS one").await.unwrap();
    let note = provider.temporary_users().remove_user(&temporary_login.principal, "orders").await.unwrap();
    assert!(note.contains("view shop.seen"), "{note}");
    assert!(provider.temporary_users().remove_user("app", "orders").await.is_err());
}

#[tokio::test]
async fn access_to_all_tables_is_detected_through_nested_roles() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    let provider = connect(&test_target(&server, overlapping(), &App(&server)));
    assert_eq!(provider.temporary_users().right_to_all_data("orders").await.unwrap(), None);
    server.run("CREATE ROLE wide; GRANT SELECT ON *.* TO wide; GRANT wide TO orders").await;
    let right = provider.temporary_users().right_to_all_data("orders").await.unwrap();
    assert_eq!(right.as_deref(), Some("SELECT on *.* for `wide`"));
}
