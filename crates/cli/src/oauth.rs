//! OAuth 2.0 requests to the cluster.

use std::{
    hash::{BuildHasher as _, RandomState},
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow};
use client::Client;
use provider_sdk::http::Http;
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::Value;

use crate::{
    app::App,
    exit::{CommandError, Exit},
    output::in_line,
};

pub const WITHIN: Duration = Duration::from_secs(10);
/// How long a token is asked for again.
const PATIENCE: Duration = Duration::from_secs(60);
/// Most that is added to a wait.
const SPREAD_MS: u64 = 1_000;

/// A client that shows the certificate of the settings, if there is one.
pub fn http(app: &App) -> Result<Http, CommandError> {
    let own = app.settings.client_certificate()?;
    let own = own.as_ref().map(|own| (own.certificate.as_str(), own.key.expose_secret()));
    let http = Http::with_certificate(app.settings.ca_file(), own, WITHIN);
    Ok(http.context("no certificates can be checked")?)
}

pub async fn get(http: &Http, url: &str) -> anyhow::Result<Value> {
    let reply = http.send(http.request("GET".parse()?, url)).await;
    let reply = reply.map_err(|fault| anyhow!("`{url}` does not answer: {fault}"))?;
    reply.json().map_err(|_| anyhow!("`{url}` does not answer with JSON"))
}

/// Exchanges `form` for a cluster token, trying each address in turn.
pub async fn token(app: &App, form: &[(&str, &str)], page: &str) -> Result<SecretString, CommandError> {
    let addresses = &app.settings.addresses;
    // Rejects addresses that are unsafe for secrets.
    let options = client::Options { token: Some("checked".to_owned().into()), ..app.options(addresses)? };
    drop(Client::connect(options)?);
    let form = serde_urlencoded::to_string(form).context("the request cannot be written")?;
    ask_in_turn(&http(app)?, addresses, &form, page, PATIENCE).await
}

/// Asks again while a node says that it cannot answer now, no sooner than its `Retry-After`.
async fn ask_in_turn(
    http: &Http,
    addresses: &[String],
    form: &str,
    page: &str,
    patience: Duration,
) -> Result<SecretString, CommandError> {
    let begun = Instant::now();
    loop {
        let (mut failure, mut later) = (anyhow!("no address is set"), None);
        for address in addresses {
            match ask(http, &format!("{}/oauth/token", address.trim_end_matches('/')), form).await {
                Ok(Answer::Token(token)) => return Ok(token),
                Ok(Answer::Refused(why)) => return Err(CommandError::refused(why, page)),
                Ok(Answer::Later(wait, why)) => later = Some((wait, why)),
                Err(error) => failure = error,
            }
        }
        let Some((wait, message)) = later else { return Err(failure.into()) };
        if begun.elapsed().saturating_add(wait) > patience {
            let next = "try again later; if it lasts, see the log of a node".to_owned();
            return Err(CommandError::Said { exit: Exit::Unreachable, message, next });
        }
        // Jobs that were turned away together must not come back together.
        let spread = Duration::from_millis(RandomState::new().hash_one(()) % SPREAD_MS);
        tokio::time::sleep(wait + spread).await;
    }
}

enum Answer {
    Token(SecretString),
    Refused(String),
    Later(Duration, String),
}

async fn ask(http: &Http, url: &str, form: &str) -> anyhow::Result<Answer> {
    let request = http
        .request("POST".parse()?, url)
        .header("content-type", "application/x-www-form-urlencoded")
        .body(form.to_owned());
    let reply = http.send(request).await.map_err(|fault| anyhow!("`{url}` does not answer: {fault}"))?;
    let (status, answer) = (reply.status.as_u16(), reply.json::<Value>().unwrap_or_default());
    let why = answer["error_description"].as_str().map(|why| in_line(why).into_owned());
    let otherwise = || format!("`{url}` answers with status {status}");
    // A load balancer says these too, and without JSON.
    if matches!(status, 429 | 502..=504) {
        let wait = Duration::from_secs(reply.retry_after.unwrap_or_default().max(1));
        return Ok(Answer::Later(wait, why.unwrap_or_else(otherwise)));
    }
    match answer["access_token"].as_str() {
        Some(token) => Ok(Answer::Token(token.into())),
        None if answer.is_null() => Err(anyhow!("`{url}` does not answer with JSON (status {status})")),
        None => Ok(Answer::Refused(why.unwrap_or_else(otherwise))),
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

    /// Gives these answers in turn, and then closes its port.
    async fn node(answers: &'static [&'static str]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            for answer in answers {
                let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
                while !request.ends_with(FORM.as_bytes()) {
                    assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
                }
                stream.write_all(format!("HTTP/1.0 {answer}").as_bytes()).await.unwrap();
            }
        });
        address
    }

    async fn asked(addresses: &[String]) -> Result<SecretString, CommandError> {
        ask_in_turn(&Http::new(None, WITHIN).unwrap(), addresses, FORM, "", PATIENCE).await
    }

    #[tokio::test]
    async fn a_busy_node_is_asked_again_when_it_says() {
        let begun = Instant::now();
        asked(&[node(&["503 Busy\r\nRetry-After: 2\r\n\r\n<html>", TOKEN]).await]).await.unwrap();
        assert!(begun.elapsed() >= Duration::from_secs(2));
    }

    #[tokio::test]
    async fn another_node_is_asked_first_and_patience_ends() {
        let away = &["503 Busy\r\nRetry-After: 3600\r\n\r\n{\"error_description\": \"the issuer is away\"}"];
        asked(&[node(away).await, node(&[TOKEN]).await]).await.unwrap();
        let error = asked(&[node(away).await]).await.unwrap_err();
        assert_eq!((error.exit(), error.to_string().as_str()), (Exit::Unreachable, "the issuer is away"));
    }

    #[tokio::test]
    async fn a_refusal_is_final() {
        let refuses = node(&["400 No\r\n\r\n{\"error_description\": \"no\"}", TOKEN]).await;
        assert_eq!(asked(&[refuses, node(&[TOKEN]).await]).await.unwrap_err().exit(), Exit::Refused);
    }
}
