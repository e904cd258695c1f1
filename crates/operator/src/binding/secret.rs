//! Compares a binding's Secret with a version, writes it, and finds out since when it has had its values.

use std::collections::{BTreeMap, BTreeSet};

use agent::{CredentialValue, EnvMapping};
use k8s_openapi::{
    ByteString, api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry, jiff::Timestamp,
};
use kube::{
    Api, ResourceExt as _,
    api::{ObjectMeta, Patch, PatchParams},
};
use secrecy::ExposeSecret as _;

use super::{
    references::SecretReference,
    spec::{CredentialBinding, FIELD_MANAGER_PREFIX},
};
use crate::error::ReconcileError;

pub const SECRET_NOT_WRITABLE: &str = "SecretNotWritable";

/// When the bound keys of a Secret were written, by the API server's clock and to the second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecretRevision {
    /// The latest of `key_times`.
    pub updated: Timestamp,
    pub key_times: BTreeMap<String, Timestamp>,
    pub created: Option<Timestamp>,
}

/// A Secret, and the values that its binding wants in it.
pub struct BoundSecret<'a> {
    pub binding: &'a CredentialBinding,
    /// Empty if the Secret does not exist.
    pub existing: Secret,
    /// Whether another tool writes the Secret.
    pub is_external: bool,
    /// What the Secret should hold. For another tool's Secret without `keys`, these are its entries with the password.
    wanted: BTreeMap<String, ByteString>,
}

impl SecretRevision {
    /// When the keys that a container reads were written. A key whose value has stayed may be older than the others.
    pub fn update_time_of(&self, reference: &SecretReference) -> Timestamp {
        let times = self.key_times.iter().filter(|(key, _)| reference.includes(key));
        times.map(|(_, time)| *time).max().unwrap_or(self.updated)
    }

    /// Whether the write at `time` is the one that created the Secret.
    pub fn has_existed_only_since(&self, time: Timestamp) -> bool {
        self.created >= Some(time)
    }
}

impl<'a> BoundSecret<'a> {
    pub fn new(
        binding: &'a CredentialBinding,
        value: &CredentialValue,
        existing: Secret,
    ) -> Result<Self, ReconcileError> {
        let is_external =
            binding.spec.write_secret.map_or(controller_of(&existing).is_some(), |writes| !writes);
        let wanted = if is_external && binding.spec.keys.is_empty() {
            if value.ring().is_some() {
                let message = "set `keys`, so that the operator can tell when the other tool has written the whole key ring";
                return Err(ReconcileError::blocked("InvalidSpec", message.to_owned()));
            }
            let data = existing.data.clone().unwrap_or_default();
            data.into_iter().filter(|(_, bytes)| contains_secret(bytes, value)).collect()
        } else {
            render_keys(binding, value)?
        };
        Ok(Self { binding, existing, is_external, wanted })
    }

    pub const fn exists(&self) -> bool {
        self.existing.metadata.uid.is_some()
    }

    pub fn keys(&self) -> Vec<String> {
        self.wanted.keys().cloned().collect()
    }

    /// The keys whose users count. Empty stands for all, because another tool may derive any key from the password.
    pub fn bound_keys(&self) -> Vec<String> {
        if self.is_external && self.binding.spec.keys.is_empty() { Vec::new() } else { self.keys() }
    }

    /// The keys that are missing or have another value.
    pub fn wrong_keys(&self) -> impl Iterator<Item = &String> {
        let is_wrong = |key, bytes| self.existing.data.as_ref().and_then(|data| data.get(key)) != Some(bytes);
        self.wanted.iter().filter(move |(key, bytes)| is_wrong(*key, *bytes)).map(|(key, _)| key)
    }

    pub fn is_right(&self) -> bool {
        !self.wanted.is_empty() && self.wrong_keys().next().is_none()
    }

    pub fn needs_write(&self) -> bool {
        let manager = Some(self.binding.field_manager());
        let own_entries = self.existing.managed_fields().iter().filter(|entry| entry.manager == manager);
        let has_dropped_key = own_entries.flat_map(managed_keys).any(|key| !self.wanted.contains_key(key));
        let lacks_write_time = self.is_right() && self.revision_of(&self.keys()).is_err();
        !self.is_external && (self.wrong_keys().next().is_some() || has_dropped_key || lacks_write_time)
    }

