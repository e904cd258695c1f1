//! Tests the Secrets Manager store over AWS's wire protocol, by checking the labels and values that an independent client sees
//! after each step. The emulator checks no permissions, so requests that only real AWS refuses are not covered.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use harness::{Moto, Proxy};
use model::{
    process::attempt::{FailureClass, Step, StepOutcome},
    resource::{
        credential::Strategy,
        store::Store,
        target::{SecretPolicy, Target},
    },
    time::Time,
};
use provider_sdk::{Fault, Login, Material, NodeSettings, Password, bundle::Bundle, store};
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use workers::{
    DataKey, RealTools, StepTask, perform_step,
    placement::{SecretOwnership, StorePlacement},
    task::{OpenedVersion, RotationContext, StepSubject},
};

const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const PATH: &str = "prod/orders-db";

#[tokio::test]
async fn labels_move_in_the_order_of_the_rotation_contract() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    let (one, two, three) = (fixture.bundle(1), fixture.bundle(2), fixture.bundle(3));

    store.stage(PATH, &one).await.unwrap();
    store.promote(PATH, &one).await.unwrap();
    assert_eq!(fixture.current_labels().await, expected_labels(&[("AWSCURRENT", &one)]));

    store.stage(PATH, &two).await.unwrap();
    assert_eq!(
        fixture.current_labels().await,
        expected_labels(&[("AWSCURRENT", &one), ("AWSPENDING", &two)])
    );
    store.promote(PATH, &two).await.unwrap();
    assert_eq!(
        fixture.current_labels().await,
        expected_labels(&[("AWSCURRENT", &two), ("AWSPREVIOUS", &one)])
    );

    store.stage(PATH, &three).await.unwrap();
    assert_eq!(
        fixture.current_labels().await,
        expected_labels(&[("AWSCURRENT", &two), ("AWSPENDING", &three), ("AWSPREVIOUS", &one)])
    );
    store.promote(PATH, &three).await.unwrap();
    assert_eq!(
        fixture.current_labels().await,
        expected_labels(&[("AWSCURRENT", &three), ("AWSPREVIOUS", &two)])
    );
}

#[tokio::test]
async fn repeated_operations_create_no_second_version() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    let (one, two) = (fixture.bundle(1), fixture.bundle(2));
    for bundle in [&one, &two] {
        for _ in 0..3 {
            store.stage(PATH, bundle).await.unwrap();
        }
        for _ in 0..3 {
            store.promote(PATH, bundle).await.unwrap();
            // Simulates a late retry of an install that has been superseded.
            store.stage(PATH, bundle).await.unwrap();
        }
    }
    assert_eq!(
        fixture.current_labels().await,
        expected_labels(&[("AWSCURRENT", &two), ("AWSPREVIOUS", &one)])
    );
    let secret = fixture.moto.secret(PATH).await;
    assert_eq!(secret["versions"].as_object().unwrap().len(), 2, "{secret}");
}

#[tokio::test]
async fn candidate_is_rolled_back_before_and_after_promotion() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    let (one, two, three) = (fixture.bundle(1), fixture.bundle(2), fixture.bundle(3));
    store.stage(PATH, &one).await.unwrap();
    store.promote(PATH, &one).await.unwrap();

    store.stage(PATH, &two).await.unwrap();
    for _ in 0..2 {
        store.restore(PATH, &two, Some(&one)).await.unwrap();
        assert_eq!(fixture.current_labels().await, expected_labels(&[("AWSCURRENT", &one)]));
    }
    store.stage(PATH, &three).await.unwrap();
    store.promote(PATH, &three).await.unwrap();
    for _ in 0..2 {
        store.restore(PATH, &three, Some(&one)).await.unwrap();
        assert_eq!(fixture.current_labels().await, expected_labels(&[("AWSCURRENT", &one)]));
    }
    store.restore("prod/never-made", &three, None).await.unwrap();
}

#[tokio::test]
async fn rolling_back_the_first_write_stores_the_previous_login() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    let (one, two) = (fixture.bundle(1), fixture.bundle(2));
    store.stage(PATH, &two).await.unwrap();
    store.promote(PATH, &two).await.unwrap();
    for _ in 0..2 {
        store.restore(PATH, &two, Some(&one)).await.unwrap();
        assert!(one.has_same_login(&store.read(PATH).await.unwrap().unwrap().data.unwrap()));
    }
}

