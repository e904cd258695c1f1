//! `revolve exec --task`: runs a program with leased logins that are revoked when it exits.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use futures::future::join_all;
use revolve_client::{
    Client,
    v1::{
        EndLeasesRequest, EnterStepRequest, GetSecretResponse, IssueLeaseRequest, IssueLeaseResponse,
        RenewLeaseRequest,
    },
};
use secrecy::SecretString;
use tokio::sync::{mpsc, oneshot};

use crate::{
    AgentError,
    child::{ChildAction, ProgramSpec, supervise},
    clock,
    mapping::EnvMapping,
    value::{CredentialValue, FieldError, env_variable_name},
};

const VARIABLE_PREFIX: &str = "lease";
/// Minimum time between renewal attempts.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The logins that the program gets.
pub enum Logins {
    One(IssueLeaseRequest),
    /// All logins of a step.
    Step(EnterStepRequest),
}

/// Runs the program with the logins and returns its exit code. Renews their leases while it runs, and ends them
/// afterwards. `warn` receives the warnings of each lease, and a message if it could not be ended.
pub async fn run(
    connect: impl AsyncFn() -> Result<Client, AgentError>,
    logins: Logins,
    mappings: &[EnvMapping],
    program: &ProgramSpec,
    warn: fn(&str),
) -> Result<u8, AgentError> {
    let (ttl_ms, issued) = match logins {
        Logins::One(request) => (request.ttl_ms, vec![connect().await?.issue_lease(request).await?]),
        Logins::Step(request) => (0, connect().await?.enter_step(request).await?.logins),
    };
    issued.iter().flat_map(|lease| &lease.warnings).for_each(|warning| warn(&format!("warning: {warning}")));
    let result = match build_environment(&issued, mappings) {
        Ok(variables) => {
            let (sender, requests) = mpsc::channel(1);
            let (done, _) = oneshot::channel();
            // The channel has capacity for one request, so this does not block.
            drop(sender.send((ChildAction::Start(variables), done)).await);
            let renewals = join_all(
                issued.iter().map(|lease| renew_until_expiry(&connect, &lease.id, ttl_ms, lease.expires_ms)),
            );
            tokio::select! {
                code = supervise(program, requests) => code,
                (_, never) = futures::future::join(renewals, std::future::pending::<Infallible>()) => match never {},
            }
        }
        Err(error) => Err(error),
    };
    join_all(issued.iter().map(|lease| end_lease(&connect, &lease.id, warn))).await;
    result
}

async fn end_lease(connect: &impl AsyncFn() -> Result<Client, AgentError>, id: &str, warn: fn(&str)) {
    let reason = "the program has ended".to_owned();
    let request = EndLeasesRequest { id: id.to_owned(), reason, ..Default::default() };
    let end_request = async { Ok::<_, AgentError>(connect().await?.end_leases(request).await?) };
    if let Err(error) = end_request.await {
        warn(&format!("failed to end {id}, which will expire automatically: {}", error.chain()));
    }
}

/// Renews the lease in the last third of its lifetime, for as long as the cluster allows.
async fn renew_until_expiry(
    connect: &impl AsyncFn() -> Result<Client, AgentError>,
    id: &str,
    ttl_ms: u64,
    mut expires_ms: u64,
) {
    while clock::now_ms() < expires_ms {
        let remaining = Duration::from_millis(expires_ms.saturating_sub(clock::now_ms()));
        tokio::time::sleep((remaining * 2 / 3).max(MIN_RENEWAL_INTERVAL)).await;
        let request = RenewLeaseRequest { id: id.to_owned(), ttl_ms };
        let renewal = async { Ok::<_, AgentError>(connect().await?.renew_lease(request).await?) };
        match renewal.await {
            Ok(renewed) => expires_ms = renewed.expires_ms,
            Err(error) => tracing::warn!(lease = id, error = error.chain(), "failed to renew the lease"),
        }
    }
    tracing::warn!(lease = id, "the lease has expired; the program keeps running without it");
}

/// Returns the variables for the logins and for `mappings`. With one login, the field `password` becomes
/// `LEASE_PASSWORD`. With several, `pg-main/readonly.password` becomes `LEASE_PG_MAIN_READONLY_PASSWORD`.
fn build_environment(
    issued: &[IssueLeaseResponse],
    mappings: &[EnvMapping],
) -> Result<Vec<(String, SecretString)>, AgentError> {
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
        let value = CredentialValue::new(VARIABLE_PREFIX, secret);
        fields.extend(value.urls().into_iter().map(|(name, url)| (format!("{prefix}{name}"), url)));
        for (name, text) in value.fields() {
            let name = format!("{prefix}{name}");
            variables.push((env_variable_name(VARIABLE_PREFIX, &name), text.into()));
            fields.insert(name, text.to_owned());
        }
    }
    let lookup = |name: &str| match fields.get(name) {
        Some(text) => Ok(text.clone()),
        None if issued.is_empty() => Err(FieldError::NoLogin { field: name.to_owned() }),
        None => Err(FieldError::NotInLease { field: name.to_owned() }),
    };
    for mapping in mappings {
        let text = mapping.resolve(lookup).map_err(|error| AgentError::LeaseMapping {
            error: Box::new(error),
            available: fields.keys().cloned().collect(),
        })?;
        variables.push((mapping.variable.clone(), text));
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use secrecy::ExposeSecret as _;

    use super::*;

    #[test]
    fn a_template_can_use_the_url_of_a_lease() {
        let connection = [("engine", "mysql"), ("host", "db")].map(|(name, text)| (name.into(), text.into()));
        let login = IssueLeaseResponse {
            username: "lease_1".into(),
            password: "a/b".into(),
            connection: connection.into(),
            ..IssueLeaseResponse::default()
        };
        let variables = build_environment(&[login], &["DSN={{url}}/shop".parse().unwrap()]).unwrap();
        let (name, text) = variables.last().unwrap();
        assert_eq!((name.as_str(), text.expose_secret()), ("DSN", "mysql://lease_1:a%2Fb@db/shop"));
    }

    #[test]
    fn a_step_without_logins_has_no_fields() {
        assert!(build_environment(&[], &[]).unwrap().is_empty());
        let failure = build_environment(&[], &["X=password".parse().unwrap()]).unwrap_err();
        assert!(failure.to_string().starts_with("no login was issued"), "{failure}");
        assert!(matches!(failure, AgentError::LeaseMapping { available, .. } if available.is_empty()));
    }
}
