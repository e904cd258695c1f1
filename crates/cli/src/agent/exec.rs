//! `revolve exec`: a program with the values of credentials in its environment or in files, started again at each rotation.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    ffi::OsString,
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, Result};
use api::document::Span;
use clap::builder::NonEmptyStringValueParser;
use model::time::Time;
use nix::sys::signal::Signal;
use secrecy::SecretString;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    child::{ChildRequest, Order, supervise},
    config::{CHECK_WITHIN, GRACE, host_name, signal},
    follow::{Follower, Identity},
    job, lease, program,
    proof::Door,
    value::{Value, variable},
    value_sink::{InstalledValue, ValueSink},
    write::{self, Access},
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
const PRIVATE: Access = Access { mode: 0o600, owner: None, group: None };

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
    /// Another variable for a field, such as PGPASSWORD=password; with several credentials, PGPASSWORD=orders-db.password
    #[arg(long, value_name = "VARIABLE=FIELD", value_parser = mapping)]
    env: Vec<(String, String)>,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OnRotation {
    Restart,
    Signal(Signal),
    Nothing,
}

struct User {
    names: Vec<String>,
    values: BTreeMap<String, Value>,
    on_rotation: OnRotation,
    files: Option<Files>,
    variables: Vec<(String, String)>,
    orders: mpsc::Sender<ChildRequest>,
    is_running: bool,
    /// The values last passed to the program.
    given: BTreeMap<String, Value>,
    in_use: BTreeMap<String, u32>,
    check: Vec<String>,
    grace: Duration,
    /// When the grace period ends.
    ready_at: Option<Instant>,
}

/// The folder of field files. Dropping it deletes them.
struct Files {
    folder: PathBuf,
    names: Vec<String>,
    was_made: bool,
}

pub async fn run(flags: &Flags, args: Args) -> Result<ExitCode, CommandError> {
    let on_rotation = args.on_rotation()?;
    let settings = Settings::gather(flags)?;
    let app = App { output: Output::new(settings.format, app::now()), settings };
    if let Some(task) = args.task {
        let door = Door::new(&app, args.proof, args.wanted.identity.clone());
        return lease::run(&door, task, args.lease, args.wanted, &args.env, &args.program).await;
    }
    let identity = Identity {
        instance: args.instance.clone().map_or_else(host_name, Ok)?,
        acknowledges: args.consumer.is_some(),
        consumer: args.consumer.clone(),
        patience: Some(PATIENCE),
    };
    let files = args.files.as_deref().map(|folder| Files::make(folder, &args.credential)).transpose()?;
    let (orders, ordered) = mpsc::channel(1);
    let user = User {
        names: args.credential,
        values: BTreeMap::new(),
        on_rotation,
        files,
        variables: args.env,
        orders,
        is_running: false,
        given: BTreeMap::new(),
        in_use: BTreeMap::new(),
        check: args.check.into_iter().collect(),
        grace: args.grace.map_or(GRACE, |span| Duration::from_millis(span.0)),
        ready_at: None,
    };
    if let Some(name) = &args.job {
        let mut run = job::Run::new(&app, name, args.wanted.ttl);
        let ended = run_job(&mut run, user, supervise(&args.program, ordered)).await;
        run.end().await;
        return ended;
    }
    let mut follower = Follower::new(user, identity, 0, Time::default());
    tokio::select! {
        code = supervise(&args.program, ordered) => Ok(ExitCode::from(code?)),
        ended = follower.run(|| app.client()) => match ended {
            Err(error) => Err(error),
            Ok(never) => match never {},
        },
    }
}

