//! `revolve certificate`: issues, renews and revokes client certificates.

use std::{
    fs::{self, File},
    io::Write as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use agent::certificates::{parse_certificate_info, renew_into};
use anyhow::Context as _;
use clap::{Subcommand, builder::PossibleValuesParser};
use document::{Certificate, IssuedCertificate, Timestamp};
use model::{
    access::certificate::CertificateSerial,
    feed::event::ReasonCode,
    name::NodeId,
    time::{Span, Time},
};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use revolve_client::{
    Client,
    v1::{
        IssueCertificateRequest, IssueCertificateResponse, RevokeCertificateRequest,
        revoke_certificate_request::Party,
    },
};
use zeroize::Zeroizing;

use super::non_empty;
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    output::{TableRow as _, time_format},
    query::single_match,
};

pub const DEFAULT_TTL: Span = Span::days(90);

#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Issue a client certificate; the private key stays on this host
    Issue(IssueCertificateArgs),
    /// Renew the certificate in --client-cert, with the same key
    Renew {
        /// Renew only if it expires within this time
        #[arg(long, value_name = "SPAN")]
        before: Option<document::Span>,
    },
    /// List client certificates and revoked nodes
    List,
    /// Show a client certificate or a revoked node
    Get {
        /// Serial number, client name if it has only one certificate, or a node such as node-4
        #[arg(value_parser = non_empty())]
        name: String,
    },
    /// Revoke a certificate or a node permanently, and close its connections
    Revoke {
        /// Serial number, or a node such as node-4
        #[arg(value_name = "SERIAL|NODE", value_parser = non_empty())]
        party: String,
        /// RFC 5280 reason code
        #[arg(long, value_name = "CODE", default_value = "unspecified",
              value_parser = PossibleValuesParser::new(allowed_reason_codes()))]
        reason_code: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct IssueCertificateArgs {
    /// Client name
    #[arg(value_parser = non_empty())]
    name: String,
    /// Directory for NAME.pem, NAME.key and ca.pem; created if missing
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Lifetime, at most 398d [default: 90d]
    #[arg(long, value_name = "SPAN", value_parser = document::Span::parse_nonzero)]
    ttl: Option<document::Span>,
    // A deprecated form of `--ttl`.
    #[arg(long, hide = true, conflicts_with = "ttl", value_parser = clap::value_parser!(u64).range(1..=398))]
    days: Option<u64>,
}

fn allowed_reason_codes() -> impl Iterator<Item = &'static str> {
    let applies = |code: &ReasonCode| !matches!(code, ReasonCode::Hold | ReasonCode::BreakGlassEnded);
    ReasonCode::ALL.into_iter().filter(applies).map(ReasonCode::as_str)
}

pub async fn run(app: &App, verb: CertificateCommand) -> CommandResult {
    match verb {
        CertificateCommand::Issue(IssueCertificateArgs { name, out, ttl, days }) => {
            let ttl = ttl.map(|ttl| Span(ttl.0)).or(days.map(Span::days)).unwrap_or(DEFAULT_TTL);
            app.output.print_view(&issue_into_dir(app, &app.client()?, &name, &out, ttl).await?)?;
            Ok(ExitKind::Done)
        }
        CertificateCommand::Renew { before } => renew_certificate(app, before).await,
        CertificateCommand::List => {
            let certificates =
                app.client()?.certificates(api::v1::ListCertificatesRequest::default()).await?.certificates;
            app.output.print_list(&certificates.iter().map(Certificate::from).collect::<Vec<_>>())?;
            Ok(ExitKind::Done)
        }
        CertificateCommand::Get { name } => {
            let certificates =
                app.client()?.certificates(api::v1::ListCertificatesRequest::default()).await?.certificates;
            let serial = name.parse::<CertificateSerial>().ok().map(|serial| serial.to_string());
            let matches = certificates.iter().map(Certificate::from).filter(|certificate| {
                let (serial_or_node, client_name) = (certificate.name(), certificate.name.as_ref());
                serial_or_node == name
                    || serial.as_ref() == Some(&serial_or_node)
                    || client_name == Some(&name)
            });
            app.output.print_item(&single_match("certificate", &name, matches)?)?;
            Ok(ExitKind::Done)
        }
        CertificateCommand::Revoke { party, reason_code, reason, yes } => {
            let parsed = parse_serial_or_node(&party)?;
            confirm(&app.output, yes, &format!("revoking {party} permanently"), &party)?;
            let request = RevokeCertificateRequest { party: Some(parsed), reason_code, reason };
            let response = app.client()?.revoke_certificate(request).await?;
            app.output.print_note(&format!("{party} is revoked, and its connections are cut"));
            if !response.recorded {
                app.output.print_note("the cluster did not issue it, but will refuse it from now on");
            }
            Ok(ExitKind::Done)
        }
    }
}

