//! The HTTP client for targets, stores and webhooks. It follows no redirects, uses no undeclared proxy, limits response size
//! and keeps URLs out of errors, since they may carry secrets. A guarded client, for untrusted URLs, only reaches public
//! addresses.

pub mod guard;
mod proxied;
pub mod proxy;

use std::{
    net::IpAddr,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use guard::Reach;
use proxied::Proxied;
use proxy::Proxy;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode, header::HeaderMap, redirect::Policy};
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use crate::{
    Fault,
    outbound::Outbound,
    tls::{client_config, client_config_as, trusted},
};

/// Longest answer that is read, in bytes.
const LONGEST_ANSWER: usize = 4 << 20;
/// Response limit for untrusted URLs, in bytes.
const LONGEST_FOREIGN_ANSWER: usize = 64 << 10;
/// Idle timeout of tunnels, and of connections to untrusted URLs.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// Longest part of an answer that is shown.
const SHOWN: usize = 200;
/// Follows the error about a certificate from an unknown CA.
pub(crate) const PRIVATE_CA_ADVICE: &str =
    "; trust its private CA with `ca_file` (or a target's `ca_cert`), on a node under `[outbound]`";
const USER_AGENT: &str = concat!("revolve/", env!("CARGO_PKG_VERSION"));

/// One client for one target or store, or a guarded one for many addresses.
#[derive(Clone, Debug)]
pub struct Http {
    client: Client,
    /// Where a guarded client may connect.
    reach: Option<Arc<Reach>>,
    proxied: Option<Box<Proxied>>,
    tls: Arc<ClientConfig>,
    within: Duration,
}

pub struct Reply {
    pub status: StatusCode,
    /// The `Retry-After` header in seconds, if there is one.
    pub retry_after: Option<u64>,
    pub content_type: String,
    location: Option<String>,
    /// The server's `Date` header, in whole seconds.
    pub date: Option<SystemTime>,
    pub body: Zeroizing<Vec<u8>>,
}

/// A response as it came.
pub struct Answer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Zeroizing<Vec<u8>>,
    is_whole: bool,
}

impl Http {
    /// A client that trusts the authorities of `ca_file`, or else the system's and the node's, and gives up after `within`.
    pub fn new(ca_file: Option<&Path>, within: Duration) -> Result<Self, Fault> {
        Self::over(client_config(ca_file)?, within)
    }

    /// Like `new`, with a client certificate and its key in PEM.
    pub fn with_certificate(
        ca_file: Option<&Path>,
        own: Option<(&str, &str)>,
        within: Duration,
    ) -> Result<Self, Fault> {
        let Some((certificate, key)) = own else { return Self::new(ca_file, within) };
        let unread = |_| Fault::permanent("the client certificate or its key is no PEM");
        let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<_, _>>();
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(unread)?;
        Self::over(client_config_as(trusted(ca_file)?, Some((chain.map_err(unread)?, key)))?, within)
    }

    pub fn over(config: ClientConfig, within: Duration) -> Result<Self, Fault> {
        Self::build(config, within, None)
    }

    /// A client that only connects within `reach`, and truncates responses. It connects to the very address it checked,
    /// whatever DNS says later.
    pub fn guarded(reach: Reach, within: Duration) -> Result<Self, Fault> {
        Self::build(client_config(None)?, within, Some(Arc::new(reach)))
    }

    /// Like `guarded`, for a server that `config` recognises.
    pub fn guarded_over(config: ClientConfig, reach: Reach, within: Duration) -> Result<Self, Fault> {
        Self::build(config, within, Some(Arc::new(reach)))
    }

