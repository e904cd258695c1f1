//! Opens tunnels through an HTTP proxy with CONNECT (RFC 9110 section 9.3.6). Only TLS is tunnelled, so the proxy
//! never sees a secret.

use std::{
    env, fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use reqwest::Url;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use zeroize::Zeroizing;

use super::guard::AddressGuard;
use crate::{Fault, network::is_loopback};

/// Maximum size of the response to CONNECT, in bytes.
const MAX_HEAD_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 100;
/// Maximum number of addresses that are tried for one name.
const MAX_ADDRESSES: usize = 4;
/// DNS timeout for a name that the proxy resolves itself. The node may be unable to resolve the name at all.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);
const URL_FORM: &str = "write `http://HOST:PORT`";

#[derive(Debug)]
pub struct OutboundProxy {
    matcher: Matcher,
    /// A user, and the file with its password. The file is read for each tunnel, so the password can be rotated.
    login: Option<(String, PathBuf)>,
    /// Whether an untrusted host is sent to the proxy by name. Otherwise the node sends the addresses that it has checked.
    resolves_names: bool,
    /// The name of the setting that lists the exceptions, for error messages.
    no_proxy_setting: &'static str,
}

/// Why a tunnel could not be opened. Each message completes a sentence that begins with "the proxy HOST:PORT".
#[derive(Debug, thiserror::Error)]
enum TunnelError {
    #[error("cannot reach this host's loopback addresses: list the host in `{setting}`")]
    Loopback { setting: &'static str },
    #[error("did not open a tunnel to {destination} within {} ms", .time_limit.as_millis())]
    Timeout { destination: String, time_limit: Duration },
    #[error("cannot be used: its address must begin with `http://`")]
    UnsupportedScheme,
    #[error("was not contacted: {0}")]
    PasswordFile(Fault),
    #[error("cannot be reached: {0}")]
    Connect(io::Error),
    #[error("sent no valid response: {0}")]
    InvalidResponse(io::Error),
    #[error("responded with HTTP {status}: check its user and password")]
    Unauthorized { status: u16 },
    #[error(
        "responded with HTTP {status} for {destination}: allow that at the proxy{advice}, or list the host in `{setting}`"
    )]
    Rejected { status: u16, destination: String, advice: &'static str, setting: &'static str },
}

