//! Detects and repairs drift in stores: checks that they are still writable and hold the published version. Other writers
//! may bring back an old value that the target refuses.

use std::{sync::Arc, time::Duration};

use provider_sdk::{
    Fault, IssueSeverity, Login, Material, PreflightIssue, Probe, Provider, UsernameChange,
    bundle::{Bundle, parse_json_object},
    secret_document::{PasswordSearch, SecretDocument},
    store::find_store_kind,
};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Map, Value};

use super::{StepTools, key_ring};
use crate::{deadline::respond_within, placement::StorePlacement, task::Publication, thread_pool};

/// A secret of this length is never part of another value by coincidence.
const LONG_SECRET_BYTES: usize = 32;
const MISSING_USERNAME: &str = "each rotation changes the user name or key id, but this store gets only the password: \
    add a key with `{{username}}` to the store's `keys` in the credential";
const WRITE_ONLY_NOTICE: &str = "this store cannot be read back, so it is unproven that it holds the version in use; a \
    rotation overwrites the secret, and changes by others go unnoticed";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreCheckReport {
    /// Remaining problems and notices, each with its store and secret.
    pub issues: Vec<PreflightIssue>,
    /// Problems that were repaired.
    pub repaired: Vec<String>,
}

impl StoreCheckReport {
    /// Returns the problems in one line, without notices.
    #[must_use]
    pub fn summary(&self) -> String {
        let problems: Vec<&str> = self
            .issues
            .iter()
            .filter(|issue| issue.severity != IssueSeverity::Notice)
            .map(|issue| issue.message.as_str())
            .collect();
        problems.join("; ")
    }
}

/// Whether a value that is out of date is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairMode {
    Never,
    /// Only if no consumer can lose a working login.
    WhereSafe,
}

/// Checks each store within its share of `within`.
pub async fn check_stores(
    published: Publication,
    tools: Arc<dyn StepTools>,
    within: Duration,
    repair_mode: RepairMode,
) -> StoreCheckReport {
    let per_store = within / u32::try_from(published.stores.len().max(1)).unwrap_or(u32::MAX);
    let secrets = published.secrets();
    let report = thread_pool::run(secrets, async move {
        let mut report = StoreCheckReport::default();
        for placement in &published.stores {
            let mut notices = Vec::new();
            let status = respond_within(
                per_store,
                check_store(&published, placement, &*tools, repair_mode, &mut notices),
            )
            .await;
            let location = format!("store `{}`, secret `{}`", placement.store.name, placement.path);
            match status.flatten() {
                Ok(StoreStatus::InSync) => {}
                Ok(StoreStatus::Repaired(description)) => {
                    report.repaired.push(format!("{location}: {description}"))
                }
                Ok(StoreStatus::Problem(issue)) => {
                    report
                        .issues
                        .push(PreflightIssue { message: format!("{location}: {}", issue.message), ..issue });
                }
                Err(fault) => report.issues.push(missing_issue(fault.with_context(&location).message)),
            }
            report
                .issues
                .extend(notices.iter().map(|notice| PreflightIssue::notice(format!("{location}: {notice}"))));
        }
        report
    });
    report.await.unwrap_or_else(|fault| StoreCheckReport {
        issues: vec![missing_issue(fault.message)],
        repaired: Vec::new(),
    })
}

pub(super) enum StoreStatus {
    InSync,
    Repaired(String),
    Problem(PreflightIssue),
}

pub(super) fn missing_issue(message: impl Into<String>) -> PreflightIssue {
    PreflightIssue { severity: IssueSeverity::Missing, message: message.into(), fix: None }
}

