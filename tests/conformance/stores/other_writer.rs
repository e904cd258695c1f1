//! Another writer changes the secret before each step of a rotation that touches the store. Either its readers get a
//! working login, or the step names the store and the old login keeps working.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    process::attempt::{Step, StepOutcome, UnfinishedStep},
    resource::{credential::Strategy, target::Target},
    time::{Span, Time},
};
use provider_demo::DemoService;
use provider_sdk::{Login, Probe, bundle::Bundle, target};
use secrecy::SecretString;
use tokio::net::TcpListener;
use workers::{
    DataKey, RealTools, StepTask, StepTools,
    placement::{OwnLogins, SecretOwnership, StorePlacement},
    task::{InstallProgress, OpenedVersion, ProofContext, Publication, RotationContext, StepSubject},
};

use super::exam::{StoreConfig, StoreFixture, demo_target};

const STEPS: [Step; 4] = [Step::Install, Step::Publish, Step::Watch, Step::Retire];
/// A version that the target refuses, and whose number is higher than that of the published one.
const ABORTED: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Rollback,
    AbortedVersion,
    OtherLogin,
    OtherServer,
    Erased,
}

pub async fn another_writer_never_locks_readers_out(fixture: &dyn StoreFixture) {
    for step in STEPS {
        for change in [
            Change::Rollback,
            Change::AbortedVersion,
            Change::OtherLogin,
            Change::OtherServer,
            Change::Erased,
        ] {
            Box::pin(rotate_beside_writer(fixture, step, change)).await;
        }
    }
}

async fn rotate_beside_writer(fixture: &dyn StoreFixture, disturbed: Step, change: Change) {
    let path = &fixture.path(&format!("{change:?}-{disturbed:?}").to_lowercase());
    let (admin, old, new) = (login("admin", "administrator"), version(1), version(2));
    let service = DemoService::start(TcpListener::bind("127.0.0.1:0").await.unwrap(), &admin).unwrap();
    service.add_password(&old.login);
    let target = demo_target("127.0.0.1", service.address().port());
    let (tools, mut rotation) =
        (RealTools { node: fixture.store().node }, context(fixture.store(), path, &target));
    let store = fixture.store().connect().await.unwrap();
    let first = Bundle::new(&rotation.credential, 1, &target, &old.login).unwrap();
    let aborted = Bundle::new(&rotation.credential, ABORTED, &target, &version(ABORTED).login).unwrap();
    fixture.write(path, "host", "pooler.example").await;
    store.stage(path, &first).await.unwrap();
    store.promote(path, &first).await.unwrap();

    let (mut written, mut failure, mut is_repair_reported) = (None, None, false);
    for step in STEPS {
        if step == disturbed {
            match change {
                Change::Rollback | Change::AbortedVersion
                    if matches!(step, Step::Install | Step::Publish) => {}
                Change::Rollback => {
                    store.replace(path, &store.read(path).await.unwrap().unwrap(), &first).await.unwrap()
                }
                Change::AbortedVersion => {
                    store.replace(path, &store.read(path).await.unwrap().unwrap(), &aborted).await.unwrap()
                }
                Change::OtherLogin => fixture.write(path, "username", "reports").await,
                Change::OtherServer => fixture.write(path, "host", "other.example").await,
                Change::Erased => fixture.write(path, "password", "").await,
            }
            written = Some(fixture.read(path).await);
        }
        match perform(step, &mut rotation, &target, &tools).await {
            Ok(is_repaired) => is_repair_reported |= is_repaired,
            Err(message) => {
                failure = Some(message);
                break;
            }
        }
    }

    let provider = target::connect(&target, Some(&admin.material), &tools.node).unwrap();
    let secret = fixture.read(path).await;
    assert_eq!(
        matches!(provider.probe(&old.login).await, Probe::Live),
        failure.is_some(),
        "{path}: {failure:?}"
    );
    let is_rollback = matches!(change, Change::Rollback | Change::AbortedVersion);
    if let Some(message) = failure {
        assert!(message.contains("store `examined`") && !is_rollback, "{path}: {message}");
        assert_eq!(Some(secret), written, "{path} was overwritten");
    } else {
        assert!(is_rollback || change == Change::Erased, "{path} was overwritten");
        assert_eq!(secret["password"], new.login.password(), "{path}");
        assert!(matches!(
            provider.probe(&login(&secret["username"], &secret["password"])).await,
            Probe::Live
        ));
        assert_eq!(is_repair_reported, matches!(disturbed, Step::Watch | Step::Retire), "{path}");
    }
}

