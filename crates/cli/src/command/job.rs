//! `revolve job`: registers work that must not lose its login, so that rotations wait for it.

use agent::job::retry_job_start;
use api::v1::{EndJobRequest, ListJobsRequest, RenewJobRequest, StartJobRequest};
use clap::Subcommand;
use document::{ConsumerJob, Span};
use revolve_client::Client;

use super::non_empty;
use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
    query::{single_match, unexpected_response},
};

#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Start a job, which rotations wait for; read the login only after starting it
    Start {
        #[command(flatten)]
        job: JobNameArgs,
        /// The job expires if it is not renewed or ended within this time [default: 1h]
        #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
        ttl: Option<Span>,
    },
    /// Report that a job is still running
    Renew(JobNameArgs),
    /// End a job, so that rotations continue
    End {
        #[command(flatten)]
        job: JobNameArgs,
        /// Reason, for the audit log; required unless the job is yours
        #[arg(long, value_parser = non_empty())]
        reason: Option<String>,
    },
    /// List running jobs
    List {
        /// Only jobs that use this credential
        #[arg(long, value_parser = non_empty())]
        credential: Option<String>,
    },
    /// Show a running job
    Get {
        /// Job name
        #[arg(value_parser = non_empty())]
        name: String,
        /// The credential that the job uses, if several jobs have this name
        #[arg(long, value_parser = non_empty())]
        credential: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub struct JobNameArgs {
    /// Job name; concurrent runs need different names
    #[arg(value_parser = non_empty())]
    name: String,
    /// The credential that the job uses
    #[arg(long, value_name = "NAME", value_parser = non_empty())]
    credential: String,
}

pub async fn run(app: &App, verb: JobCommand) -> CommandResult {
    let client = app.client()?;
    match verb {
        JobCommand::Start { job: JobNameArgs { name, credential }, ttl } => {
            let request = StartJobRequest { credential, name, version: 0, ttl_ms: ttl.unwrap_or_default().0 };
            let started = retry_job_start(async || client.start_job(request.clone()).await).await?;
            app.output.print_summary(&ConsumerJob::from(&started.job.ok_or_else(unexpected_response)?))?;
        }
        JobCommand::Renew(JobNameArgs { name, credential }) => {
            let renewed = client.renew_job(RenewJobRequest { credential, name }).await?;
            app.output.print_summary(&ConsumerJob::from(&renewed.job.ok_or_else(unexpected_response)?))?;
        }
        JobCommand::End { job: JobNameArgs { name, credential }, reason } => {
            let request =
                EndJobRequest { credential, name: name.clone(), reason: reason.unwrap_or_default() };
            client.end_job(request).await?;
            app.output.print_note(&format!("job `{name}` has ended"));
        }
        JobCommand::List { credential } => app.output.print_list(&fetch_jobs(&client, credential).await?)?,
        JobCommand::Get { name, credential } => {
            let jobs = fetch_jobs(&client, credential).await?;
            app.output.print_item(single_match("job", &name, jobs.iter().filter(|job| job.name == name))?)?;
        }
    }
    Ok(ExitKind::Done)
}

async fn fetch_jobs(
    client: &Client,
    credential: Option<String>,
) -> Result<Vec<ConsumerJob>, revolve_client::Error> {
    let mut request = ListJobsRequest { credential: credential.unwrap_or_default(), ..Default::default() };
    let mut jobs = Vec::new();
    loop {
        let page = client.list_jobs(request.clone()).await?;
        jobs.extend(page.jobs.iter().map(ConsumerJob::from));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            return Ok(jobs);
        }
    }
}
