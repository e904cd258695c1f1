//! An install, a publication and a rollback, while one of the stores fails in each way.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use model::{
    process::attempt::{Liveness, Step, StepOutcome},
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
};
use provider_sdk::{Capabilities, Fault, Login, Material, Password, Provider, bundle::Bundle, store::Store};
use secrecy::SecretString;
use workers::{
    RealTools, StepTools,
    placement::{SecretOwnership, StorePlacement},
    task::{OpenedVersion, RotationContext, StepSubject},
};

use super::{Fixture, TIMEOUT, liveness, rotation, task};

const HANGING_STEP_TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::test]
async fn a_rollback_restores_the_target_and_every_healthy_store_although_one_store_fails() {
    for (strategy, new_user) in [
        (Strategy::SingleUser { username: "app".into() }, "app"),
        (Strategy::Overlapping { username: "app".into() }, "app"),
        (Strategy::AlternatingUsers { usernames: ["app".into(), "app_b".into()] }, "app_b"),
    ] {
        for (broken, failures) in [("down", 0), ("read-only", 0), ("hanging", 0), ("hanging", 1)] {
            let (fixture, stores) = (Fixture::new().await, RecordingStores::default());
            let (old, new) = (version(1, "app", "first-one"), version(2, new_user, "second-one"));
            fixture.service.add_password(&new.login);
            if strategy.has_overlap() {
                fixture.service.add_password(&old.login);
            }
            let context = RotationContext {
                strategy: strategy.clone(),
                is_reverting: strategy.has_overlap(),
                placements: Vec::from(["before", broken, "after"].map(placement)),
                ..rotation(Some(&new), Some(&old))
            };
            let mut rollback =
                task(&fixture.target, &fixture.key, Step::Rollback, StepSubject::Rotation(context));
            rollback.failures = failures;
            let within = if broken == "hanging" { HANGING_STEP_TIMEOUT } else { TIMEOUT };
            let outcome = workers::perform_step(rollback, Arc::new(stores.clone()), within).await;

            let case = format!("{strategy:?}, {broken}, {failures} failures: {outcome:?}");
            let restored = stores.0.lock().unwrap().clone();
            assert_eq!(restored, ["before", "after"], "{case}");
            assert!(matches!(&outcome, StepOutcome::Failed { failure, .. } if failure.is_at_store), "{case}");
            assert!(outcome.to_string().contains(broken), "{case}");
            let probed = fixture.perform(Step::Probe, &rotation(Some(&new), Some(&old))).await;
            assert_eq!(liveness(&probed).1, Liveness::Live, "{case}");
        }
    }
}

#[tokio::test]
async fn a_publication_without_an_overlap_reaches_every_healthy_store_although_one_store_fails() {
    for strategy in [
        Strategy::SingleUser { username: "app".into() },
        Strategy::Overlapping { username: "app".into() },
        Strategy::AlternatingUsers { usernames: ["app_b".into(), "app".into()] },
    ] {
        for (broken, failures) in [("down", 0), ("read-only", 0), ("hanging", 0), ("hanging", 1)] {
            let (fixture, stores) = (Fixture::new().await, RecordingStores::default());
            let (old, new) = (version(1, "app", "first-one"), version(2, "app", "second-one"));
            let mut context = RotationContext {
                strategy: strategy.clone(),
                placements: Vec::from(["before", broken, "after"].map(placement)),
                ..rotation(Some(&new), Some(&old))
            };
            context.proof.must_publish_despite_stores = !strategy.has_overlap();
            let mut publish =
                task(&fixture.target, &fixture.key, Step::Publish, StepSubject::Rotation(context));
            publish.failures = failures;
            let within = if broken == "hanging" { HANGING_STEP_TIMEOUT } else { TIMEOUT };
            let outcome = workers::perform_step(publish, Arc::new(stores.clone()), within).await;

            let case = format!("{strategy:?}, {broken}, {failures} failures: {outcome:?}");
            let written = stores.0.lock().unwrap().clone();
            if strategy.has_overlap() {
                assert_eq!(written, ["before"], "{case}");
            } else {
                assert_eq!(written, ["before", "after"], "{case}");
                assert!(
                    matches!(&outcome, StepOutcome::Failed { failure, .. } if failure.is_at_store),
                    "{case}"
                );
                assert!(outcome.to_string().contains(broken), "{case}");
            }
        }
    }
}

