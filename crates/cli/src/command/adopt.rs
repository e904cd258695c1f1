//! `revolve adopt`: takes over a database login or an API key that an application already uses.

mod application;
mod from_store;
mod key;
mod questions;
mod server_setup;
pub mod undo;

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
};

use adopt::{AdoptError, AdoptedApplication, Adoption, DECLARED_KINDS, DEFAULT_INTERVAL};
use api::v1::{ApplyRequest, ListTokensRequest, Resource};
use document::{Change, Span, kind::Kind};
use model::{process::attempt::FailureClass, refusal::Code};
use revolve_client::Client;
use serde::Serialize;

use super::{non_empty, store_scan::ScanOptions, token::create_token_file};
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
    output::escape_line,
    query,
    show::change::prefixed_notes,
};

const USAGE: &str = "\
revolve adopt <URL|FILE> [--superuser <USER>] [OPTIONS]
       revolve adopt <KIND> --account <ACCOUNT> [--access <NAME=FILE>] [OPTIONS]
       revolve adopt --from-store <STORE> --secret <PATTERN> --owner <OWNER> [OPTIONS]";
const LOGIN_OR_KEY: &str = "For a database login or an API key";
const DATABASE: &str = "For a database login";
const KEY: &str = "For an API key";
const STORE: &str = "For the logins in a store";

#[derive(Debug, clap::Args)]
#[command(override_usage = USAGE)]
pub struct AdoptArgs {
    /// The application's connection string, such as postgres://app@db.example/shop; a .env file that has the login, as FILE or FILE#VARIABLE; or for an API key, a kind from `revolve target kinds`
    #[arg(value_name = "URL|FILE|KIND", required_unless_present = "from_store", conflicts_with_all = ["scan_options", "overlap"])]
    url: Option<String>,
    /// Team or person that is responsible for the login [default: ask]
    #[arg(long, value_parser = non_empty())]
    owner: Option<String>,
    /// Environment of the application
    #[arg(long, value_parser = non_empty(), default_value = "production")]
    environment: String,
    /// Interval between rotations
    #[arg(long, value_name = "SPAN", default_value = DEFAULT_INTERVAL, value_parser = Span::parse_nonzero)]
    every: Span,
    /// Show the statements and the YAML, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,

    /// User that may create users; it prepares the server and is not stored [default: postgres, root or default]
    #[arg(long, value_name = "USER", value_parser = non_empty(), help_heading = DATABASE)]
    superuser: Option<String>,
    /// File with the superuser's password [default: ask, or print the statements]
    #[arg(long, value_name = "FILE", help_heading = DATABASE)]
    superuser_password_file: Option<PathBuf>,
    /// Name of Revolve's own user at the server [default: revolve]
    #[arg(long, value_name = "USER", value_parser = non_empty(), help_heading = DATABASE)]
    admin_user: Option<String>,
    /// File with that user's password, if it exists already [default: create it]
    #[arg(long, value_name = "FILE", help_heading = DATABASE)]
    admin_password_file: Option<PathBuf>,

    /// The key's account, as `revolve target explain KIND` describes it; give two to alternate [default: ask]. For a store: the user of secrets that name none
    #[arg(long = "account", value_name = "ACCOUNT", value_parser = non_empty(), help_heading = KEY)]
    accounts: Vec<String>,
    /// File with a secret of Revolve's own access, such as token=admin.token; may be repeated [default: ask]
    #[arg(long, value_name = "NAME=FILE", help_heading = KEY)]
    access: Vec<String>,
    /// Use this existing target [default: create one]. For a store: the target of secrets that name no host
    #[arg(long, value_name = "NAME", conflicts_with_all = ["access", "param", "server_ca"], value_parser = non_empty(), help_heading = KEY)]
    target: Option<String>,

    /// File with the application's current password or key [default: ask]
    #[arg(long, value_name = "FILE", help_heading = LOGIN_OR_KEY)]
    password_file: Option<PathBuf>,
    /// Name of the credential and its other resources [default: the database's, user's or account's name]
    #[arg(long, value_parser = non_empty(), help_heading = LOGIN_OR_KEY)]
    name: Option<String>,
    /// Add the login to this application, which keeps its token [default: ask; in a script, create one]
    #[arg(long, value_name = "NAME", value_parser = non_empty(), conflicts_with = "from_store", help_heading = LOGIN_OR_KEY)]
    consumer: Option<String>,
    /// PEM file with the CA of the server
    #[arg(long, value_name = "FILE", help_heading = LOGIN_OR_KEY)]
    server_ca: Option<PathBuf>,
    /// Further target parameter, such as tls=disable; may be repeated
    #[arg(long, value_name = "NAME=VALUE", help_heading = LOGIN_OR_KEY)]
    param: Vec<String>,
    /// Directory for NAME.yaml and the application's token, NAME.token
    #[arg(long, value_name = "DIR", default_value = ".", help_heading = LOGIN_OR_KEY)]
    dir: PathBuf,

