//! Leaves evidence at the target when an envelope is opened, and lets the cluster detect it.
//!
//! PostgreSQL keeps no record of a login after its session, but lets every user change their own password. Opening
//! therefore changes the password, and the cluster notices that the sealed one is refused. Other kinds of target are
//! queried for use of the login.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use model::{
    process::attempt::Liveness,
    resource::target::{SecretPolicy, Target},
    time::{Span, Time},
};
use provider_sdk::{
    Fault, FaultCause, InstallRequest, Login, LoginActivity, Material, NodeSettings, Probe, Provider,
    TargetAddress, secret::PASSWORD, target,
};
use secrecy::{ExposeSecret as _, SecretString};

use super::{EnvelopeError, EnvelopeHeader, invalid};
use crate::{deadline::respond_within, steps::StepTools, task::LoginProbeRequest, thread_pool};

const CA_FILE: &str = "ca_file";
const CA_CERT: &str = "ca_cert";
/// The longest `ca_cert` that is printed. This is enough for two certificates, and fills three pages.
const PRINTED_CA_BYTES: usize = 4096;
/// Appended to the password on opening. The new password can be derived from the shares, so opening is repeatable.
const OPENED_SUFFIX: &str = "_opened";
/// How long a target may still report the cluster's own login, including clock skew.
const OWN_LOGIN_WINDOW: Span = Span::minutes(1);

#[derive(Debug)]
pub struct OpenedLogin {
    pub password: SecretString,
    pub connection: BTreeMap<String, String>,
    /// The reason why the opening could not be marked at the target, if any.
    pub unmarked_reason: Option<String>,
}

/// Returns the connection parameters to print in the envelope.
pub(super) fn printed_params(target: &Target) -> Result<BTreeMap<String, String>, EnvelopeError> {
    let Some(needed) = self_service_params(&target.provider) else {
        return connection_params(target).map_err(|fault| invalid(fault.message));
    };
    let mut params = target.params.clone();
    params.retain(|name, _| needed.contains(&name.as_str()));
    if omits_ca(target) {
        params.remove(CA_CERT);
    }
    Ok(params)
}

fn self_service_params(provider: &str) -> Option<&'static [&'static str]> {
    target::find_target_kind(provider).ok()?.self_service_params()
}

/// Whether opening an envelope changes the password at this kind of target.
fn opening_changes_password(provider: &str) -> bool {
    self_service_params(provider).is_some()
}

/// Whether opening needs a CA that is too long to print.
pub(super) fn omits_ca(target: &Target) -> bool {
    opening_changes_password(&target.provider)
        && target.params.get(CA_CERT).is_some_and(|pem| pem.len() > PRINTED_CA_BYTES)
}

/// The printed parameters with `changes` applied. A CA in either form replaces the printed one.
fn changed_address(
    printed: &BTreeMap<String, String>,
    changes: Vec<(String, String)>,
) -> BTreeMap<String, String> {
    let is_ca = |name: &str| [CA_FILE, CA_CERT].contains(&name);
    let mut params = printed.clone();
    if changes.iter().any(|(name, value)| is_ca(name) && !value.is_empty()) {
        params.retain(|name, _| !is_ca(name));
    }
    params.extend(changes);
    params.retain(|_, value| !value.is_empty());
    params
}

fn connection_params(target: &Target) -> Result<BTreeMap<String, String>, Fault> {
    let address = target::find_target_kind(&target.provider).and_then(|kind| kind.server_address(target));
    let TargetAddress { engine, host, port, database } =
        address.map_err(|error| Fault::permanent(error.to_string()))?;
    let port = port.map(|port| port.to_string());
    let parts = [("engine", Some(engine)), ("host", host), ("port", port), ("dbname", database)];
    Ok(parts.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect())
}

/// Marks the opening at the target, and returns the login that works from then on. `changes` override the target's
/// parameters; an empty value removes one. `access` holds any other secrets needed, such as a client certificate.
pub async fn open_at_target(
    header: &EnvelopeHeader,
    password: SecretString,
    changes: Vec<(String, String)>,
    access: &Material,
) -> Result<OpenedLogin, Fault> {
    let mut params = changed_address(&header.address, changes);
    if !opening_changes_password(&header.provider) {
        let unmarked_reason = Some(format!("a user of `{}` cannot leave one", header.provider));
        return Ok(OpenedLogin { password, connection: params, unmarked_reason });
    }
    let name = &header.username;
    params.insert("admin_user".to_owned(), name.clone());
    let target = Target {
        name: "envelope".parse().expect("it is a valid name"),
        provider: header.provider.clone(),
        params,
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    };
    let other_secrets = access.iter().map(|(name, secret)| (name.to_owned(), secret.clone()));
    let own_material = Material::new(other_secrets.chain([(PASSWORD.to_owned(), password.clone())]));
    let provider = target::connect(&target, Some(&own_material), &NodeSettings::default())?;
    let (password, unmarked_reason) = mark_opened(&*provider, name, password).await?;
    // By default PostgreSQL logs only failed logins, so log in as a nonexistent user to leave a log line.
    provider.probe(&Login::new(format!("{name}_envelope{OPENED_SUFFIX}"), SecretString::from("none"))).await;
    Ok(OpenedLogin { password, connection: connection_params(&target)?, unmarked_reason })
}

