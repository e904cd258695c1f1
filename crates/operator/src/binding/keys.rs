//! Checks that the keys of a binding give each workload a login that works.
//!
//! The checks read pod templates and not pods, because a corrected workload can replace its pods only after the Secret
//! has been written.

use std::{cell::Cell, collections::BTreeSet};

use agent::{CredentialValue, EnvMapping};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use revolve_client::proto::Credential;

use super::{
    reconcile::BindingPass,
    references::{EnvSource, SecretReference},
    secret::BoundSecret,
    spec::CredentialBinding,
};
use crate::error::ReconcileError;

impl BindingPass<'_> {
    /// Fails if a workload would get one user's password and keep the other user's name.
    pub(super) fn check_username_is_read(
        &self,
        credential: &Credential,
        value: &CredentialValue,
        secret: &BoundSecret<'_>,
    ) -> Result<(), ReconcileError> {
        // At other targets the value may be a token, which works without a name.
        let needs_username = !value.urls().is_empty() || matches!(value.field("engine"), Ok("ldap" | "ssh"));
        if credential.strategy != "alternating-users" || !needs_username || secret.is_external {
            return Ok(());
        }
        for (key, source) in &self.binding.spec.keys {
            let lacks_username =
                uses_field(source, "password", value) && !uses_field(source, "username", value);
            if lacks_username && credential.usernames.iter().any(|user| has_fixed_user(source, user)) {
                let message = format!(
                    "the user changes with each rotation, but key `{key}` has a fixed user name; replace it with \
                     `{{{{username}}}}`"
                );
                return Err(ReconcileError::blocked("UsernameNotRead", message));
            }
        }
        let name = self.binding.secret_name();
        let readers_of = |field: &str| {
            let mut readers = BTreeSet::new();
            for binding in self.bindings_of_credential.iter().map(AsRef::as_ref).chain([self.binding]) {
                let keys = keys_with(field, binding, value);
                let users = self.index.users_of(binding.namespace_name(), binding.secret_name());
                for (id, workload) in &users.workloads {
                    if keys.iter().any(|key| workload.references.iter().any(|it| it.delivers(key))) {
                        readers.insert(id.clone());
                    }
                }
            }
            readers
        };
        let (with_password, with_username) = (readers_of("password"), readers_of("username"));
        let users = self.users();
        let mut incomplete = with_password.difference(&with_username);
        let Some(id) = incomplete.find(|id| users.workloads.contains_key(*id)) else { return Ok(()) };
        let message = format!(
            "the user changes with each rotation, but {id} reads only the password; bind `username` to a key of Secret \
             `{name}`, and let the workload read it without overriding it in `env`"
        );
        Err(ReconcileError::blocked("UsernameNotRead", message))
    }

    /// Fails if a workload gets a changing part of the login from a Secret or ConfigMap that comes later in `envFrom`.
    pub(super) async fn check_shadowed_keys(
        &self,
        credential: &Credential,
        value: &CredentialValue,
    ) -> Result<(), ReconcileError> {
        let mut keys = keys_with("password", self.binding, value);
        if credential.strategy == "alternating-users" {
            keys.extend(keys_with("username", self.binding, value));
        }
        let users = self.users();
        for (id, workload) in &users.workloads {
            for key in &keys {
                let Some(other) = self.find_shadowing_source(&workload.references, key).await? else {
                    continue;
                };
                let name = self.binding.secret_name();
                let message = format!(
                    "{id} does not get key `{key}` of Secret `{name}`, because {other}, or \
                     list `{name}` last in `envFrom`"
                );
                return Err(ReconcileError::blocked("KeyShadowed", message));
            }
        }
        Ok(())
    }

    /// Returns the cause and a remedy, or `None` if at least one of the references still delivers `key`.
    async fn find_shadowing_source(
        &self,
        references: &[SecretReference],
        key: &str,
    ) -> Result<Option<String>, ReconcileError> {
        let mut found = None;
        'references: for reference in references {
            if !reference.delivers(key) {
                continue;
            }
            for (source, other_key) in reference.shadowing_keys(key) {
                if let Some(cause) = self.describe_shadowing(&source, &other_key).await? {
                    found = Some(cause);
                    continue 'references;
                }
            }
            return Ok(None);
        }
        Ok(found)
    }

    /// Returns `None` only if `source` is known not to set another value for `key`.
    async fn describe_shadowing(
        &self,
        source: &EnvSource,
        key: &str,
    ) -> Result<Option<String>, ReconcileError> {
        let (kind, name, has_key) = match source {
            EnvSource::Secret(name) => {
                // That Secret gets the new value too.
                if self.bindings_of_credential.iter().any(|binding| binding.secret_name() == name.as_str()) {
                    return Ok(None);
                }
                let data = self.secrets().get_opt(name).await?.and_then(|other| other.data);
                ("Secret", name, data.is_some_and(|data| data.contains_key(key)))
            }
            EnvSource::ConfigMap(name) => {
                let api =
                    Api::<ConfigMap>::namespaced(self.context.kube.clone(), self.binding.namespace_name());
                let data = match api.get_opt(name).await {
                    Err(kube::Error::Api(status)) if status.code == 403 => {
                        return Ok(Some(format!(
                            "ConfigMap `{name}` may set the same variable, and the operator may not read it; give its \
                             role `get` on `configmaps`"
                        )));
                    }
                    result => result?.and_then(|other| other.data),
                };
                ("ConfigMap", name, data.is_some_and(|data| data.contains_key(key)))
            }
        };
        Ok(has_key.then(|| format!("{kind} `{name}` sets the same variable; remove it there")))
    }

    /// Fails if a write would remove a key without which a workload cannot start its pods.
    pub(super) fn check_removed_keys(&self, secret: &BoundSecret<'_>) -> Result<(), ReconcileError> {
        for key in secret.keys_to_remove() {
            if self.siblings.iter().any(|sibling| sibling.spec.keys.contains_key(key)) {
                continue;
            }
            let users = self.all_users();
            if let Some(workload) = users.workloads.values().find(|it| names_key(&it.references, key)) {
                let message = format!(
                    "{} still reads key `{key}` of Secret `{}`; add it to `keys` again, or change the workload",
                    workload.id,
                    self.binding.secret_name()
                );
                return Err(ReconcileError::blocked("KeyInUse", message));
            }
        }
        Ok(())
    }

    /// The bound keys, and the removed keys from which pods still have their login.
    pub(super) fn keys_in_use(&self, value: &CredentialValue, secret: &BoundSecret<'_>) -> Vec<String> {
        let mut keys = secret.bound_keys();
        if keys.is_empty() || value.has_no_current_key() {
            return keys;
        }
        for key in &self.status.keys {
            let is_removed = secret.existing.data.as_ref().is_none_or(|data| !data.contains_key(key));
            if is_removed && self.users().pods.iter().any(|pod| names_key(&pod.references, key)) {
                keys.push(key.clone());
            }
        }
        keys
    }
}

