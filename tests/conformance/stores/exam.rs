//! One examination for every kind of store.

use std::{collections::BTreeMap, future::Future, time::Duration};

use async_trait::async_trait;
use model::{
    process::attempt::FailureClass,
    resource::{
        store::Store as Declared,
        target::{SecretPolicy, Target},
    },
};
use provider_sdk::{Fault, Login, NodeSettings, bundle::Bundle, store, store::Store};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Map, Value};
use workers::placement::{SecretOwnership, StorePlacement};

/// What a secret holds, each key as text.
pub type Held = BTreeMap<String, String>;

/// A store, and somebody else who reads and writes there.
#[async_trait]
pub trait Place: Sync {
    /// The store, and what opens it.
    fn store(&self) -> Opened;
    /// The same for one who may not write there.
    fn refused(&self) -> Opened;
    /// A name that is free.
    fn path(&self, name: &str) -> String;
    /// What consumers read; nothing where there is no secret.
    async fn read(&self, path: &str) -> Held;
    /// Somebody else writes one key.
    async fn write(&self, path: &str, key: &str, value: &str);
}

pub struct Opened {
    pub declared: Declared,
    pub access: Option<SecretString>,
    pub node: NodeSettings,
}

impl Opened {
    pub fn new(kind: &str, params: &[(&str, &str)]) -> Self {
        let params = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let declared =
            Declared { name: "examined".parse().unwrap(), kind: kind.into(), params, access: None };
        assert_eq!(store::find_store_kind(kind).unwrap().check(&declared), Ok(()));
        Self { declared, access: None, node: NodeSettings::default() }
    }

    /// With this secret to open it.
    pub fn with(self, name: &str, secret: &str) -> Self {
        let access = SecretString::from(serde_json::json!({ name: secret }).to_string());
        assert_eq!(store::find_store_kind(&self.declared.kind).unwrap().check_access(&access), Ok(()));
        Self { access: Some(access), ..self }
    }

    pub async fn connect(&self) -> Result<Box<dyn Store>, Fault> {
        store::connect(&self.declared, self.access.as_ref(), &self.node).await
    }
}

