//! A TLS-terminating proxy with a private CA, for use in front of plaintext servers.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::port;

/// A CA and a certificate that it issued for `localhost` and `127.0.0.1`. Dropping it closes its ports.
#[derive(Debug)]
pub struct TlsFront {
    config: Arc<ServerConfig>,
    listeners: JoinSet<()>,
    folder: TempDir,
}

impl Default for TlsFront {
    fn default() -> Self {
        let key_pair = || rcgen::KeyPair::generate().expect("a key pair");
        let mut authority = rcgen::CertificateParams::default();
        authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        authority.distinguished_name.push(rcgen::DnType::CommonName, "private authority");
        let issuer = rcgen::CertifiedIssuer::self_signed(authority, key_pair()).expect("a valid CA");
        let names = rcgen::CertificateParams::new(["localhost", "127.0.0.1"].map(String::from));
        let key = key_pair();
        let certificate =
            names.expect("the names are valid").signed_by(&key, &issuer).expect("a certificate");
        let folder = tempfile::tempdir().expect("a temporary directory");
        for (name, text) in [("ca.pem", issuer.pem()), ("own.pem", certificate.pem() + &key.serialize_pem())]
        {
            fs::write(folder.path().join(name), text).expect("the test directory is writable");
        }
        let config =
            ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
                .with_safe_default_protocol_versions()
                .expect("the provider serves TLS")
                .with_no_client_auth()
                .with_single_cert(
                    vec![certificate.into()],
                    PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
                )
                .expect("the key matches the certificate");
        Self { config: Arc::new(config), listeners: JoinSet::new(), folder }
    }
}

impl TlsFront {
    /// The path of the CA certificate.
    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.folder.path().join("ca.pem")
    }

    /// The file with the server certificate and key, for a server that terminates TLS itself.
    #[must_use]
    pub fn certificate_file(&self) -> PathBuf {
        self.folder.path().join("own.pem")
    }

    /// Opens a TLS port that forwards to the loopback port `plain`.
    ///
    /// # Panics
    ///
    /// If no port is free.
    pub async fn port(&mut self, plain: u16) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let tls_port = listener.local_addr().expect("a listener has an address").port();
        let acceptor = TlsAcceptor::from(Arc::clone(&self.config));
        self.listeners.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let accepted = acceptor.accept(stream);
                connections.spawn(async move {
                    let (mut outer, mut inner) =
                        (accepted.await?, TcpStream::connect(port::loopback(plain)).await?);
                    tokio::io::copy_bidirectional(&mut outer, &mut inner).await
                });
            }
        });
        tls_port
    }

    /// Like [`TlsFront::port`], for `http://127.0.0.1:PORT/PATH`. Returns the new port and a URL with the host `localhost`.
    ///
    /// # Panics
    ///
    /// If the URL has another form.
    pub async fn url(&mut self, plain: &str) -> (u16, String) {
        let rest = plain.strip_prefix("http://127.0.0.1:").expect("a loopback URL");
        let (port, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let port = self.port(port.parse().expect("a port")).await;
        (port, format!("https://localhost:{port}{path}"))
    }
}
