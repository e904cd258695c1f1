//! Client certificates that the holder of the root key issues without contacting the cluster: certificate files for the
//! first operator, and ten-minute certificates for a few calls.

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use secrecy::SecretString;
use tls::{Authority, CertificateClock, CertificateSpec, CertificateWithKey, TlsError, parse_certificate};
use workers::RootKey;

use super::authority;
use crate::files::create_new;

/// The CA certificate that clients check servers against.
const CA_FILE: &str = "ca.pem";
const TEMPORARY_LIFETIME: Duration = Duration::from_secs(600);

/// A client certificate for a few calls.
#[derive(Clone, Debug)]
pub struct TemporaryCertificate {
    /// The CA certificates that servers are checked against, PEM.
    pub ca: String,
    pub certificate: String,
    pub key: SecretString,
}

pub fn temporary_certificate(root: &RootKey, name: &str) -> Result<TemporaryCertificate, PkiError> {
    issue_temporary(root, name, TEMPORARY_LIFETIME)
}

fn issue_temporary(root: &RootKey, name: &str, lifetime: Duration) -> Result<TemporaryCertificate, PkiError> {
    let authority = authority(root)?;
    let issued = issue_client_certificate(&authority, name, lifetime)?;
    let (certificate, key) = (issued.pem.clone(), issued.key_pem.as_str().into());
    Ok(TemporaryCertificate { ca: authority.pem().to_owned(), certificate, key })
}

/// Issues one certificate for each root key. Try them in turn: while a root key is being replaced, the
/// cluster may accept either.
pub fn temporary_certificates(
    roots: &[RootKey],
    name: &str,
    lifetime: Duration,
) -> Result<Vec<TemporaryCertificate>, PkiError> {
    let mut certificates =
        roots.iter().map(|root| issue_temporary(root, name, lifetime)).collect::<Result<Vec<_>, _>>()?;
    let all_authorities: String = certificates.iter().map(|certificate| certificate.ca.as_str()).collect();
    for certificate in &mut certificates {
        certificate.ca.clone_from(&all_authorities);
    }
    Ok(certificates)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedFiles {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The serial by which the certificate can be revoked.
    pub serial: String,
}

#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot create `{path}`")]
    File { path: PathBuf, source: io::Error },
}

/// Writes `ca.pem`, `NAME.pem` and `NAME.key` into `dir`. An existing `ca.pem` is kept; the others must not exist.
pub fn issue_files(
    root: &RootKey,
    dir: &Path,
    name: &str,
    lifetime: Duration,
) -> Result<IssuedFiles, PkiError> {
    let authority = authority(root)?;
    let issued = issue_client_certificate(&authority, name, lifetime)?;
    let files = IssuedFiles {
        ca: write_ca(&authority, dir)?,
        certificate: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}.key")),
        serial: parse_certificate(&issued.certificate)?.serial,
    };
    write_new_file(&files.key, 0o600, &issued.key_pem)?;
    write_new_file(&files.certificate, 0o644, &issued.pem)?;
    Ok(files)
}

fn issue_client_certificate(
    authority: &Authority,
    name: &str,
    lifetime: Duration,
) -> Result<CertificateWithKey, TlsError> {
    let leaf = CertificateSpec::for_client(name, lifetime);
    let clock = CertificateClock::new(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    authority.issue(&leaf, &clock)
}

fn write_ca(authority: &Authority, dir: &Path) -> Result<PathBuf, PkiError> {
    let path = dir.join(CA_FILE);
    if !path.exists() {
        write_new_file(&path, 0o644, authority.pem())?;
    }
    Ok(path)
}

fn write_new_file(path: &Path, mode: u32, text: &str) -> Result<(), PkiError> {
    create_new(path, mode, text).map_err(|source| PkiError::File { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn issued_files_match_are_private_and_are_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let root = RootKey::generate();
        let hour = Duration::from_secs(3_600);
        let first = issue_files(&root, dir.path(), "admin", hour).unwrap();
        let mode = std::fs::metadata(&first.key).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        tls::CertificateFiles { certificate: first.certificate.clone(), key: first.key.clone() }
            .load()
            .unwrap();
        assert!(matches!(issue_files(&root, dir.path(), "admin", hour), Err(PkiError::File { .. })));
        let second = issue_files(&root, dir.path(), "ops", hour).unwrap();
        assert!(second.ca == first.ca && second.serial != first.serial);
    }

    #[test]
    fn a_temporary_certificate_has_the_cluster_ca_and_hides_its_key_in_debug() {
        let root = RootKey::generate();
        let temporary_certificate = temporary_certificate(&root, "joiner").unwrap();
        // The signature differs each time, but the certified key stays the same.
        let key_of = |pem: &str| pem.lines().skip(3).take(3).map(ToOwned::to_owned).collect::<Vec<_>>();
        assert_eq!(key_of(&temporary_certificate.ca), key_of(authority(&root).unwrap().pem()));
        assert_ne!(key_of(&temporary_certificate.ca), key_of(authority(&RootKey::generate()).unwrap().pem()));
        let key = secrecy::ExposeSecret::expose_secret(&temporary_certificate.key).to_owned();
        assert!(key.contains("PRIVATE KEY"));
        assert!(!format!("{temporary_certificate:?}").contains(key.lines().nth(1).unwrap()));
    }
}
