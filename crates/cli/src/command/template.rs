//! `revolve template`: the common resource verbs, and `suggest`.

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
    /// Print a template with only the rights that were used, as YAML that `apply` accepts
    Suggest {
        /// Template name
        #[arg(value_parser = text())]
        name: String,
        /// Minimum number of fully measured tasks for each of its identities [default: 10]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        min_tasks: Option<u32>,
        /// Minimum time for which they were measured without a gap [default: 30d]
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
    let suggestion = TemplateSuggestion::from(&app.client()?.suggest_template(request).await?);
    let template = suggestion.template.as_ref().ok_or_else(crate::query::unknown_answer)?;
    app.output.text(template, &yaml(template)?)?;
    let dropped =
        if suggestion.dropped.is_empty() { "nothing".to_owned() } else { suggestion.dropped.join(", ") };
    app.output.note(&format!(
        "by {} wholly measured tasks, it drops {}",
        suggestion.tasks,
        in_line(&dropped)
    ));
    for note in &suggestion.notes {
        app.output.note(&in_line(note));
    }
    Ok(Exit::Done)
}