impl OutboundProxy {
    /// Each of `exceptions` is an address, a network, or a domain with its subdomains. Errors never quote `url`.
    pub fn new(url: &str, exceptions: &[String]) -> Result<Self, &'static str> {
        let url = Url::parse(url).map_err(|_| URL_FORM)?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err("it contains credentials: give `proxy_user` and `proxy_password_file` instead");
        }
        let is_bare = url.path() == "/" && url.query().is_none() && url.fragment().is_none();
        if url.scheme() != "http" || !is_bare || url.as_str().parse::<Uri>().is_err() {
            return Err(URL_FORM);
        }
        let exceptions: Vec<&str> =
            exceptions.iter().map(|exception| exception.trim_start_matches('*')).collect();
        let matcher = Matcher::builder()
            .https(url.to_string())
            .no(exceptions.join(","))
            .build_strict()
            .map_err(|_| URL_FORM)?;
        Ok(Self { matcher, login: None, resolves_names: false, no_proxy_setting: "outbound.no_proxy" })
    }

    /// Reads `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`, in upper or lower case. Errors never quote the address.
    pub fn from_environment() -> Result<Self, Fault> {
        let url = first_env_var(&["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]);
        Self::except_no_proxy(&url, first_env_var(&["NO_PROXY", "no_proxy"])).ok_or_else(|| {
            Fault::permanent(
                "`HTTPS_PROXY` or `ALL_PROXY` is not a valid address: write `http://USER:PASSWORD@HOST:PORT`, with \
                 symbols in the password percent-encoded",
            )
        })
    }

    /// The proxy at `url`, with the exceptions in `NO_PROXY`. Errors never quote `url`.
    pub fn with_no_proxy_variable(url: &str) -> Result<Self, &'static str> {
        Self::new(url, &[])?;
        Self::except_no_proxy(url, first_env_var(&["NO_PROXY", "no_proxy"])).ok_or(URL_FORM)
    }

    /// Returns `None` if `url` is invalid, because ignoring it would bypass the proxy.
    fn except_no_proxy(url: &str, exceptions: String) -> Option<Self> {
        // The matcher would apply `*` only to host names, and not to addresses.
        let url = if exceptions.trim() == "*" { "" } else { url.trim() };
        let matcher = Matcher::builder().https(url.to_owned()).no(exceptions).build_strict().ok()?;
        Some(Self { matcher, login: None, resolves_names: false, no_proxy_setting: "NO_PROXY" })
    }

    #[must_use]
    pub fn with_login(self, user: String, password_file: PathBuf) -> Self {
        Self { login: Some((user, password_file)), ..self }
    }

    #[must_use]
    pub fn with_name_resolution(self, resolves_names: bool) -> Self {
        Self { resolves_names, ..self }
    }

    /// Checks that the password file can be read.
    pub fn check(&self) -> Result<(), Fault> {
        self.login.as_ref().map_or(Ok(()), |(user, file)| basic_auth_header(user, file).map(drop))
    }

    /// Whether TLS connections to `host` go through the proxy.
    #[must_use]
    pub fn handles(&self, host: &str) -> bool {
        self.route(host).is_some()
    }

    /// Opens a tunnel to a host that the proxy [handles](Self::handles). With `address_guard`, the destination is
    /// checked first.
    pub async fn open_tunnel(
        &self,
        host: &str,
        port: u16,
        address_guard: Option<&AddressGuard>,
        time_limit: Duration,
    ) -> Result<TcpStream, Fault> {
        let route =
            self.route(host).ok_or_else(|| Fault::permanent("no proxy is configured for this host"))?;
        let hosts = match address_guard {
            Some(address_guard) => {
                self.checked_destinations(unbracketed(host), address_guard, &route).await?
            }
            None => vec![bracketed(host)],
        };
        // Split the time, so that an unresponsive address leaves some for the others.
        let time_limit = time_limit / u32::try_from(hosts.len().max(1)).unwrap_or(1);
        // `hosts` is empty only if all addresses were loopback addresses, which a remote proxy cannot reach.
        let mut last_error = TunnelError::Loopback { setting: self.no_proxy_setting };
        for host in hosts {
            let destination = format!("{host}:{port}");
            let result =
                timeout(time_limit, self.connect(&route, &destination, address_guard.is_some())).await;
            match result {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => last_error = error,
                Err(_) => last_error = TunnelError::Timeout { destination, time_limit },
            }
        }
        // Do not print the whole authority: if the password has an unescaped `@`, it contains the rest of the password.
        let (name, port) = (route.uri().host().unwrap_or_default(), route.uri().port_u16().unwrap_or(80));
        Err(Fault::unreachable(format!("the proxy {name}:{port} {last_error}")))
    }

    fn route(&self, host: &str) -> Option<Intercept> {
        let route = self.matcher.intercept(&format!("https://{}/", bracketed(host)).parse().ok()?)?;
        is_reachable_via_proxy(&route, host).then_some(route)
    }

    /// Checks an untrusted `host`, and returns the destinations that may be sent to the proxy for it.
    async fn checked_destinations(
        &self,
        host: &str,
        address_guard: &AddressGuard,
        route: &Intercept,
    ) -> Result<Vec<String>, Fault> {
        let to_fault = |error| {
            Fault::unreachable(format!("failed to connect: {error}"))
                .with_cause(crate::FaultCause::NonPublicAddress)
        };
        if self.resolves_names {
            if let Ok(Ok(addresses)) = timeout(DNS_TIMEOUT, resolve_host(host)).await {
                // The proxy may connect to any of the addresses, so all of them must be allowed.
                addresses
                    .into_iter()
                    .try_for_each(|candidate| address_guard.filter_allowed(vec![candidate]).map(drop))
                    .map_err(to_fault)?;
            }
            return Ok(vec![bracketed(host)]);
        }
        let addresses = resolve_host(host).await.map_err(|error| {
            let advice = "if only the proxy can resolve such names, set `outbound.proxy_resolves_names`";
            Fault::unreachable(format!(
                "failed to connect: this node cannot resolve `{host}` ({error}); {advice}"
            ))
        })?;
        let mut addresses = address_guard.filter_allowed(addresses).map_err(to_fault)?;
        addresses.sort_by_key(IpAddr::is_ipv6);
        let addresses = addresses
            .iter()
            .map(ToString::to_string)
            .filter(|address| is_reachable_via_proxy(route, address));
        Ok(addresses.take(MAX_ADDRESSES).map(|address| bracketed(&address)).collect())
    }

    async fn connect(
        &self,
        route: &Intercept,
        destination: &str,
        is_guarded: bool,
    ) -> Result<TcpStream, TunnelError> {
        let uri = route.uri();
        if uri.scheme_str() != Some("http") {
            return Err(TunnelError::UnsupportedScheme);
        }
        let mut request =
            Zeroizing::new(format!("CONNECT {destination} HTTP/1.1\r\nHost: {destination}\r\n"));
        let from_url =
            route.basic_auth().and_then(|header| header.to_str().ok()).map(|header| header.to_owned().into());
        let from_file = self.login.as_ref().map(|(user, file)| basic_auth_header(user, file)).transpose();
        if let Some(login) = from_file.map_err(TunnelError::PasswordFile)?.or(from_url) {
            request.extend(["Proxy-Authorization: ", login.as_str(), "\r\n"]);
        }
        request.push_str("\r\n");
        let address = (unbracketed(uri.host().unwrap_or_default()), uri.port_u16().unwrap_or(80));
        let mut stream = TcpStream::connect(address).await.map_err(TunnelError::Connect)?;
        let status =
            send_connect(&mut stream, request.as_bytes()).await.map_err(TunnelError::InvalidResponse)?;
        match status {
            200..=299 => Ok(stream),
            401 | 407 => Err(TunnelError::Unauthorized { status }),
            _ => {
                let advice = match is_guarded && !self.resolves_names {
                    true => ", set `outbound.proxy_resolves_names` if it allows only names",
                    false => "",
                };
                Err(TunnelError::Rejected {
                    status,
                    destination: destination.to_owned(),
                    advice,
                    setting: self.no_proxy_setting,
                })
            }
        }
    }
}

