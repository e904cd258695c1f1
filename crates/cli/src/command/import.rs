//! `revolve credential import`: adopts the existing logins of a target.

use std::{collections::BTreeSet, fmt::Write as _};

use api::{document::ExistingLogin, resource::Kind, v1::ListLoginsRequest};
use model::time::{Span, Time};

use super::non_empty;
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
    query,
};

/// Time until the first review of the new identities.
const REVIEW_AFTER: Span = Span::days(365);

#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    /// Target name; given alone, lists its logins
    #[arg(value_parser = non_empty())]
    target: String,
    /// Print YAML that adopts these logins
    #[arg(value_parser = non_empty())]
    logins: Vec<String>,
    /// Owner of the new identities
    #[arg(long, value_parser = non_empty(), default_value = "nobody-yet")]
    owner: String,
    /// Environment of the new identities
    #[arg(long, value_parser = non_empty(), default_value = "production")]
    environment: String,
}

pub async fn run(app: &App, args: ImportArgs) -> CommandResult {
    let request = ListLoginsRequest { target: args.target.clone() };
    let target_logins = app.client()?.list_logins(request).await?.logins;
    let target_logins: Vec<ExistingLogin> = target_logins.iter().map(ExistingLogin::from).collect();
    if args.logins.is_empty() {
        app.output.print_list(&target_logins)?;
        let unmanaged = target_logins.iter().filter(|login| login.credential.is_none()).count();
        app.output.print_note(&format!("{unmanaged} of {} belong to no credential", target_logins.len()));
        return Ok(ExitKind::Done);
    }
    for login in &args.logins {
        let existing = target_logins.iter().find(|candidate| candidate.name == *login);
        let existing = existing.ok_or_else(|| {
            let next = format!("`revolve credential import {}` lists its logins", args.target);
            CommandError::refused(format!("target `{}` has no login `{login}`", args.target), next)
        })?;
        if let Some(credential) = &existing.credential {
            let message = format!("`{login}` already belongs to credential `{credential}`");
            return Err(CommandError::refused(message, "leave it out"));
        }
    }
    let documents = generate_yaml(&args, app.output.now(), names_in_use(app).await?);
    crate::output::write_stdout(&documents)?;
    app.output.print_note("put each password in use into its file, then `revolve plan -f` tries them");
    Ok(ExitKind::Done)
}

/// Existing resource names, which the generated YAML must not overwrite.
async fn names_in_use(app: &App) -> Result<BTreeSet<String>, CommandError> {
    let mut names = BTreeSet::new();
    for kind in [Kind::Identity, Kind::Credential, Kind::Schedule] {
        let resources = query::fetch_all_resources(&app.client()?, kind).await?;
        names.extend(resources.iter().filter_map(|resource| Some(resource.key()?.1.to_owned())));
    }
    Ok(names)
}

fn generate_yaml(args: &ImportArgs, now: Time, mut taken: BTreeSet<String>) -> String {
    let review_by = now.plus(REVIEW_AFTER).to_string();
    let review_by = review_by.split('T').next().unwrap_or_default();
    let mut text = String::new();
    for login in &args.logins {
        let name = unique_resource_name(login, &mut taken);
        let [login, target, owner, environment] =
            [login, &args.target, &args.owner, &args.environment].map(|text| quote_yaml(text));
        write!(
            text,
            "apiVersion: revolve/v1
kind: Identity
metadata: {{name: {name}}}
spec:
  owner: {owner}
  purpose: {purpose}
  workload: {name}
  environment: {environment}
  reviewBy: {review_by}
---
apiVersion: revolve/v1
kind: Credential
metadata: {{name: {name}}}
spec:
  identity: {name}
  target: {target}
  strategy: single-user
  usernames: [{login}]
  adoptPassword: {{file: {name}.password}}
---
apiVersion: revolve/v1
kind: Schedule
metadata: {{name: {name}}}
spec:
  credential: {name}
  timing: {{every: 30d}}
---
",
            purpose = quote_yaml(&format!("taken over from {}", args.target)),
        )
        .expect("writing to a string cannot fail");
    }
    text.truncate(text.len() - "---\n".len());
    text
}

/// Quotes an arbitrary string for YAML.
fn quote_yaml(text: &str) -> String {
    serde_json::to_string(text).expect("serializing a string cannot fail")
}

/// Derives a valid, unused resource name from a login name, which may contain any characters.
fn unique_resource_name(login: &str, taken: &mut BTreeSet<String>) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = login.chars().map(sanitize).take(50).collect();
    let name = name.split('-').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("-");
    let name = if name.is_empty() { "login".to_owned() } else { name };
    let candidates = (1..).map(|number| if number == 1 { name.clone() } else { format!("{name}-{number}") });
    let name =
        candidates.into_iter().find(|name| !taken.contains(name)).expect("there is always a next number");
    taken.insert(name.clone());
    name
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::document;

    #[test]
    fn the_generated_yaml_is_valid_for_any_login_name() {
        let logins = ["orders_app", "Orders App", "ü'\"\n: {x}", "-"].map(str::to_owned).to_vec();
        let args = ImportArgs {
            target: "pg-main".into(),
            logins,
            owner: "a: b".into(),
            environment: "production".into(),
        };
        let text = generate_yaml(&args, Time(1_800_000_000_000), BTreeSet::from(["orders-app-2".to_owned()]));
        let documents = document::parse(&text, "imported.yaml").unwrap();
        let names: Vec<&str> =
            documents.iter().step_by(3).map(|document| document.name.value.as_str()).collect();
        assert_eq!(names, ["orders-app", "orders-app-3", "x", "login"]);
        let api::resource::Spec::Credential(credential) = &documents[7].spec else { panic!("{documents:?}") };
        assert_eq!(credential.usernames, ["ü'\"\n: {x}"]);
    }
}