/// The keys that `binding` fills with `field`, alone or as part of a URL.
fn keys_with(field: &str, binding: &CredentialBinding, value: &CredentialValue) -> Vec<String> {
    if binding.spec.keys.is_empty() {
        return vec![field.to_owned()];
    }
    let keys = binding.spec.keys.iter().filter(|(_, source)| uses_field(source, field, value));
    keys.map(|(key, _)| key.clone()).collect()
}

fn names_key(references: &[SecretReference], key: &str) -> bool {
    references.iter().any(|reference| reference.keys.as_ref().is_some_and(|keys| keys.contains(key)))
}

/// Whether the field name or template `source` reads `field`, or a URL, which includes the whole login.
fn uses_field(source: &str, field: &str, value: &CredentialValue) -> bool {
    let is_used = Cell::new(false);
    let mapping = EnvMapping { variable: String::new(), source: source.to_owned() };
    let resolved = mapping.resolve(|name| {
        is_used.set(is_used.get() || name == field || value.urls().iter().any(|(url, _)| *url == name));
        value.lookup(name)
    });
    resolved.is_ok() && is_used.get()
}

/// Whether a URL or connection string logs in as `user`. The name alone proves nothing, because a database often has
/// the name of its user.
fn has_fixed_user(template: &str, user: &str) -> bool {
    let (template, user) = (template.to_lowercase(), user.to_lowercase());
    let before_password = [user.as_str(), ":{{password"].concat();
    let compact = template.replace([' ', '"', '\''], "");
    compact.contains(&before_password)
        || ["user", "username", "userid", "uid"]
            .iter()
            .any(|name| compact.contains(&format!("{name}={user}")))
}

#[cfg(test)]
mod tests {
    use super::has_fixed_user;

    #[test]
    fn a_fixed_user_is_recognized_but_a_database_of_the_same_name_is_not() {
        assert!(has_fixed_user("postgres://orders:{{ password }}@db/shop", "orders"));
        assert!(has_fixed_user("Server=db;User Id=orders;Password={{password}}", "orders"));
        assert!(!has_fixed_user("postgres://orders:{{port}}/orders?password={{password}}", "orders"));
    }
}