async fn check_store(
    published: &Publication,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    repair_mode: RepairMode,
    notices: &mut Vec<String>,
) -> Result<StoreStatus, Fault> {
    let (store, path) = (tools.store(placement).await?, placement.path.as_str());
    let bundle = published.bundle(placement)?;
    let stored = store.read(path).await?;
    check_kind(published, placement, tools, notices)?;
    if let Some(stored) = &stored
        && let Err(fault) = placement.claims.check(path, stored, &bundle)
    {
        return Ok(StoreStatus::Problem(PreflightIssue::refused(fault.message)));
    }
    let data = stored.as_ref().and_then(|stored| stored.data.as_ref());
    notices.extend(bundle.address_notices(data));
    let expected = bundle.keeping_address_of(data)?;
    store.check(path, &bundle).await?;
    if let Some(time) = store.deletion_time(path).await? {
        notices.push(format!("the store deletes this value at {time}: rotate sooner, or turn that off"));
    }
    if let Some(expiry_warning) = store.renew_access().await? {
        return Ok(StoreStatus::Problem(missing_issue(expiry_warning)));
    }
    let Some(stored) = stored.filter(|_| !bundle.login.material.is_empty()) else {
        return Ok(StoreStatus::InSync);
    };
    if published.ring.is_some() {
        return key_ring::repair_store(store.as_ref(), path, &stored, &bundle, repair_mode).await;
    }
    let text = stored.data.clone().unwrap_or_default();
    if let Some(message) = describe_unwritten_copy(published, &bundle, &text) {
        return Ok(StoreStatus::Problem(missing_issue(message)));
    }
    let drift = if bundle.is_in_place() {
        find_drift_in_place(&bundle, &text)
    } else {
        find_drift(published, &expected, &parse_json_object(Some(&text)))
    };
    let Some(drift) = drift else {
        return Ok(StoreStatus::InSync);
    };
    let provider = tools.provider(&published.target, published.access.as_ref())?;
    if !drift.may_be_replaced(published, provider.as_ref()).await {
        let description = drift.description;
        return Ok(StoreStatus::Problem(missing_issue(format!(
            "consumers read {description} there, until the next rotation overwrites it"
        ))));
    }
    let (description, version) = (drift.description, published.version.number);
    if repair_mode == RepairMode::Never {
        return Ok(StoreStatus::Problem(missing_issue(format!(
            "consumers read {description} there; version {version} will be restored within 15 minutes, or after any rotation in progress"
        ))));
    }
    store.replace(path, &stored, &bundle).await?;
    Ok(StoreStatus::Repaired(format!("it held {description}, and has version {version} again")))
}

/// Reports the limits that follow from the kind of store.
fn check_kind(
    published: &Publication,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    notices: &mut Vec<String>,
) -> Result<(), Fault> {
    let Ok(kind) = find_store_kind(&placement.store.kind) else { return Ok(()) };
    if kind.holds_only_password(&placement.store) && !has_username_key(published, placement) {
        let origin = tools.capabilities(&published.target)?.origin;
        match tools.key_rules(&published.target).username_change(origin, published.users.len()) {
            Some(UsernameChange::AlternatingUsers) => return Err(Fault::rejected(MISSING_USERNAME)),
            Some(UsernameChange::KeyId) => notices.push(MISSING_USERNAME.to_owned()),
            None => {}
        }
    }
    notices.extend((!kind.can_read_back()).then(|| WRITE_ONLY_NOTICE.to_owned()));
    notices.extend(
        kind.takes_effect().map(|effect| format!("a write does not switch an application. {effect}")),
    );
    Ok(())
}

/// Whether one of the credential's keys in this store has the user name.
fn has_username_key(published: &Publication, placement: &StorePlacement) -> bool {
    let siblings = published.stores.iter().filter(|other| other.store.name == placement.store.name);
    siblings.flat_map(|other| other.keys.values()).any(|source| source.contains("username"))
}

/// Describes a copy of the current or a previous password that no rotation replaces.
fn describe_unwritten_copy(
    published: &Publication,
    bundle: &Bundle,
    stored: &SecretString,
) -> Option<String> {
    let advice = if bundle.is_in_place() {
        "move it into a key or a connection string of its own, or remove it"
    } else {
        "declare it under the store's `keys`, or remove it"
    };
    if let Some(key) = find_undeclared_key(bundle, &bundle.login, stored) {
        return Some(format!(
            "`{key}` holds the password in use as well, and no rotation would write it: {advice}"
        ));
    }
    let key =
        published.former_logins.iter().find_map(|former| find_undeclared_key(bundle, former, stored))?;
    Some(format!(
        "`{key}` still holds the previous password, which stops working when it is retired: {advice}"
    ))
}

