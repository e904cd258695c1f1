//! `revolve exec --task`: a program with logins of its own, which live as long as the program does.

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
    value::{Value, variable},
};
use crate::{app, command::lease::LeaseOptions, exit::CommandError};

/// Why a step may hand out no login.
pub const GATED: &str = "the logins of templates with `gates` are used through the gate";
const PREFIX: &str = "lease";
/// Minimum time between renewal attempts.
const AGAIN: Duration = Duration::from_secs(1);

/// Runs the program with one lease or with all of a step, renews them while it runs, and ends them with the program.
pub async fn run(
    door: &Door<'_>,
    task: String,
    login: Option<(String, String)>,
    options: LeaseOptions,
    mappings: &[EnvMapping],
    program: &Program,
) -> Result<ExitCode, CommandError> {
    let ttl_ms = options.ttl.unwrap_or_default().0;
    let issued = match login {
        Some((target, role)) => {
            vec![door.client().await?.issue_lease(options.request(target, role, task)).await?]
        }
        None if ttl_ms > 0 => {
            return Err(CommandError::usage(
                "`--ttl` needs `--lease`",
                "the logins of a step last as their templates allow",
            ));
        }
        None => {
            let request = EnterStepRequest { task, step: options.step.unwrap_or_default() };
            door.client().await?.enter_step(request).await?.logins
        }
    };
    let ended = match environment(&issued, mappings) {
        Ok(variables) => {
            let (orders, ordered) = mpsc::channel(1);
            let (done, _) = oneshot::channel();
            // The channel has room for it.
            drop(orders.send((Order::Start(variables), done)).await);
            let renewals = join_all(issued.iter().map(|it| renew(door, &it.id, ttl_ms, it.expires_ms)));
            tokio::select! {
                code = supervise(program, ordered) => code.map(ExitCode::from),
                (_, never) = futures::future::join(renewals, door.keep()) => match never {},
            }
        }
        Err(error) => Err(error),
    };
    join_all(issued.iter().map(|it| end(door, &it.id))).await;
    ended
}

async fn end(door: &Door<'_>, id: &str) {
    let reason = "the program has ended".to_owned();
    let request = EndLeasesRequest { id: id.to_owned(), reason, ..Default::default() };
    let ending = async { Ok::<_, CommandError>(door.client().await?.end_leases(request).await?) };
    if let Err(error) = ending.await {
        door.app.output.note(&format!("{id} could not be ended, and ends by itself: {}", error.chain()));
    }
}

/// Renews the lease in the last third of its time, for as long as that is allowed.
async fn renew(door: &Door<'_>, id: &str, ttl_ms: u64, mut expires: u64) {
    while app::now().0 < expires {
        let left = Duration::from_millis(expires.saturating_sub(app::now().0));
        tokio::time::sleep((left * 2 / 3).max(AGAIN)).await;
        let request = RenewLeaseRequest { id: id.to_owned(), ttl_ms };
        let renewing = async { Ok::<_, CommandError>(door.client().await?.renew_lease(request).await?) };
        match renewing.await {
            Ok(renewed) => expires = renewed.expires_ms,
            Err(error) => tracing::warn!(lease = id, error = error.chain(), "the lease is not renewed"),
        }
    }
    tracing::warn!(lease = id, "the lease has ended, and the program runs on without it");
}

/// The logins as variables, and under the names that were asked for. A single login has fields such as `password`, in
/// `LEASE_PASSWORD`; each of several has `pg-main/readonly.password`, in `LEASE_PG_MAIN_READONLY_PASSWORD`.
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
    let (missing, next) = if issued.is_empty() {
        ("no login was handed out for the step, so there is no", format!("leave out `--env`: {GATED}"))
    } else {
        ("a lease has no field", format!("it has {}", fields.keys().cloned().collect::<Vec<_>>().join(", ")))
    };
    for mapping in mappings {
        let text =
            mapping.resolve(|name| fields.get(name).cloned().ok_or_else(|| format!("{missing} `{name}`")));
        variables
            .push((mapping.variable.clone(), text.map_err(|message| CommandError::usage(message, &next))?));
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
        assert!(message.starts_with("no login was handed out") && next.ends_with(GATED), "{message}; {next}");
    }
}
