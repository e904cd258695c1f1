//! `revolve credential import`: adopts the existing logins of a target.

use std::{collections::BTreeSet, fmt::Write as _};

use adopt::{first_review_date, quote_yaml, unique_resource_name};
use api::v1::ListLoginsRequest;
use document::{ExistingLogin, ResourceExt as _, kind::Kind};
use model::time::Time;

use super::non_empty;
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
    output::escape_line,
    query,
};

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
    let documents = generate_yaml(&args, &target_logins, app.output.now(), names_in_use(app).await?);
    crate::output::write_stdout(&documents)?;
    for login in
        target_logins.iter().filter(|login| args.logins.contains(&login.name) && login.databases.len() > 1)
    {
        app.output.print_note(&escape_line(&format!(
            "warning: `{}` uses the databases {}; check that `database` names the one that its application needs",
            login.name,
            login.databases.join(", ")
        )));
    }
    app.output.print_note("put each password in use into its file, then `revolve plan -f` tries them");
    Ok(ExitKind::Done)
}

/// Existing resource names, which the generated YAML must not overwrite.
pub(super) async fn names_in_use(app: &App) -> Result<BTreeSet<String>, CommandError> {
    let mut names = BTreeSet::new();
    for kind in [Kind::Identity, Kind::Credential, Kind::Schedule] {
        let resources = query::fetch_all_resources(&app.client()?, kind).await?;
        names.extend(resources.iter().filter_map(|resource| Some(resource.key()?.1.to_owned())));
    }
    Ok(names)
}

fn generate_yaml(
    args: &ImportArgs,
    existing: &[ExistingLogin],
    now: Time,
    mut taken: BTreeSet<String>,
) -> String {
    let review_by = first_review_date(now);
    let mut text = String::new();
    for login in &args.logins {
        let name = unique_resource_name(login, |name| taken.contains(name));
        taken.insert(name.clone());
        let database =
            existing.iter().find(|other| other.name == *login).and_then(|other| other.databases.first());
        let database = database.map(|name| format!("  database: {}\n", quote_yaml(name))).unwrap_or_default();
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
{database}  strategy: single-user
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::yaml;

    #[test]
    fn the_generated_yaml_is_valid_for_any_login_name() {
        let logins = ["orders_app", "Orders App", "ü'\"\n: {x}", "-"].map(str::to_owned).to_vec();
        let args = ImportArgs {
            target: "pg-main".into(),
            logins,
            owner: "a: b".into(),
            environment: "production".into(),
        };
        let text =
            generate_yaml(&args, &[], Time(1_800_000_000_000), BTreeSet::from(["orders-app-2".to_owned()]));
        let documents = yaml::parse(&text, "imported.yaml").unwrap();
        let names: Vec<&str> =
            documents.iter().step_by(3).map(|document| document.name.value.as_str()).collect();
        assert_eq!(names, ["orders-app", "orders-app-3", "x", "login"]);
        let document::kind::Spec::Credential(credential) = &documents[7].spec else {
            panic!("{documents:?}")
        };
        assert_eq!(credential.usernames, ["ü'\"\n: {x}"]);
    }
}
