//! `revolve exec`: runs a program with credentials in its environment or in files, and restarts it at each rotation.

mod files;
mod instance;
mod sink;

use std::{convert::Infallible, ffi::OsString, path::PathBuf, process::ExitCode, time::Duration};

use api::document::Span;
use clap::builder::NonEmptyStringValueParser;
use model::time::Time;
use tokio::sync::mpsc;

use self::{
    files::FieldFiles,
    instance::InstanceName,
    sink::{OnRotation, ProgramSink, ValueDelivery},
};
use super::{
    child::{ChildRequest, Order, Program, Supervisor, supervise},
    config::{GRACE, signal},
    follow::{Follower, Identity},
    job, lease,
    mapping::EnvMapping,
    program::is_executable,
    proof::Door,
    value_sink::{SinkError, ValueSink as _},
    warn_unnotified,
};
use crate::{
    app::{self, App},
    command::lease::LeaseOptions,
    exit::CommandError,
    output::Output,
    settings::{Flags, Settings},
};

/// How long to wait for the cluster at startup.
const PATIENCE: Duration = Duration::from_secs(30);

/// Run a program with credentials in its environment, and restart it at each rotation
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("logins").args(["lease", "step"]).multiple(true))]
pub struct Args {
    /// The credential, whose fields become variables such as ORDERS_DB_PASSWORD; may be repeated
    #[arg(long, value_name = "NAME", required_unless_present_any = ["lease", "task"], value_parser = NonEmptyStringValueParser::new())]
    credential: Vec<String>,
    /// Use a temporary login that is revoked when the program exits; sets LEASE_USERNAME, LEASE_PASSWORD …
    #[arg(long, value_name = "TARGET/ROLE", requires = "task", value_parser = leased,
        conflicts_with_all = ["credential", "consumer", "files"])]
    lease: Option<(String, String)>,
    /// The task of the lease; without --lease, the program gets all logins of --step
    #[arg(long, requires = "logins", conflicts_with_all = ["credential", "consumer", "files", "job"],
        value_parser = NonEmptyStringValueParser::new())]
    task: Option<String>,
    /// With --task: authenticate with a workload token, such as a pipeline's
    #[arg(long, value_name = "FILE", requires = "task")]
    proof: Option<PathBuf>,
    #[command(flatten)]
    lease_options: LeaseOptions,
    /// Run once as a job with this name; rotations wait for it until it exits or sends no heartbeat for --ttl [default: 1m]
    #[arg(long, value_name = "NAME", value_parser = job::name,
        conflicts_with_all = ["lease", "consumer", "on_rotation", "identity", "step"])]
    job: Option<String>,
    /// Acknowledge each new value as this consumer, once the program runs with it
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    consumer: Option<String>,
    /// Name of this consumer instance [default: the hostname]
    #[arg(long, value_name = "NAME", requires = "consumer")]
    instance: Option<String>,
    /// Action at a rotation: restart, signal NAME, or nothing
    #[arg(long, value_name = "ACTION", num_args = 1..=2, default_value = "restart")]
    on_rotation: Vec<String>,
    /// Health check that must pass before a new value is acknowledged
    #[arg(long, value_name = "PROGRAM", requires = "consumer")]
    check: Option<String>,
    /// Without a check: how long the program takes to be ready after a restart or signal [default: 10s]
    #[arg(long, value_name = "SPAN", requires = "consumer", conflicts_with = "check")]
    grace: Option<Span>,
    /// Write the fields to temporary files in this directory; ORDERS_DB_PASSWORD_FILE and so on hold the paths
    #[arg(long, value_name = "DIR")]
    files: Option<PathBuf>,
    /// Another variable for a field or a template, such as DATABASE_URL=url or 'AUTH={{username}}:{{password}}'; with several
    /// credentials, DATABASE_URL=orders-db.url
    #[arg(long, value_name = "VARIABLE=FIELD")]
    env: Vec<EnvMapping>,
    /// How long the program's processes may take to exit after SIGTERM before they are killed [default: 30s]
    #[arg(long, value_name = "SPAN")]
    kill_after: Option<Span>,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
}

