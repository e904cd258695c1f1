//! `revolve store static-roles`: prints the YAML that replaces the static roles of a Vault database engine.

use std::collections::{BTreeMap, BTreeSet};

use adopt::{RotationTiming, StoredCredential, static_role_target_yaml, unique_resource_name};
use api::v1;
use document::{ResourceExt as _, kind::Kind};
use model::time::Span;

use super::scan_error;
use crate::{
    app::App,
    command::{import::names_in_use, non_empty},
    exit::{CommandResult, ExitKind},
    output::escape_line,
    query,
};

#[derive(Debug, clap::Args)]
pub struct StaticRolesArgs {
    /// A `vault-kv` store at the same server; the credentials are written to it
    #[arg(value_parser = non_empty())]
    store: String,
    /// Where the database engine is mounted
    #[arg(long, value_parser = non_empty(), default_value = "database")]
    mount: String,
    /// Owner of the new identities
    #[arg(long, value_parser = non_empty(), default_value = "nobody-yet")]
    owner: String,
    /// Environment of the new identities
    #[arg(long, value_parser = non_empty(), default_value = "production")]
    environment: String,
}

pub async fn run(app: &App, args: &StaticRolesArgs) -> CommandResult {
    let client = app.client()?;
    let mut names = names_in_use(app).await?;
    let targets = query::fetch_all_resources(&client, Kind::Target).await?;
    let mut target_names: BTreeSet<_> =
        targets.iter().filter_map(|target| Some(target.key()?.1.to_owned())).collect();
    let request = v1::ListStaticRolesRequest { store: args.store.clone(), mount: args.mount.clone() };
    let mut roles = client.list_static_roles(request).await.map_err(scan_error)?;
    let (mut documents, mut new_targets, mut exit) = (Vec::new(), BTreeMap::new(), ExitKind::Done);
    while let Some(mut role) =
        roles.message().await.map_err(|status| scan_error(revolve_client::Error::of_stream(&status)))?
    {
        let note = |text: &str| app.output.print_note(&escape_line(&format!("role `{}`: {text}", role.name)));
        if !role.managed_by.is_empty() {
            note(&format!(
                "credential `{}` also rotates this user: delete the role in Vault",
                role.managed_by
            ));
            exit = ExitKind::Attention;
            continue;
        }
        role.notes.iter().for_each(|text| note(text));
        let has_equivalent_target = !role.provider.is_empty();
        if !has_equivalent_target {
            exit = ExitKind::Attention;
            continue;
        }
        if role.target.is_empty() {
            let target = new_targets.entry(role.connection.clone()).or_insert_with(|| {
                let name = reserve_name(&role.connection, &mut target_names);
                documents.push(static_role_target_yaml(&name, &role));
                name
            });
            role.target.clone_from(target);
        }
        documents.push(credential_yaml(app, args, &reserve_name(&role.name, &mut names), role));
    }
    let yaml = documents.join("---\n");
    app.output.print_text(&serde_json::json!({ "yaml": yaml }), &yaml)?;
    app.output.print_note(if yaml.is_empty() {
        "There is no static role to replace."
    } else {
        "Nothing was changed. Delete each role in Vault before Revolve rotates it: see `revolve help from-vault`."
    });
    Ok(exit)
}

/// Derives a name that is not taken, and takes it.
pub fn reserve_name(text: &str, taken: &mut BTreeSet<String>) -> String {
    let name = unique_resource_name(text, |name| taken.contains(name));
    taken.insert(name.clone());
    name
}

fn credential_yaml(
    app: &App,
    args: &StaticRolesArgs,
    name: &str,
    role: v1::ListStaticRolesResponse,
) -> String {
    // Applications keep the path at which they read the role, but now inside the store's KV engine.
    let path = format!("{}/static-creds/{}", args.mount.trim_matches('/'), role.name);
    let plan = v1::Credential {
        target: role.target,
        strategy: "single-user".to_owned(),
        usernames: vec![role.username],
        stores: vec![v1::Placement { store: args.store.clone(), path, keys: BTreeMap::new() }],
        ..Default::default()
    };
    let timing = if role.cron.is_empty() {
        RotationTiming::Every(Span(role.period_ms))
    } else {
        RotationTiming::Cron(&role.cron)
    };
    let StaticRolesArgs { owner, environment, .. } = args;
    StoredCredential { name, plan: &plan, owner, environment, timing, overlap: None, now: app.output.now() }
        .to_yaml()
}
