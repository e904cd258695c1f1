//! Checks that the keys of a binding give each workload a login that works.
//!
//! The checks read pod templates and not pods, because a corrected workload can replace its pods only after the Secret
//! has been written.

use std::cell::Cell;

use agent::{CredentialValue, EnvMapping};
use revolve_client::proto::Credential;

use super::{reconcile::BindingPass, references::SecretReference, secret::BoundSecret};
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
        let passwords = self.keys_with_only("password", "username", value);
        let usernames = self.keys_with_only("username", "password", value);
        let name = self.binding.secret_name();
        let refuse = |problem: String| {
            let message = format!("the user changes with each rotation, but {problem}");
            Err(ReconcileError::blocked("UsernameNotRead", message))
        };
        let Some(password) = passwords.first() else { return Ok(()) };
        let Some(username) = usernames.first() else {
            return refuse(format!(
                "key `{password}` of Secret `{name}` has only the password; add a key for `username` to `keys`"
            ));
        };
        let users = self.users();
        for (id, workload) in &self.all_users().workloads {
            let reads = |key: &String| workload.references.iter().any(|it| it.includes(key));
            if users.workloads.contains_key(id) && passwords.iter().any(reads) && !usernames.iter().any(reads)
            {
                return refuse(format!(
                    "{id} reads only the password; let it read the user from key `{username}` of Secret `{name}`"
                ));
            }
        }
        Ok(())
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

    /// The keys that bindings of this credential fill with `field` and without `other_field`.
    fn keys_with_only(&self, field: &str, other_field: &str, value: &CredentialValue) -> Vec<String> {
        let mut keys = Vec::new();
        let specs = self.siblings.iter().map(|sibling| &sibling.spec).chain([&self.binding.spec]);
        for spec in specs.filter(|spec| spec.credential == self.binding.spec.credential) {
            if spec.keys.is_empty() {
                keys.push(field.to_owned());
            }
            for (key, source) in &spec.keys {
                if uses_field(source, field, value) && !uses_field(source, other_field, value) {
                    keys.push(key.clone());
                }
            }
        }
        keys
    }
}

fn names_key(references: &[SecretReference], key: &str) -> bool {
    references.iter().any(|reference| reference.keys.as_ref().is_some_and(|keys| keys.contains(key)))
}

fn uses_field(source: &str, field: &str, value: &CredentialValue) -> bool {
    let is_used = Cell::new(false);
    let mapping = EnvMapping { variable: String::new(), source: source.to_owned() };
    let resolved = mapping.resolve(|name| {
        is_used.set(is_used.get() || name == field);
        value.lookup(name)
    });
    resolved.is_ok() && is_used.get()
}
