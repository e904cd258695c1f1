//! Runs the statements that prepare a server, or prints them for someone else and continues once they have been run.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use adopt::{AdoptRequest, Adoption, unique_resource_name};
use api::v1::Resource;
use provider_sdk::Login;
use secrecy::{ExposeSecret as _, SecretString};

use super::{output_path, questions};
use crate::{app::App, confirm::can_prompt, exit::CommandError, output::escape_line};

/// Keeps the name and the generated password of Revolve's own user, one on each line, until the cluster has them.
pub struct SetupFile(PathBuf);

impl SetupFile {
    /// Adds to `request` what an earlier run has saved, unless it now names another user.
    pub fn open(dir: &Path, request: &mut AdoptRequest) -> Result<Self, CommandError> {
        let name = unique_resource_name(&format!("{}-{}", request.url.user, request.url.host), |_| false);
        let file = Self(output_path(dir, &name, "setup"));
        let text: SecretString = match fs::read_to_string(&file.0) {
            Ok(text) => text.into(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(file),
            Err(error) => return Err(file.error("read", &error)),
        };
        if let [user, password] = text.expose_secret().lines().collect::<Vec<_>>()[..]
            && request.planned_admin.as_ref().is_none_or(|chosen| chosen.principal == user)
        {
            request.planned_admin = Some(Login::new(user, SecretString::from(password)));
        }
        Ok(file)
    }

    pub fn remove(&self) -> Result<(), CommandError> {
        match fs::remove_file(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.error("remove", &error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn save(&self, adoption: &Adoption) -> Result<(), CommandError> {
        let Some(admin) = adoption.planned_admin() else { return Ok(()) };
        self.remove()?;
        let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&self.0);
        let written = opened.and_then(|mut file| writeln!(file, "{}\n{}", admin.principal, admin.password()));
        written.map_err(|error| self.error("write", &error))
    }

    fn error(&self, action: &str, error: &io::Error) -> CommandError {
        CommandError::failed(
            format!("failed to {action} `{}`: {error}", self.0.display()),
            "choose another `--dir`",
        )
    }
}

/// Returns the adoption once the server has the users that it needs.
pub async fn prepare(
    app: &App,
    mut adoption: Adoption,
    existing: &[Resource],
    file: &SetupFile,
    yes: bool,
) -> Result<Adoption, CommandError> {
    while !adoption.statements().is_empty() && !adoption.can_run_statements() {
        file.save(&adoption)?;
        let manual = adoption.setup().manual_statements.as_deref();
        print_statements(app, &adoption, manual.unwrap_or(adoption.statements()));
        if manual.is_none() {
            app.output.print_note(&format!(
                "This server accepts no hash. Replace … with the password in the second line of `{}`.",
                file.0.display()
            ));
        }
        if !can_prompt(&app.output) {
            return Err(CommandError::refused(
                "the server is not prepared, and no superuser was given",
                "have the statements run, and repeat this command in the same directory; or add `--superuser-password-file FILE`",
            ));
        }
        app.output.print_note("You can also stop now, and repeat this command once they have been run.");
        let (printed, mut question) = (
            adoption.statements().to_vec(),
            "Run them as a superuser in another terminal, then press Enter: ",
        );
        while adoption.statements() == printed {
            questions::ask(app, question)?;
            adoption = adoption.inspect_again(existing, app.output.now()).await?;
            if adoption.setup().is_provisional {
                print_warnings(app, &adoption);
            }
            question = "The users are not there yet. Run all statements, then press Enter: ";
        }
    }
    print_statements(app, &adoption, adoption.statements());
    if !adoption.statements().is_empty() {
        if !yes {
            questions::confirm_statements(app)?;
        }
        let is_first_attempt = !file.0.exists();
        // If a later step fails, the next run uses the same user.
        file.save(&adoption)?;
        if let Err(error) = adoption.run_statements().await {
            // The saved password is of no use if its user was not created.
            if is_first_attempt
                && let Ok(after) = Box::pin(adoption.inspect_again(existing, app.output.now())).await
                && after.statements() == adoption.statements()
            {
                file.remove()?;
            }
            return Err(error.into());
        }
    }
    Ok(adoption)
}

pub fn print_statements(app: &App, adoption: &Adoption, statements: &[String]) {
    let setup = adoption.setup();
    if statements.is_empty() {
        app.output.print_note("The server already has the users that Revolve needs.");
    } else {
        app.output.print_note(&format!(
            "\nRevolve changes passwords as `{}`. The application alternates between its user and `{}`,\n\
             so that the old login keeps working during a rotation. These statements prepare that:\n",
            escape_line(&setup.admin_user),
            escape_line(&setup.second_user)
        ));
        for statement in adoption.format_statements(statements) {
            app.output.print_note(&format!("  {}", escape_line(&statement)));
        }
        app.output.print_note("");
    }
    print_warnings(app, adoption);
}

fn print_warnings(app: &App, adoption: &Adoption) {
    for warning in &adoption.setup().warnings {
        app.output.print_note(&format!("warning: {}", escape_line(warning)));
    }
}
