//! The `list`, `get` and `remove` verbs that every resource kind has.

use api::{
    document::Resource,
    resource::Kind,
    v1::{GetResourceRequest, RemoveResourceRequest, ResourceKind},
};
use clap::Subcommand;

use super::{
    list::{self, Filter},
    text,
};
use crate::{
    app::App,
    confirm::confirm,
    exit::{Exit, Outcome},
    query::unknown_answer,
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List resources, optionally filtered
    List(Filter),
    /// Show a resource as YAML that `apply` accepts
    Get {
        /// Name
        #[arg(value_parser = text())]
        name: String,
    },
    /// Remove a resource that nothing depends on
    Remove {
        /// Name
        #[arg(value_parser = text())]
        name: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub async fn run(app: &App, kind: Kind, verb: Verb) -> Outcome {
    let client = app.client()?;
    match verb {
        Verb::List(filter) => return list::run(app, kind, &filter).await,
        Verb::Get { name } => {
            let request = GetResourceRequest { kind: ResourceKind::from(kind).into(), name };
            let resource = client.resource(request).await?.resource;
            let resource = resource.as_ref().and_then(Resource::of).ok_or_else(unknown_answer)?;
            app.output.item(&resource)?;
        }
        Verb::Remove { name, yes } => {
            confirm(&app.output, yes, &format!("removing {kind} `{name}`"), &name)?;
            client
                .remove_resource(RemoveResourceRequest {
                    kind: ResourceKind::from(kind).into(),
                    name: name.clone(),
                })
                .await?;
            app.output.note(&format!("{kind} `{name}` is removed"));
        }
    }
    Ok(Exit::Done)
}
