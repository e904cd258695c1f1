//! Documents and conversions of consumer jobs.

use model::{State, process::consumer_job};

use crate::{
    Span, Timestamp,
    field::document,
    names::{names, string_enum},
};
use api::v1;

document! {
    /// A consumer's job that must not lose its login
    struct ConsumerJob shows v1::ConsumerJob {
        name: String,
        credential: String,
        consumer: String,
        /// The version that the job keeps in use
        version: u32,
        /// `running`, or `revoked` once its version is revoked
        #[schemars(extend("enum" = names!(JobState)))]
        state: String,
        /// The rotation that is waiting for the job
        rotation: Option<String>,
        /// How long the job may go without a renewal
        ttl: Span = ttl_ms,
        started: Timestamp = started_ms,
        /// When the job expires unless it is renewed
        expires: Timestamp = expires_ms,
    }
}

string_enum! {
    /// Whether a job's login still works.
    enum JobState {
        Running = "running",
        Revoked = "revoked",
    }
}

#[must_use]
pub fn to_wire(state: &State, job: &consumer_job::ConsumerJob) -> v1::ConsumerJob {
    let rotation = state
        .credentials()
        .get(&job.credential)
        .and_then(|credential| state.rotations().get(&credential.rotation?));
    let waiting =
        rotation.filter(|rotation| state.jobs_awaited_by(rotation).any(|awaited| awaited.name == job.name));
    v1::ConsumerJob {
        name: job.name.to_string(),
        credential: job.credential.to_string(),
        consumer: job.consumer.to_string(),
        version: job.version,
        state: if state.is_job_version_live(job) {
            JobState::Running.as_str()
        } else {
            JobState::Revoked.as_str()
        }
        .to_owned(),
        rotation: waiting.map(|rotation| rotation.id.to_string()).unwrap_or_default(),
        ttl_ms: job.ttl.0,
        started_ms: job.started.0,
        expires_ms: job.expires.0,
    }
}