fn parse_serial_or_node(text: &str) -> Result<Party, CommandError> {
    // `NodeId` also parses a bare number, which here is a serial number.
    if text.starts_with("node-")
        && let Ok(NodeId(node)) = text.parse()
    {
        return Ok(Party::Node(node));
    }
    let serial: CertificateSerial = text.parse().map_err(|_| {
        CommandError::usage(
            format!("`{text}` is neither a serial number nor a node"),
            "see `revolve certificate list` for serial numbers, or `revolve cluster members` for nodes",
        )
    })?;
    Ok(Party::Serial(serial.to_string()))
}

async fn renew_certificate(app: &App, before: Option<document::Span>) -> CommandResult {
    let settings = &app.settings;
    let (Some(current), Some(path)) = (settings.client_certificate()?, settings.client_certificate_file())
    else {
        return Err(CommandError::usage(
            "no client certificate is configured",
            "set --client-cert and --client-key",
        ));
    };
    let info = parse_certificate_info(&current.certificate)?;
    let remaining =
        Time(u64::try_from(info.not_after.as_millis()).unwrap_or(u64::MAX)).since(app.output.now());
    if before.is_some_and(|before| remaining.0 > before.0) {
        app.output.print_note(&format!("`{}` is good for {remaining}, and stays", path.display()));
        return Ok(ExitKind::Done);
    }
    let expires_at = Time(renew_into(app, &current, path).await?);
    app.output.print_note(&format!(
        "`{}` is good until {}",
        path.display(),
        time_format::format_utc(expires_at)
    ));
    Ok(ExitKind::Done)
}

/// Issues a certificate, and writes it to `out` together with its new key and the CA certificates.
pub async fn issue_into_dir(
    app: &App,
    client: &Client,
    name: &str,
    out: &Path,
    ttl: Span,
) -> Result<IssuedCertificate, CommandError> {
    fs::create_dir_all(out).with_context(|| format!("failed to create `{}`", out.display()))?;
    let path_for = |extension: &str| out.join(format!("{name}.{extension}"));
    let (certificate, key) = (path_for("pem"), path_for("key"));
    // Create the files first, so that no certificate is issued that cannot be saved.
    let [mut certificate_file, mut key_file] = create_both(&certificate, &key)?;
    match request_certificate(client, name, ttl).await.and_then(|(response, key_pem)| {
        certificate_file.write_all(response.certificate_pem.as_bytes())?;
        key_file.write_all(key_pem.as_bytes())?;
        Ok(response)
    }) {
        Ok(response) => {
            let ca = out.join("ca.pem");
            fs::write(&ca, &response.ca_pem)
                .with_context(|| format!("failed to write `{}`", ca.display()))?;
            let issued = IssuedCertificate {
                serial: response.serial,
                expires: Timestamp(response.expires_ms),
                ca: ca.display().to_string(),
                certificate: certificate.display().to_string(),
                key: key.display().to_string(),
            };
            Ok(issued)
        }
        Err(failure) => {
            for path in [certificate, key] {
                if let Err(error) = fs::remove_file(&path) {
                    app.output.print_note(&format!(
                        "failed to remove the empty file `{}`: {error}",
                        path.display()
                    ));
                }
            }
            Err(failure)
        }
    }
}

/// Generates a key and requests a certificate for it.
pub(super) async fn request_certificate(
    client: &Client,
    name: &str,
    ttl: Span,
) -> Result<(IssueCertificateResponse, Zeroizing<String>), CommandError> {
    let generate = || {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let request = CertificateParams::default().serialize_request(&key)?.pem()?;
        Ok::<_, rcgen::Error>((request, Zeroizing::new(key.serialize_pem())))
    };
    let (request_pem, key) = generate().context("failed to generate a key")?;
    let request = IssueCertificateRequest { name: name.to_owned(), request_pem, ttl_ms: ttl.0 };
    Ok((client.issue_certificate(request).await?, key))
}

/// Creates the files for a certificate and its key, or neither: a leftover file would block the next attempt.
fn create_both(certificate: &Path, key: &Path) -> Result<[File; 2], CommandError> {
    let certificate_file = create_new_file(certificate, 0o644)?;
    let key_file = create_new_file(key, 0o600).inspect_err(|_| {
        // A failure to clean up must not hide the original error.
        let _ = fs::remove_file(certificate);
    })?;
    Ok([certificate_file, key_file])
}

fn create_new_file(path: &Path, mode: u32) -> Result<File, CommandError> {
    let opened = File::options().write(true).create_new(true).mode(mode).open(path);
    opened.map_err(|error| {
        CommandError::usage(
            format!("failed to write the certificate to `{}`: {error}", path.display()),
            "choose a directory without this certificate; existing files are never overwritten",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_that_cannot_be_created_leaves_no_certificate_file() {
        let dir = tempfile::tempdir().unwrap();
        let (certificate, key) = (dir.path().join("app.pem"), dir.path().join("app.key"));
        fs::write(&key, "an earlier key").unwrap();
        assert!(create_both(&certificate, &key).is_err());
        assert!(!certificate.exists());
        assert_eq!(fs::read_to_string(&key).unwrap(), "an earlier key");
        fs::remove_file(&key).unwrap();
        create_both(&certificate, &key).unwrap();
    }
}
