//! A client for Vault's HTTP API.

use std::time::Duration;

use provider_sdk::{
    Fault, Material,
    http::{OutboundHttpClient, ParsedResponse},
    parse_timestamp,
    tls::{TrustedCa, client_config_with},
};
use reqwest::{Method, RequestBuilder, StatusCode};
use secrecy::{ExposeSecret as _, SecretString};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use text::placeholder::percent_encode_except;
use types::{
    caps::expiry_warning_period,
    observation::FailureClass,
    time::{Span, Time},
};
use zeroize::Zeroizing;

use crate::{
    settings::{VaultAuth, VaultSettings},
    tokens::{LoginToken, TokenCacheEntry},
};

/// No secret reaches this version. Vault rejects a write that names it, but only after authorizing the token.
const IMPOSSIBLE_VERSION: u64 = i32::MAX as u64;

pub struct VaultClient {
    http: OutboundHttpClient,
    settings: VaultSettings,
    access: Material,
    tokens: TokenCacheEntry,
}

pub struct LatestSecret {
    /// The newest version, which a write must name for check-and-set. 0 if the secret does not exist.
    pub version: u64,
    /// The secret's JSON object, or `None` if the secret does not exist or its newest version is deleted.
    pub data: Option<SecretString>,
    pub written: Option<Time>,
    pub deletion_time: Option<Time>,
}

#[derive(Deserialize)]
struct DataResponse<T> {
    data: T,
}

#[derive(Deserialize)]
struct KvReadData {
    data: Option<Value>,
    metadata: KvMetadata,
}

#[derive(Deserialize)]
struct KvMetadata {
    version: u64,
    #[serde(default)]
    created_time: String,
    #[serde(default)]
    deletion_time: String,
}

#[derive(Deserialize)]
struct KeyList {
    keys: Vec<String>,
}

#[derive(Deserialize)]
struct MountInfo {
    options: Option<MountOptions>,
}

#[derive(Deserialize)]
struct MountOptions {
    version: Option<String>,
}

#[derive(Deserialize)]
struct AuthResponse {
    auth: Option<AuthInfo>,
}

#[derive(Deserialize)]
struct AuthInfo {
    client_token: SecretString,
    /// In seconds; 0 if the token does not expire.
    #[serde(default)]
    lease_duration: u64,
    /// 0 means unlimited.
    #[serde(default)]
    num_uses: u64,
}

/// Escapes what a URL cannot carry in its path. Other punctuation stays, because errors quote the path as a policy rule.
fn encode_path(path: &str) -> String {
    percent_encode_except(path, b"/@=+:")
}

/// Whether a text has the form of a JWT: three parts in base64url.
fn is_jwt(text: &str) -> bool {
    let is_part = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    text.split('.').count() == 3 && text.split('.').all(is_part)
}

/// The TTLs are in seconds, and 0 if the token does not expire.
#[derive(Deserialize)]
struct TokenLookupData {
    creation_ttl: u64,
    /// Missing for the initial root token, which has no lease.
    #[serde(default)]
    renewable: bool,
    ttl: u64,
}

#[derive(Default, Deserialize)]
struct VaultErrorResponse {
    #[serde(default)]
    errors: Vec<String>,
}

impl VaultClient {
    pub fn new(settings: VaultSettings, access: Material) -> Result<Self, Fault> {
        let http = match &settings.ca {
            TrustedCa::System => OutboundHttpClient::new(None, settings.timeout)?,
            TrustedCa::File(file) => OutboundHttpClient::new(Some(file), settings.timeout)?,
            TrustedCa::Inline(certificates) => OutboundHttpClient::with_tls(
                client_config_with(certificates.clone(), None)?,
                settings.timeout,
            )?,
        };
        let VaultSettings { url, namespace, auth, .. } = &settings;
        let tokens = TokenCacheEntry::for_login(&format!("{url} {namespace:?} {auth:?}"), &access);
        Ok(Self { http, settings, access, tokens })
    }