    /// The keys that a write removes, because the binding no longer wants them and no other manager has them.
    pub fn keys_to_remove(&self) -> BTreeSet<&str> {
        let (manager, entries) = (Some(self.binding.field_manager()), self.existing.managed_fields());
        let is_shared =
            |key: &str| entries.iter().any(|it| it.manager != manager && managed_keys(it).contains(key));
        let keys = entries.iter().flat_map(managed_keys);
        keys.filter(|&key| !self.is_external && !self.wanted.contains_key(key) && !is_shared(key)).collect()
    }

    /// The keys that no binding writes.
    pub fn foreign_keys(&self) -> Vec<String> {
        let is_binding = |it: &&ManagedFieldsEntry| {
            it.manager.as_ref().is_some_and(|name| name.starts_with(FIELD_MANAGER_PREFIX))
        };
        let bound: BTreeSet<&str> =
            self.existing.managed_fields().iter().filter(is_binding).flat_map(managed_keys).collect();
        let keys = self.existing.data.iter().flat_map(BTreeMap::keys);
        keys.filter(|key| !self.wanted.contains_key(*key) && !bound.contains(key.as_str())).cloned().collect()
    }

    /// The manager that has given a bound key another value, and that key.
    pub fn overwriter(&self) -> Option<(&str, &str)> {
        self.wrong_keys().find_map(|key| {
            let entries = self.existing.managed_fields().iter();
            let entry = entries.rev().find(|entry| managed_keys(entry).contains(key.as_str()))?;
            Some((entry.manager.as_deref()?, key.as_str()))
        })
    }

    pub async fn write(&mut self, api: &Api<Secret>) -> Result<(), ReconcileError> {
        self.existing = self.apply(api, self.wanted.clone(), false).await?;
        Ok(())
    }

    /// Checks that Kubernetes would accept other values, without storing them.
    pub async fn try_write(&self, api: &Api<Secret>) -> Result<(), ReconcileError> {
        if self.is_external {
            return Ok(());
        }
        // A trailing space keeps JSON and PEM valid.
        let changed =
            self.wanted.iter().map(|(key, bytes)| (key.clone(), ByteString([&bytes.0[..], b" "].concat())));
        self.apply(api, changed.collect(), true).await.map(drop)
    }

    /// Why another tool cannot be expected to write the next value.
    pub fn external_obstacle(&self) -> Option<String> {
        let name = self.binding.secret_name();
        if self.is_external && self.existing.immutable == Some(true) {
            return Some(describe_immutable(name));
        }
        if self.binding.spec.write_secret.is_some() {
            return None;
        }
        let owner = controller_of(&self.existing)?;
        Some(format!(
            "Secret `{name}` belongs to {owner}; set `writeSecret: false` if that copies this credential, or else remove the owner"
        ))
    }

    async fn apply(
        &self,
        api: &Api<Secret>,
        data: BTreeMap<String, ByteString>,
        dry_run: bool,
    ) -> Result<Secret, ReconcileError> {
        let name = self.binding.secret_name();
        // The Secret has no owner reference, because it must outlive the binding.
        let metadata = ObjectMeta {
            name: Some(name.to_owned()),
            resource_version: self.existing.resource_version(),
            ..ObjectMeta::default()
        };
        let secret = Secret {
            metadata,
            data: Some(data),
            type_: self.binding.spec.secret_type.clone(),
            ..Secret::default()
        };
        let params = PatchParams { dry_run, ..PatchParams::apply(&self.binding.field_manager()).force() };
        api.patch(name, &params, &Patch::Apply(secret)).await.map_err(|error| {
            let error = ReconcileError::from(error);
            if error.is_transient() {
                error
            } else if self.existing.immutable == Some(true) {
                ReconcileError::blocked(SECRET_NOT_WRITABLE, describe_immutable(name))
            } else {
                ReconcileError::blocked(
                    SECRET_NOT_WRITABLE,
                    format!("Secret `{name}` cannot be written: {error}"),
                )
            }
        })
    }

    /// Refuses to take over keys that another controller would write back. It takes over what a person wrote with
    /// kubectl, and the keys that the binding already `owns`, whoever has overwritten them. `other_bindings` are the
    /// field managers of the other bindings of the Secret.
    pub fn check_other_writers(
        &self,
        owns: impl Fn(&str) -> bool,
        other_bindings: &[String],
    ) -> Result<(), ReconcileError> {
        if self.is_external {
            return Ok(());
        }
        for entry in self.existing.managed_fields() {
            let Some(manager) = &entry.manager else { continue };
            let is_taken_over = self.binding.spec.write_secret == Some(true)
                || ["kubectl", "before-first-apply", FIELD_MANAGER_PREFIX]
                    .iter()
                    .any(|it| manager.starts_with(it));
            for key in managed_keys(entry).into_iter().filter(|key| self.wanted.contains_key(*key)) {
                let fix = if other_bindings.contains(manager) {
                    "give the two bindings different keys, or delete one"
                } else if is_taken_over || owns(key) {
                    continue;
                } else {
                    "stop it from writing the key and set `writeSecret: true`, or set `writeSecret: false` if it copies this credential"
                };
                let name = self.binding.secret_name();
                let message = format!("key `{key}` of Secret `{name}` is managed by `{manager}`; {fix}");
                return Err(ReconcileError::blocked("FieldConflict", message));
            }
        }
        Ok(())
    }

