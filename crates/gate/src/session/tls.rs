//! TLS towards callers and towards upstreams.

use std::{fs, path::Path, sync::Arc};

use arc_swap::ArcSwapOption;
use aws_lc_rs::digest;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{
        WebPkiSupportedAlgorithms, aws_lc_rs::default_provider, verify_tls12_signature,
        verify_tls13_signature,
    },
    server::{
        NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use rustls_pki_types::{CertificateDer, UnixTime, pem::PemObject as _};
use tls::{Files, Own, TlsError};
use tokio_rustls::TlsAcceptor;
use x509_parser::{parse_x509_certificate, signature_algorithm::SignatureAlgorithm};

use crate::config::Tls;

/// Trusts the authorities in `cacert`, or else those of the system.
pub fn upstream_tls(cacert: Option<&Path>) -> Result<ClientConfig, String> {
    let mut roots = RootCertStore::empty();
    if let Some(path) = cacert {
        let pem = fs::read(path).map_err(|error| format!("`{}` cannot be read: {error}", path.display()))?;
        let wrong = || format!("`{}` holds no certificate of an authority, as PEM", path.display());
        for certificate in CertificateDer::pem_slice_iter(&tls::tidy_pem(&pem)) {
            roots.add(certificate.map_err(|_| wrong())?).map_err(|_| wrong())?;
        }
        if roots.is_empty() {
            return Err(wrong());
        }
    } else {
        // Without any, each handshake says that the issuer is unknown; a plain upstream needs none.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// The `tls-server-end-point` data of RFC 5929: the certificate's hash, by the function of its signature and at least SHA-256.
/// None for signatures without such a function, such as Ed25519.
pub(crate) fn channel_binding(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let signature = &parsed.signature_algorithm;
    let oid = match SignatureAlgorithm::try_from(signature) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_id_string(),
        Ok(_) | Err(_) => signature.algorithm.to_id_string(),
    };
    // In each arm: with RSA, with ECDSA, and as the parameter of RSA-PSS. The first also has MD5 and SHA-1.
    let algorithm = match oid.as_str() {
        "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.3.2"
        | "2.16.840.1.101.3.4.2.1"
        | "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.10045.4.1" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" | "2.16.840.1.101.3.4.2.2" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" | "2.16.840.1.101.3.4.2.3" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(algorithm, certificate).as_ref().to_vec())
}

/// That of a listener, which can be replaced while it listens.
pub(crate) struct Certificate {
    files: Files,
    own: Own,
    acceptor: TlsAcceptor,
    binding: ArcSwapOption<Vec<u8>>,
}

impl Certificate {
    pub fn load(tls: &Tls, alpn: &str) -> Result<Self, String> {
        let certified = tls.files.load().map_err(explain)?;
        let binding = ArcSwapOption::from_pointee(certified.cert.first().and_then(channel_binding));
        let own = Own::new(certified).map_err(explain)?;
        let provider = default_provider();
        let verifier = AnyKeyHolder(provider.signature_verification_algorithms);
        let builder = ServerConfig::builder_with_provider(Arc::new(provider));
        let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
        let builder = if tls.client_certificates {
            builder.with_client_cert_verifier(Arc::new(verifier))
        } else {
            builder.with_no_client_auth()
        };
        let mut config = builder.with_cert_resolver(Arc::new(own.clone()));
        config.alpn_protocols = vec![alpn.into()];
        // Each connection proves its key anew.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self { files: tls.files.clone(), own, acceptor: Arc::new(config).into(), binding })
    }

    pub fn acceptor(&self) -> TlsAcceptor {
        self.acceptor.clone()
    }

    pub fn channel_binding(&self) -> Option<Arc<Vec<u8>>> {
        self.binding.load_full()
    }

    pub fn reload(&self) -> Result<(), String> {
        let certified = self.files.load().map_err(explain)?;
        let binding = certified.cert.first().and_then(channel_binding);
        self.own.replace(certified).map_err(explain)?;
        self.binding.store(binding.map(Arc::new));
        Ok(())
    }
}

fn explain(error: TlsError) -> String {
    if let TlsError::Use(rustls::Error::InconsistentKeys(_)) = error {
        return "`key` does not belong to the first certificate in `cert`".to_owned();
    }
    error.to_string()
}

/// Takes any certificate whose key signs the handshake. Only the cluster knows the authorities of identities.
#[derive(Debug)]
struct AnyKeyHolder(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for AnyKeyHolder {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