pub async fn run(flags: &Flags, args: Args) -> Result<ExitCode, CommandError> {
    let on_rotation = args.on_rotation()?;
    if let Some(check) = args.check.as_ref().filter(|check| !is_executable(check)) {
        let message = format!("the check `{check}` is not an executable program");
        return Err(CommandError::usage(
            message,
            "set `--check` to the path of a program, without arguments",
        ));
    }
    let settings = Settings::gather(flags)?;
    let app = App { output: Output::new(settings.format, app::now()), settings };
    let duration = |span: Span| Duration::from_millis(span.0);
    let program = Program { words: args.program, kill_after: args.kill_after.map(duration) };
    if let Some(task) = args.task {
        let clients = Door::new(&app, args.proof, args.lease_options.identity.clone());
        return lease::run(&clients, task, args.lease, args.lease_options, &args.env, &program).await;
    }
    if on_rotation == OnRotation::Nothing
        && args.consumer.is_some()
        && args.check.is_none()
        && args.grace.is_none()
    {
        warn_unnotified(&args.credential.join(", "), "use `--on-rotation signal NAME` or `--check`");
    }
    // Duplicates would make the sink wait for more values than will arrive.
    let mut credentials = args.credential;
    credentials.sort();
    credentials.dedup();
    let (sender, requests) = mpsc::channel(1);
    let delivery = ValueDelivery {
        files: args.files.as_deref().map(|dir| FieldFiles::make(dir, &credentials)).transpose()?,
        credentials: credentials.clone(),
        on_rotation,
        mappings: args.env,
        check: args.check.into_iter().collect(),
        grace: args.grace.map_or(GRACE, duration),
    };
    let sink = ProgramSink::new(delivery, sender);
    if let Some(name) = &args.job {
        let mut run = job::Run::new(&app, name, args.lease_options.ttl);
        let result = run_job(&mut run, sink, supervise(&program, requests)).await;
        run.end().await;
        return result;
    }
    let instance = match (args.instance, &args.consumer) {
        (None, Some(consumer)) => InstanceName::reserve(&(&app.settings.addresses, consumer, &credentials))?,
        (name, _) => InstanceName::given(name.unwrap_or_default()),
    };
    let identity = Identity {
        instance: instance.name.clone(),
        acknowledges: args.consumer.is_some(),
        consumer: args.consumer,
        patience: Some(PATIENCE),
    };
    run_service(&app, Follower::new(sink, identity, 0, Time::default()), &program, requests).await
}

/// Runs the program across rotations, and reports its exit to the cluster.
async fn run_service(
    app: &App,
    mut follower: Follower<ProgramSink>,
    program: &Program,
    mut requests: mpsc::Receiver<ChildRequest>,
) -> Result<ExitCode, CommandError> {
    let connect = || app.client();
    let mut supervisor = Supervisor::new(program)?;
    let outcome = tokio::select! {
        exit = supervisor.run(&mut requests) => exit,
        Err(error) = follower.run(connect) => Err(error),
    };
    let failure = match &outcome {
        Ok(exit) => exit.failure.clone(),
        // An invalid command line is not the fault of the credential version.
        Err(error) => supervisor.has_started().then(|| error.chain()),
    };
    match failure {
        // The next instance must not get its turn while the remaining processes are being stopped.
        Some(detail) => tokio::join!(follower.report_crash(connect, &detail), supervisor.stop()).1?,
        None => follower.leave(connect).await,
    }
    Ok(ExitCode::from(outcome?.code))
}

/// Runs the program once with the current values. Only a revocation stops it.
async fn run_job(
    run: &mut job::Run<'_>,
    mut sink: ProgramSink,
    program: impl Future<Output = Result<u8, CommandError>>,
) -> Result<ExitCode, CommandError> {
    let values = run.start(&sink.credentials()).await?;
    sink.stage(&values.iter().collect::<Vec<_>>()).await?;
    let start_and_watch = async {
        let start = async {
            for value in &values {
                sink.give(value).await?;
            }
            std::future::pending::<Result<Infallible, SinkError>>().await
        };
        let revoked = tokio::select! {
            Err(error) = start => return Err(error),
            revoked = run.until_revoked() => revoked,
        };
        sink.order(Order::Stop).await.map(|()| revoked)
    };
    tokio::select! {
        biased;
        code = program => Ok(ExitCode::from(code?)),
        revoked = start_and_watch => Err(revoked?),
    }
}

impl Args {
    fn on_rotation(&self) -> Result<OnRotation, CommandError> {
        let invalid = |message: String, next: &str| Err(CommandError::usage(message, next));
        let words = self.on_rotation.join(" ");
        let words: Vec<&str> = words.split([' ', ':']).collect();
        let action = match words.as_slice() {
            ["restart"] => return Ok(OnRotation::Restart),
            ["signal", name] => match signal(name) {
                Ok(signal) => OnRotation::Signal(signal),
                Err(error) => return invalid(error.to_string(), "use `--on-rotation signal HUP`"),
            },
            ["nothing"] => OnRotation::Nothing,
            _ => {
                let message = format!("`{}` is not an action", words.join(" "));
                return invalid(message, "use `restart`, `signal HUP` or `nothing`");
            }
        };
        // The program would keep the old value, which is about to be retired.
        if self.files.is_none() && (self.consumer.is_some() || action != OnRotation::Nothing) {
            let message = "the environment of a running program cannot be changed";
            return invalid(message.to_owned(), "use `--on-rotation restart`, or files with `--files DIR`");
        }
        Ok(action)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("expected TARGET/ROLE, such as pg-main/readonly")]
struct LeaseFlagError;

fn leased(text: &str) -> Result<(String, String), LeaseFlagError> {
    match text.split_once('/') {
        Some((target, role)) if !target.is_empty() && !role.is_empty() => {
            Ok((target.to_owned(), role.to_owned()))
        }
        _ => Err(LeaseFlagError),
    }
}
