mod repairs;

use std::{collections::BTreeMap, sync::Mutex};

use async_trait::async_trait;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use model::{
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
    time::{Span, Time},
};
use provider_sdk::{
    Capabilities, NodeSettings, Password, Provider,
    key_ring::KeyRing,
    secret::redact_secrets,
    store::{Store, StoredSecret},
};
use serde_json::json;
use tokio::net::TcpListener;

use super::*;
use crate::{
    RealTools,
    placement::SecretOwnership,
    task::{InstallProgress, OpenedVersion, ProofContext, RingContext, RotationContext},
};

const TIMEOUT: Duration = Duration::from_secs(20);

/// An in-memory store with one secret, which is write-only while it has the key `age`. Targets are real.
#[derive(Clone, Default)]
struct MemoryStore(Arc<Mutex<(u32, Value)>>);

impl MemoryStore {
    fn put(&self, value: Value) {
        let mut stored = self.0.lock().unwrap();
        *stored = (stored.0 + 1, value);
    }

    fn get(&self, key: &str) -> Value {
        self.0.lock().unwrap().1[key].clone()
    }
}

#[async_trait]
impl Store for MemoryStore {
    async fn stage(&self, _: &str, _: &Bundle) -> Result<(), Fault> {
        unreachable!("a check never stages a secret")
    }

    async fn promote(&self, _: &str, bundle: &Bundle) -> Result<(), Fault> {
        assert!(self.get("age").is_u64(), "a check promotes only a write-only secret");
        self.put(json!({ "password": bundle.login.password() }));
        Ok(())
    }

    async fn time_since_change(&self, _: &str, _: &Bundle) -> Result<Option<Span>, Fault> {
        Ok(self.get("age").as_u64().map(Span))
    }

    async fn restore(&self, _: &str, _: &Bundle, _: Option<&Bundle>) -> Result<(), Fault> {
        unreachable!("a check never restores a secret")
    }

    async fn deletion_time(&self, _: &str) -> Result<Option<Time>, Fault> {
        Ok(self.get("deleted_at").as_u64().map(Time))
    }

    async fn cache_time(&self, _: &str) -> Result<Option<Span>, Fault> {
        Ok(Some(Span::days(32)))
    }

    async fn read(&self, _: &str) -> Result<Option<StoredSecret>, Fault> {
        if self.get("age").is_u64() {
            return Ok(None);
        }
        let (revision, value) = self.0.lock().unwrap().clone();
        let data = (!value.is_null()).then(|| value.to_string().into());
        Ok(Some(StoredSecret { data, revision: revision.to_string() }))
    }

    async fn replace(&self, _: &str, stored: &StoredSecret, bundle: &Bundle) -> Result<(), Fault> {
        assert_eq!(stored.revision, self.0.lock().unwrap().0.to_string());
        let text = bundle.to_json_merged(stored.data.as_ref());
        self.put(serde_json::from_str(text.expose_secret()).unwrap());
        Ok(())
    }
}

#[async_trait]
impl StepTools for MemoryStore {
    fn provider(&self, target: &Target, access: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        provider_sdk::target::connect(target, access, &NodeSettings::default())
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
        unreachable!("a check never creates a user")
    }

    fn random_fraction(&self) -> f64 {
        0.5
    }
}

fn login(user: &str, password: &str) -> Login {
    Login::new(user, SecretString::from(password))
}

/// Version 2 of `orders-db` for `app`, published at a service that accepts it.
async fn published() -> (provider_demo::DemoService, Publication) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let admin = login("admin", "administrator");
    let service = provider_demo::DemoService::start(listener, &admin).unwrap();
    service.add_password(&login("app", "second-one"));
    let port = service.address().port().to_string();
    let target = Target {
        name: "orders".parse().unwrap(),
        provider: "demo".into(),
        params: [("host".into(), "127.0.0.1".into()), ("port".into(), port)].into(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    };
    let store = model::resource::store::Store {
        name: "vault".parse().unwrap(),
        kind: "vault-kv".into(),
        params: BTreeMap::new(),
        access: None,
    };
    let placement = StorePlacement {
        store,
        access: None,
        path: "prod/app".into(),
        keys: BTreeMap::new(),
        claims: SecretOwnership::default(),
    };
    let published = Publication {
        ring: None,
        overlap_max: None,
        next_rotation: None,
        credential: "orders-db".parse().unwrap(),
        target,
        access: Some(admin.material),
        version: OpenedVersion { number: 2, login: login("app", "second-one") },
        is_written: true,
        unchecked_write_age: None,
        users: vec!["app".into()],
        former_logins: Vec::new(),
        aborted_versions: Vec::new(),
        stores: vec![placement],
    };
    (service, published)
}

