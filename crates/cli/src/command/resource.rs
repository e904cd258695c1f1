//! The `list`, `get` and `delete` verbs that every resource kind has.

use api::v1::{GetResourceRequest, RemoveResourceRequest, ResourceKind};
use clap::Subcommand;
use document::{Resource, kind::Kind};

use super::{
    list::{self, ListFilter},
    non_empty,
};
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandResult, ExitKind},
    query::unexpected_response,
};

#[derive(Debug, Subcommand)]
pub enum ResourceCommand {
    /// List resources, optionally filtered
    List(ListFilter),
    /// Show a resource as YAML that `apply` accepts
    Get {
        /// Name of the resource
        #[arg(value_parser = non_empty())]
        name: String,
    },
    /// Delete a resource that nothing depends on
    #[command(name = "delete", visible_alias = "remove")]
    Remove {
        /// Name of the resource
        #[arg(value_parser = non_empty())]
        name: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub async fn run(app: &App, kind: Kind, verb: ResourceCommand) -> CommandResult {
    let client = app.client()?;
    match verb {
        ResourceCommand::List(filter) => return list::run(app, kind, &filter).await,
        ResourceCommand::Get { name } => {
            let request = GetResourceRequest { kind: ResourceKind::from(kind).into(), name };
            let resource = client.resource(request).await?.resource;
            let resource = resource.as_ref().and_then(Resource::of).ok_or_else(unexpected_response)?;
            app.output.print_item(&resource)?;
        }
        ResourceCommand::Remove { name, yes } => {
            confirm(&app.output, yes, &format!("removing {kind} `{name}`"), &name)?;
            client
                .remove_resource(RemoveResourceRequest {
                    kind: ResourceKind::from(kind).into(),
                    name: name.clone(),
                })
                .await?;
            app.output.print_note(&format!("{kind} `{name}` is removed"));
        }
    }
    Ok(ExitKind::Done)
}
