//! OAuth 2.0 requests to the cluster.

use std::{
    hash::{BuildHasher as _, RandomState},
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow};
use provider_sdk::http::OutboundHttpClient;
use revolve_client::Client;
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::Value;

use crate::{
    app::App,
    exit::{CommandError, ExitKind},
    output::escape_line,
};

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a token request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum jitter added to a retry delay.
const MAX_JITTER_MS: u64 = 1_000;

/// Returns an HTTP client that presents the configured client certificate, if any.
pub fn http_client(app: &App) -> Result<OutboundHttpClient, CommandError> {
    let identity = app.settings.client_certificate()?;
    let identity =
        identity.as_ref().map(|identity| (identity.certificate.as_str(), identity.key.expose_secret()));
    let http = OutboundHttpClient::with_certificate(app.settings.ca_file(), identity, REQUEST_TIMEOUT);
    Ok(http.context("failed to set up TLS")?)
}

pub async fn get_json(http: &OutboundHttpClient, url: &str) -> anyhow::Result<Value> {
    let reply = http.send(http.request("GET".parse()?, url)).await;
    let reply = reply.map_err(|fault| anyhow!("failed to reach `{url}`: {fault}"))?;
    reply.json().map_err(|_| anyhow!("`{url}` did not return JSON"))
}

/// Returns the addresses of the cluster, or fails if one of them is unsafe for secrets.
pub fn checked_addresses(app: &App) -> Result<&[String], CommandError> {
    let addresses = &app.settings.addresses;
    // Creating a client checks the addresses and sends nothing. It refuses plain HTTP to another host only if it has a
    // token to protect, so a placeholder stands for the secrets of the OAuth requests.
    let options = app.client_options(addresses)?.token(SecretString::from("placeholder"));
    drop(Client::connect(options)?);
    Ok(addresses)
}

/// Exchanges `form` for a cluster token, trying each address in turn.
pub async fn request_token(
    app: &App,
    form: &[(&str, &str)],
    hint: &str,
) -> Result<SecretString, CommandError> {
    let addresses = checked_addresses(app)?;
    let form = serde_urlencoded::to_string(form).context("failed to encode the request")?;
    request_token_with_retries(&http_client(app)?, addresses, &form, hint, RETRY_TIMEOUT).await
}

/// Tries each address. Retries while a node is temporarily unavailable, respecting its `Retry-After`.
async fn request_token_with_retries(
    http: &OutboundHttpClient,
    addresses: &[String],
    form: &str,
    hint: &str,
    timeout: Duration,
) -> Result<SecretString, CommandError> {
    let started = Instant::now();
    loop {
        let (mut failure, mut retry) = (anyhow!("no address is set"), None);
        for address in addresses {
            match post_token_request(http, &format!("{}/oauth/token", address.trim_end_matches('/')), form)
                .await
            {
                Ok(TokenOutcome::Token(token)) => return Ok(token),
                Ok(TokenOutcome::Refused(message)) => return Err(CommandError::refused(message, hint)),
                Ok(TokenOutcome::RetryAfter(wait, message)) => retry = Some((wait, message)),
                Err(error) => failure = error,
            }
        }
        let Some((wait, message)) = retry else { return Err(failure.into()) };
        if started.elapsed().saturating_add(wait) > timeout {
            let next = "try again later; if it persists, check a node's log".to_owned();
            return Err(CommandError::Local { exit: ExitKind::Unreachable, message, next });
        }
        // Add jitter, so that clients that were rejected together do not retry together.
        let jitter = Duration::from_millis(RandomState::new().hash_one(()) % MAX_JITTER_MS);
        tokio::time::sleep(wait + jitter).await;
    }
}

enum TokenOutcome {
    Token(SecretString),
    Refused(String),
    RetryAfter(Duration, String),
}

async fn post_token_request(
    http: &OutboundHttpClient,
    url: &str,
    form: &str,
) -> anyhow::Result<TokenOutcome> {
    let request = http
        .request("POST".parse()?, url)
        .header("content-type", "application/x-www-form-urlencoded")
        .body(form.to_owned());
    let reply = http.send(request).await.map_err(|fault| anyhow!("failed to reach `{url}`: {fault}"))?;
    let (status, body) = (reply.status.as_u16(), reply.json::<Value>().unwrap_or_default());
    let message = body["error_description"].as_str().map(|message| escape_line(message).into_owned());
    let default_message = || format!("`{url}` returned status {status}");
    // Load balancers also return these statuses, without a JSON body.
    if matches!(status, 429 | 502..=504) {
        let wait = Duration::from_secs(reply.retry_after.unwrap_or_default().max(1));
        return Ok(TokenOutcome::RetryAfter(wait, message.unwrap_or_else(default_message)));
    }
    match body["access_token"].as_str() {
        Some(token) => Ok(TokenOutcome::Token(token.into())),
        None if body.is_null() => Err(anyhow!("`{url}` did not return JSON (status {status})")),
        None => Ok(TokenOutcome::Refused(message.unwrap_or_else(default_message))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    const TOKEN: &str = "200 OK\r\n\r\n{\"access_token\": \"t\"}";
    const FORM: &str = "the=form";

    /// Starts a server that sends these responses in order and then closes its port.
    async fn mock_node(responses: &'static [&'static str]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            for response in responses {
                let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
                while !request.ends_with(FORM.as_bytes()) {
                    assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
                }
                stream.write_all(format!("HTTP/1.0 {response}").as_bytes()).await.unwrap();
            }
        });
        address
    }

    async fn exchange(addresses: &[String]) -> Result<SecretString, CommandError> {
        request_token_with_retries(
            &OutboundHttpClient::new(None, REQUEST_TIMEOUT).unwrap(),
            addresses,
            FORM,
            "",
            RETRY_TIMEOUT,
        )
        .await
    }

    #[tokio::test]
    async fn retries_a_busy_node_after_retry_after() {
        let started = Instant::now();
        exchange(&[mock_node(&["503 Busy\r\nRetry-After: 2\r\n\r\n<html>", TOKEN]).await]).await.unwrap();
        assert!(started.elapsed() >= Duration::from_secs(2));
    }

    #[tokio::test]
    async fn tries_other_nodes_first_and_gives_up_at_the_timeout() {
        let busy =
            &["503 Busy\r\nRetry-After: 3600\r\n\r\n{\"error_description\": \"the issuer is unavailable\"}"];
        exchange(&[mock_node(busy).await, mock_node(&[TOKEN]).await]).await.unwrap();
        let error = exchange(&[mock_node(busy).await]).await.unwrap_err();
        assert_eq!(
            (error.exit_kind(), error.to_string().as_str()),
            (ExitKind::Unreachable, "the issuer is unavailable")
        );
    }

    #[tokio::test]
    async fn a_refusal_is_not_retried_at_another_node() {
        let refusing_node = mock_node(&["400 No\r\n\r\n{\"error_description\": \"no\"}", TOKEN]).await;
        assert_eq!(
            exchange(&[refusing_node, mock_node(&[TOKEN]).await]).await.unwrap_err().exit_kind(),
            ExitKind::Refused
        );
    }
}
