//! The trusted authorities, which can be replaced while the port is open. Revoked certificates are refused.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{Authority, RevocationList, TlsError, chain::verifier_of};

/// Verifies the certificates of clients and servers. Clones share the authorities.
#[derive(Clone, Debug)]
pub struct Trust(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    revoked: RevocationList,
    checks: ArcSwap<Checks>,
    /// External authorities, whose clients may connect to authenticate.
    guests: ArcSwap<Option<Arc<dyn ClientCertVerifier>>>,
}

#[derive(Debug)]
struct Checks {
    of_servers: Arc<WebPkiServerVerifier>,
    of_clients: Arc<dyn ClientCertVerifier>,
}

impl Checks {
    fn new(roots: &RootCertStore) -> Result<Self, TlsError> {
        let (roots, provider) = (Arc::new(roots.clone()), Arc::new(default_provider()));
        Ok(Self {
            of_servers: WebPkiServerVerifier::builder_with_provider(
                Arc::clone(&roots),
                Arc::clone(&provider),
            )
            .build()?,
            of_clients: WebPkiClientVerifier::builder_with_provider(roots, provider).build()?,
        })
    }
}

impl Trust {
    /// Trusts the certificates that these authorities issued, unless revoked. Fails if there is no authority.
    pub fn new(authorities: &[Authority], revoked: RevocationList) -> Result<Self, TlsError> {
        let roots = roots(authorities)?;
        let checks = ArcSwap::from_pointee(Checks::new(&roots)?);
        Ok(Self(Arc::new(Inner { revoked, checks, guests: ArcSwap::default() })))
    }

    /// On an error the previous authorities stay.
    pub fn replace(&self, authorities: &[Authority]) -> Result<(), TlsError> {
        self.0.checks.store(Arc::new(Checks::new(&roots(authorities)?)?));
        Ok(())
    }

    /// Replaces the external authorities (PEM); on an error the previous ones stay. The caller must check which
    /// authority issued a client's certificate.
    pub fn invite(&self, authorities: &[&str]) -> Result<(), TlsError> {
        let external = match authorities {
            [] => None,
            some => Some(verifier_of(some.iter().copied())?),
        };
        self.0.guests.store(Arc::new(external));
        Ok(())
    }

    fn refuse_revoked(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        if self.0.revoked.covers(certificate) {
            return Err(Error::InvalidCertificate(CertificateError::Revoked));
        }
        Ok(())
    }
}

fn roots(authorities: &[Authority]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.certificate().clone())?;
    }
    Ok(roots)
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let checks = self.0.checks.load();
        let verified = checks.of_servers.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        )?;
        self.refuse_revoked(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.checks.load().of_servers.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.checks.load().of_servers.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.checks.load().of_servers.supported_verify_schemes()
    }
}

impl ClientCertVerifier for Trust {
    /// Sends no hints, because some clients would then withhold a certificate from another authority.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let own = self.0.checks.load().of_clients.verify_client_cert(end_entity, intermediates, now);
        let verified = own.or_else(|error| match self.0.guests.load().as_ref() {
            Some(external) => external.verify_client_cert(end_entity, intermediates, now).map_err(|_| error),
            None => Err(error),
        })?;
        self.refuse_revoked(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.checks.load().of_clients.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.checks.load().of_clients.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.checks.load().of_clients.supported_verify_schemes()
    }
}
