//! Retires a login on the server that a target pointed to before its address changed.
//!
//! The old address may still lead to the target's current server, or to one of its replicas. Nothing here may therefore
//! break the login that stays in use.

use std::{sync::Arc, time::Duration};

use model::{
    evidence::RefusalControl,
    resource::{credential::Strategy, target::Target},
    time::Time,
};
use provider_sdk::{Fault, FaultCause, Login, Probe, Provider, RetireRequest, target::kind_of};

use super::StepTools;
use crate::{deadline::respond_within, task::LoginProbeRequest, thread_pool};

/// A login that must no longer work on a former server.
#[derive(Clone, Debug)]
pub struct FormerLogin {
    /// The login, and the target as it was declared for that server.
    pub probe_request: LoginProbeRequest,
    /// False if the access in `probe_request` is a placeholder: then the login is only tried, not ended.
    pub can_administer: bool,
    /// The logins of the same credential that stay in use.
    pub survivors: Vec<Login>,
    /// For a temporary user, which is also removed: the role that inherits what it owns.
    pub temporary_role: Option<String>,
    /// Whether the server is known to have accepted the login, so that its refusal needs no other control.
    pub was_accepted: bool,
    /// The independent places whose refusal needs no control in this step.
    pub controlled_places: ControlledPlaces,
    pub now: Time,
}

/// An independent place, such as an SSH host, gives the same response when it refuses every value. Neither an older
/// acceptance nor one at another place is therefore a control for it.
#[derive(Clone, Debug)]
pub enum ControlledPlaces {
    /// An earlier attempt has seen every place accept the login just before its removal.
    All,
    /// The places that the target still has. The proof at the current server judges them.
    Current(Vec<String>),
}

/// How a former server has refused a login.
#[derive(Clone, Debug)]
pub struct FormerRefusal {
    pub reason: String,
    /// `None` if the server has accepted nothing during this step.
    pub control: Option<RefusalControl>,
    /// The places at that server where the login could not be tested, each with the reason.
    pub untested: Vec<String>,
    /// The independent places whose refusal proves nothing, because they have accepted no value.
    pub uncontrolled: Vec<String>,
}

impl FormerRefusal {
    fn stated_by_issuer(reason: String) -> Self {
        Self::new(reason, Some(RefusalControl::IssuerStatement))
    }

    const fn new(reason: String, control: Option<RefusalControl>) -> Self {
        Self { reason, control, untested: Vec::new(), uncontrolled: Vec::new() }
    }
}

