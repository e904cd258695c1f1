//! Runs a program with credentials in its environment or in files, either as a service or once as a job.

mod files;
mod sink;

use std::{
    convert::Infallible,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tokio::sync::mpsc;

pub use self::sink::OnRotation;
use self::{
    files::FieldFiles,
    sink::{ProgramSink, ValueDelivery},
};
use crate::{
    AgentError, Connector,
    child::{ChildAction, ChildRequest, ChildSupervisor, ProgramSpec, supervise},
    config::{DEFAULT_GRACE, warn_unnotified},
    error::SinkError,
    fetch::UNREGISTERED_INSTANCE,
    follow::{FeedFollower, FollowerOptions},
    host_name,
    instance::program_id,
    job,
    mapping::EnvMapping,
    value_sink::ValueSink as _,
};

/// How long to wait for the cluster at startup.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(30);
const SLOW_STARTUP: Duration = Duration::from_secs(5);

/// How a program receives its credentials.
pub struct ExecConfig {
    pub credentials: Vec<String>,
    pub on_rotation: OnRotation,
    /// If set, the fields are written to files in this directory, and the variables hold their paths.
    pub files: Option<PathBuf>,
    pub mappings: Vec<EnvMapping>,
    /// The program that must succeed before a new value is acknowledged.
    pub check: Option<String>,
    /// Without a check: how long the program takes to be ready. `None` means [`DEFAULT_GRACE`], counted
    /// from when the program listens on its former ports.
    pub grace: Option<Duration>,
}

/// Runs the program across rotations and returns its exit code. With a `consumer`, acknowledges each value and reports
/// the program's exit to the cluster. `instance` defaults to the hostname.
pub async fn run_service(
    connector: &impl Connector,
    config: ExecConfig,
    program: &ProgramSpec,
    consumer: Option<String>,
    instance: Option<String>,
) -> Result<u8, AgentError> {
    if config.on_rotation == OnRotation::Nothing
        && consumer.is_some()
        && config.check.is_none()
        && config.grace.is_none()
    {
        warn_unnotified(&config.credentials.join(", "), "use `--on-rotation signal NAME` or `--check`");
    }
    let can_switch = config.on_rotation != OnRotation::Nothing || config.files.is_some();
    let (sink, mut requests) = create_sink(config)?;
    let credentials = sink.credentials();
    let instance = if consumer.is_some() {
        instance.map_or_else(host_name, Ok)?
    } else if can_switch {
        UNREGISTERED_INSTANCE.to_owned()
    } else {
        // Without a name it starts with the current version even during a halt, because it could never leave the old one.
        String::new()
    };
    let words = program.argv.iter().map(|word| word.as_encoded_bytes());
    let options = FollowerOptions {
        instance,
        program: program_id(words.chain(credentials.iter().map(String::as_bytes))),
        acknowledges: consumer.is_some(),
        consumer,
        startup_timeout: Some(STARTUP_TIMEOUT),
    };
    let mut follower = FeedFollower::new(sink, options, 0, 0);
    let connect = || connector.connect();
    let mut supervisor = ChildSupervisor::new(program)?;
    let has_started = supervisor.started_flag();
    follower.is_stopping = supervisor.watch_stopping();
    let follow = async {
        follower.reserve_name(connector.addresses(), connect).await?;
        follower.run(connect).await
    };
    let outcome = tokio::select! {
        exit = supervisor.run(&mut requests) => exit,
        never = warn_if_slow(&has_started) => match never {},
        Err(error) = follow => Err(error),
    };
    follower.has_finished =
        outcome.as_ref().is_ok_and(|exit| exit.code == 0) && !supervisor.was_asked_to_stop();
    let failure = match &outcome {
        // Many programs log that they cannot connect, and exit with code 0.
        Ok(_) if follower.has_finished && follower.is_restarting_service() => Some(
            "the program exited with code 0 before it served (if it is meant to end, use `--job`)".to_owned(),
        ),
        Ok(exit) => exit.failure.clone(),
        // An invalid command line is not the fault of the credential version.
        Err(error) => has_started.load(Ordering::Relaxed).then(|| error.chain()),
    };
    match failure {
        // Report the crash at once, so that the next instance does not restart while the remaining processes are stopped.
        Some(detail) => tokio::join!(follower.report_crash(connect, &detail), supervisor.stop()).1?,
        None => follower.report_shutdown(connect).await,
    }
    Ok(outcome?.code)
}

/// Explains a slow start, because the follower reports an unreachable cluster only after [`STARTUP_TIMEOUT`].
async fn warn_if_slow(has_started: &AtomicBool) -> Infallible {
    tokio::time::sleep(SLOW_STARTUP).await;
    if !has_started.load(Ordering::Relaxed) {
        tracing::warn!("waiting for the cluster to deliver the first value; the program has not started yet");
    }
    std::future::pending().await
}

/// Runs the program once with the current values and returns its exit code. Only a revocation stops it. `warn`
/// receives a message for each job that could not be ended.
pub async fn run_job(
    connector: &impl Connector,
    config: ExecConfig,
    program: &ProgramSpec,
    name: &str,
    ttl: Option<Duration>,
    warn: fn(&str),
) -> Result<u8, AgentError> {
    let (sink, requests) = create_sink(config)?;
    let mut run = job::JobRun::new(connector, name, ttl);
    let result = run_until_revoked(&mut run, sink, supervise(program, requests)).await;
    run.end(warn).await;
    result
}

fn create_sink(config: ExecConfig) -> Result<(ProgramSink, mpsc::Receiver<ChildRequest>), AgentError> {
    let ExecConfig { mut credentials, on_rotation, files, mappings, check, grace } = config;
    // Duplicates would make the sink wait for more values than will arrive.
    credentials.sort();
    credentials.dedup();
    let (sender, requests) = mpsc::channel(1);
    let delivery = ValueDelivery {
        files: files.map(|dir| FieldFiles::create(&dir, &credentials)).transpose()?,
        credentials,
        on_rotation,
        mappings,
        awaits_ports: check.is_none() && grace.is_none(),
        check: check.into_iter().collect(),
        grace: grace.unwrap_or(DEFAULT_GRACE),
    };
    Ok((ProgramSink::new(delivery, sender), requests))
}

async fn run_until_revoked(
    run: &mut job::JobRun<'_, impl Connector>,
    mut sink: ProgramSink,
    program: impl Future<Output = Result<u8, AgentError>>,
) -> Result<u8, AgentError> {
    let values = run.start(&sink.credentials()).await?;
    sink.stage(&values.iter().collect::<Vec<_>>()).await?;
    let start_and_watch = async {
        let start = async {
            for value in &values {
                sink.deliver_value(value).await?;
            }
            std::future::pending::<Result<Infallible, SinkError>>().await
        };
        let revoked = tokio::select! {
            Err(error) = start => return Err(error),
            revoked = run.until_revoked() => revoked,
        };
        sink.request_action(ChildAction::Stop).await.map(|()| revoked)
    };
    tokio::select! {
        biased;
        code = program => code,
        revoked = start_and_watch => Err(revoked?),
    }
}
