//! `revolve unadopt`: hands a login back under its original user, and removes what `revolve adopt` created.

use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use adopt::{AdoptedApplication, UndoPlan, remove_declarations};
use api::v1;
use document::{Span, check::IssueWeight, kind::Kind};
use model::{refusal::Code, time::Time};
use provider_sdk::{Login, adoption::ServerTeardown};
use revolve_client::Client;
use secrecy::SecretString;
use serde_json::json;

use super::{application, fetch_existing, output_path, questions};
use crate::{
    app::App,
    command::{non_empty, rotate::follow_rotation},
    confirm::{can_prompt, confirm},
    exit::{CommandError, CommandResult, ExitKind},
    output::{escape_line, time_format::format_utc},
    query, wait,
};

const REASON: &str = "the adoption is undone";

#[derive(Debug, clap::Args)]
pub struct UnadoptArgs {
    /// Credential name
    #[arg(value_parser = non_empty())]
    name: String,
    /// User that may drop users; it is not stored [default: postgres, root or default]
    #[arg(long, value_name = "USER", value_parser = non_empty())]
    superuser: Option<String>,
    /// File with the superuser's password [default: ask, or print the statements]
    #[arg(long, value_name = "FILE")]
    superuser_password_file: Option<PathBuf>,
    /// Directory for NAME.password, which also has the files of the adoption
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Maximum time to wait for the rotation back to the original user
    #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
    timeout: Span,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation, and do not wait for the application to be restarted
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
}

struct UndoRun<'a> {
    app: &'a App,
    client: Client,
    args: &'a UnadoptArgs,
    plan: UndoPlan,
    /// The live tokens of the consumer that is removed.
    tokens: Vec<String>,
    /// The files of the adoption that are of no use afterwards.
    files: Vec<PathBuf>,
    /// The files that also declare something that stays, with their new text.
    shortened_files: Vec<(PathBuf, String)>,
    /// The application without this login, if it has other logins and so is not removed.
    remaining: Option<AdoptedApplication>,
    /// The variables through which the application gets this login, if they are known.
    variables: Vec<String>,
    password_file: PathBuf,
}

pub async fn run(app: &App, args: &UnadoptArgs) -> CommandResult {
    unadopt(app, args).await.map_err(|error| {
        let CommandError::Client(error) = error else { return error };
        let next = "ask an admin to run this command, because it hands out the password and revokes tokens";
        CommandError::with_remedy(error, Code::PermissionDenied, next)
    })
}

async fn unadopt(app: &App, args: &UnadoptArgs) -> CommandResult {
    let (client, name) = (app.client()?, &args.name);
    let credential = query::fetch_credential(&client, name).await?;
    check_can_be_handed_over(&credential)?;
    let mut existing = fetch_existing(&client).await?;
    existing.extend(query::fetch_all_resources(&client, Kind::LeaseTemplate).await?);
    let undo = UndoRun::new(app, client, args, UndoPlan::new(&credential, &existing)?, &existing).await?;
    let login = undo.read_login().await?;
    let needs_rotation = undo.plan.is_second_user(&login.principal);
    // A rotation sets a new password, which no existing file can have.
    undo.check_password_file(if needs_rotation { None } else { Some(&login) })?;
    let default_superuser = undo.plan.default_superuser();
    // At Redis, the application may be the user `default`, whose password only Revolve has.
    let is_own_superuser = args.superuser.as_deref().or(default_superuser) == Some(&undo.plan.user);
    let superuser = match default_superuser {
        Some(default) if !args.dry_run && !is_own_superuser => {
            let (name, file) = (args.superuser.as_deref(), args.superuser_password_file.as_deref());
            questions::read_superuser(app, name, file, default, "remove the users")?
        }
        _ => None,
    };
    // Without approved statements, this only inspects the server and changes nothing.
    let teardown = undo.plan.tear_down(superuser.as_ref().unwrap_or(&login), None).await;
    let teardown = teardown.map_err(adopt::AdoptError::Inspection)?;
    undo.print_plan(needs_rotation, &teardown);
    // These warnings concern the current password, so they do not apply if a rotation is going to replace it.
    let is_refused = !needs_rotation && undo.warn_of_failed_check().await?;
    let is_leaked = !needs_rotation && undo.warn_of_leak(credential.current_version).await?;
    let result = json!({
        "credential": name, "username": undo.plan.user, "passwordFile": undo.password_file, "statements": teardown.statements,
    });
    if args.dry_run {
        app.output.print_text(&result, "")?;
        return Ok(ExitKind::Done);
    }
    confirm(&app.output, args.yes, "this plan", name)?;
    if needs_rotation {
        undo.rotate_back().await?;
    }
    let login = undo.hand_over(credential.stores.is_empty()).await?;
    let is_removed = undo.remove_resources(&login).await?;
    // While resources remain, the statements are only printed.
    let superuser = if is_removed { superuser.or(is_own_superuser.then_some(login)) } else { None };
    let is_cleaned = undo.clean_server(superuser.as_ref(), &teardown).await;
    let (user, file) = (escape_line(&undo.plan.user), undo.password_file.display());
    app.output.print_text(
        &result,
        &format!("Revolve no longer manages `{user}`. Its password is in `{file}`.\n"),
    )?;
    Ok(if is_removed && is_cleaned && !is_refused && !is_leaked {
        ExitKind::Done
    } else {
        ExitKind::Attention
    })
}

