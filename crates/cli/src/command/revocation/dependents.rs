//! Lists what depends on credentials before the user confirms their revocation.

use api::v1::{self, resource::Kind as Message};
use document::kind::{Kind, ResourceMessage as _};
use revolve_client::Client;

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
    let consumers: Vec<_> =
        consumers
            .into_iter()
            .filter_map(|resource| {
                if let Some(Message::Consumer(consumer)) = resource.kind { Some(consumer) } else { None }
            })
            .collect();
    let credentials = credentials.into_iter().filter_map(|resource| {
        if let Some(Message::Credential(credential)) = resource.kind { Some(credential) } else { None }
    });
    Ok(credentials
        .filter(is_revoked)
        .map(|credential| describe_dependents(&credential, &consumers))
        .collect())
}

fn describe_dependents(credential: &v1::Credential, consumers: &[v1::Consumer]) -> String {
    let is_reader = |consumer: &&v1::Consumer| credential.readers.contains(&consumer.name);
    let with_owner = |consumer: &v1::Consumer| format!("{} (owner {})", consumer.name, consumer.owner);
    let subscribers =
        consumers.iter().filter(|consumer| !is_reader(consumer) && consumer.concerns(credential));
    let parts: [(&str, Vec<String>); 4] = [
        ("workloads", credential.workloads.clone()),
        ("read by", consumers.iter().filter(is_reader).map(with_owner).collect()),
        ("other subscribers", subscribers.map(with_owner).collect()),
        (
            "stores",
            credential
                .stores
                .iter()
                .map(|placement| format!("{} in {}", placement.path, placement.store))
                .collect(),
        ),
    ];
    let parts = parts.iter().filter(|(_, names)| !names.is_empty());
    let parts: Vec<String> = parts.map(|(label, names)| format!("{label}: {}", names.join(", "))).collect();
    format!("These depend on `{}`: {}", credential.name, parts.join("; "))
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
            "These depend on `db`: workloads: orders; read by: api (owner team-api); other subscribers: gate (owner team-gate)"
        );
    }
}
