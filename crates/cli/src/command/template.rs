//! `revolve template`: the verbs of every resource, and suggestions.

use api::{
    document::{Span, usage::TemplateSuggestion},
    resource::Kind,
    v1::SuggestTemplateRequest,
};
use clap::Subcommand;

use super::{resource, text};
use crate::{
    app::App,
    exit::{Exit, Outcome},
    output::{in_line, yaml},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    #[command(flatten)]
    Resource(resource::Verb),
    /// Print it with only the rights that were used, as YAML that `apply` accepts
    Suggest {
        /// Name
        #[arg(value_parser = text())]
        name: String,
        /// Wholly measured tasks that each of its identities needs; 10 by default
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        min_tasks: Option<u32>,
        /// How long they must have been measured without a gap; 30d by default
        #[arg(long, value_name = "SPAN")]
        min_age: Option<Span>,
    },
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    let request = match verb {
        Verb::Resource(verb) => return resource::run(app, Kind::LeaseTemplate, verb).await,
        Verb::Suggest { name, min_tasks, min_age } => SuggestTemplateRequest {
            name,
            min_tasks: min_tasks.unwrap_or_default(),
            min_age_ms: min_age.map(|age| age.0),
        },
    };
    let found = TemplateSuggestion::from(&app.client()?.suggest_template(request).await?);
    let template = found.template.as_ref().ok_or_else(resource::unknown_answer)?;
    app.output.text(template, &yaml(template)?)?;
    let dropped = if found.dropped.is_empty() { "nothing".to_owned() } else { found.dropped.join(", ") };
    app.output.note(&format!("by {} wholly measured tasks, it drops {}", found.tasks, in_line(&dropped)));
    for note in &found.notes {
        app.output.note(&in_line(note));
    }
    Ok(Exit::Done)
}
