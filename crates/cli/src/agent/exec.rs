//! `revolve exec`: a program with the values of credentials in its environment or in files, started again at each rotation.

mod files;
mod instance;
mod sink;

use std::{convert::Infallible, ffi::OsString, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Result;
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
    value_sink::ValueSink as _,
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
    /// Use a temporary login that ends with the program; sets LEASE_USERNAME, LEASE_PASSWORD …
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
    wanted: LeaseOptions,
    /// Run it once as a job with this name: rotations wait for it; it counts as dead after --ttl of silence [default: 1m]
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
    /// Write the fields to temporary files in this folder; ORDERS_DB_PASSWORD_FILE and so on hold the paths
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
            "give `--check` the path of one program, without arguments",
        ));
    }
    let settings = Settings::gather(flags)?;
    let app = App { output: Output::new(settings.format, app::now()), settings };
    let duration = |span: Span| Duration::from_millis(span.0);
    let program = Program { words: args.program, kill_after: args.kill_after.map(duration) };
    if let Some(task) = args.task {
        let door = Door::new(&app, args.proof, args.wanted.identity.clone());
        return lease::run(&door, task, args.lease, args.wanted, &args.env, &program).await;
    }
    if on_rotation == OnRotation::Nothing
        && args.consumer.is_some()
        && args.check.is_none()
        && args.grace.is_none()
    {
        warn_unnotified(&args.credential.join(", "), "use `--on-rotation signal NAME` or `--check`");
    }
    // A credential that is named twice would be waited for twice.
    let mut credentials = args.credential;
    credentials.sort();
    credentials.dedup();
    let (orders, ordered) = mpsc::channel(1);
    let delivery = ValueDelivery {
        files: args.files.as_deref().map(|folder| FieldFiles::make(folder, &credentials)).transpose()?,
        credentials: credentials.clone(),
        on_rotation,
        mappings: args.env,
        check: args.check.into_iter().collect(),
        grace: args.grace.map_or(GRACE, duration),
    };
    let sink = ProgramSink::new(delivery, orders);
    if let Some(name) = &args.job {
        let mut run = job::Run::new(&app, name, args.wanted.ttl);
        let ended = run_job(&mut run, sink, supervise(&program, ordered)).await;
        run.end().await;
        return ended;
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
    run_service(&app, Follower::new(sink, identity, 0, Time::default()), &program, ordered).await
}

/// Runs the program through rotations, and reports to the cluster how it has ended.
async fn run_service(
    app: &App,
    mut follower: Follower<ProgramSink>,
    program: &Program,
    mut orders: mpsc::Receiver<ChildRequest>,
) -> Result<ExitCode, CommandError> {
    let connect = || app.client();
    let mut supervisor = Supervisor::new(program)?;
    let outcome = tokio::select! {
        exit = supervisor.run(&mut orders) => exit,
        Err(error) = follower.run(connect) => Err(error),
    };
    let failure = match &outcome {
        Ok(exit) => exit.failure.clone(),
        // A wrong command line says nothing about the version.
        Err(error) => supervisor.has_started().then(|| error.chain()),
    };
    match failure {
        // The next instance must not get its turn while the remaining processes are being stopped.
        Some(detail) => tokio::join!(follower.report_crash(connect, &detail), supervisor.stop()).1?,
        None => follower.leave(connect).await,
    }
    Ok(ExitCode::from(outcome?.code))
}

/// Runs the program once with the values of the moment. Only a revocation stops it.
async fn run_job(
    run: &mut job::Run<'_>,
    mut sink: ProgramSink,
    program: impl Future<Output = Result<u8, CommandError>>,
) -> Result<ExitCode, CommandError> {
    let values = run.start(&sink.credentials()).await?;
    sink.stage(&values.iter().collect::<Vec<_>>()).await?;
    let attend = async {
        let start = async {
            for value in &values {
                sink.give(value).await?;
            }
            std::future::pending::<Result<Infallible>>().await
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
        revoked = attend => Err(revoked?),
    }
}

impl Args {
    fn on_rotation(&self) -> Result<OnRotation, CommandError> {
        let wrong = |message: String, next: &str| Err(CommandError::usage(message, next));
        let words = self.on_rotation.join(" ");
        let words: Vec<&str> = words.split([' ', ':']).collect();
        let action = match words.as_slice() {
            ["restart"] => return Ok(OnRotation::Restart),
            ["signal", name] => match signal(name) {
                Ok(signal) => OnRotation::Signal(signal),
                Err(message) => return wrong(message, "write `--on-rotation signal HUP`"),
            },
            ["nothing"] => OnRotation::Nothing,
            _ => {
                let message = format!("`{}` is not an action", words.join(" "));
                return wrong(message, "use `restart`, `signal HUP` or `nothing`");
            }
        };
        // The program would keep the old value, which is about to be retired.
        if self.files.is_none() && (self.consumer.is_some() || action != OnRotation::Nothing) {
            let message = "the environment of a running program cannot be changed";
            return wrong(message.to_owned(), "use `--on-rotation restart`, or files with `--files DIR`");
        }
        Ok(action)
    }
}

fn leased(text: &str) -> Result<(String, String), String> {
    match text.split_once('/') {
        Some((target, role)) if !target.is_empty() && !role.is_empty() => {
            Ok((target.to_owned(), role.to_owned()))
        }
        _ => Err("write it like pg-main/readonly".to_owned()),
    }
}
