//! Tests clients against servers in one process, over loopback.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::ClientCertVerifier as _,
    version::TLS13,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;

use crate::{
    AcceptOptions, Authority, AuthorityKind, CertificateClock, CertificateFiles, CertificateResolver,
    CertificateSpec, CertificateWithKey, ConnectionTracker, HandshakeFailure, RevocationList, TrustStore,
    accept, parse_certificate, server_config,
};

const NOW: u64 = 1_800_000_000;
const LIFETIME: Duration = Duration::from_secs(3_600);
const TIMEOUT: Duration = Duration::from_secs(60);

fn clock() -> (Arc<AtomicU64>, CertificateClock) {
    let seconds = Arc::new(AtomicU64::new(NOW));
    let read = Arc::clone(&seconds);
    (seconds, CertificateClock::new(move || Duration::from_secs(read.load(Ordering::SeqCst))))
}

fn authority(root: u8) -> Authority {
    Authority::derive(&[root; 32], AuthorityKind::Peer).unwrap()
}

fn leaf(host: &str) -> CertificateSpec {
    CertificateSpec {
        name: host.into(),
        hosts: vec![host.into()],
        server_auth: true,
        client_auth: true,
        lifetime: LIFETIME,
    }
}

fn issue(root: u8, host: &str) -> CertificateWithKey {
    authority(root).issue(&leaf(host), &clock().1).unwrap()
}

fn verify_error(trust: &TrustStore, certificate: &CertificateDer<'_>, now: u64) -> Option<String> {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
    trust.verify_client_cert(certificate, &[], now).err().map(|error| format!("{error:?}"))
}

#[test]
fn only_currently_valid_certificates_from_a_trusted_authority_are_accepted() {
    let connections = ConnectionTracker::default();
    let trust = TrustStore::new(&[authority(1)], connections.revocation_list().clone()).unwrap();
    let certificate = issue(1, "a").certificate;
    assert_eq!(verify_error(&trust, &certificate, NOW), None);
    for (given, now, expected) in [
        (&certificate, NOW + 3_601, "Expired"),
        (&certificate, NOW - 301, "NotValidYet"),
        (&issue(2, "a").certificate, NOW, "BadSignature"),
    ] {
        let error = verify_error(&trust, given, now).unwrap();
        assert!(error.contains(expected), "{error}");
    }
    let server_only =
        authority(1).issue(&CertificateSpec { client_auth: false, ..leaf("a") }, &clock().1).unwrap();
    assert!(verify_error(&trust, &server_only.certificate, NOW).unwrap().contains("InvalidPurpose"));
    let other_port =
        Authority::derive(&[1; 32], AuthorityKind::Client).unwrap().issue(&leaf("a"), &clock().1).unwrap();
    assert!(verify_error(&trust, &other_port.certificate, NOW).unwrap().contains("UnknownIssuer"));
}

#[test]
fn certificates_revoked_by_serial_or_by_name_are_refused() {
    let connections = ConnectionTracker::default();
    let trust = TrustStore::new(&[authority(1)], connections.revocation_list().clone()).unwrap();
    let (one, other) = (issue(1, "a").certificate, issue(1, "a").certificate);
    connections.revoke([parse_certificate(&one).unwrap().serial].into(), BTreeSet::new());
    assert!(verify_error(&trust, &one, NOW).unwrap().contains("Revoked"));
    assert_eq!(verify_error(&trust, &other, NOW), None);
    connections.revoke(BTreeSet::new(), ["a".to_owned()].into());
    assert!(verify_error(&trust, &other, NOW).unwrap().contains("Revoked"));
    assert_eq!(verify_error(&trust, &issue(1, "b").certificate, NOW), None);
    assert!(
        connections.revocation_list().is_revoked(&CertificateDer::from(b"no certificate".to_vec())),
        "an invalid certificate counts as revoked"
    );
}

#[test]
fn both_authorities_are_trusted_during_a_root_key_change() {
    let trust = TrustStore::new(&[authority(1)], RevocationList::default()).unwrap();
    let (old, new) = (issue(1, "a").certificate, issue(2, "a").certificate);
    trust.replace(&[authority(2), authority(1)]).unwrap();
    assert_eq!((verify_error(&trust, &old, NOW), verify_error(&trust, &new, NOW)), (None, None));
    trust.replace(&[authority(2)]).unwrap();
    assert!(verify_error(&trust, &old, NOW).is_some() && verify_error(&trust, &new, NOW).is_none());
    assert!(trust.replace(&[]).is_err());
    assert_eq!(verify_error(&trust, &new, NOW), None, "nothing was changed");
}

