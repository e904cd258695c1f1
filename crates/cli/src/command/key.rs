//! `revolve key`: shows and rotates the data, root and signing keys.

mod file;

use std::collections::BTreeSet;

use api::v1::{
    FinishRootKeyRequest, GetAuthoritiesRequest, GetKeyStatusRequest, RotateDataKeyRequest,
    RotateRootKeyRequest, RotateSigningKeyRequest,
};
use clap::{Subcommand, ValueEnum};
use document::{Keys, Span};
pub use file::WrapArgs;
use file::{CopyKeyArgs, GenerateKeyArgs, KeyFileArgs, WrapKeyArgs};
use model::time::Time;

use super::non_empty;
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    output::time_format,
    show,
    wait::{self, PollStatus},
};

const STATUS_COMMAND: &str = "revolve key status";

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Show the keys, their nodes and the next step; exit 2 if action is needed
    Status,
    /// Replace the data key, the root key or the signing key
    Rotate(RotateKeyArgs),
    /// Finish a root key rotation: stop accepting the old key
    Finish(FinishKeyArgs),
    #[command(flatten)]
    File(KeyFileCommand),
}

#[derive(Debug, Subcommand)]
pub enum KeyFileCommand {
    /// Generate a root key file
    Generate(GenerateKeyArgs),
    /// Copy a root key to a file that is encrypted by AWS KMS, Vault or a program
    Wrap(WrapKeyArgs),
    /// Copy a wrapped root key to a file in plain text
    Unwrap(CopyKeyArgs),
    /// Check that a root key file can be loaded here, and print the key's id
    Check(KeyFileArgs),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum KeyKindArg {
    /// The key that encrypts secrets
    Data,
    /// The key that encrypts the data key, given to each node in a file
    Root,
    /// The RSA key that signs tokens and events for other systems
    Signing,
}

#[derive(Debug, clap::Args)]
pub struct RotateKeyArgs {
    /// Which key
    kind: KeyKindArg,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
    /// For the data key: wait until all secrets are re-encrypted and the old key is destroyed
    #[arg(long)]
    wait: bool,
    /// For the signing key, after a leak: withdraw the old key now
    #[arg(long)]
    immediately: bool,
    /// Maximum time to wait
    #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
    timeout: Span,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RootKeyKindArg {
    /// The key that encrypts the data key
    Root,
}

#[derive(Debug, clap::Args)]
pub struct FinishKeyArgs {
    /// Which key
    #[arg(value_name = "KIND")]
    _kind: RootKeyKindArg,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(app: &App, verb: KeyCommand) -> CommandResult {
    match verb {
        KeyCommand::Status => {
            let keys = fetch_keys(app).await?;
            app.output.print_view(&keys)?;
            Ok(if keys.next.is_empty() { ExitKind::Done } else { ExitKind::Attention })
        }
        KeyCommand::Rotate(args) => match args.kind {
            KeyKindArg::Signing => rotate_signing_key(app, args).await,
            KeyKindArg::Data | KeyKindArg::Root if args.immediately => {
                Err(CommandError::usage("`--immediately` applies only to the signing key", "remove the flag"))
            }
            KeyKindArg::Data => rotate_data_key(app, args).await,
            KeyKindArg::Root => rotate_root_key(app, args).await,
        },
        KeyCommand::Finish(args) => finish_root_key_rotation(app, args).await,
        KeyCommand::File(verb) => run_file_command(&verb).await,
    }
}

/// Runs a command that needs no cluster.
pub async fn run_file_command(verb: &KeyFileCommand) -> CommandResult {
    match verb {
        KeyFileCommand::Generate(args) => file::generate(args).await,
        KeyFileCommand::Wrap(args) => file::wrap(args).await,
        KeyFileCommand::Unwrap(args) => file::unwrap(args).await,
        KeyFileCommand::Check(args) => file::check(args).await,
    }
}

async fn rotate_data_key(app: &App, args: RotateKeyArgs) -> CommandResult {
    confirm(&app.output, args.yes, "rotating the data key and resealing every secret", "data")?;
    let response = app.client()?.rotate_data_key(RotateDataKeyRequest { reason: args.reason }).await?;
    app.output.print_note(&format!(
        "data key {} seals from now on; data key {} is retiring",
        response.id, response.retiring
    ));
    if !args.wait {
        app.output.print_note(&format!("watch it with `{STATUS_COMMAND}`"));
        return Ok(ExitKind::Done);
    }
    wait::poll_until(&app.output, args.timeout, STATUS_COMMAND, async || {
        let keys = fetch_keys(app).await?;
        Ok(match keys.values_left(response.retiring) {
            None => PollStatus::Done(()),
            Some(0) => PollStatus::Pending(format!(
                "nothing is sealed under data key {} any more",
                response.retiring
            )),
            Some(remaining) => PollStatus::Pending(format!(
                "{remaining} values are left under data key {}",
                response.retiring
            )),
        })
    })
    .await?;
    app.output.print_note(&format!("data key {} is destroyed", response.retiring));
    Ok(ExitKind::Done)
}

async fn rotate_root_key(app: &App, args: RotateKeyArgs) -> CommandResult {
    if args.wait {
        return Err(CommandError::usage("`--wait` does not apply to the root key", "remove the flag"));
    }
    let certificates =
        app.client()?.certificates(api::v1::ListCertificatesRequest::default()).await?.certificates;
    let valid = certificates
        .into_iter()
        .filter(|certificate| certificate.revoked_ms == 0 && certificate.expires_ms > app.output.now().0);
    let names: Vec<_> =
        valid.map(|certificate| certificate.name).collect::<BTreeSet<_>>().into_iter().collect();
    if !names.is_empty() {
        app.output.print_note(&format!(
            "these clients need the new ca.pem first; running agents fetch it: {}",
            names.join(", ")
        ));
    }
    confirm(&app.output, args.yes, "activating the next root key", "root")?;
    let response = app.client()?.rotate_root_key(RotateRootKeyRequest { reason: args.reason }).await?;
    app.output.print_note(&format!(
        "root key {} wraps the data keys now, in place of {}",
        response.id, response.former
    ));
    app.output
        .print_note("next: revolve key finish root --reason … --yes, once `revolve key status` says so");
    Ok(ExitKind::Done)
}

async fn rotate_signing_key(app: &App, args: RotateKeyArgs) -> CommandResult {
    confirm(&app.output, args.yes, "rotating the signing key", "signing")?;
    let request = RotateSigningKeyRequest { reason: args.reason, immediately: args.immediately };
    let response = app.client()?.rotate_signing_key(request).await?;
    let signs_from = time_format::format_utc(Time(response.signs_from_ms));
    app.output.print_note(&format!("signing key {} is published, and signs from {signs_from}", response.id));
    Ok(ExitKind::Done)
}

async fn finish_root_key_rotation(app: &App, args: FinishKeyArgs) -> CommandResult {
    let mut outdated = fetch_keys(app).await?.outdated_clients;
    // Ignore errors: older nodes do not have this RPC.
    if app
        .client()?
        .get_authorities(GetAuthoritiesRequest {})
        .await
        .is_ok_and(|authorities| authorities.must_renew)
    {
        outdated.push("you".to_owned());
    }
    if !outdated.is_empty() {
        app.output.print_note(&format!(
            "warning: this locks out clients that have no new certificate: {}",
            outdated.join(", ")
        ));
    }
    confirm(&app.output, args.yes, "retiring the old root key", "root")?;
    let response = app.client()?.finish_root_key(FinishRootKeyRequest { reason: args.reason }).await?;
    app.output.print_note(&format!("root key {} is retired", response.retired));
    app.output.print_note(&format!(
        "older backups need it: keep the former key as root.key.{}, apart from them",
        response.retired
    ));
    app.output.print_note(
        "next: take a backup, then on each node `mv root.key.next root.key`; no restart is needed",
    );
    Ok(ExitKind::Done)
}

async fn fetch_keys(app: &App) -> Result<Keys, CommandError> {
    let keys = app.client()?.get_key_status(GetKeyStatusRequest {}).await?;
    Ok(show::key::with_next_steps((&keys).into()))
}
