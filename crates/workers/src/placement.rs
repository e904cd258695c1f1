//! A store as one credential sees it: adds the declared keys and refuses every write to a secret that belongs to
//! another credential, holds another login or names another server.

mod own_logins;
mod readers;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt, sync::Arc};

use async_trait::async_trait;
use provider_sdk::{
    Fault, NodeSettings,
    bundle::{Bundle, IN_PLACE, parse_json_object},
    store::{Store, StoreLister, StoredSecret, connect},
};
use secrecy::SecretString;
use serde_json::Value;

pub use self::own_logins::OwnLogins;
pub(crate) use self::readers::ReaderLogin;

/// A store that holds the credential, with the secret to access it.
#[derive(Clone, Debug)]
pub struct StorePlacement {
    pub store: model::resource::store::Store,
    /// The store's decrypted access secret. `None` uses ambient credentials.
    pub access: Option<SecretString>,
    /// The name of the secret there.
    pub path: String,
    /// Additional keys to write, each with the template of its value.
    pub keys: BTreeMap<String, String>,
    pub claims: SecretOwnership,
}

impl StorePlacement {
    /// Returns a copy whose store also refuses a write that would break these readers.
    pub(crate) fn protecting(&self, readers: ReaderLogin) -> Self {
        let mut placement = self.clone();
        placement.claims.readers = Some(readers);
        placement
    }

    /// Describes how writing `bundle` over `stored` would break these readers, or why it would be refused.
    pub(crate) fn describe_conflict(
        &self,
        readers: ReaderLogin,
        stored: &StoredSecret,
        bundle: &Bundle,
    ) -> Option<String> {
        let bundle = bundle.with_keys(&self.keys).ok()?;
        let fault = self.protecting(readers).claims.check(&self.path, stored, &bundle).err()?;
        Some(fault.message)
    }
}

type HasSecret = dyn Fn(&str, &str) -> bool + Send + Sync;

/// Decides whether the named credential owns the secret at a path. An unknown name counts as an owner.
#[derive(Clone)]
pub struct SecretOwnership {
    has_secret: Arc<HasSecret>,
    pub(crate) logins: OwnLogins,
    /// Describes a secret that another credential writes too. A store of single values cannot show that itself.
    pub shared_secret: Option<String>,
    /// Set only before the target changes. Afterwards, a refusal would keep the new value from every reader.
    readers: Option<ReaderLogin>,
}

impl SecretOwnership {
    pub fn new(has_secret: impl Fn(&str, &str) -> bool + Send + Sync + 'static) -> Self {
        Self {
            has_secret: Arc::new(has_secret),
            logins: OwnLogins::default(),
            shared_secret: None,
            readers: None,
        }
    }

    pub fn set_logins(&mut self, logins: OwnLogins) {
        self.logins = logins;
    }

    /// Fails if the stored secret is not this credential's, or its readers would get the wrong user.
    pub fn check(&self, path: &str, stored: &StoredSecret, bundle: &Bundle) -> Result<(), Fault> {
        let (fields, credential) = (parse_json_object(stored.data.as_ref()), bundle.credential.as_str());
        // A secret that is updated in place may have a key `credential` of its own, unless it also has a `version`.
        let may_name_owner = !bundle.is_in_place() || fields.contains_key("version");
        if may_name_owner
            && let Some(owner) = fields.get("credential").and_then(Value::as_str)
            && owner != credential
            && (self.has_secret)(owner, path)
        {
            return Err(Fault::rejected(format!(
                "the secret is that of credential `{}`: name another `path`, or write `{credential}` into its key `credential` and set its `version` to 0 to take it over",
                owner.escape_debug()
            )));
        }
        if let Some(data) = &stored.data {
            self.logins.check(data, bundle)?;
        }
        self.readers.as_ref().map_or(Ok(()), |readers| readers.check(&self.logins.users, stored, bundle))
    }
}

impl Default for SecretOwnership {
    /// Knows no credentials, so every existing claim holds.
    fn default() -> Self {
        Self::new(|_, _| true)
    }
}