/// Sends CONNECT and returns the status.
async fn send_connect(stream: &mut TcpStream, request: &[u8]) -> io::Result<u16> {
    stream.set_nodelay(true)?;
    stream.write_all(request).await?;
    // Read byte by byte, because data from the tunnel, such as a mail server's greeting, may follow immediately.
    let mut head = Vec::new();
    while head.len() < MAX_HEAD_BYTES {
        head.push(stream.read_u8().await?);
        if head.ends_with(b"\n") {
            let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
            let mut response = httparse::Response::new(&mut headers);
            if response.parse(&head).map_err(io::Error::other)?.is_complete() {
                return Ok(response.code.unwrap_or_default());
            }
        }
    }
    Err(io::Error::other("it is too long"))
}

/// The value of `Proxy-Authorization` (RFC 7617).
fn basic_auth_header(user: &str, file: &Path) -> Result<Zeroizing<String>, Fault> {
    let unusable =
        |reason| Fault::permanent(format!("cannot use `proxy_password_file` `{}`: {reason}", file.display()));
    let password = Zeroizing::new(fs::read_to_string(file).map_err(|error| unusable(error.to_string()))?);
    let password = password.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        return Err(unusable("it is empty".to_owned()));
    }
    let mut value = Zeroizing::new("Basic ".to_owned());
    BASE64_STANDARD.encode_string(Zeroizing::new(format!("{user}:{password}")).as_bytes(), &mut value);
    Ok(value)
}

/// The first of these environment variables that is not empty.
fn first_env_var(names: &[&str]) -> String {
    names.iter().filter_map(|name| env::var(name).ok()).find(|value| !value.is_empty()).unwrap_or_default()
}

/// Whether `host` means the same to the proxy as to this node. A remote proxy would take a loopback address for its
/// own.
fn is_reachable_via_proxy(route: &Intercept, host: &str) -> bool {
    !is_loopback(unbracketed(host)) || is_loopback(unbracketed(route.uri().host().unwrap_or_default()))
}

