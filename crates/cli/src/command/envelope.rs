//! The `revolve breakglass` commands for envelopes. `share` and `open` work without the cluster.

use std::{
    collections::BTreeMap,
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use api::v1;
use clap::Args;
use document::{GrantReference, Login, Span, Timestamp, grant::PrintedEnvelope};
use model::process::attempt::FailureClass;
use provider_sdk::Material;
use secrecy::{ExposeSecret as _, SecretString};
use workers::{
    envelope,
    envelope::{EnvelopeError, ParsedEnvelope, PublicKey, SharePurpose},
};
use zeroize::Zeroizing;

use super::{breakglass::wait_for_login, non_empty};
use crate::{app::App, exit::CommandError, output};

const MAX_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, Args)]
pub struct SealArgs {
    /// Target name
    #[arg(long, value_parser = non_empty())]
    target: String,
    /// A role listed under breakGlassRoles of the target
    #[arg(long, value_parser = non_empty())]
    role: String,
    /// A holder and the file with their age recipient or armored OpenPGP key; repeat for each holder
    #[arg(long = "holder", value_name = "NAME=FILE", value_parser = parse_key_value, required = true)]
    holders: Vec<(String, String)>,
    /// Number of holders needed to open the envelope
    #[arg(long, value_name = "COUNT", default_value_t = 2)]
    threshold: u32,
    /// Lifetime from approval, at most 5 years [default: 2 years]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    ttl: Option<Span>,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
}

#[derive(Debug, Args)]
pub struct ShareArgs {
    /// The envelope file, as saved or retyped from paper
    file: PathBuf,
    /// Your holder name; KEY is an age identity file or a non-default GnuPG directory
    #[arg(long, value_name = "NAME[=KEY]")]
    holder: String,
    /// Create a share that is valid only for a drill and cannot open the envelope
    #[arg(long)]
    drill: bool,
}

