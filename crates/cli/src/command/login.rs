//! `revolve login`: a person signs in at the provider of their organisation, in a browser on any device (RFC 8628).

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

async fn find(app: &App, http: &Http, wanted: Option<&str>) -> Result<SignIn, CommandError> {
    let mut failure = anyhow!("no address is set");
    for address in &app.settings.addresses {
        match oauth::get(http, &format!("{}/oauth/sign-ins", address.trim_end_matches('/'))).await {
            Ok(answer) => {
                let mut all: Vec<SignIn> =
                    serde_json::from_value(answer).context("the answer does not come from a Revolve node")?;
                let names: Vec<String> = all.iter().map(|one| format!("`{}`", one.name)).collect();
                all.retain(|one| wanted.is_none_or(|wanted| wanted == one.name));
                return match (all.pop(), all.is_empty()) {
                    (Some(one), true) => Ok(one),
                    (Some(_), false) => Err(CommandError::usage(
                        format!("there are several ways to sign in: {}", names.join(", ")),
                        "name one: `revolve login NAME`",
                    )),
                    (None, _) if !names.is_empty() => Err(CommandError::usage(
                        format!("there is no such way to sign in; there are {}", names.join(", ")),
                        "name one: `revolve login NAME`",
                    )),
                    (None, _) => Err(CommandError::refused(
                        "this cluster has no sign-in for the command line",
                        "an admin declares it with `kind: SignIn`; until then, use a token",
                    )),
                };
            }
            Err(error) => failure = error,
        }
    }
    Err(failure.into())
}

/// For a public client, this program asks the provider and brings the ID token to the cluster.
async fn at_provider(app: &App, sign_in: &SignIn) -> Result<SecretString, CommandError> {
    // Verify the provider with the system's CAs, not the cluster's.
    let http =
        Http::new(None, oauth::WITHIN).map_err(|fault| anyhow!("no provider can be checked: {fault}"))?;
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
    let proof = confirmed(app, &code, async || provider.poll(&code.device_code).await).await?;
    let form = [
        ("grant_type", EXCHANGE),
        ("subject_token_type", ID_TOKEN),
        ("subject_token", proof.expose_secret()),
    ];
    oauth::token(app, &form, PAGE).await
}

/// The nodes ask the provider, because only they know the client secret.
async fn through_nodes(app: &App, http: &Http, sign_in: &SignIn) -> Result<SecretString, CommandError> {
    let addresses = &app.settings.addresses;
    // Rejects addresses that are unsafe for secrets.
    let options = client::Options { token: Some("checked".to_owned().into()), ..app.options(addresses)? };
    drop(Client::connect(options)?);
    let ask = async |step: &str, form: &[(&str, &str)]| {
        let mut answer = Err(ProviderError::Unfit("no address is set".to_owned()));
        for address in addresses {
            let url = format!("{}/oauth/sign-ins/{}/{step}", address.trim_end_matches('/'), sign_in.name);
            answer = openid::post(http, &url, form).await;
            if !matches!(answer, Err(ProviderError::Unavailable(_))) {
                break;
            }
        }
        answer
    };
    let code = DeviceCode::read(&ask("device", &[]).await.map_err(failed)?).map_err(failed)?;
    let form = [("device_code", code.device_code.as_str())];
    let issued = confirmed(app, &code, async || ask("token", &form).await).await?;
    Ok(issued["access_token"].as_str().context("the answer does not come from a Revolve node")?.into())
}

/// Shows the code, and polls until the person has confirmed it.
async fn confirmed<T>(
    app: &App,
    code: &DeviceCode,
    mut poll: impl AsyncFnMut() -> Result<T, ProviderError>,
) -> Result<T, CommandError> {
    app.output.note(&format!("open {}\nand confirm the code {}", code.verification_uri, code.user_code));
    let mut pause = Duration::from_secs(code.interval).min(LONGEST_PAUSE);
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(code.expires_in) {
        tokio::time::sleep(pause).await;
        let error = match poll().await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        if let ProviderError::Unavailable(why) = &error {
            app.output.note(&format!("{why}; trying again"));
        }
        pause = next_pause(pause, &error).ok_or_else(|| failed(error))?;
    }
    Err(CommandError::failed("nobody has confirmed the code in time", AGAIN))
}

/// `None` if the error is final (RFC 8628 section 3.5).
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
                "invalid_scope" => "an admin sets `scope` of the sign-in",
                "invalid_client" | "unauthorized_client" => {
                    "an admin allows the device flow at the provider, and checks `clientId` and `clientSecret`"
                }
                "access_denied" | "expired_token" | "invalid_grant" => AGAIN,
                _ => PAGE,
            };
            CommandError::refused(format!("the sign-in is refused: {description}"), next)
        }
        ProviderError::Unfit(why) => CommandError::refused(why, PAGE),
        ProviderError::Unavailable(why) => CommandError::failed(why, AGAIN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_slows_down_when_asked_and_after_a_lost_answer() {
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
