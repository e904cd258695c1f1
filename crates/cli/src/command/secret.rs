//! `revolve secret`: reads a credential's current value.

use agent::CredentialValue;
use api::v1::GetSecretRequest;
use clap::Subcommand;
use document::{Login, kind::Kind};

use super::{
    list::{self, ListFilter},
    non_empty,
};
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
};

#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Print a credential's current value, including its password
    Get {
        /// Credential name
        #[arg(value_parser = non_empty())]
        credential: String,
        /// Print only this field, unquoted, such as password, jwks or certificate
        #[arg(long, value_name = "NAME", value_parser = non_empty())]
        field: Option<String>,
    },
    /// List the credentials, without their values
    List(ListFilter),
}

pub async fn run(app: &App, verb: SecretCommand) -> CommandResult {
    let (credential, field) = match verb {
        SecretCommand::Get { credential, field } => (credential, field),
        SecretCommand::List(filter) => return list::run(app, Kind::Credential, &filter).await,
    };
    let secret = app.client()?.get_secret(GetSecretRequest { credential: credential.clone() }).await?;
    if let Some(field) = field {
        let text = CredentialValue::new(&credential, secret)
            .lookup(&field)
            .map_err(|error| CommandError::failed(error.to_string(), "omit `--field` to see all fields"))?;
        let line_end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        app.output.print_text(&text, &format!("{text}{line_end}"))?;
    } else {
        app.output.print_view(&Login::from(secret))?;
    }
    Ok(ExitKind::Done)
}