/// A version of a credential; each has a password of its own.
pub fn bundle(version: u32) -> Bundle {
    let target = Target {
        name: "orders".parse().unwrap(),
        provider: "demo".into(),
        params: [("host".into(), "db.internal".into()), ("port".into(), "5432".into())].into(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
    };
    let login = Login::new("app", SecretString::from(format!("password\"-{version}")));
    Bundle::new(&"orders-db".parse().unwrap(), version, &target, &login).unwrap()
}

/// What consumers have to read of a version, beside what others keep there.
pub fn held(version: u32, others: &[(&str, &str)]) -> Held {
    let json: Map<String, Value> = serde_json::from_str(bundle(version).to_json().expose_secret()).unwrap();
    let others = others.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    texts(json).chain(others).collect()
}

/// Each value as text.
pub fn texts(json: Map<String, Value>) -> impl Iterator<Item = (String, String)> {
    json.into_iter().map(|(key, value)| {
        let text = value.as_str().map(str::to_owned);
        (key, text.unwrap_or_else(|| value.to_string()))
    })
}

/// Holds a store against what every kind promises.
pub async fn examine(place: &dyn Place) {
    let store = place.store().connect().await.unwrap();
    versions_follow_each_other(place, &*store).await;
    nothing_is_left_of_a_first_version(place, &*store).await;
    no_half_is_ever_read(place, &*store).await;
    nobody_overwrites_the_other(place, &*store).await;
    refused_access_comes_to_light_before(place).await;
    what_others_wrote_is_seen_and_replaced_only_as_it_was_seen(place, &*store).await;
    a_secret_belongs_to_one_credential(place).await;
    further_keys_are_written_with_the_others(place).await;
    an_existing_secret_keeps_its_address(place).await;
    a_created_secret_follows_the_target(place, &*store).await;
}

async fn versions_follow_each_other(place: &dyn Place, store: &dyn Store) {
    let path = &place.path("orders-db");
    let (one, two, three) = (bundle(1), bundle(2), bundle(3));
    store.stage(path, &one).await.unwrap();
    assert_eq!(place.read(path).await, Held::new(), "it is staged, and not to be seen");
    // The first answer was lost.
    for _ in 0..2 {
        store.promote(path, &one).await.unwrap();
        assert_eq!(place.read(path).await, held(1, &[]));
    }
    place.write(path, "sslmode", "verify-full").await;
    let theirs = [("sslmode", "verify-full")];
    for _ in 0..2 {
        store.stage(path, &two).await.unwrap();
        assert_eq!(place.read(path).await, held(1, &theirs));
    }
    for _ in 0..2 {
        store.promote(path, &two).await.unwrap();
        // A late repetition of the install.
        store.stage(path, &two).await.unwrap();
        assert_eq!(place.read(path).await, held(2, &theirs));
    }
    store.stage(path, &three).await.unwrap();
    store.restore(path, &three, Some(&two)).await.unwrap();
    assert_eq!(place.read(path).await, held(2, &theirs), "it never was current");
    store.promote(path, &three).await.unwrap();
    for _ in 0..2 {
        store.restore(path, &three, Some(&two)).await.unwrap();
        assert_eq!(place.read(path).await, held(2, &theirs));
    }
    place.write(path, "password", "theirs").await;
    store.restore(path, &two, Some(&one)).await.unwrap();
    assert_eq!(place.read(path).await["password"], "theirs", "only our own value is taken back");
}

async fn nothing_is_left_of_a_first_version(place: &dyn Place, store: &dyn Store) {
    let path = &place.path("first");
    store.restore(path, &bundle(1), None).await.unwrap();
    store.promote(path, &bundle(1)).await.unwrap();
    place.write(path, "region", "eu").await;
    for _ in 0..2 {
        store.restore(path, &bundle(1), None).await.unwrap();
        assert_eq!(place.read(path).await, Held::from([("region".to_owned(), "eu".to_owned())]));
    }
}

/// A verb that is cut off at any point has done all or nothing, and can be repeated.
async fn no_half_is_ever_read(place: &dyn Place, store: &dyn Store) {
    let path = &place.path("cut-off");
    store.promote(path, &bundle(1)).await.unwrap();
    for version in 2..14 {
        let wait = Duration::from_micros(300 * u64::from(version - 2));
        let next = bundle(version);
        let _ = tokio::time::timeout(wait, store.promote(path, &next)).await;
        let now = place.read(path).await;
        assert!(now == held(version - 1, &[]) || now == held(version, &[]), "{now:?}");
        until_done(|| store.promote(path, &next)).await;
        assert_eq!(place.read(path).await, held(version, &[]));
    }
}

async fn nobody_overwrites_the_other(place: &dyn Place, store: &dyn Store) {
    let path = &place.path("busy");
    store.promote(path, &bundle(1)).await.unwrap();
    let others: Vec<_> = (2..12).map(|number| (format!("key-{number}"), number.to_string())).collect();
    for (version, (key, value)) in (2..).zip(&others) {
        let bundle = bundle(version);
        tokio::join!(until_done(|| store.promote(path, &bundle)), place.write(path, key, value));
    }
    let others: Vec<_> = others.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    assert_eq!(place.read(path).await, held(11, &others));
}

async fn refused_access_comes_to_light_before(place: &dyn Place) {
    let refused = place.refused();
    let fault = match refused.connect().await {
        Ok(store) => store.stage(&place.path("refused"), &bundle(1)).await.unwrap_err(),
        Err(fault) => fault,
    };
    let access: Map<String, Value> = refused
        .access
        .map(|access| serde_json::from_str(access.expose_secret()).unwrap())
        .unwrap_or_default();
    assert!(!texts(access).any(|(_, secret)| fault.message.contains(&secret)), "{fault}");
    assert!(!fault.message.contains("password"), "{fault}");
    assert!(matches!(fault.class, FailureClass::RejectedByTarget | FailureClass::Unreachable), "{fault:?}");
}

async fn what_others_wrote_is_seen_and_replaced_only_as_it_was_seen(place: &dyn Place, store: &dyn Store) {
    let path = &place.path("written-back");
    let read = async || store.read(path).await.unwrap().expect("this kind tells what it holds");
    assert!(read().await.data.is_none(), "there is no secret yet");
    store.promote(path, &bundle(2)).await.unwrap();
    assert!(bundle(2).has_same_login(&read().await.data.unwrap()));
    let before = read().await;
    place.write(path, "password", "theirs").await;
    store.replace(path, &before, &bundle(2)).await.unwrap_err();
    assert_eq!(place.read(path).await["password"], "theirs", "it was read before they wrote");
    let seen = read().await;
    assert!(!bundle(2).has_same_login(seen.data.as_ref().unwrap()));
    match store.replace(path, &seen, &bundle(2)).await {
        Ok(()) => assert_eq!(place.read(path).await, held(2, &[])),
        // Kubernetes leaves a key to whoever wrote it last, and programs have no such verb.
        Err(fault) => {
            assert_eq!(fault.class, FailureClass::RejectedByTarget, "{fault}");
            assert_eq!(place.read(path).await["password"], "theirs");
        }
    }
}

/// The store as a credential has it.
async fn placed(place: &dyn Place, path: &str, keys: &[(&str, &str)]) -> Box<dyn Store> {
    let Opened { declared: store, access, node } = place.store();
    let keys = keys.iter().map(|(key, holds)| ((*key).to_owned(), (*holds).to_owned())).collect();
    let placed =
        StorePlacement { store, access, path: path.to_owned(), keys, claims: SecretOwnership::default() };
    workers::placement::open(&placed, &node).await.unwrap()
}

async fn a_secret_belongs_to_one_credential(place: &dyn Place) {
    let path = &place.path("shared");
    let store = placed(place, path, &[]).await;
    store.stage(path, &bundle(1)).await.unwrap();
    store.promote(path, &bundle(1)).await.unwrap();
    let other = Bundle { credential: "reports-db".parse().unwrap(), ..bundle(1) };
    let fault = store.stage(path, &other).await.unwrap_err();
    assert!(fault.message.contains("the secret is that of credential `orders-db`"), "{fault}");
    assert_eq!(place.read(path).await, held(1, &[]));
}

async fn further_keys_are_written_with_the_others(place: &dyn Place) {
    let path = &place.path("named");
    let keys = [("DB_PASSWORD", "password"), ("DB_URL", "x://{{username}}:{{password|url}}@{{host}}")];
    let store = placed(place, path, &keys).await;
    for version in 1..3 {
        store.stage(path, &bundle(version)).await.unwrap();
        store.promote(path, &bundle(version)).await.unwrap();
        let (password, url) =
            (format!("password\"-{version}"), format!("x://app:password%22-{version}@db.internal"));
        assert_eq!(place.read(path).await, held(version, &[("DB_PASSWORD", &password), ("DB_URL", &url)]));
    }
    store.restore(path, &bundle(2), Some(&bundle(1))).await.unwrap();
    assert_eq!(place.read(path).await["DB_PASSWORD"], "password\"-1");
}

async fn an_existing_secret_keeps_its_address(place: &dyn Place) {
    let path = &place.path("taken-over");
    let theirs = [("host", "pooler"), ("dbname", "shop")];
    for (key, value) in theirs {
        place.write(path, key, value).await;
    }
    let store = placed(place, path, &[("URL", "{{password}}@{{host}}/{{dbname}}")]).await;
    store.promote(path, &bundle(1)).await.unwrap();
    store.restore(path, &bundle(1), None).await.unwrap();
    assert_eq!(place.read(path).await, theirs.map(|(key, value)| (key.into(), value.into())).into());

    let assert_holds = async |version: u32, host: &str| {
        let now = place.read(path).await;
        assert_eq!([&now["host"], &now["dbname"]], [host, "shop"]);
        assert_eq!(now["URL"], format!("password\"-{version}@{host}/shop"));
        assert!(!now.contains_key("port"), "the target's port is not the pooler's");
    };
    for version in 1..3 {
        store.stage(path, &bundle(version)).await.unwrap();
        store.promote(path, &bundle(version)).await.unwrap();
        assert_holds(version, "pooler").await;
    }
    place.write(path, "host", "new-pooler").await;
    store.restore(path, &bundle(2), Some(&bundle(1))).await.unwrap();
    assert_holds(1, "new-pooler").await;
}

async fn a_created_secret_follows_the_target(place: &dyn Place, store: &dyn Store) {
    let (path, mut moved) = (&place.path("created"), bundle(2));
    moved.address.host = Some("new.internal".into());
    store.promote(path, &bundle(1)).await.unwrap();
    store.promote(path, &moved).await.unwrap();
    assert_eq!(place.read(path).await, held(2, &[("host", "new.internal")]));
}

/// Repeats a verb as the cluster does, while the failure may pass.
async fn until_done<F: Future<Output = Result<(), Fault>>>(verb: impl Fn() -> F) {
    for _ in 0..100 {
        match verb().await {
            Ok(()) => return,
            Err(fault) => assert_eq!(fault.class, FailureClass::Retryable, "{fault}"),
        }
    }
    panic!("it never succeeds");
}
