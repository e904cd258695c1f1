//! Tests against OpenLDAP (several passwords per entry, alternating entries, password policies and a replica), 389 Directory
//! Server, and an Active Directory domain controller.

mod sweep;
mod unobserved;

use std::collections::BTreeMap;

use async_trait::async_trait;
use harness::{DirectoryServer, Samba, Slapd};
use model::{resource::credential::Strategy, time::Span};
use provider_conformance::{BoxError, ServerOutage};
use provider_sdk::{
    InstallRequest, IssueSeverity, Login, LoginActivity, Material, NodeSettings, Probe, Provider,
    Requirements, RetireRequest, target,
};
use secrecy::SecretString;
use tokio::sync::Mutex;

use super::{
    checks,
    exam::{TestTarget, assert_covered},
};

const ADMIN: &str = "cn=revolve,dc=example,dc=com";
const OPERATORS: &str = "cn=operators,ou=groups,dc=example,dc=com";
const ENTRIES: &str = "\
dn: dc=example,dc=com
objectClass: domain
dc: example

dn: ou=people,dc=example,dc=com
objectClass: organizationalUnit
ou: people

dn: ou=groups,dc=example,dc=com
objectClass: organizationalUnit
ou: groups

dn: cn=revolve,dc=example,dc=com
objectClass: organizationalRole
objectClass: simpleSecurityObject
cn: revolve
userPassword: administrator

dn: cn=guest,dc=example,dc=com
objectClass: organizationalRole
objectClass: simpleSecurityObject
cn: guest
userPassword: administrator

dn: uid=orders,ou=people,dc=example,dc=com
objectClass: account
objectClass: simpleSecurityObject
uid: orders
userPassword: known to somebody

dn: uid=shop_a,ou=people,dc=example,dc=com
objectClass: account
objectClass: simpleSecurityObject
uid: shop_a
userPassword: known to somebody

dn: uid=shop_b,ou=people,dc=example,dc=com
objectClass: account
objectClass: simpleSecurityObject
uid: shop_b
userPassword: known to somebody

dn: uid=lonely,ou=people,dc=example,dc=com
objectClass: account
objectClass: simpleSecurityObject
uid: lonely
userPassword: known to somebody

dn: cn=operators,ou=groups,dc=example,dc=com
objectClass: groupOfNames
cn: operators
member: uid=shop_a,ou=people,dc=example,dc=com
member: uid=shop_b,ou=people,dc=example,dc=com

dn: cn=keepers,ou=groups,dc=example,dc=com
objectClass: groupOfNames
cn: keepers
member: cn=revolve,dc=example,dc=com
";
const ACCESS: &str = "\
access to attrs=userPassword by dn.exact=cn=revolve,dc=example,dc=com write by anonymous auth
access to * by dn.exact=cn=revolve,dc=example,dc=com write by users read";

fn test_target(server: &Slapd, strategy: Strategy) -> TestTarget<'static> {
    let params = [
        ("host", "127.0.0.1".to_owned()),
        ("port", server.port().to_string()),
        ("admin_user", ADMIN.to_owned()),
        ("people", "ou=people,dc=example,dc=com".to_owned()),
    ];
    ldap_target(params.into(), "administrator", strategy, OPERATORS)
}

fn ldap_target<'a>(
    params: BTreeMap<&'static str, String>,
    password: &'a str,
    strategy: Strategy,
    role: &'a str,
) -> TestTarget<'a> {
    TestTarget {
        kind: "ldap",
        params,
        password: Some(password),
        strategy,
        role: Some(role),
        application: None,
        node: NodeSettings::default(),
        outage: None,
    }
}

fn provider(subject: &TestTarget<'_>) -> Box<dyn Provider> {
    let access = SecretString::from(subject.password.unwrap()).into();
    target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap()
}

/// Returns the preflight messages for a rotation whose passwords must stay valid for `lifetime`.
async fn preflight_messages(subject: &TestTarget<'_>, lifetime: Span) -> Vec<String> {
    let requirements = Requirements { lifetime: Some(lifetime), ..Requirements::rotation(&subject.strategy) };
    provider(subject).check(requirements).await.unwrap().into_iter().map(|issue| issue.message).collect()
}

fn overlapping() -> Strategy {
    Strategy::Overlapping { username: "uid=orders,ou=people,dc=example,dc=com".into() }
}

fn alternating(first: &str, second: &str) -> Strategy {
    Strategy::AlternatingUsers { usernames: [first.into(), second.into()] }
}

