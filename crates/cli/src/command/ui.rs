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
            Ok(Ok(url)) => {
                app.output.text(&json!({ "url": url }), &format!("{url}\n"))?;
                app.output.note("open it in a browser: it works once, within 10 minutes");
                if app.settings.client_certificate_file().is_some() {
                    app.output.note(
                        "the browser needs your client certificate and ca.pem: see `revolve help dashboard`",
                    );
                }
                return Ok(Exit::Done);
            }
            Ok(Err(refused)) => return Err(CommandError::refused(refused, "use the token of a person")),
            Err(error) => failure = error,
        }
    }
    Err(failure.into())
}

/// The link that a node gives for a token, or why it gives none.
pub async fn link(
    http: &Http,
    address: &str,
    token: &SecretString,
) -> anyhow::Result<Result<String, String>> {
    let address = address.trim_end_matches('/');
    let url = format!("{address}/ui/link");
    let bearer = format!("Bearer {}", token.expose_secret());
    let reply = http.send(http.request("POST".parse()?, &url).header("authorization", bearer)).await;
    let reply = reply.map_err(|fault| anyhow!("`{url}` does not answer: {fault}"))?;
    let answer: Value =
        reply.json().map_err(|_| anyhow!("`{address}` has no pages: it runs an older version"))?;
    if !reply.status.is_success() {
        return Ok(Err(answer["detail"].as_str().unwrap_or("the node refuses it").to_owned()));
    }
    let path = answer["path"].as_str().context("the answer has no link")?;
    Ok(Ok(format!("{address}{path}")))
}
