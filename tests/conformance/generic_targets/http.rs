//! The `http` target, tested against an unreliable web API, and the example declarations for third-party APIs.

mod service;

use std::{collections::BTreeMap, fs, path::Path};

use document::{Declaration, kind::Spec};
use harness::sweep::{FaultSweep, SweptCalls};
use harness::tls_front::TlsFront;
use model::{
    caps,
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
};
use provider_sdk::{IssueRequest, Material, NodeSettings, Requirements, target::find_target_kind};
use secrecy::SecretString;
use service::{ADMIN, Service};

use crate::exam::{TestTarget, assert_covered};

/// The requests for an API that issues keys, several per account.
const KEYS: &str = "
headers: {Authorization: 'Bearer {access.token}'}
check: {path: '/users/{account}'}
issue:
  method: POST
  path: /accounts/{account}/keys
  body: {name: '{key}'}
  principal: /data/id
  secret: /data/token
list:
  path: /accounts/{account}/keys?page={page}
  items: /data
  where: {/owner/name: '{account}'}
  id: /id
retire: {method: DELETE, path: '/accounts/{account}/keys/{principal}'}
probe: {path: /me, headers: {Authorization: 'Bearer {password}'}}
";

/// The requests for an API that accepts passwords.
const PASSWORDS: &str = "
headers: {Authorization: 'Bearer {access.token}'}
check: {path: '/users/{account}'}
install: {method: PUT, path: '/users/{account}', body: {password: '{password}'}}
retire: {method: DELETE, path: '/users/{account}/password'}
sever: {method: DELETE, path: '/users/{account}/sessions'}
probe: {path: /me, basic: '{account}:{password}'}
lend: {method: PUT, path: '/users/{account}', body: {password: '{password}', role: '{role}', until: '{valid_until}'}}
remove: {method: DELETE, path: '/users/{account}'}
";

#[tokio::test]
async fn web_api_that_issues_keys_passes_the_conformance_suite() {
    let (account, other) = ("Řízení/a b?#%", "other");
    let service = Service::start(&[account, other]).await;
    let subject = TestTarget {
        kind: "http",
        params: params(&service, KEYS, &[("value", "issued"), ("overlap", "many")]),
        password: None,
        strategy: Strategy::Overlapping { username: account.into() },
        role: None,
        application: None,
        node: NodeSettings::default(),
        outage: None,
    };
    // Another account's keys fill the first pages of the list, and must be left alone.
    let provider =
        find_target_kind("http").unwrap().connect(&subject.target(), access(), &subject.node).unwrap();
    for _ in 0..3 {
        provider.issuer().issue_key(&IssueRequest::initial(other, "exam")).await.unwrap();
    }
    subject.run_suite_with_access(Some(access())).await;
    assert_eq!(service.keys(), 3, "only the other account's keys should remain");
}

#[tokio::test]
async fn web_api_that_accepts_passwords_passes_the_conformance_suite() {
    let service = Service::start(&["orders_a", "orders_b"]).await;
    let subject = TestTarget {
        kind: "http",
        params: params(&service, PASSWORDS, &[]),
        password: None,
        strategy: Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] },
        role: Some("readers"),
        application: Some(&service),
        node: NodeSettings::default(),
        outage: None,
    };
    let reports = subject.run_suite_with_access(Some(access())).await;
    assert_covered("http", "a mock service", &reports);
}

#[tokio::test]
async fn both_web_apis_pass_the_sweep() {
    let alternating = Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] };
    let overlapping = Strategy::Overlapping { username: "orders_a".into() };
    for (requests, others, strategy) in
        [(PASSWORDS, &[][..], alternating), (KEYS, &[("value", "issued"), ("overlap", "many")], overlapping)]
    {
        let (service, calls) = (Service::start(&["orders_a", "orders_b"]).await, SweptCalls::default());
        service.make_reliable();
        let mut params = params(&service, requests, others);
        params.insert("url", calls.relay_url(&service.url()));
        FaultSweep::new(&calls, "http", params, &[("token", ADMIN)], strategy).run().await;
    }
}

#[tokio::test]
async fn a_private_ca_can_be_given_inline() {
    let service = Service::start(&["orders"]).await;
    let mut front = TlsFront::default();
    let port = front.port(service.port()).await;
    let mut subject = TestTarget {
        kind: "http",
        params: params(&service, PASSWORDS, &[]),
        password: None,
        strategy: Strategy::SingleUser { username: "orders".into() },
        role: Some("readers"),
        application: None,
        node: NodeSettings::default(),
        outage: None,
    };
    subject.params.insert("url", format!("https://127.0.0.1:{port}/api"));
    let check = async |subject: &TestTarget<'_>| {
        let provider =
            find_target_kind("http").unwrap().connect(&subject.target(), access(), &subject.node).unwrap();
        provider.check(Requirements::rotation(&subject.strategy)).await
    };
    let fault = check(&subject).await.unwrap_err();
    assert!(fault.message.contains("`ca_cert`"), "{fault}");
    subject.params.insert("ca_cert", fs::read_to_string(front.ca_file()).unwrap());
    assert_eq!(check(&subject).await, Ok(Vec::new()));
}

#[test]
fn every_example_declares_a_valid_target() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/http");
    let mut checked = 0;
    for file in fs::read_dir(directory).unwrap() {
        let path = file.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        let declared: Declaration =
            serde_saphyr::from_str(&text).unwrap_or_else(|error| panic!("{path:?}: {error}"));
        let Spec::Target(spec) = declared.spec else { panic!("{path:?} is not a target") };
        let target = Target {
            name: declared.name.parse().unwrap(),
            provider: spec.provider,
            params: spec.params,
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: spec.break_glass_roles,
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        };
        let http = find_target_kind(&target.provider).unwrap();
        assert_eq!(http.check(&target), Ok(()), "{path:?}");
        let access = Material::new(spec.access.into_keys().map(|name| (name, "a secret".into())));
        assert!(http.connect(&target, access, &NodeSettings::default()).is_ok(), "{path:?}");
        let strategy = Strategy::Overlapping { username: "account".into() };
        assert_eq!(http.check_strategy(&target, &strategy), Ok(()), "{path:?}");
        assert!(target.params.values().all(|text| text.len() <= caps::TEXT_BYTES), "{path:?} is too long");
        checked += 1;
    }
    assert!(checked > 0);
}

fn params(
    service: &Service,
    requests: &str,
    others: &[(&'static str, &str)],
) -> BTreeMap<&'static str, String> {
    let defaults = [("url", service.url()), ("requests", requests.to_owned())];
    defaults.into_iter().chain(others.iter().map(|(name, value)| (*name, (*value).to_owned()))).collect()
}

fn access() -> Material {
    Material::new([("token".to_owned(), SecretString::from(ADMIN))])
}
