//! Stores: where consumers read current values, beside the cluster's own `builtin`. A bundle is staged, promoted, and taken back;
//! each verb may be repeated.

use std::collections::BTreeMap;

use async_trait::async_trait;
use model::{resource::store::Store as Declared, time::Span};
use secrecy::{ExposeSecret as _, SecretString};

use crate::{
    Fault, Material, NodeSettings,
    bundle::Bundle,
    params::{Description, ParamError},
    registry,
};

/// One sort of store, such as AWS Secrets Manager.
#[async_trait]
pub trait StoreKind: Send + Sync {
    fn description(&self) -> &'static Description;

    fn check(&self, store: &Declared) -> Result<(), ParamError>;

    fn check_path(&self, path: &str) -> Result<(), String>;

    /// Whether it uses the node's ambient credentials, such as the machine identity.
    fn is_borrowed(&self, store: &Declared, has_access: bool) -> bool;

    /// Where a secret is, the same for every store that leads there; `None` where that cannot be said beforehand.
    fn place(&self, store: &Declared, path: &str) -> Option<String>;

    /// Whether two names may be those of one secret.
    fn may_be_same(&self, one: &str, other: &str) -> bool {
        one == other
    }

    /// Checks the secret that opens a store, when it is given. Errors never quote the content.
    fn check_access(&self, access: &SecretString) -> Result<(), String>;

    /// A warning if one rotation per `period` is too frequent for this store.
    fn too_often(&self, _period: Span) -> Option<String> {
        None
    }

    /// Builds a client without contacting the store.
    async fn connect(
        &self,
        store: &Declared,
        access: Option<&SecretString>,
        node: &NodeSettings,
    ) -> Result<Box<dyn Store>, Fault>;
}

pub struct StoredSecret {
    /// The JSON object in it; `None` if there is no secret, or nothing in it.
    pub data: Option<SecretString>,
    /// Changes with every write, by any writer.
    pub mark: String,
}

/// The operations of a store. All are idempotent and run under the caller's deadline.
#[async_trait]
pub trait Store: Send + Sync {
    /// Puts the bundle beside the current value; consumers go on reading the current one. A store without such a place makes
    /// sure that it would take the bundle: what it refuses must come to light before the target changes.
    async fn stage(&self, path: &str, bundle: &Bundle) -> Result<(), Fault>;

    /// Makes sure that it would take a bundle such as this one, and changes nothing: asked before a target issues a value, which can
    /// only be staged when it is there.
    async fn check(&self, _path: &str, _like: &Bundle) -> Result<(), Fault> {
        Ok(())
    }

    /// Renews the credentials if possible. Returns a warning if they still expire soon.
    async fn renew_access(&self) -> Result<Option<String>, Fault> {
        Ok(None)
    }

    /// What consumers read now; `None` where the store cannot tell.
    async fn read(&self, _path: &str) -> Result<Option<StoredSecret>, Fault> {
        Ok(None)
    }

    /// Makes `bundle` the current value in the place of `held`, and fails where somebody has written since that was read.
    async fn replace(&self, _path: &str, _held: &StoredSecret, _bundle: &Bundle) -> Result<(), Fault> {
        Err(Fault::rejected("this kind of store is written by rotations alone"))
    }

    /// Makes a staged bundle the current value, in one change, and makes sure that it is.
    async fn promote(&self, path: &str, bundle: &Bundle) -> Result<(), Fault>;

    /// Takes `candidate` back: what was current before it is current again, and it is not staged any more.
    async fn restore(&self, path: &str, candidate: &Bundle, current: Option<&Bundle>) -> Result<(), Fault>;
}

/// Every kind of store that this binary has.
#[must_use]
pub fn kinds() -> Vec<&'static dyn StoreKind> {
    registry::kinds(|registry| registry.stores)
}

pub fn kind(name: &str) -> Result<&'static dyn StoreKind, ParamError> {
    registry::find_by_name(&kinds(), name, StoreKind::description)
}

/// Builds a client without contacting the store.
pub async fn connect(
    store: &Declared,
    access: Option<&SecretString>,
    node: &NodeSettings,
) -> Result<Box<dyn Store>, Fault> {
    let kind = kind(&store.kind).map_err(|error| refused(store, &error))?;
    kind.connect(store, access, node).await
}

/// The credentials of a store, by name, from the JSON in which they are kept.
pub fn secrets(access: &SecretString) -> Result<Material, String> {
    // The parser's own message could repeat a part of the content.
    let fields: BTreeMap<String, SecretString> = serde_json::from_str(access.expose_secret())
        .map_err(|_| "the access of the store is not a JSON object of texts".to_owned())?;
    Ok(Material::new(fields))
}

/// A validated parameter can still be rejected by a different build.
#[must_use]
pub fn refused(store: &Declared, error: &ParamError) -> Fault {
    Fault::permanent(format!("store `{}`: {error}", store.name))
}
