//! OpenLDAP, with several passwords for one entry and with two entries in turn, under password policies and with a replica; 389
//! Directory Server; and a domain controller of Active Directory.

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
    exam::{Examined, assert_covered},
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

fn examined(server: &Slapd, strategy: Strategy) -> Examined<'static> {
    let params = [
        ("host", "127.0.0.1".to_owned()),
        ("port", server.port().to_string()),
        ("admin_user", ADMIN.to_owned()),
        ("people", "ou=people,dc=example,dc=com".to_owned()),
    ];
    directory(params.into(), "administrator", strategy, OPERATORS)
}

fn directory<'a>(
    params: BTreeMap<&'static str, String>,
    password: &'a str,
    strategy: Strategy,
    role: &'a str,
) -> Examined<'a> {
    Examined {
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

fn provider(examined: &Examined<'_>) -> Box<dyn Provider> {
    let access = SecretString::from(examined.password.unwrap()).into();
    target::connect(&examined.target(), Some(&access), &NodeSettings::default()).unwrap()
}

/// What is said before a rotation whose values have to work for `lifetime`.
async fn said_before(examined: &Examined<'_>, lifetime: Span) -> Vec<String> {
    let wanted = Requirements { lifetime: Some(lifetime), ..Requirements::rotation(&examined.strategy) };
    provider(examined).check(wanted).await.unwrap().into_iter().map(|obstacle| obstacle.message).collect()
}

fn overlapping() -> Strategy {
    Strategy::Overlapping { username: "uid=orders,ou=people,dc=example,dc=com".into() }
}

fn in_turn(first: &str, second: &str) -> Strategy {
    Strategy::AlternatingUsers { usernames: [first.into(), second.into()] }
}

#[tokio::test]
async fn openldap_keeps_every_promise_of_a_target() {
    let server = Slapd::start(ENTRIES, ACCESS).await;
    examined(&server, in_turn("shop_a", "shop_b")).pass().await;
    examined(&server, Strategy::SingleUser { username: "lonely".into() }).pass().await;
    let found = examined(&server, overlapping()).pass().await;
    let admin = Login::new("CN=Revolve, dc=example,dc=com", SecretString::from("administrator"));
    checks::admin_is_never_disabled(&*provider(&examined(&server, overlapping())), &admin).await;
    assert_covered("ldap", "OpenLDAP 2.5", &found);
}

#[tokio::test]
async fn a_password_is_removed_alone_and_only_where_it_was_looked_at_a_login_is_refused() {
    let mut server = Slapd::start(ENTRIES, ACCESS).await;
    let mut examined = examined(&server, overlapping());
    let directory = provider(&examined);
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
    assert!(matches!(directory.probe(&login("")).await, Probe::Unknown(_)), "the server lets nobody in");

    server.stop().await;
    assert!(matches!(directory.probe(&old).await, Probe::Unknown(_)));
    server.start_again().await;
    directory.verify(&new).await.unwrap();

    examined.params.insert("ca_file", server.certificate().display().to_string());
    examined.params.insert("starttls", "yes".into());
    provider(&examined).verify(&new).await.unwrap();
    examined.params.insert("starttls", "no".into());
    examined.params.insert("port", server.tls_port().to_string());
    provider(&examined).verify(&new).await.unwrap();
    checks::tls_modes(&examined, &SecretString::from("administrator").into(), &server.certificate()).await;
}

#[tokio::test]
async fn what_is_missing_in_a_directory_is_named() {
    let server = Slapd::start(ENTRIES, ACCESS).await;
    let mut examined = examined(&server, overlapping());
    let differing = in_turn("shop_a", "lonely");
    let keepers = ["cn=keepers,ou=groups,dc=example,dc=com".to_owned()];
    let wanted = Requirements { break_glass_roles: &keepers, ..Requirements::rotation(&differing) };
    let found = provider(&examined).check(wanted).await.unwrap();
    assert!(found.len() == 2 && found[1].message.contains("outlive a grant"), "{found:?}");
    let mend = found[0].fix.as_deref().unwrap();
    assert!(mend.contains("uid=lonely,ou=people,dc=example,dc=com") && mend.contains(OPERATORS), "{mend}");

    examined.params.insert("admin_user", "cn=guest,dc=example,dc=com".into());
    let strategy = overlapping();
    let wanted = Requirements::rotation(&strategy);
    let found = provider(&examined).check(wanted).await.unwrap();
    assert!(found[0].message.contains("may not change the password"), "{found:?}");
}

/// A directory that demands a policy of all entries, as `limits` say.
async fn under_policy(limits: &str) -> Slapd {
    under_policy_with(limits, ACCESS).await
}

async fn under_policy_with(limits: &str, access: &str) -> Slapd {
    let policy = format!(
        "{ENTRIES}\ndn: cn=policy,dc=example,dc=com\nobjectClass: organizationalRole\nobjectClass: pwdPolicy\ncn: policy\n\
         pwdAttribute: userPassword\n{limits}\n"
    );
    Slapd::with(&policy, access, "overlay ppolicy\nppolicy_default cn=policy,dc=example,dc=com\nlastbind on")
        .await
}

/// Hashes are refused, few wrong passwords lock an entry, and former ones are remembered: then a single user cannot be taken back.
pub async fn openldap_with_policies() {
    let limits = "pwdCheckQuality: 2\npwdMinLength: 8\npwdMaxAge: 7776000\npwdMinAge: 3600\npwdLockout: TRUE\npwdMaxFailure: 3";
    let with_history = format!("{limits}\npwdInHistory: 2");
    let (forgets, remembers) = tokio::join!(under_policy(limits), under_policy(&with_history));
    tokio::join!(async { examined(&remembers, in_turn("shop_a", "shop_b")).pass().await }, async {
        examined(&forgets, Strategy::SingleUser { username: "lonely".into() }).pass().await
    },);
}

/// A replica that goes away and comes back.
struct Replica(Mutex<Slapd>);

#[async_trait(?Send)]
impl ServerOutage for Replica {
    async fn begin(&self) -> Result<(), BoxError> {
        self.0.lock().await.stop().await;
        Ok(())
    }

    async fn end(&self) -> Result<(), BoxError> {
        self.0.lock().await.start_again().await;
        Ok(())
    }
}

pub async fn openldap_with_a_replica() {
    let provider = Slapd::with(ENTRIES, ACCESS, "overlay syncprov").await;
    let source = format!("ldap://127.0.0.1:{}", provider.port());
    let follows = format!(
        "syncrepl rid=001 provider={source} type=refreshAndPersist retry=\"1 +\" searchbase=dc=example,dc=com bindmethod=simple \
         binddn={ADMIN} credentials=administrator\nupdateref {source}"
    );
    let replica = Slapd::with("", ACCESS, &follows).await;
    let endpoints = format!("127.0.0.1:{}", replica.port());
    let replica = Replica(Mutex::new(replica));
    for strategy in [in_turn("shop_a", "shop_b"), overlapping()] {
        let mut examined = Examined { outage: Some(&replica), ..examined(&provider, strategy) };
        examined.params.insert("endpoints", endpoints.clone());
        examined.pass().await;
    }
}

/// As its makers deliver it: it hashes passwords itself, and refuses hashes.
pub async fn directory_server_389() {
    const RIGHTS: &str = "objectClass: domain\n\
        aci: (targetattr=\"*\")(version 3.0; acl \"read\"; allow (read, search, compare) userdn=\"ldap:///all\";)\n\
        aci: (targetattr=\"*\")(version 3.0; acl \"rotate\"; allow (all) userdn=\"ldap:///cn=revolve,dc=example,dc=com\";)";
    let server = DirectoryServer::start(&ENTRIES.replacen("objectClass: domain", RIGHTS, 1)).await;
    let examined = |strategy| {
        let params = [
            ("host", "127.0.0.1".to_owned()),
            ("port", server.tls_port().to_string()),
            ("ca_file", server.certificate().display().to_string()),
            ("admin_user", ADMIN.to_owned()),
            ("people", "ou=people,dc=example,dc=com".to_owned()),
        ];
        directory(params.into(), "administrator", strategy, OPERATORS)
    };
    let single = || Strategy::SingleUser { username: "lonely".into() };
    for strategy in [overlapping(), in_turn("shop_a", "shop_b"), single()] {
        examined(strategy).pass().await;
    }
    // Changes by a password administrator count as resets, and Revolve cannot read this policy.
    let reset = format!(
        "dn: cn=config\nchangetype: modify\nreplace: passwordMustChange\npasswordMustChange: on\n-\n\
         replace: passwordAdminDN\npasswordAdminDN: {ADMIN}\n\n\
         dn: uid=lonely,ou=people,dc=example,dc=com\nchangetype: modify\nreplace: userPassword\nuserPassword: was reset\n"
    );
    server.change("ldapmodify", &reset);
    a_must_change_mark_is_cleared(&examined(single()), "was reset").await;
}

pub async fn active_directory() {
    let server = Samba::start().await;
    for name in ["shop_a", "shop_b", "lonely"] {
        server.add("user", name);
    }
    server.add("group", "operators");
    let examined = |strategy| {
        let params = [
            ("host", server.host()),
            ("port", "636".to_owned()),
            ("directory", "active-directory".to_owned()),
            ("ca_file", server.certificate().display().to_string()),
            ("admin_user", "CN=Administrator,CN=Users,DC=example,DC=com".to_owned()),
            ("people", "CN=Users,DC=example,DC=com".to_owned()),
        ];
        directory(params.into(), server.password(), strategy, "CN=operators,CN=Users,DC=example,DC=com")
    };
    let single = || Strategy::SingleUser { username: "lonely".into() };
    for strategy in [in_turn("shop_a", "shop_b"), single()] {
        let examined = examined(strategy);
        let told = said_before(&examined, Span::days(90)).await;
        assert!(told.iter().any(|told| told.contains("expires after 42d (`maxPwdAge`")), "{told:?}");
        examined.pass().await;
    }
    server.tool(&[
        "user",
        "setpassword",
        "lonely",
        "--newpassword=Was reset 0nce",
        "--must-change-at-next-login",
    ]);
    a_must_change_mark_is_cleared(&examined(single()), "Was reset 0nce").await;

    // Nothing listens at this loopback address.
    let branch = server.host().replacen("127.9.", "127.10.", 1);
    server.add_read_only_controller(&branch);
    let places = provider(&examined(single())).places().await.unwrap();
    assert!(places.iter().any(|place| place.name == format!("{branch}:636")), "{places:?}");
}

#[tokio::test]
async fn a_password_that_somebody_else_stored_ends_alone() {
    let entries = ENTRIES.replacen(
        "uid: orders\nuserPassword: known to somebody",
        // Of `the older password`, with a salt of its own; and of another one, in the clear.
        "uid: orders\nuserPassword: {SSHA}nTOl2IAR+0Yg0Dk7EkT7FO9KjdXRJDkV\nuserPassword: known to somebody",
        1,
    );
    let server = Slapd::start(&entries, ACCESS).await;
    let directory = provider(&examined(&server, overlapping()));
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
async fn what_a_password_policy_means_for_a_rotation_is_told_before() {
    let limits = "pwdMaxAge: 3600\npwdMinAge: 600\npwdLockout: TRUE\npwdMaxFailure: 1";
    let server = under_policy(limits).await;
    let examined = examined(&server, Strategy::SingleUser { username: "lonely".into() });
    let told = said_before(&examined, Span::days(30)).await;
    for (told, expected) in
        told.iter().zip(["expires after 1h (`pwdMaxAge`", "cannot be changed for 10m", "one wrong password"])
    {
        assert!(told.contains(expected), "{told}");
    }
    assert_eq!(told.len(), 3, "{told:?}");
    assert!(!said_before(&examined, Span::minutes(30)).await[0].contains("expires"), "it lasts long enough");
    let fault = provider(&examined).preflight(Requirements::rotation(&examined.strategy)).await.unwrap_err();
    assert!(fault.message.contains("one wrong password") && !fault.message.contains("expires"), "{fault}");
}

#[tokio::test]
async fn a_rotated_entry_does_not_have_to_change_its_password() {
    // OpenLDAP treats a change as a reset if the entry that makes it has `manage` access.
    let manages = ACCESS.replacen(" write ", " manage ", 1);
    let cannot_clear = format!("access to attrs=pwdReset by users read\n{manages}");
    let (server, restricted) = tokio::join!(
        under_policy_with("pwdMustChange: TRUE", &manages),
        under_policy_with("pwdMustChange: TRUE", &cannot_clear)
    );
    let login = |password: &str| Login::new("orders", SecretString::from(password));
    let [old, new] = ["known to somebody", "the newer password"].map(login);
    let add = InstallRequest { overlaps: true, ..InstallRequest::initial(&new) };

    let directory = provider(&examined(&server, overlapping()));
    assert_eq!(said_before(&examined(&server, overlapping()), Span::days(1)).await, [""; 0]);
    directory.install(&add).await.unwrap();
    assert_eq!((directory.probe(&old).await, directory.probe(&new).await), (Probe::Live, Probe::Live));
    directory.retire(&RetireRequest { login: &old, survivor: Some(&new) }).await.unwrap();
    assert_eq!(directory.probe(&new).await, Probe::Live);

    let examined = examined(&restricted, overlapping());
    assert!(said_before(&examined, Span::days(1)).await[0].contains("let it write `pwdReset`"));
    let directory = provider(&examined);
    directory.install(&add).await.unwrap();
    let fault = directory.verify(&new).await.unwrap_err();
    assert!(fault.message.contains("must change its password"), "{fault}");
    let wanted = Requirements { current: Some(&old), ..Requirements::rotation(&examined.strategy) };
    assert!(directory.check(wanted).await.unwrap().iter().any(|it| it.severity == IssueSeverity::LockedOut));
}

/// The entry `lonely` has been marked by an administrator. A check reports that, and a new password works.
async fn a_must_change_mark_is_cleared(examined: &Examined<'_>, current: &str) {
    let directory = provider(examined);
    let [current, new] =
        [current, "The newer passw0rd"].map(|it| Login::new("lonely", SecretString::from(it)));
    let fault = directory.verify(&current).await.unwrap_err();
    assert!(fault.message.contains("must change its password"), "{fault}");
    let wanted = Requirements { current: Some(&current), ..Requirements::rotation(&examined.strategy) };
    let found = directory.check(wanted).await.unwrap();
    assert!(
        found.iter().any(|it| it.severity == IssueSeverity::LockedOut && it.message.contains("must change")),
        "{found:?}"
    );
    directory.install(&InstallRequest::initial(&new)).await.unwrap();
    assert_eq!(directory.probe(&new).await, Probe::Live);
}

#[tokio::test]
async fn a_locked_account_is_not_taken_for_an_ended_login() {
    let server = under_policy("pwdLockout: TRUE\npwdMaxFailure: 2").await;
    let directory = provider(&examined(&server, Strategy::SingleUser { username: "lonely".into() }));
    let login = |password: &str| Login::new("lonely", SecretString::from(password));
    let [old, new] = ["known to somebody", "the newer password"].map(login);
    for _ in 0..2 {
        assert!(matches!(directory.probe(&login("wrong")).await, Probe::Refused(_)));
    }
    assert!(matches!(directory.probe(&old).await, Probe::Admitted(_)), "it is right");
    assert!(matches!(directory.probe(&login("wrong")).await, Probe::Refused(_)));
    directory.install(&InstallRequest::initial(&new)).await.unwrap();
    directory.verify(&new).await.unwrap();
}

#[tokio::test]
async fn who_logs_in_is_known_where_a_directory_notes_it() {
    let server = under_policy("pwdMaxFailure: 0").await;
    let directory = provider(&examined(&server, Strategy::SingleUser { username: "lonely".into() }));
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
async fn a_server_that_asks_for_a_certificate_is_shown_one() {
    let server = Slapd::start_asking_for_certificates(ENTRIES, ACCESS).await;
    let mut examined = examined(&server, overlapping());
    examined.params.insert("ca_file", server.certificate().display().to_string());
    examined.params.insert("port", server.tls_port().to_string());
    let login = Login::new("orders", SecretString::from("known to somebody"));
    assert!(
        matches!(provider(&examined).probe(&login).await, Probe::Unknown(_)),
        "without one nobody gets in"
    );

    let read = |path| SecretString::from(std::fs::read_to_string(path).unwrap());
    let certificate =
        [("client_certificate", read(server.certificate())), ("client_key", read(server.key()))];
    let password = ("password", "administrator".into());
    // The directory takes the certificate for the administrative entry, which then needs no password.
    for secrets in [[&certificate[..], &[password]].concat(), certificate.to_vec()] {
        let access = Material::new(secrets.into_iter().map(|(name, secret)| (name.to_owned(), secret)));
        let directory = target::connect(&examined.target(), Some(&access), &NodeSettings::default()).unwrap();
        assert_eq!(directory.probe(&login).await, Probe::Live);
        assert_eq!(directory.check(Requirements::rotation(&examined.strategy)).await, Ok(Vec::new()));
    }
}