/// Finds a key that Revolve does not write, but that contains a secret of `login`.
fn find_undeclared_key(bundle: &Bundle, login: &Login, stored: &SecretString) -> Option<String> {
    if bundle.is_in_place() {
        return bundle.find_unwritten_key(stored, login);
    }
    let search = PasswordSearch::new(login.material.iter().map(|(_, secret)| secret.expose_secret()));
    let mut fields = parse_json_object(Some(stored));
    fields.retain(|key, _| !bundle.owns_key(key));
    // The search leaves out long secrets, and short ones under a key that looks like a name.
    let holds = |text: &str, secret: &str| {
        text == secret || secret.len() >= LONG_SECRET_BYTES && text.contains(secret)
    };
    let holds_any = |text: &str| login.material.iter().any(|(_, secret)| holds(text, secret.expose_secret()));
    let equal =
        fields.iter().find(|(_, value)| value.as_str().is_some_and(holds_any)).map(|(key, _)| key.clone());
    let others = Value::from(fields).to_string();
    let key = equal.or_else(|| Some(search.find(&SecretDocument::parse(&others)).first()?.0.to_owned()));
    key.map(|key| key.escape_debug().to_string())
}

/// How a stored secret differs from the published version.
struct StoreDrift {
    /// A description that completes "consumers read …".
    description: String,
    kind: DriftKind,
}

enum DriftKind {
    /// The login is missing, or one of our declared keys has another value.
    OwnedKeys,
    Login(Login),
    /// One of our earlier versions. Its user name may be the id of a key.
    Earlier(Login),
    /// A version that is newer than ours: this node is behind.
    Newer,
}

/// Compares a stored secret with the published version. Returns `None` if they match, or no rotation has written it
/// yet.
fn find_drift(
    published: &Publication,
    bundle: &Bundle,
    stored_fields: &Map<String, Value>,
) -> Option<StoreDrift> {
    let text = |key: &str| stored_fields.get(key).and_then(Value::as_str).unwrap_or_default();
    let names = bundle.login.material.iter().map(|(name, _)| name);
    let material = Material::new(names.map(|name| (name.to_owned(), text(name).into())));
    let user = text("username");
    let is_complete = !user.is_empty() && material.iter().all(|(name, _)| !text(name).is_empty());
    if !is_complete {
        let description = "no login".to_owned();
        return published.is_written.then_some(StoreDrift { description, kind: DriftKind::OwnedKeys });
    }
    let login = Login::new(user, material);
    if is_same_login(&login, &bundle.login) {
        let other = bundle.extra_keys.iter().find(|(key, value)| text(key) != value.expose_secret());
        let describe = |(key, _)| format!("another value under `{key}`");
        return other
            .filter(|_| published.is_written)
            .map(|key| StoreDrift { description: describe(key), kind: DriftKind::OwnedKeys });
    }
    let version = stored_fields.get("version").and_then(Value::as_u64).unwrap_or_default();
    let is_ours = text("credential") == bundle.credential.as_str();
    if is_ours && version > u64::from(bundle.version) {
        return Some(StoreDrift { description: format!("version {version}"), kind: DriftKind::Newer });
    }
    let description = format!("another login of `{}`", user.escape_debug());
    // A secret of strings holds its version as text.
    let is_earlier = is_ours && text("version").parse::<u64>().unwrap_or(version) < u64::from(bundle.version);
    let kind = if is_earlier { DriftKind::Earlier(login) } else { DriftKind::Login(login) };
    Some(StoreDrift { description, kind })
}

fn find_drift_in_place(bundle: &Bundle, stored: &SecretString) -> Option<StoreDrift> {
    let is_current = |login: &Login| {
        login.principal == bundle.login.principal && login.password() == bundle.login.password()
    };
    let login = bundle.logins_in(stored).into_iter().find(|login| !is_current(login))?;
    let description = format!("another login of `{}`", login.principal.escape_debug());
    Some(StoreDrift { description, kind: DriftKind::Login(login) })
}

impl StoreDrift {
    /// Whether replacing is safe: the published login works, and the stored one does not or is about to be retired.
    async fn may_be_replaced(&self, published: &Publication, provider: &dyn Provider) -> bool {
        let login = match &self.kind {
            DriftKind::Newer => return false,
            DriftKind::OwnedKeys => None,
            DriftKind::Login(login) | DriftKind::Earlier(login) => Some(login),
        };
        if !published.is_written || !matches!(provider.probe(&published.version.login).await, Probe::Live) {
            return false;
        }
        let Some(login) = login else { return true };
        let is_own_user = matches!(self.kind, DriftKind::Earlier(_))
            || login.principal == published.version.login.principal
            || published.users.contains(&login.principal);
        published.former_logins.iter().any(|former| is_same_login(former, login))
            || (is_own_user && matches!(provider.probe(login).await, Probe::Refused(_)))
    }
}

