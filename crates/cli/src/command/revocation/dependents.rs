//! Lists what depends on credentials before the user confirms their revocation.

use api::{
    resource::{Kind, ResourceMessage as _},
    v1::{self, resource::Kind as Message},
};
use client::Client;

use crate::{app::App, confirm::can_prompt, exit::CommandError, query};

/// Maximum number of credentials to list.
const MAX_LISTED_CREDENTIALS: usize = 20;

/// Prints the dependents if the user will be prompted. A failure is only reported: it must not block a revocation.
pub async fn print_dependents(
    app: &App,
    client: &Client,
    yes: bool,
    is_revoked: impl Fn(&v1::Credential) -> bool,
) {
    if yes || !can_prompt(&app.output) {
        return;
    }
    match fetch_dependents(client, is_revoked).await {
        Ok(lines) => {
            lines.iter().take(MAX_LISTED_CREDENTIALS).for_each(|line| app.output.print_note(line));
            if lines.len() > MAX_LISTED_CREDENTIALS {
                app.output
                    .print_note(&format!("and {} more credentials", lines.len() - MAX_LISTED_CREDENTIALS));
            }
        }
        Err(error) => app.output.print_note(&format!("failed to look up the dependents: {error}")),
    }
}

async fn fetch_dependents(
    client: &Client,
    is_revoked: impl Fn(&v1::Credential) -> bool,
) -> Result<Vec<String>, CommandError> {
    let (credentials, consumers) = tokio::try_join!(
        query::fetch_all_resources(client, Kind::Credential),
        query::fetch_all_resources(client, Kind::Consumer)
    )?;
    let consumers: Vec<_> = consumers
        .into_iter()
        .filter_map(|row| if let Some(Message::Consumer(it)) = row.kind { Some(it) } else { None })
        .collect();
    let credentials = credentials
        .into_iter()
        .filter_map(|row| if let Some(Message::Credential(it)) = row.kind { Some(it) } else { None });
    Ok(credentials
        .filter(is_revoked)
        .map(|credential| describe_dependents(&credential, &consumers))
        .collect())
}

fn describe_dependents(credential: &v1::Credential, consumers: &[v1::Consumer]) -> String {
    let reads = |it: &&v1::Consumer| credential.readers.contains(&it.name);
    let with_owner = |it: &v1::Consumer| format!("{} ({})", it.name, it.owner);
    let subscribers = consumers.iter().filter(|it| !reads(it) && it.concerns(credential));
    let parts: [(&str, Vec<String>); 4] = [
        ("workloads", credential.workloads.clone()),
        ("read by", consumers.iter().filter(reads).map(with_owner).collect()),
        ("other subscribers", subscribers.map(with_owner).collect()),
        ("stores", credential.stores.iter().map(|it| format!("{} in {}", it.path, it.store)).collect()),
    ];
    let parts = parts.iter().filter(|(_, names)| !names.is_empty());
    let parts: Vec<String> = parts.map(|(label, names)| format!("{label}: {}", names.join(", "))).collect();
    format!("depending on `{}`: {}", credential.name, parts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_workloads_readers_and_subscribers_but_not_unrelated_consumers() {
        let consumer = |name: &str, credential: &str| v1::Consumer {
            name: name.into(),
            owner: format!("team-{name}"),
            subscription: Some(v1::Subscription {
                credentials: vec![credential.into()],
                ..Default::default()
            }),
            ..Default::default()
        };
        let (workloads, readers) = (vec!["orders".into()], vec!["api".into()]);
        let credential = v1::Credential { name: "db".into(), workloads, readers, ..Default::default() };
        assert_eq!(
            describe_dependents(
                &credential,
                &[consumer("api", "db"), consumer("gate", "db"), consumer("other", "cache")]
            ),
            "depending on `db`: workloads: orders; read by: api (team-api); other subscribers: gate (team-gate)"
        );
    }
}