async fn run_check(
    published: &Publication,
    memory: &MemoryStore,
    repair_mode: RepairMode,
) -> StoreCheckReport {
    check_stores(published.clone(), Arc::new(memory.clone()), TIMEOUT, repair_mode).await
}

#[tokio::test]
async fn an_undeclared_key_with_an_alternating_user_is_refused() {
    let (_service, mut published) = published().await;
    published.is_written = false;
    published.users.push("app_b".into());
    published.stores[0].keys.insert("DB_PASSWORD".into(), "password".into());
    let memory = MemoryStore::default();
    memory.put(json!({ "DB_NAME": "app", "DB_USER": "app", "DB_PASSWORD": "second-one" }));
    let report = run_check(&published, &memory, RepairMode::Never).await;
    assert!(report.summary().contains("add `DB_USER: username`"), "{report:?}");
    assert_eq!(report.issues[0].severity, IssueSeverity::Refused);
    published.stores[0].keys.insert("DB_USER".into(), "username".into());
    assert_eq!(run_check(&published, &memory, RepairMode::Never).await.summary(), "");
}

#[tokio::test]
async fn a_later_second_user_is_refused_without_stopping_a_repair() {
    let (_service, mut published) = published().await;
    published.users.push("app_b".into());
    let memory = MemoryStore::default();
    memory.put(json!({ "user": "app", "credential": "orders-db", "version": 2 }));
    let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
    assert!(report.summary().contains("add `user: username`"), "{report:?}");
    assert_eq!(report.issues[0].severity, IssueSeverity::Refused);
    assert_eq!(memory.get("password"), "second-one");
}

#[tokio::test]
async fn a_write_that_would_break_readers_is_refused_only_before_the_target_changes() {
    let (_service, published) = published().await;
    let with_id = r#"{"S3_KEY_ID": "first-key", "KMS_KEY_ID": "other"}"#;
    for (text, id, key, source) in [
        (with_id, Some("first-key"), "S3_KEY_ID", "username"),
        (with_id, None, "S3_KEY_ID", "username"),
        ("second-one", None, "value", "in-place"),
    ] {
        let stored = StoredSecret { data: Some(text.into()), revision: String::new() };
        let check = |placement: &StorePlacement| {
            placement.claims.check(&placement.path, &stored, &published.bundle(placement).unwrap())
        };
        let mut placement = published.stores[0].clone();
        placement.keys.insert("S3_SECRET".into(), "password".into());
        check(&placement).unwrap();
        let mut protected = placement.protecting(ReaderLogin::KeyId(id.map(str::to_owned)));
        let message = check(&protected).unwrap_err().message;
        assert!(message.contains(&format!("{key}: {source}")), "{message}");
        let readers = ReaderLogin::KeyId(id.map(str::to_owned));
        let conflict = placement.describe_conflict(readers, &stored, &published.bundle(&placement).unwrap());
        assert_eq!(conflict, Some(message), "an urgent rotation reports it instead");
        protected.keys.insert(key.into(), source.into());
        check(&protected).unwrap();
    }
}

#[tokio::test]
async fn a_kept_address_is_a_notice_and_not_outdated() {
    let (_service, mut published) = published().await;
    published.stores[0].keys.insert("URL".into(), "x://{{host}}".into());
    let memory = MemoryStore::default();
    memory.put(json!({
        "username": "app", "password": "second-one", "host": "pool", "URL": "x://pool",
        "credential": "orders-db", "version": 2, "revolve_keeps": "host",
    }));
    let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
    assert!(report.summary().is_empty() && report.repaired.is_empty(), "{report:?}");
    assert!(
        report.issues[0].message.contains("keep its `host` `pool` (the target has `127.0.0.1`)"),
        "{report:?}"
    );
}

#[tokio::test]
async fn an_undeclared_key_with_the_password_is_reported_until_it_is_declared() {
    let (_service, mut published) = published().await;
    published.is_written = false;
    let memory = MemoryStore::default();
    memory.put(json!({ "URL": "x://app:second-one@db", "SSL": "on" }));
    let report = run_check(&published, &memory, RepairMode::Never).await;
    assert!(report.summary().contains("`URL` holds the password in use"), "{report:?}");
    published.stores[0].keys.insert("URL".into(), "x://{{username}}:{{password|url}}@db".into());
    assert_eq!(run_check(&published, &memory, RepairMode::Never).await, StoreCheckReport::default());
    published.stores[0].keys.insert("USER".into(), "user".into());
    let report = run_check(&published, &memory, RepairMode::Never).await;
    assert!(report.summary().contains("key `USER`: there is no field `user`"), "{report:?}");
}