fn check_can_be_handed_over(credential: &v1::Credential) -> Result<(), CommandError> {
    let name = &credential.name;
    let (problem, next) = if !credential.rotation.is_empty() {
        let next = format!(
            "repeat this command when it has ended; `revolve rotation get {name}` shows what it waits for"
        );
        (format!("is being rotated by {}", credential.rotation), next)
    } else if credential.current_version == 0 {
        ("has no working login".to_owned(), format!("run `revolve rotate {name}` first"))
    } else if !credential.access_for.is_empty() {
        (
            format!("is Revolve's own login for {}", credential.access_for),
            "remove its `accessFor` first".to_owned(),
        )
    } else {
        return Ok(());
    };
    Err(CommandError::refused(format!("credential `{name}` {problem}"), next))
}

impl<'a> UndoRun<'a> {
    async fn new(
        app: &'a App,
        client: Client,
        args: &'a UnadoptArgs,
        plan: UndoPlan,
        existing: &[v1::Resource],
    ) -> Result<Self, CommandError> {
        let (dir, consumer) = (&args.dir, plan.consumer.as_ref().unwrap_or(&args.name));
        let (mut remaining, mut variables, mut tokens) = (None, Vec::new(), Vec::new());
        if plan.consumer.is_some() {
            let mut found =
                AdoptedApplication::find(consumer, existing, &application::read_yaml(dir, consumer))?;
            variables = found.remove_login(&args.name);
            if found.credentials().is_empty() {
                tokens = client.tokens(v1::ListTokensRequest::default()).await?.tokens;
                tokens.retain(|token| token.consumer == *consumer && token.revoked_ms == 0);
            } else if found.has_logins() {
                remaining = Some(found);
            }
        }
        let mut removed = plan.removals.clone();
        removed.push((Kind::Credential, args.name.clone()));
        removed.extend(plan.schedule.clone().map(|name| (Kind::Schedule, name)));
        let (mut files, mut shortened_files) = (Vec::new(), Vec::new());
        for name in BTreeSet::from([&args.name, consumer]) {
            let file = output_path(dir, name, "yaml");
            match remove_declarations(&application::read_yaml(dir, name), &removed) {
                Some(rest) if rest.is_empty() => files.push(file),
                Some(rest) => shortened_files.push((file, rest)),
                None => {}
            }
        }
        let token_file = output_path(dir, consumer, "token");
        if !tokens.is_empty() && token_file.is_file() {
            files.push(token_file);
        }
        Ok(Self {
            app,
            client,
            args,
            tokens: tokens.into_iter().map(|token| token.name).collect(),
            files,
            shortened_files,
            remaining,
            variables,
            password_file: output_path(dir, &args.name, "password"),
            plan,
        })
    }

