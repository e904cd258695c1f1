//! `revolve key`: shows and rotates the data, root and signing keys.

use std::{collections::BTreeSet, path::PathBuf};

use api::{
    document::{Keys, Span},
    v1::{
        FinishRootKeyRequest, GetAuthoritiesRequest, GetKeyStatusRequest, RotateDataKeyRequest,
        RotateRootKeyRequest, RotateSigningKeyRequest,
    },
};
use clap::{Subcommand, ValueEnum};
use model::time::Time;

use super::text;
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, Exit, Outcome},
    output::{self, when},
    show,
    wait::{self, Poll},
};

const RESUME: &str = "revolve key status";

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show the keys, their nodes and the next step; exit 2 if action is needed
    Status,
    /// Replace the data key, the root key or the signing key
    Rotate(Rotate),
    /// Finish a root key rotation: stop accepting the old key
    Finish(Finish),
    /// Generate a root key file
    Generate(Generate),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// The key that seals secrets
    Data,
    /// The key that wraps the data key, given to each node in a file
    Root,
    /// The RSA key that signs for partners
    Signing,
}

#[derive(Debug, clap::Args)]
pub struct Rotate {
    /// Which key
    kind: Kind,
    /// Reason, for the audit log
    #[arg(long, value_parser = text())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
    /// For the data key: wait until all secrets are resealed and the old key is destroyed
    #[arg(long)]
    wait: bool,
    /// For the signing key, after a leak: withdraw the old key now
    #[arg(long)]
    immediately: bool,
    /// Maximum time to wait
    #[arg(long, default_value = wait::DEFAULT_LIMIT, value_name = "SPAN")]
    timeout: Span,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RootOnly {
    /// The key that wraps the data key
    Root,
}

#[derive(Debug, clap::Args)]
pub struct Finish {
    /// Which key
    #[arg(value_name = "KIND")]
    _kind: RootOnly,
    /// Reason, for the audit log
    #[arg(long, value_parser = text())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, clap::Args)]
pub struct Generate {
    /// Which key
    #[arg(value_name = "KIND")]
    _kind: RootOnly,
    /// File to create; never overwritten
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    match verb {
        Verb::Status => {
            let keys = look(app).await?;
            app.output.screen(&keys)?;
            Ok(if keys.next.is_empty() { Exit::Done } else { Exit::Attention })
        }
        Verb::Rotate(args) => match args.kind {
            Kind::Signing => rotate_signing(app, args).await,
            Kind::Data | Kind::Root if args.immediately => {
                Err(CommandError::usage("`--immediately` applies only to the signing key", "remove the flag"))
            }
            Kind::Data => rotate_data(app, args).await,
            Kind::Root => rotate_root(app, args).await,
        },
        Verb::Finish(args) => finish(app, args).await,
        Verb::Generate(args) => generate(&args),
    }
}

/// Generates a root key. Works without a cluster.
pub fn generate(args: &Generate) -> Outcome {
    let id = server::init::generate_root_key(&args.to).map_err(anyhow::Error::from)?;
    output::write(&format!("{id}\n"))?;
    output::complain(&format!(
        "Root key {id} is in {}, for its owner alone. Bring it to every node as its `next_root_key_file`, and keep a copy \
         apart from the data.",
        args.to.display()
    ));
    Ok(Exit::Done)
}

async fn rotate_data(app: &App, args: Rotate) -> Outcome {
    confirm(&app.output, args.yes, "rotating the data key and resealing every secret", "data")?;
    let response = app.client()?.rotate_data_key(RotateDataKeyRequest { reason: args.reason }).await?;
    app.output.note(&format!(
        "data key {} seals from now on; data key {} is retiring",
        response.id, response.retiring
    ));
    if !args.wait {
        app.output.note(&format!("watch it with `{RESUME}`"));
        return Ok(Exit::Done);
    }
    wait::until(&app.output, args.timeout, RESUME, async || {
        let keys = look(app).await?;
        Ok(match keys.values_left(response.retiring) {
            None => Poll::Done(()),
            Some(0) => {
                Poll::Pending(format!("nothing is sealed under data key {} any more", response.retiring))
            }
            Some(left) => {
                Poll::Pending(format!("{left} values are left under data key {}", response.retiring))
            }
        })
    })
    .await?;
    app.output.note(&format!("data key {} is destroyed", response.retiring));
    Ok(Exit::Done)
}

async fn rotate_root(app: &App, args: Rotate) -> Outcome {
    if args.wait {
        return Err(CommandError::usage("`--wait` does not apply to the root key", "remove the flag"));
    }
    let certificates =
        app.client()?.certificates(api::v1::ListCertificatesRequest::default()).await?.certificates;
    let valid =
        certificates.into_iter().filter(|it| it.revoked_ms == 0 && it.expires_ms > app.output.now().0);
    let names: Vec<_> = valid.map(|it| it.name).collect::<BTreeSet<_>>().into_iter().collect();
    if !names.is_empty() {
        app.output.note(&format!(
            "these clients need the new ca.pem first; running agents fetch it: {}",
            names.join(", ")
        ));
    }
    confirm(&app.output, args.yes, "activating the next root key", "root")?;
    let response = app.client()?.rotate_root_key(RotateRootKeyRequest { reason: args.reason }).await?;
    app.output
        .note(&format!("root key {} wraps the data keys now, in place of {}", response.id, response.former));
    app.output.note("next: revolve key finish root --reason … --yes, once `revolve key status` says so");
    Ok(Exit::Done)
}

async fn rotate_signing(app: &App, args: Rotate) -> Outcome {
    confirm(&app.output, args.yes, "rotating the signing key", "signing")?;
    let request = RotateSigningKeyRequest { reason: args.reason, immediately: args.immediately };
    let response = app.client()?.rotate_signing_key(request).await?;
    let from = when::seconds(Time(response.signs_from_ms));
    app.output.note(&format!("signing key {} is published, and signs from {from}", response.id));
    Ok(Exit::Done)
}

async fn finish(app: &App, args: Finish) -> Outcome {
    let mut outdated = look(app).await?.outdated_clients;
    // Ignore errors: older nodes do not have this RPC.
    if app.client()?.get_authorities(GetAuthoritiesRequest {}).await.is_ok_and(|it| it.must_renew) {
        outdated.push("you".to_owned());
    }
    if !outdated.is_empty() {
        app.output.note(&format!(
            "warning: this locks out clients that have no new certificate: {}",
            outdated.join(", ")
        ));
    }
    confirm(&app.output, args.yes, "retiring the old root key", "root")?;
    let response = app.client()?.finish_root_key(FinishRootKeyRequest { reason: args.reason }).await?;
    app.output.note(&format!("root key {} is retired", response.retired));
    app.output.note(&format!(
        "older backups need it: keep the former key as root.key.{}, apart from them",
        response.retired
    ));
    app.output
        .note("next: take a backup, then on each node `mv root.key.next root.key`; no restart is needed");
    Ok(Exit::Done)
}

async fn look(app: &App) -> Result<Keys, CommandError> {
    let keys = app.client()?.get_key_status(GetKeyStatusRequest {}).await?;
    Ok(show::key::with_next_steps((&keys).into()))
}
