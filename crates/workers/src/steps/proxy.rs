//! Proxies that do not read passwords from the target. One that reads a store, as RDS Proxy does, learns a new login only when
//! it is published, so it is probed there after the stores have been updated.

use std::{net::SocketAddr, time::Duration};

use futures::future::{join, join_all};
use model::{
    evidence::UNSEEN_CLIENTS,
    process::attempt::{FailureClass, PlaceObservation, PlaceStatus, Step},
};
use provider_sdk::{
    Fault, Login, Probe, Provider,
    network::{Endpoint, parse_endpoints},
    target::find_target_kind,
};
use tokio::net::lookup_host;

use super::{places::probe_for_consumers, rotation::candidate};
use crate::{
    deadline,
    task::{OpenedVersion, RotationContext, StepTask},
};

/// Failed attempts after which a proxy is no longer expected to accept the login. The waits between them add up to about five
/// minutes.
const MAX_PROXY_ATTEMPTS: u32 = 24;
const CONSUMER_PLACE: &str = "the consumers' address";
const PROXY_PARAMS: [&str; 3] = ["consumer_host", "consumer_port", "consumer_tls"];
/// How long the test of a retired login at a proxy may take. This node may have no route to it.
const RETIRED_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether consumers connect to a proxy that reads one of the credential's stores.
pub(super) fn reads_store(task: &StepTask, rotation: &RotationContext) -> bool {
    !rotation.placements.is_empty() && task.target.has_proxy_reading_store()
}

/// Only at MySQL can a consumer give passwords to a proxy, such as ProxySQL.
fn may_have_password_list(task: &StepTask) -> bool {
    task.target.provider == "mysql" && may_have_proxy(task)
}

/// Whether the candidate is published although the proxy at `place` refuses it. That is so only if applications have no
/// login that they could keep: none works there, or the rotation has already replaced the only password and the proxy learns
/// the new one from its publication.
pub(super) async fn may_publish_refused(
    task: &StepTask,
    rotation: &RotationContext,
    place: &str,
    provider: &dyn Provider,
) -> bool {
    if !may_have_password_list(task) {
        return false;
    }
    let Some(current) = &rotation.current else { return true };
    let is_declared = task.target.params.contains_key("consumer_auth");
    let learns_later = learns_after_publication(is_declared, current.number, rotation.has_worked_at(place));
    (learns_later && !rotation.strategy.has_overlap())
        || matches!(provider.probe_for_consumers(&current.login).await, Some((_, Probe::Refused(_))))
}

/// Unless the proxy's source is declared, an earlier rotation has to show it: the proxy did not know the version in use before its
/// publication either. The first version shows nothing, because it is entered by hand when the proxy is set up.
const fn learns_after_publication(is_declared: bool, current: u32, was_known_before: bool) -> bool {
    !is_declared && current > 1 && !was_known_before
}

/// Says how to make a proxy accept a new login.
pub(super) fn advice_for_refusal(task: &StepTask) -> &'static str {
    if may_have_password_list(task) {
        "if the proxy there has its own password list, update it from a store of the credential, and set \
         `consumer_auth: store`"
    } else {
        "configure the pooler or proxy there to look passwords up at the target"
    }
}

