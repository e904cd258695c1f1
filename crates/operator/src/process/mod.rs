//! The process around the controllers: probes, leader election, shutdown, and continued access to Revolve.

mod connection;
mod election;
mod error;
mod namespace;
mod probes;

use std::{convert::Infallible, path::PathBuf, pin::pin, sync::Arc, time::Duration};

use agent::{Connector, maintain_cluster_access};
use connection::SignedInConnector;
use election::Election;
pub use error::ProcessError;
pub use namespace::{CERTIFICATE_KEY, OwnNamespace, SecretFiles};
use revolve_client::{WorkloadLogin, v1::GetAuthoritiesRequest};
use tokio::{sync::watch, time::sleep};

use crate::{OperatorContext, OperatorSettings, definitions, run_controllers};

const SIGN_IN_RETRY_DELAY: Duration = Duration::from_secs(3);
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct ProcessSettings {
    pub identity: String,
    pub proof: PathBuf,
    pub watch_namespace: Option<String>,
    pub probe_port: Option<u16>,
    /// The config map that the pod's CA file comes from.
    pub ca_config_map: Option<String>,
    /// The Secret that the pod's client certificate comes from.
    pub certificate_secret: Option<String>,
}

/// Runs one replica until `shutdown`. The process must exit when this returns, because another replica may take over.
pub async fn run(
    connector: &impl Connector,
    namespace: &OwnNamespace,
    settings: &ProcessSettings,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ProcessError> {
    let login = WorkloadLogin::new(&settings.proof).identity(&settings.identity).manage();
    let replica = Replica { connector: SignedInConnector::new(connector, login), namespace, settings };
    let (readiness, is_ready) = watch::channel(false);
    tokio::select! {
        outcome = probes::serve(settings.probe_port, is_ready) => outcome.map_err(ProcessError::Probes),
        outcome = replica.run(readiness, shutdown) => outcome,
    }
}

struct Replica<'a, C> {
    connector: SignedInConnector<'a, C>,
    namespace: &'a OwnNamespace,
    settings: &'a ProcessSettings,
}

impl<C: Connector> Replica<'_, C> {
    async fn run(
        &self,
        readiness: watch::Sender<bool>,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), ProcessError> {
        let mut shutdown = pin!(shutdown);
        let start = async {
            check_definitions(&self.namespace.client).await?;
            self.wait_for_sign_in().await?;
            Election::join(self.namespace).await
        };
        let mut election = tokio::select! {
            election = start => election?,
            () = &mut shutdown => return Ok(()),
        };
        readiness.send_replace(true);
        tracing::info!("signed in as identity `{}`; waiting to become the leader", self.settings.identity);
        let outcome = tokio::select! {
            Err(error) = Box::pin(self.lead(&mut election)) => Err(error),
            () = shutdown => Ok(()),
        };
        match outcome {
            Err(ProcessError::LeadershipLost(_)) => election.abandon(),
            _ => election.resign().await,
        }
        outcome
    }

    /// Also retries refusals, because the identity may be declared only after the operator has started.
    async fn wait_for_sign_in(&self) -> Result<(), ProcessError> {
        loop {
            match self.connector.connect()?.get_authorities(GetAuthoritiesRequest {}).await {
                Ok(_) => return Ok(()),
                Err(error @ revolve_client::Error::Options(_)) => return Err(error.into()),
                Err(error) => {
                    tracing::warn!("cannot sign in as identity `{}` yet: {error}", self.settings.identity)
                }
            }
            sleep(SIGN_IN_RETRY_DELAY).await;
        }
    }

    async fn lead(&self, election: &mut Election) -> Result<Infallible, ProcessError> {
        election.wait_until_leader().await?;
        tracing::info!("this replica is the leader");
        crate::metrics::METRICS.is_leader.set(1);
        let settings = OperatorSettings {
            identity: self.settings.identity.clone(),
            proof: self.settings.proof.clone(),
            admin_namespace: self.namespace.name().to_owned(),
            watch_namespace: self.settings.watch_namespace.clone(),
            instance: agent::host_name()?,
        };
        let context = Arc::new(OperatorContext::new(
            settings,
            self.namespace.client.clone(),
            self.connector.connect()?,
        ));
        tokio::select! {
            biased;
            error = election.wait_until_lost() => Err(error),
            never = maintain_cluster_access(&self.connector, || {}) => Ok(never),
            never = self.follow_certificates(&context) => Ok(never),
            () = Box::pin(run_controllers(Arc::clone(&context))) => Err(ProcessError::ControllersStopped),
        }
    }

    async fn follow_certificates(&self, context: &OperatorContext) -> Infallible {
        loop {
            if let Err(error) = self.share_certificates(context).await {
                tracing::warn!("failed to update the operator's certificates: {error}");
            }
            sleep(CERTIFICATE_CHECK_INTERVAL).await;
        }
    }

    /// Gives the current certificates to the controllers, and saves them for the other replicas and for future pods.
    async fn share_certificates(&self, context: &OperatorContext) -> Result<(), ProcessError> {
        let client = self.connector.connect()?;
        context.replace_revolve_client(client.clone());
        if let Some(name) = &self.settings.certificate_secret
            && let Some(certificate) = self.connector.renewed_certificate()?
        {
            self.namespace.save_certificate(name, &certificate).await?;
        }
        if let Some(name) = &self.settings.ca_config_map {
            let cluster_cas = client.get_authorities(GetAuthoritiesRequest {}).await?.ca_pem;
            self.namespace.publish_cas(name, &self.connector.ca()?.unwrap_or_default(), &cluster_cas).await?;
        }
        Ok(())
    }
}

/// Uses API discovery, which needs no permission to read CRDs.
async fn check_definitions(client: &kube::Client) -> Result<(), ProcessError> {
    let served = match client.list_api_group_resources("revolve.dev/v1").await {
        Err(kube::Error::Api(status)) if status.code == 404 => Vec::new(),
        listed => listed.map_err(error::failed_to("query the Kubernetes API server"))?.resources,
    };
    let mut specs = definitions().into_iter().map(|definition| definition.spec);
    match specs.find(|spec| !served.iter().any(|resource| resource.name == spec.names.plural)) {
        Some(spec) => Err(ProcessError::MissingDefinition(format!("{}.{}", spec.names.plural, spec.group))),
        None => Ok(()),
    }
}