    pub async fn read(&self, path: &str) -> Result<LatestSecret, Fault> {
        let reply = self.call(Method::GET, &self.data_path(path), None).await?;
        match (reply.status, reply.json::<DataResponse<KvReadData>>()) {
            // For a deleted version, Vault responds with 404 but still reports the version number.
            (StatusCode::OK | StatusCode::NOT_FOUND, Ok(DataResponse { data })) => Ok(LatestSecret {
                version: data.metadata.version,
                written: parse_timestamp(&data.metadata.created_time),
                deletion_time: parse_timestamp(&data.metadata.deletion_time),
                data: data.data.map(|data| SecretString::from(data.to_string())),
            }),
            (StatusCode::NOT_FOUND, Err(_)) => {
                self.check_mount().await?;
                Ok(LatestSecret { version: 0, data: None, written: None, deletion_time: None })
            }
            (StatusCode::OK, Err(_)) => Err(self.wrong_engine_fault()),
            _ => Err(self.classify_error(&reply, &self.data_path(path), "\"read\"").await),
        }
    }

    /// Reads an earlier version of a secret, if Vault still keeps it.
    pub async fn read_version(&self, path: &str, version: u64) -> Result<Option<SecretString>, Fault> {
        let api_path = format!("{}?version={version}", self.data_path(path));
        let reply = self.call(Method::GET, &api_path, None).await?;
        match reply.status {
            StatusCode::OK => {
                let data = reply.json::<DataResponse<KvReadData>>()?.data.data;
                Ok(data.map(|data| SecretString::from(data.to_string())))
            }
            StatusCode::NOT_FOUND => Ok(None),
            _ => Err(self.classify_error(&reply, &self.data_path(path), "\"read\"").await),
        }
    }

    /// Lists the names under an API path that ends with a slash. The names of folders also end with one.
    pub async fn list(&self, api_path: &str) -> Result<Vec<String>, Fault> {
        let reply = self.call(Method::GET, &format!("{api_path}?list=true"), None).await?;
        let has_no_errors = || reply.json::<VaultErrorResponse>().is_ok_and(|body| body.errors.is_empty());
        match reply.status {
            StatusCode::OK => Ok(reply.json::<DataResponse<KeyList>>()?.data.keys),
            StatusCode::NOT_FOUND if has_no_errors() => Ok(Vec::new()),
            _ => Err(self.classify_error(&reply, &format!("{api_path}*"), "\"list\"").await),
        }
    }

    /// Returns the `data` at any API path.
    pub async fn get<T: DeserializeOwned>(&self, api_path: &str) -> Result<T, Fault> {
        let reply = self.call(Method::GET, api_path, None).await?;
        if !reply.status.is_success() {
            return Err(self.classify_error(&reply, api_path, "\"read\"").await);
        }
        Ok(reply.json::<DataResponse<T>>()?.data)
    }

    /// Like `get`, for a path that may not exist.
    pub async fn find<T: DeserializeOwned>(&self, api_path: &str) -> Result<Option<T>, Fault> {
        let reply = self.call(Method::GET, api_path, None).await?;
        match reply.status {
            StatusCode::OK => Ok(Some(reply.json::<DataResponse<T>>()?.data)),
            StatusCode::NOT_FOUND => Ok(None),
            _ => Err(self.classify_error(&reply, api_path, "\"read\"").await),
        }
    }

    /// Whether the token has the capability `update` on an API path.
    pub async fn may_update(&self, api_path: &str) -> Result<bool, Fault> {
        let (endpoint, body) = ("sys/capabilities-self", json!({ "paths": [api_path] }).to_string());
        let reply = self.call(Method::POST, endpoint, Some(&body)).await?;
        if !reply.status.is_success() {
            return Err(self.classify_error(&reply, endpoint, "\"update\"").await);
        }
        let data = reply.json::<DataResponse<Value>>()?.data;
        Ok(data[api_path].as_array().into_iter().flatten().any(|name| name == "update" || name == "root"))
    }

    /// Writes a new version, if `version` still is the newest.
    pub async fn write(&self, path: &str, version: u64, data: &SecretString) -> Result<(), Fault> {
        if self.try_write(path, version, data.expose_secret()).await? {
            return Ok(());
        }
        Err(Fault::retryable("another writer changed the secret concurrently: it will be read again"))
    }

