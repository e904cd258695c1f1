//! `revolve secret`: reads a credential's current value.

use api::{document::Login, v1::GetSecretRequest};
use clap::Subcommand;

use super::non_empty;
use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
};

#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Print the current value from the store `builtin`
    Get {
        /// The credential
        #[arg(value_parser = non_empty())]
        credential: String,
    },
}

pub async fn run(app: &App, verb: SecretCommand) -> CommandResult {
    let SecretCommand::Get { credential } = verb;
    let secret = app.client()?.get_secret(GetSecretRequest { credential }).await?;
    app.output.print_view(&Login::from(secret))?;
    Ok(ExitKind::Done)
}
