//! Acts on the primary and its standbys. Roles are replicated, sessions are not.

use std::{future::Future, sync::Arc};

use futures::future::{join_all, try_join};
use provider_sdk::{
    ClosedSessions, Effect, Fault, FaultCause, Login, PlaceKind, Probe, RetireRequest, TargetPlace,
    network::check_reachable,
};
use tokio::time::Instant;
use types::observation::{FailureClass, OTHER_NAMES_PLACE};

use crate::PostgresProvider;
use crate::admin_session::AdminSession;
use crate::passwordless::{self, PASSWORDLESS_PLACE};
use crate::renamed;
use crate::roles;
use crate::session::PostgresConnector;
use crate::standbys::{DiscoveredStandbys, ReportedStandbys, find_undeclared, query_standbys};
use crate::topology::SessionSource;

const UNDECLARED_STANDBY: &str = "this standby is not listed in `standbys`";
const UNKNOWN_STANDBYS_PLACE: &str = "undeclared standbys";

impl PostgresProvider {
    /// Runs `operation` with an admin session at every server concurrently, so a server that is down does not delay the
    /// others. The first result is the primary's or, if none was found, that of a server that failed to respond.
    pub async fn run_at_all_servers<T, F>(
        &self,
        operation: impl Fn(Arc<AdminSession>) -> F + Sync,
    ) -> Result<Vec<(String, Result<T, Fault>)>, Fault>
    where
        T: Send,
        F: Future<Output = Result<T, Fault>> + Send,
    {
        self.run_at_servers(|_| true, operation).await
    }

    /// Like [`Self::run_at_all_servers`], but only at the servers whose place name passes `is_selected`.
    pub async fn run_at_servers<T, F>(
        &self,
        is_selected: impl Fn(&str) -> bool + Sync,
        operation: impl Fn(Arc<AdminSession>) -> F + Sync,
    ) -> Result<Vec<(String, Result<T, Fault>)>, Fault>
    where
        T: Send,
        F: Future<Output = Result<T, Fault>> + Send,
    {
        let topology = self.topology(SessionSource::Cached).await;
        let mut servers: Vec<(PostgresConnector, Option<Result<_, Fault>>)> = Vec::new();
        for primary in &topology.primaries {
            servers.push((primary.connector.clone(), Some(Ok(Arc::clone(&primary.session)))));
        }
        for (server, fault) in &topology.others {
            servers.push((server.clone(), fault.clone().map(Err)));
        }
        // A failure is reported last, so that a revocation still reaches the known servers.
        let discovered = if topology.primaries.is_empty() {
            Ok(DiscoveredStandbys::default())
        } else {
            self.discover_standbys().await
        };
        if let Ok(discovered) = &discovered {
            servers.extend(discovered.trusted.iter().map(|server| (server.clone(), None)));
        }
        servers.retain(|(server, _)| is_selected(&server.place_name()));
        let operation = &operation;
        let operations = servers.into_iter().map(|(server, session)| async move {
            let session = match session {
                Some(session) => session,
                None => self.open_session(&server).await.map(Arc::new),
            };
            let outcome = match session {
                Ok(session) => operation(session).await,
                Err(fault) => Err(fault),
            };
            (server.place_name(), outcome)
        });
        let mut results = join_all(operations).await;
        let mut unlisted = discovered?.unlisted;
        // The operation may have missed the standbys of such a server.
        for (place, result) in results.iter_mut().filter(|(_, result)| result.is_ok()) {
            if let Some(fault) = unlisted.remove(place) {
                *result = Err(fault);
            }
        }
        Ok(results)
    }

    /// Closes a login's sessions at the servers and at the pooler, or only at those of them that are in `places`.
    pub async fn close_sessions(
        &self,
        request: &RetireRequest<'_>,
        places: Option<&[String]>,
    ) -> Result<ClosedSessions, Fault> {
        let name = request.login.principal.as_str();
        let is_selected =
            |place: &str| places.is_none_or(|places| places.iter().any(|selected| selected == place));
        let pooler = self.connector.settings().consumer_endpoint().to_string();
        let is_pooler_selected = is_selected(&pooler);
        let results = self
            .run_at_servers(is_selected, |client| async move {
                roles::terminate_sessions(&client, &[name]).await.map(|closed| closed.len() as u64)
            })
            .await;
        let pooled = if is_pooler_selected { self.close_pooled_clients(request).await } else { Ok(0) };
        let mut results = results?;
        // The first result is the primary's. Its failure is tolerated only if it is unreachable and a standby responded.
        if places.is_none()
            && let [(_, Err(fault)), standbys @ ..] = &results[..]
        {
            let is_standby_reachable = standbys.iter().any(|(_, result)| result.is_ok());
            if !is_standby_reachable || fault.class != FailureClass::Unreachable {
                return Err(fault.clone());
            }
        }
        results.push((pooler, pooled));
        Ok(results.into_iter().collect())
    }

