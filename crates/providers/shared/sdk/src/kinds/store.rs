//! External stores from which consumers read current values, in addition to the cluster's own `builtin` store. A
//! rotation stages a bundle (a login with its address), promotes it, and restores the previous one on rollback.

use std::collections::BTreeMap;

use async_trait::async_trait;
use secrecy::{ExposeSecret as _, SecretString};
use types::{
    store::Store as DeclaredStore,
    time::{Span, Time},
};

use crate::{
    Fault, KindDocs, KindSource, Material, NodeSettings,
    bundle::Bundle,
    kinds::registry,
    params::{AccessError, KindDescription, ParamError},
};

/// The path of a secret is not valid for its store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretPathError {
    #[error("`{path}` is not valid (expected: {expected})")]
    Malformed { path: String, expected: &'static str },
    #[error("`{path}` includes the mount: give only the part after `secret/data/`")]
    IncludesMount { path: String },
    #[error("the name is longer than {max_bytes} bytes, or has control characters")]
    TooLongOrUnprintable { max_bytes: usize },
}

impl SecretPathError {
    pub fn malformed(path: &str, expected: &'static str) -> Self {
        Self::Malformed { path: path.to_owned(), expected }
    }
}

/// A kind of store, such as AWS Secrets Manager.
#[async_trait]
pub trait StoreKind: Send + Sync {
    fn description(&self) -> &'static KindDescription;

    fn documentation(&self) -> KindDocs {
        KindDocs::default()
    }

    /// Tells the user, in full sentences, what must happen after a write before applications use the new value.
    fn takes_effect(&self) -> Option<&'static str> {
        None
    }

    /// Whether running code keeps its value until a person or a pipeline deploys it again.
    fn needs_deployment(&self) -> bool {
        false
    }

    /// Whether a secret holds the password without the user name. Each declared key is then a secret of its own.
    fn holds_only_password(&self, _: &DeclaredStore) -> bool {
        false
    }

    fn reports_access_expiry(&self) -> bool {
        false
    }

    fn check(&self, store: &DeclaredStore) -> Result<(), ParamError>;

    fn check_path(&self, path: &str) -> Result<(), SecretPathError>;

    /// Whether the store uses the node's ambient credentials, such as the host's cloud identity.
    fn uses_ambient_credentials(&self, store: &DeclaredStore, has_access: bool) -> bool;

    /// Returns a key that identifies the secret, and is equal for all stores that refer to it. Returns `None` if that
    /// cannot be determined from the declaration.
    fn secret_location(&self, store: &DeclaredStore, path: &str) -> Option<String>;

    /// Whether the store returns the values that were written to it.
    fn can_read_back(&self) -> bool {
        true
    }

    /// Whether two paths may refer to the same secret.
    fn may_be_same_secret(&self, one: &str, other: &str) -> bool {
        one == other
    }

    /// Validates the credentials of a store. Errors never quote them.
    fn check_access(&self, access: &SecretString) -> Result<(), AccessError>;

    /// Returns a warning if one rotation per `period` is too frequent for this store.
    fn frequency_warning(&self, _period: Span) -> Option<String> {
        None
    }

    /// Builds a client without contacting the store.
    async fn connect(
        &self,
        store: &DeclaredStore,
        access: Option<&SecretString>,
        node: &NodeSettings,
    ) -> Result<Box<dyn Store>, Fault>;
}

pub struct StoredSecret {
    /// The secret's JSON object, or `None` if the secret does not exist or is empty.
    pub data: Option<SecretString>,
    /// A revision marker that changes with every write, by any writer.
    pub revision: String,
}

/// The operations of a store. All are idempotent and run under the caller's deadline.
#[async_trait]
pub trait Store: Send + Sync {
    /// Writes the bundle next to the current value, which consumers keep reading. A store that cannot stage values
    /// checks that it would accept the bundle, because a rejection must be detected before the target changes.
    async fn stage(&self, path: &str, bundle: &Bundle) -> Result<(), Fault>;

    /// Checks that the store would accept a bundle like `sample`, and changes nothing. It shares its conditions with
    /// `stage`. The sample may be the current version, or lack the secrets that a target has yet to issue.
    async fn check(&self, _path: &str, _sample: &Bundle) -> Result<(), Fault> {
        Ok(())
    }

    /// Sends a cheap request that changes nothing, and returns `false` if the store has no such request.
    async fn test_access(&self, path: &str, _sample: &Bundle) -> Result<bool, Fault> {
        Ok(self.read(path).await?.is_some())
    }

    /// Renews the credentials if possible. Returns a warning if they still expire soon.
    async fn renew_access(&self) -> Result<Option<String>, Fault> {
        Ok(None)
    }

    /// When the access expires, if [`StoreKind::reports_access_expiry`].
    async fn access_expiry(&self) -> Result<Option<Time>, Fault> {
        Ok(None)
    }

    /// When the store is going to delete the current value by itself.
    async fn deletion_time(&self, _path: &str) -> Result<Option<Time>, Fault> {
        Ok(None)
    }

    /// How long the store allows its readers to cache the current value.
    async fn cache_time(&self, _path: &str) -> Result<Option<Span>, Fault> {
        Ok(None)
    }

    /// Fails unless every copy that the store keeps for readers elsewhere has the current value. The fault is transient
    /// while a copy is being made.
    async fn confirm_replicas(&self, _path: &str) -> Result<(), Fault> {
        Ok(())
    }

    /// Reads the current value. Returns `None` if the store does not support reading.
    async fn read(&self, _path: &str) -> Result<Option<StoredSecret>, Fault> {
        Ok(None)
    }

