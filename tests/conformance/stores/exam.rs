//! The conformance suite that every kind of store must pass.

use std::{collections::BTreeMap, future::Future, time::Duration};

use async_trait::async_trait;
use model::{
    process::attempt::FailureClass,
    resource::{
        store::Store as StoreResource,
        target::{SecretPolicy, Target},
    },
};
use provider_sdk::{Fault, Login, NodeSettings, bundle::Bundle, store, store::Store};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Map, Value};
use workers::placement::{SecretOwnership, StorePlacement};

/// The contents of a secret, with each value as text.
pub type SecretContents = BTreeMap<String, String>;

/// A store under test, with an independent client that reads and writes it.
#[async_trait]
pub trait StoreFixture: Sync {
    /// Returns the store's declaration and credentials.
    fn store(&self) -> StoreConfig;
    /// Returns the same store with credentials that may not write.
    fn refused(&self) -> StoreConfig;
    /// Returns an unused path for this name.
    fn path(&self, name: &str) -> String;
    /// Reads the secret as a consumer would. The result is empty if the secret does not exist.
    async fn read(&self, path: &str) -> SecretContents;
    /// Writes one key as another client.
    async fn write(&self, path: &str, key: &str, value: &str);
    /// Whether the store can refuse a write that is based on a stale read. Otherwise concurrent writes can be lost.
    fn has_conditional_writes(&self) -> bool {
        true
    }
}

pub struct StoreConfig {
    pub declared: StoreResource,
    pub access: Option<SecretString>,
    pub node: NodeSettings,
}

impl StoreConfig {
    pub fn new(kind: &str, params: &[(&str, &str)]) -> Self {
        let params = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let declared =
            StoreResource { name: "examined".parse().unwrap(), kind: kind.into(), params, access: None };
        assert_eq!(store::find_store_kind(kind).unwrap().check(&declared), Ok(()));
        Self { declared, access: None, node: NodeSettings::default() }
    }

    /// Sets the secret that authenticates to the store.
    pub fn with_secret(self, name: &str, secret: &str) -> Self {
        let access = SecretString::from(serde_json::json!({ name: secret }).to_string());
        assert_eq!(store::find_store_kind(&self.declared.kind).unwrap().check_access(&access), Ok(()));
        Self { access: Some(access), ..self }
    }

    pub async fn connect(&self) -> Result<Box<dyn Store>, Fault> {
        store::connect(&self.declared, self.access.as_ref(), &self.node).await
    }
}