    async fn read_login(&self) -> Result<Login, CommandError> {
        let secret =
            self.client.get_secret(v1::GetSecretRequest { credential: self.args.name.clone() }).await?;
        // Each rotation also changes a key's id, so the text for the password file holds both the id and the secret.
        if let Some(variables) = self.plan.key_variables()
            && let Some(key) = secret.secrets.get(variables.field)
        {
            let lines = format!("{}={}\n{}={key}", variables.id, secret.username, variables.secret);
            return Ok(Login::new(secret.username, SecretString::from(lines)));
        }
        if secret.password.is_empty() || secret.secrets.keys().any(|field| field != "password") {
            let name = &self.args.name;
            return Err(CommandError::refused(
                format!("credential `{name}` is more than a password"),
                format!(
                    "save it with `revolve secret get {name}`, and run `revolve credential release {name} --reason REASON`"
                ),
            ));
        }
        Ok(Login::new(secret.username, SecretString::from(secret.password)))
    }

    /// Returns whether the file has this login already, as after an interrupted run. Fails if it has anything else.
    fn check_password_file(&self, login: Option<&Login>) -> Result<bool, CommandError> {
        let (file, next) = (self.password_file.display(), "move it away, or choose another `--dir`");
        match fs::read(&self.password_file) {
            Ok(saved) if login.is_some_and(|login| saved.trim_ascii_end() == login.password().as_bytes()) => {
                Ok(true)
            }
            Ok(_) => Err(CommandError::usage(format!("`{file}` exists, and has another password"), next)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                super::check_writable(&self.args.dir, []).map(|()| false)
            }
            Err(error) => Err(CommandError::usage(format!("failed to read `{file}`: {error}"), next)),
        }
    }

    fn print_plan(&self, needs_rotation: bool, teardown: &ServerTeardown) {
        let (name, user) = (&self.args.name, &self.plan.user);
        let mut removed = vec![format!("credential `{name}`")];
        removed.extend(self.plan.schedule.iter().map(|name| format!("schedule `{name}`")));
        removed.extend(self.tokens.iter().map(|name| format!("token `{name}`")));
        removed.extend(self.plan.removals.iter().map(|(kind, name)| format!("{} `{name}`", kind.as_str())));
        removed.extend(self.files.iter().map(|file| format!("the file `{}`", file.display())));
        let steps = [
            needs_rotation.then(|| {
                format!(
                    "Rotate once more, so that the application is back on \
                     `{user}`. It must be running for that. If the overlap is long, stop until it has ended."
                )
            }),
            Some(format!(
                "Pause its rotations, and save the password of `{user}` in `{}`.",
                self.password_file.display()
            )),
            Some(format!("Remove {}.", removed.join(", "))),
            self.remaining.as_ref().map(|remaining| {
                format!(
                    "Take the login out of consumer `{}`, which keeps its token and its other logins.",
                    remaining.name
                )
            }),
            (!teardown.statements.is_empty())
                .then(|| "Remove at the server what the adoption added:".to_owned()),
        ];
        for (index, step) in steps.iter().flatten().enumerate() {
            self.app.output.print_note(&format!("{}. {}", index + 1, escape_line(step)));
        }
        self.print_statements(teardown);
        self.plan.notes.iter().for_each(|note| self.app.output.print_note(&escape_line(note)));
    }

    /// Has the cluster test the login that is handed over. Returns whether the check was refused. That does not stop the
    /// undo, because the password may have been changed at the target on purpose.
    async fn warn_of_failed_check(&self) -> Result<bool, CommandError> {
        let kind = v1::ResourceKind::Credential.into();
        let response = self.client.check(v1::CheckRequest { kind, name: self.args.name.clone() }).await?;
        let (refused, unanswered) = (IssueWeight::Refused.as_str(), IssueWeight::Unanswered.as_str());
        for issue in &response.obstacles {
            if issue.weight == refused || issue.weight == unanswered {
                let problem = escape_line(&issue.what);
                self.app.output.print_note(&format!("warning: the saved password may not work: {problem}"));
            }
        }
        Ok(response.obstacles.iter().any(|issue| issue.weight == refused))
    }