#[test]
fn a_certificate_is_renewed_when_a_third_is_left_or_it_is_not_yet_valid() {
    let resolver = CertificateResolver::new(issue(1, "a").to_certified_key().unwrap()).unwrap();
    let seconds = Duration::from_secs;
    assert_eq!(resolver.renew_in(seconds(NOW)), seconds(2_300), "valid for 3,900 s, backdated by 300 s");
    assert_eq!(resolver.renew_in(seconds(NOW + 2_300)), Duration::ZERO);
    assert_eq!(resolver.renew_in(seconds(NOW - 301)), Duration::ZERO);
    let before = resolver.certificate_info().serial;
    resolver.replace(issue(1, "a").to_certified_key().unwrap()).unwrap();
    assert_ne!(resolver.certificate_info().serial, before);
}

#[test]
fn files_are_used_when_certificate_and_key_belong_together() {
    let directory = tempfile::tempdir().unwrap();
    let files =
        CertificateFiles { certificate: directory.path().join("c.pem"), key: directory.path().join("k.pem") };
    assert!(files.load().is_err() && files.change_stamps().is_err());
    let (one, other) = (issue(1, "a"), issue(1, "a"));
    std::fs::write(&files.certificate, &one.pem).unwrap();
    std::fs::write(&files.key, other.key_pem.as_bytes()).unwrap();
    assert!(files.load().is_err());
    let before = files.change_stamps().unwrap();
    std::fs::write(&files.key, one.key_pem.as_bytes()).unwrap();
    files.load().unwrap();
    assert_ne!(files.change_stamps().unwrap(), before);
    std::fs::write(&files.key, "no key").unwrap();
    let problem = files.load().unwrap_err().to_string();
    assert!(problem.contains("no private key"), "{problem}");
}

/// A TLS server that echoes every byte.
struct EchoServer {
    address: SocketAddr,
    connections: ConnectionTracker,
    refusals: Arc<Mutex<Vec<HandshakeFailure>>>,
    clock: Arc<AtomicU64>,
    _shutdown_guard: tokio_util::sync::DropGuard,
}

impl EchoServer {
    async fn open() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connections = ConnectionTracker::default();
        let (clock, time) = clock();
        let resolver = CertificateResolver::new(issue(1, "server").to_certified_key().unwrap()).unwrap();
        let trust = TrustStore::new(&[authority(1)], connections.revocation_list().clone()).unwrap();
        let config = Arc::new(server_config(resolver, Some(trust), &time, &[&TLS13], &["h2"]).unwrap());
        let refusals = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&refusals);
        let shutdown = CancellationToken::new();
        let options = AcceptOptions {
            config,
            connections: connections.clone(),
            on_refused: Arc::new(move |_, refusal| recorded.lock().unwrap().push(refusal.clone())),
            shutdown: shutdown.clone(),
        };
        let mut incoming = accept(listener, options);
        tokio::spawn(async move {
            while let Some(Ok(mut connection)) = incoming.next().await {
                tokio::spawn(async move {
                    while let Ok(byte) = connection.read_u8().await {
                        if connection.write_u8(byte).await.is_err() || connection.flush().await.is_err() {
                            return;
                        }
                    }
                });
            }
        });
        Self { address, connections, refusals, clock, _shutdown_guard: shutdown.drop_guard() }
    }

    /// Connects with a certificate, or without one.
    async fn connect_with(&self, own: Option<CertificateWithKey>) -> Option<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(authority(1).certificate().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_details(provider, Arc::new(clock().1));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = match own {
            Some(issued) => {
                let own = CertificateResolver::new(issued.to_certified_key().unwrap()).unwrap();
                builder.with_client_cert_resolver(Arc::new(own))
            }
            None => builder.with_no_client_auth(),
        };
        let mut config = config;
        config.alpn_protocols = vec![b"h2".to_vec()];
        let stream = TcpStream::connect(self.address).await.unwrap();
        let name = ServerName::try_from("server").unwrap();
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.ok()?;
        echoes(&mut stream).await.then_some(stream)
    }

    /// Waits until a connection has been refused with this code.
    async fn wait_for_refusal(&self, code: &str) {
        let wait = async {
            while !self.refusals.lock().unwrap().iter().any(|refusal| refusal.code == code) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, wait)
            .await
            .unwrap_or_else(|_| panic!("{code}: {:?}", self.refusals.lock().unwrap()));
    }
}

