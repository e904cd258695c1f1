//! The parts of a mock platform on loopback: a CA, a token signing key, and an HTTPS server that publishes documents.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, get_current_timestamp};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256,
    PKCS_RSA_SHA256, SanType, SigningKey as _,
};
use rustls::{ServerConfig, crypto::aws_lc_rs::default_provider, pki_types::PrivateKeyDer};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::{AbortHandle, JoinSet},
};
use tokio_rustls::TlsAcceptor;

pub struct Authority {
    pub root: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub fn new(name: &str) -> Self {
        let (key, mut params) = (p256_key(), CertificateParams::default());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        Self { root: params.self_signed(&key).unwrap(), issuer: Issuer::new(params, key) }
    }

    /// Issues a certificate for an IP address or a SPIFFE ID.
    pub fn issue(&self, name: &str) -> (Certificate, KeyPair) {
        let (key, mut params) = (p256_key(), CertificateParams::default());
        let uri = |_| SanType::URI(name.try_into().unwrap());
        params.subject_alt_names = vec![name.parse().map_or_else(uri, SanType::IpAddress)];
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    /// Returns this CA's entry for a SPIFFE bundle.
    pub fn jwk(&self) -> Value {
        let mut jwk = ec_jwk(self.issuer.key());
        jwk["use"] = "x509-svid".into();
        jwk["x5c"] = json!([BASE64_STANDARD.encode(self.root.der())]);
        jwk
    }
}

pub struct Signer {
    name: &'static str,
    key: KeyPair,
}

impl Signer {
    /// Creates an RS256 signer, the algorithm that all CI platforms and Kubernetes use.
    pub fn rsa(name: &'static str) -> Self {
        Self { name, key: KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap() }
    }

    /// Creates an ES256 signer, the algorithm that SPIRE uses.
    pub fn ec(name: &'static str) -> Self {
        Self { name, key: p256_key() }
    }

    pub fn jwk(&self, usage: &str) -> Value {
        let mut jwk = if self.is_rsa() {
            // These bytes of a 2048-bit key's DER encoding are its modulus.
            json!({ "kty": "RSA", "alg": "RS256", "e": "AQAB", "n": url_safe(&self.key.public_key_raw()[9..265]) })
        } else {
            ec_jwk(&self.key)
        };
        (jwk["kid"], jwk["use"]) = (self.name.into(), usage.into());
        jwk
    }

    /// Signs a JWT. Adds `iat`, `nbf` and `exp` unless `claims` has them.
    pub fn sign(&self, claims: &Value) -> String {
        let now = get_current_timestamp();
        let claims = merge_claims(&json!({ "iat": now, "nbf": now - 5, "exp": now + 600 }), claims);
        if !self.is_rsa() {
            let header = Header { kid: Some(self.name.into()), ..Header::new(Algorithm::ES256) };
            return encode(&header, &claims, &EncodingKey::from_ec_der(&self.key.serialize_der())).unwrap();
        }
        let header = json!({ "typ": "JWT", "alg": "RS256", "kid": self.name });
        let signed = [header, claims].map(|part| url_safe(part.to_string().as_bytes())).join(".");
        format!("{signed}.{}", url_safe(&self.key.sign(signed.as_bytes()).unwrap()))
    }

