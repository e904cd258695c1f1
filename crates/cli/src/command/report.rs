//! `revolve report`: compliance controls and evidence.

use clap::{Subcommand, builder::PossibleValuesParser};
use document::Date;
use model::time::Time;
use server::evidence::DEFAULT_EVIDENCE_PERIOD;

use super::non_empty;
use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
    report::{ControlsReport, FRAMEWORKS, evidence, measures},
};

#[derive(Debug, Subcommand)]
pub enum ReportCommand {
    /// Show how the cluster measures up to the controls of compliance frameworks
    Controls {
        /// Only this framework
        #[arg(long, value_parser = PossibleValuesParser::new(FRAMEWORKS))]
        framework: Option<String>,
    },
    /// Export all records of one identity as a document
    Evidence {
        /// Identity name
        #[arg(long, value_parser = non_empty())]
        identity: String,
        /// Start date [default: 90 days ago]
        #[arg(long, value_name = "DATE")]
        from: Option<Date>,
    },
}

pub async fn run(app: &App, verb: ReportCommand) -> CommandResult {
    let (client, now) = (app.client()?, app.output.now());
    match verb {
        ReportCommand::Controls { framework } => {
            let measured = measures::collect_measures(&client, now).await?;
            app.output.print_view(&ControlsReport::new(framework.as_deref(), &measured))?;
        }
        ReportCommand::Evidence { identity, from } => {
            let from =
                from.map_or(Time(now.0.saturating_sub(DEFAULT_EVIDENCE_PERIOD.0)), |from| Time(from.0));
            app.output.print_view(&evidence::collect_evidence(&client, &identity, from, now).await?)?;
        }
    }
    Ok(ExitKind::Done)
}
