//! `revolve worker invite`. An invitation is a file with everything a worker needs to reach the cluster and enroll.

use std::{
    fs,
    path::{Path, PathBuf},
};

use agent::secret_file::{self, FileAccess};
use anyhow::Context as _;
use api::v1::{GetClusterRequest, InviteWorkerRequest, IssueCertificateRequest};
use clap::builder::NonEmptyStringValueParser;
use document::Span;
use model::{
    access::worker::{INVITATION_TTL, REUSABLE_INVITATION_TTL},
    level::Level,
    time::Time,
};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use revolve_client::Client;
use secrecy::ExposeSecret as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::enrollment::Enrollment;
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
    output::time_format,
    settings::read_secret,
};

pub(super) const OWNER_ONLY: FileAccess = FileAccess { mode: 0o600, owner: None, group: None };

#[derive(Debug, clap::Args)]
pub struct InviteWorkerArgs {
    /// Name of the worker, and of its token; an earlier worker of this name is revoked
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// The network that the worker serves, as named by its targets
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    network: String,
    /// New file for the invitation
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Addresses at which the worker reaches the cluster [default: your addresses]
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    via: Vec<String>,
    /// Lifetime of the invitation [default: 1h, at most 24h; with --reusable 90d, at most 365d]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    ttl: Option<Span>,
    /// Let many workers enroll with it, each under its own name
    #[arg(long)]
    reusable: bool,
    /// How many workers a reusable invitation admits at a time
    #[arg(long, value_name = "COUNT", requires = "reusable", default_value_t = 20,
          value_parser = clap::value_parser!(u32).range(1..))]
    max_workers: u32,
    /// Revoke the earlier worker of this name even if it is connected
    #[arg(long)]
    replace: bool,
    /// Reason, for the audit log
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    reason: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct WorkerInvitationFile {
    pub worker: Enrollment,
    pub token: String,
    pub ca: Option<String>,
    /// A client certificate that expires with the invitation, and its key.
    pub certificate: Option<(String, String)>,
    #[serde(default)]
    pub reusable: bool,
}

impl WorkerInvitationFile {
    /// Distinguishes invitations with the same name, without revealing their tokens.
    pub fn fingerprint(&self) -> String {
        hex::encode(&Sha256::digest(&self.token)[..8])
    }
}

pub(super) async fn create_invitation(app: &App, invite: InviteWorkerArgs) -> CommandResult {
    let InviteWorkerArgs { name, network, out, via, ttl, reusable, max_workers, replace, reason } = invite;
    if out.exists() {
        let message = format!("`{}` exists", out.display());
        return Err(CommandError::usage(
            message,
            "choose a new file name; existing files are never overwritten",
        ));
    }
    secret_file::check_writable(&out)?;
    let addresses = if via.is_empty() { app.settings.addresses.clone() } else { via };
    // Reject addresses that the worker could not use, before its name is reserved.
    Client::connect(app.client_options(&addresses)?)?;
    let client = app.client()?;
    if reusable {
        check_reusable_supported(&client).await?;
    }
    let (default_ttl, max_workers) =
        if reusable { (REUSABLE_INVITATION_TTL, max_workers) } else { (INVITATION_TTL, 0) };
    let ttl_ms = ttl.map_or(default_ttl.0, |ttl| ttl.0);
    let request = InviteWorkerRequest { name: name.clone(), network, ttl_ms, reason, replace, max_workers };
    let response = client.invite_worker(request).await?;
    let mut certificate = None;
    if app.settings.client_certificate_file().is_some() {
        let (request_pem, key) = generate_key_and_csr()?;
        let request = IssueCertificateRequest { name: name.clone(), request_pem, ttl_ms };
        certificate = Some((client.issue_certificate(request).await?.certificate_pem, key.to_string()));
    }
    let (worker, ca) = (Enrollment { name, addresses, invitation: None }, app.settings.read_ca()?);
    secret_file::write_if_changed(
        &out,
        &to_secret_json(&WorkerInvitationFile { worker, token: response.token, ca, certificate, reusable })?,
        OWNER_ONLY,
    )?;
    let until = time_format::format_utc(Time(response.expires_ms));
    let admits =
        if reusable { format!("up to {max_workers} workers at a time") } else { "one worker".to_owned() };
    app.output
        .print_note(&format!("`{}` admits {admits} until {until}; copy it there, and run:", out.display()));
    app.output.print_note("revolve worker --invitation FILE --dir DIR");
    Ok(ExitKind::Done)
}

/// Reusable invitations need feature level 4. An older node would ignore `max_workers` and admit only one worker.
async fn check_reusable_supported(client: &Client) -> Result<(), CommandError> {
    let members = client.get_cluster(GetClusterRequest::default()).await?.members;
    if members
        .iter()
        .filter_map(|member| member.known_feature_level)
        .all(|level| Level(level) >= Level::FOURTH)
    {
        return Ok(());
    }
    Err(CommandError::refused(
        format!(
            "reusable invitations need feature level {}, and some nodes run an older version",
            Level::FOURTH
        ),
        "upgrade the nodes that `revolve cluster status` names, or invite each worker separately",
    ))
}

/// Returns `None` if the file is missing or has at most one byte. The systemd unit passes a single newline in place of an
/// invitation that was removed.
pub(super) fn read_secret_json<T: serde::de::DeserializeOwned>(
    path: &Path,
) -> Result<Option<T>, CommandError> {
    let is_blank = fs::metadata(path)
        .map_or_else(|error| error.kind() == std::io::ErrorKind::NotFound, |metadata| metadata.len() <= 1);
    if is_blank {
        return Ok(None);
    }
    // The parser's message is dropped, because it may quote a secret.
    let parse_error = |_| {
        let message = format!("`{}` is damaged, or has the wrong format", path.display());
        CommandError::usage(message, "ask an admin for a new invitation: `revolve worker invite`")
    };
    serde_json::from_str(read_secret(path)?.expose_secret()).map(Some).map_err(parse_error)
}

pub(super) fn to_secret_json(value: &impl Serialize) -> anyhow::Result<Zeroizing<String>> {
    Ok(Zeroizing::new(serde_json::to_string_pretty(value)? + "\n"))
}

/// A certificate signing request and its key.
pub(super) fn generate_key_and_csr() -> anyhow::Result<(String, Zeroizing<String>)> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).context("failed to generate a key")?;
    let request = CertificateParams::default().serialize_request(&key)?.pem()?;
    Ok((request, Zeroizing::new(key.serialize_pem())))
}
