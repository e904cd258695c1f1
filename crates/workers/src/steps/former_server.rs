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
    pub now: Time,
}

/// How a former server has refused a login.
#[derive(Clone, Debug)]
pub struct FormerRefusal {
    pub reason: String,
    /// `None` if the server has accepted nothing during this step.
    pub control: Option<RefusalControl>,
    /// The places at that server where the login could not be tested, each with the reason.
    pub untested: Vec<String>,
}

impl FormerRefusal {
    fn stated_by_issuer(reason: String) -> Self {
        Self { reason, control: Some(RefusalControl::IssuerStatement), untested: Vec::new() }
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
    let survivor = former.survivors.iter().find(|survivor| survivor.principal == login.principal);
    let initial_refusal = probe_refusal(provider, login).await?;
    let was_live = initial_refusal.is_none();
    let control = if was_live {
        Some(RefusalControl::AcceptedBefore(former.now))
    } else {
        accepts_survivor(former, provider).await
    };
    // If the user stays in use, a server that refuses the old password has the new one, so it is not a former server.
    // Without the administrative secret, the refusal is all that can be established.
    if let Some(reason) = initial_refusal
        && (survivor.is_some() || !former.can_administer)
    {
        return Ok(FormerRefusal { reason, control, untested: Vec::new() });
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
    let may_use_survivor = !tools.key_rules(target).has_independent_places;
    let working_survivor = match survivor {
        Some(survivor) if may_use_survivor && probe_refusal(provider, survivor).await?.is_none() => {
            Some(survivor)
        }
        Some(_) | None => None,
    };
    let request = RetireRequest { login, survivor: working_survivor };
    Ok(FormerRefusal { control, ..retire_and_test(former, provider, &request, was_live).await? })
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
    Ok(FormerRefusal { reason, control: None, untested })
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
