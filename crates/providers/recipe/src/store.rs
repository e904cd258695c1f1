//! A recipe as a store. An entry holds either the whole bundle as JSON, or one value.

use std::collections::BTreeMap;

use async_trait::async_trait;
use provider_sdk::{
    Effect, Fault, KindDocs, NodeSettings,
    bundle::{ADDRESS_FIELDS, Bundle, parse_json_object},
    params::{AccessError, KindDescription, ParamError},
    store::{SecretPathError, Store, StoreKind, StoredSecret, invalid_store_fault, parse_access},
};
use secrecy::{ExposeSecret as _, SecretString};
use types::{
    store::Store as DeclaredStore,
    time::{Span, Time},
};

use crate::{
    connection::Connection,
    kind::RecipeKind,
    run::{Run, read_access_expiry},
    schema::{Format, Verb},
};

#[async_trait]
impl StoreKind for RecipeKind {
    fn description(&self) -> &'static KindDescription {
        self.description
    }

    fn documentation(&self) -> KindDocs {
        self.docs
    }

    fn takes_effect(&self) -> Option<&'static str> {
        self.recipe.takes_effect.as_deref()
    }

    fn needs_deployment(&self) -> bool {
        self.recipe.needs_deployment
    }

    fn holds_only_password(&self, store: &DeclaredStore) -> bool {
        self.settings(&store.params).is_ok_and(|settings| settings.format == Format::Value)
    }

    fn can_read_back(&self) -> bool {
        self.recipe.operation(Verb::Read).is_some_and(|read| read.value.is_some())
            && self.recipe.formats != [Format::Value]
    }

    fn reports_access_expiry(&self) -> bool {
        self.recipe.has(Verb::OwnExpiry)
    }

    fn check(&self, store: &DeclaredStore) -> Result<(), ParamError> {
        self.settings(&store.params).map(drop)
    }

    fn check_path(&self, path: &str) -> Result<(), SecretPathError> {
        self.check_name(path).map_err(|expected| SecretPathError::malformed(path, expected))
    }

    fn uses_ambient_credentials(&self, _: &DeclaredStore, _: bool) -> bool {
        false
    }

    fn secret_location(&self, store: &DeclaredStore, path: &str) -> Option<String> {
        let mut params = self.settings(&store.params).ok()?.params;
        params.remove("format");
        // GitHub and GitLab ignore the case of these names.
        for name in ["owner", "repository", "environment"] {
            if let Some(Some(value)) = params.get_mut(name) {
                value.make_ascii_lowercase();
            }
        }
        let values = params.values().map(|value| value.as_deref().unwrap_or_default().trim_end_matches('/'));
        Some(format!("{} {:?} {path}", self.description.name, Vec::from_iter(values)))
    }

    fn check_access(&self, access: &SecretString) -> Result<(), AccessError> {
        let access = parse_access(access)?;
        self.description.check_access(access.iter().map(|(name, _)| name))?;
        self.require_access(&access)
    }

    async fn connect(
        &self,
        store: &DeclaredStore,
        access: Option<&SecretString>,
        _: &NodeSettings,
    ) -> Result<Box<dyn Store>, Fault> {
        let settings = self.settings(&store.params).map_err(|error| invalid_store_fault(store, &error))?;
        let access = access.map(parse_access).transpose().map_err(Fault::permanent)?.unwrap_or_default();
        let holds_bundle = settings.format == Format::Bundle;
        Ok(Box::new(RecipeStore {
            kind: *self,
            holds_bundle,
            connection: Connection::new(self, settings, access)?,
        }))
    }
}

struct RecipeStore {
    kind: RecipeKind,
    holds_bundle: bool,
    connection: Connection,
}

/// What is known of an entry. In a write-only store, that is only its path.
#[derive(Default)]
struct Entry<'a> {
    path: &'a str,
    exists: Option<bool>,
    value: Option<SecretString>,
    revision: Option<String>,
}

impl Entry<'_> {
    fn text(&self) -> Option<&str> {
        self.value.as_ref().map(SecretString::expose_secret)
    }
}

impl RecipeStore {
    /// The paths of the entries that a bundle is written to. With `format: value`, each extra key is an entry of its own.
    fn entry_paths<'a>(&self, path: &'a str, bundle: &'a Bundle) -> Result<Vec<&'a str>, Fault> {
        let keys =
            bundle.templates.keys().map(String::as_str).filter(|key| !self.holds_bundle && *key != path);
        keys.chain([path])
            .map(|path| self.kind.check_path(path).map(|()| path).map_err(Fault::rejected))
            .collect()
    }

