//! Consumer jobs: a consumer's work, such as a nightly import, that must not lose its login while it runs. See
//! `rotation/jobs.rs` for how rotations wait for them.

mod commands;

use serde::{Deserialize, Serialize};

use crate::{
    State, caps,
    finding::Kind,
    name::{ConsumerName, CredentialName, JobName},
    note::{Note, note},
    state::Timer,
    table::{Row, group::owned_tables},
    time::{Span, Time},
};

pub use commands::*;

owned_tables! {
    (consumer_job):
    /// Keyed by credential and job name.
    pub consumer_jobs: ConsumerJob;
}

/// The credential, and the name of the job.
pub type ConsumerJobKey = (CredentialName, String);

/// A running job. Its row is removed when it ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerJob {
    pub credential: CredentialName,
    pub name: JobName,
    pub consumer: ConsumerName,
    /// The version that the job logs in with.
    pub version: u32,
    pub started: Time,
    /// How long the job may go without a heartbeat.
    pub ttl: Span,
    /// When the job expires unless it is renewed.
    pub expires: Time,
}

impl Row for ConsumerJob {
    type Key = ConsumerJobKey;
    const TAG: u8 = 105;
}

impl ConsumerJob {
    /// The latest time at which the job expires, regardless of renewals.
    #[must_use]
    pub const fn deadline(&self) -> Time {
        self.started.plus(caps::JOB_MAX)
    }

    fn key(&self) -> ConsumerJobKey {
        (self.credential.clone(), self.name.to_string())
    }

    fn renewed(self, now: Time) -> Self {
        Self { expires: now.plus(self.ttl).min(self.deadline()), ..self }
    }
}

impl std::fmt::Display for ConsumerJob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "job `{}` of `{}`", self.name, self.consumer)
    }
}

impl State {
    /// The jobs that use a credential, ordered by name.
    pub fn jobs_of<'a>(&'a self, credential: &'a CredentialName) -> impl Iterator<Item = &'a ConsumerJob> {
        let jobs = self.consumer_jobs().range((credential.clone(), String::new())..).map(|(_, job)| job);
        jobs.take_while(move |job| job.credential == *credential)
    }

    /// Whether the job's version is still live. A job whose version was revoked does not delay rotations.
    #[must_use]
    pub fn is_job_version_live(&self, job: &ConsumerJob) -> bool {
        self.versions()
            .get(&(job.credential.clone(), job.version))
            .is_some_and(|version| version.state.is_live())
    }

    /// Expires a job that has sent no heartbeat within its `ttl`.
    pub(crate) fn expire_job(&mut self, key: &ConsumerJobKey) {
        let now = self.now();
        let Some(job) = self.consumer_jobs().get(key).filter(|job| job.expires <= now).cloned() else {
            return;
        };
        let is_too_old = job.deadline() <= now;
        // A late timer means that the cluster was unavailable, so it could not have received a heartbeat.
        if !is_too_old && now.since(job.expires) > caps::JOB_TIMER_LATE {
            let grace_until = now.plus(job.ttl.min(caps::JOB_OUTAGE_GRACE)).min(job.deadline());
            return self.write_job(ConsumerJob { expires: grace_until, ..job });
        }
        let reason = match is_too_old {
            true => note!(JobTooOld, caps::JOB_MAX),
            false => note!(JobNotRenewed, job.ttl),
        };
        let text = note!(JobExpired, job, reason, job.credential);
        self.abandon_job(&job, Kind::JobExpired, "job.expire", &text);
        self.on_jobs_changed(&job.credential);
    }

    /// Removes a job that did not end by itself, and notifies its owners.
    pub(in crate::process) fn abandon_job(
        &mut self,
        job: &ConsumerJob,
        kind: Kind,
        action: &str,
        text: &Note,
    ) {
        let before = self.content_digest();
        self.remove_job(job);
        if self.is_job_version_live(job) {
            let mut owners = self
                .owners_of(self.credentials().get(&job.credential).map(|credential| &credential.identity));
            owners.extend(self.consumers().get(&job.consumer).map(|consumer| consumer.owner.clone()));
            // Each run may have a different name. The object omits it, so that all runs share one finding.
            let object = format!("consumer/{}/{}", job.consumer, job.credential);
            self.record_finding(kind, object, text.clone(), owners);
        }
        self.audit_system_change(before, action, job_object(&job.credential, &job.name), text.frozen_text());
    }

    fn write_job(&mut self, job: ConsumerJob) {
        self.write_with_timer(Timer::ConsumerJob(job.key()), |state| {
            state.consumer_job.consumer_jobs.put(job.key(), job)
        });
    }

    fn remove_job(&mut self, job: &ConsumerJob) {
        self.write_with_timer(Timer::ConsumerJob(job.key()), |state| {
            state.consumer_job.consumer_jobs.remove(&job.key())
        });
    }
}

fn job_object(credential: &CredentialName, name: &JobName) -> String {
    format!("job/{credential}/{name}")
}
