//! `revolve secret`: reads a credential's current value.

use api::{document::Login, resource::Kind, v1::GetSecretRequest};
use clap::Subcommand;

use super::{
    list::{self, ListFilter},
    non_empty,
};
use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
};

#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Print a credential's current value, including its password
    Get {
        /// Credential name
        #[arg(value_parser = non_empty())]
        credential: String,
    },
    /// List the credentials, without their values
    List(ListFilter),
}

pub async fn run(app: &App, verb: SecretCommand) -> CommandResult {
    let credential = match verb {
        SecretCommand::Get { credential } => credential,
        SecretCommand::List(filter) => return list::run(app, Kind::Credential, &filter).await,
    };
    let secret = app.client()?.get_secret(GetSecretRequest { credential }).await?;
    app.output.print_view(&Login::from(secret))?;
    Ok(ExitKind::Done)
}