/// Checks the stores an hour after a rotation has written version 2 to `path`. Returns whether it has reported a repair.
pub async fn watch_after_an_hour(fixture: &dyn StoreFixture, path: &str, keys: &[(&str, &str)]) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let service = DemoService::start(listener, &login("admin", "administrator")).unwrap();
    service.add_password(&version(1).login);
    let target = demo_target("127.0.0.1", service.address().port());
    let (tools, mut rotation) =
        (RealTools { node: fixture.store().node }, context(fixture.store(), path, &target));
    perform(Step::Install, &mut rotation, &target, &tools).await.unwrap();
    let placement = &mut rotation.proof.stores.as_mut().unwrap().stores[0];
    placement.keys.extend(keys.iter().map(|(key, source)| ((*key).to_owned(), (*source).to_owned())));
    rotation.proof.stores_written_ago = Span::hours(1);
    perform(Step::Watch, &mut rotation, &target, &tools).await.unwrap()
}

/// Repeats a step after each outcome that the cluster would record. Returns whether it has reported a repair.
pub(super) async fn perform(
    step: Step,
    rotation: &mut RotationContext,
    target: &Target,
    tools: &dyn StepTools,
) -> Result<bool, String> {
    let mut is_repaired = false;
    for _ in 0..3 {
        let task = StepTask {
            step,
            subject: StepSubject::Rotation(rotation.clone()),
            target: target.clone(),
            access: Some(login("admin", "administrator").material),
            key: Arc::new(DataKey::generate(1)),
            failures: 0,
        };
        let outcome = Box::pin(workers::steps::step(&task, tools)).await;
        if let StepOutcome::Unfinished(UnfinishedStep::StoreChanged { change }) = outcome {
            rotation.proof.store_change = Some(change);
        } else if matches!(outcome, StepOutcome::Unfinished(UnfinishedStep::StoreRepaired { .. })) {
            (rotation.proof.store_change, is_repaired) = (None, true);
            rotation.proof.stores_written_ago = Span(0);
        } else if matches!(outcome, StepOutcome::Done { .. } | StepOutcome::Observed { .. }) {
            return Ok(is_repaired);
        } else {
            return Err(outcome.to_string());
        }
    }
    panic!("`{}` does not finish: {:?}", step.as_str(), rotation.proof.store_change)
}

fn login(user: &str, password: &str) -> Login {
    Login::new(user, SecretString::from(password))
}

fn version(number: u32) -> OpenedVersion {
    OpenedVersion { number, login: login("app", &format!("password-number-{number}")) }
}

pub(super) fn context(config: StoreConfig, path: &str, target: &Target) -> RotationContext {
    let mut claims = SecretOwnership::default();
    claims.set_logins(OwnLogins::of_users(vec!["app".into()]));
    let placement = StorePlacement {
        store: config.declared,
        access: config.access,
        path: path.into(),
        keys: BTreeMap::new(),
        claims,
    };
    let published = Publication {
        credential: "orders-db".parse().unwrap(),
        target: target.clone(),
        access: Some(login("admin", "administrator").material),
        version: version(2),
        is_written: true,
        unchecked_write_age: None,
        users: vec!["app".into()],
        former_logins: vec![version(1).login],
        aborted_versions: vec![ABORTED],
        ring: None,
        overlap_max: None,
        next_rotation: None,
        stores: vec![placement.clone()],
    };
    RotationContext {
        credential: published.credential.clone(),
        proof: ProofContext { stores: Some(Box::new(published)), ..ProofContext::default() },
        strategy: Strategy::Overlapping { username: "app".into() },
        former_user: Some("app".into()),
        next_version: 2,
        candidate: Some(version(2)),
        current: Some(version(1)),
        retiring: vec![version(1)],
        survivor: Some(version(2)),
        placements: vec![placement],
        install: InstallProgress::Installed,
        is_reverting: false,
        last_used: None,
        is_own_login: false,
        inherited: Vec::new(),
        recorded_principals: Vec::new(),
        needed_until: Time(4_000_000_000_000),
        ring: None,
        watched_since: Time(0),
        placeholder: None,
        waited: Span(0),
        lifetime: None,
        places: BTreeMap::new(),
    }
}
