//! `revolve gate check`: validates and describes a gate's configuration without opening its listeners.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::v1;
use gate::{
    config::{CallerAuth, GateConfig, ListenerConfig, LoginSource, ProtocolSettings, TaskLimits},
    postgres::LoginVerifier,
    session::{FixedPasswords, UNTRACKED_PASSWORDS_WARNING, UpstreamLogin},
};
use revolve_client::Client;
use serde_json::json;

use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
};

pub async fn run(app: &App, config: &GateConfig, offline: bool) -> CommandResult {
    gate::config::check_executables(&config.listeners)
        .map_err(|error| CommandError::usage(error.to_string(), ""))?;
    check_certificates(config)?;
    let client = app.client()?;
    let listeners = || config.listeners.iter().map(|(listener, _)| listener);
    let (mut consumer, mut verified) = (None, BTreeMap::new());
    if !offline {
        consumer = Some(check_with_cluster(app, &client, config).await?);
        verified = verify_logins(&client, config).await?;
    }
    let (mut text, mut rows) = (String::new(), Vec::new());
    for (listener, protocol) in &config.listeners {
        let (name, protocol, login, callers) =
            (&listener.name, protocol.name(), describe_login(listener), describe_callers(listener));
        let endpoint =
            listener.listen.map_or_else(|| "standard input".to_owned(), |address| address.to_string());
        text.push_str(&format!("{name}: {protocol} on {endpoint}, for {callers}, with {login}\n"));
        text.push_str(&format!("  limits: {}\n", describe_limits(listener.limits)));
        let databases = verified.get(name);
        match databases.map(Vec::as_slice) {
            Some([]) => text.push_str("  login: not tried, because the credential has no active version\n"),
            Some(databases) => text.push_str(&format!("  login: works at {}\n", databases.join(", "))),
            None => {}
        }
        let TaskLimits { rows: row_limit, bytes, requests_per_minute } = listener.limits;
        rows.push(json!({
            "name": name, "protocol": protocol, "listen": listener.listen, "callers": callers, "login": login,
            "limits": {"rows": row_limit, "bytes": bytes, "requestsPerMinute": requests_per_minute},
            "verifiedDatabases": databases,
        }));
    }
    text.push_str(&match &consumer {
        Some(name) => format!("The gate is authenticated as consumer `{name}`.\n"),
        None => "The cluster was not asked.\n".to_owned(),
    });
    if consumer.is_some()
        && listeners().any(|listener| matches!(listener.callers, CallerAuth::Identities { .. }))
    {
        text.push_str(
            "Not checked: `lease` and `identities` of the listeners. A mistake shows when a caller comes.\n",
        );
    }
    app.output.print_text(&json!({ "consumer": consumer, "listeners": rows }), &text)?;
    Ok(ExitKind::Done)
}

fn check_certificates(config: &GateConfig) -> Result<(), CommandError> {
    let now = Duration::from_millis(crate::app::now().0);
    for (listener, _) in &config.listeners {
        if let Some(tls) = &listener.tls
            && tls.has_expired(now).map_err(|error| CommandError::usage(error.to_string(), ""))?
        {
            return Err(CommandError::refused(
                format!("the certificate of listener `{}` has expired", listener.name),
                "renew the file in the listener's `tls.cert`",
            ));
        }
    }
    Ok(())
}

/// Checks that the gate may read its credentials and that no fixed password is revoked. Returns the name of its consumer.
async fn check_with_cluster(app: &App, client: &Client, config: &GateConfig) -> Result<String, CommandError> {
    let (mut credentials, passwords) = (Vec::new(), FixedPasswords::default());
    for (listener, _) in &config.listeners {
        credentials.extend(listener.credential().map(str::to_owned));
        passwords.register(listener);
    }
    let report =
        v1::FixedPasswordReport { passwords: passwords.fingerprints(), complete: false, dry_run: true };
    let has_passwords = !report.passwords.is_empty();
    let request = v1::ReviewRequest {
        credentials: credentials.clone(),
        fixed_passwords: Some(report),
        ..Default::default()
    };
    let review = client.review(request).await.map_err(super::process::explain_cluster_error)?;
    if let Some(name) =
        credentials.iter().find(|name| review.credentials.iter().all(|credential| credential.name != **name))
    {
        return Err(CommandError::refused(
            format!(
                "credential `{name}` does not exist, or consumer `{}` does not subscribe to it",
                review.gate
            ),
            "add it to the consumer's `subscription`",
        ));
    }
    if let Some((listener, revocation)) = review.ended_passwords.first_key_value() {
        return Err(CommandError::refused(
            format!("the fixed password of listener `{listener}` was revoked as compromised ({revocation})"),
            "set a new password in the application and in the listener's `password.file`",
        ));
    }
    if has_passwords && !review.tracks_passwords {
        app.output.print_note(&format!("warning: {UNTRACKED_PASSWORDS_WARNING}"));
    }
    Ok(review.gate)
}

/// Returns, per listener, the databases at which the current login works. The list is empty if the credential has no
/// active version.
async fn verify_logins(
    client: &Client,
    config: &GateConfig,
) -> Result<BTreeMap<String, Vec<String>>, CommandError> {
    let verifier = LoginVerifier::load(config).map_err(|error| CommandError::usage(error.to_string(), ""))?;
    let (mut databases, mut credentials) = (BTreeMap::new(), BTreeSet::new());
    for (listener, protocol) in &config.listeners {
        if let (ProtocolSettings::Postgres(_), Some(credential)) = (protocol, listener.credential()) {
            databases.insert(listener.name.clone(), Vec::new());
            credentials.insert(credential);
        }
    }
    for name in credentials {
        let secret = match client.get_secret(v1::GetSecretRequest { credential: name.to_owned() }).await {
            Err(error) if error.refused().is_some_and(|refused| refused.code == "no_secret") => continue,
            outcome => outcome?,
        };
        let version = secret.version;
        let verified = verifier.verify(name, &UpstreamLogin::for_verification(secret)).await.map_err(|failure| {
            CommandError::refused(
                format!("version {version} of `{name}` does not work from this host: {failure}"),
                "check the server's address, its `pg_hba.conf` and the user's privileges; see `revolve help gate`",
            )
        })?;
        databases.extend(verified.into_iter().map(|login| (login.listener, login.databases)));
    }
    Ok(databases)
}

fn describe_limits(limits: TaskLimits) -> String {
    let TaskLimits { rows, bytes, requests_per_minute } = limits;
    let amount = |limit: Option<u64>| limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string());
    format!(
        "{} rows, {} bytes, {} requests per minute",
        amount(rows),
        amount(bytes),
        amount(requests_per_minute)
    )
}

fn describe_login(listener: &ListenerConfig) -> String {
    match &listener.login {
        LoginSource::None => "no login".to_owned(),
        LoginSource::Credential(name) => format!("credential {name}"),
        LoginSource::Lease { target, role } => format!("leases of {target}/{role}"),
    }
}

fn describe_callers(listener: &ListenerConfig) -> String {
    match &listener.callers {
        CallerAuth::Password { .. } => "a fixed password".to_owned(),
        CallerAuth::Identities { identities } if identities.is_empty() => {
            "the identities of the template".to_owned()
        }
        CallerAuth::Identities { identities } => identities.join(", "),
    }
}