/// Runs the program once with the values of the moment. Only a revocation stops it.
async fn run_job(
    run: &mut job::Run<'_>,
    mut user: User,
    program: impl Future<Output = Result<u8, CommandError>>,
) -> Result<ExitCode, CommandError> {
    let values = run.start(&user.names).await?;
    let attend = async {
        let start = async {
            for value in &values {
                user.give(value).await?;
            }
            std::future::pending::<Result<Infallible>>().await
        };
        let revoked = tokio::select! {
            Err(error) = start => return Err(error),
            revoked = run.until_revoked() => revoked,
        };
        user.order(Order::Stop).await.map(|()| revoked)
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

impl User {
    async fn give(&mut self, value: &Value) -> Result<()> {
        if let Some(files) = &self.files {
            files.write(value)?;
        }
        self.values.insert(value.credential.clone(), value.clone());
        if self.values.len() < self.names.len() {
            return Ok(());
        }
        if !self.has_all_values() {
            self.hand_over().await?;
        }
        if !self.check.is_empty() {
            let hook_env = [
                ("REVOLVE_CREDENTIAL", value.credential.clone()),
                ("REVOLVE_VERSION", value.version.to_string()),
            ];
            program::check(&self.check, &hook_env, CHECK_WITHIN).await.map_err(anyhow::Error::msg)?;
        }
        self.in_use = self.values.values().map(|value| (value.credential.clone(), value.version)).collect();
        Ok(())
    }

    /// Whether the program runs with these values already. A version may come again, or be the same as another.
    fn has_all_values(&self) -> bool {
        let is_given = |(name, value): (&String, &Value)| {
            self.given.get(name).is_some_and(|given| given.is_same_as(value))
        };
        self.is_running && self.values.iter().all(is_given)
    }

    /// Starts the program with the values, or signals it.
    async fn hand_over(&mut self) -> Result<()> {
        let order = match (self.on_rotation, self.is_running) {
            (OnRotation::Restart, true) => Some(Order::Start(self.environment()?)),
            // A field that `--env` misspells will never come, and no program is running that could be kept.
            (_, false) => {
                Some(self.environment().map_or_else(|error| Order::Fail(error.into()), Order::Start))
            }
            (OnRotation::Signal(signal), true) => Some(Order::Signal(signal)),
            (OnRotation::Nothing, true) => None,
        };
        // The caller may cancel this future and retry.
        if let Some(order) = order {
            self.order(order).await?;
        }
        if std::mem::replace(&mut self.is_running, true) {
            self.ready_at = Some(Instant::now() + self.grace);
            let versions: Vec<String> = self.values.values().map(|value| format!("{value:?}")).collect();
            tracing::info!("the program has {}", versions.join(", "));
        }
        self.given = self.values.clone();
        Ok(())
    }

    async fn take_away(&mut self, credential: &str) -> Result<()> {
        if !self.values.contains_key(credential) {
            return Ok(());
        }
        if let Some(files) = &self.files {
            files.remove(credential)?;
        }
        match self.on_rotation {
            OnRotation::Restart => {
                tracing::warn!(
                    credential,
                    "the value is revoked: the program is stopped until there is another"
                );
                self.order(Order::Stop).await?;
                self.is_running = false;
            }
            OnRotation::Signal(signal) => self.order(Order::Signal(signal)).await?,
            OnRotation::Nothing => {}
        }
        self.values.remove(credential);
        self.given.remove(credential);
        Ok(())
    }

    /// Waits until the program has done it. When it ends instead, so does this process.
    async fn order(&self, order: Order) -> Result<()> {
        let (done, carried_out) = oneshot::channel();
        self.orders.send((order, done)).await.ok().context("the program has ended")?;
        carried_out.await.context("the program has ended")
    }

    /// All variables: the fields, or the files that hold them.
    fn environment(&self) -> Result<Vec<(String, SecretString)>> {
        let mut variables = Vec::new();
        for value in self.values.values() {
            for (field, text) in value.fields() {
                let name = variable(&value.credential, field);
                variables.push(match &self.files {
                    Some(files) => (name + "_FILE", files.path(&value.credential, field).into()),
                    None => (name, text.into()),
                });
            }
        }
        for (name, field) in &self.variables {
            let (value, field) = self.find(field)?;
            let text = value.field(field)?;
            let file = self.files.as_ref().map(|files| files.path(&value.credential, field));
            variables.push((name.clone(), file.map_or_else(|| text.into(), Into::into)));
        }
        Ok(variables)
    }

    /// Resolves `password` or `orders-db.password` to a value and a field name.
    fn find<'a>(&'a self, field: &'a str) -> Result<(&'a Value, &'a str)> {
        let of = |value: &'a Value| Some((value, field.strip_prefix(&value.credential)?.strip_prefix('.')?));
        let mut values = self.values.values();
        let only = || values.next().filter(|_| self.names.len() == 1).map(|value| (value, field));
        self.values.values().find_map(of).or_else(only).with_context(|| {
            format!("`{field}` could be of any credential: write it like `{}.{field}`", self.names[0])
        })
    }
}

impl ValueSink for User {
    fn credentials(&self) -> Vec<String> {
        self.names.clone()
    }

    fn held(&self, credential: &str) -> Option<InstalledValue> {
        let version = self.values.get(credential)?.version;
        Some(InstalledValue { version, is_in_use: self.in_use.get(credential) == Some(&version) })
    }

    async fn take(&mut self, value: &Value) -> Result<(), String> {
        self.give(value).await.map_err(|error| format!("{error:#}"))
    }

    async fn lose(&mut self, credential: &str) -> Result<(), String> {
        self.take_away(credential).await.map_err(|error| format!("{error:#}"))
    }

    fn interrupts(&self, _: &str) -> bool {
        self.is_running && self.on_rotation == OnRotation::Restart
    }

    fn grace(&self, _: &str) -> Duration {
        let ready_at = self.ready_at.filter(|_| self.check.is_empty());
        ready_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()))
    }

    fn note_place(&mut self, _: u64, _: Time) {}
}