#[tokio::test]
async fn a_repeated_rollback_is_repaired_and_the_repair_can_be_aborted() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    let (one, two) = (fixture.bundle(1), fixture.bundle(2));
    let read = async || store.read(PATH).await.unwrap().unwrap();
    store.replace(PATH, &read().await, &one).await.unwrap();
    let first = read().await.revision;
    store.stage(PATH, &two).await.unwrap();
    store.promote(PATH, &two).await.unwrap();
    for _ in 0..2 {
        let latest = read().await.revision;
        let rollback = json!({
            "SecretId": PATH, "VersionStage": "AWSCURRENT", "MoveToVersionId": first, "RemoveFromVersionId": latest,
        });
        fixture.moto.call("update_secret_version_stage", rollback).await.unwrap();
        store.replace(PATH, &read().await, &two).await.unwrap();
        assert!(two.has_same_login(&read().await.data.unwrap()));
    }
    store.restore(PATH, &two, Some(&one)).await.unwrap();
    assert!(one.has_same_login(&read().await.data.unwrap()));
}

#[tokio::test]
async fn externally_written_value_is_kept_and_restored() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    let external = json!({ "Name": PATH, "SecretString": "theirs" });
    fixture.moto.call("create_secret", external).await.unwrap();
    let one = fixture.bundle(1);
    store.stage(PATH, &one).await.unwrap();
    assert_eq!(fixture.current_labels().await["AWSCURRENT"], "theirs");
    store.promote(PATH, &one).await.unwrap();
    assert_eq!(fixture.current_labels().await["AWSPREVIOUS"], "theirs");
    store.restore(PATH, &one, None).await.unwrap();
    assert_eq!(
        fixture.current_labels().await,
        BTreeMap::from([("AWSCURRENT".to_owned(), "theirs".to_owned())])
    );
}

#[tokio::test]
async fn externally_promoted_value_is_detected_and_replaced_keeping_extra_fields() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    let two = fixture.bundle(2);
    store.stage(PATH, &two).await.unwrap();
    store.promote(PATH, &two).await.unwrap();
    let before = store.read(PATH).await.unwrap().unwrap();
    let external = json!({ "username": "app", "password": "password-1", "sslmode": "on" }).to_string();
    fixture.write_current(&external).await;
    store.replace(PATH, &before, &two).await.unwrap_err();
    assert_eq!(
        fixture.current_labels().await["AWSCURRENT"],
        external,
        "a replacement based on a stale read changes nothing"
    );
    let seen = store.read(PATH).await.unwrap().unwrap();
    assert!(!two.has_same_login(seen.data.as_ref().unwrap()));
    store.replace(PATH, &seen, &two).await.unwrap();
    assert_eq!(fixture.current().await, (2, "password-2".to_owned()));
    let labels = fixture.current_labels().await;
    assert!(labels["AWSCURRENT"].contains("sslmode") && !labels.contains_key("AWSPENDING"), "{labels:?}");
    store.stage(PATH, &fixture.bundle(3)).await.unwrap();
    store.promote(PATH, &fixture.bundle(3)).await.unwrap();
    assert_eq!(fixture.current().await, (3, "password-3".to_owned()));
}

#[tokio::test]
async fn an_existing_secret_keeps_its_address_through_rotations_and_a_rollback() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    let external = json!({ "engine": "aurora", "host": "proxy", "port": 6432, "dbname": "shop" });
    fixture
        .moto
        .call("create_secret", json!({ "Name": PATH, "SecretString": external.to_string() }))
        .await
        .unwrap();
    let rotate = async |version: u32| {
        store.stage(PATH, &fixture.bundle(version)).await.unwrap();
        store.promote(PATH, &fixture.bundle(version)).await.unwrap();
    };
    let current =
        async || serde_json::from_str::<Value>(&fixture.current_labels().await["AWSCURRENT"]).unwrap();
    for version in 1..3 {
        rotate(version).await;
        let now = current().await;
        assert_eq!(now["password"], format!("password-{version}"));
        assert!(external.as_object().unwrap().iter().all(|(key, value)| now[key] == *value), "{now}");
    }
    let mut edited = current().await;
    edited["host"] = "new-proxy".into();
    fixture.write_current(&edited.to_string()).await;
    rotate(3).await;
    assert_eq!(current().await["host"], "new-proxy");
    store.restore(PATH, &fixture.bundle(3), Some(&fixture.bundle(2))).await.unwrap();
    assert_eq!(current().await, edited);
}