    /// Reads from the managed fields when `keys` last changed. The API server records that together with the values, so
    /// it also holds after a crash, and for other writers.
    pub fn revision_of(&self, keys: &[String]) -> Result<SecretRevision, ReconcileError> {
        let entries =
            Vec::from_iter(self.existing.managed_fields().iter().map(|it| (managed_keys(it), &it.time)));
        // Managers share a key only if they wrote the same value, so the earliest of them counts.
        let written_at = |key: &String| {
            let owners = entries.iter().filter(|(keys, _)| keys.contains(key.as_str()));
            Some((key.clone(), owners.filter_map(|(_, time)| Some(time.as_ref()?.0)).min()?))
        };
        let key_times: BTreeMap<_, _> =
            keys.iter().map(written_at).collect::<Option<_>>().unwrap_or_default();
        let updated = key_times.values().copied().max().ok_or_else(|| {
            let name = self.binding.secret_name();
            let message =
                format!("Secret `{name}` has no `managedFields` that show when it changed; recreate it");
            ReconcileError::blocked("SecretNotTracked", message)
        })?;
        Ok(SecretRevision {
            updated,
            key_times,
            created: self.existing.creation_timestamp().map(|time| time.0),
        })
    }
}

fn controller_of(secret: &Secret) -> Option<String> {
    let owner = secret.owner_references().iter().find(|owner| owner.controller == Some(true))?;
    Some(format!("{}/{}", owner.kind, owner.name))
}

fn describe_immutable(name: &str) -> String {
    format!("Secret `{name}` is immutable; bind a Secret with a new name, and move the workloads to it")
}

pub fn contains_secret(bytes: &ByteString, value: &CredentialValue) -> bool {
    str::from_utf8(&bytes.0).is_ok_and(|text| value.has_secret_in(text))
}

/// Whether the workloads need the current key of a ring that has none.
pub fn lacks_key(binding: &CredentialBinding, value: &CredentialValue) -> bool {
    if binding.spec.keys.is_empty() {
        return value.has_no_current_key() && binding.signing_role().is_some();
    }
    binding.spec.keys.values().any(|source| needs_missing_key(source, value))
}

fn needs_missing_key(source: &str, value: &CredentialValue) -> bool {
    let mapping = EnvMapping { variable: String::new(), source: source.to_owned() };
    mapping.resolve(|field| value.lookup(field)).is_err_and(|error| error.is_missing_key())
}

fn render_keys(
    binding: &CredentialBinding,
    value: &CredentialValue,
) -> Result<BTreeMap<String, ByteString>, ReconcileError> {
    if binding.spec.keys.is_empty() {
        return Ok(value.fields().map(|(name, text)| (name.to_owned(), ByteString(text.into()))).collect());
    }
    let render = |(key, source): (&String, &String)| {
        let mapping = EnvMapping { variable: key.clone(), source: source.clone() };
        let text = mapping.resolve(|field| value.lookup(field)).map_err(|error| {
            let cause = if let agent::MappingError::Template { error, .. } = &error {
                error.to_string()
            } else {
                error.to_string()
            };
            ReconcileError::blocked("InvalidSpec", format!("key `{key}`: {cause}"))
        })?;
        Ok((key.clone(), ByteString(text.expose_secret().into())))
    };
    binding.spec.keys.iter().filter(|(_, source)| !needs_missing_key(source, value)).map(render).collect()
}

fn managed_keys(entry: &ManagedFieldsEntry) -> BTreeSet<&str> {
    let sections = entry.fields_v1.iter().flat_map(|fields| [&fields.0["f:data"], &fields.0["f:stringData"]]);
    let keys = sections.filter_map(|section| section.as_object()).flat_map(|section| section.keys());
    keys.filter_map(|key| key.strip_prefix("f:")).collect()
}

#[cfg(test)]
mod tests;
