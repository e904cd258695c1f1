//! Access keys of IAM users, tested against moto with signature and policy checks enabled. Moto accepts a new key and rejects a
//! deleted one immediately. `e2e::aws::accounts` adds the delays of AWS.

use std::sync::Arc;

use harness::{
    Moto,
    certificates::now,
    sweep::{FaultSweep, SweptCalls},
};
use model::{
    features::usage::{AccessAction, AccessRight, UsageCoverage},
    process::attempt::FailureClass,
    resource::{credential::Strategy, target::Target},
    time::{Span, Time},
};
use provider_sdk::{
    IssueRequest, Login, LoginActivity, Material, NodeSettings, Probe, Provider, Requirements, RetireRequest,
};
use secrecy::SecretString;
use serde_json::json;
use workers::{RealTools, StepTools as _};

use super::exam::{TestTarget, assert_covered};

#[tokio::test]
async fn iam_users_pass_the_conformance_suite() {
    let (moto, access) = start_with_access_checks(&["deploy"]).await;
    let subject = TestTarget { role: Some("dba"), ..test_target(&moto) };
    let reports = subject.run_suite_with_access(Some(access)).await;
    assert_covered("aws-iam", "moto 5.2, not AWS itself", &reports);
}

#[tokio::test]
async fn iam_reports_problems_with_their_fixes_and_key_usage() {
    let (moto, access) = start_with_access_checks(&["deploy", "other"]).await;
    let iam = provider(&test_target(&moto).target(), access.clone());
    let (first, second) = (
        iam.issuer().issue_key(&IssueRequest::initial("deploy", "")).await.unwrap().login,
        iam.issuer().issue_key(&IssueRequest::initial("deploy", "")).await.unwrap().login,
    );
    let over_limit = iam.issuer().issue_key(&IssueRequest::initial("deploy", "")).await.unwrap_err();
    assert_eq!(over_limit.class, FailureClass::RejectedByTarget, "{over_limit}");
    let mut listed: Vec<_> =
        iam.issuer().list_keys("deploy").await.unwrap().into_iter().map(|key| key.id).collect();
    listed.sort();
    let mut issued = [first.principal.clone(), second.principal.clone()];
    issued.sort();
    assert_eq!(listed, issued);
    let deploy = Strategy::Overlapping { username: "deploy".into() };
    iam.preflight(Requirements::rotation(&deploy)).await.unwrap();
    let missing_user = Strategy::Overlapping { username: "nobody".into() };
    let fault = iam.preflight(Requirements::rotation(&missing_user)).await.unwrap_err();
    assert_eq!(fault.message, "there is no IAM user `nobody`; run: aws iam create-user --user-name nobody");

    // A key that is unknown, or has not propagated everywhere yet, is retried.
    let unknown = Login::new("AKIAIOSFODNN7EXAMPLE", first.material.clone());
    assert_eq!(iam.verify(&unknown).await.unwrap_err().class, FailureClass::Retryable);
    iam.verify(&first).await.unwrap();
    let (used, key) = (Time(u64::try_from(now().as_millis()).unwrap()), &first);
    let usage = async |since| iam.inspector().logins_since(key, since).await.unwrap();
    assert!(
        matches!(usage(Time(used.0 - 60_000)).await, LoginActivity::Active(by) if by.contains("sts in us-east-1"))
    );
    // IAM records only the first use in 15 minutes, however soon it reports that one.
    for delay in ["1s", "2m", "20m", "4h"] {
        let mut target = test_target(&moto).target();
        target.params.insert("last_use_delay".into(), delay.into());
        let iam = provider(&target, access.clone());
        for (minutes, is_idle) in [(5, false), (13, false), (16, true)] {
            let since = used.plus(Span::minutes(minutes));
            let activity = iam.inspector().logins_since(key, since).await.unwrap();
            assert_eq!(activity == LoginActivity::Idle, is_idle, "{delay}, after {minutes} minutes");
        }
    }
    // Moto does not implement the report of last accessed services.
    let last = iam.inspector().access_stats(&first.principal).await.unwrap();
    assert_eq!(
        (last.coverage, last.used),
        (UsageCoverage::Partial, vec![(AccessRight::new(AccessAction::Other, "sts"), 1)])
    );
    assert!(last.gap.contains("iam:GenerateServiceLastAccessedDetails"), "{}", last.gap);
    let retirement = RetireRequest { login: &first, survivor: Some(&second) };
    for _ in 0..2 {
        iam.retire(&retirement).await.unwrap();
    }
    assert!(matches!(iam.probe(&first).await, Probe::Refused(_)));
    assert_eq!(iam.probe(&second).await, Probe::Live);
}

#[tokio::test]
async fn missing_admin_permissions_are_not_mistaken_for_a_missing_key() {
    let (moto, access) = start_with_access_checks(&["deploy"]).await;
    let target = test_target(&moto).target();
    let key = provider(&target, access)
        .issuer()
        .issue_key(&IssueRequest::initial("deploy", ""))
        .await
        .unwrap()
        .login;
    let secret = key.material.get("secret_access_key").to_owned();
    let unprivileged = provider(&target, material(&key.principal, &secret));
    let fault = unprivileged.inspector().test_access("deploy").await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
    let fault = unprivileged.issuer().issue_key(&IssueRequest::initial("deploy", "")).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
    let fault = unprivileged.retire(&RetireRequest { login: &key, survivor: None }).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
    assert!(!fault.message.contains(&secret));
}

#[tokio::test]
async fn iam_users_pass_the_sweep() {
    let ((moto, access), calls) = (start_with_access_checks(&["deploy"]).await, SweptCalls::default());
    let mut subject = test_target(&moto);
    subject.params.insert("endpoint_url", calls.relay_url(&moto.endpoint()));
    let access = ["access_key_id", "secret_access_key"].map(|name| (name, access.get(name)));
    FaultSweep::new(&calls, subject.kind, subject.params, &access, subject.strategy).run().await;
}

/// Starts moto with these users and access checks enabled, and returns the admin's credentials.
async fn start_with_access_checks(users: &[&str]) -> (Moto, Material) {
    let moto = Moto::start().await;
    for user in users {
        moto.iam("create_user", json!({ "UserName": user })).await.unwrap();
    }
    moto.iam("create_group", json!({ "GroupName": "dba" })).await.unwrap();
    let (id, secret) = moto.enable_auth().await;
    (moto, material(&id, &secret))
}

fn material(id: &str, secret: &str) -> Material {
    let named = [("access_key_id", id), ("secret_access_key", secret)];
    Material::new(named.map(|(name, text)| (name.to_owned(), SecretString::from(text))))
}

fn test_target(moto: &Moto) -> TestTarget<'static> {
    TestTarget {
        kind: "aws-iam",
        params: [
            ("region", "us-east-1".to_owned()),
            ("endpoint_url", moto.endpoint()),
            ("propagation_delay", "1s".to_owned()),
        ]
        .into(),
        password: None,
        strategy: Strategy::Overlapping { username: "deploy".into() },
        role: None,
        application: None,
        node: NodeSettings::default(),
        outage: None,
    }
}

fn provider(target: &Target, access: Material) -> Box<dyn Provider> {
    Arc::new(RealTools::default()).provider(target, Some(&access)).unwrap()
}
