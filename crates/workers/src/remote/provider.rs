//! The provider with which a node reaches a target in a private network.

use std::sync::Arc;

use async_trait::async_trait;
use model::{
    name::NetworkName,
    resource::target::{SecretPolicy, Target},
};
use provider_sdk::{Capabilities, Fault, KeyRules, Material, Password, Provider, store::Store};
use serde::de::DeserializeOwned;

use super::{
    Relay,
    call::{ProviderCall, decode_response, write},
    operations::Operation,
    wire::SentMaterial,
};
use crate::{StepTools, placement::StorePlacement, steps::TestedLeases};

/// Calls targets that name a network through `relay`, and does everything else with `local`.
pub struct RemoteTools {
    pub local: Arc<dyn StepTools>,
    pub relay: Arc<dyn Relay>,
}

#[async_trait]
impl StepTools for RemoteTools {
    fn provider(&self, target: &Target, access: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        let Some(network) = &target.network else { return self.local.provider(target, access) };
        Ok(Box::new(RemoteProvider {
            local: Arc::clone(&self.local),
            relay: Arc::clone(&self.relay),
            network: network.clone(),
            target: Target { admin: None, without_approver: None, requires_review: None, ..target.clone() },
            access: access.cloned(),
        }))
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        self.local.capabilities(target)
    }

    fn key_rules(&self, target: &Target) -> KeyRules {
        self.local.key_rules(target)
    }

    async fn store(&self, placement: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        self.local.store(placement).await
    }

    fn tested_leases(&self) -> Option<&'static TestedLeases> {
        self.local.tested_leases()
    }

    fn generate_password(&self, policy: &SecretPolicy) -> Password {
        self.local.generate_password(policy)
    }

    fn random_suffix(&self) -> String {
        self.local.random_suffix()
    }

    fn random_fraction(&self) -> f64 {
        self.local.random_fraction()
    }
}

/// Its provider traits are implemented in [`super::operations`].
pub(super) struct RemoteProvider {
    local: Arc<dyn StepTools>,
    relay: Arc<dyn Relay>,
    network: NetworkName,
    target: Target,
    access: Option<Material>,
}

impl RemoteProvider {
    /// For methods that do not connect to the target.
    pub(super) fn local_provider(&self) -> Option<Box<dyn Provider>> {
        self.local.provider(&self.target, self.access.as_ref()).ok()
    }

    pub(super) async fn call<T: DeserializeOwned>(&self, operation: Operation) -> Result<T, Fault> {
        let changes_target = operation.changes();
        let access = self.access.clone().map(SentMaterial);
        let target = self.target.clone();
        let call = write(&ProviderCall { target, access, operation, knows_unseen_places: true });
        decode_response(&self.relay.call(&self.network, call, changes_target).await?)
    }
}
