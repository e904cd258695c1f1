//! Brings a version into a binding's Secret, and finds out since when it has been there.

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

use super::spec::{CredentialBinding, FIELD_MANAGER_PREFIX};
use crate::error::ReconcileError;

type SecretData = BTreeMap<String, ByteString>;

/// The state of a Secret that holds the current version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SecretRevision {
    /// When the values were written, by the API server's clock and to the second.
    pub updated: Timestamp,
    /// Whether the Secret was created with these values.
    pub is_first: bool,
    /// Whether another tool writes the Secret.
    pub is_external: bool,
}

enum SecretPlan {
    Keep(SecretRevision),
    Write(SecretData),
    /// Another tool writes the Secret, and has yet to write this version.
    Wait,
}

/// Returns `None` while another tool has yet to write the version, or every key is withheld. `other_bindings` are the
/// field managers of the other bindings of the same Secret.
pub async fn sync_secret(
    api: &Api<Secret>,
    binding: &CredentialBinding,
    value: &CredentialValue,
    existing: &Secret,
    other_bindings: &[String],
) -> Result<Option<SecretRevision>, ReconcileError> {
    let name = binding.secret_name();
    let data = match plan_secret(binding, value, existing, other_bindings)? {
        SecretPlan::Keep(revision) => return Ok(Some(revision)),
        SecretPlan::Wait => return Ok(None),
        SecretPlan::Write(data) => data,
    };
    // The Secret has no owner reference, because it must outlive the binding.
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        resource_version: existing.resource_version(),
        ..ObjectMeta::default()
    };
    let patch = Patch::Apply(Secret {
        metadata,
        data: Some(data.clone()),
        type_: binding.spec.secret_type.clone(),
        ..Secret::default()
    });
    let written = api.patch(name, &PatchParams::apply(&binding.field_manager()).force(), &patch).await?;
    if data.is_empty() {
        return Ok(None);
    }
    revision_of(&written, data.keys(), false).map(Some)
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

fn plan_secret(
    binding: &CredentialBinding,
    value: &CredentialValue,
    existing: &Secret,
    other_bindings: &[String],
) -> Result<SecretPlan, ReconcileError> {
    let has_controller = existing.owner_references().iter().any(|owner| owner.controller == Some(true));
    let is_external = binding.spec.write_secret.map_or(has_controller, |writes| !writes);
    let mut data = existing.data.clone().unwrap_or_default();
    let wanted = if is_external && binding.spec.keys.is_empty() {
        if value.ring().is_some() {
            let message = "set `keys`, so that the operator can tell when the other tool has written the whole key ring";
            return Err(ReconcileError::blocked("InvalidSpec", message.to_owned()));
        }
        data.retain(|_, bytes| contains_secret(bytes, value));
        data.clone()
    } else {
        render_keys(binding, value)?
    };
    let is_current = !wanted.is_empty() && wanted.iter().all(|(key, bytes)| data.get(key) == Some(bytes));
    let revision = revision_of(existing, wanted.keys(), is_external);
    if is_external {
        return if is_current { revision.map(SecretPlan::Keep) } else { Ok(SecretPlan::Wait) };
    }
    check_other_writers(binding, existing, &wanted, other_bindings)?;
    let own_entries =
        existing.managed_fields().iter().filter(|entry| entry.manager == Some(binding.field_manager()));
    let has_dropped_key = own_entries.flat_map(managed_keys).any(|key| !wanted.contains_key(key));
    Ok(match revision {
        Ok(revision) if is_current && !has_dropped_key => SecretPlan::Keep(revision),
        Ok(_) | Err(_) => SecretPlan::Write(wanted),
    })
}

fn render_keys(binding: &CredentialBinding, value: &CredentialValue) -> Result<SecretData, ReconcileError> {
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

/// Refuses keys that another controller would write back. What a person wrote with kubectl is taken over.
fn check_other_writers(
    binding: &CredentialBinding,
    existing: &Secret,
    wanted: &SecretData,
    other_bindings: &[String],
) -> Result<(), ReconcileError> {
    for entry in existing.managed_fields() {
        let Some(manager) = &entry.manager else { continue };
        let Some(key) = managed_keys(entry).into_iter().find(|key| wanted.contains_key(*key)) else {
            continue;
        };
        let is_taken_over = binding.spec.write_secret == Some(true)
            || ["kubectl", "before-first-apply", FIELD_MANAGER_PREFIX]
                .iter()
                .any(|prefix| manager.starts_with(prefix));
        let fix = if other_bindings.contains(manager) {
            "give the two bindings different keys, or delete one"
        } else if is_taken_over {
            continue;
        } else {
            "stop it from writing the key and set `writeSecret: true`, or set `writeSecret: false` if it copies this credential"
        };
        let message =
            format!("key `{key}` of Secret `{}` is managed by `{manager}`; {fix}", binding.secret_name());
        return Err(ReconcileError::blocked("FieldConflict", message));
    }
    Ok(())
}

/// Reads from the managed fields when `keys` last changed. The API server records that together with the values, so it
/// also holds after a crash, and for other writers.
fn revision_of<'a>(
    secret: &Secret,
    keys: impl Iterator<Item = &'a String>,
    is_external: bool,
) -> Result<SecretRevision, ReconcileError> {
    let entries: Vec<_> =
        secret.managed_fields().iter().map(|entry| (managed_keys(entry), &entry.time)).collect();
    // Managers share a key only if they wrote the same value, so the earliest of them counts.
    let written_at = |key: &String| {
        let owners = entries.iter().filter(|(keys, _)| keys.contains(key.as_str()));
        owners.filter_map(|(_, time)| Some(time.as_ref()?.0)).min()
    };
    let times: Option<Vec<Timestamp>> = keys.map(written_at).collect();
    let updated = times.into_iter().flatten().max().ok_or_else(|| {
        let message = format!(
            "Secret `{}` has no `managedFields` that show when it changed; recreate it",
            secret.name_any()
        );
        ReconcileError::blocked("SecretNotTracked", message)
    })?;
    let is_first = secret.creation_timestamp().is_some_and(|created| created.0 >= updated);
    Ok(SecretRevision { updated, is_first, is_external })
}

fn managed_keys(entry: &ManagedFieldsEntry) -> BTreeSet<&str> {
    let sections = entry.fields_v1.iter().flat_map(|fields| [&fields.0["f:data"], &fields.0["f:stringData"]]);
    let keys = sections.filter_map(|section| section.as_object()).flat_map(|section| section.keys());
    keys.filter_map(|key| key.strip_prefix("f:")).collect()
}

#[cfg(test)]
mod tests;