    fn build(config: ClientConfig, within: Duration, reach: Option<Arc<Reach>>) -> Result<Self, Fault> {
        let mut builder = Client::builder()
            .tls_backend_preconfigured(config.clone())
            .redirect(Policy::none())
            .no_proxy()
            .connect_timeout(within)
            .timeout(within)
            .user_agent(USER_AGENT);
        if let Some(reach) = &reach {
            builder =
                builder.dns_resolver(Arc::clone(reach)).pool_max_idle_per_host(1).pool_idle_timeout(KEPT_FOR);
        }
        let client = builder.build().map_err(|error| Fault::permanent(chain(&error)))?;
        let http = Self { client, reach, proxied: None, tls: Arc::new(config), within };
        Ok(match Outbound::installed().proxy.clone() {
            Some(proxy) => http.through(proxy),
            None => http,
        })
    }

    /// Sends `https` through this proxy, instead of the node's.
    #[must_use]
    pub fn through(self, proxy: impl Into<Arc<Proxy>>) -> Self {
        let proxied = Proxied::new(proxy.into(), Arc::clone(&self.tls), self.reach.clone(), self.within);
        Self { proxied: Some(Box::new(proxied)), ..self }
    }

    pub fn request(&self, method: Method, url: &str) -> RequestBuilder {
        self.client.request(method, url)
    }

    /// Sends a request and returns the response, whatever its status. A failure has no effect before sending and an unknown
    /// effect afterwards. An oversized response is an error, except that a guarded client truncates it.
    pub async fn send(&self, request: RequestBuilder) -> Result<Reply, Fault> {
        let Answer { status, headers, body, .. } = self.exchange(request).await?;
        let header = |name: &str| headers.get(name)?.to_str().ok();
        let retry_after = header("retry-after").and_then(seconds);
        let date = header("date").and_then(|it| httpdate::parse_http_date(it).ok());
        let content_type = shortened(header("content-type").unwrap_or("of no type"));
        let location = header("location").map(str::to_owned);
        Ok(Reply { status, retry_after, content_type, location, date, body })
    }

    /// Like `send`, with all headers.
    pub async fn exchange(&self, request: RequestBuilder) -> Result<Answer, Fault> {
        let request = request.build().map_err(|error| Fault::unreachable(chain(&error)))?;
        if let Some(reach) = &self.reach {
            // An IP literal bypasses the resolver.
            reach.check_host(request.url().host_str().unwrap_or_default()).map_err(Fault::rejected)?;
        }
        let longest = if self.reach.is_some() { LONGEST_FOREIGN_ANSWER } else { LONGEST_ANSWER };
        let answer = match self.proxied.as_ref().filter(|proxied| proxied.carries(request.url())) {
            Some(proxied) => Box::pin(proxied.exchange(request, longest)).await?,
            None => {
                let response = self.client.execute(request).await.map_err(|error| {
                    let unsent = error.is_connect() || error.is_builder();
                    let why = chain(&error);
                    if unsent { Fault::unreachable(why) } else { Fault::lost(why) }
                })?;
                read(response, longest).await?
            }
        };
        if !answer.is_whole && self.reach.is_none() {
            return Err(Fault::lost(format!("the answer is longer than {} MiB", LONGEST_ANSWER >> 20)));
        }
        Ok(answer)
    }
}

/// A number of seconds, or those until a date.
fn seconds(text: &str) -> Option<u64> {
    let until = || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    text.parse().ok().or_else(|| until().map(|span| span.as_secs()))
}

/// Reads at most the first `longest` bytes of the body.
async fn read(mut response: Response, longest: usize) -> Result<Answer, Fault> {
    let (mut body, mut is_whole) = (Zeroizing::new(Vec::new()), true);
    while is_whole && let Some(part) = response.chunk().await.map_err(|error| Fault::lost(chain(&error)))? {
        let room = longest - body.len();
        body.extend_from_slice(&part[..part.len().min(room)]);
        is_whole = part.len() <= room;
    }
    Ok(Answer { status: response.status(), headers: std::mem::take(response.headers_mut()), body, is_whole })
}

