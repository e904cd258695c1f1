//! Turns the spec of a custom resource into the message that declares it.

use std::collections::BTreeMap;

use api::v1;
use document::{API_VERSION, Declaration, SecretRef, kind::Kind};
use k8s_openapi::api::core::v1::{Secret, SecretKeySelector};
use kube::Api;
use secrecy::SecretString;
use serde_json::{Value, json};

use super::definition::{ANY_SCALAR, spec_schema};
use crate::error::ReconcileError;

/// A declaration whose secrets have not been read yet.
pub(super) struct ParsedDeclaration {
    declaration: Declaration,
    /// The declaration refers to each of these as `{env: KEY}`, which is only ever looked up in this map.
    pub secrets: BTreeMap<String, SecretKeySelector>,
}

impl ParsedDeclaration {
    pub fn parse(kind: Kind, name: &str, mut spec: Value) -> Result<Self, ReconcileError> {
        let mut secrets = BTreeMap::new();
        to_document(&mut spec, spec_schema(kind), &mut secrets)?;
        let document =
            json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec });
        let declaration = serde_json::from_value(document)
            .map_err(|error| ReconcileError::blocked("InvalidSpec", error.to_string()))?;
        Ok(Self { declaration, secrets })
    }

    pub async fn into_message(self, api: &Api<Secret>) -> Result<v1::Resource, ReconcileError> {
        let mut values = BTreeMap::new();
        for (placeholder, selector) in &self.secrets {
            values.insert(placeholder, read_secret(api, selector).await?);
        }
        self.declaration.into_message(|name| name, &|reference| match reference {
            SecretRef::Env(placeholder) => values.get(placeholder).cloned().ok_or_else(invalid_reference),
            SecretRef::File(_) => Err(invalid_reference()),
        })
    }
}

/// Replaces each `secretKeyRef` with a placeholder, and turns numbers and booleans into text where YAML input does.
fn to_document(
    value: &mut Value,
    schema: &Value,
    secrets: &mut BTreeMap<String, SecretKeySelector>,
) -> Result<(), ReconcileError> {
    if schema["properties"]["secretKeyRef"].is_object() {
        let selector =
            serde_json::from_value(value["secretKeyRef"].clone()).map_err(|_| invalid_reference())?;
        let placeholder = secrets.len().to_string();
        *value = json!({ "env": placeholder });
        secrets.insert(placeholder, selector);
    } else if schema[ANY_SCALAR] == true && (value.is_number() || value.is_boolean()) {
        *value = value.to_string().into();
    } else if let Value::Array(items) = value {
        items.iter_mut().try_for_each(|item| to_document(item, &schema["items"], secrets))?;
    } else if let Value::Object(fields) = value {
        for (name, field) in fields {
            to_document(
                field,
                schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]),
                secrets,
            )?;
        }
    }
    Ok(())
}

async fn read_secret(
    api: &Api<Secret>,
    selector: &SecretKeySelector,
) -> Result<SecretString, ReconcileError> {
    let SecretKeySelector { name, key, .. } = selector;
    let unusable =
        |problem: &str| ReconcileError::blocked("SecretUnusable", format!("Secret `{name}` {problem}"));
    let secret =
        api.get_opt(name).await?.ok_or_else(|| unusable("does not exist; create it in this namespace"))?;
    // Revolve would take an empty value to mean that the current one is kept.
    let bytes = secret.data.unwrap_or_default().remove(key).filter(|bytes| !bytes.0.is_empty());
    let bytes = bytes.ok_or_else(|| unusable(&format!("has no value for the key `{key}`")))?;
    String::from_utf8(bytes.0)
        .map(Into::into)
        .map_err(|_| unusable(&format!("must have UTF-8 text in the key `{key}`")))
}

fn invalid_reference() -> ReconcileError {
    ReconcileError::blocked("InvalidSpec", "write a secret as `{secretKeyRef: {name: SECRET, key: KEY}}`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_references_are_collected_and_parameters_become_text() {
        let reference = |key| json!({ "secretKeyRef": { "name": "db", "key": key } });
        let spec = json!({
            "provider": "postgres",
            "params": { "port": 5432, "tls": false },
            "access": { "a": reference("one"), "b": reference("two") },
        });
        let parsed = ParsedDeclaration::parse(Kind::Target, "pg", spec).unwrap();
        assert_eq!(parsed.secrets.values().map(|selector| &selector.key).collect::<Vec<_>>(), ["one", "two"]);
        assert_eq!(json!(parsed.declaration.spec)["params"], json!({ "port": "5432", "tls": "false" }));
    }

    #[test]
    fn files_variables_and_literal_secrets_are_refused() {
        for secret in [json!({ "file": "token" }), json!({ "env": "0" }), json!("hunter2")] {
            let spec = json!({ "provider": "postgres", "adminPassword": secret });
            let error = ParsedDeclaration::parse(Kind::Target, "pg", spec).err().unwrap();
            assert_eq!(error.to_string(), invalid_reference().to_string());
        }
    }
}