async fn resolve_host(host: &str) -> io::Result<Vec<IpAddr>> {
    Ok(tokio::net::lookup_host((host, 0)).await?.map(|address| address.ip().to_canonical()).collect())
}

fn unbracketed(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{}]", unbracketed(host)) } else { host.to_owned() }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn exceptions_and_loopback_hosts_bypass_the_proxy() {
        let exceptions = ["corp.example", "*.svc", "10.0.0.0/8", "fd00::1"].map(String::from);
        let proxy = OutboundProxy::new("http://proxy.example:3128", &exceptions).unwrap();
        for host in
            ["corp.example", "Vault.corp.example", "db.svc", "10.1.2.3", "[fd00::1]", "localhost", "::1"]
        {
            assert!(!proxy.handles(host), "{host}");
        }
        for host in ["notcorp.example", "corp.example.org", "192.0.2.1", "fd00::2"] {
            assert!(proxy.handles(host), "{host}");
        }
        assert!(OutboundProxy::new("http://127.0.0.1:3128", &[]).unwrap().handles("localhost"));
    }

    #[test]
    fn an_invalid_proxy_url_is_rejected_without_being_quoted() {
        for url in
            ["proxy:3128", "https://proxy", "socks5://proxy", "http://proxy/a.pac", "http://u:hunter2@p"]
        {
            assert!(!OutboundProxy::new(url, &[]).unwrap_err().contains("hunter2"), "{url}");
        }
    }

    #[test]
    fn an_invalid_proxy_in_the_environment_is_not_bypassed() {
        for (url, exceptions, is_proxied) in [
            ("", "", Some(false)),
            ("proxy.example:3128", "", Some(true)),
            (" http://proxy.example:3128/\r", "", Some(true)),
            ("http://proxy.example:3128", "*", Some(false)),
            ("htp://proxy.example:3128", "", None),
            ("http://user:pass word@proxy.example:3128", "", None),
            ("\"http://proxy.example:3128\"", "", None),
            ("htp://proxy.example:3128", "*", Some(false)),
        ] {
            let proxy = OutboundProxy::except_no_proxy(url, exceptions.to_owned());
            for host in ["vault.example", "192.0.2.1"] {
                assert_eq!(proxy.as_ref().map(|it| it.handles(host)), is_proxied, "{url}, {exceptions}");
            }
        }
    }

    /// Opens a tunnel through a proxy that sends `response` and then stays silent.
    async fn tunnel(response: Vec<u8>) -> Result<TcpStream, Fault> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = OutboundProxy::new(&format!("http://{}", listener.local_addr().unwrap()), &[]).unwrap();
        let time_limit = Duration::from_millis(if response.is_empty() { 50 } else { 60_000 });
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&response).await.unwrap();
            std::future::pending().await
        };
        tokio::select! {
            opened = proxy.open_tunnel("localhost", 25, None, time_limit) => opened,
            never = serve => never,
        }
    }

    #[tokio::test]
    async fn bytes_after_the_connect_response_stay_in_the_tunnel() {
        let mut stream = tunnel(b"HTTP/1.0 200 OK\r\nVia: x\r\n\r\n220".to_vec()).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), b'2');
    }

    #[tokio::test]
    async fn every_failure_names_the_proxy() {
        for (response, expected) in [
            (b"HTTP/1.1 407 No\r\n\r\n".to_vec(), "check its user and password"),
            (b"HTTP/1.1 403 No\r\n\r\n".to_vec(), "HTTP 403 for localhost:25"),
            (b"SSH-2.0\r\n".to_vec(), "no valid response"),
            (vec![b'H'; MAX_HEAD_BYTES], "too long"),
            (Vec::new(), "did not open a tunnel"),
        ] {
            let fault = tunnel(response).await.unwrap_err();
            assert!(
                fault.message.starts_with("the proxy 127.0.0.1:") && fault.message.contains(expected),
                "{fault}"
            );
            assert_eq!(fault.effect, crate::Effect::None);
        }
    }
}