/// Ends the login and tests it.
pub async fn end_at_former_server(
    former: FormerLogin,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<FormerRefusal, Fault> {
    let logins = former.survivors.iter().chain([&former.probe_request.login]).map(|login| &login.material);
    let secrets = former.probe_request.access.iter().chain(logins).cloned().collect();
    thread_pool::run(secrets, async move { respond_within(within, retire_login(&former, &*tools)).await? })
        .await?
}

async fn retire_login(former: &FormerLogin, tools: &dyn StepTools) -> Result<FormerRefusal, Fault> {
    let LoginProbeRequest { target, access, login } = &former.probe_request;
    if target.profile().has_key_ring {
        return Ok(FormerRefusal::stated_by_issuer(
            "a key is trusted only through its ring, so there is nothing to retire there".to_owned(),
        ));
    }
    let provider = tools.provider(target, access.as_ref())?;
    let provider = provider.as_ref();
    // A certificate is only revoked, not probed: the addresses that serve it say nothing about a former issuer.
    if target.profile().is_certificate {
        if !former.can_administer {
            return Err(Fault::rejected("the target's new `access` is not sent there: revoke it by hand"));
        }
        return provider
            .retire(&RetireRequest { login, survivor: former.survivors.first() })
            .await
            .map(FormerRefusal::stated_by_issuer);
    }
    retire_at_places(former, tools, provider).await
}

async fn retire_at_places(
    former: &FormerLogin,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<FormerRefusal, Fault> {
    let LoginProbeRequest { target, login, .. } = &former.probe_request;
    let is_independent = tools.key_rules(target).has_independent_places;
    let survivor = former.survivors.iter().find(|survivor| survivor.principal == login.principal);
    let probes = provider.probe_everywhere(login).await;
    let refusing = probes.iter().filter(|(_, probe)| is_independent && matches!(probe, Probe::Refused(_)));
    let refusing = Vec::from_iter(refusing.map(|(place, _)| place.clone()));
    let unlisted = if former.can_administer { Vec::new() } else { describe_unlisted(&probes) };
    let initial_refusal = find_refusal(probes)?;
    let uncontrolled = find_uncontrolled(former, provider, refusing).await;
    let was_live = initial_refusal.is_none();
    let control = if was_live {
        Some(RefusalControl::AcceptedBefore(former.now))
    } else {
        accepts_survivor(former, provider).await
    };
    // If the user stays in use, a server that refuses the old password has the new one, so it is not a former server.
    // Without the administrative secret, the refusal is all that can be established.
    // A host that refuses everything may still list a key, whose removal cannot harm the one in use.
    let may_list_key = !uncontrolled.is_empty() && !has_password_per_host(target, login, tools);
    if let Some(reason) = initial_refusal
        && ((survivor.is_some() && !may_list_key) || !former.can_administer)
    {
        return Ok(FormerRefusal { untested: unlisted, uncontrolled, ..FormerRefusal::new(reason, control) });
    }
    if !former.can_administer {
        return Err(Fault::rejected(format!(
            "`{}` still logs in, and the target's new administrative secret is not sent there: revoke the login by hand",
            login.principal
        )));
    }
    if let Some(survivor) = survivor
        && has_password_per_host(target, login, tools)
        && probe_refusal(provider, survivor).await?.is_none()
    {
        return Err(Fault::rejected(format!(
            "one former host has the password in use, so it was only renamed: remove the password of `{}` from the others by hand",
            login.principal
        )));
    }
    // At independent hosts, retiring also installs the survivor, which must not be copied to a former server.
    let working_survivor = match survivor {
        Some(survivor) if !is_independent && probe_refusal(provider, survivor).await?.is_none() => {
            Some(survivor)
        }
        Some(_) | None => None,
    };
    let request = RetireRequest { login, survivor: working_survivor };
    let refusal = retire_and_test(former, provider, &request, was_live).await?;
    Ok(FormerRefusal { control, uncontrolled, ..refusal })
}

/// Names the places that were not tested for lack of the administrative secret. The provider's reason is left out, because
/// it describes the refusal of a placeholder.
fn describe_unlisted(probes: &[(String, Probe)]) -> Vec<String> {
    probes
        .iter()
        .filter(|(_, probe)| matches!(probe, Probe::Untestable(_)))
        .map(|(place, _)| {
            format!("{place}: not tested, because the target's new administrative secret is not sent there")
        })
        .collect()
}

/// Returns those of `refusing`, the independent places that refused the login before its removal, that have no control.
async fn find_uncontrolled(
    former: &FormerLogin,
    provider: &dyn Provider,
    mut refusing: Vec<String>,
) -> Vec<String> {
    let ControlledPlaces::Current(current) = &former.controlled_places else { return Vec::new() };
    refusing.retain(|place| !current.contains(place));
    // A host that was only renamed accepts the value in use.
    if !refusing.is_empty()
        && former.can_administer
        && let Some(survivor) = former.survivors.last()
    {
        let probes = provider.probe_everywhere(survivor).await;
        refusing.retain(|place| !probes.iter().any(|(name, probe)| name == place && probe.is_accepted()));
    }
    refusing
}

async fn retire_and_test(
    former: &FormerLogin,
    provider: &dyn Provider,
    request: &RetireRequest<'_>,
    was_live: bool,
) -> Result<FormerRefusal, Fault> {
    let login = request.login;
    // A failure is harmless if the server already refuses the login, but only a known replica excuses untested places.
    let is_replica = match provider.retire(request).await {
        Err(fault) if was_live => return Err(fault),
        result => result.is_err_and(|fault| fault.cause == Some(FaultCause::ReadOnly)),
    };
    if let Some((place, reason)) = provider.sever(request).await?.missed.first() {
        return Err(Fault::unreachable(format!("sessions may still be open at {place}: {reason}")));
    }
    let still_live = || Fault::retryable(format!("`{}` still logs in", login.principal));
    let probes = provider.probe_everywhere(login).await;
    let mut untested = Vec::new();
    for (place, probe) in &probes {
        // A replica's other places are tested through its primary.
        if !is_replica && let Probe::Untestable(reason) = probe {
            untested.push(format!("{place}: {reason}"));
        }
    }
    let mut reason = find_refusal(probes)?.ok_or_else(still_live)?;
    if let Some(role) = &former.temporary_role
        && let Err(fault) = provider.temporary_users().remove_user(&login.principal, role).await
    {
        reason = format!("{reason}; the disabled user remains: {fault}");
    }
    Ok(FormerRefusal { untested, ..FormerRefusal::new(reason, None) })
}

/// Whether retiring `login` removes whichever password its user has at each host.
fn has_password_per_host(target: &Target, login: &Login, tools: &dyn StepTools) -> bool {
    let strategy = Strategy::SingleUser { username: login.principal.clone() };
    tools.key_rules(target).has_independent_places
        && kind_of(target).is_ok_and(|kind| kind.check_strategy(target, &strategy).is_ok())
}

async fn accepts_survivor(former: &FormerLogin, provider: &dyn Provider) -> Option<RefusalControl> {
    // The current value is sent only to a server that is trusted with the administrative secret. A server that has
    // accepted the old login needs no other control.
    if !former.can_administer || former.was_accepted {
        return None;
    }
    let survivor = former.survivors.last()?;
    provider.probe(survivor).await.is_accepted().then_some(RefusalControl::AcceptsCurrent)
}

/// Returns the server's reason for refusing a login, or `None` if any place accepts it.
async fn probe_refusal(provider: &dyn Provider, login: &Login) -> Result<Option<String>, Fault> {
    find_refusal(provider.probe_everywhere(login).await)
}

fn find_refusal(probes: Vec<(String, Probe)>) -> Result<Option<String>, Fault> {
    let mut refusal = Err(Fault::permanent("the login cannot be tried from here"));
    let mut last_fault = None;
    for (_, probe) in probes {
        match probe {
            Probe::Live | Probe::Admitted(_) => return Ok(None),
            Probe::Refused(reason) => refusal = Ok(Some(reason)),
            Probe::Unknown(fault) => last_fault = Some(fault),
            Probe::Untestable(_) => {}
        }
    }
    last_fault.map_or(refusal, Err)
}