/// A secret in another account can only be addressed by its ARN.
#[tokio::test]
async fn secret_can_be_addressed_by_arn() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    let created =
        fixture.moto.call("create_secret", json!({ "Name": PATH, "SecretString": "{}" })).await.unwrap();
    let arn = created["ARN"].as_str().unwrap();
    let kind = store::find_store_kind("aws-secrets-manager").unwrap();
    assert_eq!(kind.check_path(arn), Ok(()));
    assert!(kind.may_be_same_secret(arn, PATH) && !kind.may_be_same_secret(arn, "prod/orders"));
    for bad in ["arn:aws:s3:::bucket", "arn:aws:secretsmanager:eu-west-1::secret:a", "a:b", "a b"] {
        assert!(kind.check_path(bad).is_err(), "{bad}");
    }
    for version in 1..3 {
        store.stage(arn, &fixture.bundle(version)).await.unwrap();
        store.promote(arn, &fixture.bundle(version)).await.unwrap();
        assert_eq!(fixture.current().await, (version, format!("password-{version}")));
    }
    store.restore(arn, &fixture.bundle(2), Some(&fixture.bundle(1))).await.unwrap();
    assert_eq!(fixture.current().await.0, 1);
    let missing = arn.replace("orders-db", "another");
    let fault = store.stage(&missing, &fixture.bundle(1)).await.unwrap_err();
    assert!(
        fault.class == FailureClass::RejectedByTarget && fault.message.contains("no secret has this ARN"),
        "{fault}"
    );
}

#[tokio::test]
async fn another_value_under_our_token_is_never_promoted() {
    let fixture = StoreFixture::new().await;
    let store = fixture.store().await;
    store.stage(PATH, &fixture.bundle(1)).await.unwrap();
    let mut forged = fixture.bundle(1);
    forged.login.material = SecretString::from("another").into();
    let fault = store.stage(PATH, &forged).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::Permanent, "{fault}");
}

#[tokio::test]
async fn failures_are_classified_and_contain_no_secret() {
    let fixture = StoreFixture::new().await;
    let bundle = fixture.bundle(1);
    let stage_error = async |declared: &Store, access: Option<&SecretString>| -> Fault {
        match store::connect(declared, access, &NodeSettings::default()).await {
            Ok(store) => store.stage(PATH, &bundle).await.unwrap_err(),
            Err(fault) => fault,
        }
    };
    let access = access("testing");
    let mut unreachable_store = fixture.declared.clone();
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    unreachable_store.params.insert("endpoint_url".into(), format!("http://{free}"));
    let fault = stage_error(&unreachable_store, Some(&access)).await;
    assert_eq!(fault.class, FailureClass::Unreachable, "{fault}");

    let proxy = Proxy::start(([127, 0, 0, 1], fixture.moto.port()).into()).await;
    proxy.blackhole();
    let mut blackholed_store = fixture.declared.clone();
    blackholed_store.params.insert("endpoint_url".into(), format!("http://127.0.0.1:{}", proxy.port()));
    blackholed_store.params.insert("operation_timeout".into(), "300ms".into());
    let fault = stage_error(&blackholed_store, Some(&access)).await;
    assert_eq!(fault.class, FailureClass::Unreachable, "{fault}");

    let store = fixture.store().await;
    store.stage(PATH, &bundle).await.unwrap();
    let delete = json!({ "SecretId": PATH, "RecoveryWindowInDays": 7 });
    fixture.moto.call("delete_secret", delete).await.unwrap();
    let fault = store.stage(PATH, &bundle).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::RejectedByTarget, "{fault}");
    let fault = store.promote("prod/never-made", &bundle).await.unwrap_err();
    assert_eq!(fault.class, FailureClass::Retryable, "the secret may not be visible yet: {fault}");
    assert!(!fault.to_string().contains(bundle.login.password()));
}

#[tokio::test]
async fn rotation_stages_before_install_and_promotes_on_publish() {
    let fixture = StoreFixture::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let admin = Login::new("admin", SecretString::from("the-administrator"));
    let service = provider_demo::DemoService::start(listener, &admin).unwrap();
    let port = service.address().port().to_string();
    let mut task = fixture.task(admin.material, &port);
    let mut versions = Vec::new();
    for number in 1..=2 {
        let login = Login::new("app", Password::generate(&SecretPolicy::default()));
        versions.push(OpenedVersion { number, login });
        let StepSubject::Rotation(rotation) = &mut task.subject else { unreachable!() };
        rotation.candidate = versions.last().cloned();
        rotation.current = versions.len().checked_sub(2).map(|before| versions[before].clone());
        assert_step_done(&mut task, Step::Install).await;
        let staged = fixture.current_labels().await;
        assert!(staged.contains_key("AWSPENDING"), "{staged:?}");
        for step in [Step::Verify, Step::Publish, Step::Publish] {
            assert_step_done(&mut task, step).await;
        }
        assert_eq!(fixture.current().await, (number, versions.last().unwrap().login.password().to_owned()));
    }
    assert_step_done(&mut task, Step::Rollback).await;
    assert_eq!(fixture.current().await, (1, versions[0].login.password().to_owned()));
    assert!(!fixture.current_labels().await.contains_key("AWSPENDING"));
}

/// An emulator and a store declaration that points to it.
struct StoreFixture {
    moto: Moto,
    declared: Store,
}