#[tokio::test]
async fn a_failing_store_holds_up_a_rotation_only_while_applications_have_a_working_value() {
    for (broken, has_no_working_value) in
        [("down", false), ("read-only", false), ("down", true), ("read-only", true), ("hanging", true)]
    {
        let (fixture, stores) = (Fixture::new().await, RecordingStores::default());
        // Version 2 was revoked, so the rotation still starts from version 1.
        let (old, new) = (version(1, "app", "first-one"), version(3, "app", "third-one"));
        if !has_no_working_value {
            fixture.service.add_password(&old.login);
        }
        let mut context = RotationContext {
            placements: Vec::from(["before", broken, "after"].map(placement)),
            ..rotation(Some(&new), Some(&old))
        };
        context.proof.has_no_working_value = has_no_working_value;
        let perform = |step| {
            let task = task(&fixture.target, &fixture.key, step, StepSubject::Rotation(context.clone()));
            workers::perform_step(task, Arc::new(stores.clone()), TIMEOUT)
        };
        let installed = perform(Step::Install).await;

        let case = format!("{broken}, {has_no_working_value}: {installed:?}");
        let probed = fixture.perform(Step::Probe, &rotation(Some(&new), Some(&old))).await;
        assert_eq!(liveness(&probed).0 == Liveness::Live, has_no_working_value, "{case}");
        let outcome = if has_no_working_value { perform(Step::Publish).await } else { installed };
        assert!(matches!(&outcome, StepOutcome::Failed { failure, .. } if failure.is_at_store), "{case}");
        let written = stores.0.lock().unwrap().clone();
        let expected: &[&str] = if has_no_working_value { &["before", "after"] } else { &[] };
        assert_eq!(written, expected, "{case}");
    }
}

fn version(number: u32, user: &str, password: &str) -> OpenedVersion {
    OpenedVersion { number, login: Login::new(user, SecretString::from(password)) }
}

fn placement(path: &str) -> StorePlacement {
    StorePlacement {
        store: model::resource::store::Store {
            name: "vault".parse().unwrap(),
            kind: "vault-kv".into(),
            params: BTreeMap::new(),
            access: None,
        },
        access: None,
        path: path.to_owned(),
        keys: BTreeMap::new(),
        claims: SecretOwnership::default(),
    }
}

/// Records the paths that were written. The path decides whether the store fails, and how. Targets are real.
#[derive(Clone, Default)]
struct RecordingStores(Arc<Mutex<Vec<String>>>);

#[async_trait]
impl Store for RecordingStores {
    async fn stage(&self, path: &str, _: &Bundle) -> Result<(), Fault> {
        fail_if_broken(path).await
    }

    async fn promote(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        self.restore(path, bundle, None).await
    }

    async fn restore(&self, path: &str, _: &Bundle, _: Option<&Bundle>) -> Result<(), Fault> {
        fail_if_broken(path).await?;
        self.0.lock().unwrap().push(path.to_owned());
        Ok(())
    }
}

async fn fail_if_broken(path: &str) -> Result<(), Fault> {
    match path {
        "down" => Err(Fault::unreachable("connection refused")),
        "read-only" => Err(Fault::rejected("no permission")),
        "hanging" => pending().await,
        _ => Ok(()),
    }
}

#[async_trait]
impl StepTools for RecordingStores {
    fn provider(&self, target: &Target, access: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        RealTools::default().provider(target, access)
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        RealTools::default().capabilities(target)
    }

    async fn store(&self, _: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        Ok(Box::new(self.clone()))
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