    /// Take over the secrets of this store that `--secret` selects, in place
    #[arg(long, value_name = "STORE", value_parser = non_empty(), requires_all = ["secrets", "owner"], help_heading = STORE)]
    #[arg(conflicts_with_all = ["url", "password_file", "access", "superuser", "superuser_password_file"])]
    #[arg(conflicts_with_all = ["admin_user", "admin_password_file", "name", "server_ca", "param", "dir"])]
    from_store: Option<String>,
    /// How long the old login keeps working after a rotation [default: 1d]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero, help_heading = STORE)]
    overlap: Option<Span>,
    #[command(flatten, next_help_heading = STORE)]
    scan: ScanOptions,
}

impl AdoptArgs {
    fn url_or_kind(&self) -> &str {
        self.url.as_deref().unwrap_or_default()
    }
}

/// The result for `-o json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AdoptResult<'a> {
    credential: &'a str,
    statements: &'a [String],
    yaml: &'a str,
    command: String,
}

pub async fn run(app: &App, args: AdoptArgs) -> CommandResult {
    if let Some(store) = &args.from_store {
        return from_store::run(app, &args, store).await;
    }
    let is_url_or_file = args.url_or_kind().contains([':', '@', '/', '=', '.', '#']);
    if !is_url_or_file {
        return key::run(app, &args).await;
    }
    if !args.accounts.is_empty() || !args.access.is_empty() || args.target.is_some() {
        return Err(CommandError::usage(
            "`--account`, `--access` and `--target` do not apply to a connection URL",
            "remove them, or name a kind from `revolve target kinds` in place of the URL",
        ));
    }
    let url = questions::parse_url(app, &args)?;
    let client = app.client()?;
    let existing = fetch_existing(&client).await?;
    let mut request = questions::complete_request(app, &args, url, &existing).await?;
    let setup_file = server_setup::SetupFile::open(&args.dir, &mut request)?;
    let user = escape_line(&request.url.user).to_string();
    let mut adoption = Adoption::inspect(request.clone(), &existing, app.output.now()).await?;
    let token_file = output_path(&args.dir, &adoption.application().name, "token");
    app.output
        .print_note(&format!("Connected to {}. The password of `{user}` works.", adoption.setup().product));
    if !args.dry_run {
        check_new_files(&args.dir, adoption.name(), adoption.application())?;
    }
    precheck(app, &client, &adoption, args.dry_run).await?;
    if args.dry_run {
        server_setup::print_statements(app, &adoption, adoption.statements());
    } else {
        adoption = server_setup::prepare(app, adoption, &existing, &setup_file, args.yes).await?;
    }
    let (name, command) =
        (adoption.name(), adoption.application().exec_command(&token_file.to_string_lossy()));
    let result =
        AdoptResult { credential: name, statements: adoption.statements(), yaml: adoption.yaml(), command };
    if args.dry_run {
        app.output.print_text(&result, adoption.yaml())?;
        return Ok(ExitKind::Done);
    }
    apply_resources(app, &client, adoption.batches()).await?;
    setup_file.remove()?;
    let exit = save_files(app, &client, &args.dir, &result, adoption.application()).await?;
    app.output.print_note(
        "\nThe application's login has not changed. Stop the application, and start it like this:\n",
    );
    app.output.print_text(&result, &format!("  {}\n", result.command))?;
    application::print_command_notes(app, adoption.application());
    app.output.print_note(&format!(
        "\nIt must read its login from the environment. Revolve keeps the old login until it sees the new one in use.\n\
         Use the same line for its workers and cron jobs. If a worker's tasks take over 30 seconds, add `--kill-after SPAN`.\n\
         If a cron job takes over ten seconds, use `--job NAME` in place of `--consumer`.\n\
         A rotation restarts it. To lose no request, run two or more replicas, and replace them one at a time.\n\
         Then run `revolve rotate {name}`. Revolve also rotates the login every {}.",
        args.every
    ));
    print_first_rotation(app, &client, &[name]).await;
    app.output.print_note(&format!("`revolve unadopt {name}` undoes all of this."));
    if let Some(note) = application::other_logins_note(&args, &request, adoption.application(), &existing) {
        app.output.print_note(&note);
    }
    Ok(exit)
}