async fn echoes(stream: &mut TlsStream<TcpStream>) -> bool {
    let exchange = async {
        stream.write_u8(7).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    tokio::time::timeout(TIMEOUT, exchange).await.is_ok_and(|byte| byte.is_ok())
}

#[tokio::test]
async fn a_port_accepts_trusted_clients_and_reports_why_it_refuses_others() {
    let server = EchoServer::open().await;
    assert!(server.connect_with(Some(issue(1, "a"))).await.is_some());
    assert!(server.connect_with(None).await.is_none());
    server.wait_for_refusal("tls_no_certificate").await;
    assert!(server.connect_with(Some(issue(2, "a"))).await.is_none());
    server.wait_for_refusal("tls_unknown_authority").await;
    let mut plain = TcpStream::connect(server.address).await.unwrap();
    plain.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    // The connection may also end with an error.
    drop(plain.read_to_end(&mut response).await);
    assert!(response.is_empty() || response[0] == 21, "at most an alert: {response:?}");
    server.wait_for_refusal("tls_plaintext").await;
    server.clock.store(NOW + 3_601, Ordering::SeqCst);
    assert!(server.connect_with(Some(issue(1, "a"))).await.is_none());
    server.wait_for_refusal("tls_expired").await;
}

#[tokio::test]
async fn only_connections_with_revoked_certificates_are_closed() {
    let server = EchoServer::open().await;
    let (mut good, mut bad) = (
        server.connect_with(Some(issue(1, "a"))).await.unwrap(),
        server.connect_with(Some(issue(1, "b"))).await.unwrap(),
    );
    assert_eq!(server.connections.count(), 2);
    assert_eq!(server.connections.revoke(BTreeSet::new(), ["b".to_owned()].into()), 1);
    let read_result = tokio::time::timeout(TIMEOUT, bad.read_u8()).await.expect("the connection is closed");
    assert!(read_result.is_err());
    assert!(echoes(&mut good).await);
    assert!(server.connect_with(Some(issue(1, "b"))).await.is_none());
    server.wait_for_refusal("tls_revoked").await;
}

#[tokio::test]
async fn only_connections_with_expired_certificates_are_closed() {
    let server = EchoServer::open().await;
    let short_lived = |host| {
        let leaf = CertificateSpec { lifetime: Duration::from_secs(1), ..leaf(host) };
        authority(1).issue(&leaf, &clock().1).unwrap()
    };
    let seconds = Arc::clone(&server.clock);
    let time = CertificateClock::new(move || Duration::from_secs(seconds.load(Ordering::SeqCst)));
    let (reload_count, shutdown) = (Arc::new(AtomicU64::new(0)), CancellationToken::new());
    let (changes, connections) = (watch::Sender::new(0), server.connections.clone());
    let (receiver, end, reloads, source) =
        (changes.subscribe(), shutdown.clone(), Arc::clone(&reload_count), changes.clone());
    let enforcing = tokio::spawn(async move {
        let reload = || {
            reloads.fetch_add(1, Ordering::SeqCst);
        };
        connections.enforce_validity(&time, receiver, || *source.borrow() / 10, reload, end).await;
    });

    let mut good = server.connect_with(Some(issue(1, "a"))).await.unwrap();
    let mut expiring = server.connect_with(Some(short_lived("b"))).await.unwrap();
    server.clock.store(NOW + 1, Ordering::SeqCst);
    assert!(echoes(&mut expiring).await, "a certificate is valid in its last second");
    server.clock.store(NOW + 2, Ordering::SeqCst);
    let read_result =
        tokio::time::timeout(TIMEOUT, expiring.read_u8()).await.expect("the connection is closed");
    assert!(read_result.is_err());
    assert!(echoes(&mut good).await);
    assert!(server.connect_with(Some(short_lived("b"))).await.is_none());
    server.wait_for_refusal("tls_expired").await;

    // Revocations are reloaded only when they change, not on every wake-up.
    for (change, loaded) in [(1, 1), (10, 2), (11, 2), (20, 3)] {
        changes.send_replace(change);
        let wait = async {
            while reload_count.load(Ordering::SeqCst) < loaded {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, wait).await.unwrap();
        assert_eq!(reload_count.load(Ordering::SeqCst), loaded);
    }
    shutdown.cancel();
    tokio::time::timeout(TIMEOUT, enforcing).await.expect("the task ends at shutdown").unwrap();
}