    /// Checks that the token may write the secret, and changes nothing.
    pub async fn check_write(&self, path: &str, latest: &LatestSecret) -> Result<(), Fault> {
        // Write the current data, so that nothing is lost if the server ignores check-and-set.
        let data = latest.data.as_ref().map_or("{}", |data| data.expose_secret());
        match self.try_write(path, IMPOSSIBLE_VERSION, data).await? {
            false => Ok(()),
            true => Err(Fault::permanent("this server ignores check-and-set")),
        }
    }

    /// Calls an endpoint of the mount that needs the capability `update`, and returns the `data` of the response.
    pub async fn update<T: DeserializeOwned>(&self, path: &str, body: &str) -> Result<T, Fault> {
        let api_path = format!("{}/{path}", self.settings.mount);
        let reply = self.call(Method::POST, &api_path, Some(body)).await?;
        if !reply.status.is_success() {
            return Err(self.classify_error(&reply, &api_path, "\"update\"").await);
        }
        Ok(reply.json::<DataResponse<T>>()?.data)
    }

    /// Renews a supplied token as far as possible and warns if it expires soon. A short-lived token is left to its
    /// issuer to replace.
    pub async fn renew_token(&self) -> Result<Option<String>, Fault> {
        match self.look_up_and_renew().await {
            // A token without the policy `default` may not look itself up, and can still do its work.
            Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                tracing::warn!(%fault, "failed to read when the Vault token expires");
                Ok(None)
            }
            result => result,
        }
    }

    /// Like `renew_token`, but also returns a warning if the token is not allowed to read its own expiry.
    pub async fn check_token(&self) -> Result<Option<String>, Fault> {
        match self.look_up_and_renew().await {
            Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                Ok(Some("cannot read when its token expires: give the token the policy `default`".to_owned()))
            }
            result => result,
        }
    }

    pub(crate) async fn look_up_and_renew(&self) -> Result<Option<String>, Fault> {
        if self.settings.auth != VaultAuth::Token {
            return Ok(None);
        }
        let reply = self.call(Method::GET, "auth/token/lookup-self", None).await?;
        if reply.status != StatusCode::OK {
            return Err(reply.to_fault(&error_text(&reply)));
        }
        let TokenLookupData { creation_ttl, renewable, mut ttl } =
            reply.json::<DataResponse<TokenLookupData>>()?.data;
        if renewable && ttl < creation_ttl {
            let reply = self.call(Method::POST, "auth/token/renew-self", None).await?;
            if reply.status.is_server_error() || reply.status == StatusCode::TOO_MANY_REQUESTS {
                return Err(reply.to_fault(&error_text(&reply)));
            }
            let renewed = reply.status.is_success().then(|| reply.json::<AuthResponse>()).transpose()?;
            ttl = renewed.and_then(|response| response.auth).map_or(ttl, |token| token.lease_duration);
        }
        let warning_period = expiry_warning_period(Span(creation_ttl.saturating_mul(1_000)));
        let expires_soon = warning_period.is_some_and(|period| ttl < period.0 / 1_000);
        Ok(expires_soon.then(|| {
            let remaining = Span::hours(ttl / 3_600);
            format!("its token expires in {remaining} and cannot be renewed: declare another one")
        }))
    }

    /// Writes with check-and-set. Returns false if `version` is not the newest.
    async fn try_write(&self, path: &str, version: u64, data: &str) -> Result<bool, Fault> {
        let body = Zeroizing::new(format!(r#"{{"options":{{"cas":{version}}},"data":{data}}}"#));
        let reply = self.call(Method::POST, &self.data_path(path), Some(&body)).await?;
        if reply.status.is_success() {
            return Ok(true);
        }
        if reply.status == StatusCode::BAD_REQUEST
            && error_text(&reply).contains("check-and-set parameter did not")
        {
            return Ok(false);
        }
        Err(self.classify_error(&reply, &self.data_path(path), r#""create", "update""#).await)
    }

    /// Checks that the mount is a KV version 2 engine. A missing secret could also mean that there is no engine, or an
    /// unversioned one that would accept any write.
    pub async fn check_mount(&self) -> Result<(), Fault> {
        let VaultSettings { mount, .. } = &self.settings;
        let reply = self.call(Method::GET, &format!("sys/internal/ui/mounts/{mount}"), None).await?;
        match reply.status.as_u16() {
            200 => {
                let version =
                    reply.json::<DataResponse<MountInfo>>()?.data.options.and_then(|options| options.version);
                if version.as_deref() == Some("2") { Ok(()) } else { Err(self.wrong_engine_fault()) }
            }
            400 | 403 | 404 => Err(Fault::rejected(format!(
                "there is no engine at `{mount}`, or none that the token may use: set another `mount`, or check the token's policy"
            ))),
            _ => Err(reply.to_fault(&error_text(&reply))),
        }
    }

    fn wrong_engine_fault(&self) -> Fault {
        let mount = &self.settings.mount;
        Fault::rejected(format!(
            "`{mount}` is not a KV version 2 engine: set another `mount`, or run `vault kv enable-versioning {mount}`"
        ))
    }

    pub fn metadata_path(&self, path: &str) -> String {
        format!("{}/metadata/{}", self.settings.mount, encode_path(path))
    }

    fn data_path(&self, path: &str) -> String {
        format!("{}/data/{}", self.settings.mount, encode_path(path))
    }

    async fn call(
        &self,
        method: Method,
        api_path: &str,
        body: Option<&str>,
    ) -> Result<ParsedResponse, Fault> {
        let token = self.token().await?;
        let reply = self.send(&token, method.clone(), api_path, body).await?;
        // A cached token may have been revoked, or be older than its role's policies.
        let is_static = self.settings.auth == VaultAuth::Token;
        if reply.status != StatusCode::FORBIDDEN || is_static || !self.tokens.evict_refused(&token).await {
            return Ok(reply);
        }
        // Revoke the token in case it is still valid, so that unused tokens do not pile up.
        let revoke = self.request(Method::POST, "auth/token/revoke-self", None);
        if let Err(error) = self.http.send(revoke.bearer_auth(token.expose_secret())).await {
            tracing::debug!(%error, "failed to revoke a refused token, leaving it to expire");
        }
        self.send(&self.token().await?, method, api_path, body).await
    }

    /// Sends one request. If the response is an error, the token and the written values are redacted from it.
    async fn send(
        &self,
        token: &SecretString,
        method: Method,
        api_path: &str,
        body: Option<&str>,
    ) -> Result<ParsedResponse, Fault> {
        let reply =
            self.http.send(self.request(method, api_path, body).bearer_auth(token.expose_secret())).await?;
        let sent: Value = match body {
            Some(body) if !reply.status.is_success() => serde_json::from_str(body).unwrap_or_default(),
            Some(_) | None => Value::Null,
        };
        let values =
            sent["data"].as_object().into_iter().flat_map(|data| data.values().filter_map(Value::as_str));
        Ok(reply.redact_error(values.chain([token.expose_secret()])))
    }

    async fn token(&self) -> Result<SecretString, Fault> {
        if self.settings.auth == VaultAuth::Token {
            self.access_secret("token")
        } else {
            self.tokens.get_or_log_in(self.log_in()).await
        }
    }

    fn access_secret(&self, name: &str) -> Result<SecretString, Fault> {
        match self.access.get(name) {
            "" => Err(Fault::wrong_credential(format!("`access` has no `{name}`"))),
            secret => Ok(secret.into()),
        }
    }

    fn request(&self, method: Method, api_path: &str, body: Option<&str>) -> RequestBuilder {
        let request = self.http.request(method, &format!("{}/v1/{api_path}", self.settings.url));
        // A Vault Agent or Proxy may require this header.
        let mut request = request.header("X-Vault-Request", "true");
        if let Some(namespace) = &self.settings.namespace {
            request = request.header("X-Vault-Namespace", namespace);
        }
        match body {
            Some(body) => request.header("Content-Type", "application/json").body(body.to_owned()),
            None => request,
        }
    }

    async fn log_in(&self) -> Result<LoginToken, Fault> {
        let (mount, body) = match &self.settings.auth {
            VaultAuth::Token => return Err(Fault::permanent("`token` auth does not log in")),
            VaultAuth::AppRole { mount } => {
                let role = self.access_secret("role_id")?;
                let secret = self.access.get("secret_id");
                (mount, json!({ "role_id": role.expose_secret(), "secret_id": secret }))
            }
            VaultAuth::Kubernetes { mount, role, jwt_file } => {
                // Reread each time: the token rotates before it expires.
                let jwt = std::fs::read_to_string(jwt_file).map(Zeroizing::new).map_err(|error| {
                    Fault::unreachable(format!("`jwt_file` `{}`: {error}", jwt_file.display()))
                })?;
                let jwt = jwt.trim();
                if !is_jwt(jwt) {
                    let file = jwt_file.display();
                    return Err(Fault::permanent(format!(
                        "`jwt_file` `{file}` does not contain a JWT, so its content was not sent"
                    )));
                }
                (mount, json!({ "role": role, "jwt": jwt }))
            }
        };
        let api_path = format!("auth/{mount}/login");
        let reply = self.http.send(self.request(Method::POST, &api_path, Some(&body.to_string()))).await?;
        if reply.status.is_success() {
            let Some(AuthInfo { client_token: token, lease_duration, num_uses }) =
                reply.json::<AuthResponse>()?.auth
            else {
                return Err(Fault::rejected(format!("`{api_path}` returned no token")));
            };
            let ttl = (lease_duration > 0).then(|| Duration::from_secs(lease_duration));
            return Ok(LoginToken { token, ttl, uses: (num_uses > 0).then_some(num_uses) });
        }
        let fault = reply.to_fault(&format!("the login at `{api_path}` was refused"));
        Err(match reply.status.as_u16() {
            400 | 403 => Fault { class: FailureClass::WrongCredential, ..fault },
            _ => fault,
        })
    }

    /// Classifies an error response. Vault responds in the same way to an expired token and to an unauthorized one.
    async fn classify_error(&self, reply: &ParsedResponse, api_path: &str, capabilities: &str) -> Fault {
        if reply.status.is_redirection() {
            return Fault::retryable("a standby has responded: `url` must point to the active server");
        }
        if reply.status != StatusCode::FORBIDDEN {
            return reply.to_fault(&error_text(reply));
        }
        let line = format!(r#"path "{api_path}" {{ capabilities = [{capabilities}] }}"#);
        match self.call(Method::GET, "auth/token/lookup-self", None).await {
            Ok(lookup) if lookup.status.is_success() => {
                Fault::rejected(format!("permission denied: the policy of the token lacks `{line}`"))
            }
            Ok(lookup) if lookup.status == StatusCode::FORBIDDEN => Fault::wrong_credential(format!(
                "permission denied: the token has expired or was revoked, or its policy lacks `{line}`"
            )),
            Ok(other) => other.to_fault(&error_text(&other)),
            Err(fault) => fault,
        }
    }
}

fn error_text(reply: &ParsedResponse) -> String {
    let VaultErrorResponse { errors } = reply.json().unwrap_or_default();
    if errors.is_empty() { "no reason is given".to_owned() } else { errors.join("; ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lookup_of_an_initial_root_token_is_accepted() {
        let lookup = r#"{"creation_ttl": 0, "expire_time": null, "policies": ["root"], "ttl": 0}"#;
        assert!(!serde_json::from_str::<TokenLookupData>(lookup).unwrap().renewable);
    }

    #[test]
    fn only_three_base64url_parts_count_as_a_jwt() {
        assert!(is_jwt("eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJ4In0.c2lnbmVk_-0"));
        for other in ["", "a.b", "a.b.c.d", "a..c", "4fd1a7=", "-----BEGIN PRIVATE KEY-----"] {
            assert!(!is_jwt(other), "{other}");
        }
    }
}
