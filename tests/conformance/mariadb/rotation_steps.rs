//! Single steps of a rotation between two users.

use std::{collections::BTreeMap, sync::Arc};

use harness::MySql;
use model::{
    process::attempt::{Step, StepOutcome},
    resource::credential::Strategy,
    time::{Span, Time},
};
use provider_sdk::{InstallRequest, Login};
use secrecy::SecretString;
use workers::{
    DataKey, RealTools, StepTask,
    task::{InstallProgress, OpenedVersion, ProofContext, RotationContext, StepSubject},
};

use super::{App, SETUP, TIMEOUT, TestTarget, connect, test_target};

fn alternating_rotation() -> RotationContext {
    RotationContext {
        credential: "orders-db".parse().unwrap(),
        strategy: Strategy::AlternatingUsers { usernames: ["app_a".into(), "app_b".into()] },
        former_user: None,
        next_version: 3,
        candidate: None,
        install: InstallProgress::Installed,
        is_reverting: false,
        current: None,
        retiring: Vec::new(),
        inherited: Vec::new(),
        is_own_login: false,
        survivor: None,
        placements: Vec::new(),
        ring: None,
        recorded_principals: Vec::new(),
        placeholder: None,
        waited: Span(0),
        needed_until: Time(0),
        watched_since: Time(0),
        last_used: None,
        lifetime: None,
        places: BTreeMap::new(),
        proof: ProofContext::default(),
    }
}

async fn install(subject: &TestTarget<'_>, number: u32, user: &str) -> OpenedVersion {
    let login = Login::new(user, SecretString::from(format!("password-{number}")));
    connect(subject).install(&InstallRequest::initial(&login)).await.unwrap();
    OpenedVersion { number, login }
}

async fn perform(subject: &TestTarget<'_>, step: Step, rotation: &RotationContext) -> StepOutcome {
    let task = StepTask {
        step,
        subject: StepSubject::Rotation(rotation.clone()),
        target: subject.target(),
        access: Some(SecretString::from("administrator").into()),
        key: Arc::new(DataKey::generate(1)),
        failures: 0,
    };
    workers::perform_step(task, Arc::new(RealTools::default()), TIMEOUT).await
}

/// A second server stands in for a proxy with its own password list.
#[tokio::test]
async fn a_login_is_not_published_while_only_the_old_one_works_at_the_proxy() {
    let (server, proxy) = tokio::join!(MySql::mariadb(&[]), MySql::mariadb(&[]));
    server.run(SETUP).await;
    proxy.run(SETUP).await;
    let (mut rotation, application) = (alternating_rotation(), App(&server));
    let mut subject = test_target(&server, rotation.strategy.clone(), &application);
    let password_list = test_target(&proxy, rotation.strategy.clone(), &application);
    install(&password_list, 2, "app_a").await;
    rotation.current = Some(install(&subject, 2, "app_a").await);
    rotation.candidate = Some(install(&subject, 3, "app_b").await);
    subject.params.insert("consumer_port", proxy.port().to_string());

    let refused = perform(&subject, Step::Verify, &rotation).await;
    assert!(matches!(refused, StepOutcome::Failed { .. }), "{refused:?}");
    assert!(refused.to_string().contains("`consumer_auth: store`"), "{refused}");
    install(&password_list, 3, "app_b").await;
    let accepted = perform(&subject, Step::Verify, &rotation).await;
    assert!(matches!(accepted, StepOutcome::Observed { .. }), "{accepted:?}");
}

#[tokio::test]
async fn a_session_is_no_evidence_of_a_switch_while_it_may_be_a_test_login() {
    let server = MySql::mariadb(&[]).await;
    server.run(SETUP).await;
    let (mut rotation, application) = (alternating_rotation(), App(&server));
    let subject = test_target(&server, rotation.strategy.clone(), &application);
    let (old, new) = (install(&subject, 2, "app_a").await, install(&subject, 3, "app_b").await);
    let _session = server.open("app_b", new.login.password()).await.unwrap();
    (rotation.retiring, rotation.survivor) = (vec![old], Some(new));
    rotation.proof.keeps_evidence = true;
    for (may_be_tested, expected) in [(true, "did not find `app_b` in use"), (false, "`app_b` is in use")] {
        rotation.proof.may_test_new_login = may_be_tested;
        let outcome = perform(&subject, Step::Watch, &rotation).await;
        assert!(outcome.to_string().contains(expected), "{outcome:?}");
    }
}
