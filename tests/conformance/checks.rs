//! Checks shared by the target kinds that have a network address and an administrative user.

use std::path::Path;

use harness::certificates::Client;
use model::resource::credential::Strategy;
use provider_sdk::{
    IssueSeverity, Login, Material, NodeSettings, Probe, Provider, Requirements, RetireRequest, target,
};
use secrecy::SecretString;

use crate::exam::TestTarget;

/// Checks that each TLS mode verifies what it should, and that an error names the mode that would work. The server's certificate
/// must be issued by `ca_file` and be valid for `127.0.0.1` but not for `localhost`.
pub async fn tls_modes(subject: &TestTarget<'_>, access: &Material, ca_file: &Path) {
    let ca = std::fs::read_to_string(ca_file).unwrap().replace('\n', "\r\n  ");
    let other_ca = Client::named("other").authority;
    let connect = |host: &str, mode: &str, ca: Option<&str>| {
        let mut target = subject.target();
        target.params.remove("ca_file");
        let params = [("host", host), ("tls", mode)].into_iter().chain(ca.map(|pem| ("ca_cert", pem)));
        target.params.extend(params.map(|(name, value)| (name.to_owned(), value.to_owned())));
        target::connect(&target, Some(access), &NodeSettings::default()).unwrap()
    };
    let wrong = Login::new(subject.strategy.usernames()[0], SecretString::from("a wrong password"));

    for (host, mode, ca) in [
        ("127.0.0.1", "verify-full", Some(ca.as_str())),
        ("localhost", "verify-ca", Some(ca.as_str())),
        ("localhost", "require", None),
    ] {
        let provider = connect(host, mode, ca);
        let issues = provider.check(Requirements::default()).await.unwrap();
        let warns = issues
            .iter()
            .any(|it| it.severity == IssueSeverity::Notice && it.message.contains("`tls: require`"));
        assert_eq!(warns, mode == "require", "{mode}: {issues:?}");
        let probe = provider.probe(&wrong).await;
        assert!(matches!(probe, Probe::Refused(_)), "{mode}: {probe:?}");
    }
    for (mode, ca, advice) in
        [("verify", &ca, "set `tls: verify-ca`"), ("verify-ca", &other_ca, "set `tls: require`")]
    {
        let provider = connect("localhost", mode, Some(ca));
        let fault = provider.check(Requirements::default()).await.unwrap_err();
        assert!(fault.message.contains(advice), "{mode}: {fault}");
        let probe = provider.probe(&wrong).await;
        assert!(
            matches!(&probe, Probe::Unknown(fault) if fault.message.contains(advice)),
            "{mode}: {probe:?}"
        );
    }
}

/// Retiring the administrative user is refused, also in favour of another user, and it keeps working.
pub async fn admin_is_never_disabled(provider: &dyn Provider, admin: &Login) {
    let other = Login::new("other", admin.material.clone());
    for survivor in [None, Some(&other)] {
        let fault = provider.retire(&RetireRequest { login: admin, survivor }).await.unwrap_err();
        assert!(fault.message.contains("administrative user"), "{fault}");
    }
    provider.accounts().close_user(admin).await.unwrap_err();
    let severed = provider.sever(&RetireRequest { login: admin, survivor: None }).await;
    assert_eq!(severed.map_or(0, |closed| closed.count), 0);
    provider.check(Requirements::default()).await.unwrap();
}

/// The password with which a test creates its users.
pub const INITIAL_PASSWORD: &str = "initial-password";

pub fn initial_login(user: &str) -> Login {
    Login::new(user, SecretString::from(INITIAL_PASSWORD))
}

/// Builds the provider of `subject`, with some parameters changed.
pub fn connect_with(subject: &TestTarget<'_>, params: &[(&str, &str)]) -> Box<dyn Provider> {
    let mut target = subject.target();
    target.params.extend(params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    let access = subject.password.map(|password| SecretString::from(password).into());
    target::connect(&target, access.as_ref(), &subject.node).unwrap()
}

/// Asserts that the preflight check for alternating `users` fails with a message that contains `expected`.
pub async fn assert_blocked(provider: &dyn Provider, users: [&str; 2], expected: &str) {
    let strategy = Strategy::AlternatingUsers { usernames: users.map(str::to_owned) };
    let fault = provider.preflight(Requirements::rotation(&strategy)).await.unwrap_err();
    assert!(fault.message.contains(expected), "{fault}");
}

/// Describes what the last comparison before a retirement finds lost in a switch from the first of `users` to the second.
pub async fn lost_rights(provider: &dyn Provider, users: [&str; 2]) -> String {
    let strategy = Strategy::AlternatingUsers { usernames: users.map(str::to_owned) };
    let [old, new] = users.map(initial_login);
    provider.inspector().find_lost_rights(&strategy, &old, &new).await.unwrap().join("; ")
}

/// Asserts that the last comparison before a retirement reports a loss that contains `expected`.
pub async fn assert_rights_lost(provider: &dyn Provider, users: [&str; 2], expected: &str) {
    let lost = lost_rights(provider, users).await;
    assert!(lost.contains(expected), "`{expected}` is not in: {lost}");
}
