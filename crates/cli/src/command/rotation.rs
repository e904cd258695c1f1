//! `revolve rotation`: inspects, confirms, retries and aborts rotations.

use std::path::PathBuf;

use api::document::{Rotation, Span};
use clap::Subcommand;
use client::v1::{AbortRotationRequest, ConfirmRotationRequest, GetRotationRequest, RetryRotationRequest};
use secrecy::ExposeSecret as _;

use super::{note_older, schedule, text};
use crate::{
    app::App,
    confirm::confirm,
    exit::{Exit, Outcome},
    query::unknown_answer,
    settings, wait,
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List rotations, newest first
    List {
        /// Only rotations of this credential
        #[arg(long, value_parser = text())]
        credential: Option<String>,
        /// Only rotations that have not ended
        #[arg(long)]
        open: bool,
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 100)]
        limit: u32,
    },
    /// Show a rotation and its history
    Get {
        /// Rotation id, such as rot-42
        #[arg(value_parser = text())]
        id: String,
        /// Wait until all consumers have switched to the new version, or the rotation has failed
        #[arg(long)]
        wait: bool,
        /// Maximum time to wait
        #[arg(long, default_value = wait::DEFAULT_LIMIT, value_name = "SPAN")]
        timeout: Span,
    },
    /// Roll back to the old version
    Abort {
        /// Rotation id, such as rot-42
        #[arg(value_parser = text())]
        id: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = text())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Confirm that a manual step is done
    Confirm {
        /// Rotation id, such as rot-42
        #[arg(value_parser = text())]
        id: String,
        /// Evidence, such as a ticket
        #[arg(long, value_parser = text())]
        evidence: String,
        /// File with the new value, if the manual step created one
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// Identifier of the new value, such as a key id [default: the user]
        #[arg(long, requires = "secret_file", value_parser = text())]
        principal: Option<String>,
    },
    /// Retry a quarantined rotation
    Retry {
        /// Rotation id, such as rot-42
        #[arg(value_parser = text())]
        id: String,
    },
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    let client = app.client()?;
    match verb {
        Verb::List { credential, open, limit } => {
            let credential = credential.unwrap_or_default();
            let request =
                api::v1::ListRotationsRequest { credential, open_only: open, limit, ..Default::default() };
            let found = client.rotations(request).await?;
            app.output.list(&found.rotations.iter().map(Rotation::from).collect::<Vec<_>>())?;
            note_older(app, &found.next_page_token);
        }
        Verb::Get { id, wait: true, timeout } => {
            return schedule::follow(app, &client, &id, timeout).await;
        }
        Verb::Get { id, .. } => {
            let found = client.get_rotation(GetRotationRequest { id }).await?.rotation;
            app.output.item(&Rotation::from(&found.ok_or_else(unknown_answer)?))?;
        }
        Verb::Abort { id, reason, yes } => {
            confirm(&app.output, yes, &format!("aborting rotation `{id}`"), &id)?;
            client.abort_rotation(AbortRotationRequest { id: id.clone(), reason }).await?;
            app.output.note(&format!("rotation `{id}` rolls back to the previous version"));
        }
        Verb::Confirm { id, evidence, secret_file, principal } => {
            let secret = secret_file.map(|file| settings::read_secret(&file)).transpose()?;
            let secret = secret.map(|secret| secret.expose_secret().to_owned()).unwrap_or_default();
            let principal = principal.unwrap_or_default();
            let request = ConfirmRotationRequest { id: id.clone(), evidence, principal, secret };
            client.confirm_rotation(request).await?;
            app.output.note(&format!("rotation `{id}` continues"));
        }
        Verb::Retry { id } => {
            client.retry_rotation(RetryRotationRequest { id: id.clone() }).await?;
            app.output.note(&format!("rotation `{id}` continues"));
        }
    }
    Ok(Exit::Done)
}
