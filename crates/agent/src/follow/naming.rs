//! Gives the instance a name that no other program of its consumer has on this host.

use std::time::Duration;

use revolve_client::{Client, proto::ReportStateRequest};
use tokio::time::{Instant, sleep};

use super::{FeedFollower, install::needs_new_client};
use crate::{
    AgentError,
    instance::{InstanceName, NameScope},
    pending::backoff,
    value_sink::ValueSink,
};

const CONNECT_RETRY_DELAY: Duration = Duration::from_secs(1);

impl<H: ValueSink> FeedFollower<H> {
    /// Keeps the name until the follower is dropped. Only the cluster knows its own identity and the token's consumer, so
    /// this waits for it, and fails only after the startup timeout.
    pub async fn reserve_name(
        &mut self,
        addresses: &[String],
        connect: impl Fn() -> Result<Client, AgentError>,
    ) -> Result<(), AgentError> {
        if !self.options.acknowledges {
            return Ok(());
        }
        let (started_at, mut failures) = (Instant::now(), 0);
        let (cluster_id, consumer) = loop {
            let mut wait = CONNECT_RETRY_DELAY;
            match async { Ok(connect()?.report_state(ReportStateRequest::default()).await?) }.await {
                // An older cluster leaves both empty.
                Ok(response) => break (response.cluster_id, response.consumer),
                Err(AgentError::Client(error)) if error.is_transient() => {
                    if self.options.startup_timeout.is_some_and(|limit| started_at.elapsed() >= limit) {
                        return Err(error.into());
                    }
                    self.log_silence();
                }
                Err(error) if needs_new_access(&error) && self.sink.is_serving() => {
                    failures += 1;
                    wait = backoff(failures);
                    tracing::error!(%error, "cannot follow the feed; keeping the current values and retrying in {wait:?}");
                }
                // The feed may still work, and reports the error if it does not.
                Err(_) => break Default::default(),
            }
            sleep(wait).await;
        };
        let (wanted, scope) =
            (&self.options.instance, NameScope { addresses, cluster_id: &cluster_id, consumer: &consumer });
        let reserved = match &self.options.consumer {
            // Several `exec` processes on one host are usual, and need no warning.
            Some(consumer) => {
                InstanceName::reserve(wanted, NameScope { consumer, ..scope }, &self.sink.credentials())
            }
            None => InstanceName::reserve_with_warning(wanted, scope),
        };
        self.options.instance.clone_from(&reserved.name);
        self.reserved_name = Some(reserved);
        Ok(())
    }
}

/// Whether every call fails until the token or a certificate is replaced.
const fn needs_new_access(error: &AgentError) -> bool {
    matches!(error, AgentError::Connector(_))
        || matches!(error, AgentError::Client(error) if needs_new_client(error))
}
