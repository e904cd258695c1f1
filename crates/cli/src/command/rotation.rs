//! `revolve rotation`: inspects, confirms, retries and aborts rotations.

use std::path::PathBuf;

use api::document::{Rotation, Span};
use clap::Subcommand;
use client::v1::{AbortRotationRequest, ConfirmRotationRequest, GetRotationRequest, RetryRotationRequest};
use secrecy::ExposeSecret as _;

use super::{non_empty, note_if_truncated, schedule};
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandResult, ExitKind},
    query::unexpected_response,
    settings,
    show::rotation::print_with_evidence,
    wait,
};

#[derive(Debug, Subcommand)]
pub enum RotationCommand {
    /// List rotations, newest first
    List {
        /// Only rotations of this credential
        #[arg(long, value_parser = non_empty())]
        credential: Option<String>,
        /// Only rotations that have not ended
        #[arg(long)]
        open: bool,
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 100)]
        limit: u32,
    },
    /// Show a rotation, its history and its evidence
    Get {
        /// Rotation id, such as rot-42
        #[arg(value_parser = non_empty())]
        id: String,
        /// Wait until all consumers have switched to the new version, or the rotation has failed
        #[arg(long)]
        wait: bool,
        /// Maximum time to wait
        #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
        timeout: Span,
    },
    /// Abort a rotation and roll back to the old version
    Abort {
        /// Rotation id, such as rot-42
        #[arg(value_parser = non_empty())]
        id: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Confirm that a manual step is done
    Confirm {
        /// Rotation id, such as rot-42
        #[arg(value_parser = non_empty())]
        id: String,
        /// Evidence, such as a ticket
        #[arg(long, value_parser = non_empty())]
        evidence: String,
        /// File with the new value, if the manual step created one
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// Identifier of the new value, such as a key id [default: the user]
        #[arg(long, requires = "secret_file", value_parser = non_empty())]
        principal: Option<String>,
    },
    /// Retry a quarantined rotation: one that has stopped after a failure
    Retry {
        /// Rotation id, such as rot-42
        #[arg(value_parser = non_empty())]
        id: String,
    },
}

pub async fn run(app: &App, verb: RotationCommand) -> CommandResult {
    let client = app.client()?;
    match verb {
        RotationCommand::List { credential, open, limit } => {
            let credential = credential.unwrap_or_default();
            let request =
                api::v1::ListRotationsRequest { credential, open_only: open, limit, ..Default::default() };
            let page = client.rotations(request).await?;
            app.output.print_list(&page.rotations.iter().map(Rotation::from).collect::<Vec<_>>())?;
            note_if_truncated(app, &page.next_page_token);
        }
        RotationCommand::Get { id, wait: true, timeout } => {
            return schedule::wait_for_rotation(app, &client, &id, timeout).await;
        }
        RotationCommand::Get { id, .. } => {
            let rotation = client.get_rotation(GetRotationRequest { id }).await?.rotation;
            print_with_evidence(&app.output, Rotation::from(&rotation.ok_or_else(unexpected_response)?))?;
        }
        RotationCommand::Abort { id, reason, yes } => {
            confirm(&app.output, yes, &format!("aborting rotation `{id}`"), &id)?;
            client.abort_rotation(AbortRotationRequest { id: id.clone(), reason }).await?;
            app.output.print_note(&format!("rotation `{id}` rolls back to the previous version"));
        }
        RotationCommand::Confirm { id, evidence, secret_file, principal } => {
            let secret = secret_file.map(|file| settings::read_secret(&file)).transpose()?;
            let secret = secret.map(|secret| secret.expose_secret().to_owned()).unwrap_or_default();
            let principal = principal.unwrap_or_default();
            let request = ConfirmRotationRequest { id: id.clone(), evidence, principal, secret };
            client.confirm_rotation(request).await?;
            app.output.print_note(&format!("rotation `{id}` continues"));
        }
        RotationCommand::Retry { id } => {
            client.retry_rotation(RetryRotationRequest { id: id.clone() }).await?;
            app.output.print_note(&format!("rotation `{id}` continues"));
        }
    }
    Ok(ExitKind::Done)
}
