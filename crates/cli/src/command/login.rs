//! `revolve login`: signs in at the organisation's identity provider with the OAuth device flow (RFC 8628).

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use document::sign_in::scope_for;
use provider_sdk::http::{OutboundHttpClient, proxy::OutboundProxy};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use workers::{
    openid,
    openid::{DeviceCode, OpenIdClient, OpenIdError},
};

use super::{context::warn_about_overrides, non_empty};
use crate::{
    app::App,
    contexts,
    exit::{CommandError, CommandResult, ExitKind},
    oauth,
};

const TOKEN_EXCHANGE_GRANT: &str = "urn:ietf:params:oauth:grant-type:token-exchange";
const ID_TOKEN_TYPE: &str = "urn:ietf:params:oauth:token-type:id_token";
const SLOW_DOWN_INCREMENT: Duration = Duration::from_secs(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_HINT: &str = "run `revolve login` again";
const MANUAL_HINT: &str = "see `revolve help people`";

#[derive(Debug, clap::Args)]
pub struct LoginArgs {
    /// Sign-in name, if the cluster has several
    #[arg(value_parser = non_empty())]
    name: Option<String>,
    /// Context to save the token in and switch to
    #[arg(long = "as", value_name = "CONTEXT", default_value = "default", value_parser = non_empty())]
    context_name: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SignInMethod {
    name: String,
    issuer: String,
    client_id: String,
    scope: String,
    #[serde(default)]
    has_client_secret: bool,
}

pub async fn run(app: &App, args: LoginArgs) -> CommandResult {
    let http = oauth::http_client(app)?;
    let sign_in = find_sign_in(app, &http, args.name.as_deref()).await?;
    let token = if sign_in.has_client_secret {
        sign_in_through_nodes(app, &http, &sign_in).await?
    } else {
        sign_in_at_provider(app, &sign_in).await?
    };
    let file = contexts::save_token(&args.context_name, &token)?;
    contexts::write_private_file(
        &contexts::context_path(&args.context_name)?,
        &app.settings.to_toml_with_token_file(file)?,
    )?;
    contexts::set_current_context(&args.context_name)?;
    app.output.print_note(&format!("signed in; context `{}` is in use", args.context_name));
    warn_about_overrides(app);
    Ok(ExitKind::Done)
}

async fn find_sign_in(
    app: &App,
    http: &OutboundHttpClient,
    requested: Option<&str>,
) -> Result<SignInMethod, CommandError> {
    let mut failure = anyhow!("no address is set");
    for address in &app.settings.addresses {
        match oauth::get_json(http, &format!("{}/oauth/sign-ins", address.trim_end_matches('/'))).await {
            Ok(response) => {
                let mut sign_ins: Vec<SignInMethod> = serde_json::from_value(response)
                    .context("the response does not come from a Revolve node")?;
                let names: Vec<String> =
                    sign_ins.iter().map(|sign_in| format!("`{}`", sign_in.name)).collect();
                sign_ins.retain(|sign_in| requested.is_none_or(|requested| requested == sign_in.name));
                return match (sign_ins.pop(), sign_ins.is_empty()) {
                    (Some(sign_in), true) => Ok(sign_in),
                    (Some(_), false) => Err(CommandError::usage(
                        format!("this cluster has several sign-ins: {}", names.join(", ")),
                        "choose one: `revolve login NAME`",
                    )),
                    (None, _) if !names.is_empty() => Err(CommandError::usage(
                        format!("unknown sign-in; this cluster has {}", names.join(", ")),
                        "choose one: `revolve login NAME`",
                    )),
                    (None, _) => Err(CommandError::refused(
                        "this cluster has no sign-in for the command line",
                        "ask an admin to declare one with `kind: SignIn`; until then, use a token",
                    )),
                };
            }
            Err(error) => failure = error,
        }
    }
    Err(failure.into())
}

/// Signs in as a public client: gets an ID token from the provider and exchanges it at the cluster.
async fn sign_in_at_provider(app: &App, sign_in: &SignInMethod) -> Result<SecretString, CommandError> {
    // Verify the provider with the system's CAs, not the cluster's.
    let http = OutboundHttpClient::new(None, oauth::REQUEST_TIMEOUT)
        .map_err(|fault| anyhow!("failed to create the HTTP client for the provider: {fault}"))?;
    let proxy = OutboundProxy::from_environment()
        .map_err(|fault| CommandError::usage(fault.message, "correct the variable, or unset it"))?;
    let provider = OpenIdClient::discover(http.with_proxy(proxy), &sign_in.issuer, &sign_in.client_id, None)
        .await
        .map_err(sign_in_error)?;
    let scope = scope_for(&sign_in.scope, &provider.metadata.scopes_supported);
    let code = provider.begin_device_flow(scope).await.map_err(sign_in_error)?;
    let id_token = wait_for_confirmation(app, &code, async || provider.poll(&code.device_code).await).await?;
    let form = [
        ("grant_type", TOKEN_EXCHANGE_GRANT),
        ("subject_token_type", ID_TOKEN_TYPE),
        ("subject_token", id_token.expose_secret()),
    ];
    oauth::request_token(app, &form, MANUAL_HINT).await
}

/// Signs in through the nodes, which call the provider because only they know the client secret.
async fn sign_in_through_nodes(
    app: &App,
    http: &OutboundHttpClient,
    sign_in: &SignInMethod,
) -> Result<SecretString, CommandError> {
    let addresses = oauth::checked_addresses(app)?;
    let post = async |step: &str, form: &[(&str, &str)]| {
        let mut response = Err(OpenIdError::Misconfigured("no address is set".to_owned()));
        for address in addresses {
            let url = format!("{}/oauth/sign-ins/{}/{step}", address.trim_end_matches('/'), sign_in.name);
            response = openid::post(http, &url, form).await;
            if !matches!(response, Err(OpenIdError::Unavailable(_))) {
                break;
            }
        }
        response
    };
    let code = DeviceCode::read(&post("device", &[]).await.map_err(sign_in_error)?).map_err(sign_in_error)?;
    let form = [("device_code", code.device_code.as_str())];
    let issued = wait_for_confirmation(app, &code, async || post("token", &form).await).await?;
    Ok(issued["access_token"].as_str().context("the response does not come from a Revolve node")?.into())
}

/// Prints the user code, and polls until the user has confirmed it.
async fn wait_for_confirmation<T>(
    app: &App,
    code: &DeviceCode,
    mut poll: impl AsyncFnMut() -> Result<T, OpenIdError>,
) -> Result<T, CommandError> {
    app.output
        .print_note(&format!("open {}\nand confirm the code {}", code.verification_uri, code.user_code));
    let mut interval = Duration::from_secs(code.interval).min(MAX_POLL_INTERVAL);
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(code.expires_in) {
        tokio::time::sleep(interval).await;
        let error = match poll().await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        if let OpenIdError::Unavailable(reason) = &error {
            app.output.print_note(&format!("{reason}; trying again"));
        }
        interval = next_poll_interval(interval, &error).ok_or_else(|| sign_in_error(error))?;
    }
    Err(CommandError::failed("the code expired before it was confirmed", RETRY_HINT))
}

/// Returns the next polling interval, or `None` if the error is final (RFC 8628 section 3.5).
fn next_poll_interval(interval: Duration, error: &OpenIdError) -> Option<Duration> {
    let next = match error {
        OpenIdError::Refused { code, .. } if code == "authorization_pending" => interval,
        OpenIdError::Refused { code, .. } if code == "slow_down" => interval + SLOW_DOWN_INCREMENT,
        OpenIdError::Unavailable(_) => interval * 2,
        OpenIdError::Refused { .. } | OpenIdError::Misconfigured(_) => return None,
    };
    Some(next.min(MAX_POLL_INTERVAL))
}

fn sign_in_error(error: OpenIdError) -> CommandError {
    match error {
        OpenIdError::Refused { code, description } => {
            let next = match code.as_str() {
                "invalid_scope" => "ask an admin to set the sign-in's `scope`",
                "invalid_client" | "unauthorized_client" => {
                    "ask an admin to enable the device flow at the provider, and to check `clientId` and `clientSecret`"
                }
                "access_denied" | "expired_token" | "invalid_grant" => RETRY_HINT,
                _ => MANUAL_HINT,
            };
            CommandError::refused(format!("the sign-in was refused: {description}"), next)
        }
        OpenIdError::Misconfigured(reason) => CommandError::refused(reason, MANUAL_HINT),
        OpenIdError::Unavailable(reason) => CommandError::failed(reason, RETRY_HINT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_backs_off_on_slow_down_and_when_the_provider_is_unavailable() {
        let refused = |code: &str| OpenIdError::Refused { code: code.into(), description: String::new() };
        let unavailable = || OpenIdError::Unavailable(String::new());
        for (before, error, after) in [
            (3, refused("authorization_pending"), Some(3)),
            (3, refused("slow_down"), Some(8)),
            (3, unavailable(), Some(6)),
            (40, unavailable(), Some(60)),
            (3, refused("access_denied"), None),
        ] {
            assert_eq!(
                next_poll_interval(Duration::from_secs(before), &error),
                after.map(Duration::from_secs),
                "{error:?}"
            );
        }
    }
}