#[tokio::test]
async fn openldap_passes_the_conformance_suite() {
    let server = Slapd::start(ENTRIES, ACCESS).await;
    test_target(&server, alternating("shop_a", "shop_b")).run_suite().await;
    test_target(&server, Strategy::SingleUser { username: "lonely".into() }).run_suite().await;
    let reports = test_target(&server, overlapping()).run_suite().await;
    let admin = Login::new("CN=Revolve, dc=example,dc=com", SecretString::from("administrator"));
    checks::admin_is_never_disabled(&*provider(&test_target(&server, overlapping())), &admin).await;
    assert_covered("ldap", "OpenLDAP 2.5", &reports);
}

#[tokio::test]
async fn retiring_keeps_other_passwords_and_an_inconclusive_probe_is_no_refusal() {
    let mut server = Slapd::start(ENTRIES, ACCESS).await;
    let mut subject = test_target(&server, overlapping());
    let directory = provider(&subject);
    let login = |password: &str| Login::new("orders", SecretString::from(password));
    let [foreign, old, new] = ["known to somebody", "the older password", "the newer password"].map(login);

    directory.preflight(Requirements::rotation(&overlapping())).await.unwrap();
    for login in [&old, &new, &new] {
        directory
            .install(&InstallRequest { overlaps: true, ..InstallRequest::initial(login) })
            .await
            .unwrap();
    }
    let by_dn = Login::new("UID=orders, ou=people,dc=example,dc=com", old.material.clone());
    directory.retire(&RetireRequest { login: &by_dn, survivor: Some(&new) }).await.unwrap();
    assert!(matches!(directory.probe(&old).await, Probe::Refused(_)));
    for login in [&foreign, &new] {
        assert_eq!(directory.probe(login).await, Probe::Live);
    }
    assert!(
        matches!(directory.probe(&login("")).await, Probe::Unknown(_)),
        "an empty password binds anonymously"
    );

    server.stop().await;
    assert!(matches!(directory.probe(&old).await, Probe::Unknown(_)));
    server.start_existing().await;
    directory.verify(&new).await.unwrap();

    subject.params.insert("ca_file", server.certificate().display().to_string());
    subject.params.insert("starttls", "yes".into());
    provider(&subject).verify(&new).await.unwrap();
    subject.params.insert("starttls", "no".into());
    subject.params.insert("port", server.tls_port().to_string());
    provider(&subject).verify(&new).await.unwrap();
    checks::tls_modes(&subject, &SecretString::from("administrator").into(), &server.certificate()).await;
}

#[tokio::test]
async fn preflight_reports_group_and_permission_problems() {
    let server = Slapd::start(ENTRIES, ACCESS).await;
    let mut subject = test_target(&server, overlapping());
    checks::assert_rights_lost(&*provider(&subject), ["shop_a", "lonely"], OPERATORS).await;
    assert_eq!(checks::lost_rights(&*provider(&subject), ["lonely", "shop_a"]).await, "");
    let differing = alternating("shop_a", "lonely");
    let keepers = ["cn=keepers,ou=groups,dc=example,dc=com".to_owned()];
    let requirements = Requirements { break_glass_roles: &keepers, ..Requirements::rotation(&differing) };
    let issues = provider(&subject).check(requirements).await.unwrap();
    assert!(issues.len() == 2 && issues[1].message.contains("outlive a grant"), "{issues:?}");
    let suggested_fix = issues[0].fix.as_deref().unwrap();
    assert!(
        suggested_fix.contains("uid=lonely,ou=people,dc=example,dc=com") && suggested_fix.contains(OPERATORS),
        "{suggested_fix}"
    );

    subject.params.insert("admin_user", "cn=guest,dc=example,dc=com".into());
    let strategy = overlapping();
    let requirements = Requirements::rotation(&strategy);
    let issues = provider(&subject).check(requirements).await.unwrap();
    assert!(issues[0].message.contains("may not change the password"), "{issues:?}");
}

/// Starts a directory with a default password policy that has the attributes in `limits`.
async fn start_with_policy(limits: &str) -> Slapd {
    start_with_policy_and_access(limits, ACCESS).await
}

async fn start_with_policy_and_access(limits: &str, access: &str) -> Slapd {
    let policy = format!(
        "{ENTRIES}\ndn: cn=policy,dc=example,dc=com\nobjectClass: organizationalRole\nobjectClass: pwdPolicy\ncn: policy\n\
         pwdAttribute: userPassword\n{limits}\n"
    );
    Slapd::start_with_overlays(
        &policy,
        access,
        "overlay ppolicy\nppolicy_default cn=policy,dc=example,dc=com\nlastbind on",
    )
    .await
}

