//! What the controllers share: settings, clients, and notifications of changes.

use std::{
    path::PathBuf,
    sync::{PoisonError, RwLock},
};

use futures::{Stream, stream};
use k8s_openapi::NamespaceResourceScope;
use kube::{
    Api,
    api::{ApiResource, DynamicObject},
};
use revolve_client::{
    Client, WorkloadLogin,
    proto::{GetResourceRequest, Resource, ResourceKind},
};
use tokio::sync::broadcast;

use crate::{access::AccessRules, clock::ApiServerClock};

/// The operator's name as a field manager and in Events.
pub const OPERATOR_NAME: &str = "revolve-operator";
pub const SOURCE_SCHEME: &str = "kubernetes:";
/// A controller that falls further behind reconciles everything.
const MAX_QUEUED_CHANGES: usize = 4_096;

#[derive(Clone, Debug)]
pub struct OperatorSettings {
    /// The identity that the operator signs in as.
    pub identity: String,
    /// The file with the operator's service account token.
    pub proof: PathBuf,
    /// The operator's own namespace. Custom resources in it are trusted as an admin's.
    pub admin_namespace: String,
    /// The only other namespace to serve. `None` serves all.
    pub watch_namespace: Option<String>,
    /// The name of this replica.
    pub instance: String,
}

pub struct OperatorContext {
    pub(crate) settings: OperatorSettings,
    pub(crate) kube: kube::Client,
    pub(crate) access: AccessRules,
    pub(crate) clock: ApiServerClock,
    revolve: RwLock<Client>,
    changes: broadcast::Sender<ObservedChange>,
}

/// A reason to reconcile. It only says where to look.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObservedChange {
    /// Revolve's feed has an event about this credential.
    Credential(String),
    Secret {
        namespace: String,
        name: String,
    },
    /// A pod or workload that uses this Secret has changed.
    SecretUsers {
        namespace: String,
        name: String,
    },
    /// Changes may have been missed, or the access rules have changed.
    Everything,
}

/// The `source` that Revolve records for what the operator with this identity declares from a custom resource.
pub fn resource_source(identity: &str, namespace: &str, name: &str) -> String {
    format!("{SOURCE_SCHEME}{identity}/{namespace}/{name}")
}

impl OperatorContext {
    /// `revolve` must sign in with the `apiAccess` of the operator's identity.
    pub fn new(settings: OperatorSettings, kube: kube::Client, revolve: Client) -> Self {
        Self {
            access: AccessRules::new(settings.admin_namespace.clone()),
            clock: ApiServerClock::default(),
            settings,
            kube,
            revolve: RwLock::new(revolve),
            changes: broadcast::Sender::new(MAX_QUEUED_CHANGES),
        }
    }

    /// Replaces the client after its CA or certificate has changed.
    pub fn replace_revolve_client(&self, client: Client) {
        *self.revolve.write().unwrap_or_else(PoisonError::into_inner) = client;
    }

    pub(crate) fn revolve(&self) -> Client {
        self.revolve.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn revolve_as_consumer(&self, consumer: &str) -> Client {
        let login = WorkloadLogin::new(&self.settings.proof).identity(&self.settings.identity);
        self.revolve().with_workload_login(login.consumer(consumer))
    }

    /// Reads one of Revolve's resources. Returns `None` if it does not exist.
    pub(crate) async fn find_resource(
        &self,
        kind: ResourceKind,
        name: &str,
    ) -> Result<Option<Resource>, revolve_client::Error> {
        match self.revolve().resource(GetResourceRequest { kind: kind.into(), name: name.to_owned() }).await {
            Ok(response) => Ok(response.resource),
            Err(revolve_client::Error::Refused(refusal)) if refusal.code.starts_with("unknown_") => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The APIs that together cover the served namespaces.
    pub(crate) fn apis<K>(&self) -> Vec<Api<K>>
    where
        K: kube::Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        self.for_each_scope(Api::all, Api::namespaced)
    }

    pub(crate) fn dynamic_apis(&self, resource: &ApiResource) -> Vec<Api<DynamicObject>> {
        self.for_each_scope(
            |kube| Api::all_with(kube, resource),
            |kube, namespace| Api::namespaced_with(kube, namespace, resource),
        )
    }

    fn for_each_scope<T>(
        &self,
        all: impl Fn(kube::Client) -> T,
        one: impl Fn(kube::Client, &str) -> T,
    ) -> Vec<T> {
        let Some(watched) = &self.settings.watch_namespace else { return vec![all(self.kube.clone())] };
        let mut namespaces = vec![watched, &self.settings.admin_namespace];
        namespaces.dedup();
        namespaces.into_iter().map(|namespace| one(self.kube.clone(), namespace)).collect()
    }

    pub(crate) fn notify(&self, change: ObservedChange) {
        // Sending fails only before the controllers have started, and they begin by reconciling everything.
        drop(self.changes.send(change));
    }

    pub(crate) fn changes(&self) -> impl Stream<Item = ObservedChange> + Send + use<> {
        stream::unfold(self.changes.subscribe(), |mut receiver| async {
            match receiver.recv().await {
                Ok(change) => Some((change, receiver)),
                Err(broadcast::error::RecvError::Lagged(_)) => Some((ObservedChange::Everything, receiver)),
                Err(broadcast::error::RecvError::Closed) => None,
            }
        })
    }
}
