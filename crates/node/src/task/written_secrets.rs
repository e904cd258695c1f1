//! Lists the secrets that credentials write in stores, to find two that would overwrite each other.

use model::{
    State,
    name::StoreName,
    resource::{
        credential::{Credential, SecretPlacement},
        store::Store,
    },
};
use provider_sdk::{bundle::ADDRESS_FIELDS, secret::PASSWORD, store};

/// A secret that a credential writes: its `path`, or a key that the store keeps as a secret of its own.
#[derive(Clone, Copy)]
pub(crate) struct WrittenSecret<'a> {
    pub(crate) credential: &'a Credential,
    pub(crate) store: &'a StoreName,
    path: &'a str,
    pub(crate) is_key: bool,
    /// The field or template that fills the secret, if it holds a single value.
    source: &'a str,
}

impl WrittenSecret<'_> {
    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        let (one, two) = (self.credential, other.credential);
        let is_same_address = ADDRESS_FIELDS.contains(&self.source)
            && one.target == two.target
            && one.settings.address == two.settings.address;
        self.source == other.source && (one.name == two.name || is_same_address)
    }

    pub(crate) fn is_declared_in(&self, state: &State, location: &str) -> bool {
        state.credentials().get(&self.credential.name).is_some_and(|credential| {
            let secrets = list_written_secrets(state, credential);
            secrets.iter().any(|(place, secret)| place == location && secret.source == self.source)
        })
    }

    pub(crate) fn describe_conflict(&self, other: &Self) -> String {
        let Self { store, path, .. } = self;
        let (name, owner) = (&self.credential.name, &other.credential.name);
        if self.store == other.store && (self.is_key || other.is_key) {
            return format!(
                "credential `{name}`: `{path}` in store `{store}` belongs to credential `{owner}`; each name under \
                 `keys` is a secret of its own in this store, so choose another name"
            );
        }
        format!(
            "credential `{name}`: stores `{store}` and `{}` point to the same backend, where credential `{owner}` already uses the secret `{path}`",
            other.store
        )
    }
}

/// Returns each secret with its location, which is equal for all stores that refer to it.
pub(crate) fn list_written_secrets<'a>(
    state: &State,
    credential: &'a Credential,
) -> Vec<(String, WrittenSecret<'a>)> {
    let mut secrets = Vec::new();
    for SecretPlacement { store: name, path: own_path, keys } in &credential.stores {
        let Some(declared) = state.stores().get(name) else { continue };
        let Ok(kind) = store::find_store_kind(&declared.kind) else { continue };
        for path in store::key_paths(declared, own_path, keys).into_iter().chain([own_path.as_str()]) {
            let Some(location) = kind.secret_location(declared, path) else { continue };
            let source = keys.get(path).map_or(PASSWORD, String::as_str);
            let secret =
                WrittenSecret { credential, store: name, path, is_key: path != own_path.as_str(), source };
            secrets.push((format!("{} {location}", declared.kind), secret));
        }
    }
    secrets
}

/// Describes a secret in a store of single values that another credential overwrites. Releases up to 0.5 accepted that.
pub(super) fn find_shared_secret(state: &State, credential: &Credential, declared: &Store) -> Option<String> {
    if !store::find_store_kind(&declared.kind).is_ok_and(|kind| kind.holds_only_password(declared)) {
        return None;
    }
    let own = list_written_secrets(state, credential);
    own.iter().filter(|(_, secret)| *secret.store == declared.name).find_map(|(location, secret)| {
        // Comparing names first is much cheaper than locating the secrets of every credential.
        let has_name = |it: &SecretPlacement| it.path == secret.path || it.keys.contains_key(secret.path);
        let (_, other) = state
            .credentials()
            .values()
            .filter(|other| other.name != credential.name && other.stores.iter().any(has_name))
            .flat_map(|other| list_written_secrets(state, other))
            .find(|(place, other)| place == location && !secret.has_same_content(other))?;
        Some(format!(
            "credential `{}` writes `{}` too, so a rotation would break its login: give one of them another name there",
            other.credential.name, secret.path
        ))
    })
}
