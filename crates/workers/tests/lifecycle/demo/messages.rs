//! What steps report when a store cannot be read, or a target rejects a password.

use std::{collections::BTreeMap, future::pending, sync::Arc};

use async_trait::async_trait;
use model::{
    process::attempt::Step,
    resource::target::{SecretPolicy, Target},
    time::Time,
};
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, InstallRequest, Login, Material, Password, PreflightIssue, Probe,
    Provider, Requirements, RetireRequest,
    bundle::Bundle,
    store::{Store, StoredSecret},
};
use secrecy::SecretString;
use workers::{
    RealTools, StepTools,
    placement::{SecretOwnership, StorePlacement},
    task::{OpenedVersion, StepSubject},
};

use super::{Fixture, TIMEOUT, rotation, task};

#[tokio::test]
async fn an_urgent_publication_succeeds_and_names_what_it_could_not_read() {
    for (path, cause) in [("denied", "no permission"), ("hanging", "no response")] {
        let outcome = perform(Step::Publish, &[path], true).await;
        assert!(outcome.starts_with("done") && outcome.contains(cause), "{outcome}");
        assert!(
            outcome.contains("overwritten without") && outcome.contains("deletes the value"),
            "{outcome}"
        );
    }
    // The next attempt finds the new value in the first store, so this one has to report the overwrite.
    let outcome = perform(Step::Publish, &["denied", "read-only"], true).await;
    assert!(outcome.starts_with("failed") && outcome.contains("overwritten without"), "{outcome}");
}

#[tokio::test]
async fn a_rejected_password_comes_with_the_way_to_get_another() {
    for (is_replacement, advice) in [(false, "abort the rotation"), (true, "version demo-app@2")] {
        let outcome = perform(Step::Install, &[], is_replacement).await;
        assert!(outcome.contains("too short") && outcome.contains(advice), "{outcome}");
    }
}

async fn perform(step: Step, paths: &[&str], is_replacement: bool) -> String {
    let fixture = Fixture::new().await;
    let version = OpenedVersion { number: 2, login: Login::new("app", SecretString::from("second-one")) };
    let mut context = rotation(Some(&version), None);
    (context.proof.keeps_evidence, context.proof.expects_replacement) = (true, is_replacement);
    let placement = |path: &&str| StorePlacement {
        store: model::resource::store::Store {
            name: "vault".parse().unwrap(),
            kind: "vault-kv".into(),
            params: BTreeMap::new(),
            access: None,
        },
        access: None,
        path: (*path).to_owned(),
        keys: BTreeMap::new(),
        claims: SecretOwnership::default(),
    };
    context.placements = paths.iter().map(placement).collect();
    let task = task(&fixture.target, &fixture.key, step, StepSubject::Rotation(context));
    workers::perform_step(task, Arc::new(FailingService), TIMEOUT).await.to_string()
}

/// A target that rejects every password, and a store that cannot be read. The path decides how the store fails.
struct FailingService;

async fn fail_to_read(path: &str) -> Fault {
    if path == "hanging" { pending().await } else { Fault::rejected("no permission") }
}

#[async_trait]
impl Store for FailingService {
    async fn stage(&self, path: &str, _: &Bundle) -> Result<(), Fault> {
        if path == "read-only" { Err(Fault::rejected("it is read-only")) } else { Ok(()) }
    }

    async fn promote(&self, _: &str, _: &Bundle) -> Result<(), Fault> {
        Ok(())
    }

    async fn restore(&self, _: &str, _: &Bundle, _: Option<&Bundle>) -> Result<(), Fault> {
        Ok(())
    }

    async fn read(&self, path: &str) -> Result<Option<StoredSecret>, Fault> {
        Err(fail_to_read(path).await)
    }

    async fn deletion_time(&self, path: &str) -> Result<Option<Time>, Fault> {
        Err(fail_to_read(path).await)
    }
}

#[async_trait]
impl Provider for FailingService {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        Err(Fault::rejected("the password is too short"))
    }

    async fn probe(&self, _: &Login) -> Probe {
        Probe::Live
    }

    async fn retire(&self, _: &RetireRequest<'_>) -> Result<String, Fault> {
        Ok(String::new())
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(0.into())
    }
}

#[async_trait]
impl StepTools for FailingService {
    fn provider(&self, _: &Target, _: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        Ok(Box::new(Self))
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        RealTools::default().capabilities(target)
    }

    async fn store(&self, _: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        Ok(Box::new(Self))
    }

    fn generate_password(&self, policy: &SecretPolicy) -> Password {
        Password::generate(policy)
    }

    fn random_suffix(&self) -> String {
        String::new()
    }

    fn random_fraction(&self) -> f64 {
        0.5
    }
}
