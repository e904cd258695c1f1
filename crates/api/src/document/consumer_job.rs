//! Documents and conversions of consumer jobs.

use model::{State, process::consumer_job};

use super::{
    Span, Timestamp,
    field::document,
    names::{names, string_enum},
};
use crate::v1;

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
pub fn to_wire(state: &State, row: &consumer_job::ConsumerJob) -> v1::ConsumerJob {
    let rotation =
        state.credentials().get(&row.credential).and_then(|it| state.rotations().get(&it.rotation?));
    let waiting = rotation.filter(|it| state.jobs_awaited_by(it).any(|job| job.name == row.name));
    v1::ConsumerJob {
        name: row.name.to_string(),
        credential: row.credential.to_string(),
        consumer: row.consumer.to_string(),
        version: row.version,
        state: if state.is_job_version_live(row) {
            JobState::Running.as_str()
        } else {
            JobState::Revoked.as_str()
        }
        .to_owned(),
        rotation: waiting.map(|it| it.id.to_string()).unwrap_or_default(),
        ttl_ms: row.ttl.0,
        started_ms: row.started.0,
        expires_ms: row.expires.0,
    }
}
