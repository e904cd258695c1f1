//! `revolve finding`: lists and closes findings.

use api::{
    document::{Finding, Severity},
    v1::{CloseFindingRequest, ListFindingsRequest},
};
use clap::{Subcommand, builder::PossibleValuesParser};
use model::finding::Kind;

use super::text;
use crate::{
    app::App,
    exit::{Exit, Outcome},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List the findings that need attention; exit 2 unless all are notices
    List {
        /// Only findings of this kind
        #[arg(long, value_parser = PossibleValuesParser::new(Kind::ALL.map(Kind::as_str)), hide_possible_values = true)]
        kind: Option<String>,
    },
    /// Close a finding after reviewing it
    Close {
        /// Finding id, such as find-3
        #[arg(value_parser = text())]
        id: String,
        /// Result of the review
        #[arg(long, value_parser = text())]
        reason: String,
    },
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    match verb {
        Verb::List { kind } => {
            let request = ListFindingsRequest { kind: kind.unwrap_or_default() };
            let found = app.client()?.list_findings(request).await?.findings;
            app.output.list(&found.iter().map(Finding::from).collect::<Vec<_>>())?;
            if found.iter().any(|it| Severity::named(&it.severity) != Severity::Notice) {
                return Ok(Exit::Attention);
            }
            app.output.note("nothing needs a person");
        }
        Verb::Close { id, reason } => {
            app.client()?.close_finding(CloseFindingRequest { id: id.clone(), reason }).await?;
            app.output.note(&format!("{id} is closed"));
        }
    }
    Ok(Exit::Done)
}
