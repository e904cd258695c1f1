//! Calls to Vault's HTTP API, and what its answers mean.

use std::time::Duration;

use model::{caps::ACCESS_ENDS_SOON, time::Span};
use provider_sdk::{
    Fault, Material,
    http::{Http, Reply},
    tls::{TrustedCa, client_config_as},
};
use reqwest::{Method, RequestBuilder, StatusCode};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::{
    settings::{Auth, Settings},
    tokens::{LoginToken, Tokens},
};

/// No secret reaches this version. Vault rejects a write that names it, but only after authorizing the token.
const NEVER: u64 = i32::MAX as u64;

pub struct Api {
    http: Http,
    settings: Settings,
    access: Material,
    tokens: Tokens,
}

pub struct Newest {
    /// The newest version, which a write has to name; 0 where there is none.
    pub version: u64,
    /// The JSON object in it; `None` if there is none, or its newest version is deleted.
    pub data: Option<SecretString>,
}

#[derive(Deserialize)]
struct Answer<T> {
    data: T,
}

#[derive(Deserialize)]
struct Read {
    data: Option<Value>,
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    version: u64,
}

#[derive(Deserialize)]
struct Mount {
    options: Option<MountOptions>,
}

#[derive(Deserialize)]
struct MountOptions {
    version: Option<String>,
}

#[derive(Deserialize)]
struct LoggedIn {
    auth: Option<Token>,
}

#[derive(Deserialize)]
struct Token {
    client_token: SecretString,
    /// In seconds; 0 for one that does not end.
    #[serde(default)]
    lease_duration: u64,
    /// 0 for any number.
    #[serde(default)]
    num_uses: u64,
}

/// Whether a text has the form of a signed token: three parts in base64url.
fn is_jwt(text: &str) -> bool {
    let is_part = |part: &str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    text.split('.').count() == 3 && text.split('.').all(is_part)
}

/// How long a token lasts, in seconds; 0 for ever.
#[derive(Deserialize)]
struct Lifetime {
    creation_ttl: u64,
    renewable: bool,
    ttl: u64,
}

#[derive(Default, Deserialize)]
struct Errors {
    #[serde(default)]
    errors: Vec<String>,
}

impl Api {
    pub fn new(settings: Settings, access: Material) -> Result<Self, Fault> {
        let http = match &settings.ca {
            TrustedCa::System => Http::new(None, settings.timeout)?,
            TrustedCa::File(file) => Http::new(Some(file), settings.timeout)?,
            TrustedCa::Inline(certificates) => {
                Http::over(client_config_as(certificates.clone(), None)?, settings.timeout)?
            }
        };
        let Settings { url, namespace, auth, .. } = &settings;
        let tokens = Tokens::of(&format!("{url} {namespace:?} {auth:?}"), &access);
        Ok(Self { http, settings, access, tokens })
    }

    pub async fn read(&self, path: &str) -> Result<Newest, Fault> {
        let reply = self.call(Method::GET, &self.data(path), None).await?;
        match (reply.status, reply.json::<Answer<Read>>()) {
            // Of a deleted version Vault tells the number, and says 404.
            (StatusCode::OK | StatusCode::NOT_FOUND, Ok(Answer { data })) => Ok(Newest {
                version: data.metadata.version,
                data: data.data.map(|data| SecretString::from(data.to_string())),
            }),
            (StatusCode::NOT_FOUND, Err(_)) => {
                self.check_mount().await?;
                Ok(Newest { version: 0, data: None })
            }
            (StatusCode::OK, Err(_)) => Err(self.other_engine()),
            _ => Err(self.refused(&reply, path, "\"read\"").await),
        }
    }

    /// An earlier version of a secret, as long as it is kept.
    pub async fn read_version(&self, path: &str, version: u64) -> Result<Option<SecretString>, Fault> {
        let place = format!("{}?version={version}", self.data(path));
        let reply = self.call(Method::GET, &place, None).await?;
        match reply.status {
            StatusCode::OK => {
                let data = reply.json::<Answer<Read>>()?.data.data;
                Ok(data.map(|data| SecretString::from(data.to_string())))
            }
            StatusCode::NOT_FOUND => Ok(None),
            _ => Err(self.refused(&reply, path, "\"read\"").await),
        }
    }

