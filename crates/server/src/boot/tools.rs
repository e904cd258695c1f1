//! Keeps the rehearsal of a restore from contacting targets and stores. Every connection of a node to them starts here.

use async_trait::async_trait;
use cluster::Cluster;
use model::resource::target::{SecretPolicy, Target};
use provider_sdk::{Capabilities, Fault, KeyRules, Material, Password, Provider, store::Store};
use workers::{
    StepTools,
    placement::StorePlacement,
    remote::RemoteTools,
    steps::{
        TestedLeases,
        lost_users::{full_mark, mark_suffix},
    },
};

pub(super) struct ClusterTools {
    pub(super) inner: RemoteTools,
    pub(super) cluster: Cluster,
}

impl ClusterTools {
    fn check_not_rehearsal(&self) -> Result<(), Fault> {
        if self.cluster.local_state().is_rehearsal() {
            return Err(Fault::permanent(
                "this cluster is a rehearsal of a restore, which contacts no target or store",
            ));
        }
        Ok(())
    }
}

#[async_trait]
impl StepTools for ClusterTools {
    fn provider(&self, target: &Target, access: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        self.check_not_rehearsal()?;
        self.inner.provider(target, access)
    }

    async fn store(&self, placement: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        self.check_not_rehearsal()?;
        self.inner.store(placement).await
    }

    fn random_suffix(&self) -> String {
        let state = self.cluster.local_state();
        mark_suffix(&self.inner.random_suffix(), &full_mark(&state.cluster_name(), state.timeline_id()))
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        self.inner.capabilities(target)
    }

    fn key_rules(&self, target: &Target) -> KeyRules {
        self.inner.key_rules(target)
    }

    fn tested_leases(&self) -> Option<&'static TestedLeases> {
        self.inner.tested_leases()
    }

    fn generate_password(&self, policy: &SecretPolicy) -> Password {
        self.inner.generate_password(policy)
    }

    fn random_fraction(&self) -> f64 {
        self.inner.random_fraction()
    }
}
