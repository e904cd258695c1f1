//! `revolve job`: registers work that must not lose its login, so that rotations wait for it.

use agent::job::patiently;
use api::{
    document::{ConsumerJob, Span},
    v1::{EndJobRequest, ListJobsRequest, RenewJobRequest, StartJobRequest},
};
use clap::Subcommand;

use super::text;
use crate::{
    app::App,
    exit::{Exit, Outcome},
    query::unknown_answer,
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Start a job, which rotations wait for; read the login only after starting it
    Start {
        #[command(flatten)]
        job: Named,
        /// The job expires if it is not renewed or ended within this time [default: 1h]
        #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
        ttl: Option<Span>,
    },
    /// Report that a job is still running
    Renew(Named),
    /// End a job, so that rotations continue
    End {
        #[command(flatten)]
        job: Named,
        /// Reason, for the audit log; required unless the job is yours
        #[arg(long, value_parser = text())]
        reason: Option<String>,
    },
    /// List running jobs
    List {
        /// Only jobs that use this credential
        #[arg(long, value_parser = text())]
        credential: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub struct Named {
    /// Job name; concurrent runs need different names
    #[arg(value_parser = text())]
    name: String,
    /// The credential that the job uses
    #[arg(long, value_name = "NAME", value_parser = text())]
    credential: String,
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    let client = app.client()?;
    match verb {
        Verb::Start { job: Named { name, credential }, ttl } => {
            let request = StartJobRequest { credential, name, version: 0, ttl_ms: ttl.unwrap_or_default().0 };
            let started = patiently(async || client.start_job(request.clone()).await).await?;
            app.output.brief(&ConsumerJob::from(&started.job.ok_or_else(unknown_answer)?))?;
        }
        Verb::Renew(Named { name, credential }) => {
            let renewed = client.renew_job(RenewJobRequest { credential, name }).await?;
            app.output.brief(&ConsumerJob::from(&renewed.job.ok_or_else(unknown_answer)?))?;
        }
        Verb::End { job: Named { name, credential }, reason } => {
            let request =
                EndJobRequest { credential, name: name.clone(), reason: reason.unwrap_or_default() };
            client.end_job(request).await?;
            app.output.note(&format!("job `{name}` has ended"));
        }
        Verb::List { credential } => {
            let mut request =
                ListJobsRequest { credential: credential.unwrap_or_default(), ..Default::default() };
            let mut jobs = Vec::new();
            loop {
                let page = client.list_jobs(request.clone()).await?;
                jobs.extend(page.jobs.iter().map(ConsumerJob::from));
                request.page_token = page.next_page_token;
                if request.page_token.is_empty() {
                    break;
                }
            }
            app.output.list(&jobs)?;
        }
    }
    Ok(Exit::Done)
}