impl fmt::Debug for SecretOwnership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Claims")
    }
}

/// Builds a client for a credential's store without contacting it.
pub async fn open(placement: &StorePlacement, node: &NodeSettings) -> Result<Box<dyn Store>, Fault> {
    let store = connect(&placement.store, placement.access.as_ref(), node).await?;
    Ok(Box::new(PlacementStore { store, keys: placement.keys.clone(), claims: placement.claims.clone() }))
}

struct PlacementStore {
    store: Box<dyn Store>,
    keys: BTreeMap<String, String>,
    claims: SecretOwnership,
}

impl PlacementStore {
    fn with_declared_keys(&self, bundle: &Bundle) -> Result<Bundle, Fault> {
        let bundle = bundle.with_keys(&self.keys).map_err(Fault::rejected)?;
        if bundle.is_in_place() && self.store.lister().is_none() {
            return Err(Fault::rejected(format!(
                "`{IN_PLACE}` works only in the kinds of store that `revolve store scan` can read"
            )));
        }
        Ok(bundle)
    }

    async fn check_claim(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        match self.store.read(path).await? {
            Some(stored) => self.claims.check(path, &stored, bundle),
            None => Ok(()),
        }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "a default method would hide that of the store")]
impl Store for PlacementStore {
    fn lister(&self) -> Option<&dyn StoreLister> {
        self.store.lister()
    }

    async fn stage(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        let bundle = self.with_declared_keys(bundle)?;
        self.check_claim(path, &bundle).await?;
        self.store.stage(path, &bundle).await
    }

    async fn check(&self, path: &str, sample: &Bundle) -> Result<(), Fault> {
        let sample = self.with_declared_keys(sample)?;
        self.check_claim(path, &sample).await?;
        self.store.check(path, &sample).await
    }

    async fn test_access(&self, path: &str, sample: &Bundle) -> Result<bool, Fault> {
        self.store.test_access(path, sample).await
    }

    async fn renew_access(&self) -> Result<Option<String>, Fault> {
        self.store.renew_access().await
    }

    async fn access_expiry(&self) -> Result<Option<model::time::Time>, Fault> {
        self.store.access_expiry().await
    }

    async fn deletion_time(&self, path: &str) -> Result<Option<model::time::Time>, Fault> {
        self.store.deletion_time(path).await
    }

    async fn cache_time(&self, path: &str) -> Result<Option<model::time::Span>, Fault> {
        self.store.cache_time(path).await
    }

    async fn confirm_replicas(&self, path: &str) -> Result<(), Fault> {
        self.store.confirm_replicas(path).await
    }

    async fn read(&self, path: &str) -> Result<Option<StoredSecret>, Fault> {
        self.store.read(path).await
    }

    async fn find_changed_value(&self, path: &str, bundle: &Bundle) -> Result<Option<SecretString>, Fault> {
        self.store.find_changed_value(path, &self.with_declared_keys(bundle)?).await
    }

    async fn time_since_change(
        &self,
        path: &str,
        bundle: &Bundle,
    ) -> Result<Option<model::time::Span>, Fault> {
        self.store.time_since_change(path, &self.with_declared_keys(bundle)?).await
    }

    async fn replace(&self, path: &str, stored: &StoredSecret, bundle: &Bundle) -> Result<(), Fault> {
        let bundle = self.with_declared_keys(bundle)?;
        self.claims.check(path, stored, &bundle)?;
        self.store.replace(path, stored, &bundle).await
    }

    async fn promote(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        let bundle = self.with_declared_keys(bundle)?;
        self.check_claim(path, &bundle).await?;
        self.store.promote(path, &bundle).await
    }

    async fn restore(&self, path: &str, candidate: &Bundle, current: Option<&Bundle>) -> Result<(), Fault> {
        let current = current.map(|current| self.with_declared_keys(current)).transpose()?;
        let candidate = self.with_declared_keys(candidate)?;
        self.check_claim(path, &candidate).await?;
        self.store.restore(path, &candidate, current.as_ref()).await
    }
}