/// Asks the cluster whether it would accept the adoption, and prints who could then read the login. A caller who may only
/// read can still see a dry run.
async fn precheck(
    app: &App,
    client: &Client,
    adoption: &Adoption,
    dry_run: bool,
) -> Result<(), CommandError> {
    let request = ApplyRequest { dry_run: true, compare_only: dry_run, ..Default::default() };
    let response =
        client.apply_resources(ApplyRequest { resources: adoption.precheck(), ..request.clone() }).await?;
    // Before the statements change the server, check that the caller may apply all resources. Other refusals are
    // ignored, because they may concern the second user's rights, which the statements have yet to grant.
    if !dry_run
        && !adoption.statements().is_empty()
        && let Err(error) =
            client.apply_resources(ApplyRequest { resources: adoption.batches().concat(), ..request }).await
        && error.refused().is_some_and(|refused| refused.code == Code::PermissionDenied.as_str())
    {
        return Err(error.into());
    }
    print_readers(app, &Vec::from_iter(response.changes.iter().map(Change::from)));
    Ok(())
}

fn print_readers(app: &App, changes: &[Change]) {
    if let Some(note) = adopt::readers_note(changes) {
        app.output.print_note(&escape_line(&note));
    }
}

/// The adoption is complete by now, so a failure here does not fail the command.
async fn print_first_rotation(app: &App, client: &Client, credentials: &[&str]) {
    let note = match query::fetch_all_resources(client, Kind::Schedule).await {
        Ok(schedules) => adopt::first_rotation_note(&schedules, credentials),
        Err(_) => Some("`revolve schedule list` shows when the first rotation is due.".to_owned()),
    };
    if let Some(note) = note {
        app.output.print_note(&note);
    }
}

fn check_new_files(dir: &Path, name: &str, application: &AdoptedApplication) -> Result<(), CommandError> {
    let [yaml_file, token_file] = ["yaml", "token"].map(|extension| output_path(dir, name, extension));
    if application.is_new() {
        check_writable(dir, [&yaml_file, &token_file])
    } else {
        check_writable(dir, [&yaml_file])
    }
}

/// Saves the login's resources, and either a new application's token or the changed consumer.
async fn save_files(
    app: &App,
    client: &Client,
    dir: &Path,
    result: &AdoptResult<'_>,
    application: &AdoptedApplication,
) -> CommandResult {
    let name = result.credential;
    save_yaml(app, result, &output_path(dir, name, "yaml"))?;
    if application.is_new() {
        return issue_token(app, client, name, &output_path(dir, name, "token")).await;
    }
    application::update_file(app, dir, application);
    Ok(ExitKind::Done)
}

async fn fetch_existing(client: &Client) -> Result<Vec<Resource>, CommandError> {
    let mut existing = Vec::new();
    for kind in DECLARED_KINDS {
        existing.extend(query::fetch_all_resources(client, kind).await?);
    }
    Ok(existing)
}

fn save_yaml(app: &App, result: &AdoptResult<'_>, yaml_file: &Path) -> Result<(), CommandError> {
    let name = result.credential;
    fs::write(yaml_file, result.yaml).map_err(|error| {
        let message =
            format!("`{name}` is adopted, but `{}` could not be written: {error}", yaml_file.display());
        CommandError::failed(message, "`revolve export` prints the resources")
    })?;
    app.output.print_note(&format!(
        "Applied `{}`. It contains no secret, so you can commit it.",
        yaml_file.display()
    ));
    Ok(())
}

fn output_path(dir: &Path, name: &str, extension: &str) -> PathBuf {
    let file = PathBuf::from(format!("{name}.{extension}"));
    if dir == Path::new(".") { file } else { dir.join(file) }
}

/// Fails before anything is changed if the results could not be saved.
fn check_writable<const N: usize>(dir: &Path, files: [&Path; N]) -> Result<(), CommandError> {
    if let Some(file) = files.into_iter().find(|file| file.symlink_metadata().is_ok()) {
        let message = format!("`{}` exists already", file.display());
        return Err(CommandError::usage(message, "remove it, or choose another `--name` or `--dir`"));
    }
    tempfile::tempfile_in(dir).map(drop).map_err(|error| {
        CommandError::usage(format!("cannot write to `{}`: {error}", dir.display()), "choose another `--dir`")
    })
}