/// The policies reject hashes and lock out quickly. A password history prevents a rollback, so the single user has none.
pub async fn openldap_with_policies() {
    let limits = "pwdCheckQuality: 2\npwdMinLength: 8\npwdMaxAge: 7776000\npwdMinAge: 3600\npwdLockout: TRUE\npwdMaxFailure: 3";
    let with_history = format!("{limits}\npwdInHistory: 2");
    let (no_history_server, history_server) =
        tokio::join!(start_with_policy(limits), start_with_policy(&with_history));
    tokio::join!(
        async { test_target(&history_server, alternating("shop_a", "shop_b")).run_suite().await },
        async {
            test_target(&no_history_server, Strategy::SingleUser { username: "lonely".into() })
                .run_suite()
                .await
        },
    );
}

/// A replica that the suite stops and restarts.
struct Replica(Mutex<Slapd>);

#[async_trait(?Send)]
impl ServerOutage for Replica {
    async fn begin(&self) -> Result<(), BoxError> {
        self.0.lock().await.stop().await;
        Ok(())
    }

    async fn end(&self) -> Result<(), BoxError> {
        self.0.lock().await.start_existing().await;
        Ok(())
    }
}

pub async fn openldap_with_a_replica() {
    let provider = Slapd::start_with_overlays(ENTRIES, ACCESS, "overlay syncprov").await;
    let source = format!("ldap://127.0.0.1:{}", provider.port());
    let syncrepl = format!(
        "syncrepl rid=001 provider={source} type=refreshAndPersist retry=\"1 +\" searchbase=dc=example,dc=com bindmethod=simple \
         binddn={ADMIN} credentials=administrator\nupdateref {source}"
    );
    let replica = Slapd::start_with_overlays("", ACCESS, &syncrepl).await;
    let endpoints = format!("127.0.0.1:{}", replica.port());
    let replica = Replica(Mutex::new(replica));
    for strategy in [alternating("shop_a", "shop_b"), overlapping()] {
        let mut subject = TestTarget { outage: Some(&replica), ..test_target(&provider, strategy) };
        subject.params.insert("endpoints", endpoints.clone());
        subject.run_suite().await;
    }
}

/// Tests 389 Directory Server with its default settings: it hashes passwords itself and rejects hashed ones.
pub async fn directory_server_389() {
    const ACCESS_CONTROLS: &str = "objectClass: domain\n\
        aci: (targetattr=\"*\")(version 3.0; acl \"read\"; allow (read, search, compare) userdn=\"ldap:///all\";)\n\
        aci: (targetattr=\"*\")(version 3.0; acl \"rotate\"; allow (all) userdn=\"ldap:///cn=revolve,dc=example,dc=com\";)";
    let server = DirectoryServer::start(&ENTRIES.replacen("objectClass: domain", ACCESS_CONTROLS, 1)).await;
    let test_target = |strategy| {
        let params = [
            ("host", "127.0.0.1".to_owned()),
            ("port", server.tls_port().to_string()),
            ("ca_file", server.certificate().display().to_string()),
            ("admin_user", ADMIN.to_owned()),
            ("people", "ou=people,dc=example,dc=com".to_owned()),
        ];
        ldap_target(params.into(), "administrator", strategy, OPERATORS)
    };
    let single = || Strategy::SingleUser { username: "lonely".into() };
    for strategy in [overlapping(), alternating("shop_a", "shop_b"), single()] {
        test_target(strategy).run_suite().await;
    }
    // Changes by a password administrator count as resets, and Revolve cannot read this policy.
    let reset = format!(
        "dn: cn=config\nchangetype: modify\nreplace: passwordMustChange\npasswordMustChange: on\n-\n\
         replace: passwordAdminDN\npasswordAdminDN: {ADMIN}\n\n\
         dn: uid=lonely,ou=people,dc=example,dc=com\nchangetype: modify\nreplace: userPassword\nuserPassword: was reset\n"
    );
    server.change("ldapmodify", &reset);
    assert_must_change_flag_is_cleared(&test_target(single()), "was reset").await;
}

