//! The way to the cluster. Calls go to the node that has answered the last review, so that a hung node holds up nothing else.

use std::sync::Arc;

use client::{Client, Options};
use tokio::sync::watch;

use crate::GateError;

pub(crate) struct Link {
    options: Box<dyn Fn() -> Result<Options, String> + Send + Sync>,
    route: watch::Sender<Route>,
}

#[derive(Clone)]
pub(super) struct Route {
    /// One for each address, which it tries first.
    pub clients: Arc<[Client]>,
    pub preferred: usize,
}

impl Link {
    pub fn new(
        options: impl Fn() -> Result<Options, String> + Send + Sync + 'static,
    ) -> Result<Self, GateError> {
        let route = watch::Sender::new(Route { clients: connect(&options)?, preferred: 0 });
        Ok(Self { options: Box::new(options), route })
    }

    pub fn client(&self) -> Client {
        self.route.borrow().client()
    }

    /// Makes a call that may be repeated, and begins it anew when another node is preferred meanwhile.
    pub(super) async fn call<F: Future>(&self, call: impl Fn(Client) -> F) -> F::Output {
        let mut route = self.route();
        loop {
            let client = route.borrow_and_update().client();
            tokio::select! {
                biased;
                outcome = call(client) => return outcome,
                _ = route.changed() => {}
            }
        }
    }

    /// Reads the token and the certificates again. If they cannot be used, those before stay.
    pub fn reconnect(&self) {
        match connect(&self.options) {
            Ok(clients) => self.route.send_modify(|route| {
                *route = Route { preferred: route.preferred % clients.len(), clients };
            }),
            Err(error) => tracing::error!("keeping the previous token and certificates: {error}"),
        }
    }

    /// Changes when streams had better be opened again.
    pub(super) fn route(&self) -> watch::Receiver<Route> {
        self.route.subscribe()
    }

    pub(super) fn prefer(&self, node: usize) {
        self.route.send_modify(|route| route.preferred = node % route.clients.len());
    }
}

impl Route {
    pub fn client(&self) -> Client {
        self.clients[self.preferred].clone()
    }
}

fn connect(options: &impl Fn() -> Result<Options, String>) -> Result<Arc<[Client]>, GateError> {
    let mut options = options().map_err(GateError::Config)?;
    let mut clients = vec![Client::connect(options.clone())?];
    for _ in 1..options.addresses.len() {
        options.addresses.rotate_left(1);
        clients.push(Client::connect(options.clone())?);
    }
    Ok(clients.into())
}