    /// A role that cannot be disabled yet, for example because a superuser's transaction locks it, must not keep its
    /// sessions meanwhile. Returns `fault`, the failure to disable it, with the result.
    pub async fn close_sessions_if_blocked(&self, request: &RetireRequest<'_>, fault: Fault) -> Fault {
        if fault.class != FailureClass::Retryable || fault.effect != Effect::None {
            return fault;
        }
        match self.close_sessions(request, None).await {
            Ok(closed) if closed.count == 0 => fault,
            Ok(_) => fault.with_advice("its sessions were closed, but it can still log in"),
            Err(other) => fault.with_advice(&format!("its sessions could not be closed either: {other}")),
        }
    }

    /// Tries the login at each server. If one refuses it, also lists where it may still work but could not be tested.
    pub async fn probe_each_place(&self, login: &Login) -> Vec<(String, Probe)> {
        let declared = self.declared_servers().into_iter();
        let mut probes =
            join_all(declared.map(|server| async move { (server.place_name(), server.probe(login).await) }))
                .await;
        let is_down = probes.iter().all(|(_, probe)| matches!(probe, Probe::Unknown(_)));
        let untested = if is_down { Ok(Vec::new()) } else { self.probe_undeclared(login, &mut probes).await };
        if let [(place, _)] = &mut probes[..] {
            // A target with a single place leaves its name empty.
            place.clear();
        }
        let is_incomplete = probes.iter().any(|(_, probe)| matches!(probe, Probe::Unknown(_)));
        if let Some(refusal) = probes.iter().position(|(_, probe)| matches!(probe, Probe::Refused(_))) {
            match untested {
                Ok(untested) => probes.extend(untested),
                // The results already prove nothing, so there is no need to withdraw the refusal.
                Err(_) if is_incomplete => {}
                Err(fault) => {
                    probes[refusal].1 =
                        Probe::Unknown(fault.with_context("failed to look for standbys and renamed roles"))
                }
            }
        }
        probes
    }

    /// Adds the results at undeclared servers to `probes`. Also returns an untestable place for each way in which the login
    /// may still work: at unknown standbys, under another role name, or without a password.
    async fn probe_undeclared(
        &self,
        login: &Login,
        probes: &mut Vec<(String, Probe)>,
    ) -> Result<Vec<(String, Probe)>, Fault> {
        let topology = self.topology(SessionSource::Cached).await;
        for server in topology.servers() {
            if !probes.iter().any(|(place, _)| *place == server.place_name()) {
                probes.push((server.place_name(), server.probe(login).await));
            }
        }
        let has_outage = topology
            .others
            .iter()
            .any(|(_, fault)| fault.as_ref().is_some_and(|fault| fault.class.is_transient()));
        let primary = match topology.primary() {
            Ok(primary) => primary,
            Err(fault) if has_outage => return Err(fault),
            // Logins are also tested at servers that refuse the admin login or have been demoted.
            Err(fault) => {
                return Ok(vec![(UNKNOWN_STANDBYS_PLACE.to_owned(), Probe::Untestable(fault.message))]);
            }
        };
        let discovered = self.discover_standbys().await?;
        let (disconnected, unlisted) = (discovered.describe_disconnected(), &discovered.unlisted);
        let trusted_probes = discovered.trusted.iter().map(|server| async move {
            let started = Instant::now();
            let mut probe = server.probe(login).await;
            // The result is final, so one lost connection must not decide it.
            if matches!(probe, Probe::Unknown(_)) && started.elapsed() < server.settings().connect_timeout {
                probe = server.probe(login).await;
            }
            (server.place_name(), judge_undeclared(probe, unlisted.get(&server.place_name())))
        });
        probes.extend(join_all(trusted_probes).await);
        probes.extend(
            discovered
                .untrusted
                .into_iter()
                .map(|place| (place, Probe::Untestable(UNDECLARED_STANDBY.to_owned()))),
        );
        if probes.iter().any(|(_, probe)| probe.is_accepted()) {
            return Ok(Vec::new());
        }
        let (remains, without_password) = try_join(
            renamed::describe_remains(&primary.session, &login.principal),
            passwordless::describe_logins(&primary.session, &login.principal),
        )
        .await?;
        let gaps = [
            (UNKNOWN_STANDBYS_PLACE, disconnected),
            (OTHER_NAMES_PLACE, remains),
            (PASSWORDLESS_PLACE, without_password),
        ];
        Ok(gaps
            .into_iter()
            .filter_map(|(place, gap)| Some((place.to_owned(), Probe::Untestable(gap?))))
            .collect())
    }

