//! `revolve login`: signs in at the organisation's identity provider with the OAuth device flow (RFC 8628).

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use api::document::sign_in::scope_for;
use client::Client;
use provider_sdk::http::{Http, proxy::Proxy};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use workers::{
    openid,
    openid::{DeviceCode, Provider, ProviderError},
};

use super::text;
use crate::{
    app::App,
    contexts,
    exit::{CommandError, Exit, Outcome},
    oauth,
};

const EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";
const ID_TOKEN: &str = "urn:ietf:params:oauth:token-type:id_token";
const SLOWER_BY: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
const AGAIN: &str = "run `revolve login` again";
const PAGE: &str = "see `revolve help people`";

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Sign-in name, if the cluster has several
    #[arg(value_parser = text())]
    name: Option<String>,
    /// Context to save the token in and switch to
    #[arg(long = "as", value_name = "CONTEXT", default_value = "default", value_parser = text())]
    kept_as: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SignIn {
    name: String,
    issuer: String,
    client_id: String,
    scope: String,
    #[serde(default)]
    has_client_secret: bool,
}

pub async fn run(app: &App, args: Args) -> Outcome {
    let http = oauth::http(app)?;
    let sign_in = find(app, &http, args.name.as_deref()).await?;
    let token = if sign_in.has_client_secret {
        through_nodes(app, &http, &sign_in).await?
    } else {
        at_provider(app, &sign_in).await?
    };
    let file = contexts::keep_token(&args.kept_as, &token)?;
    contexts::write(&contexts::file_of(&args.kept_as)?, &app.settings.to_file_with(file)?)?;
    contexts::choose(&args.kept_as)?;
    app.output.note(&format!("signed in; context `{}` is in use", args.kept_as));
    Ok(Exit::Done)
}

async fn find(app: &App, http: &Http, requested: Option<&str>) -> Result<SignIn, CommandError> {
    let mut failure = anyhow!("no address is set");
    for address in &app.settings.addresses {
        match oauth::get(http, &format!("{}/oauth/sign-ins", address.trim_end_matches('/'))).await {
            Ok(response) => {
                let mut all: Vec<SignIn> = serde_json::from_value(response)
                    .context("the response does not come from a Revolve node")?;
                let names: Vec<String> = all.iter().map(|sign_in| format!("`{}`", sign_in.name)).collect();
                all.retain(|sign_in| requested.is_none_or(|requested| requested == sign_in.name));
                return match (all.pop(), all.is_empty()) {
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
async fn at_provider(app: &App, sign_in: &SignIn) -> Result<SecretString, CommandError> {
    // Verify the provider with the system's CAs, not the cluster's.
    let http = Http::new(None, oauth::WITHIN)
        .map_err(|fault| anyhow!("failed to create the HTTP client for the provider: {fault}"))?;
    let provider = Provider::discover(
        http.through(Proxy::from_environment()),
        &sign_in.issuer,
        &sign_in.client_id,
        None,
    )
    .await
    .map_err(failed)?;
    let scope = scope_for(&sign_in.scope, &provider.metadata.scopes_supported);
    let code = provider.begin_device_flow(scope).await.map_err(failed)?;
    let id_token = confirmed(app, &code, async || provider.poll(&code.device_code).await).await?;
    let form = [
        ("grant_type", EXCHANGE),
        ("subject_token_type", ID_TOKEN),
        ("subject_token", id_token.expose_secret()),
    ];
    oauth::token(app, &form, PAGE).await
}

/// Signs in through the nodes, which call the provider because only they know the client secret.
async fn through_nodes(app: &App, http: &Http, sign_in: &SignIn) -> Result<SecretString, CommandError> {
    let addresses = &app.settings.addresses;
    // Rejects addresses that are unsafe for secrets.
    let options = client::Options { token: Some("checked".to_owned().into()), ..app.options(addresses)? };
    drop(Client::connect(options)?);
    let post = async |step: &str, form: &[(&str, &str)]| {
        let mut response = Err(ProviderError::Unfit("no address is set".to_owned()));
        for address in addresses {
            let url = format!("{}/oauth/sign-ins/{}/{step}", address.trim_end_matches('/'), sign_in.name);
            response = openid::post(http, &url, form).await;
            if !matches!(response, Err(ProviderError::Unavailable(_))) {
                break;
            }
        }
        response
    };
    let code = DeviceCode::read(&post("device", &[]).await.map_err(failed)?).map_err(failed)?;
    let form = [("device_code", code.device_code.as_str())];
    let issued = confirmed(app, &code, async || post("token", &form).await).await?;
    Ok(issued["access_token"].as_str().context("the response does not come from a Revolve node")?.into())
}

/// Prints the user code, and polls until the user has confirmed it.
async fn confirmed<T>(
    app: &App,
    code: &DeviceCode,
    mut poll: impl AsyncFnMut() -> Result<T, ProviderError>,
) -> Result<T, CommandError> {
    app.output.note(&format!("open {}\nand confirm the code {}", code.verification_uri, code.user_code));
    let mut pause = Duration::from_secs(code.interval).min(LONGEST_PAUSE);
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(code.expires_in) {
        tokio::time::sleep(pause).await;
        let error = match poll().await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        if let ProviderError::Unavailable(reason) = &error {
            app.output.note(&format!("{reason}; trying again"));
        }
        pause = next_pause(pause, &error).ok_or_else(|| failed(error))?;
    }
    Err(CommandError::failed("the code expired before it was confirmed", AGAIN))
}

/// Returns the next polling interval, or `None` if the error is final (RFC 8628 section 3.5).
fn next_pause(pause: Duration, error: &ProviderError) -> Option<Duration> {
    let next = match error {
        ProviderError::Refused { code, .. } if code == "authorization_pending" => pause,
        ProviderError::Refused { code, .. } if code == "slow_down" => pause + SLOWER_BY,
        ProviderError::Unavailable(_) => pause * 2,
        ProviderError::Refused { .. } | ProviderError::Unfit(_) => return None,
    };
    Some(next.min(LONGEST_PAUSE))
}

fn failed(error: ProviderError) -> CommandError {
    match error {
        ProviderError::Refused { code, description } => {
            let next = match code.as_str() {
                "invalid_scope" => "ask an admin to set the sign-in's `scope`",
                "invalid_client" | "unauthorized_client" => {
                    "ask an admin to enable the device flow at the provider, and to check `clientId` and `clientSecret`"
                }
                "access_denied" | "expired_token" | "invalid_grant" => AGAIN,
                _ => PAGE,
            };
            CommandError::refused(format!("the sign-in was refused: {description}"), next)
        }
        ProviderError::Unfit(reason) => CommandError::refused(reason, PAGE),
        ProviderError::Unavailable(reason) => CommandError::failed(reason, AGAIN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_backs_off_on_slow_down_and_when_the_provider_is_unavailable() {
        let refused = |code: &str| ProviderError::Refused { code: code.into(), description: String::new() };
        let lost = || ProviderError::Unavailable(String::new());
        for (before, error, after) in [
            (3, refused("authorization_pending"), Some(3)),
            (3, refused("slow_down"), Some(8)),
            (3, lost(), Some(6)),
            (40, lost(), Some(60)),
            (3, refused("access_denied"), None),
        ] {
            assert_eq!(
                next_pause(Duration::from_secs(before), &error),
                after.map(Duration::from_secs),
                "{error:?}"
            );
        }
    }
}
