//! `revolve report`: compliance controls and evidence.

use api::document::Date;
use clap::{Subcommand, builder::PossibleValuesParser};
use model::time::Time;
use server::evidence::USUAL_PERIOD;

use super::text;
use crate::{
    app::App,
    exit::{Exit, Outcome},
    report::{Controls, FRAMEWORKS, evidence, measures},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show measurements by framework control, with the command behind each
    Controls {
        /// Only this framework
        #[arg(long, value_parser = PossibleValuesParser::new(FRAMEWORKS))]
        framework: Option<String>,
    },
    /// Export all records of one identity as a document
    Evidence {
        /// Identity name
        #[arg(long, value_parser = text())]
        identity: String,
        /// Start date [default: 90 days ago]
        #[arg(long, value_name = "DATE")]
        from: Option<Date>,
    },
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    let (client, now) = (app.client()?, app.output.now());
    match verb {
        Verb::Controls { framework } => {
            let measured = measures::of(&client, now).await?;
            app.output.screen(&Controls::new(framework.as_deref(), &measured))?;
        }
        Verb::Evidence { identity, from } => {
            let from = from.map_or(Time(now.0.saturating_sub(USUAL_PERIOD.0)), |from| Time(from.0));
            app.output.screen(&evidence::gather(&client, &identity, from, now).await?)?;
        }
    }
    Ok(Exit::Done)
}