impl Files {
    fn make(folder: &Path, credentials: &[String]) -> Result<Self> {
        let shown = folder.display();
        let was_made = !folder.exists();
        let private = |path: &Path| fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        for credential in credentials {
            private(folder)
                .and_then(|()| private(&folder.join(credential)))
                .with_context(|| format!("the folder `{shown}` cannot be used"))?;
        }
        let folder =
            fs::canonicalize(folder).with_context(|| format!("the folder `{shown}` cannot be used"))?;
        Ok(Self { folder, names: credentials.to_vec(), was_made })
    }

    fn path(&self, credential: &str, field: &str) -> String {
        self.folder.join(credential).join(field).display().to_string()
    }

    fn write(&self, value: &Value) -> Result<()> {
        for (field, text) in value.fields() {
            write::put(Path::new(&self.path(&value.credential, field)), text, PRIVATE)?;
        }
        Ok(())
    }

    fn remove(&self, credential: &str) -> Result<()> {
        let folder = self.folder.join(credential);
        for entry in fs::read_dir(&folder)? {
            write::remove(&entry?.path())?;
        }
        Ok(())
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        for credential in &self.names {
            if let Err(error) = fs::remove_dir_all(self.folder.join(credential)) {
                tracing::error!(%error, "the values in `{}` cannot be removed", self.folder.display());
            }
        }
        if self.was_made {
            // Somebody may have put a file of their own there.
            let _ = fs::remove_dir(&self.folder);
        }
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

fn mapping(text: &str) -> Result<(String, String), String> {
    let (name, field) = text.split_once('=').ok_or("write it like PGPASSWORD=password")?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if name.is_empty() || !name.chars().all(is_plain) || field.is_empty() {
        return Err("write it like PGPASSWORD=password".to_owned());
    }
    Ok((name.to_owned(), field.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::{super::value::tests::version, *};

    #[tokio::test]
    async fn the_program_is_started_again_for_another_value_alone() {
        let (orders, mut ordered) = mpsc::channel(1);
        let mut user = User {
            names: vec!["orders-db".into()],
            values: BTreeMap::new(),
            on_rotation: OnRotation::Restart,
            files: None,
            variables: Vec::new(),
            orders,
            is_running: false,
            given: BTreeMap::new(),
            in_use: BTreeMap::new(),
            check: Vec::new(),
            grace: GRACE,
            ready_at: None,
        };
        let program = tokio::spawn(async move {
            let mut starts = 0;
            while let Some((order, done)) = ordered.recv().await {
                starts += u32::from(matches!(order, Order::Start(_)));
                done.send(()).unwrap();
            }
            starts
        });
        for (number, password) in [(1, "one"), (1, "one"), (2, "one")] {
            user.take(&version(number, password)).await.unwrap();
            assert_eq!(user.held("orders-db"), Some(InstalledValue { version: number, is_in_use: true }));
            assert!(user.grace("orders-db").is_zero(), "it had no other value");
        }
        // As after a restore, where a number may come again.
        user.take(&version(2, "two")).await.unwrap();
        assert!(!user.grace("orders-db").is_zero());
        drop(user);
        assert_eq!(program.await.unwrap(), 2);
    }
}