fn is_same_login(one: &Login, other: &Login) -> bool {
    let texts = |login: &Login| login.material.to_text();
    one.principal == other.principal && texts(one).expose_secret() == texts(other).expose_secret()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, sync::Mutex};

    use async_trait::async_trait;
    use model::resource::target::{SecretPolicy, Target};
    use provider_sdk::{
        Capabilities, NodeSettings, Password,
        store::{Store, StoredSecret},
    };
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;
    use crate::{RealTools, placement::SecretOwnership, task::OpenedVersion};

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// An in-memory store with one secret. Targets are real.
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

        async fn promote(&self, _: &str, _: &Bundle) -> Result<(), Fault> {
            unreachable!("a check never promotes a secret")
        }

        async fn restore(&self, _: &str, _: &Bundle, _: Option<&Bundle>) -> Result<(), Fault> {
            unreachable!("a check never restores a secret")
        }

        async fn read(&self, _: &str) -> Result<Option<StoredSecret>, Fault> {
            let (revision, value) = self.0.lock().unwrap().clone();
            Ok(Some(StoredSecret { data: Some(value.to_string().into()), revision: revision.to_string() }))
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
            credential: "orders-db".parse().unwrap(),
            target,
            access: Some(admin.material),
            version: OpenedVersion { number: 2, login: login("app", "second-one") },
            is_written: true,
            users: vec!["app".into()],
            former_logins: Vec::new(),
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
    async fn a_refused_login_is_replaced_and_other_keys_are_kept() {
        let (_service, published) = published().await;
        let memory = MemoryStore::default();
        for outdated in [
            json!({ "username": "app", "password": "first-one", "sslmode": "on" }),
            json!({ "username": "app", "password": "first-one", "sslmode": "on", "credential": "orders-db", "version": 2 }),
            json!({ "username": "key1", "password": "first-one", "sslmode": "on", "credential": "orders-db", "version": 1 }),
            json!({ "sslmode": "on" }),
        ] {
            memory.put(outdated);
            let report = run_check(&published, &memory, RepairMode::Never).await;
            assert!(
                report.summary().contains("store `vault`, secret `prod/app`: consumers read"),
                "{report:?}"
            );
            assert_ne!(memory.get("password"), "second-one");
            let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
            assert!(report.issues.is_empty() && report.repaired.len() == 1, "{report:?}");
            assert_eq!((memory.get("password"), memory.get("sslmode")), ("second-one".into(), "on".into()));
            assert_eq!(
                run_check(&published, &memory, RepairMode::WhereSafe).await,
                StoreCheckReport::default()
            );
        }
    }

    #[tokio::test]
    async fn a_login_that_may_work_is_reported_and_not_replaced() {
        let (service, mut published) = published().await;
        let memory = MemoryStore::default();
        service.add_password(&login("app", "by-hand-1"));
        for foreign in [
            json!({ "username": "app", "password": "by-hand-1" }),
            json!({ "username": "other", "password": "unknown" }),
            json!({ "username": "app", "password": "third-one", "credential": "orders-db", "version": 3 }),
        ] {
            memory.put(foreign.clone());
            let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
            assert!(report.issues.len() == 1 && report.repaired.is_empty(), "{report:?}");
            assert_eq!(memory.get("password"), foreign["password"]);
        }
        // The previous version still works, but is replaced because it is about to be retired.
        published.former_logins = vec![login("app", "by-hand-1")];
        memory.put(json!({ "username": "app", "password": "by-hand-1" }));
        assert_eq!(run_check(&published, &memory, RepairMode::WhereSafe).await.repaired.len(), 1);
        // Nothing is replaced if the published login does not work.
        published.version.login = login("app", "refused-one");
        assert_eq!(run_check(&published, &memory, RepairMode::WhereSafe).await.issues.len(), 1);
        memory.put(json!({ "username": "x", "password": "y", "credential": "another" }));
        let report = run_check(&published, &memory, RepairMode::WhereSafe).await;
        assert!(
            report.issues[0].severity == IssueSeverity::Refused
                && report.issues[0].message.contains("`another`"),
            "{report:?}"
        );
    }

    #[tokio::test]
    async fn an_undeclared_key_with_an_alternating_user_is_refused() {
        let (_service, mut published) = published().await;
        published.is_written = false;
        published.stores[0].claims.set_users(vec!["app".into(), "app_b".into()]);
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
}
