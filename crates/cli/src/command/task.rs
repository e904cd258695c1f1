//! `revolve task`: multi-step work with leases for each step.

mod calls;

use std::{collections::BTreeMap, path::PathBuf};

use anyhow::{Context as _, bail};
use api::v1::{
    DeclareTaskRequest, EndLeasesRequest, EnterStepRequest, ListTasksRequest, StartTaskRequest, TaskLogin,
    TaskStep,
};
use clap::Subcommand;
use document::{LeaseIssued, Span, Task};

use super::non_empty;
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind, GATED_LOGINS_HINT},
    query::single_match,
    token_exchange::ClientFactory,
};

#[derive(Debug, Subcommand)]
pub enum TaskCommand {
    /// Start a task whose steps have their own logins
    Start(StartTaskArgs),
    /// Declare a task for another identity, which can then only enter its steps
    Declare(DeclareTaskArgs),
    /// End the current step and show the next step's logins once
    Step {
        /// The task
        #[arg(value_parser = non_empty())]
        name: String,
        /// The step to enter
        #[arg(value_parser = non_empty())]
        step: String,
        #[command(flatten)]
        proof: ProofArgs,
    },
    /// Complete a task and its subtasks, and revoke their logins
    Complete {
        /// The task
        #[arg(value_parser = non_empty())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, default_value = "done", value_parser = non_empty())]
        reason: String,
        #[command(flatten)]
        proof: ProofArgs,
    },
    /// Print the signed receipt of a task; exit 2 unless each login is proven to be revoked
    Receipt(super::task_receipt::GetReceiptArgs),
    /// Show the calls that a task made through gates
    Calls(calls::TaskCallsArgs),
    /// List tasks by name
    List {
        /// Only open tasks
        #[arg(long)]
        open: bool,
    },
    /// Show a task and its steps
    Get {
        /// Task name
        #[arg(value_parser = non_empty())]
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct StartTaskArgs {
    /// Task name
    #[arg(value_parser = non_empty())]
    name: String,
    /// A step and its logins, such as load=warehouse/writer,pg-main/readonly; repeat for each step, in order
    #[arg(long = "step", value_name = "NAME=TARGET/ROLE,…", required = true, value_parser = parse_step)]
    steps: Vec<(String, Vec<(String, String)>)>,
    /// Identity that runs the task [default: your token's]
    #[arg(long, value_parser = non_empty())]
    identity: Option<String>,
    /// Start it as a subtask of this task of yours
    #[arg(long = "parent", alias = "part-of", value_name = "TASK", value_parser = non_empty(), requires = "identity")]
    parent: Option<String>,
    /// The person on whose behalf the task runs
    #[arg(long, value_name = "PERSON", value_parser = non_empty())]
    on_behalf_of: Option<String>,
    /// Maximum lifetime [default: 24h]
    #[arg(long = "ttl", alias = "lasts", value_name = "SPAN", value_parser = Span::parse_nonzero)]
    ttl: Option<Span>,
}

#[derive(Debug, clap::Args)]
pub struct DeclareTaskArgs {
    /// Task name
    #[arg(value_parser = non_empty())]
    name: String,
    /// Identity that runs the task
    #[arg(long, value_parser = non_empty())]
    identity: String,
    /// A step and its logins, such as load=warehouse/writer,pg-main/readonly; repeat for each step, in order
    #[arg(long = "step", value_name = "NAME=TARGET/ROLE,…", required = true, value_parser = parse_step)]
    steps: Vec<(String, Vec<(String, String)>)>,
    /// A claim the workload's token must have: run_id=4711, /kubernetes.io/pod/name=report-x7; may be repeated
    #[arg(long = "claim", value_name = "NAME=VALUE", value_parser = parse_claim)]
    claims: Vec<(String, String)>,
    /// The person on whose behalf the task runs
    #[arg(long, value_name = "PERSON", value_parser = non_empty())]
    on_behalf_of: Option<String>,
    /// Maximum lifetime [default: 24h]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    ttl: Option<Span>,
    #[command(flatten)]
    proof: ProofArgs,
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct ProofArgs {
    /// Authenticate with a workload token, such as a pipeline's
    #[arg(long, value_name = "FILE")]
    proof: Option<PathBuf>,
}

impl ProofArgs {
    async fn client(self, app: &App) -> Result<revolve_client::Client, CommandError> {
        ClientFactory::new(app, self.proof, None).client().await
    }
}

fn parse_claim(text: &str) -> anyhow::Result<(String, String)> {
    let parts = text.split_once('=').filter(|(name, value)| !name.is_empty() && !value.is_empty());
    let (name, value) = parts.context("expected NAME=VALUE, such as run_id=4711")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses `load=warehouse/writer,pg-main/readonly`.
fn parse_step(text: &str) -> anyhow::Result<(String, Vec<(String, String)>)> {
    let (name, logins) = text.split_once('=').unwrap_or((text, ""));
    let parse_login = |login: &str| {
        let (target, role) =
            login.split_once('/').filter(|(target, role)| !target.is_empty() && !role.is_empty())?;
        Some((target.to_owned(), role.to_owned()))
    };
    let logins = logins.split(',').filter(|login| !login.is_empty()).map(|login| {
        parse_login(login)
            .with_context(|| format!("`{login}` is not TARGET/ROLE, such as `pg-main/readonly`"))
    });
    let logins = logins.collect::<Result<Vec<_>, _>>()?;
    if name.is_empty() {
        bail!("`{text}` has no step name: write it as `load=warehouse/writer`");
    }
    Ok((name.to_owned(), logins))
}

pub async fn run(app: &App, verb: TaskCommand) -> CommandResult {
    match verb {
        TaskCommand::Start(start) => {
            let StartTaskArgs { name, steps, identity, parent, on_behalf_of, ttl } = start;
            let first_step = steps.first().map(|(name, _)| name.clone()).unwrap_or_default();
            let request = StartTaskRequest {
                name: name.clone(),
                identity: identity.unwrap_or_default(),
                steps: steps_to_wire(steps),
                parent: parent.unwrap_or_default(),
                on_behalf_of: on_behalf_of.unwrap_or_default(),
                lasts_ms: ttl.unwrap_or_default().0,
            };
            app.client()?.start_task(request).await?;
            app.output.print_note(&format!(
                "begun; get the first logins with `revolve task step {name} {first_step}`"
            ));
        }
        TaskCommand::Declare(args) => declare_task(app, args).await?,
        TaskCommand::Step { name, step, proof } => {
            let client = proof.client(app).await?;
            let logins = client.enter_step(EnterStepRequest { task: name, step }).await?.logins;
            let logins: Vec<LeaseIssued> = logins.into_iter().map(LeaseIssued::from).collect();
            if logins.is_empty() {
                app.output.print_note(&format!(
                    "the step is entered, and no login was handed out; {GATED_LOGINS_HINT}"
                ));
                app.output.print_text(&logins, "")?;
            } else {
                app.output.print_note("these logins are shown once, now; they end with the step");
                app.output.print_list(&logins)?;
            }
        }
        TaskCommand::Complete { name, reason, proof } => {
            let client = proof.client(app).await?;
            client.end_leases(EndLeasesRequest { task: name, reason, ..Default::default() }).await?;
            app.output.print_note("its logins are ending; see `revolve lease list`");
        }
        TaskCommand::Receipt(args) => return super::task_receipt::run_get(app, args).await,
        TaskCommand::Calls(args) => return calls::run(app, args).await,
        TaskCommand::List { open } => app.output.print_list(&fetch_tasks(app, open).await?)?,
        TaskCommand::Get { name } => {
            let matches = fetch_tasks(app, false).await?.into_iter().filter(|task| task.name == name);
            app.output.print_item(&single_match("task", &name, matches)?)?;
        }
    }
    Ok(ExitKind::Done)
}

async fn fetch_tasks(app: &App, open_only: bool) -> Result<Vec<Task>, CommandError> {
    let client = app.client()?;
    let (mut tasks, mut page_token) = (Vec::new(), String::new());
    loop {
        let page = client.list_tasks(ListTasksRequest { open_only, limit: 0, page_token }).await?;
        tasks.extend(page.tasks.iter().map(Task::from));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(tasks);
        }
    }
}

async fn declare_task(app: &App, args: DeclareTaskArgs) -> Result<(), CommandError> {
    let DeclareTaskArgs { name, identity, steps, claims: claim_flags, on_behalf_of, ttl, proof } = args;
    let mut claims = BTreeMap::new();
    for (claim, value) in claim_flags {
        if claims.insert(claim.clone(), value).is_some() {
            return Err(CommandError::usage(
                format!("claim `{claim}` is given twice"),
                "give each claim one value",
            ));
        }
    }
    let first_step = steps.first().map(|(name, _)| name.as_str()).unwrap_or_default();
    let next = format!("declared; `{identity}` begins with `revolve exec --task {name} --step {first_step}`");
    let request = DeclareTaskRequest {
        name,
        identity,
        steps: steps_to_wire(steps),
        on_behalf_of: on_behalf_of.unwrap_or_default(),
        ttl_ms: ttl.unwrap_or_default().0,
        claims,
    };
    proof.client(app).await?.declare_task(request).await?;
    app.output.print_note(&next);
    Ok(())
}

fn steps_to_wire(steps: Vec<(String, Vec<(String, String)>)>) -> Vec<TaskStep> {
    let login = |(target, role)| TaskLogin { target, role };
    let step =
        |(name, logins): (String, Vec<_>)| TaskStep { name, logins: logins.into_iter().map(login).collect() };
    steps.into_iter().map(step).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_parsed_with_its_logins() {
        let login = |target: &str, role: &str| (target.to_owned(), role.to_owned());
        let both = vec![login("warehouse", "writer"), login("pg-main", "readonly")];
        assert_eq!(parse_step("load=warehouse/writer,pg-main/readonly").unwrap(), ("load".to_owned(), both));
        assert_eq!(parse_step("check").unwrap(), ("check".to_owned(), Vec::new()));
        for invalid in ["=a/b", "load=a", "load=/b", "load=a/"] {
            assert!(parse_step(invalid).is_err(), "{invalid}");
        }
    }
}
