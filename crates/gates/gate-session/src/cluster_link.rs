//! The connection to the cluster. Calls go to the node that responded to the last review, so a hung node blocks nothing
//! else.

use std::sync::Arc;

use revolve_client::{Client, Options, WorkloadLogin};
use tokio::sync::watch;

use crate::BoxError;

pub struct ClusterLink {
    options: Box<dyn Fn() -> Result<Options, BoxError> + Send + Sync>,
    /// Replaces the token of the options. The clients of all nodes share its token.
    login: Option<WorkloadLogin>,
    route: watch::Sender<ClusterRoute>,
}

/// Why the clients for the cluster could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The token or the certificates could not be loaded.
    #[error("{0}")]
    Options(BoxError),
    #[error(transparent)]
    Client(#[from] revolve_client::Error),
}

#[derive(Clone)]
pub(super) struct ClusterRoute {
    /// One client per address. Each tries its own address first.
    pub clients: Arc<[Client]>,
    pub preferred: usize,
}

impl ClusterLink {
    pub fn new(
        options: impl Fn() -> Result<Options, BoxError> + Send + Sync + 'static,
        login: Option<WorkloadLogin>,
    ) -> Result<Self, ConnectError> {
        let route = watch::Sender::new(ClusterRoute {
            clients: connect_clients(&options, login.as_ref())?,
            preferred: 0,
        });
        Ok(Self { options: Box::new(options), login, route })
    }

    pub fn client(&self) -> Client {
        self.route.borrow().client()
    }

    /// Makes an idempotent call, and restarts it if the preferred node changes in the meantime.
    pub(super) async fn call<F: Future>(&self, call: impl Fn(Client) -> F) -> F::Output {
        let mut route = self.watch_route();
        loop {
            let client = route.borrow_and_update().client();
            tokio::select! {
                biased;
                outcome = call(client) => return outcome,
                _ = route.changed() => {}
            }
        }
    }

    /// Reloads the token and the certificates. Keeps the previous ones if the new ones are unusable.
    pub fn reconnect(&self) {
        match connect_clients(&self.options, self.login.as_ref()) {
            Ok(clients) => self.route.send_modify(|route| {
                *route = ClusterRoute { preferred: route.preferred % clients.len(), clients };
            }),
            Err(error) => tracing::error!("keeping the previous token and certificates: {error}"),
        }
    }

    /// Returns a receiver that is notified when streams should be reopened.
    pub(super) fn watch_route(&self) -> watch::Receiver<ClusterRoute> {
        self.route.subscribe()
    }

    pub(super) fn prefer_node(&self, node: usize) {
        self.route.send_modify(|route| route.preferred = node % route.clients.len());
    }
}

impl ClusterRoute {
    pub fn client(&self) -> Client {
        self.clients[self.preferred].clone()
    }
}

fn connect_clients(
    options: &impl Fn() -> Result<Options, BoxError>,
    login: Option<&WorkloadLogin>,
) -> Result<Arc<[Client]>, ConnectError> {
    let mut options = options().map_err(ConnectError::Options)?;
    let mut clients = vec![Client::connect(options.clone())?];
    for _ in 1..options.addresses.len() {
        options.addresses.rotate_left(1);
        clients.push(Client::connect(options.clone())?);
    }
    if let Some(login) = login {
        clients = clients.iter().map(|client| client.with_workload_login(login.clone())).collect();
    }
    Ok(clients.into())
}
