//! Issues test certificates and opens connections that present them. They are signed either by the cluster's own CAs, whose root
//! key is in the cluster's directory, or by unrelated CAs, as an attacker's would be.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use provider_sdk::Material;
use rustls::{pki_types::ServerName, version::TLS13};
use tls::{
    Authority, AuthorityKind, CertificateClock, CertificateInfo, CertificateResolver, CertificateSpec,
    CertificateWithKey, ConnectionTracker, RevocationList, TrustStore, client_config, parse_certificate,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use workers::RootKey;

/// How long the server may take to accept or reject a connection.
const TIMEOUT: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The start of an HTTP/2 connection: the client preface and an empty SETTINGS frame.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The file name of the certificate that [`write_self_signed`] writes.
pub const SERVER_CERTIFICATE_FILE: &str = "server.pem";

/// The peer CA and the client CA of a cluster, or of an impostor.
#[derive(Debug)]
pub struct Authorities {
    peer: Authority,
    client: Authority,
}

impl Authorities {
    /// Derives the CAs of the cluster in `folder`.
    ///
    /// # Panics
    ///
    /// If it has no root key.
    #[must_use]
    pub fn of(folder: &Path) -> Self {
        Self::from_root_key(
            &RootKey::read_from(&folder.join("root.key")).expect("the root key of the cluster"),
        )
    }

    /// Derives CAs from a random root key, so that no cluster trusts them.
    #[must_use]
    pub fn untrusted() -> Self {
        Self::from_root_key(&RootKey::generate())
    }

    fn from_root_key(root: &RootKey) -> Self {
        let derive = |purpose, kind| Authority::derive(&root.derive(purpose), kind).expect("a valid CA");
        Self {
            peer: derive("peer-tls", AuthorityKind::Peer),
            client: derive("client-tls", AuthorityKind::Client),
        }
    }

    /// Returns the CA for the peer port or the client port.
    #[must_use]
    pub const fn authority(&self, kind: AuthorityKind) -> &Authority {
        match kind {
            AuthorityKind::Peer => &self.peer,
            AuthorityKind::Client => &self.client,
        }
    }

    /// Issues the certificate that a node would issue to itself.
    #[must_use]
    pub fn node(&self, id: u64) -> CertificateWithKey {
        self.issue(AuthorityKind::Peer, &format!("node-{id}.peer.revolve"), now)
    }

    /// Issues a client certificate.
    #[must_use]
    pub fn client(&self, name: &str) -> CertificateWithKey {
        self.issue(AuthorityKind::Client, name, now)
    }

    /// Issues a certificate at the time that `at` returns. It is valid for one day.
    ///
    /// # Panics
    ///
    /// If it cannot be created.
    #[must_use]
    pub fn issue(
        &self,
        kind: AuthorityKind,
        name: &str,
        at: impl Fn() -> Duration + Send + Sync + 'static,
    ) -> CertificateWithKey {
        let leaf = CertificateSpec {
            name: name.into(),
            hosts: vec![name.into()],
            server_auth: true,
            client_auth: true,
            lifetime: DAY,
        };
        self.authority(kind).issue(&leaf, &CertificateClock::new(at)).expect("a certificate")
    }

    /// Writes `ca.pem`, and a client's certificate as `NAME.pem` and `NAME.key`, into a directory.
    ///
    /// # Panics
    ///
    /// If they cannot be written.
    pub fn write_client(&self, name: &str, folder: &Path) {
        let own = self.client(name);
        let key = folder.join(format!("{name}.key"));
        fs::write(folder.join("ca.pem"), self.client.pem()).expect("the test file is accessible");
        fs::write(folder.join(format!("{name}.pem")), &own.pem).expect("the test file is accessible");
        fs::write(&key, own.key_pem.as_bytes()).expect("the test file is accessible");
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("the test file is accessible");
    }

    /// Connects to the server `name`, presents the certificate `own`, and waits until the connection is accepted or rejected.
    /// Returns the contents of the server's certificate.
    ///
    /// # Errors
    /// The reason why either side rejected the connection.
    ///
    /// # Panics
    ///
    /// If the server does not respond in time.
    pub async fn handshake(
        &self,
        kind: AuthorityKind,
        address: SocketAddr,
        name: &str,
        own: &CertificateWithKey,
    ) -> Result<CertificateInfo, String> {
        tokio::time::timeout(TIMEOUT, self.try_handshake(kind, address, name, own))
            .await
            .expect("the connection is accepted or rejected")
    }

    /// Opens a connection as [`Authorities::handshake`] does, and keeps it open and idle until the server closes it.
    ///
    /// # Panics
    ///
    /// If the connection is rejected.
    pub async fn hold_connection(
        &self,
        kind: AuthorityKind,
        address: SocketAddr,
        name: &str,
        own: &CertificateWithKey,
    ) {
        let mut stream = self.open(kind, address, name, own).await.expect("the connection is accepted");
        let mut buffer = [0; 1_024];
        // An error also means that the connection is closed.
        while stream.read(&mut buffer).await.is_ok_and(|bytes| bytes > 0) {}
    }

    async fn try_handshake(
        &self,
        kind: AuthorityKind,
        address: SocketAddr,
        name: &str,
        own: &CertificateWithKey,
    ) -> Result<CertificateInfo, String> {
        let stream = self.open(kind, address, name, own).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        parse_certificate(&certificate.expect("the certificate of the server"))
            .map_err(|error| error.to_string())
    }

    async fn open(
        &self,
        kind: AuthorityKind,
        address: SocketAddr,
        name: &str,
        own: &CertificateWithKey,
    ) -> Result<TlsStream<TcpStream>, String> {
        let describe = |error: std::io::Error| error.to_string();
        let own =
            CertificateResolver::new(own.to_certified_key().expect("a matching key")).expect("a certificate");
        let trust = TrustStore::new(std::slice::from_ref(self.authority(kind)), RevocationList::default())
            .expect("a valid CA");
        let config = client_config(own, trust, &CertificateClock::new(now), &[&TLS13], &["h2"])
            .expect("a configuration");
        let name = ServerName::try_from(name.to_owned()).expect("a name");
        let stream = TcpStream::connect(address).await.map_err(describe)?;
        let mut stream =
            TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(describe)?;
        stream.write_all(HTTP2_PREFACE).await.map_err(describe)?;
        stream.flush().await.map_err(describe)?;
        // The first read shows whether the server accepted the certificate.
        stream.read_u8().await.map_err(describe)?;
        Ok(stream)
    }
}

/// Writes a self-signed server certificate for the loopback address and its key to a directory. Returns their paths.
///
/// # Panics
///
/// If they cannot be written.
#[must_use]
pub fn write_self_signed(folder: &Path) -> [PathBuf; 2] {
    let generated =
        rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("the address is valid");
    let (certificate, key) = (folder.join(SERVER_CERTIFICATE_FILE), folder.join("server.key"));
    fs::write(&certificate, generated.cert.pem()).expect("the test file is accessible");
    fs::write(&key, generated.signing_key.serialize_pem()).expect("the test file is accessible");
    [certificate, key]
}

/// A client certificate with its key and CA, in PEM format.
#[derive(Debug)]
pub struct Client {
    pub authority: String,
    pub certificate: String,
    pub key: String,
}

impl Client {
    /// Issues a certificate with the common name `name` from a new CA.
    ///
    /// # Panics
    ///
    /// If it cannot be created.
    #[must_use]
    pub fn named(name: &str) -> Self {
        let key_pair = || rcgen::KeyPair::generate().expect("a key pair");
        let mut authority = rcgen::CertificateParams::default();
        authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let issuer = rcgen::CertifiedIssuer::self_signed(authority, key_pair()).expect("a valid CA");
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let own = key_pair();
        let certificate = params.signed_by(&own, &issuer).expect("a certificate");
        Self { authority: issuer.pem(), certificate: certificate.pem(), key: own.serialize_pem() }
    }

    /// Returns the secrets for a target that requires both this certificate and a password.
    #[must_use]
    pub fn admin_secrets(&self, password: &str) -> Material {
        let secrets =
            [("password", password), ("client_certificate", &self.certificate), ("client_key", &self.key)];
        Material::new(secrets.map(|(name, text)| (name.to_owned(), text.into())))
    }
}

/// Sends plaintext to a port and returns the response.
///
/// # Panics
///
/// If nothing listens on the port, or the connection stays open.
pub async fn send_plaintext(address: SocketAddr) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.expect("the server is listening");
    stream.write_all(HTTP2_PREFACE).await.expect("a connection");
    let mut response = Vec::new();
    // A reset also counts as a closed connection.
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response)).await;
    drop(read.expect("the connection is closed"));
    response
}

/// Returns the system time since the Unix epoch.
#[must_use]
pub fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns a connector for the peer port of `node` that presents the certificate `own`.
///
/// # Panics
///
/// If the certificate cannot be used.
#[must_use]
pub fn connector(authorities: &Authorities, node: u64, own: &CertificateWithKey) -> tls::TrackedTlsConnector {
    let own =
        CertificateResolver::new(own.to_certified_key().expect("a matching key")).expect("a certificate");
    let trust = TrustStore::new(
        std::slice::from_ref(authorities.authority(AuthorityKind::Peer)),
        RevocationList::default(),
    )
    .expect("a valid CA");
    let config =
        client_config(own, trust, &CertificateClock::new(now), &[&TLS13], &["h2"]).expect("a configuration");
    let name = ServerName::try_from(format!("node-{node}.peer.revolve")).expect("a name");
    tls::TrackedTlsConnector::new(Arc::new(config), name, ConnectionTracker::default(), TIMEOUT)
}