    fn is_rsa(&self) -> bool {
        self.key.is_compatible(&PKCS_RSA_SHA256)
    }
}

/// Returns `claims` with the members of `changes` added or replaced.
pub fn merge_claims(claims: &Value, changes: &Value) -> Value {
    let mut all = claims.as_object().unwrap().clone();
    all.extend(changes.as_object().unwrap().clone());
    all.into()
}

fn ec_jwk(key: &KeyPair) -> Value {
    let (x, y) = key.public_key_raw()[1..].split_at(32);
    json!({ "kty": "EC", "crv": "P-256", "x": url_safe(x), "y": url_safe(y) })
}

fn url_safe(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

pub struct Publisher {
    pub url: String,
    site: Arc<Mutex<Site>>,
    acceptor: AbortHandle,
}

pub struct Site {
    tls: TlsAcceptor,
    documents: BTreeMap<String, Value>,
    /// The redirect target for each path.
    pub redirects: BTreeMap<&'static str, String>,
    /// The bearer token that requests must carry.
    pub token: Option<String>,
    pub is_down: bool,
    pub delay: Duration,
    /// The paths that were requested.
    pub requested_paths: Vec<String>,
}

impl Publisher {
    pub async fn start(certified_key: (Certificate, KeyPair)) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let site = Arc::new(Mutex::new(Site {
            tls: acceptor(certified_key),
            documents: BTreeMap::new(),
            redirects: BTreeMap::new(),
            token: None,
            is_down: false,
            delay: Duration::ZERO,
            requested_paths: Vec::new(),
        }));
        let served = Arc::clone(&site);
        let accepting = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(stream, Arc::clone(&served)));
            }
        });
        Self { url, site, acceptor: accepting.abort_handle() }
    }

    pub fn site(&self) -> MutexGuard<'_, Site> {
        self.site.lock().unwrap()
    }

    pub fn set_certificate(&self, certified_key: (Certificate, KeyPair)) {
        self.site().tls = acceptor(certified_key);
    }

    pub fn publish(&self, path: &str, document: Value) {
        self.site().documents.insert(path.to_owned(), document);
    }

    /// Mocks a public issuer with OpenID discovery, and returns its local `iss`.
    pub fn mock_issuer(&self, issuer: &str, signer: &Signer) -> String {
        let path = issuer.strip_prefix("https:/").unwrap();
        let local_issuer = format!("{}{path}", self.url);
        let metadata = json!({ "issuer": local_issuer, "jwks_uri": format!("{local_issuer}/keys") });
        self.publish(&format!("{path}/.well-known/openid-configuration"), metadata);
        self.publish(&format!("{path}/keys"), json!({ "keys": [signer.jwk("sig")] }));
        local_issuer
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

fn acceptor((certificate, key): (Certificate, KeyPair)) -> TlsAcceptor {
    let builder = ServerConfig::builder_with_provider(default_provider().into());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    Arc::new(builder.with_single_cert(vec![certificate.der().clone()], key).unwrap()).into()
}

async fn serve(stream: TcpStream, site: Arc<Mutex<Site>>) -> Option<()> {
    let tls = site.lock().unwrap().tls.clone();
    let (mut stream, mut head) = (tls.accept(stream).await.ok()?, Vec::new());
    while !head.ends_with(b"\r\n\r\n") {
        stream.read_buf(&mut head).await.ok().filter(|read| *read > 0)?;
    }
    let head = String::from_utf8(head).ok()?;
    let path = head.split(' ').nth(1)?;
    let location = site.lock().unwrap().redirects.get(path).map(|to| format!("Location: {to}\r\n"));
    let (status, body, delay) = {
        let mut site = site.lock().unwrap();
        site.requested_paths.push(path.to_owned());
        let token = head.lines().find_map(|line| line.strip_prefix("authorization: Bearer "));
        match site.documents.get(path) {
            _ if site.is_down => (503, String::new(), Duration::ZERO),
            _ if token != site.token.as_deref() => (401, String::new(), Duration::ZERO),
            _ if location.is_some() => (307, String::new(), Duration::ZERO),
            Some(document) => (200, document.to_string(), site.delay),
            None => (404, String::new(), Duration::ZERO),
        }
    };
    tokio::time::sleep(delay).await;
    let (location, length) = (location.unwrap_or_default(), body.len());
    let response = format!(
        "HTTP/1.1 {status} X\r\n{location}Connection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(response.as_bytes()).await.ok()?;
    stream.shutdown().await.ok()
}

fn p256_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()
}