pub fn demo_target(host: &str, port: u16) -> Target {
    Target {
        name: "orders".parse().unwrap(),
        provider: "demo".into(),
        params: [("host".into(), host.into()), ("port".into(), port.to_string())].into(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    }
}

/// Returns a version of a credential. Each version has a different password.
pub fn bundle(version: u32) -> Bundle {
    let target = demo_target("db.internal", 5432);
    let login = Login::new("app", SecretString::from(format!("password\"-{version}")));
    Bundle::new(&"orders-db".parse().unwrap(), version, &target, &login).unwrap()
}

/// Returns what consumers should read for a version, together with the keys that other clients wrote.
pub fn expected_contents(version: u32, others: &[(&str, &str)]) -> SecretContents {
    let json: Map<String, Value> = serde_json::from_str(bundle(version).to_json().expose_secret()).unwrap();
    let others = others.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    values_as_text(json).chain(others).collect()
}

/// Converts each value to text.
pub fn values_as_text(json: Map<String, Value>) -> impl Iterator<Item = (String, String)> {
    json.into_iter().map(|(key, value)| {
        let text = value.as_str().map(str::to_owned);
        (key, text.unwrap_or_else(|| value.to_string()))
    })
}

/// Runs the conformance suite against a store.
pub async fn run_store_suite(fixture: &dyn StoreFixture) {
    let store = fixture.store().connect().await.unwrap();
    versions_are_staged_promoted_and_restored(fixture, &*store).await;
    assert_eq!(store.test_access(&fixture.path("orders-db"), &bundle(1)).await, Ok(true));
    restoring_the_first_version_removes_its_keys(fixture, &*store).await;
    cancelled_promotion_is_atomic(fixture, &*store).await;
    if fixture.has_conditional_writes() {
        concurrent_writes_are_not_lost(fixture, &*store).await;
    }
    denied_access_is_detected_before_promotion(fixture).await;
    external_changes_are_detected_and_replaced_only_after_a_fresh_read(fixture, &*store).await;
    a_secret_belongs_to_one_credential(fixture).await;
    extra_keys_are_written_with_the_bundle(fixture).await;
    an_existing_secret_keeps_its_address(fixture).await;
    a_created_secret_follows_the_target(fixture, &*store).await;
    super::other_writer::another_writer_never_locks_readers_out(fixture).await;
}

async fn versions_are_staged_promoted_and_restored(fixture: &dyn StoreFixture, store: &dyn Store) {
    let path = &fixture.path("orders-db");
    let (one, two, three) = (bundle(1), bundle(2), bundle(3));
    store.stage(path, &one).await.unwrap();
    assert_eq!(fixture.read(path).await, SecretContents::new(), "a staged version should not be visible");
    // Repeat the call, as if the first response was lost.
    for _ in 0..2 {
        store.promote(path, &one).await.unwrap();
        assert_eq!(fixture.read(path).await, expected_contents(1, &[]));
    }
    fixture.write(path, "sslmode", "verify-full").await;
    let external_keys = [("sslmode", "verify-full")];
    for _ in 0..2 {
        store.stage(path, &two).await.unwrap();
        assert_eq!(fixture.read(path).await, expected_contents(1, &external_keys));
    }
    for _ in 0..2 {
        store.promote(path, &two).await.unwrap();
        // Simulate a delayed retry of the install step.
        store.stage(path, &two).await.unwrap();
        assert_eq!(fixture.read(path).await, expected_contents(2, &external_keys));
    }
    store.stage(path, &three).await.unwrap();
    store.restore(path, &three, Some(&two)).await.unwrap();
    assert_eq!(fixture.read(path).await, expected_contents(2, &external_keys), "version 3 was never current");
    store.promote(path, &three).await.unwrap();
    for _ in 0..2 {
        store.restore(path, &three, Some(&two)).await.unwrap();
        assert_eq!(fixture.read(path).await, expected_contents(2, &external_keys));
    }
    fixture.write(path, "password", "theirs").await;
    store.restore(path, &two, Some(&one)).await.unwrap();
    assert_eq!(
        fixture.read(path).await["password"],
        "theirs",
        "only Revolve's own value should be rolled back"
    );
}

async fn restoring_the_first_version_removes_its_keys(fixture: &dyn StoreFixture, store: &dyn Store) {
    let path = &fixture.path("first");
    store.restore(path, &bundle(1), None).await.unwrap();
    store.promote(path, &bundle(1)).await.unwrap();
    fixture.write(path, "region", "eu").await;
    for _ in 0..2 {
        store.restore(path, &bundle(1), None).await.unwrap();
        assert_eq!(fixture.read(path).await, SecretContents::from([("region".to_owned(), "eu".to_owned())]));
    }
}

/// An operation that is cancelled at any point is atomic, and can be retried.
async fn cancelled_promotion_is_atomic(fixture: &dyn StoreFixture, store: &dyn Store) {
    let path = &fixture.path("cut-off");
    store.promote(path, &bundle(1)).await.unwrap();
    for version in 2..14 {
        let wait = Duration::from_micros(300 * u64::from(version - 2));
        let next = bundle(version);
        let _ = tokio::time::timeout(wait, store.promote(path, &next)).await;
        let contents = fixture.read(path).await;
        assert!(
            contents == expected_contents(version - 1, &[]) || contents == expected_contents(version, &[]),
            "{contents:?}"
        );
        retry_until_done(|| store.promote(path, &next)).await;
        assert_eq!(fixture.read(path).await, expected_contents(version, &[]));
    }
}

async fn concurrent_writes_are_not_lost(fixture: &dyn StoreFixture, store: &dyn Store) {
    let path = &fixture.path("busy");
    store.promote(path, &bundle(1)).await.unwrap();
    let others: Vec<_> = (2..12).map(|number| (format!("key-{number}"), number.to_string())).collect();
    for (version, (key, value)) in (2..).zip(&others) {
        let bundle = bundle(version);
        tokio::join!(retry_until_done(|| store.promote(path, &bundle)), fixture.write(path, key, value));
    }
    let others: Vec<_> = others.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    assert_eq!(fixture.read(path).await, expected_contents(11, &others));
}

async fn denied_access_is_detected_before_promotion(fixture: &dyn StoreFixture) {
    let refused = fixture.refused();
    let fault = match refused.connect().await {
        Ok(store) => {
            store.check(&fixture.path("refused"), &bundle(1)).await.unwrap_err();
            store.stage(&fixture.path("refused"), &bundle(1)).await.unwrap_err()
        }
        Err(fault) => fault,
    };
    let access: Map<String, Value> = refused
        .access
        .map(|access| serde_json::from_str(access.expose_secret()).unwrap())
        .unwrap_or_default();
    assert!(!values_as_text(access).any(|(_, secret)| fault.message.contains(&secret)), "{fault}");
    assert!(!fault.message.contains("password"), "{fault}");
    assert!(matches!(fault.class, FailureClass::RejectedByTarget | FailureClass::Unreachable), "{fault:?}");
}

async fn external_changes_are_detected_and_replaced_only_after_a_fresh_read(
    fixture: &dyn StoreFixture,
    store: &dyn Store,
) {
    let path = &fixture.path("written-back");
    let read = async || store.read(path).await.unwrap().expect("this kind of store supports reading");
    assert!(read().await.data.is_none(), "there is no secret yet");
    store.promote(path, &bundle(2)).await.unwrap();
    assert!(bundle(2).has_same_login(&read().await.data.unwrap()));
    let before = read().await;
    fixture.write(path, "password", "theirs").await;
    store.replace(path, &before, &bundle(2)).await.unwrap_err();
    assert_eq!(
        fixture.read(path).await["password"],
        "theirs",
        "a stale read should not overwrite a newer value"
    );
    let latest = read().await;
    assert!(!bundle(2).has_same_login(latest.data.as_ref().unwrap()));
    match store.replace(path, &latest, &bundle(2)).await {
        Ok(()) => assert_eq!(fixture.read(path).await, expected_contents(2, &[])),
        // Kubernetes assigns a key to its last writer.
        Err(fault) => {
            assert!(fault.message.contains("force_conflicts"), "{fault}");
            assert_eq!(fixture.read(path).await["password"], "theirs");
        }
    }
}

/// Opens the store the way a worker does for a credential.
pub async fn open_placement(fixture: &dyn StoreFixture, path: &str, keys: &[(&str, &str)]) -> Box<dyn Store> {
    let StoreConfig { declared: store, access, node } = fixture.store();
    let keys = keys.iter().map(|(key, template)| ((*key).to_owned(), (*template).to_owned())).collect();
    let placement =
        StorePlacement { store, access, path: path.to_owned(), keys, claims: SecretOwnership::default() };
    workers::placement::open(&placement, &node).await.unwrap()
}

async fn a_secret_belongs_to_one_credential(fixture: &dyn StoreFixture) {
    let path = &fixture.path("shared");
    let store = open_placement(fixture, path, &[]).await;
    store.stage(path, &bundle(1)).await.unwrap();
    store.promote(path, &bundle(1)).await.unwrap();
    let other = Bundle { credential: "reports-db".parse().unwrap(), ..bundle(1) };
    let fault = store.stage(path, &other).await.unwrap_err();
    assert!(fault.message.contains("the secret is that of credential `orders-db`"), "{fault}");
    assert_eq!(fixture.read(path).await, expected_contents(1, &[]));
}

async fn extra_keys_are_written_with_the_bundle(fixture: &dyn StoreFixture) {
    let path = &fixture.path("named");
    let keys = [("DB_PASSWORD", "password"), ("DB_URL", "x://{{username}}:{{password|url}}@{{host}}")];
    let store = open_placement(fixture, path, &keys).await;
    for version in 1..3 {
        store.stage(path, &bundle(version)).await.unwrap();
        store.promote(path, &bundle(version)).await.unwrap();
        let (password, url) =
            (format!("password\"-{version}"), format!("x://app:password%22-{version}@db.internal"));
        assert_eq!(
            fixture.read(path).await,
            expected_contents(version, &[("DB_PASSWORD", &password), ("DB_URL", &url)])
        );
    }
    store.restore(path, &bundle(2), Some(&bundle(1))).await.unwrap();
    assert_eq!(fixture.read(path).await["DB_PASSWORD"], "password\"-1");
}

async fn an_existing_secret_keeps_its_address(fixture: &dyn StoreFixture) {
    let path = &fixture.path("taken-over");
    let external_keys = [("host", "pooler"), ("dbname", "shop")];
    for (key, value) in external_keys {
        fixture.write(path, key, value).await;
    }
    let store = open_placement(fixture, path, &[("URL", "{{password}}@{{host}}/{{dbname}}")]).await;
    store.promote(path, &bundle(1)).await.unwrap();
    store.restore(path, &bundle(1), None).await.unwrap();
    assert_eq!(fixture.read(path).await, external_keys.map(|(key, value)| (key.into(), value.into())).into());

    let assert_holds = async |version: u32, host: &str| {
        let contents = fixture.read(path).await;
        assert_eq!([&contents["host"], &contents["dbname"]], [host, "shop"]);
        assert_eq!(contents["URL"], format!("password\"-{version}@{host}/shop"));
        assert!(!contents.contains_key("port"), "the target's port is not the pooler's");
    };
    for version in 1..3 {
        store.stage(path, &bundle(version)).await.unwrap();
        store.promote(path, &bundle(version)).await.unwrap();
        assert_holds(version, "pooler").await;
    }
    fixture.write(path, "host", "new-pooler").await;
    let (edited, stored) = (fixture.read(path).await, store.read(path).await.unwrap().unwrap());
    let results = [
        store.check(path, &bundle(3)).await,
        store.stage(path, &bundle(3)).await,
        store.promote(path, &bundle(3)).await,
        store.replace(path, &stored, &bundle(3)).await,
        store.restore(path, &bundle(2), Some(&bundle(1))).await,
    ];
    for result in results {
        assert!(result.unwrap_err().message.contains("set `at=new-pooler`"));
    }
    assert_eq!(fixture.read(path).await, edited);
    fixture
        .write(path, "revolve_keeps", &edited["revolve_keeps"].replace("at=pooler", "at=new-pooler"))
        .await;
    store.restore(path, &bundle(2), Some(&bundle(1))).await.unwrap();
    assert_holds(1, "new-pooler").await;
}

async fn a_created_secret_follows_the_target(fixture: &dyn StoreFixture, store: &dyn Store) {
    let (path, mut moved) = (&fixture.path("created"), bundle(2));
    moved.address.host = Some("new.internal".into());
    store.promote(path, &bundle(1)).await.unwrap();
    store.promote(path, &moved).await.unwrap();
    assert_eq!(
        fixture.read(path).await,
        expected_contents(2, &[("host", "new.internal"), ("revolve_keeps", "at=new.internal:5432")])
    );
}

/// Retries an operation while the failure is retryable, as the cluster does.
pub async fn retry_until_done<F: Future<Output = Result<(), Fault>>>(operation: impl Fn() -> F) {
    for _ in 0..100 {
        match operation().await {
            Ok(()) => return,
            Err(fault) => assert_eq!(fault.class, FailureClass::Retryable, "{fault}"),
        }
    }
    panic!("the operation still fails after 100 attempts");
}