    /// Returns whether the version that is handed over has leaked. Revolve cannot revoke it afterwards.
    async fn warn_of_leak(&self, version: u32) -> Result<bool, CommandError> {
        let is_handed_over =
            |secret: &v1::LeakedSecret| secret.name == self.args.name && secret.version == version;
        let mut request = v1::ListLeaksRequest::default();
        loop {
            let page = self.client.list_leaks(request.clone()).await?;
            let mut unresolved = page.leaks.iter().filter(|leak| leak.state != "closed");
            if let Some(leak) = unresolved.find(|leak| leak.secret.as_ref().is_some_and(is_handed_over)) {
                self.app.output.print_note(&format!(
                    "warning: this password has leaked ({}), and Revolve cannot revoke it afterwards: rotate it first, \
                     or change it yourself",
                    leak.id
                ));
                return Ok(true);
            }
            if page.next_page_token.is_empty() {
                return Ok(false);
            }
            request.page_token = page.next_page_token;
        }
    }

    fn print_statements(&self, teardown: &ServerTeardown) {
        for statement in &teardown.statements {
            self.app.output.print_note(&format!(
                "     {}{}",
                escape_line(statement),
                self.plan.statement_end()
            ));
        }
        teardown.notes.iter().for_each(|note| self.app.output.print_note(&escape_line(note)));
    }

    async fn rotate_back(&self) -> Result<(), CommandError> {
        let name = &self.args.name;
        let no_schedule = || {
            CommandError::refused(
                format!("credential `{name}` has no schedule to rotate it with"),
                "declare a `Schedule` for it",
            )
        };
        let request =
            v1::TriggerScheduleRequest { name: self.plan.schedule.clone().ok_or_else(no_schedule)? };
        let id = self.client.trigger_schedule(request).await?.rotation;
        self.app.output.print_note(&format!("Rotating `{name}` ({id})"));
        let mut followed = follow_rotation(self.app, &self.client, &id, 0, self.args.timeout).await;
        if let Err(CommandError::Local { exit: ExitKind::TimedOut, next, .. }) = &mut followed {
            *next = format!(
                "nothing was removed; if the application is stopped, start it with its `revolve exec` line, and repeat \
                 this command when `revolve rotation get {id}` shows that the rotation has ended"
            );
        }
        let rotation = followed?;
        let next = match rotation.stage.as_str() {
            "settled" => return Ok(()),
            "drain" if rotation.drain_until_ms > 0 && rotation.used_by.is_empty() => {
                format!("repeat this command after {}", format_utc(Time(rotation.drain_until_ms)))
            }
            "drain" if !rotation.used_by.is_empty() => format!(
                "restart the clients of that login ({}), and repeat this command when {id} has ended",
                escape_line(&rotation.used_by)
            ),
            _ => format!("see `revolve rotation get {id}`, and repeat this command afterwards"),
        };
        Err(CommandError::refused(
            format!(
                "nothing was removed, because the application may need `{name}`'s previous login until {id} has ended"
            ),
            next,
        ))
    }

    /// Saves the password, and gives the user time to start the application with it.
    async fn hand_over(&self, is_read_from_revolve: bool) -> Result<Login, CommandError> {
        if let Some(name) = self.plan.schedule.clone() {
            let note = format!(
                "Pausing the rotations. If you stop here, `revolve schedule resume {name}` starts them again."
            );
            self.app.output.print_note(&note);
            self.client
                .pause(v1::PauseScheduleRequest { name, reason: REASON.to_owned(), until_ms: 0 })
                .await?;
        }
        let (login, file) = (self.read_login().await?, self.password_file.display());
        if !self.check_password_file(Some(&login))? {
            save_password(&self.password_file, &login).map_err(|error| {
                CommandError::failed(
                    format!("failed to write `{file}`: {error}"),
                    "nothing was removed; fix the cause and repeat this command",
                )
            })?;
        }
        if is_read_from_revolve {
            self.explain_next_start(&login);
            if !self.args.yes && can_prompt(&self.app.output) {
                questions::ask(self.app, "Press Enter to remove the rest: ")?;
            }
        }
        Ok(login)
    }

