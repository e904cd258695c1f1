//! Renews the client certificate, and updates the trusted CAs when the cluster replaces its own.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    ClientCertificate,
    v1::{GetAuthoritiesRequest, RenewCertificateRequest},
};
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use secrecy::ExposeSecret as _;
use sha2::{Digest as _, Sha256};

use crate::AgentError;
use crate::Connector;
use crate::clock;
use crate::secret_file;
use crate::secret_file::FileAccess;

/// Operators wait twice this long between distributing a new root key and activating it.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum time between renewals, in case the local clock is wrong.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(3_600);
const PEM_END: &str = "-----END CERTIFICATE-----";

/// Periodically updates the trusted CAs and renews the certificate. Never returns.
pub async fn run_renewal_loop(connector: &impl Connector, state_dir: &Path) {
    if connector.client_certificate_file().is_some_and(|path| secret_file::check_writable(path).is_err()) {
        tracing::warn!(
            "the certificate file is read-only: renewals go to `{}`, which must outlive restarts",
            state_dir.display()
        );
    }
    let mut last_renewal: Option<tokio::time::Instant> = None;
    loop {
        // The follower already logs an unreachable cluster, and older nodes do not support this call.
        let is_ca_replaced = update_trusted_cas(connector, state_dir).await.unwrap_or_else(|error| {
            if matches!(error, AgentError::Client(_)) {
                tracing::debug!("failed to fetch the certificate authorities: {error}");
            } else {
                tracing::warn!("failed to update the certificate authorities: {error}");
            }
            false
        });
        if is_ca_replaced || last_renewal.is_none_or(|at| at.elapsed() >= MIN_RENEWAL_INTERVAL) {
            last_renewal = Some(tokio::time::Instant::now());
            if let Err(error) = renew_if_due(connector, state_dir, is_ca_replaced).await {
                tracing::warn!("failed to renew the client certificate: {error}");
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Updates the trusted CAs. Returns whether the CA that issued the agent's certificate is being replaced.
async fn update_trusted_cas(connector: &impl Connector, state_dir: &Path) -> Result<bool, AgentError> {
    let (Some(trusted), Some(path)) = (connector.ca()?, connector.ca_file()) else { return Ok(false) };
    let response = connector.connect()?.get_authorities(GetAuthoritiesRequest {}).await?;
    let listed_path = state_dir.join("authorities.pem");
    let previous = match fs::read_to_string(&listed_path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.map_err(read_error(&listed_path))?,
    };
    let (trusted, previous) = (split_pem_blocks(&trusted), split_pem_blocks(&previous));
    // Keep CAs that the cluster never listed, because the operator added them.
    let desired = &(&trusted - &previous) | &split_pem_blocks(&response.ca_pem);
    if desired != trusted {
        let text: String = desired.into_iter().flat_map(|block| [block, "\n"]).collect();
        secret_file::write_if_changed(
            &replacement_of(path, state_dir).map_err(read_error(path))?,
            &text,
            FileAccess::default(),
        )?;
        tracing::info!("the certificate authorities of the cluster have changed");
    }
    secret_file::write_if_changed(&listed_path, &response.ca_pem, FileAccess::default())?;
    Ok(response.must_renew)
}

fn split_pem_blocks(text: &str) -> BTreeSet<&str> {
    text.split_inclusive(PEM_END).filter_map(|part| part.get(part.find("-----BEGIN")?..)).collect()
}

async fn renew_if_due(
    connector: &impl Connector,
    state_dir: &Path,
    is_ca_replaced: bool,
) -> Result<(), AgentError> {
    let (Some(certificate_and_key), Some(path)) =
        (connector.client_certificate()?, connector.client_certificate_file())
    else {
        return Ok(());
    };
    let info = parse_certificate_info(&certificate_and_key.certificate)?;
    let remaining = info.not_after.saturating_sub(Duration::from_millis(clock::now_ms()));
    if is_ca_replaced || remaining <= info.not_after.saturating_sub(info.not_before) / 3 {
        let path = if secret_file::check_writable(path).is_ok() {
            path.to_owned()
        } else {
            replacement_of(path, state_dir).map_err(read_error(path))?
        };
        let expiry = clock::format_time(renew_into(connector, &certificate_and_key, &path).await?);
        tracing::info!("the client certificate was renewed and is valid until {expiry}");
    }
    Ok(())
}

/// Writes a new certificate for the same key to `path`, and returns its expiry in milliseconds since the Unix epoch.
pub async fn renew_into(
    connector: &impl Connector,
    certificate_and_key: &ClientCertificate,
    path: &Path,
) -> Result<u64, AgentError> {
    let build_csr = || {
        let key = KeyPair::from_pem(certificate_and_key.key.expose_secret())?;
        CertificateParams::default().serialize_request(&key)?.pem()
    };
    let request_pem = build_csr().map_err(|error| AgentError::SigningRequest { error })?;
    let request = RenewCertificateRequest { request_pem };
    // Check that the certificate can be saved before requesting it.
    secret_file::check_writable(path)?;
    let response = connector.connect()?.renew_certificate(request).await?;
    let mode = fs::metadata(path).map_or(0o600, |metadata| metadata.permissions().mode() & 0o777);
    secret_file::write_if_changed(
        path,
        &response.certificate_pem,
        FileAccess { mode, ..FileAccess::default() },
    )?;
    Ok(response.expires_ms)
}

/// Reads the first certificate of a PEM text.
pub fn parse_certificate_info(text: &str) -> Result<tls::CertificateInfo, AgentError> {
    let read = || tls::parse_certificate(&CertificateDer::from_pem_slice(text.as_bytes()).ok()?).ok();
    read().ok_or(AgentError::InvalidCertificate)
}

/// Returns the path for a renewed version of a certificate file. The name is a hash of the original's contents, so
/// a file that an operator replaces takes precedence again.
pub fn replacement_of(path: &Path, dir: &Path) -> io::Result<PathBuf> {
    Ok(dir.join(format!("{}.pem", hex::encode(&Sha256::digest(fs::read(path)?)[..8]))))
}

fn read_error(path: &Path) -> impl FnOnce(io::Error) -> AgentError {
    move |error| AgentError::Read { path: path.to_owned(), error }
}
