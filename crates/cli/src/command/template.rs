//! `revolve template`: the common resource verbs, and `suggest`.

use api::v1::SuggestTemplateRequest;
use clap::Subcommand;
use document::{Span, kind::Kind, usage::TemplateSuggestion};

use super::{non_empty, resource};
use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
    output::{escape_line, to_yaml},
};

#[derive(Debug, Subcommand)]
pub enum TemplateCommand {
    #[command(flatten)]
    Resource(resource::ResourceCommand),
    /// Print a template with only the privileges that were used, as YAML that `apply` accepts
    Suggest {
        /// Template name
        #[arg(value_parser = non_empty())]
        name: String,
        /// Minimum number of fully measured tasks for each of its identities [default: 10]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        min_tasks: Option<u32>,
        /// Minimum time for which they were measured without a gap [default: 30d]
        #[arg(long, value_name = "SPAN")]
        min_age: Option<Span>,
    },
}

pub async fn run(app: &App, verb: TemplateCommand) -> CommandResult {
    let request = match verb {
        TemplateCommand::Resource(verb) => return resource::run(app, Kind::LeaseTemplate, verb).await,
        TemplateCommand::Suggest { name, min_tasks, min_age } => SuggestTemplateRequest {
            name,
            min_tasks: min_tasks.unwrap_or_default(),
            min_age_ms: min_age.map(|age| age.0),
        },
    };
    let suggestion = TemplateSuggestion::from(&app.client()?.suggest_template(request).await?);
    let template = suggestion.template.as_ref().ok_or_else(crate::query::unexpected_response)?;
    app.output.print_text(template, &to_yaml(template)?)?;
    let dropped =
        if suggestion.dropped.is_empty() { "nothing".to_owned() } else { suggestion.dropped.join(", ") };
    app.output.print_note(&format!(
        "by {} wholly measured tasks, it drops {}",
        suggestion.tasks,
        escape_line(&dropped)
    ));
    for note in &suggestion.notes {
        app.output.print_note(&escape_line(note));
    }
    Ok(ExitKind::Done)
}