async fn apply_resources(
    app: &App,
    client: &Client,
    batches: Vec<Vec<Resource>>,
) -> Result<(), CommandError> {
    for resources in batches {
        let response = client.apply_resources(ApplyRequest { resources, ..Default::default() }).await;
        let response = response.inspect_err(|_| {
            app.output.print_note(
                "The application's login has not changed. Fix the cause and repeat this command.",
            );
        })?;
        for change in response.changes.iter().map(Change::from) {
            prefixed_notes(&change).for_each(|note| app.output.print_note(&format!("note: {note}")));
        }
    }
    Ok(())
}

/// Saves the application's token. Only an admin may issue one, so others are told what to ask for.
async fn issue_token(app: &App, client: &Client, name: &str, path: &Path) -> CommandResult {
    let issued = async {
        let tokens = client.tokens(ListTokensRequest::default()).await?.tokens;
        client
            .create_token(adopt::token_request(name, |name| tokens.iter().any(|token| token.name == name)))
            .await
    };
    match issued.await {
        Ok(response) => {
            writeln!(create_token_file(path)?, "{}", response.token)?;
            app.output.print_note(&format!(
                "Saved the application's token in `{}`. Keep it out of Git.",
                path.display()
            ));
            Ok(ExitKind::Done)
        }
        Err(error) => {
            let is_denied = matches!(error, revolve_client::Error::PermissionDenied(_));
            let cause = if is_denied {
                "your role may not issue one".to_owned()
            } else {
                format!("issuing it failed: {error}")
            };
            app.output.print_note(&format!(
                "The application needs a token, and {cause}\n\
                 An admin can run: revolve token issue {name} --role consumer --consumer {name} --out {name}.token"
            ));
            Ok(ExitKind::Attention)
        }
    }
}

fn inspection_advice(class: FailureClass) -> &'static str {
    if class == FailureClass::WrongCredential {
        "check the password of that user, or name another with `--superuser`"
    } else if class == FailureClass::Unreachable {
        "check the host and the port, and that the URL's scheme names the kind of server that listens there"
    } else if class == FailureClass::Permanent {
        "check the URL's scheme and the TLS options, which `revolve help adopt.md` explains"
    } else {
        "fix that, and repeat this command"
    }
}

impl From<AdoptError> for CommandError {
    fn from(error: AdoptError) -> Self {
        let message = escape_line(&error.to_string()).to_string();
        match error {
            AdoptError::AlreadyManaged { credential, .. } => {
                Self::refused(message, format!("`revolve rotate {credential}` rotates it"))
            }
            AdoptError::OwnUser(_) => {
                Self::refused(message, "give the application a user of its own, and adopt that one")
            }
            AdoptError::NameTaken(_) | AdoptError::InvalidName(_) => {
                Self::usage(message, "set another `--name`")
            }
            AdoptError::InvalidParam(_) | AdoptError::InvalidResources(_) => {
                Self::usage(message, "`revolve target explain KIND` lists the parameters that `--param` sets")
            }
            AdoptError::LoginRefused { .. } => {
                Self::refused(message, "check the URL and the password that the application uses now")
            }
            AdoptError::UndeclaredAddress { replicas_param, .. } => Self::refused(
                message,
                format!(
                    "adopt the variable that names the primary, and declare a pooler with `--param consumer_host=HOST \
                     --param consumer_port=PORT` or a replica with `--param {replicas_param}=HOST:PORT`; if it is an \
                     unrelated server, adopt a copy of the file without that variable"
                ),
            ),
            AdoptError::Inspection(fault) | AdoptError::SetupImpossible(fault) => {
                Self::failed(message, format!("nothing was changed; {}", inspection_advice(fault.class)))
            }
            AdoptError::LongUserName(_) => {
                Self::failed(message, "nothing was changed; use a user with a shorter name")
            }
            AdoptError::UnsuitableConsumer { .. } => Self::refused(
                message,
                "name an application with the same `--owner` and `--environment`, or leave `--consumer` out",
            ),
            AdoptError::NotARecipe { .. } | AdoptError::AccountCount => Self::usage(message, ""),
            AdoptError::UnknownTarget { .. } => Self::refused(message, "see `revolve target list`"),
            AdoptError::InvalidAccounts(_) => Self::refused(
                message,
                "one `--account` selects overlapping or single-user, and two select alternating-users",
            ),
            AdoptError::Untested(_) => {
                Self::failed(message, "nothing was changed; check that the nodes can reach the service")
            }
            AdoptError::Setup(_) => Self::failed(
                message,
                "the application's login has not changed; fix the cause and repeat this command",
            ),
        }
    }
}
