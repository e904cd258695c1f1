//! The context passed to every command: settings, output, and a client on demand.

use std::{
    path::Path,
    sync::{Mutex, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use agent::{AgentError, Connector, RenewedFiles};
use model::time::Time;
use revolve_client::{Client, ClientCertificate, Error, Options};

use crate::{exit::CommandError, output::Output, settings::Settings};

/// How long a command that follows a stream waits before it connects again.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// How often a node may fail at the same entry of a followed log before the command gives up.
const MAX_STREAM_FAILURES: u32 = 30;

/// The hint printed at Ctrl-C about how to resume watching.
static RESUME_HINT: Mutex<Option<String>> = Mutex::new(None);

pub struct App {
    pub settings: Settings,
    pub output: Output,
}

impl App {
    pub fn client(&self) -> Result<Client, CommandError> {
        let client = Client::connect(self.client_options(&self.settings.addresses)?)?;
        Ok(match &self.settings.workload_login {
            Some(login) => client.with_workload_login(login.clone()),
            None => client,
        })
    }

    /// Opens a lost stream again with the current token and certificate. Retries for as long as the cluster is
    /// unavailable.
    pub async fn reconnect<T, F>(&self, open: impl Fn(Client) -> F) -> Result<T, CommandError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            tokio::time::sleep(RECONNECT_DELAY).await;
            match open(self.client()?).await {
                Err(error) if is_outage(&error) => tracing::debug!(%error, "failed to connect again"),
                stream => return Ok(stream?),
            }
        }
    }

    /// Runs a command that may be unattended, and renews the token and the certificates in the meantime.
    pub async fn with_renewal<T>(&self, command: impl Future<Output = T>) -> T {
        let command = Box::pin(command);
        // Without a token, the command signs in with a proof or a certificate that another system issues, so there is
        // nothing to renew.
        if self.settings.has_token() {
            agent::with_cluster_access(self, command).await
        } else {
            command.await
        }
    }

    /// Returns client options for `addresses`, using the current settings.
    pub fn client_options(&self, addresses: &[String]) -> Result<Options, CommandError> {
        let settings = &self.settings;
        Ok(Options {
            token: settings.token()?,
            ca: settings.read_ca()?,
            certificate: settings.client_certificate()?,
            timeout: settings.timeout,
            insecure_plaintext: settings.insecure_plaintext,
            ..Options::new(addresses.iter().cloned())
        })
    }
}

impl Connector for App {
    fn connect(&self) -> Result<Client, AgentError> {
        Ok(self.client()?)
    }

    fn addresses(&self) -> &[String] {
        &self.settings.addresses
    }

    fn token_file(&self) -> Option<&Path> {
        self.settings.token_file()
    }

    fn renewed_files(&self) -> &RenewedFiles {
        &self.settings.renewed_files
    }

    fn ca(&self) -> Result<Option<String>, AgentError> {
        Ok(self.settings.read_ca()?)
    }

    fn ca_file(&self) -> Option<&Path> {
        self.settings.ca_file()
    }

    fn client_certificate(&self) -> Result<Option<ClientCertificate>, AgentError> {
        Ok(self.settings.client_certificate()?)
    }

    fn client_certificate_file(&self) -> Option<&Path> {
        self.settings.client_certificate_file()
    }
}

/// Returns this host's wall-clock time, which may differ from the cluster's time.
pub fn now() -> Time {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}

pub fn set_resume_hint(resume: Option<String>) {
    *RESUME_HINT.lock().unwrap_or_else(PoisonError::into_inner) = resume;
}

pub fn resume_hint() -> Option<String> {
    RESUME_HINT.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Whether the error may go away by itself. A connection that breaks in the middle of a message gives `Failed`.
pub const fn is_outage(error: &Error) -> bool {
    error.is_transient() || matches!(error, Error::Failed { .. })
}

/// Decides whether to open a followed log again after its stream has failed.
#[derive(Default)]
pub struct StreamRetries {
    position: u64,
    /// How often in a row a node has failed to read the entry after `position`.
    failures: u32,
}

impl StreamRetries {
    /// `position` is the last entry that was received. The token or certificate may have been renewed meanwhile.
    pub fn may_resume(&mut self, status: &tonic::Status, position: u64) -> bool {
        let error = Error::of_stream(status);
        // A broken connection gives `Failed` too, but only the errors of a node have details.
        let has_node_failed = matches!(error, Error::Failed { .. }) && !status.details().is_empty();
        let earlier = if position == self.position { self.failures } else { 0 };
        *self = Self { position, failures: if has_node_failed { earlier + 1 } else { 0 } };
        self.failures < MAX_STREAM_FAILURES
            && (is_outage(&error) || matches!(error, Error::Unauthenticated(_) | Error::Certificate { .. }))
    }
}

#[cfg(test)]
mod tests {
    use tonic::{Code, Status};

    use super::{MAX_STREAM_FAILURES, StreamRetries};

    #[test]
    fn a_followed_log_survives_outages_but_not_a_lasting_failure() {
        let unreadable = Status::with_details(Code::Internal, "a segment is damaged", vec![1].into());
        for (status, makes_progress, expected) in [
            (Status::unavailable("restarting"), false, 100),
            (Status::internal("the connection broke"), false, 100),
            (Status::permission_denied("not an auditor"), false, 0),
            (unreadable.clone(), true, 100),
            (unreadable, false, MAX_STREAM_FAILURES - 1),
        ] {
            let mut retries = StreamRetries::default();
            let position = |round: u32| if makes_progress { u64::from(round) } else { 7 };
            let resumed = (0..100).take_while(|round| retries.may_resume(&status, position(*round)));
            assert_eq!(u32::try_from(resumed.count()), Ok(expected), "{status}");
        }
    }
}