    /// Fails if the sessions of an undeclared standby cannot be read. That is no outage, because the standby is
    /// replicating, and so may have clients.
    pub async fn require_visible_standbys(&self) -> Result<(), Fault> {
        let known = self.topology(SessionSource::Cached).await.servers();
        let mut hidden = Vec::new();
        for place in self.list_servers().await? {
            if place.unavailable_reason.is_some() && known.iter().all(|it| it.place_name() != place.name) {
                hidden.push(place.name);
            }
        }
        if hidden.is_empty() {
            return Ok(());
        }
        let message = format!(
            "the login may be in use at a standby whose clients are not seen: add {} to `standbys`",
            hidden.join(", ")
        );
        Err(Fault::rejected(message).with_cause(FaultCause::UndeclaredServer))
    }

    /// Lists each server, with the reason if it is unavailable. Cascading standbys are included.
    async fn list_servers(&self) -> Result<Vec<TargetPlace>, Fault> {
        let server = |name, reason| TargetPlace { name, kind: PlaceKind::Server, unavailable_reason: reason };
        let results = self.run_at_all_servers(|client| async move { query_standbys(&client).await }).await?;
        let (mut places, mut reported) = (Vec::new(), ReportedStandbys::default());
        for (name, result) in results {
            let reason = match result {
                Ok(standbys) => {
                    reported.addresses.extend(standbys.addresses);
                    reported.readers.extend(standbys.readers);
                    None
                }
                Err(fault) => Some(fault.message_without_place(&name).to_owned()),
            };
            places.push(server(name, reason));
        }
        let topology = self.topology(SessionSource::Cached).await;
        let DiscoveredStandbys { trusted, mut untrusted, .. } = find_undeclared(&topology, reported).await;
        untrusted.extend(trusted.iter().map(PostgresConnector::place_name));
        untrusted.retain(|name| !places.iter().any(|place| place.name == *name));
        places.extend(untrusted.into_iter().map(|name| server(name, Some(UNDECLARED_STANDBY.to_owned()))));
        Ok(places)
    }

    /// Lists each server and the consumers' address, with the reason if one is unavailable.
    pub async fn list_places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let mut places = self.list_servers().await?;
        if let Some((name, consumer)) = self.connector.settings().consumer_settings() {
            let reached = check_reachable(&consumer.endpoint(), consumer.connect_timeout).await;
            let reason = reached.err().map(|error| error.to_string());
            places.push(TargetPlace { name, kind: PlaceKind::ForConsumers, unavailable_reason: reason });
        }
        Ok(if places.len() > 1 { places } else { Vec::new() })
    }
}

/// Judges a login at an undeclared standby. `listing_fault` says why that standby has not listed its own standbys.
fn judge_undeclared(probe: Probe, listing_fault: Option<&Fault>) -> Probe {
    match (&probe, listing_fault) {
        // The standby has responded, so the place stays pending, and the next attempt can list them.
        (Probe::Refused(_), Some(fault)) if fault.class.is_transient() => Probe::Unknown(fault.clone()),
        // Revolve may never get access to an undeclared standby, so the retirement does not wait for that.
        (Probe::Unknown(fault), _) | (Probe::Refused(_), Some(fault)) => {
            Probe::Untestable(format!("{UNDECLARED_STANDBY}: {fault}"))
        }
        (Probe::Refused(_), None) | (Probe::Live | Probe::Admitted(_) | Probe::Untestable(_), _) => probe,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transient_failure_to_list_further_standbys_is_retried() {
        let refused = || Probe::Refused("wrong password".into());
        let (lost, denied) = (Fault::unreachable("lost"), Fault::wrong_credential("denied"));
        assert_eq!(judge_undeclared(refused(), None), refused());
        assert_eq!(judge_undeclared(refused(), Some(&lost)), Probe::Unknown(lost.clone()));
        assert_eq!(judge_undeclared(Probe::Live, Some(&lost)), Probe::Live);
        assert!(matches!(judge_undeclared(refused(), Some(&denied)), Probe::Untestable(_)));
        assert!(matches!(judge_undeclared(Probe::Unknown(lost.clone()), Some(&lost)), Probe::Untestable(_)));
    }
}