    /// What the entry must hold for `bundle` to be current.
    fn content_for(&self, entry: &Entry<'_>, bundle: &Bundle) -> Result<SecretString, Fault> {
        if !self.holds_bundle {
            let (bundle, is_extra_key) =
                (bundle.keeping_address_of(None)?, bundle.templates.contains_key(entry.path));
            if !is_extra_key && bundle.login.password().is_empty() && !bundle.login.material.is_empty() {
                return Err(Fault::rejected(
                    "`format: value` holds a password, and this credential has none: use `format: bundle`",
                ));
            }
            let text = if is_extra_key { bundle.extra_keys.get(entry.path) } else { bundle.login.password() };
            return Ok(text.into());
        }
        if entry.text().is_some_and(|text| {
            serde_json::from_str::<BTreeMap<String, serde::de::IgnoredAny>>(text).is_err()
        }) {
            let advice =
                if self.kind.recipe.formats.len() > 1 { ", or give the store `format: value`" } else { "" };
            return Err(Fault::rejected(format!(
                "the secret exists and is not a JSON object: name another `path`{advice}"
            )));
        }
        bundle.merge_into(entry.value.as_ref())
    }

    fn has_login(&self, entry: &Entry<'_>, bundle: &Bundle) -> Result<bool, Fault> {
        if self.holds_bundle {
            return Ok(entry.value.as_ref().is_some_and(|json| bundle.has_same_login(json)));
        }
        Ok(entry.text().unwrap_or_default() == self.content_for(entry, bundle)?.expose_secret())
    }

