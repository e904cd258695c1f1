//! A client for the Kubernetes Secrets API.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use provider_sdk::{
    Fault, Material,
    bundle::Bundle,
    http::{OutboundHttpClient, ParsedResponse},
    secret::redact_secrets,
};
use reqwest::{Method, StatusCode};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use crate::{NamespacedName, connection::ClusterConnection, settings::Settings};

/// Our field manager name. Kubernetes records one for each key.
const FIELD_MANAGER: &str = "revolve";

pub struct SecretsClient {
    http: OutboundHttpClient,
    connection: ClusterConnection,
    force_conflicts: bool,
}

pub struct ExistingSecret {
    /// The `resourceVersion`, which changes with every write by any client.
    pub resource_version: String,
    /// The keys with UTF-8 values, as a JSON object.
    pub data: SecretString,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ApplyMode {
    DryRun,
    Commit,
}

#[derive(Deserialize)]
struct Secret {
    metadata: Metadata,
    #[serde(default)]
    data: BTreeMap<String, SecretString>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    resource_version: String,
}

/// The body of a Kubernetes error response.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorStatus {
    message: String,
    details: Option<Details>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Details {
    causes: Vec<Cause>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Cause {
    reason: String,
    message: String,
    field: String,
}

impl SecretsClient {
    pub fn new(settings: &Settings) -> Result<Self, Fault> {
        let connection =
            ClusterConnection::find(settings.kubeconfig.as_deref(), settings.context.as_deref())?;
        let http = OutboundHttpClient::with_tls(connection.client_config()?, settings.timeout)?;
        Ok(Self { http, connection, force_conflicts: settings.force_conflicts })
    }

    pub async fn read(&self, place: &NamespacedName<'_>) -> Result<Option<ExistingSecret>, Fault> {
        let reply = self.call(Method::GET, &place.url(), None).await?;
        match reply.status {
            StatusCode::OK => {
                let Secret { metadata, data } = reply.json()?;
                let text = |encoded: &SecretString| {
                    let bytes = BASE64_STANDARD.decode(encoded.expose_secret()).ok()?;
                    String::from_utf8(bytes).ok().map(Value::from)
                };
                let data: Map<_, _> =
                    data.iter().filter_map(|(name, encoded)| Some((name.clone(), text(encoded)?))).collect();
                Ok(Some(ExistingSecret {
                    resource_version: metadata.resource_version,
                    data: Value::from(data).to_string().into(),
                }))
            }
            StatusCode::NOT_FOUND => Ok(None),
            _ => Err(fault_from_reply(&reply, None)),
        }
    }

    /// Sets the keys that we manage to those of `bundle`, or removes them if it is `None`. With `version`, fails if the
    /// Secret has changed since that version.
    pub async fn apply(
        &self,
        place: &NamespacedName<'_>,
        bundle: Option<&Bundle>,
        version: Option<&str>,
        mode: ApplyMode,
    ) -> Result<(), Fault> {
        let mut metadata = json!({ "name": place.name, "namespace": place.namespace });
        if let Some(version) = version {
            metadata["resourceVersion"] = version.into();
        }
        let mut secret = json!({ "apiVersion": "v1", "kind": "Secret" });
        if let Some(bundle) = bundle {
            metadata["annotations"] = json!({
                "revolve/credential": bundle.credential,
                "revolve/version": bundle.version.to_string(),
            });
            secret["data"] = encode_data(bundle);
        }
        secret["metadata"] = metadata;
        let dry_run = if mode == ApplyMode::DryRun { "&dryRun=All" } else { "" };
        let force = self.force_conflicts;
        let url = format!("{}?fieldManager={FIELD_MANAGER}&force={force}{dry_run}", place.url());
        let reply = self.call(Method::PATCH, &url, Some(&Zeroizing::new(secret.to_string()))).await?;
        if reply.status.is_success() { Ok(()) } else { Err(fault_from_reply(&reply, bundle)) }
    }

    async fn call(&self, method: Method, url: &str, applied: Option<&str>) -> Result<ParsedResponse, Fault> {
        let mut request = self.http.request(method, &format!("{}{url}", self.connection.server));
        if let Some(token) = self.connection.token()? {
            request = request.bearer_auth(token.expose_secret());
        }
        if let Some(applied) = applied {
            // JSON is YAML.
            request = request.header("Content-Type", "application/apply-patch+yaml").body(applied.to_owned());
        }
        self.http.send(request).await
    }
}

/// Encodes the bundle as the `data` of a Secret, with one key per field.
fn encode_data(bundle: &Bundle) -> Value {
    let Value::Object(fields) = json!(bundle) else { return Value::Null };
    let coded = |value: Value| match value.as_str() {
        Some(text) => BASE64_STANDARD.encode(text),
        None => BASE64_STANDARD.encode(value.to_string()),
    };
    fields.into_iter().map(|(name, value)| (name, Value::from(coded(value)))).collect()
}

/// Converts an error response to a fault. Secrets are redacted, because admission webhooks may echo the request.
fn fault_from_reply(reply: &ParsedResponse, bundle: Option<&Bundle>) -> Fault {
    let ErrorStatus { message, details } = reply.json().unwrap_or_default();
    let conflicts: Vec<_> = details
        .iter()
        .flat_map(|details| &details.causes)
        .filter(|cause| cause.reason == "FieldManagerConflict")
        .map(|cause| format!("`{}`: {}", cause.field, cause.message))
        .collect();
    if !conflicts.is_empty() {
        return Fault::rejected(format!(
            "another field manager owns these keys: {}; remove them there, or declare `force_conflicts: \"true\"` to take them over",
            conflicts.join(", ")
        ));
    }
    let secrets: Vec<_> =
        bundle.iter().flat_map(|bundle| [&bundle.login.material, &bundle.extra_keys]).collect();
    let coded = |(name, secret): (&str, &SecretString)| {
        (name.to_owned(), BASE64_STANDARD.encode(secret.expose_secret()).into())
    };
    let coded: Vec<_> = secrets.iter().map(|secrets| Material::new(secrets.iter().map(coded))).collect();
    let message = if message.is_empty() { "no reason is given" } else { &message };
    let fault = reply.to_fault(&redact_secrets(message, secrets.into_iter().chain(&coded)));
    match reply.status {
        StatusCode::FORBIDDEN => {
            fault.with_advice("a Role has to allow `get`, `create` and `patch` for `secrets` there")
        }
        _ => fault,
    }
}