impl StoreFixture {
    async fn new() -> Self {
        let moto = Moto::start().await;
        let declared = Store {
            name: "aws".parse().unwrap(),
            kind: "aws-secrets-manager".into(),
            params: [("region".into(), "us-east-1".into()), ("endpoint_url".into(), moto.endpoint())].into(),
            access: None,
        };
        store::find_store_kind(&declared.kind).unwrap().check(&declared).unwrap();
        Self { moto, declared }
    }

    async fn store(&self) -> Box<dyn store::Store> {
        store::connect(&self.declared, Some(&access("testing")), &NodeSettings::default()).await.unwrap()
    }

    fn bundle(&self, version: u32) -> Bundle {
        let login = Login::new("app", SecretString::from(format!("password-{version}")));
        Bundle::new(&"orders-db".parse().unwrap(), version, &target("5432"), &login).unwrap()
    }

    /// Replaces the current value, as another writer would.
    async fn write_current(&self, value: &str) {
        let before = self.store().await.read(PATH).await.unwrap().unwrap().revision;
        // moto fails to remove a label from a version that received it by a move, so this write moves the label too.
        let put = json!({ "SecretId": PATH, "SecretString": value, "VersionStages": ["THEIRS"] });
        let created = self.moto.call("put_secret_value", put).await.unwrap();
        let moved = json!({
            "SecretId": PATH, "VersionStage": "AWSCURRENT", "RemoveFromVersionId": before,
            "MoveToVersionId": created["VersionId"],
        });
        self.moto.call("update_secret_version_stage", moved).await.unwrap();
    }

    /// Returns the value of each label, as the independent client reads it.
    async fn current_labels(&self) -> BTreeMap<String, String> {
        let secret = self.moto.secret(PATH).await;
        let stages = secret["stages"].as_object().unwrap_or_else(|| panic!("{secret}"));
        let value = |entry: &Value| entry["value"].as_str().unwrap_or("none").to_owned();
        stages.iter().map(|(label, entry)| (label.clone(), value(entry))).collect()
    }

    /// Returns the version and password of the current bundle.
    async fn current(&self) -> (u32, String) {
        let bundle: Value = serde_json::from_str(&self.current_labels().await["AWSCURRENT"]).unwrap();
        let version = bundle["version"].as_u64().and_then(|version| version.try_into().ok()).unwrap();
        (version, bundle["password"].as_str().unwrap().to_owned())
    }

    fn task(&self, access: Material, port: &str) -> StepTask {
        let placed = StorePlacement {
            store: self.declared.clone(),
            access: Some(self::access("testing")),
            path: PATH.into(),
            keys: BTreeMap::new(),
            claims: SecretOwnership::default(),
        };
        let rotation = RotationContext {
            proof: workers::task::ProofContext::default(),
            credential: "orders-db".parse().unwrap(),
            strategy: Strategy::Overlapping { username: "app".into() },
            former_user: None,
            next_version: 1,
            candidate: None,
            current: None,
            retiring: Vec::new(),
            survivor: None,
            placements: vec![placed],
            install: workers::task::InstallProgress::Installed,
            is_reverting: false,
            last_used: None,
            is_own_login: false,
            inherited: Vec::new(),
            recorded_principals: Vec::new(),
            needed_until: Time(4_000_000_000_000),
            ring: None,
            watched_since: Time(0),
            placeholder: None,
            waited: Default::default(),
            lifetime: None,
            places: std::collections::BTreeMap::new(),
        };
        StepTask {
            step: Step::Install,
            subject: StepSubject::Rotation(rotation),
            target: target(port),
            access: Some(access),
            key: Arc::new(DataKey::generate(1)),
            failures: 0,
        }
    }
}

fn target(port: &str) -> Target {
    Target {
        name: "orders".parse().unwrap(),
        provider: "demo".into(),
        params: [("host".into(), "127.0.0.1".into()), ("port".into(), port.into())].into(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    }
}

fn access(key: &str) -> SecretString {
    json!({ "access_key_id": key, "secret_access_key": key }).to_string().into()
}

fn expected_labels(expected: &[(&str, &Bundle)]) -> BTreeMap<String, String> {
    let value = |bundle: &Bundle| bundle.to_json().expose_secret().to_owned();
    expected.iter().map(|(label, bundle)| ((*label).to_owned(), value(bundle))).collect()
}

async fn assert_step_done(task: &mut StepTask, step: Step) {
    task.step = step;
    let outcome = perform_step(task.clone(), Arc::new(RealTools::default()), STEP_TIMEOUT).await;
    assert!(matches!(outcome, StepOutcome::Done { .. }), "{step:?}: {outcome:?}");
}