pub async fn active_directory() {
    let server = Samba::start().await;
    for name in ["shop_a", "shop_b", "lonely"] {
        server.add("user", name);
    }
    server.add("group", "operators");
    let test_target = |strategy| {
        let params = [
            ("host", server.host()),
            ("port", "636".to_owned()),
            ("directory", "active-directory".to_owned()),
            ("ca_file", server.certificate().display().to_string()),
            ("admin_user", "CN=Administrator,CN=Users,DC=example,DC=com".to_owned()),
            ("people", "CN=Users,DC=example,DC=com".to_owned()),
        ];
        ldap_target(params.into(), server.password(), strategy, "CN=operators,CN=Users,DC=example,DC=com")
    };
    let single = || Strategy::SingleUser { username: "lonely".into() };
    for strategy in [alternating("shop_a", "shop_b"), single()] {
        let subject = test_target(strategy);
        let messages = preflight_messages(&subject, Span::days(90)).await;
        assert!(
            messages.iter().any(|message| message.contains("expires after 42d (`maxPwdAge`")),
            "{messages:?}"
        );
        subject.run_suite().await;
    }
    server.tool(&[
        "user",
        "setpassword",
        "lonely",
        "--newpassword=Was reset 0nce",
        "--must-change-at-next-login",
    ]);
    assert_must_change_flag_is_cleared(&test_target(single()), "Was reset 0nce").await;

    // Nothing listens at this loopback address.
    let branch = server.host().replacen("127.9.", "127.10.", 1);
    server.add_read_only_controller(&branch);
    let places = provider(&test_target(single())).places().await.unwrap();
    assert!(places.iter().any(|place| place.name == format!("{branch}:636")), "{places:?}");
}

#[tokio::test]
async fn externally_hashed_password_is_retired_without_affecting_others() {
    let entries = ENTRIES.replacen(
        "uid: orders\nuserPassword: known to somebody",
        // A hash of `the older password` with its own salt, and another password in plain text.
        "uid: orders\nuserPassword: {SSHA}nTOl2IAR+0Yg0Dk7EkT7FO9KjdXRJDkV\nuserPassword: known to somebody",
        1,
    );
    let server = Slapd::start(&entries, ACCESS).await;
    let directory = provider(&test_target(&server, overlapping()));
    let login = |password: &str| Login::new("orders", SecretString::from(password));
    let [foreign, old, new] = ["known to somebody", "the older password", "the newer password"].map(login);
    assert_eq!(directory.probe(&old).await, Probe::Live);

    directory.preflight(Requirements::rotation(&overlapping())).await.unwrap();
    directory.install(&InstallRequest { overlaps: true, ..InstallRequest::initial(&new) }).await.unwrap();
    for _ in 0..2 {
        directory.retire(&RetireRequest { login: &old, survivor: Some(&new) }).await.unwrap();
        assert!(matches!(directory.probe(&old).await, Probe::Refused(_)));
    }
    for login in [&foreign, &new] {
        assert_eq!(directory.probe(login).await, Probe::Live);
    }
}

#[tokio::test]
async fn preflight_reports_how_a_password_policy_affects_rotation() {
    let limits = "pwdMaxAge: 3600\npwdMinAge: 600\npwdLockout: TRUE\npwdMaxFailure: 1";
    let server = start_with_policy(limits).await;
    let subject = test_target(&server, Strategy::SingleUser { username: "lonely".into() });
    let messages = preflight_messages(&subject, Span::days(30)).await;
    for (message, expected) in messages.iter().zip([
        "expires after 1h (`pwdMaxAge`",
        "cannot be changed for 10m",
        "one wrong password",
    ]) {
        assert!(message.contains(expected), "{message}");
    }
    assert_eq!(messages.len(), 3, "{messages:?}");
    assert!(
        !preflight_messages(&subject, Span::minutes(30)).await[0].contains("expires"),
        "the maximum age is sufficient"
    );
    let fault = provider(&subject).preflight(Requirements::rotation(&subject.strategy)).await.unwrap_err();
    assert!(fault.message.contains("one wrong password") && !fault.message.contains("expires"), "{fault}");
}

#[tokio::test]
async fn a_rotated_entry_does_not_have_to_change_its_password() {
    // OpenLDAP treats a change as a reset if the entry that makes it has `manage` access.
    let manages = ACCESS.replacen(" write ", " manage ", 1);
    let cannot_clear = format!("access to attrs=pwdReset by users read\n{manages}");
    let (server, restricted) = tokio::join!(
        start_with_policy_and_access("pwdMustChange: TRUE", &manages),
        start_with_policy_and_access("pwdMustChange: TRUE", &cannot_clear)
    );
    let login = |password: &str| Login::new("orders", SecretString::from(password));
    let [old, new] = ["known to somebody", "the newer password"].map(login);
    let add = InstallRequest { overlaps: true, ..InstallRequest::initial(&new) };

    let directory = provider(&test_target(&server, overlapping()));
    assert_eq!(preflight_messages(&test_target(&server, overlapping()), Span::days(1)).await, [""; 0]);
    directory.install(&add).await.unwrap();
    assert_eq!((directory.probe(&old).await, directory.probe(&new).await), (Probe::Live, Probe::Live));
    directory.retire(&RetireRequest { login: &old, survivor: Some(&new) }).await.unwrap();
    assert_eq!(directory.probe(&new).await, Probe::Live);

    let subject = test_target(&restricted, overlapping());
    assert!(preflight_messages(&subject, Span::days(1)).await[0].contains("let it write `pwdReset`"));
    let directory = provider(&subject);
    directory.install(&add).await.unwrap();
    let fault = directory.verify(&new).await.unwrap_err();
    assert!(fault.message.contains("must change its password"), "{fault}");
    let requirements = Requirements { current: Some(&old), ..Requirements::rotation(&subject.strategy) };
    assert!(
        directory.check(requirements).await.unwrap().iter().any(|it| it.severity == IssueSeverity::LockedOut)
    );
}