/// Returns the password that works, and why it could not be changed, if so.
async fn mark_opened(
    provider: &dyn Provider,
    name: &str,
    sealed: SecretString,
) -> Result<(SecretString, Option<String>), Fault> {
    let opened = opened_password(sealed.expose_secret());
    let login = Login::new(name, opened.clone());
    let Err(fault) = provider.install(&InstallRequest::initial(&login)).await else {
        return Ok((opened, None));
    };
    // An earlier opening may already have changed the password.
    if provider.probe(&login).await.liveness() == Liveness::Live {
        return Ok((opened, None));
    }
    match provider.probe(&Login::new(name, sealed.clone())).await {
        // A standby is read-only, and may be the only server left.
        Probe::Live | Probe::Admitted(_) => Ok((sealed, Some(fault.message))),
        Probe::Refused(reason) => Err(Fault::wrong_credential(reason)),
        Probe::Unknown(fault) => Err(fault),
        Probe::Untestable(reason) => Err(Fault::permanent(reason)),
    }
}

fn opened_password(sealed: &str) -> SecretString {
    [sealed, OPENED_SUFFIX].concat().into()
}

/// Returns the target's evidence that the envelope was opened, if any. `last_probed_at` is the time of the cluster's last login.
pub async fn find_opening(
    request: LoginProbeRequest,
    last_probed_at: Time,
    now: Time,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Option<String>, Fault> {
    let secrets = request.access.iter().chain([&request.login.material]).cloned().collect();
    let search = async move {
        let provider = tools.provider(&request.target, request.access.as_ref())?;
        find_evidence(&*provider, &request, last_probed_at, now).await
    };
    thread_pool::run(secrets, async move { respond_within(within, search).await? }).await?
}

async fn find_evidence(
    provider: &dyn Provider,
    request: &LoginProbeRequest,
    last_probed_at: Time,
    now: Time,
) -> Result<Option<String>, Fault> {
    let (login, name) = (&request.login, &request.login.principal);
    // Where opening changes the password, the target recognizes the cluster's own logins by their application name.
    // Elsewhere only their time identifies them.
    let changes_password = opening_changes_password(&request.target.provider);
    let since = if changes_password { last_probed_at } else { last_probed_at.plus(OWN_LOGIN_WINDOW) };
    if now < since {
        return Ok(None);
    }
    if changes_password && provider.probe(login).await.liveness() == Liveness::Refused {
        if provider.probe(&Login::new(name, opened_password(login.password()))).await.liveness()
            == Liveness::Live
        {
            return Ok(Some(format!("`{name}` has the password that `revolve breakglass open` sets")));
        }
        // A server that also refuses the administrative user may be a different one, or partly restored.
        provider.inspector().list_logins().await?;
        return Ok(Some(format!("the sealed password of `{name}` was changed or removed")));
    }
    let activity = match provider.inspector().logins_since(login, since).await {
        // The password has been tested above, and the check of the target names such places.
        Err(Fault { cause: Some(FaultCause::UndeclaredServer | FaultCause::HiddenClients), .. }) => {
            return Ok(None);
        }
        activity => activity?,
    };
    Ok(match activity {
        LoginActivity::Active(client) => Some(format!("`{name}` was used: {client}")),
        LoginActivity::Unsupported | LoginActivity::Idle => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_parameters_needed_to_log_in_are_printed() {
        let params =
            [("host", "db"), ("admin_user", "revolve"), ("consumer_host", "pool"), ("tls", "verify")];
        let mut target = Target {
            name: "db".parse().unwrap(),
            provider: "postgres".into(),
            params: params.map(|(name, value)| (name.into(), value.into())).into(),
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: Vec::new(),
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        };
        assert_eq!(Vec::from_iter(printed_params(&target).unwrap().into_keys()), ["host", "tls"]);
        assert_eq!(connection_params(&target).unwrap()["host"], "db");

        target.params.insert(CA_CERT.into(), "x".repeat(PRINTED_CA_BYTES));
        let printed = printed_params(&target).unwrap();
        assert_eq!(Vec::from_iter(printed.keys()), ["ca_cert", "host", "tls"]);
        let replaced = changed_address(&printed, vec![(CA_FILE.into(), "ca.pem".into())]);
        assert_eq!(Vec::from_iter(replaced.keys()), ["ca_file", "host", "tls"]);
        target.params.insert(CA_CERT.into(), "x".repeat(PRINTED_CA_BYTES + 1));
        assert!(omits_ca(&target) && !printed_params(&target).unwrap().contains_key(CA_CERT));
    }
}