impl Reply {
    /// Where this response to a request for `url` redirects to, if it is a redirect.
    #[must_use]
    pub fn redirect_from(&self, url: &str) -> Option<String> {
        let location =
            self.location.as_ref().filter(|_| matches!(self.status.as_u16(), 301..=303 | 307 | 308))?;
        Some(reqwest::Url::parse(url).ok()?.join(location).ok()?.into())
    }

    /// The body as JSON. Errors never quote the content.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Fault> {
        serde_json::from_slice(&self.body).map_err(|error| {
            let place = format!("line {}, column {}", error.line(), error.column());
            let (status, form) = (self.status.as_u16(), &self.content_type);
            Fault::retryable(format!("the answer (HTTP {status}, {form}) is not the expected JSON: {place}"))
        })
    }

    /// Classifies an error status. Users read `why`, so it must hold no secret.
    #[must_use]
    pub fn fault(&self, why: &str) -> Fault {
        let why = format!("HTTP {}: {}", self.status.as_u16(), shortened(why));
        match self.status.as_u16() {
            401 => Fault::wrong_credential(why),
            408 | 409 | 423 | 425 | 429 => Fault::retryable(why),
            500..=599 => Fault { effect: crate::Effect::Unknown, ..Fault::retryable(why) },
            _ => Fault::rejected(why),
        }
    }
}

/// Rejects a URL that is unsafe for secrets: plain HTTP beyond loopback, or embedded credentials.
pub fn check_url(url: &str) -> Result<(), String> {
    let (scheme, rest) = url.split_once("://").ok_or("it is not a URL such as `https://host`")?;
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if authority.contains('@') {
        return Err("it carries a user: access is given apart from parameters and kept sealed".into());
    }
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => authority.split(':').next().unwrap_or_default(),
    };
    let loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    match scheme {
        _ if host.is_empty() => Err("it names no host".into()),
        "https" => Ok(()),
        "http" if loopback => Ok(()),
        "http" => Err("`http` is for a loopback host alone: secrets would travel in the clear".into()),
        _ => Err("it is neither `https` nor `http`".into()),
    }
}

/// Normalizes a URL: lower case, no default port, no trailing slash.
pub fn canonical(url: &str) -> Option<String> {
    Some(reqwest::Url::parse(url).ok()?.as_str().trim_end_matches('/').to_owned())
}

pub fn shortened(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

/// The error and what caused it, without the address.
fn chain(error: &reqwest::Error) -> String {
    let what = match error {
        _ if error.is_timeout() => "no answer in time",
        _ if error.is_connect() => "no connection",
        _ if error.is_builder() => "the request cannot be made",
        _ => "the connection was lost before the answer",
    };
    with_causes(what, error)
}

fn with_causes(what: &str, error: &dyn std::error::Error) -> String {
    let mut texts = vec![what.to_owned()];
    let mut source = error.source();
    while let Some(cause) = source {
        if let Some(rustls::Error::InvalidMessage(_)) = cause.downcast_ref() {
            texts.push(
                "the server does not speak TLS there: try another port, or `http` on this machine".into(),
            );
            break;
        }
        texts.push(cause.to_string());
        source = cause.source();
    }
    texts.dedup();
    let text = texts.join(": ");
    // rustls' error is wrapped in an `io::Error`, which hides it from `source`.
    if text.ends_with("UnknownIssuer") {
        return text + PRIVATE_CA_ADVICE;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_spoken_to_in_the_clear() {
        for good in
            ["https://sm.example.com", "http://127.0.0.1:5000", "http://localhost", "http://[::1]:5000/"]
        {
            assert_eq!(check_url(good), Ok(()), "{good}");
        }
        for bad in [
            "http://sm.example.com",
            "http://127.0.0.1.example.com",
            "http://127.0.0.1@example.com",
            "https://key:secret@sm.example.com",
            "ftp://localhost",
            "localhost:5000",
            "https://",
        ] {
            assert!(check_url(bad).is_err(), "{bad}");
        }
    }
}
