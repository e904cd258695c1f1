//! `revolve exec --task`: runs a program with leased logins that are revoked when it exits.

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use client::v1::{
    EndLeasesRequest, EnterStepRequest, GetSecretResponse, IssueLeaseResponse, RenewLeaseRequest,
};
use futures::future::join_all;
use secrecy::SecretString;
use tokio::sync::{mpsc, oneshot};

use super::{
    child::{Order, Program, supervise},
    mapping::EnvMapping,
    proof::Door,
    value::{FieldError, Value, variable},
};
use crate::{app, command::lease::LeaseOptions, exit::CommandError};

/// Explains why a step may issue no login.
pub const GATED: &str = "the logins of templates with `gates` are used through the gate";
const PREFIX: &str = "lease";
/// Minimum time between renewal attempts.
const AGAIN: Duration = Duration::from_secs(1);

/// Runs the program with one lease, or with all leases of a step. Renews them while it runs, and ends them afterwards.
pub async fn run(
    clients: &Door<'_>,
    task: String,
    login: Option<(String, String)>,
    options: LeaseOptions,
    mappings: &[EnvMapping],
    program: &Program,
) -> Result<ExitCode, CommandError> {
    let ttl_ms = options.ttl.unwrap_or_default().0;
    let issued = match login {
        Some((target, role)) => {
            vec![clients.client().await?.issue_lease(options.request(target, role, task)).await?]
        }
        None if ttl_ms > 0 => {
            return Err(CommandError::usage(
                "`--ttl` needs `--lease`",
                "the templates determine the lifetime of a step's logins",
            ));
        }
        None => {
            let request = EnterStepRequest { task, step: options.step.unwrap_or_default() };
            clients.client().await?.enter_step(request).await?.logins
        }
    };
    let result = match environment(&issued, mappings) {
        Ok(variables) => {
            let (sender, requests) = mpsc::channel(1);
            let (done, _) = oneshot::channel();
            // The channel has capacity for one request, so this does not block.
            drop(sender.send((Order::Start(variables), done)).await);
            let renewals =
                join_all(issued.iter().map(|lease| renew(clients, &lease.id, ttl_ms, lease.expires_ms)));
            tokio::select! {
                code = supervise(program, requests) => code.map(ExitCode::from),
                (_, never) = futures::future::join(renewals, clients.keep()) => match never {},
            }
        }
        Err(error) => Err(error),
    };
    join_all(issued.iter().map(|lease| end(clients, &lease.id))).await;
    result
}

async fn end(clients: &Door<'_>, id: &str) {
    let reason = "the program has ended".to_owned();
    let request = EndLeasesRequest { id: id.to_owned(), reason, ..Default::default() };
    let ending = async { Ok::<_, CommandError>(clients.client().await?.end_leases(request).await?) };
    if let Err(error) = ending.await {
        clients
            .app
            .output
            .note(&format!("failed to end {id}, which will expire automatically: {}", error.chain()));
    }
}

/// Renews the lease in the last third of its lifetime, for as long as the cluster allows.
async fn renew(clients: &Door<'_>, id: &str, ttl_ms: u64, mut expires: u64) {
    while app::now().0 < expires {
        let remaining = Duration::from_millis(expires.saturating_sub(app::now().0));
        tokio::time::sleep((remaining * 2 / 3).max(AGAIN)).await;
        let request = RenewLeaseRequest { id: id.to_owned(), ttl_ms };
        let renewing = async { Ok::<_, CommandError>(clients.client().await?.renew_lease(request).await?) };
        match renewing.await {
            Ok(renewed) => expires = renewed.expires_ms,
            Err(error) => tracing::warn!(lease = id, error = error.chain(), "failed to renew the lease"),
        }
    }
    tracing::warn!(lease = id, "the lease has expired; the program keeps running without it");
}

/// Returns the variables for the logins and for `mappings`. With one login, the field `password` becomes
/// `LEASE_PASSWORD`. With several, `pg-main/readonly.password` becomes `LEASE_PG_MAIN_READONLY_PASSWORD`.
fn environment(
    issued: &[IssueLeaseResponse],
    mappings: &[EnvMapping],
) -> Result<Vec<(String, SecretString)>, CommandError> {
    let mut variables: Vec<(String, SecretString)> = Vec::new();
    let mut fields = BTreeMap::new();
    for login in issued {
        let prefix =
            if issued.len() == 1 { String::new() } else { format!("{}/{}.", login.target, login.role) };
        let secret = GetSecretResponse {
            username: login.username.clone(),
            password: login.password.clone(),
            connection: login.connection.clone(),
            ..GetSecretResponse::default()
        };
        let value = Value::new(PREFIX, secret);
        fields.extend(value.urls().into_iter().map(|(name, url)| (format!("{prefix}{name}"), url)));
        for (name, text) in value.fields() {
            let name = format!("{prefix}{name}");
            variables.push((variable(PREFIX, &name), text.into()));
            fields.insert(name, text.to_owned());
        }
    }
    let hint = if issued.is_empty() {
        format!("omit `--env`: {GATED}")
    } else {
        format!("it has {}", fields.keys().cloned().collect::<Vec<_>>().join(", "))
    };
    let lookup = |name: &str| match fields.get(name) {
        Some(text) => Ok(text.clone()),
        None if issued.is_empty() => Err(FieldError::NoLogin { field: name.to_owned() }),
        None => Err(FieldError::NotInLease { field: name.to_owned() }),
    };
    for mapping in mappings {
        let text = mapping.resolve(lookup).map_err(|error| CommandError::usage(error.to_string(), &hint))?;
        variables.push((mapping.variable.clone(), text));
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use secrecy::ExposeSecret as _;

    use super::*;

    #[test]
    fn a_lease_has_a_url_and_takes_templates() {
        let connection = [("engine", "mysql"), ("host", "db")].map(|(name, text)| (name.into(), text.into()));
        let login = IssueLeaseResponse {
            username: "lease_1".into(),
            password: "a/b".into(),
            connection: connection.into(),
            ..IssueLeaseResponse::default()
        };
        let variables = environment(&[login], &["DSN={{url}}/shop".parse().unwrap()]).unwrap();
        let (name, text) = variables.last().unwrap();
        assert_eq!((name.as_str(), text.expose_secret()), ("DSN", "mysql://lease_1:a%2Fb@db/shop"));
    }

    #[test]
    fn a_step_without_logins_has_no_fields_and_points_to_the_gate() {
        assert!(environment(&[], &[]).unwrap().is_empty());
        let failure = environment(&[], &["X=password".parse().unwrap()]).unwrap_err();
        let CommandError::Said { message, next, .. } = failure else { panic!("{failure}") };
        assert!(message.starts_with("no login was issued") && next.ends_with(GATED), "{message}; {next}");
    }
}
