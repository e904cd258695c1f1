//! The provider with which a node reaches a target in a private network.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use model::{
    name::NetworkName,
    resource::{
        permissions::Permissions,
        target::{SecretPolicy, Target},
    },
    time::Time,
    usage::{GateEvidence, Right, Usage},
    watch::Session,
};
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, InstallRequest, Login, Material, Obstacle, Password, Place, Probe,
    Provider, Requirements, RetireRequest, Rights, Temporary, Use, Verification, store::Store,
};
use serde::de::DeserializeOwned;

use super::{
    Relay,
    call::{Call, Operation, SentLogin, SentMaterial, read_answer, write},
};
use crate::{Tools, task::StorePlacement};

/// Calls targets that name a network through `relay`, and does everything else with `local`.
pub struct RemoteTools {
    pub local: Arc<dyn Tools>,
    pub relay: Arc<dyn Relay>,
}

#[async_trait]
impl Tools for RemoteTools {
    fn provider(&self, target: &Target, access: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        let Some(network) = &target.network else { return self.local.provider(target, access) };
        Ok(Box::new(RemoteProvider {
            local: Arc::clone(&self.local),
            relay: Arc::clone(&self.relay),
            network: network.clone(),
            target: Target { admin: None, ..target.clone() },
            access: access.cloned(),
        }))
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        self.local.capabilities(target)
    }

    async fn store(&self, placed: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        self.local.store(placed).await
    }

    fn password(&self, policy: &SecretPolicy) -> Password {
        self.local.password(policy)
    }

    fn suffix(&self) -> String {
        self.local.suffix()
    }

    fn chance(&self) -> f64 {
        self.local.chance()
    }
}

struct RemoteProvider {
    local: Arc<dyn Tools>,
    relay: Arc<dyn Relay>,
    network: NetworkName,
    target: Target,
    access: Option<Material>,
}

impl RemoteProvider {
    async fn call<T: DeserializeOwned>(&self, operation: Operation) -> Result<T, Fault> {
        let changes = operation.changes();
        let access = self.access.clone().map(SentMaterial);
        let call = write(&Call { target: self.target.clone(), access, operation });
        read_answer(&self.relay.call(&self.network, call, changes).await?)
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would answer in the place of the target")]
#[async_trait]
impl Provider for RemoteProvider {
    async fn check(&self, wanted: Requirements<'_>) -> Result<Vec<Obstacle>, Fault> {
        self.call(Operation::Check(wanted.into())).await
    }

    async fn preflight(&self, wanted: Requirements<'_>) -> Result<(), Fault> {
        self.call(Operation::Preflight(wanted.into())).await
    }

    async fn places(&self) -> Result<Vec<Place>, Fault> {
        self.call(Operation::Places).await
    }

    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        self.call(Operation::ListLogins).await
    }

    async fn sessions(&self) -> Result<Option<Vec<Session>>, Fault> {
        self.call(Operation::Sessions).await
    }

    async fn rights(&self, names: &BTreeSet<String>) -> Result<Rights, Fault> {
        self.call(Operation::Rights(names.clone())).await
    }

    async fn right_to_all_data(&self, role: &str) -> Result<Option<String>, Fault> {
        self.call(Operation::RightToAllData(role.to_owned())).await
    }

    async fn check_permissions(&self, may: &Permissions) -> Result<Vec<Obstacle>, Fault> {
        self.call(Operation::CheckPermissions(may.clone())).await
    }

    async fn granted(&self, principal: &str) -> Result<BTreeSet<Right>, Fault> {
        self.call(Operation::Granted(principal.to_owned())).await
    }

    async fn used(&self, principal: &str) -> Result<Usage, Fault> {
        self.call(Operation::Used(principal.to_owned())).await
    }

    async fn used_through_gate(&self, principal: &str, gate: &GateEvidence) -> Result<Usage, Fault> {
        match self.call(Operation::UsedThroughGate(principal.to_owned(), gate.clone())).await {
            // A worker of release 0.3 does not know the call.
            Err(fault) => {
                tracing::debug!(%fault, "measuring without the gate's records");
                self.used(principal).await
            }
            usage => usage,
        }
    }

    async fn probe(&self, login: &Login) -> Probe {
        self.call(Operation::Probe(login.into())).await.unwrap_or_else(Probe::Unknown)
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let seen = self.call(Operation::ProbeEverywhere(login.into())).await;
        seen.unwrap_or_else(|fault| vec![(String::new(), Probe::Unknown(fault))])
    }

    async fn clear_failures(&self, survivor: &Login) {
        if let Err(fault) = self.call::<()>(Operation::ClearFailures(survivor.into())).await {
            tracing::info!(target = %self.target.name, %fault, "failed logins still count at the target");
        }
    }

    async fn probe_for_consumers(&self, login: &Login) -> Option<(String, Probe)> {
        let seen = self.call(Operation::ProbeForConsumers(login.into())).await;
        seen.unwrap_or_else(|fault| Some((String::new(), Probe::Unknown(fault))))
    }

    async fn usage(&self, login: &Login, since: Time) -> Result<Use, Fault> {
        self.call(Operation::Usage { login: login.into(), since }).await
    }

    async fn install(&self, installing: &InstallRequest<'_>) -> Result<String, Fault> {
        let InstallRequest { login, current, needed_until, is_urgent, overlaps } = *installing;
        let (login, current) = (login.into(), current.map(SentLogin::from));
        self.call(Operation::Install { login, current, needed_until, is_urgent, overlaps }).await
    }

    async fn issue(&self, account: &str, key: &str) -> Result<Login, Fault> {
        let operation = Operation::Issue { account: account.to_owned(), key: key.to_owned() };
        Ok(Login::from(&self.call::<SentLogin>(operation).await?))
    }

    async fn issued(&self, account: &str) -> Result<Vec<String>, Fault> {
        self.call(Operation::Issued { account: account.to_owned() }).await
    }

    /// It is only a text, for which nothing connects.
    fn removal(&self, account: &str, principal: &str) -> Option<String> {
        self.local.provider(&self.target, self.access.as_ref()).ok()?.removal(account, principal)
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        self.call(Operation::Verify(login.into())).await
    }

    async fn retire(&self, ending: &RetireRequest<'_>) -> Result<String, Fault> {
        self.call(Operation::Retire(ending.into())).await
    }

    async fn close_user(&self, stand_in: &Login) -> Result<String, Fault> {
        self.call(Operation::CloseUser(stand_in.into())).await
    }

    async fn sever(&self, ending: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        self.call(Operation::Sever(ending.into())).await
    }

    async fn sever_at(&self, ending: &RetireRequest<'_>, places: &[String]) -> Result<ClosedSessions, Fault> {
        self.call(Operation::SeverAt { ending: ending.into(), places: places.to_vec() }).await
    }

    async fn unseen(&self) -> Result<Option<String>, Fault> {
        self.call(Operation::Unseen).await
    }

    async fn install_temporary(&self, temporary: &Temporary) -> Result<String, Fault> {
        let Temporary { login, role, may, valid_until } = temporary;
        let (login, role, may, valid_until) = (login.into(), role.clone(), may.clone(), *valid_until);
        self.call(Operation::InstallTemporary { login, role, may, valid_until }).await
    }

    async fn remove(&self, principal: &str, role: &str) -> Result<String, Fault> {
        self.call(Operation::Remove { principal: principal.to_owned(), role: role.to_owned() }).await
    }
}
