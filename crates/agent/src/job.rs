//! `revolve exec --job`: registers the program as a job, so that its login stays valid across rotations.

use std::{
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use futures::future::select_all;
use revolve_client::{
    Error,
    v1::{EndJobRequest, GetSecretRequest, RenewJobRequest, StartJobRequest},
};
use tokio::time::{Instant, sleep, timeout};

use super::value::CredentialValue;
use crate::{AgentError, Connector, fetch::UNREGISTERED_INSTANCE};

const DEFAULT_TTL: Duration = Duration::from_secs(60);
/// Maximum heartbeat interval, which bounds how long a revocation goes unnoticed.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a start waits for the cluster, or for a rotation that is changing the login.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The length of the suffix of a job's name: a dot and six hex digits, which distinguish runs with the same name.
pub const SUFFIX_BYTES: usize = 7;

const NO_SECRET: &str = "no_secret";
const UNKNOWN_JOB: &str = "unknown_job";
const ROTATION_IN_FLIGHT: &str = "rotation_in_flight";

/// One run of a program: a job for each of its credentials.
pub(super) struct JobRun<'a, C> {
    connector: &'a C,
    name: String,
    ttl: Duration,
    started: Vec<StartJobRequest>,
}

impl<'a, C: Connector> JobRun<'a, C> {
    pub(super) fn new(connector: &'a C, name: &str, ttl: Option<Duration>) -> Self {
        let suffix = RandomState::new().hash_one(std::process::id()) & 0xff_ffff;
        Self {
            connector,
            name: format!("{name}.{suffix:06x}"),
            ttl: ttl.unwrap_or(DEFAULT_TTL),
            started: Vec::new(),
        }
    }

    /// Fetches the values to start with, and starts jobs that keep exactly these versions valid.
    pub(super) async fn start(&mut self, credentials: &[String]) -> Result<Vec<CredentialValue>, AgentError> {
        let client = self.connector.connect()?;
        let mut values = Vec::new();
        for credential in credentials {
            let get_secret = GetSecretRequest { credential: credential.clone() };
            let (request, secret) = retry_job_start(async || {
                let secret = client.get_secret_to_start(UNREGISTERED_INSTANCE, credential).await?;
                let request = StartJobRequest {
                    credential: credential.clone(),
                    name: self.name.clone(),
                    version: secret.version,
                    ttl_ms: u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX),
                };
                match client.start_job(request.clone()).await {
                    Ok(_) => Ok((request, secret)),
                    // A rotation happened between the two calls. `Unknown` is transient, so both are repeated.
                    Err(error) if has_refusal_code(&error, NO_SECRET) => {
                        Err(Error::Unknown { message: error.to_string() })
                    }
                    Err(error) => Err(error),
                }
            })
            .await?;
            self.started.push(request);
            let mut value = CredentialValue::new(credential, secret);
            // The cluster assumes that a job has every key that had joined the ring before the job started.
            if value.ring().is_some() {
                let secret = retry_job_start(async || client.get_secret(get_secret.clone()).await).await?;
                value = CredentialValue::new(credential, secret);
            }
            values.push(value);
        }
        Ok(values)
    }

    /// Sends heartbeats until a value is revoked, and returns that as the error.
    pub(super) async fn until_revoked(&self) -> AgentError {
        select_all(self.started.iter().map(|job| Box::pin(self.keep_alive(job)))).await.0
    }

    async fn keep_alive(&self, job: &StartJobRequest) -> AgentError {
        let interval = (self.ttl / 3).min(MAX_HEARTBEAT_INTERVAL);
        let (mut wait, mut has_warned) = (interval, false);
        loop {
            sleep(wait).await;
            let problem = match timeout(MAX_HEARTBEAT_INTERVAL, self.renew(job)).await {
                Ok(Ok(true)) => {
                    (wait, has_warned) = (interval, false);
                    continue;
                }
                Ok(Ok(false)) => return std::future::pending().await,
                Ok(Err(AgentError::Client(error))) if has_refusal_code(&error, NO_SECRET) => {
                    return AgentError::JobRevoked { error };
                }
                Ok(Err(error)) => error,
                Err(_) => {
                    Error::Unknown { message: format!("no response within {MAX_HEARTBEAT_INTERVAL:?}") }
                        .into()
                }
            };
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(job = job.name, error = problem.chain(), "failed to renew the job; retrying");
            }
            // Retry refusals slowly, because each one writes an audit record.
            wait = if matches!(&problem, AgentError::Client(error) if error.is_transient()) {
                RETRY_DELAY
            } else {
                interval
            };
        }
    }

    /// Returns whether the job still holds its login. Restarts the job if the cluster no longer knows it.
    async fn renew(&self, job: &StartJobRequest) -> Result<bool, AgentError> {
        let client = self.connector.connect()?;
        let request = RenewJobRequest { credential: job.credential.clone(), name: job.name.clone() };
        match client.renew_job(request).await {
            Ok(_) => Ok(true),
            Err(error) if has_refusal_code(&error, UNKNOWN_JOB) => {
                match client.start_job(job.clone()).await {
                    Err(error) if has_refusal_code(&error, NO_SECRET) => {
                        tracing::warn!(job = job.name, %error, "the login may no longer be valid; the program keeps running");
                        Ok(false)
                    }
                    started => Ok(started.map(|_| true)?),
                }
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn end(self, warn: fn(&str)) {
        for StartJobRequest { credential, name, .. } in self.started {
            let request = EndJobRequest { credential, name, reason: String::new() };
            let end_request = async {
                match self.connector.connect()?.end_job(request).await {
                    Err(error) if !has_refusal_code(&error, UNKNOWN_JOB) => Err(AgentError::from(error)),
                    Ok(_) | Err(_) => Ok(()),
                }
            };
            if let Err(error) = end_request.await {
                let (name, cause) = (&self.name, error.chain());
                warn(&format!("failed to end job `{name}`, which will expire automatically: {cause}"));
            }
        }
    }
}

/// Calls `start`, and retries for a limited time while the cluster is unavailable or a rotation is changing the login.
pub async fn retry_job_start<T>(mut start: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match start().await {
            Err(error)
                if (error.is_transient() || has_refusal_code(&error, ROTATION_IN_FLIGHT))
                    && Instant::now() < deadline =>
            {
                sleep(RETRY_DELAY).await;
            }
            outcome => return outcome,
        }
    }
}

fn has_refusal_code(error: &Error, code: &str) -> bool {
    error.refused().is_some_and(|refusal| refusal.code == code)
}
