//! The errors that stop the operator or its setup.

/// Why the operator cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    #[error(
        "found no Kubernetes cluster: run the operator in a pod with a service account, or set KUBECONFIG"
    )]
    NoCluster(#[source] Box<kube::Error>),
    #[error(
        "the CRD `{0}` is not installed: run `revolve operator crds | kubectl apply --server-side -f -`, or set \
         `operator.installCRDs` in the chart"
    )]
    MissingDefinition(String),
    #[error("failed to {action}: {error}")]
    Kubernetes { action: String, error: Box<kube::Error> },
    #[error("failed to take part in the leader election")]
    Election(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("this replica is no longer the leader, because {0}; restart it to let it stand by")]
    LeadershipLost(&'static str),
    #[error("the controllers stopped unexpectedly; restart the operator")]
    ControllersStopped,
    #[error("failed to serve the probes; check --probe-port")]
    Probes(#[source] std::io::Error),
    #[error(transparent)]
    Access(#[from] agent::AgentError),
    #[error(transparent)]
    Revolve(#[from] revolve_client::Error),
}

pub(super) fn failed_to(action: impl Into<String>) -> impl FnOnce(kube::Error) -> ProcessError {
    |error| ProcessError::Kubernetes { action: action.into(), error: Box::new(error) }
}
