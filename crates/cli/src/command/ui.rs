//! `revolve ui`: prints a sign-in link for the dashboard.

use anyhow::{Context as _, anyhow};
use provider_sdk::http::Http;
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Value, json};

use crate::{
    app::App,
    exit::{CommandError, Exit, Outcome},
    oauth,
};

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The node refused the token.
    #[error("{detail}")]
    Refused { detail: String },
    /// The node is unreachable or sent an unusable response, so another node may still work.
    #[error(transparent)]
    Other(#[from] anyhow::Error),
}

pub async fn run(app: &App) -> Outcome {
    let Some(token) = app.settings.token()? else {
        return Err(CommandError::usage(
            "there is no token to sign in with",
            "set `--token-file`, or use `revolve login`",
        ));
    };
    // Rejects addresses that are unsafe for secrets.
    drop(app.client()?);
    let http = oauth::http(app)?;
    let mut failure = anyhow!("no address is set");
    for address in &app.settings.addresses {
        match link(&http, address, &token).await {
            Ok(url) => {
                app.output.text(&json!({ "url": url }), &format!("{url}\n"))?;
                app.output.note("open it in a browser: it works once, within 10 minutes");
                if app.settings.client_certificate_file().is_some() {
                    app.output.note(
                        "the browser needs your client certificate and ca.pem: see `revolve help dashboard`",
                    );
                }
                return Ok(Exit::Done);
            }
            Err(LinkError::Refused { detail }) => {
                return Err(CommandError::refused(detail, "use a token that belongs to a person"));
            }
            Err(LinkError::Other(error)) => failure = error,
        }
    }
    Err(failure.into())
}

/// Requests a dashboard sign-in link for the token from one node.
pub async fn link(http: &Http, address: &str, token: &SecretString) -> Result<String, LinkError> {
    let address = address.trim_end_matches('/');
    let url = format!("{address}/ui/link");
    let bearer = format!("Bearer {}", token.expose_secret());
    let request = http.request("POST".parse().map_err(anyhow::Error::from)?, &url);
    let reply = http.send(request.header("authorization", bearer)).await;
    let reply = reply.map_err(|fault| anyhow!("failed to reach `{url}`: {fault}"))?;
    let body: Value =
        reply.json().map_err(|_| anyhow!("`{address}` has no dashboard: it runs an older version"))?;
    if !reply.status.is_success() {
        let detail = body["detail"].as_str().unwrap_or("the node refused the request").to_owned();
        return Err(LinkError::Refused { detail });
    }
    let path = body["path"].as_str().context("the response contains no link")?;
    Ok(format!("{address}{path}"))
}
