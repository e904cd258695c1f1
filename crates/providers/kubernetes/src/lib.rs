//! Secrets of Kubernetes, written by server-side apply: Kubernetes itself keeps the keys of others, and refuses to change a key
//! that somebody else has written since.
//!
//! Applications mount all that a Secret holds, so a staged bundle has no place in it. It waits in the cluster alone, and `stage`
//! has Kubernetes try the very change that `promote` will make.

mod api;
mod connection;
mod kubeconfig;
mod settings;

use api::{Api, Mode};
use async_trait::async_trait;
use model::resource::store::Store as Declared;
use provider_sdk::{
    Fault, NodeSettings,
    bundle::Bundle,
    params::{Description, ParamError},
    store::{Store, StoreKind, StoredSecret, refused},
};
use secrecy::SecretString;
use settings::{DESCRIPTION, Settings};

pub struct KubernetesSecret;

#[async_trait]
impl StoreKind for KubernetesSecret {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, store: &Declared) -> Result<(), ParamError> {
        Settings::parse(&store.params).map(drop)
    }

    fn is_borrowed(&self, _: &Declared, _: bool) -> bool {
        true
    }

    fn check_path(&self, path: &str) -> Result<(), String> {
        Place::parse(path).map(drop)
    }

    /// Without a kubeconfig it is the cluster of the nodes.
    fn place(&self, store: &Declared, path: &str) -> Option<String> {
        let Settings { kubeconfig, context, .. } = Settings::parse(&store.params).ok()?;
        let kubeconfig = kubeconfig.unwrap_or_default();
        Some(format!("{} {} {path}", kubeconfig.display(), context.unwrap_or_default()))
    }

    fn check_access(&self, _: &SecretString) -> Result<(), String> {
        Err("it has no access of its own: name a `kubeconfig`, or run the nodes in the cluster".to_owned())
    }

    async fn connect(
        &self,
        store: &Declared,
        _: Option<&SecretString>,
        node: &NodeSettings,
    ) -> Result<Box<dyn Store>, Fault> {
        let settings = Settings::parse(&store.params).map_err(|error| refused(store, &error))?;
        settings.kubeconfig.as_deref().map_or(Ok(()), |file| node.check_store_file(file))?;
        Ok(Box::new(Cluster(Api::new(&settings)?)))
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Place<'a> {
    namespace: &'a str,
    name: &'a str,
}

impl<'a> Place<'a> {
    fn parse(path: &'a str) -> Result<Self, String> {
        let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        let is_label = |text: &str| {
            text.starts_with(is_plain)
                && text.ends_with(is_plain)
                && text.chars().all(|c| is_plain(c) || c == '-')
        };
        match path.split_once('/') {
            Some((namespace, name))
                if namespace.len() <= 63
                    && is_label(namespace)
                    && name.len() <= 253
                    && name.split('.').all(is_label) =>
            {
                Ok(Self { namespace, name })
            }
            _ => Err(format!("`{path}` is not `namespace/name` of a Secret: a-z, 0-9 and - are allowed")),
        }
    }

    fn url(&self) -> String {
        format!("/api/v1/namespaces/{}/secrets/{}", self.namespace, self.name)
    }
}

struct Cluster(Api);

impl Cluster {
    async fn put(&self, path: &str, bundle: &Bundle, mode: Mode) -> Result<(), Fault> {
        let place = Place::parse(path).map_err(Fault::permanent)?;
        let now = self.0.read(&place).await?;
        let bundle = bundle.keeping_address_of(now.as_ref().map(|now| &now.data))?;
        self.0.apply(&place, Some(&bundle), now.as_ref().map(|now| now.version.as_str()), mode).await
    }
}

#[async_trait]
impl Store for Cluster {
    async fn stage(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        self.put(path, bundle, Mode::Try).await
    }

    async fn check(&self, path: &str, like: &Bundle) -> Result<(), Fault> {
        self.stage(path, like).await
    }

    async fn read(&self, path: &str) -> Result<Option<StoredSecret>, Fault> {
        let place = Place::parse(path).map_err(Fault::permanent)?;
        let now = self.0.read(&place).await?;
        Ok(Some(now.map_or_else(
            || StoredSecret { data: None, mark: String::new() },
            |now| StoredSecret { data: Some(now.data), mark: now.version },
        )))
    }

    async fn replace(&self, path: &str, held: &StoredSecret, bundle: &Bundle) -> Result<(), Fault> {
        let place = Place::parse(path).map_err(Fault::permanent)?;
        let version = held.data.as_ref().map(|_| held.mark.as_str());
        let bundle = bundle.keeping_address_of(held.data.as_ref())?;
        self.0.apply(&place, Some(&bundle), version, Mode::Make).await
    }

    async fn promote(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        self.put(path, bundle, Mode::Make).await
    }

    async fn restore(&self, path: &str, candidate: &Bundle, current: Option<&Bundle>) -> Result<(), Fault> {
        let place = Place::parse(path).map_err(Fault::permanent)?;
        let now = self.0.read(&place).await?;
        // Anything else was never replaced by the candidate, or has replaced it.
        let Some(now) = now.filter(|now| candidate.same_login(&now.data)) else { return Ok(()) };
        let current = current.map(|current| current.keeping_address_of(Some(&now.data))).transpose()?;
        self.0.apply(&place, current.as_ref(), Some(&now.version), Mode::Make).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_a_namespace_and_a_name() {
        assert_eq!(Place::parse("shop/orders.db-1"), Ok(Place { namespace: "shop", name: "orders.db-1" }));
        for bad in [
            "orders",
            "shop/",
            "/orders",
            "shop/a/b",
            "Shop/orders",
            "shop/..",
            "shop/a_b",
            "a.b/c",
            "shop/-a",
        ] {
            assert!(Place::parse(bad).is_err(), "{bad}");
        }
    }
}