    /// Writes a new version, if `version` still is the newest.
    pub async fn write(&self, path: &str, version: u64, data: &SecretString) -> Result<(), Fault> {
        if self.try_write(path, version, data.expose_secret()).await? {
            return Ok(());
        }
        Err(Fault::retryable("somebody else wrote the secret at the same time: it is read again"))
    }

    /// Makes sure that the token may write the secret, and changes nothing.
    pub async fn check_write(&self, path: &str, now: &Newest) -> Result<(), Fault> {
        // Write the current data, so that nothing is lost if the server ignores check-and-set.
        let data = now.data.as_ref().map_or("{}", |data| data.expose_secret());
        match self.try_write(path, NEVER, data).await? {
            false => Ok(()),
            true => Err(Fault::permanent("this server ignores check-and-set")),
        }
    }

    /// Renews a supplied token as far as possible and warns if it expires soon. A short-lived token is left to its issuer to
    /// replace.
    pub async fn renew_token(&self) -> Result<Option<String>, Fault> {
        if self.settings.auth != Auth::Token {
            return Ok(None);
        }
        let reply = self.call(Method::GET, "auth/token/lookup-self", None).await?;
        // A token without the policy `default` may not look itself up.
        if reply.status != StatusCode::OK {
            return Ok(None);
        }
        let Lifetime { creation_ttl, renewable, mut ttl } = reply.json::<Answer<Lifetime>>()?.data;
        if renewable && ttl < creation_ttl {
            let reply = self.call(Method::POST, "auth/token/renew-self", None).await?;
            let renewed = reply.status.is_success().then(|| reply.json::<LoggedIn>()).transpose()?;
            ttl = renewed.and_then(|it| it.auth).map_or(ttl, |token| token.lease_duration);
        }
        let soon = ACCESS_ENDS_SOON.0 / 1_000;
        let is_ending = creation_ttl > 2 * soon && ttl < soon;
        Ok(is_ending.then(|| {
            let left = Span(ttl / 3_600 * 3_600 * 1_000);
            format!("its token ends in {left} and cannot be renewed: give the store another one")
        }))
    }

