//! What steps report when a store cannot be read, a target rejects a password, or a rotation is aborted.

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
    task::{OpenedVersion, RotationContext, StepSubject},
};

use super::{Fixture, TIMEOUT, expect_done, rotation, task};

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

#[tokio::test]
async fn the_overlap_of_an_abort_does_not_call_the_aborted_version_old() {
    let fixture = Fixture::new().await;
    for (is_reverting, label) in [(false, "the old version"), (true, "the aborted version")] {
        let watch = RotationContext { is_reverting, ..rotation(None, None) };
        let outcome = fixture.perform(Step::Watch, &watch).await;
        assert!(expect_done(&outcome).contains(label), "{outcome}");
    }
}

#[tokio::test]
async fn a_rollback_says_that_it_has_not_compared_rights_that_the_target_hides() {
    let fixture = Fixture::new().await;
    let first = fixture.rotate_to(None, 1).await;
    let second = fixture.rotate_to(Some(&first), 2).await;
    // Values of this kind have their own rights, which the demo service does not show.
    let params = [("url".to_owned(), format!("http://{}", fixture.service.address()))].into();
    let target = Target { provider: "consul-acl-token".into(), params, ..fixture.target.clone() };
    for must_compare in [true, false] {
        let mut rollback = RotationContext { is_reverting: true, ..rotation(Some(&second), Some(&first)) };
        rollback.proof.must_match_new_version = must_compare;
        let task = task(&target, &fixture.key, Step::Rollback, StepSubject::Rotation(rollback));
        let outcome =
            workers::perform_step(task, Arc::new(FixedTarget(fixture.target.clone())), TIMEOUT).await;
        assert_eq!(expect_done(&outcome).contains("rights not compared"), must_compare, "{outcome}");
    }
}

async fn perform(step: Step, paths: &[&str], is_replacement: bool) -> String {
    let fixture = Fixture::new().await;
    let version = OpenedVersion { number: 2, login: Login::new("app", SecretString::from("second-one")) };
    let mut context = rotation(Some(&version), None);
    (context.proof.keeps_evidence, context.proof.has_no_working_value) = (true, is_replacement);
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

/// Connects to this target, whichever one a task names.
struct FixedTarget(Target);

#[async_trait]
impl StepTools for FixedTarget {
    fn provider(&self, _: &Target, access: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        RealTools::default().provider(&self.0, access)
    }

    fn capabilities(&self, _: &Target) -> Result<Capabilities, Fault> {
        RealTools::default().capabilities(&self.0)
    }

    async fn store(&self, _: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        Err(Fault::permanent("there are no stores"))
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