    fn explain_next_start(&self, login: &Login) {
        let (output, user, file) =
            (&self.app.output, escape_line(&login.principal), self.password_file.display());
        let login = if self.plan.key_variables().is_some() {
            "the key id and its secret".to_owned()
        } else {
            format!("the user `{user}` and the password")
        };
        let settings = if self.variables.is_empty() {
            String::new()
        } else {
            format!(" ({})", self.variables.join(", "))
        };
        output.print_note(&format!(
            "\nPut {login} from `{file}` into the application's own settings{}.",
            escape_line(&settings)
        ));
        if let Some(remaining) = &self.remaining {
            let token_file = output_path(&self.args.dir, &remaining.name, "token");
            let command = remaining.exec_command(&token_file.to_string_lossy());
            output.print_note(&format!("From now on, start the application like this:\n\n  {command}"));
            application::print_command_notes(self.app, remaining);
        } else {
            output.print_note("From now on, start the application without `revolve exec`.");
        }
        output.print_note(
            "A process that runs with the old line keeps this login, but cannot be started that way again.",
        );
    }

    /// Returns whether everything was removed. The command cannot be repeated once the credential is released, so later
    /// failures are only printed as warnings.
    async fn remove_resources(&self, saved: &Login) -> Result<bool, CommandError> {
        let (name, reason) = (self.args.name.clone(), REASON.to_owned());
        check_can_be_handed_over(&query::fetch_credential(&self.client, &name).await?)?;
        if self.read_login().await?.password() != saved.password()
            || self.plan.is_second_user(&saved.principal)
        {
            let next = format!("remove `{}`, and repeat this command", self.password_file.display());
            return Err(CommandError::refused(
                format!("`{name}` was rotated meanwhile, so nothing was removed"),
                next,
            ));
        }
        self.client.release_credential(v1::ReleaseCredentialRequest { name, reason: reason.clone() }).await?;
        let mut failures = Vec::new();
        for name in &self.tokens {
            let result = self
                .client
                .revoke_token(v1::RevokeTokenRequest { name: name.clone(), reason: reason.clone() })
                .await;
            failures.extend(result.err().map(|error| format!("token `{name}`: {error}")));
        }
        for (kind, name) in &self.plan.removals {
            let request =
                v1::RemoveResourceRequest { kind: v1::ResourceKind::from(*kind).into(), name: name.clone() };
            let result = self.client.remove_resource(request).await;
            failures.extend(result.err().map(|error| format!("{} `{name}`: {error}", kind.as_str())));
        }
        for file in &self.files {
            failures
                .extend(fs::remove_file(file).err().map(|error| format!("`{}`: {error}", file.display())));
        }
        for (file, text) in &self.shortened_files {
            let result = application::replace_file(&self.args.dir, file, text);
            failures
                .extend(result.err().map(|error| format!("the login from `{}`: {error}", file.display())));
        }
        if let Some(remaining) = &self.remaining {
            let resources = Vec::from_iter(remaining.updated_consumer());
            match self.client.apply_resources(v1::ApplyRequest { resources, ..Default::default() }).await {
                Ok(_) => application::update_file(self.app, &self.args.dir, remaining),
                Err(error) => failures.push(format!("the login from consumer `{}`: {error}", remaining.name)),
            }
        }
        for failure in &failures {
            self.app.output.print_note(&format!("warning: failed to remove {}", escape_line(failure)));
        }
        Ok(failures.is_empty())
    }

    /// Returns whether the statements have been run. Otherwise it prints them.
    async fn clean_server(&self, superuser: Option<&Login>, teardown: &ServerTeardown) -> bool {
        if teardown.statements.is_empty() {
            return true;
        }
        if let Some(superuser) = superuser {
            let Err(fault) = self.plan.tear_down(superuser, Some(&teardown.statements)).await else {
                return true;
            };
            self.app
                .output
                .print_note(&format!("warning: failed to remove the users: {}", escape_line(&fault.message)));
        }
        self.app.output.print_note("\nTo finish, run this as a superuser:");
        self.print_statements(teardown);
        false
    }
}

/// The cluster is about to delete the only other copy, so this one must be on the disk.
fn save_password(path: &Path, login: &Login) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    if let Err(error) = writeln!(file, "{}", login.password()).and_then(|()| file.sync_all()) {
        fs::remove_file(path)?;
        return Err(error);
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    fs::File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
}
