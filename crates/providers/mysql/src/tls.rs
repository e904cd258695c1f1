//! Translates the TLS modes for `mysql_async`, which builds its own rustls configuration.

use mysql_async::{ClientIdentity, SslOpts};
use provider_sdk::{
    Fault,
    certificate::ClientCertificate,
    tls::{TargetTls, TlsMode, certificate_needs_tls},
};
use rustls::{RootCertStore, crypto::aws_lc_rs};

/// `mysql_async` 0.37 skips the host name check only if the text of the error contains `NotValidForName`, which it no
/// longer does with current rustls. The error does quote the expected name, so `verify-ca` expects this one. rustls
/// checks the name last, after the chain.
const ANY_HOST: &str = "NotValidForName.invalid";

/// The client's options, or `None` if TLS is disabled.
pub(super) fn ssl_options(
    tls: &TargetTls,
    client: Option<&ClientCertificate<'_>>,
) -> Result<Option<SslOpts>, Fault> {
    let bytes = |pem: &str| pem.as_bytes().to_vec().into();
    let identity = client.map(|client| ClientIdentity::new(bytes(client.certificate), bytes(client.key)));
    let options = SslOpts::default().with_client_identity(identity);
    let options = match tls.mode {
        TlsMode::Disable if client.is_some() => return Err(certificate_needs_tls()),
        TlsMode::Disable => return Ok(None),
        TlsMode::Require => options.with_danger_accept_invalid_certs(true),
        TlsMode::VerifyCa => with_trusted_cas(options, tls)?
            .with_danger_skip_domain_validation(true)
            .with_danger_tls_hostname_override(Some(ANY_HOST)),
        TlsMode::VerifyFull => with_trusted_cas(options, tls)?,
    };
    // The client uses the default provider of the process. This fails only if one is installed already.
    drop(aws_lc_rs::default_provider().install_default());
    Ok(Some(options))
}

fn with_trusted_cas(options: SslOpts, tls: &TargetTls) -> Result<SslOpts, Fault> {
    let mut certificates = tls.ca.certificates()?;
    // The client would reject all of them because of one that it cannot parse.
    certificates.retain(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
    if certificates.is_empty() {
        return Err(Fault::permanent("none of the CA certificates can be used"));
    }
    let roots = certificates.iter().map(|der| der.to_vec().into()).collect();
    Ok(options.with_disable_built_in_roots(true).with_root_certs(roots))
}
