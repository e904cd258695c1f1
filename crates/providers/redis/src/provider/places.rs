//! The operations that report a result for each server.

use async_trait::async_trait;
use futures::future::join_all;
use provider_sdk::{ClosedSessions, Fault, Login, PlaceKind, Probe, RetireRequest, TargetPlace, Topology};

use super::RedisProvider;
use crate::{
    change,
    persistence::UserPersistence,
    servers::{RedisServer, check_all_discovered},
};

#[async_trait]
impl Topology for RedisProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let servers = self.discover_servers().await;
        check_all_discovered(&servers)?;
        let place = |server: &RedisServer| TargetPlace {
            name: server.endpoint.to_string(),
            kind: PlaceKind::Server,
            unavailable_reason: server.session().err().map(|fault| fault.message),
        };
        Ok(if servers.len() == 1 { Vec::new() } else { servers.iter().map(place).collect() })
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let servers = self.discover_servers().await;
        // A refusal proves nothing while replicas may be undiscovered, as when the only known server has no admin session.
        // Revolve's own login is exempt, because there may be no session while its password is being replaced.
        let needs_session = servers.len() == 1 && login.principal != self.admin.principal;
        let probes = servers.iter().map(|server| async move {
            let session_fault = if needs_session { server.session().err() } else { None };
            let undiscovered_reason = session_fault.or_else(|| server.discovery_fault());
            let probe = match (self.connector.probe_server(server, login).await, undiscovered_reason) {
                (Probe::Refused(_), Some(fault)) => Probe::Unknown(fault),
                (probe, _) => probe,
            };
            let place = server.endpoint.to_string();
            let session = match server.session() {
                Ok(session) if matches!(probe, Probe::Refused(_)) => session,
                Ok(_) | Err(_) => return vec![(place, probe)],
            };
            let after_restart = format!("{place} after a restart");
            match session.user_persistence().await {
                Ok(UserPersistence::Unsafe(reason)) => {
                    let unsaved = Probe::Untestable(format!("its users are not saved: {reason}"));
                    vec![(place, probe), (after_restart, unsaved)]
                }
                Ok(persistence) => match session.find_save_failure(&persistence).await {
                    Ok(None) => vec![(place, probe)],
                    Ok(Some(fault)) => vec![(place, probe), (after_restart, Probe::Unknown(fault))],
                    Err(fault) => vec![(place, Probe::Unknown(fault))],
                },
                Err(fault) => vec![(place, Probe::Unknown(fault))],
            }
        });
        join_all(probes).await.concat()
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        self.connector.probe_for_consumers(login).await
    }

    async fn sever_at(
        &self,
        request: &RetireRequest<'_>,
        places: &[String],
    ) -> Result<ClosedSessions, Fault> {
        self.protect_admin(request)?;
        let discovered = self.discover_servers().await;
        let servers: Vec<RedisServer> =
            discovered.into_iter().filter(|server| places.contains(&server.endpoint.to_string())).collect();
        let results =
            Self::run_at_each(&servers, |server| change::kill_sessions(server, &request.login.principal))
                .await;
        Ok(servers.iter().map(|server| server.endpoint.to_string()).zip(results).collect())
    }
}