/// Fails while a proxy accepts an old login and has not learned the new one.
pub(super) async fn confirm_survivor(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<(), Fault> {
    let (Some(old), Some(new)) = (rotation.retiring.last(), &rotation.survivor) else { return Ok(()) };
    if rotation.proof.must_match_old_version
        && may_have_password_list(task)
        && let Some((place, Probe::Refused(reason))) =
            probe_within(RETIRED_PROBE_TIMEOUT, provider, &new.login).await
        && !matches!(
            probe_within(RETIRED_PROBE_TIMEOUT, provider, &old.login).await,
            Some((_, Probe::Refused(_)))
        )
    {
        return Err(Fault::retryable(format!(
            "the old login is kept, because the new one is refused at {place}, where consumers connect: add it to \
             the proxy's password list ({reason})"
        )));
    }
    Ok(())
}

/// The task to verify a candidate with, if it has to bypass such a proxy.
pub(super) fn bypass(task: &StepTask, rotation: &RotationContext) -> Option<StepTask> {
    (task.step == Step::Verify && reads_store(task, rotation)).then(|| {
        let mut direct = task.clone();
        direct.target.params.retain(|name, _| !PROXY_PARAMS.contains(&name.as_str()));
        direct
    })
}

/// Proves that the proxy accepts the published candidate. Returns a note, unless the target cannot try logins there.
pub(super) async fn verify(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<Option<String>, Fault> {
    let login = &candidate(rotation)?.login;
    let Some((place, probe)) = probe_for_consumers(login, provider).await else { return Ok(None) };
    let is_lagging = probe.is_lagging();
    let reason = match probe {
        Probe::Live | Probe::Admitted(_) => {
            return Ok(Some(format!("it logs in at {place}, where consumers connect")));
        }
        Probe::Refused(reason) => reason,
        Probe::Unknown(fault) if is_lagging || fault.class == FailureClass::RejectedByTarget => fault.message,
        Probe::Unknown(fault) if place.is_empty() => return Err(fault),
        // Consumers may be able to reach an address that this node cannot.
        Probe::Unknown(Fault { message: reason, .. }) | Probe::Untestable(reason) => {
            return Ok(Some(format!("{place}, where consumers connect, could not be tried: {reason}")));
        }
    };
    let message = format!("`{}` is refused at {place}, where consumers connect: {reason}", login.principal);
    if task.failures >= MAX_PROXY_ATTEMPTS {
        return Err(Fault::rejected(message)
            .with_advice("check that the proxy reads this credential's secret in the store"));
    }
    // `Retryable` is preferred, because an abort after `Unreachable` has to wait for the attempt's deadline. Without a
    // current version, however, `Retryable` would soon quarantine the rotation.
    let class = if rotation.current.is_some() { FailureClass::Retryable } else { FailureClass::Unreachable };
    Err(Fault::new(class, message).with_advice("waiting for the proxy to read the store"))
}

/// Returns a pending place if a retired login still works at a proxy, as it can at a pooler with its own password list.
/// `servers` has the results at the target's own places.
///
/// A proxy that cannot be tested does not stay pending, because this node may never reach it. It is an exception to the
/// proof if the version was revoked or has been tested there before. Otherwise, `Err` holds a note for the step's outcome.
pub(super) async fn test_retired_login(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
    version: &OpenedVersion,
    servers: &[PlaceObservation],
) -> Result<Option<PlaceObservation>, String> {
    if !may_have_proxy(task) {
        return Ok(None);
    }
    let is_listed = |place: &str| servers.iter().any(|it| it.place == place);
    let tested = probe_within(RETIRED_PROBE_TIMEOUT, provider, &version.login).await;
    let Some((place, probe)) = tested.filter(|(place, _)| !is_listed(place)) else { return Ok(None) };
    let (found, note) = match probe {
        Probe::Live if reads_store(task, rotation) => {
            (PlaceStatus::CannotBeAsked, "it logs in there until the proxy reads the store again".to_owned())
        }
        Probe::Live => {
            (PlaceStatus::NotReached, "it still logs in there: remove it from the pooler or proxy".to_owned())
        }
        Probe::Admitted(reason) => {
            (PlaceStatus::CannotBeAsked, format!("its password is still accepted there: {reason}"))
        }
        Probe::Unknown(Fault { message: reason, .. }) | Probe::Untestable(reason) => {
            let accepted = &rotation.proof.evidence_of(version.number).accepted;
            let was_tested = accepted.keys().any(|known| !known.is_empty() && !is_listed(known));
            let needs_test = was_tested || rotation.proof.revoked.contains(&version.number);
            let only_forwards = task.target.params.get("pooler").is_some_and(|kind| kind.trim() == "none");
            if only_forwards || !needs_test || is_direct(task).await {
                return Err(format!("{place}, where consumers connect, could not be tried: {reason}"));
            }
            (PlaceStatus::CannotBeAsked, reason)
        }
        Probe::Refused(_) => return Ok(None),
    };
    Ok(Some(PlaceObservation::new(place, found, note)))
}

/// Tries a login at the consumers' address. No later step repeats this test, so it is retried once if it is inconclusive.
pub(super) async fn probe_within(
    within: Duration,
    provider: &dyn Provider,
    login: &Login,
) -> Option<(String, Probe)> {
    let test = async {
        let first = provider.probe_for_consumers(login).await;
        if matches!(first, Some((_, Probe::Unknown(_)))) {
            provider.probe_for_consumers(login).await
        } else {
            first
        }
    };
    let timed_out = || Some((String::new(), Probe::Untestable("it did not respond in time".to_owned())));
    let (place, probe) = deadline::at_most(within, test).await.unwrap_or_else(timed_out)?;
    let probe = if let Probe::Unknown(fault) = probe { Probe::Untestable(fault.message) } else { probe };
    Some((if place.is_empty() { CONSUMER_PLACE.to_owned() } else { place }, probe))
}

/// Returns a warning about the clients of a proxy that the target does not declare.
///
/// A pooler checks a client's password only when it connects. An idle client has no session at the server to close, and
/// shares the pool again once its user has a new password. If the target declares `pooler`, its provider reports them.
pub(super) async fn describe_unseen_clients(task: &StepTask) -> Option<String> {
    if !may_have_proxy(task) || task.target.params.contains_key("pooler") || is_direct(task).await {
        return None;
    }
    let hint =
        if task.target.provider == "postgres" { " (without a pooler, set `pooler: none`)" } else { "" };
    Some(format!("{UNSEEN_CLIENTS}: after a leak, restart it{hint}"))
}

/// Whether the consumers' address is known to be that of a declared server, possibly under another name.
async fn is_direct(task: &StepTask) -> bool {
    let Some((consumer, servers)) = declared_endpoints(task) else { return false };
    if servers.contains(&consumer) {
        return true;
    }
    let (consumer_addresses, server_addresses) =
        join(resolve(consumer), join_all(servers.into_iter().map(resolve))).await;
    let server_addresses = server_addresses.concat();
    let is_server = |address: &SocketAddr| server_addresses.contains(address);
    // A server that is declared by its IPv4 address can have a name with an IPv6 address too.
    let is_other_family =
        |address: &SocketAddr| server_addresses.iter().all(|server| server.is_ipv4() != address.is_ipv4());
    consumer_addresses.iter().any(is_server)
        && consumer_addresses.iter().all(|address| is_server(address) || is_other_family(address))
}

/// Whether a version has been seen to work at the consumers' address.
pub(super) fn has_reached_consumer_address(task: &StepTask, rotation: &RotationContext) -> bool {
    let Some((consumer, _)) = declared_endpoints(task) else { return false };
    let address = consumer.to_string();
    rotation.places.values().flatten().any(|it| it.place == address && it.found == PlaceStatus::Works)
}

/// Returns the consumers' endpoint and those of the servers.
fn declared_endpoints(task: &StepTask) -> Option<(Endpoint, Vec<Endpoint>)> {
    let target = &task.target;
    let kind = find_target_kind(&target.provider).ok()?;
    let (consumer, server) = (kind.address(target).ok()?, kind.server_address(target).ok()?);
    let port = server.port?;
    let mut servers = vec![Endpoint { host: server.host?, port }];
    for name in ["endpoints", "standbys"] {
        let declared = target.params.get(name).map(String::as_str);
        servers.extend(parse_endpoints(name, declared, port).unwrap_or_default());
    }
    Some((Endpoint { host: consumer.host?, port: consumer.port? }, servers))
}

/// A name that cannot be resolved matches no other.
async fn resolve(endpoint: Endpoint) -> Vec<SocketAddr> {
    match deadline::at_most(LOOKUP_TIMEOUT, lookup_host((endpoint.host, endpoint.port))).await {
        Some(Ok(addresses)) => addresses.collect(),
        Some(Err(_)) | None => Vec::new(),
    }
}

/// A pooler does not show which password a client has used, so a user that stays in use keeps its connections there.
pub(super) fn describe_spared_clients(task: &StepTask, rotation: &RotationContext) -> Option<String> {
    let user = &rotation.survivor.as_ref()?.login.principal;
    let is_spared = declares_pooler(task) && rotation.retiring.iter().any(|old| old.login.principal == *user);
    is_spared.then(|| {
        format!(
            "`{user}` stays in use, so its connections at the pooler remain open: after a leak, restart it"
        )
    })
}

/// A pooler whose connections could not be closed stays pending, although it is not among the tested servers.
pub(super) fn keep_missed_pooler(
    task: &StepTask,
    rotation: &RotationContext,
    version: u32,
    observations: &mut Vec<PlaceObservation>,
) {
    if !declares_pooler(task) {
        return;
    }
    for earlier in rotation.places.get(&version).into_iter().flatten() {
        if earlier.found == PlaceStatus::NotReached && observations.iter().all(|it| it.place != earlier.place)
        {
            observations.push(earlier.clone());
        }
    }
}

pub(super) fn declares_pooler(task: &StepTask) -> bool {
    task.target.params.get("pooler").is_some_and(|kind| kind.trim() != "none")
}

fn may_have_proxy(task: &StepTask) -> bool {
    PROXY_PARAMS.iter().any(|name| task.target.params.contains_key(*name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_expected_to_learn_a_password_only_if_that_has_happened() {
        for (is_declared, current, was_known_before, expected) in [
            (false, 1, false, false),
            (false, 2, false, true),
            (false, 2, true, false),
            (true, 2, false, false),
        ] {
            let learns = learns_after_publication(is_declared, current, was_known_before);
            assert_eq!(learns, expected, "{is_declared} {current} {was_known_before}");
        }
    }
}
