//! Connects to a client port with only the root key.

use std::net::IpAddr;

use tonic::codegen::http::Uri;
use workers::RootKey;

use super::{PkiError, TemporaryCertificate, temporary_certificate};

/// The name in the certificate of a node that has no id yet.
const NEW_NODE_NAME: &str = "new-node";

#[derive(Clone, Debug, Default)]
pub struct TlsOptions {
    /// Whether to connect in plain text to a loopback address that has no scheme.
    pub allow_plaintext: bool,
    /// The CA certificate (PEM) of servers that use custom certificates. By default the CA is derived from the root
    /// key.
    pub ca: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("`{server}` is not an address such as `node-1.example:7800`")]
    InvalidAddress { server: String },
    #[error("`{server}` uses plain text, which is allowed only on loopback")]
    PlaintextBeyondLoopback { server: String },
    #[error("`{scheme}` is neither `https` nor `http`")]
    UnsupportedScheme { scheme: String },
    #[error(transparent)]
    Certificate(#[from] PkiError),
}

/// Returns the URL of a client port and the client certificate to connect with. There is no certificate for plain
/// text, which is allowed only on loopback.
pub fn client_endpoint(
    root: &RootKey,
    server: &str,
    tls: &TlsOptions,
) -> Result<(String, Option<TemporaryCertificate>), EndpointError> {
    let (scheme, address) = server.split_once("://").unwrap_or(("", server));
    let uri: Uri = format!("https://{address}")
        .parse()
        .map_err(|_| EndpointError::InvalidAddress { server: server.to_owned() })?;
    let is_loopback = is_loopback(uri.host());
    match scheme {
        "http" if !is_loopback => Err(EndpointError::PlaintextBeyondLoopback { server: server.to_owned() }),
        "http" => Ok((server.to_owned(), None)),
        "" if tls.allow_plaintext && is_loopback => Ok((format!("http://{address}"), None)),
        "" | "https" => {
            let mut certificate = temporary_certificate(root, NEW_NODE_NAME)?;
            certificate.ca = tls.ca.clone().unwrap_or(certificate.ca);
            Ok((format!("https://{address}"), Some(certificate)))
        }
        other => Err(EndpointError::UnsupportedScheme { scheme: other.to_owned() }),
    }
}

fn is_loopback(host: Option<&str>) -> bool {
    let host = host.unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_is_used_only_on_loopback_and_on_request() {
        let (root, plain) = (RootKey::generate(), TlsOptions { allow_plaintext: true, ca: None });
        let url = |server: &str, tls: &TlsOptions| {
            client_endpoint(&root, server, tls)
                .map(|(url, temporary_certificate)| (url, temporary_certificate.is_some()))
                .map_err(|error| error.to_string())
        };
        let tls = |url: &str| Ok((url.to_owned(), true));
        let open = |url: &str| Ok((url.to_owned(), false));
        assert_eq!(url("127.0.0.1:7800", &TlsOptions::default()), tls("https://127.0.0.1:7800"));
        assert_eq!(url("127.0.0.1:7800", &plain), open("http://127.0.0.1:7800"));
        assert_eq!(url("node-1.example:7800", &plain), tls("https://node-1.example:7800"));
        assert_eq!(url("http://[::1]:7800", &TlsOptions::default()), open("http://[::1]:7800"));
        assert!(url("http://node-1.example:7800", &plain).unwrap_err().contains("only on loopback"));
        assert!(url("ftp://localhost:1", &plain).is_err() && url("a b", &plain).is_err());
        let custom_ca = TlsOptions { allow_plaintext: false, ca: Some("custom CA".into()) };
        assert_eq!(client_endpoint(&root, "n:1", &custom_ca).unwrap().1.unwrap().ca, "custom CA");
    }
}
