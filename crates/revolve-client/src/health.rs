//! Liveness and readiness of a node, which need no token.

use http_body_util::{BodyExt as _, Limited};
use tonic::{Status, body::Body};
use tower::ServiceExt as _;

use crate::{Client, Error, OptionsError, connection::Node, error::root_cause_message};

/// The maximum number of bytes to read from a response.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;

/// Which health check to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Whether the node's process works, regardless of the other nodes.
    Live,
    /// Whether the node is part of the cluster and knows a leader.
    Ready,
}

impl Probe {
    const fn path(self) -> &'static str {
        match self {
            Self::Live => "/livez",
            Self::Ready => "/readyz",
        }
    }
}

impl Client {
    /// Checks the node at the first address. Returns one message per problem, or an empty list if the node is healthy.
    /// The token is not sent.
    ///
    /// # Errors
    /// [`Error::Unreachable`] when the node does not respond in time, and [`Error::Failed`] when the response is not
    /// from a Revolve node.
    pub async fn health(&self, probe: Probe) -> Result<Vec<String>, Error> {
        let (Node { address, transport }, timeout) = self.first_node();
        let unreachable = |message: String| Error::Unreachable { tried: vec![(address.clone(), message)] };
        let request = http::Request::get(probe.path()).body(Body::empty());
        let request = request.map_err(|_| OptionsError::Address { address: address.clone() })?;
        let check = async {
            let response = match transport.channel.clone().oneshot(request).await {
                Ok(response) => response,
                Err(error) => {
                    let status = transport.recover_cause(Status::from_error(error.into())).await;
                    return Err(unreachable(root_cause_message(&status)));
                }
            };
            let status = response.status();
            let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
            let body = body.map_err(|error| unreachable(error.to_string()))?.to_bytes();
            let lines = String::from_utf8_lossy(&body).lines().map(ToOwned::to_owned).collect();
            match status {
                http::StatusCode::OK => Ok(Vec::new()),
                http::StatusCode::SERVICE_UNAVAILABLE => Ok(lines),
                other => Err(Error::Failed { message: format!("`{address}` responded with {other}") }),
            }
        };
        let timed_out = || Err(unreachable(format!("no response within {timeout:?}")));
        tokio::time::timeout(timeout, check).await.unwrap_or_else(|_| timed_out())
    }
}
