//! The HTTP client for a listener's single upstream. It does not follow redirects.

use std::{error::Error, time::Duration};

use http::{Request, Response, Uri, uri::PathAndQuery};
use hyper::body::Incoming;
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};

use super::HttpBody;
use super::HttpSettings;
use super::HttpSettingsError;
use super::UpstreamUrlError;
use crate::http::caller_settings::parse_ip_host;
use crate::{
    Refusal, RefusalCause,
    session::{ListenerConfig, upstream_tls_config},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Servers close an idle connection after a second at the earliest. A request that is sent at that moment fails, and cannot
/// be repeated, because the server may have acted on it.
pub const POOL_IDLE_TIMEOUT: Duration = Duration::from_millis(750);
const MAX_IDLE_CONNECTIONS: usize = 64;
const KEEPALIVE: Duration = Duration::from_secs(30);

pub(super) struct HttpUpstream {
    url: Uri,
    pool: ClientPool,
}

enum ClientPool {
    Plain(Client<HttpConnector, HttpBody>),
    Tls(Client<HttpsConnector<HttpConnector>, HttpBody>),
}

/// Validates a URL to which secrets will be sent.
pub fn check_url(text: &str, insecure_plaintext: bool) -> Result<Uri, UpstreamUrlError> {
    let url = text.parse::<Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
    let url = url.ok_or(UpstreamUrlError::NotHttp)?;
    if url.authority().is_some_and(|authority| authority.as_str().contains('@')) {
        return Err(UpstreamUrlError::ContainsLogin);
    }
    let host = url.host().unwrap_or_default();
    let is_local = host == "localhost" || parse_ip_host(host).is_some_and(|address| address.is_loopback());
    if url.scheme_str() == Some("http") && !is_local && !insecure_plaintext {
        return Err(UpstreamUrlError::Plaintext);
    }
    Ok(url)
}

impl HttpUpstream {
    pub(super) fn new(settings: &HttpSettings) -> Result<Self, HttpSettingsError> {
        let url = check_url(&settings.upstream, settings.insecure_plaintext)
            .map_err(HttpSettingsError::InvalidUpstream)?;
        if url.path() != "/" || url.query().is_some() {
            return Err(HttpSettingsError::UpstreamWithPath);
        }
        let mut connector = HttpConnector::new();
        connector.enforce_http(false);
        connector.set_nodelay(true);
        connector.set_keepalive(Some(KEEPALIVE));
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(POOL_IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS);
        let pool = if url.scheme_str() == Some("https") {
            let tls =
                upstream_tls_config(settings.cacert.as_deref()).map_err(HttpSettingsError::InvalidCacert)?;
            ClientPool::Tls(builder.build(HttpsConnector::from((connector, tls))))
        } else if settings.cacert.is_some() {
            return Err(HttpSettingsError::CacertWithoutTls);
        } else {
            ClientPool::Plain(builder.build(connector))
        };
        Ok(Self { url, pool })
    }

    pub(super) fn points_at(&self, listener: &ListenerConfig) -> bool {
        listener.listens_on(self.url.host().unwrap_or_default(), self.port())
    }

    pub(super) fn url_for(&self, target: PathAndQuery) -> Uri {
        let mut parts = self.url.clone().into_parts();
        parts.path_and_query = Some(target);
        Uri::from_parts(parts).expect("the upstream's URL has a scheme and a host")
    }

    /// Returns the upstream's origin with an explicit port, and also without one if the port is the default.
    pub(super) fn origins(&self) -> Vec<String> {
        let (scheme, host) = (self.url.scheme_str().unwrap_or_default(), self.url.host().unwrap_or_default());
        let mut origins = vec![format!("{scheme}://{host}:{}", self.port())];
        if self.port() == self.default_port() {
            origins.push(format!("{scheme}://{host}"));
        }
        origins
    }

    fn port(&self) -> u16 {
        self.url.port_u16().unwrap_or(self.default_port())
    }

    const fn default_port(&self) -> u16 {
        if matches!(self.pool, ClientPool::Tls(_)) { 443 } else { 80 }
    }

    pub(super) async fn send(&self, request: Request<HttpBody>) -> Result<Response<Incoming>, Refusal> {
        let sent = match &self.pool {
            ClientPool::Plain(pool) => pool.request(request),
            ClientPool::Tls(pool) => pool.request(request),
        };
        sent.await.map_err(|error| {
            let first: &(dyn Error + 'static) = &error;
            let cause = std::iter::successors(Some(first), |error| (*error).source()).last().unwrap_or(first);
            let problem = if error.is_connect() { "cannot be reached" } else { "did not respond" };
            let remedy = "check the upstream, and the listener's `http.upstream` and `http.cacert`";
            Refusal::new(RefusalCause::Unavailable, format!("the upstream {problem}: {cause}"), remedy)
        })
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Empty};
    use tokio::{
        io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn a_connection_that_was_idle_for_a_second_is_not_reused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = serde_json::json!({"upstream": format!("http://{}", listener.local_addr().unwrap())});
        let upstream = HttpUpstream::new(&serde_json::from_value(settings).unwrap()).unwrap();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut lines = BufReader::new(stream).lines();
                while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
                lines.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                // The connection closes just as its second request arrives.
                drop(lines.next_line().await);
            }
        });
        for pause in [Duration::ZERO, Duration::from_secs(1)] {
            tokio::time::sleep(pause).await;
            let body: HttpBody = Empty::new().map_err(|never| match never {}).boxed_unsync();
            let request = Request::post(upstream.url.clone()).body(body).unwrap();
            assert_eq!(upstream.send(request).await.unwrap().status(), 204);
        }
    }

    #[test]
    fn a_remote_upstream_needs_tls_unless_plaintext_is_allowed() {
        for url in ["https://api.example", "http://127.0.0.1:80", "http://[::1]", "http://localhost"] {
            assert!(check_url(url, false).is_ok(), "{url}");
        }
        assert!(
            check_url("http://api.example", false).unwrap_err().to_string().contains("insecurePlaintext")
        );
        assert!(check_url("http://api.example", true).is_ok());
        assert!(
            !check_url("https://app:hidden@api.example", true).unwrap_err().to_string().contains("hidden")
        );
        assert!(check_url("api.example:443", true).is_err());
    }
}