    async fn read_entry<'a>(&self, path: &'a str) -> Result<Entry<'a>, Fault> {
        let unknown = Entry { path, ..Entry::default() };
        let read = self.kind.recipe.operation(Verb::Read);
        let Some(value) = read.and_then(|read| read.value.as_ref()) else { return Ok(unknown) };
        let mut run = Run::new(&self.connection, Verb::Read)?;
        run.scope.set("path", path);
        if !run.execute().await? {
            return Ok(Entry { exists: Some(false), ..unknown });
        }
        // A missing field is an error: taking it for an empty entry would drop the keys of other writers.
        let exists = !run.scope.evaluate_defined(value, &value.source)?.is_none();
        let revision = run.scope.optional_text(run.operation.revision.as_ref())?;
        Ok(Entry {
            path,
            exists: Some(exists),
            value: run.scope.optional_text(Some(value))?.map(Into::into),
            revision,
        })
    }

    async fn send(
        &self,
        verb: Verb,
        entry: &Entry<'_>,
        value: &SecretString,
        bundle: &Bundle,
    ) -> Result<(), Fault> {
        let mut run = Run::new(&self.connection, verb)?;
        run.scope.set("path", entry.path);
        run.scope.set("username", bundle.login.principal.as_str());
        run.scope.set("exists", entry.exists);
        run.scope.set("revision", entry.revision.as_deref());
        run.scope.set("value", value.expose_secret());
        for secret in entry.value.iter().chain([value]) {
            run.scope.hide(secret.expose_secret());
            let fields = parse_json_object(Some(secret));
            run.scope.hide(fields.get("password").and_then(|password| password.as_str()).unwrap_or_default());
        }
        Ok(run.execute().await.map(drop)?)
    }

    /// Makes `bundle` current in one entry, and reads it back.
    async fn write_entry(&self, entry: &Entry<'_>, bundle: &Bundle) -> Result<(), Fault> {
        let content = self.content_for(entry, bundle)?;
        let is_same_object =
            self.holds_bundle && parse_json_object(entry.value.as_ref()) == parse_json_object(Some(&content));
        if is_same_object || entry.text() == Some(content.expose_secret()) {
            return Ok(());
        }
        self.send(Verb::Write, entry, &content, bundle).await?;
        let after_write = |fault| Fault { effect: Effect::Unknown, ..fault };
        let written = self.read_entry(entry.path).await.map_err(after_write)?;
        if written.exists.is_some() && !self.has_login(&written, bundle)? {
            return Err(after_write(Fault::retryable(
                "the store accepted the write, but does not return the new value",
            )));
        }
        Ok(())
    }

    /// Rolls back a first version.
    async fn remove_login(&self, entry: &Entry<'_>, candidate: &Bundle) -> Result<(), Fault> {
        // In a write-only store, the entry may still hold what it had before Revolve.
        let Some(stored) = &entry.value else { return Ok(()) };
        let mut remaining = None;
        if self.holds_bundle {
            remaining = Some(candidate.keeping_address_of(Some(stored))?.to_json_without(stored, None));
        }
        if self.kind.recipe.has(Verb::Delete) && parse_json_object(remaining.as_ref()).is_empty() {
            self.send(Verb::Delete, entry, stored, candidate).await?;
        } else if let Some(remaining) = remaining {
            self.send(Verb::Write, entry, &remaining, candidate).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Store for RecipeStore {
    async fn stage(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        for path in self.entry_paths(path, bundle)? {
            let entry = self.read_entry(path).await?;
            let content = self.content_for(&entry, bundle)?;
            if self.kind.recipe.has(Verb::Check) {
                self.send(Verb::Check, &entry, &content, bundle).await?;
            }
        }
        Ok(())
    }

    async fn check(&self, path: &str, sample: &Bundle) -> Result<(), Fault> {
        self.stage(path, sample).await
    }

    async fn test_access(&self, path: &str, sample: &Bundle) -> Result<bool, Fault> {
        if self.read_entry(path).await?.exists.is_some() {
            return Ok(true);
        }
        self.stage(path, sample).await.map(|()| self.kind.recipe.has(Verb::Check))
    }

    async fn access_expiry(&self) -> Result<Option<Time>, Fault> {
        read_access_expiry(&self.connection).await
    }

    async fn cache_time(&self, path: &str) -> Result<Option<Span>, Fault> {
        let read = self.kind.recipe.operation(Verb::Read);
        let Some(expression) = read.and_then(|read| read.cache_seconds.as_ref()) else { return Ok(None) };
        let mut run = Run::new(&self.connection, Verb::Read)?;
        run.scope.set("path", path);
        if !run.execute().await? {
            return Ok(None);
        }
        let Some(text) = run.scope.optional_text(Some(expression))? else { return Ok(None) };
        let seconds: u64 =
            text.parse().map_err(|_| Fault::permanent("`cacheSeconds` is not a whole number"))?;
        Ok(Some(Span(seconds.saturating_mul(1_000))))
    }

    async fn read(&self, path: &str) -> Result<Option<StoredSecret>, Fault> {
        if !self.holds_bundle {
            return Ok(None);
        }
        let Entry { exists, value, revision, .. } = self.read_entry(path).await?;
        Ok(exists.map(|_| StoredSecret { data: value, revision: revision.unwrap_or_default() }))
    }

    async fn find_changed_value(&self, path: &str, bundle: &Bundle) -> Result<Option<SecretString>, Fault> {
        let (mut is_changed, mut password) = (false, SecretString::default());
        for path in self.entry_paths(path, bundle)? {
            let entry = self.read_entry(path).await?;
            is_changed |= entry.exists.is_some() && !self.has_login(&entry, bundle)?;
            if !bundle.templates.contains_key(path) {
                password = entry.value.unwrap_or_default();
            }
        }
        Ok(is_changed.then_some(password))
    }

    async fn time_since_change(&self, path: &str, bundle: &Bundle) -> Result<Option<Span>, Fault> {
        let read = self.kind.recipe.operation(Verb::Read);
        let Some(expression) = read.and_then(|read| read.age_seconds.as_ref()) else { return Ok(None) };
        let mut ages = Vec::new();
        for path in self.entry_paths(path, bundle)? {
            // The rotations of other credentials may write this entry too.
            if bundle.templates.get(path).is_some_and(|source| ADDRESS_FIELDS.contains(&source.as_str())) {
                continue;
            }
            let mut run = Run::new(&self.connection, Verb::Read)?;
            run.scope.set("path", path);
            if !run.execute().await? {
                return Ok(Some(Span(0)));
            }
            let text = run.scope.required_text(expression)?;
            let seconds: i64 =
                text.parse().map_err(|_| Fault::permanent("`ageSeconds` is not a whole number"))?;
            ages.push(Span(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000)));
        }
        Ok(ages.into_iter().min())
    }

    async fn replace(&self, path: &str, stored: &StoredSecret, bundle: &Bundle) -> Result<(), Fault> {
        let entry = self.read_entry(path).await?;
        if entry.text() != stored.data.as_ref().map(SecretString::expose_secret)
            || entry.revision.as_deref().unwrap_or_default() != stored.revision
        {
            return Err(Fault::retryable("the secret has changed since it was read"));
        }
        self.write_entry(&entry, bundle).await
    }

    async fn promote(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        for path in self.entry_paths(path, bundle)? {
            self.write_entry(&self.read_entry(path).await?, bundle).await?;
        }
        Ok(())
    }

    async fn restore(&self, path: &str, candidate: &Bundle, current: Option<&Bundle>) -> Result<(), Fault> {
        for path in self.entry_paths(path, candidate)? {
            let entry = self.read_entry(path).await?;
            match current {
                // The entry cannot hold the candidate, so it was never written there.
                _ if !self.holds_bundle && self.content_for(&entry, candidate).is_err() => {}
                // The candidate was never promoted, or has been overwritten since.
                _ if entry.exists.is_some() && !self.has_login(&entry, candidate)? => {}
                Some(current) => self.write_entry(&entry, current).await?,
                None => self.remove_login(&entry, candidate).await?,
            }
        }
        Ok(())
    }
}
