//! Gets the token for XOAUTH2 by client credentials (RFC 6749 section 4.4).

use std::time::Duration;

use provider_sdk::{
    Fault, Material,
    http::{OutboundHttpClient, check_url},
    params::{ParamError, Params},
    secret::redact_secrets,
};
use reqwest::Method;
use secrecy::SecretString;
use serde::Deserialize;

pub(super) struct OAuthClient {
    token_url: String,
    id: String,
    scope: String,
}

#[derive(Deserialize)]
struct OAuthTokenResponse {
    access_token: SecretString,
}

#[derive(Deserialize)]
struct OAuthErrorResponse {
    error: String,
    #[serde(default)]
    error_description: String,
}

impl OAuthClient {
    /// Returns `None` if the login uses a password.
    pub(super) fn read(params: Params<'_>) -> Result<Option<Self>, ParamError> {
        let (token_url, id) = match (params.text("token_url")?, params.text("client_id")?) {
            (None, None) => return Ok(None),
            (None, Some(_)) => return Err(ParamError::Missing("token_url")),
            (Some(_), None) => return Err(ParamError::Missing("client_id")),
            (Some(token_url), Some(id)) => (token_url.to_owned(), id.to_owned()),
        };
        check_url(&token_url).map_err(|reason| ParamError::invalid("token_url", reason))?;
        params.text("user")?.ok_or(ParamError::Missing("user"))?;
        Ok(Some(Self { token_url, id, scope: params.required("scope")?.to_owned() }))
    }

    pub(super) async fn fetch_token(
        &self,
        access: &Material,
        time_limit: Duration,
    ) -> Result<SecretString, Fault> {
        let secret = access.get("client_secret").trim();
        if secret.is_empty() {
            return Err(Fault::permanent("give `client_secret` under `access`"));
        }
        let form = [
            ("grant_type", "client_credentials"),
            ("client_id", &self.id),
            ("client_secret", secret),
            ("scope", &self.scope),
        ];
        let form = serde_urlencoded::to_string(form).expect("string pairs can be form-encoded");
        let http = OutboundHttpClient::new(None, time_limit)?;
        let request = http.request(Method::POST, &self.token_url);
        let request = request.header("content-type", "application/x-www-form-urlencoded").body(form);
        let reply = http.send(request).await?;
        if reply.status.is_success() {
            return Ok(reply.json::<OAuthTokenResponse>()?.access_token);
        }
        let detail = match reply.json() {
            Ok(OAuthErrorResponse { error, error_description }) => format!("{error} {error_description}"),
            Err(_) => "the response is not an OAuth error".to_owned(),
        };
        let fault = reply.to_fault(&redact_secrets(&detail, [access]));
        Err(match reply.status.as_u16() {
            429 | 500..=599 => fault,
            _ => Fault::wrong_credential(fault.message)
                .with_advice("check `client_id`, `client_secret` and `scope`"),
        })
    }
}
