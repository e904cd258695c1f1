//! `revolve finding`: lists and closes findings.

use api::{
    document::{Finding, Severity},
    v1::{CloseFindingRequest, ListFindingsRequest},
};
use clap::{Subcommand, builder::PossibleValuesParser};
use model::finding::Kind;

use super::non_empty;
use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
    query::single_match,
};

#[derive(Debug, Subcommand)]
pub enum FindingCommand {
    /// List the findings that need attention; exit 2 unless all are notices
    List {
        /// Only findings of this kind
        #[arg(long, value_parser = PossibleValuesParser::new(Kind::ALL.map(Kind::as_str)), hide_possible_values = true)]
        kind: Option<String>,
    },
    /// Show a finding and its next step
    Get {
        /// Finding id such as find-3, or the affected object such as identity/orders
        #[arg(value_parser = non_empty())]
        name: String,
        /// Kind of the finding, if the object has several
        #[arg(long, value_parser = PossibleValuesParser::new(Kind::ALL.map(Kind::as_str)), hide_possible_values = true)]
        kind: Option<String>,
    },
    /// Close a finding after reviewing it
    Close {
        /// Finding id, such as find-3
        #[arg(value_parser = non_empty())]
        id: String,
        /// Result of the review
        #[arg(long, value_parser = non_empty())]
        reason: String,
    },
}

pub async fn run(app: &App, verb: FindingCommand) -> CommandResult {
    match verb {
        FindingCommand::List { kind } => {
            let request = ListFindingsRequest { kind: kind.unwrap_or_default() };
            let findings = app.client()?.list_findings(request).await?.findings;
            app.output.print_list(&findings.iter().map(Finding::from).collect::<Vec<_>>())?;
            if findings.iter().any(|finding| Severity::named(&finding.severity) != Severity::Notice) {
                return Ok(ExitKind::Attention);
            }
            app.output.print_note("nothing needs a person");
        }
        FindingCommand::Get { name, kind } => {
            let request = ListFindingsRequest { kind: kind.unwrap_or_default() };
            let findings = app.client()?.list_findings(request).await?.findings;
            // Only findings that a person closes have an id, which the API reports in their next step.
            let close_command = format!("finding close {name} ");
            let matches = findings
                .iter()
                .filter(|finding| finding.object == name || finding.next.contains(&close_command));
            app.output.print_item(&Finding::from(single_match("finding", &name, matches)?))?;
        }
        FindingCommand::Close { id, reason } => {
            app.client()?.close_finding(CloseFindingRequest { id: id.clone(), reason }).await?;
            app.output.print_note(&format!("{id} is closed"));
        }
    }
    Ok(ExitKind::Done)
}