#[derive(Debug, Args)]
pub struct ShareSourceArgs {
    /// The envelope file, as saved or retyped from paper
    file: PathBuf,
    /// A holder who is present; KEY is an age identity file or a non-default GnuPG directory
    #[arg(long = "holder", value_name = "NAME[=KEY]")]
    holders: Vec<String>,
    /// File with the output of `share` from a remote holder
    #[arg(long = "share", value_name = "FILE")]
    shares: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub struct OpenEnvelopeArgs {
    #[command(flatten)]
    share_sources: ShareSourceArgs,
    /// Override a target parameter, such as host or ca_file; an empty value removes it
    #[arg(long = "param", value_name = "NAME=VALUE", value_parser = parse_key_value)]
    params: Vec<(String, String)>,
    /// Secrets that the target needs besides the password: client_certificate and client_key
    #[arg(long, value_name = "NAME=FILE", value_parser = parse_key_value)]
    access: Vec<(String, String)>,
}

pub async fn run_seal(app: &App, args: SealArgs) -> Result<(), CommandError> {
    let SealArgs { target, role, holders, threshold, ttl, reason } = args;
    // Parse the keys locally too, so that a private key passed by mistake is never sent.
    let holder = |(name, file): (String, String)| {
        let key = parse_file(Path::new(&file), PublicKey::parse)?.as_str().to_owned();
        Ok::<_, CommandError>(v1::EnvelopeHolder { name, key })
    };
    let holders = holders.into_iter().map(holder).collect::<Result<_, _>>()?;
    let ttl_ms = ttl.unwrap_or_default().0;
    let request = v1::SealEnvelopeRequest { target, role, ttl_ms, threshold, holders, reason };
    let v1::SealEnvelopeResponse { id, warnings } = app.client()?.seal_envelope(request).await?;
    for warning in warnings {
        app.output.print_note(&format!("warning: {warning}"));
    }
    app.output.print_text(&GrantReference { id: id.clone() }, &format!("{id}\n"))?;
    app.output.print_note(&format!(
        "someone else compares the keys in `revolve breakglass get {id} -o yaml` and approves it; \
         then run `revolve breakglass print {id}`"
    ));
    Ok(())
}

pub async fn run_print(app: &App, id: String) -> Result<(), CommandError> {
    let client = app.client()?;
    wait_for_login(app, &client, "print", &id).await?;
    let printed =
        PrintedEnvelope { text: client.print_envelope(v1::PrintEnvelopeRequest { id }).await?.text };
    Ok(app.output.print_text(&printed, &printed.text)?)
}

pub fn run_share(args: &ShareArgs) -> Result<(), CommandError> {
    let purpose = if args.drill { SharePurpose::Drill } else { SharePurpose::Opening };
    let share = decrypt_share(&parse_file(&args.file, ParsedEnvelope::read)?, &args.holder, purpose)?;
    Ok(output::write_stdout(share.to_text().expose_secret())?)
}

pub async fn run_open(app: &App, args: OpenEnvelopeArgs) -> Result<(), CommandError> {
    let (parsed, shares) = args.share_sources.collect_shares(SharePurpose::Opening)?;
    let (header, password) =
        (&parsed.header, parsed.recover_password(&shares).map_err(invalid_shares_error)?);
    let mut access = Vec::new();
    for (name, file) in args.access {
        access.push((name, parse_file(Path::new(&file), |text| Ok(SecretString::from(text)))?));
    }
    let opened = envelope::open_at_target(header, password, args.params, &Material::new(access)).await;
    let opened = opened.map_err(|fault| {
        let (id, reason) = (header.id, fault.message);
        if fault.class == FailureClass::WrongCredential {
            let next = "the envelope has expired, or was ended or replaced: use the newest envelope";
            return CommandError::refused(format!("the target refused the login of {id}: {reason}"), next);
        }
        let next =
            "open it on a host that can reach the target, or fix the connection parameters with --param";
        CommandError::failed(format!("failed to record the opening of {id} at the target: {reason}"), next)
    })?;
    if let Some(reason) = &opened.unmarked_reason {
        app.output.print_note(&format!(
            "warning: the opening was not recorded at the target, so report it yourself: {reason}"
        ));
    }
    app.output.print_note(
        "the cluster raises an alarm when it sees the opening, and ends this login an hour later",
    );
    Ok(app.output.print_view(&Login {
        version: None,
        username: header.username.clone(),
        password: opened.password,
        secrets: BTreeMap::new(),
        expires: Some(Timestamp(header.expires.0)),
        connection: opened.connection,
    })?)
}

pub async fn run_drill(app: &App, args: &ShareSourceArgs) -> Result<(), CommandError> {
    let (parsed, shares) = args.collect_shares(SharePurpose::Drill)?;
    let (id, proof) = (parsed.header.id, parsed.drill_proof(&shares).map_err(invalid_shares_error)?);
    app.client()?.drill_envelope(v1::DrillEnvelopeRequest { id: id.to_string(), proof }).await?;
    app.output.print_note(&format!(
        "envelope `{id}` has passed: the shares fit, the login works, and it stays sealed"
    ));
    Ok(())
}

impl ShareSourceArgs {
    fn collect_shares(
        &self,
        purpose: SharePurpose,
    ) -> Result<(ParsedEnvelope, Vec<envelope::Share>), CommandError> {
        let parsed = parse_file(&self.file, ParsedEnvelope::read)?;
        let remote = self.shares.iter().map(|file| parse_file(file, envelope::Share::read));
        let local = self.holders.iter().map(|holder| decrypt_share(&parsed, holder, purpose));
        let shares = remote.chain(local).collect::<Result<_, _>>()?;
        Ok((parsed, shares))
    }
}

fn decrypt_share(
    parsed: &ParsedEnvelope,
    holder: &str,
    purpose: SharePurpose,
) -> Result<envelope::Share, CommandError> {
    let (name, key) =
        holder.split_once('=').map_or((holder, None), |(name, key)| (name, Some(Path::new(key))));
    parsed.decrypt_share(name, key, purpose).map_err(|error| CommandError::failed(error.to_string(), ""))
}

fn invalid_shares_error(error: EnvelopeError) -> CommandError {
    CommandError::refused(
        error.to_string(),
        "pass --holder or --share once per person; `drill` needs shares created with --drill, and `open` needs shares created without it",
    )
}

fn parse_file<T>(file: &Path, parse: impl Fn(&str) -> Result<T, EnvelopeError>) -> Result<T, CommandError> {
    let file_error = |reason: String| CommandError::failed(format!("`{}`: {reason}", file.display()), "");
    let mut bytes = Zeroizing::new(Vec::new());
    let read = File::open(file).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| file_error(error.to_string()))?;
    let text = match bytes.strip_prefix(b"\xff\xfe") {
        // Windows PowerShell redirects output into UTF-16.
        Some(utf16) => {
            let units = utf16.as_chunks().0.iter().map(|unit| u16::from_le_bytes(*unit));
            char::decode_utf16(units).map(|decoded| decoded.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
        }
        None => String::from_utf8_lossy(&bytes).into_owned(),
    };
    parse(&Zeroizing::new(text)).map_err(|error| file_error(error.to_string()))
}

pub(super) fn parse_key_value(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("missing `=`")
}