    /// Replaces [`Store::read`] for a store that keeps each key of a bundle in a secret of its own. If one of those secrets
    /// differs from `bundle`, returns the password that readers get, which may be empty.
    async fn find_changed_value(&self, _path: &str, _bundle: &Bundle) -> Result<Option<SecretString>, Fault> {
        Ok(None)
    }

    /// For a write-only store: the time since anyone last wrote or deleted a secret of `bundle`, if the store reports it.
    async fn time_since_change(&self, _path: &str, _bundle: &Bundle) -> Result<Option<Span>, Fault> {
        Ok(None)
    }

    /// Replaces `stored` with `bundle` as the current value. Fails if the secret was written after `stored` was read.
    async fn replace(&self, _path: &str, _stored: &StoredSecret, _bundle: &Bundle) -> Result<(), Fault> {
        Err(Fault::rejected("this kind of store can only be written by a rotation"))
    }

    /// Atomically makes a staged bundle the current value, and confirms the change.
    async fn promote(&self, path: &str, bundle: &Bundle) -> Result<(), Fault>;

    /// Rolls `candidate` back: the previous value becomes current again, and the candidate is no longer staged.
    async fn restore(&self, path: &str, candidate: &Bundle, current: Option<&Bundle>) -> Result<(), Fault>;

    /// Returns `self` if `revolve store scan` can list this store.
    fn lister(&self) -> Option<&dyn StoreLister> {
        None
    }
}

/// Lists the contents of a store, and changes nothing.
#[async_trait]
pub trait StoreLister: Send + Sync {
    /// Reads the next few secrets whose path begins with `prefix`. `cursor` is empty, or comes from an earlier page.
    async fn list_secrets(&self, prefix: &str, cursor: &str) -> Result<SecretPage, Fault>;

    /// Lists the database logins that the store's server rotates itself, in the engine at `mount`.
    async fn list_static_roles(&self, _mount: &str) -> Result<Vec<StaticRole>, Fault> {
        Err(Fault::rejected("this kind of store has no static roles"))
    }
}

#[derive(Debug, Default)]
pub struct SecretPage {
    pub secrets: Vec<ListedSecret>,
    /// Empty after the last page.
    pub next_cursor: String,
}

#[derive(Debug)]
pub struct ListedSecret {
    pub path: String,
    /// When the value was last written.
    pub changed: Option<Time>,
    /// The value, or why this one secret cannot be read.
    pub data: Result<SecretString, Fault>,
    /// Why Revolve must not write the secret, for example because another system does.
    pub write_conflict: Option<String>,
}

/// A database login that a store's server rotates. It holds no secret.
#[derive(Debug, Default)]
pub struct StaticRole {
    pub name: String,
    pub username: String,
    /// The name of the database connection at the store's server.
    pub connection: String,
    /// The kind and the parameters of an equivalent target. The kind is empty if there is none.
    pub provider: String,
    pub params: BTreeMap<String, String>,
    /// The interval between rotations, unless `cron` is set.
    pub period: Span,
    pub cron: String,
    /// What could not be translated.
    pub notes: Vec<String>,
}

/// Every kind of store that this process has, sorted by name. This parses all recipes.
#[must_use]
pub fn store_kinds() -> Vec<&'static dyn StoreKind> {
    let mut kinds = registry::collect_kinds(|registry| registry.stores);
    kinds.extend(registry::sources().flat_map(KindSource::stores));
    kinds.sort_by_key(|kind| kind.description().name);
    kinds
}

pub fn find_store_kind(name: &str) -> Result<&'static dyn StoreKind, ParamError> {
    let builtin = registry::collect_kinds(|registry| registry.stores);
    let found = builtin
        .into_iter()
        .find(|kind| kind.description().name == name)
        .or_else(|| registry::sources().find_map(|source| source.find_store(name)));
    found.ok_or_else(|| {
        registry::unknown_kind_error("store", name, store_kinds().iter().map(|kind| kind.description().name))
    })
}

/// Returns the declared keys that `store` writes as secrets of their own, beside the one at `path`. Every rule for paths
/// applies to them too.
#[must_use]
pub fn key_paths<'a>(store: &DeclaredStore, path: &str, keys: &'a BTreeMap<String, String>) -> Vec<&'a str> {
    if keys.is_empty() || !find_store_kind(&store.kind).is_ok_and(|kind| kind.holds_only_password(store)) {
        return Vec::new();
    }
    keys.keys().map(String::as_str).filter(|key| *key != path).collect()
}

/// Builds a client without contacting the store.
pub async fn connect(
    store: &DeclaredStore,
    access: Option<&SecretString>,
    node: &NodeSettings,
) -> Result<Box<dyn Store>, Fault> {
    let kind = find_store_kind(&store.kind).map_err(|_| {
        registry::missing_kind_fault(&store.kind).with_context(&format!("store `{}`", store.name))
    })?;
    kind.connect(store, access, node).await
}

/// Parses the credentials of a store from the JSON object in which they are kept.
pub fn parse_access(access: &SecretString) -> Result<Material, AccessError> {
    // The parser's error could quote a secret.
    let fields: BTreeMap<String, SecretString> = serde_json::from_str(access.expose_secret())
        .map_err(|_| AccessError::NotJson { expected: "a JSON object of strings" })?;
    Ok(Material::new(fields))
}

/// Converts a parameter error into a fault. A parameter that was validated can still be rejected by a different build.
#[must_use]
pub fn invalid_store_fault(store: &DeclaredStore, error: &ParamError) -> Fault {
    Fault::permanent(format!("store `{}`: {error}", store.name))
}
