//! `revolve adopt`: takes over a database login or an API key that an application already uses.

mod from_store;
mod key;
mod questions;

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
};

use adopt::{AdoptError, Adoption, DECLARED_KINDS, DEFAULT_INTERVAL};
use api::{
    document::{Change, Span},
    v1::{ApplyRequest, Resource},
};
use client::Client;
use serde::Serialize;

use super::{non_empty, store_scan::ScanOptions, token::create_token_file};
use crate::{
    app::App,
    confirm::can_prompt,
    exit::{CommandError, CommandResult, ExitKind},
    output::escape_line,
    query,
    show::change::prefixed_notes,
};

#[derive(Debug, clap::Args)]
pub struct AdoptArgs {
    /// The application's connection URL, such as postgres://app@db.example/shop, mysql://… or redis://…; or for an API key, a kind from `revolve target kinds`
    #[arg(value_name = "URL|KIND", required_unless_present = "from_store", conflicts_with_all = ["scan_options", "overlap"])]
    url: Option<String>,
    /// File with the application's current password or key [default: ask]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// For a key: its account, as `revolve target explain KIND` describes it; give two to alternate [default: ask]; for a store: the user of secrets that name none
    #[arg(long = "account", value_name = "ACCOUNT", value_parser = non_empty())]
    accounts: Vec<String>,
    /// For a key: file with a secret of Revolve's own access, such as token=admin.token; may be repeated [default: ask]
    #[arg(long, value_name = "NAME=FILE")]
    access: Vec<String>,
    /// For a key: use this existing target [default: create one]; for a store: the target of secrets that name no host
    #[arg(long, value_name = "NAME", conflicts_with_all = ["access", "param", "server_ca"], value_parser = non_empty())]
    target: Option<String>,
    /// User that may create users; it prepares the server and is not stored [default: postgres, root or default]
    #[arg(long, value_name = "USER", value_parser = non_empty())]
    superuser: Option<String>,
    /// File with the superuser's password [default: ask]
    #[arg(long, value_name = "FILE")]
    superuser_password_file: Option<PathBuf>,
    /// Existing administrative user for Revolve [default: revolve]
    #[arg(long, value_name = "USER", requires = "admin_password_file", value_parser = non_empty())]
    admin_user: Option<String>,
    /// File with that user's password [default: create the user with a generated password]
    #[arg(long, value_name = "FILE")]
    admin_password_file: Option<PathBuf>,
    /// Name of the credential and its other resources [default: the database's, user's or account's name]
    #[arg(long, value_parser = non_empty())]
    name: Option<String>,
    /// Team or person that is responsible for the login [default: ask]
    #[arg(long, value_parser = non_empty())]
    owner: Option<String>,
    /// Environment of the application
    #[arg(long, value_parser = non_empty(), default_value = "production")]
    environment: String,
    /// Interval between rotations
    #[arg(long, value_name = "SPAN", default_value = DEFAULT_INTERVAL, value_parser = Span::parse_nonzero)]
    every: Span,
    /// PEM file with the CA of the server
    #[arg(long, value_name = "FILE")]
    server_ca: Option<PathBuf>,
    /// Further target parameter, such as tls=disable; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    param: Vec<String>,
    /// Directory for NAME.yaml and the application's token, NAME.token
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Show the statements and the YAML, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Take over the secrets of this store that `--secret` selects, in place
    #[arg(long, value_name = "STORE", value_parser = non_empty(), requires_all = ["secrets", "owner"])]
    #[arg(conflicts_with_all = ["url", "password_file", "access", "superuser", "superuser_password_file"])]
    #[arg(conflicts_with_all = ["admin_user", "admin_password_file", "name", "server_ca", "param", "dir"])]
    from_store: Option<String>,
    /// For a store: how long the old login keeps working after a rotation [default: 1d]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    overlap: Option<Span>,
    #[command(flatten)]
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
    if !args.url_or_kind().contains([':', '@', '/', '=']) {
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
    let request = questions::complete_request(app, &args, url, &existing).await?;
    let user = escape_line(&request.url.user).to_string();
    let adoption = Adoption::inspect(request, &existing, app.output.now()).await?;
    let name = adoption.name();
    let [yaml_file, token_file] = ["yaml", "token"].map(|extension| output_path(&args.dir, name, extension));
    let command = adoption.exec_command(&token_file.to_string_lossy());
    let result =
        AdoptResult { credential: name, statements: adoption.statements(), yaml: adoption.yaml(), command };
    app.output
        .print_note(&format!("Connected to {}. The password of `{user}` works.", adoption.setup().product));
    if args.dry_run {
        print_statements(app, &adoption, adoption.statements());
        app.output.print_text(&result, adoption.yaml())?;
        return Ok(ExitKind::Done);
    }
    check_writable(&args.dir, [&yaml_file, &token_file])?;
    client
        .apply_resources(ApplyRequest { resources: adoption.identity(), dry_run: true, ..Default::default() })
        .await?;
    prepare_server(app, &adoption, args.yes).await?;
    apply_resources(app, &client, adoption.batches()).await?;
    save_yaml(app, &result, &yaml_file)?;
    let exit = issue_token(app, &client, name, &token_file).await?;
    app.output.print_note(
        "\nThe application's login has not changed. Stop the application, and start it like this:\n",
    );
    app.output.print_text(&result, &format!("  {}\n", result.command))?;
    app.output.print_note(&format!(
        "\nIt must read its login from that variable: the old login is kept until it has been seen with the new one.\n\
         A rotation restarts it. To lose no request, run two or more replicas, and replace them one at a time.\n\
         Then run `revolve rotate {name}`. Revolve also rotates the login every {}, the first time within that period.",
        args.every
    ));
    Ok(exit)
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
fn check_writable(dir: &Path, files: [&Path; 2]) -> Result<(), CommandError> {
    if let Some(file) = files.into_iter().find(|file| file.symlink_metadata().is_ok()) {
        let message = format!("`{}` exists already", file.display());
        return Err(CommandError::usage(message, "remove it, or choose another `--name` or `--dir`"));
    }
    tempfile::tempfile_in(dir).map(drop).map_err(|error| {
        CommandError::usage(format!("cannot write to `{}`: {error}", dir.display()), "choose another `--dir`")
    })
}

fn print_statements(app: &App, adoption: &Adoption, statements: &[String]) {
    let setup = adoption.setup();
    if statements.is_empty() {
        return app.output.print_note("The server already has the users that Revolve needs.");
    }
    app.output.print_note(&format!(
        "\nRevolve changes passwords as `{}`. The application alternates between its user and `{}`,\n\
         so that the old login keeps working during a rotation. These statements prepare that:\n",
        escape_line(&setup.admin_user),
        escape_line(&setup.second_user)
    ));
    statements.iter().for_each(|statement| app.output.print_note(&format!("  {};", escape_line(statement))));
    app.output.print_note("");
}

/// Runs the statements, or waits until the user has run them.
async fn prepare_server(app: &App, adoption: &Adoption, yes: bool) -> Result<(), CommandError> {
    let manual = adoption.setup().manual_statements.as_deref();
    let manual = manual.filter(|_| !adoption.can_run_statements() && can_prompt(&app.output));
    print_statements(app, adoption, manual.unwrap_or(adoption.statements()));
    if adoption.statements().is_empty() {
        return Ok(());
    }
    if manual.is_some() {
        questions::ask(app, "Run them as a superuser in another terminal, then press Enter: ")?;
        while !adoption.is_prepared().await? {
            questions::ask(app, "The users are not there yet. Run all statements, then press Enter: ")?;
        }
        return Ok(());
    }
    if !adoption.can_run_statements() {
        return Err(CommandError::refused(
            "the server is not prepared, and no superuser was given",
            "add `--superuser-password-file FILE`; or run the statements with a password of your choice, and repeat this \
             command with that password in `--admin-password-file FILE`",
        ));
    }
    if !yes {
        questions::confirm_statements(app)?;
    }
    Ok(adoption.run_statements().await?)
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
    match client.create_token(adopt::token_request(name)).await {
        Ok(response) => {
            writeln!(create_token_file(path)?, "{}", response.token)?;
            app.output.print_note(&format!(
                "Saved the application's token in `{}`. Keep it out of Git.",
                path.display()
            ));
            Ok(ExitKind::Done)
        }
        Err(error) => {
            app.output.print_note(&format!(
                "The application needs a token, and issuing it failed: {error}\n\
                 An admin can run: revolve token issue {name} --role consumer --consumer {name} --out {name}.token"
            ));
            Ok(ExitKind::Attention)
        }
    }
}

impl From<AdoptError> for CommandError {
    fn from(error: AdoptError) -> Self {
        let message = escape_line(&error.to_string()).to_string();
        match error {
            AdoptError::AlreadyManaged { credential, .. } => {
                Self::refused(message, format!("`revolve rotate {credential}` rotates it"))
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
            AdoptError::Inspection(_) => Self::failed(
                message,
                "nothing was changed; `revolve help adopt.md` explains the superuser and the TLS options",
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
