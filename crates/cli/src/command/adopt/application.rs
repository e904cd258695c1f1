//! Finds the application that a further login belongs to, and keeps its file current.

use std::{fs, io::Write as _, path::Path};

use adopt::{AdoptRequest, Application, LoginUrl};
use api::v1::Resource;
use document::{ResourceExt as _, kind::Kind};
use provider_sdk::shell::shell_quote;

use super::{AdoptArgs, output_path, questions};
use crate::{app::App, confirm::can_prompt, exit::CommandError};

/// Returns the existing application that gets the login. Its token can then read that login, so the user has to name or
/// confirm it, unless both logins come from the same `.env` file and are at different kinds of server.
pub fn choose(
    app: &App,
    args: &AdoptArgs,
    url: Option<&LoginUrl>,
    owner: &str,
    existing: &[Resource],
) -> Result<Option<Application>, CommandError> {
    let load = |name: &str| Application::find(name, existing, &read_yaml(&args.dir, name));
    if let Some(name) = &args.consumer {
        return Ok(Some(load(name)?));
    }
    let (same_file, others): (Vec<_>, Vec<_>) = existing
        .iter()
        .filter_map(|resource| resource.key())
        .filter(|(kind, name)| *kind == Kind::Consumer && output_path(&args.dir, name, "yaml").is_file())
        .filter_map(|(_, name)| load(name).ok())
        .filter(|found| found.check_accepts(owner, &args.environment).is_ok())
        .partition(|found| url.is_some_and(|url| found.shares_file_with(url)));
    // A script that sets `--name` expects a token file of that name.
    let is_evident = args.name.is_none()
        && url.is_some_and(|url| same_file.iter().any(|found| !found.has_login_like(url)));
    let candidates = if same_file.is_empty() { others } else { same_file };
    let [candidate] = candidates.as_slice() else { return Ok(None) };
    let name = &candidate.name;
    let mut is_same = is_evident;
    if !args.yes && can_prompt(&app.output) {
        let choices = if is_evident { "Y/n" } else { "y/N" };
        let answer =
            questions::ask(app, &format!("Is this another login of the application `{name}`? [{choices}] "))?;
        if !answer.is_empty() {
            is_same = ["y", "yes"].contains(&answer.to_lowercase().as_str());
        }
    } else if is_evident {
        app.output.print_note(&format!(
            "The application `{name}` was adopted from the same file, so its token gets this login too. \
             `--name` keeps a login separate."
        ));
    } else {
        app.output.print_note(&format!(
            "This login gets a token of its own. To combine it with those of `{name}`, adopt it with `--consumer {name}`."
        ));
    }
    Ok(is_same.then(|| candidate.clone()))
}

/// Lists the commands that adopt the remaining logins of the request's `.env` file.
pub fn other_logins_note(args: &AdoptArgs, request: &AdoptRequest, existing: &[Resource]) -> Option<String> {
    // Without a file, the argument may contain a password.
    let argument = if request.url.file.is_some() { args.url_or_kind() } else { "FILE" };
    let path = argument.rsplit_once('#').map_or(argument, |(path, _)| path);
    let mut flags = vec![
        format!("--owner {}", shell_quote(&request.owner)),
        format!("--environment {}", shell_quote(&request.environment)),
        format!("--every {}", shell_quote(&request.every)),
    ];
    if args.dir != Path::new(".") {
        flags.push(format!("--dir {}", shell_quote(&args.dir.to_string_lossy())));
    }
    let command =
        |variable: String| format!("  revolve adopt {}#{variable} {}", shell_quote(path), flags.join(" "));
    let commands =
        Vec::from_iter(request.url.unadopted_variables(existing).into_iter().map(command)).join("\n");
    (!commands.is_empty())
        .then(|| format!("\nThe file has logins that are not adopted yet. To adopt them, run:\n\n{commands}"))
}

/// Returns an empty text if the file is kept elsewhere.
pub fn read_yaml(dir: &Path, name: &str) -> String {
    fs::read_to_string(output_path(dir, name, "yaml")).unwrap_or_default()
}

/// Writes the changed subscription to the consumer's file, so that applying that file does not undo the change.
pub fn update_file(app: &App, dir: &Path, application: &Application) {
    let (name, file) = (&application.name, output_path(dir, &application.name, "yaml"));
    let updated = application.update_yaml(&read_yaml(dir, name));
    if updated.is_some_and(|yaml| replace_file(dir, &file, &yaml).is_ok()) {
        app.output.print_note(&format!("Updated consumer `{name}` in `{}`.", file.display()));
    } else {
        app.output.print_note(&format!(
            "warning: consumer `{name}` has changed, but `{}` could not be updated: replace its declaration with the \
             output of `revolve export consumer {name}`",
            file.display()
        ));
    }
}

/// Replaces a file in `dir`, and leaves it intact if that fails.
pub fn replace_file(dir: &Path, file: &Path, text: &str) -> std::io::Result<()> {
    let mut temporary = tempfile::NamedTempFile::new_in(dir)?;
    temporary.write_all(text.as_bytes())?;
    temporary.as_file().set_permissions(fs::metadata(file)?.permissions())?;
    temporary.persist(file)?;
    Ok(())
}

pub fn print_command_notes(app: &App, application: &Application) {
    for note in application.command_notes() {
        app.output.print_note(&format!("\n{note}"));
    }
}