#[tokio::test]
async fn a_lease_beyond_the_overlap_is_a_notice() {
    let (_service, mut published) = published().await;
    let memory = MemoryStore::default();
    memory.put(json!({ "username": "app", "password": "second-one" }));
    for (days, notices) in [(1, 1), (32, 0)] {
        published.overlap_max = Some(Span::days(days));
        let report = run_check(&published, &memory, RepairMode::Never).await;
        assert_eq!(report.summary(), "");
        assert_eq!(
            report.issues.iter().filter(|issue| issue.message.contains("lease of 32d")).count(),
            notices
        );
    }
}

#[tokio::test]
async fn the_secrets_of_stores_and_key_rings_are_redacted() {
    let (_service, mut published) = published().await;
    let store_with =
        |access: &str| StorePlacement { access: Some(access.into()), ..published.stores[0].clone() };
    let placements = vec![store_with("store-token")];
    let ring = RingContext { keys: KeyRing::default(), stores: vec![store_with("ring-token")] };
    published.ring = Some(KeyRing { current: None, keys: vec![(1, login("app", "ring-key-one"))] });
    let rotation = RotationContext {
        credential: published.credential.clone(),
        strategy: Strategy::Overlapping { username: "app".into() },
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
        placements,
        ring: Some(ring),
        recorded_principals: Vec::new(),
        placeholder: None,
        waited: Span(0),
        needed_until: Time(0),
        watched_since: Time(0),
        last_used: None,
        lifetime: None,
        places: BTreeMap::new(),
        proof: ProofContext { stores: Some(Box::new(published)), ..ProofContext::default() },
    };
    for secret in ["store-token", "ring-token", "ring-key-one", "second-one"] {
        assert!(!redact_secrets(secret, &rotation.secrets()).contains(secret), "{secret}");
    }
}

#[tokio::test]
async fn a_deletion_before_the_next_rotation_is_a_problem() {
    let (_service, mut published) = published().await;
    let memory = MemoryStore::default();
    memory.put(json!({ "username": "app", "password": "second-one", "deleted_at": 2_000 }));
    for (next_rotation, is_problem) in [(Some(Time(1_000)), false), (Some(Time(3_000)), true), (None, true)] {
        published.next_rotation = next_rotation;
        let summary = run_check(&published, &memory, RepairMode::Never).await.summary();
        assert_eq!(summary.contains("deletes this value"), is_problem, "{summary}");
    }
}

#[tokio::test]
async fn a_private_key_that_no_rotation_writes_is_reported_and_stays_in_the_ring() {
    let (_service, mut published) = published().await;
    published.target.provider = "signing-key".into();
    published.target.params = [("algorithm".into(), "ES256".into())].into();
    let [old, new, unrelated] = [(); 3].map(|()| {
        let der = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap().to_pkcs8v1().unwrap();
        let encoded = BASE64_STANDARD.encode(der.as_ref());
        format!("-----BEGIN PRIVATE KEY-----\n{encoded}\n-----END PRIVATE KEY-----\n")
    });
    let kind = provider_sdk::target::kind_of(&published.target).unwrap();
    let [first, second] = [&old, &new]
        .map(|pem| Login::new("app", kind.import_value(&published.target, &pem.as_str().into()).unwrap()));
    let next = KeyRing { current: Some(2), keys: vec![(2, second.clone())] };
    published.ring = Some(KeyRing { current: Some(2), keys: vec![(2, second), (1, first.clone())] });
    published.former_logins = vec![first];
    let (memory, placement) = (MemoryStore::default(), &published.stores[0]);
    for (field, pem, is_reported, is_kept) in [
        ("JWT_KEY", &old, true, true),
        ("JWT_KEY", &new, true, false),
        ("key", &unrelated, true, false),
        ("TLS_KEY", &unrelated, false, false),
    ] {
        let others = SecretString::from(json!({ field: pem }).to_string());
        let secret = published.bundle(placement).unwrap().to_json_merged(Some(&others));
        memory.put(serde_json::from_str(secret.expose_secret()).unwrap());
        let summary = run_check(&published, &memory, RepairMode::WhereSafe).await.summary();
        assert_eq!(summary.contains("holds a signing key"), is_reported, "{field}: {summary}");
        let status =
            key_ring::confirm_store(&published, &next, placement, &memory, RepairMode::WhereSafe).await;
        assert_eq!(matches!(status.unwrap(), StoreStatus::Problem(_)), is_kept, "{field}");
    }
}