    /// Whether the write was made; it is not where `version` is another than the newest.
    async fn try_write(&self, path: &str, version: u64, data: &str) -> Result<bool, Fault> {
        let body = Zeroizing::new(format!(r#"{{"options":{{"cas":{version}}},"data":{data}}}"#));
        let reply = self.call(Method::POST, &self.data(path), Some(&body)).await?;
        if reply.status.is_success() {
            return Ok(true);
        }
        if reply.status == StatusCode::BAD_REQUEST
            && errors(&reply).contains("check-and-set parameter did not")
        {
            return Ok(false);
        }
        Err(self.refused(&reply, path, r#""create", "update""#).await)
    }

    /// Where there is no secret there may be no engine either, or one that keeps no versions and would take any write.
    async fn check_mount(&self) -> Result<(), Fault> {
        let Settings { mount, .. } = &self.settings;
        let reply = self.call(Method::GET, &format!("sys/internal/ui/mounts/{mount}"), None).await?;
        match reply.status.as_u16() {
            200 => {
                let version = reply.json::<Answer<Mount>>()?.data.options.and_then(|options| options.version);
                if version.as_deref() == Some("2") { Ok(()) } else { Err(self.other_engine()) }
            }
            400 | 403 | 404 => Err(Fault::rejected(format!(
                "there is no engine at `{mount}`, or none that the token may use: name another `mount`, or see to its policy"
            ))),
            _ => Err(reply.fault(&errors(&reply))),
        }
    }

    fn other_engine(&self) -> Fault {
        let mount = &self.settings.mount;
        Fault::rejected(format!(
            "`{mount}` is no KV engine in version 2: name another `mount`, or run `vault kv enable-versioning {mount}`"
        ))
    }

    fn data(&self, path: &str) -> String {
        format!("{}/data/{path}", self.settings.mount)
    }

    async fn call(&self, method: Method, place: &str, body: Option<&str>) -> Result<Reply, Fault> {
        let token = self.token().await?;
        let request = || self.request(method.clone(), place, body);
        let reply = self.http.send(request().bearer_auth(token.expose_secret())).await?;
        // A kept token may have been revoked, or be older than its role's policies.
        let is_given = self.settings.auth == Auth::Token;
        if reply.status != StatusCode::FORBIDDEN || is_given || !self.tokens.is_replaceable(&token).await {
            return Ok(reply);
        }
        // If it is still valid, do not leave it to pile up unused.
        let end = self.request(Method::POST, "auth/token/revoke-self", None);
        if let Err(error) = self.http.send(end.bearer_auth(token.expose_secret())).await {
            tracing::debug!(%error, "a token that was refused ends by itself");
        }
        let token = self.token().await?;
        self.http.send(request().bearer_auth(token.expose_secret())).await
    }

    async fn token(&self) -> Result<SecretString, Fault> {
        if self.settings.auth == Auth::Token {
            self.secret("token")
        } else {
            self.tokens.get(self.log_in()).await
        }
    }

    fn secret(&self, name: &str) -> Result<SecretString, Fault> {
        match self.access.get(name) {
            "" => Err(Fault::wrong_credential(format!("the access of the store has no `{name}`"))),
            secret => Ok(secret.into()),
        }
    }

    fn request(&self, method: Method, place: &str, body: Option<&str>) -> RequestBuilder {
        let request = self.http.request(method, &format!("{}/v1/{place}", self.settings.url));
        // A Vault Agent or Proxy may ask for it.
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
        let (mount, shown) = match &self.settings.auth {
            Auth::Token => return Err(Fault::permanent("a token is shown as it is")),
            Auth::AppRole { mount } => {
                let role = self.secret("role_id")?;
                let secret = self.access.get("secret_id");
                (mount, json!({ "role_id": role.expose_secret(), "secret_id": secret }))
            }
            Auth::Kubernetes { mount, role, jwt_file } => {
                // Reread each time: the token rotates before it expires.
                let jwt = std::fs::read_to_string(jwt_file).map(Zeroizing::new).map_err(|error| {
                    Fault::unreachable(format!("`jwt_file` `{}`: {error}", jwt_file.display()))
                })?;
                let jwt = jwt.trim();
                if !is_jwt(jwt) {
                    let file = jwt_file.display();
                    return Err(Fault::permanent(format!(
                        "`jwt_file` `{file}` holds no JWT, and is shown to nobody"
                    )));
                }
                (mount, json!({ "role": role, "jwt": jwt }))
            }
        };
        let place = format!("auth/{mount}/login");
        let reply = self.http.send(self.request(Method::POST, &place, Some(&shown.to_string()))).await?;
        if reply.status.is_success() {
            let Some(Token { client_token: token, lease_duration, num_uses }) =
                reply.json::<LoggedIn>()?.auth
            else {
                return Err(Fault::rejected(format!("`{place}` gave no token")));
            };
            let lasts = (lease_duration > 0).then(|| Duration::from_secs(lease_duration));
            return Ok(LoginToken { token, lasts, uses: (num_uses > 0).then_some(num_uses) });
        }
        let fault = reply.fault(&format!("the login at `{place}` was refused"));
        Err(match reply.status.as_u16() {
            400 | 403 => Fault { class: model::process::attempt::FailureClass::WrongCredential, ..fault },
            _ => fault,
        })
    }

    /// Classifies a refusal. Vault answers alike for an expired token and an unauthorized one.
    async fn refused(&self, reply: &Reply, path: &str, needed: &str) -> Fault {
        if reply.status.is_redirection() {
            return Fault::retryable("a standby has answered: `url` has to lead to the active server");
        }
        if reply.status != StatusCode::FORBIDDEN {
            return reply.fault(&errors(reply));
        }
        let line = format!(r#"path "{}" {{ capabilities = [{needed}] }}"#, self.data(path));
        match self.call(Method::GET, "auth/token/lookup-self", None).await {
            Ok(known) if known.status.is_success() => {
                Fault::rejected(format!("permission denied: the policy of the token lacks `{line}`"))
            }
            Ok(known) if known.status == StatusCode::FORBIDDEN => Fault::wrong_credential(format!(
                "permission denied: the token has ended or was revoked, or its policy lacks `{line}`"
            )),
            Ok(other) => other.fault(&errors(&other)),
            Err(fault) => fault,
        }
    }
}

fn errors(reply: &Reply) -> String {
    let Errors { errors } = reply.json().unwrap_or_default();
    if errors.is_empty() { "no reason is given".to_owned() } else { errors.join("; ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_not_taken_for_a_token() {
        assert!(is_jwt("eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJ4In0.c2lnbmVk_-0"));
        for other in ["", "a.b", "a.b.c.d", "a..c", "4fd1a7=", "-----BEGIN PRIVATE KEY-----"] {
            assert!(!is_jwt(other), "{other}");
        }
    }
}