/// Expects `lonely` to be marked as having to change its password. Preflight reports that, and a new password works.
async fn assert_must_change_flag_is_cleared(subject: &TestTarget<'_>, current: &str) {
    let directory = provider(subject);
    let [current, new] =
        [current, "The newer passw0rd"].map(|it| Login::new("lonely", SecretString::from(it)));
    let fault = directory.verify(&current).await.unwrap_err();
    assert!(fault.message.contains("must change its password"), "{fault}");
    let requirements = Requirements { current: Some(&current), ..Requirements::rotation(&subject.strategy) };
    let issues = directory.check(requirements).await.unwrap();
    assert!(
        issues.iter().any(|it| it.severity == IssueSeverity::LockedOut && it.message.contains("must change")),
        "{issues:?}"
    );
    directory.install(&InstallRequest::initial(&new)).await.unwrap();
    assert_eq!(directory.probe(&new).await, Probe::Live);
}

#[tokio::test]
async fn locked_account_is_not_mistaken_for_a_retired_login() {
    let server = start_with_policy("pwdLockout: TRUE\npwdMaxFailure: 2").await;
    let directory = provider(&test_target(&server, Strategy::SingleUser { username: "lonely".into() }));
    let login = |password: &str| Login::new("lonely", SecretString::from(password));
    let [old, new] = ["known to somebody", "the newer password"].map(login);
    for _ in 0..2 {
        assert!(matches!(directory.probe(&login("wrong")).await, Probe::Refused(_)));
    }
    assert!(matches!(directory.probe(&old).await, Probe::Admitted(_)), "the password is correct");
    assert!(matches!(directory.probe(&login("wrong")).await, Probe::Refused(_)));
    directory.install(&InstallRequest::initial(&new)).await.unwrap();
    directory.verify(&new).await.unwrap();
}

#[tokio::test]
async fn login_activity_is_reported_when_the_directory_records_binds() {
    let server = start_with_policy("pwdMaxFailure: 0").await;
    let directory = provider(&test_target(&server, Strategy::SingleUser { username: "lonely".into() }));
    let login = Login::new("lonely", SecretString::from("known to somebody"));
    let now =
        || model::time::Time(u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap());
    assert_eq!(directory.inspector().logins_since(&login, now()).await, Ok(LoginActivity::Unsupported));
    assert_eq!(directory.probe(&login).await, Probe::Live);
    assert_eq!(
        directory.inspector().logins_since(&login, now().plus(Span::minutes(1))).await,
        Ok(LoginActivity::Idle)
    );
    let before = model::time::Time(now().0 - 60_000);
    assert!(matches!(directory.inspector().logins_since(&login, before).await, Ok(LoginActivity::Active(_))));
}

#[tokio::test]
async fn client_certificate_is_presented_when_the_server_requires_one() {
    let server = Slapd::start_with_mutual_tls(ENTRIES, ACCESS).await;
    let mut subject = test_target(&server, overlapping());
    subject.params.insert("ca_file", server.certificate().display().to_string());
    subject.params.insert("port", server.tls_port().to_string());
    let login = Login::new("orders", SecretString::from("known to somebody"));
    assert!(
        matches!(provider(&subject).probe(&login).await, Probe::Unknown(_)),
        "the server requires a client certificate"
    );

    let read = |path| SecretString::from(std::fs::read_to_string(path).unwrap());
    let certificate =
        [("client_certificate", read(server.certificate())), ("client_key", read(server.key()))];
    let password = ("password", "administrator".into());
    // The directory maps the certificate to the admin entry, which then needs no password.
    for secrets in [[&certificate[..], &[password]].concat(), certificate.to_vec()] {
        let access = Material::new(secrets.into_iter().map(|(name, secret)| (name.to_owned(), secret)));
        let directory = target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap();
        assert_eq!(directory.probe(&login).await, Probe::Live);
        assert_eq!(directory.check(Requirements::rotation(&subject.strategy)).await, Ok(Vec::new()));
    }
}
