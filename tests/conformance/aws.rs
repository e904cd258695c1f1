//! Access keys of IAM users at moto, which checks signatures and policies here. It honours a new key at once, and refuses a deleted one
//! at once: AWS takes some seconds for both.

use std::sync::Arc;

use harness::{Moto, certificates::now};
use model::{
    process::attempt::FailureClass,
    resource::{credential::Strategy, target::Target},
    time::{Span, Time},
    usage::{AccessAction, AccessRight, UsageCoverage},
};
use provider_sdk::{
    Login, LoginActivity, Material, NodeSettings, Probe, Provider, Requirements, RetireRequest,
};
use secrecy::SecretString;
use serde_json::json;
use workers::{RealTools, StepTools as _};

use super::exam::{Examined, assert_covered};

#[tokio::test]
async fn iam_users_keep_every_promise_of_a_target() {
    let (moto, access) = guarded(&["deploy"]).await;
    let examined = Examined { role: Some("dba"), ..examined(&moto) };
    let found = examined.pass_with(Some(access)).await;
    assert_covered("aws-iam", "moto 5.2, not AWS itself", &found);
}

#[tokio::test]
async fn what_stands_in_the_way_is_named_with_what_mends_it() {
    let (moto, access) = guarded(&["deploy", "other"]).await;
    let iam = provider(&examined(&moto).target(), access);
    let (first, second) = (
        iam.issuer().issue_key("deploy", "").await.unwrap(),
        iam.issuer().issue_key("deploy", "").await.unwrap(),
    );
    let full = iam.issuer().issue_key("deploy", "").await.unwrap_err();
    assert_eq!(full.class, FailureClass::RejectedByTarget, "{full}");
    let mut there = iam.issuer().list_keys("deploy").await.unwrap();
    there.sort();
    let mut made = [first.principal.clone(), second.principal.clone()];
    made.sort();
    assert_eq!(there, made);
    let deploy = Strategy::Overlapping { username: "deploy".into() };
    iam.preflight(Requirements::rotation(&deploy)).await.unwrap();
    let nobody = Strategy::Overlapping { username: "nobody".into() };
    let fault = iam.preflight(Requirements::rotation(&nobody)).await.unwrap_err();
    assert_eq!(fault.message, "there is no IAM user `nobody`; run: aws iam create-user --user-name nobody");

    // A key that is not known yet, or not known everywhere, is tried again.
    let unknown = Login::new("AKIAIOSFODNN7EXAMPLE", first.material.clone());
    assert_eq!(iam.verify(&unknown).await.unwrap_err().class, FailureClass::Retryable);
    iam.verify(&first).await.unwrap();
    let (used, key) = (Time(u64::try_from(now().as_millis()).unwrap()), &first);
    let usage = async |since| iam.inspector().logins_since(key, since).await.unwrap();
    assert!(
        matches!(usage(Time(used.0 - 60_000)).await, LoginActivity::Active(by) if by.contains("sts in us-east-1"))
    );
    assert_eq!(
        usage(used.plus(Span::minutes(5))).await,
        LoginActivity::Unsupported,
        "of uses that follow each other the first is told alone"
    );
    assert_eq!(usage(used.plus(Span::minutes(30))).await, LoginActivity::Idle);
    // moto has no report of services.
    let last = iam.inspector().access_stats(&first.principal).await.unwrap();
    assert_eq!(
        (last.coverage, last.used),
        (UsageCoverage::Partial, vec![(AccessRight::new(AccessAction::Other, "sts"), 1)])
    );
    assert!(last.gap.contains("iam:GenerateServiceLastAccessedDetails"), "{}", last.gap);
    let ending = RetireRequest { login: &first, survivor: Some(&second) };
    for _ in 0..2 {
        iam.retire(&ending).await.unwrap();
    }
    assert!(matches!(iam.probe(&first).await, Probe::Refused(_)));
    assert_eq!(iam.probe(&second).await, Probe::Live);
}

#[tokio::test]
async fn an_administrator_without_the_rights_is_told_from_a_missing_key() {
    let (moto, access) = guarded(&["deploy"]).await;
    let target = examined(&moto).target();
    let key = provider(&target, access).issuer().issue_key("deploy", "").await.unwrap();
    let secret = key.material.get("secret_access_key").to_owned();
    let powerless = provider(&target, material(&key.principal, &secret));
    let fault = powerless.issuer().issue_key("deploy", "").await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
    let fault = powerless.retire(&RetireRequest { login: &key, survivor: None }).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
    assert!(!fault.message.contains(&secret));
}

/// A server with these users, and the access of its administrator.
async fn guarded(users: &[&str]) -> (Moto, Material) {
    let moto = Moto::start().await;
    for user in users {
        moto.iam("create_user", json!({ "UserName": user })).await.unwrap();
    }
    moto.iam("create_group", json!({ "GroupName": "dba" })).await.unwrap();
    let (id, secret) = moto.guarded().await;
    (moto, material(&id, &secret))
}

fn material(id: &str, secret: &str) -> Material {
    let named = [("access_key_id", id), ("secret_access_key", secret)];
    Material::new(named.map(|(name, text)| (name.to_owned(), SecretString::from(text))))
}

fn examined(moto: &Moto) -> Examined<'static> {
    Examined {
        kind: "aws-iam",
        params: [("region", "us-east-1".to_owned()), ("endpoint_url", moto.endpoint())].into(),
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
