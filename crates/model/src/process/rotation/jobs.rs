//! How a rotation waits for consumer jobs. Before it starts, it waits for at most the schedule's `jobWait`. Before it
//! retires the old version, it waits for as long as the jobs run. It never delays retiring a revoked version.
//! Before signers switch to a new key, it also waits for the verifiers' jobs that lack that key.

use crate::{
    State,
    apply::refuse,
    caps,
    finding::Kind,
    level::Level,
    name::{ConsumerName, CredentialName, RotationId},
    note::note,
    process::{
        Job, JobProcess as _,
        consumer_job::ConsumerJob,
        rotation::{Rotation, RotationCause, RotationOrder, RotationStage},
    },
    refusal::{Code, Refusal},
    resource::{credential::Credential, schedule::OverlapEndAction},
    time::{Span, Time},
};

impl State {
    /// The jobs that keep a rotation in its current stage.
    pub fn jobs_awaited_by<'a>(&'a self, rotation: &'a Rotation) -> impl Iterator<Item = &'a ConsumerJob> {
        self.jobs_of(&rotation.credential).filter(move |job| {
            let is_awaited = if rotation.stage == RotationStage::Prepare {
                let current =
                    self.credentials().get(&job.credential).and_then(|credential| credential.current);
                current == Some(job.version) && self.may_wait_for_jobs(rotation)
            } else if rotation.stage == RotationStage::Distribute {
                self.is_affected_by_key_switch(rotation, job)
            } else {
                rotation.stage == RotationStage::Drain && self.is_affected_by_overlap_end(rotation, job)
            };
            is_awaited && self.is_job_version_live(job)
        })
    }

    fn may_wait_for_jobs(&self, rotation: &Rotation) -> bool {
        !matches!(rotation.cause, RotationCause::Revoked | RotationCause::Leak)
            && self.now() < self.job_wait_deadline(rotation)
    }

    fn job_wait_deadline(&self, rotation: &Rotation) -> Time {
        let declared = self.schedule_of(&rotation.credential).map(|schedule| schedule.job_wait);
        rotation.started.plus(declared.filter(|wait| *wait > Span(0)).unwrap_or(caps::JOB_WAIT))
    }

    /// Whether `job` would refuse the new key. A job keeps the ring that it has read at its start, and its consumer's
    /// acknowledgement says nothing about it. A rotation that a revocation or a leak depends on does not wait.
    fn is_affected_by_key_switch(&self, rotation: &Rotation, job: &ConsumerJob) -> bool {
        if self.level() < Level::SIXTH
            || rotation.is_urgent()
            || rotation.order != RotationOrder::OverlapFirst
        {
            return false;
        }
        let staged_at = rotation.staged_version().and(rotation.ring.as_ref()).and_then(|ring| ring.staged_at);
        staged_at.is_none_or(|at| job.started <= at)
            && self.consumers().get(&job.consumer).is_some_and(|it| it.key_role(&job.credential).verifies())
    }

    /// Whether ending the overlap would break `job`. A job on the new version is also affected if sessions are
    /// terminated by user or if the rotation rolls back. It counts only if it started before the overlap expired,
    /// because consecutive jobs would otherwise extend the overlap forever.
    fn is_affected_by_overlap_end(&self, rotation: &Rotation, job: &ConsumerJob) -> bool {
        if rotation.retiring.contains(&job.version) {
            return true;
        }
        let Some(end) = rotation.drain_until.filter(|end| job.started < *end) else { return false };
        let is_unfinished =
            || self.awaited_consumers(rotation).next().is_some() || !rotation.used_by.is_empty();
        let rolls_back = self.overlap_end_of(rotation) == OverlapEndAction::Abort && end <= self.now();
        (rolls_back && is_unfinished()) || self.retires_user_of(rotation, job.version)
    }

    fn retires_user_of(&self, rotation: &Rotation, version: u32) -> bool {
        let user = |number| {
            self.versions().get(&(rotation.credential.clone(), number)).map(|version| &version.principal)
        };
        rotation.retiring.iter().any(|old| user(*old) == user(version))
    }

    /// Must be called after the jobs of a credential have changed.
    pub(in crate::process) fn on_jobs_changed(&mut self, credential: &CredentialName) {
        if let Some(id) = self.credentials().get(credential).and_then(|row| row.rotation) {
            self.recheck_rotation_waits(id);
        }
    }

    /// Must be called after `jobWait` or the rotation's cause may have changed.
    pub(crate) fn recheck_job_wait(&mut self, credential: &CredentialName) {
        let rotation = self
            .credentials()
            .get(credential)
            .and_then(|credential| self.rotations().get(&credential.rotation?));
        let may_change = |rotation: &&Rotation| {
            rotation.stage == RotationStage::Prepare
                || (rotation.stage == RotationStage::Distribute && rotation.job_wait_until.is_some())
        };
        if let Some(id) = rotation.filter(may_change).map(|rotation| rotation.id) {
            self.recheck_rotation_waits(id);
        }
    }

    /// Rechecks whether a rotation must wait for jobs or consumers, and advances it if not.
    pub(in crate::process) fn recheck_rotation_waits(&mut self, id: RotationId) {
        if self
            .rotations()
            .get(&id)
            .is_some_and(|rotation| rotation.stage == RotationStage::Drain || rotation.is_in_ring_wait())
        {
            self.check_drain(id);
        } else {
            self.update_job_wait(id);
        }
    }

    /// Records until when a rotation waits for jobs. Returns whether it is waiting.
    pub(super) fn update_job_wait(&mut self, id: RotationId) -> bool {
        let Some(rotation) = self.rotations().get(&id) else { return false };
        let last = self.jobs_awaited_by(rotation).max_by_key(|job| job.deadline());
        let is_before_start = rotation.stage == RotationStage::Prepare;
        let until =
            last.map(|job| if is_before_start { self.job_wait_deadline(rotation) } else { job.deadline() });
        if until == rotation.job_wait_until {
            return until.is_some();
        }
        let mut rotation = rotation.clone();
        match (rotation.job_wait_until, last) {
            (None, Some(job)) => {
                self.add_history_entry(&mut rotation, note!(JobAwaited, job));
                rotation.progress.cancel_attempt();
                rotation.is_acknowledged = false;
            }
            (Some(_), None) if is_before_start && !self.may_wait_for_jobs(&rotation) => {
                self.add_history_entry(&mut rotation, note!(JobWaitOver));
            }
            (Some(_), None) => self.add_history_entry(&mut rotation, note!(NoJobAwaited)),
            (None, None) | (Some(_), Some(_)) => {}
        }
        rotation.job_wait_until = until;
        self.write_rotation(rotation);
        until.is_some()
    }

    /// Drops the jobs that still run with the old version of a credential without overlap. They have lost their login.
    pub(super) fn interrupt_jobs(&mut self, rotation: &Rotation) {
        if !self.credentials().get(&rotation.credential).is_some_and(has_no_overlap) {
            return;
        }
        let jobs = self.jobs_of(&rotation.credential).filter(|job| Some(job.version) == rotation.from);
        for job in jobs.cloned().collect::<Vec<_>>() {
            let text = note!(JobInterrupted, job, rotation.id, job.credential);
            self.abandon_job(&job, Kind::JobInterrupted, "job.interrupt", &text);
        }
    }

    /// The version for a new job: the one that it has read, or else the one that its consumer is known to use.
    pub(in crate::process) fn version_for_job(
        &self,
        credential: &Credential,
        consumer: &ConsumerName,
        read_version: Option<u32>,
    ) -> Result<u32, Refusal> {
        let name = &credential.name;
        let rotation = credential.rotation.and_then(|id| self.rotations().get(&id));
        let overlaps = |rotation: &&Rotation| {
            let has_time = rotation.drain_until.is_some_and(|end| self.now() < end);
            rotation.stage == RotationStage::Drain && has_time && !has_no_overlap(credential)
        };
        let overlap = rotation.filter(overlaps);
        let is_behind =
            |rotation: &&Rotation| self.awaited_consumers(rotation).any(|awaited| awaited.name == *consumer);
        let consumer_version = overlap
            .filter(is_behind)
            .and_then(|rotation| self.version_in_use(rotation))
            .or(credential.current);
        let Some(version) = read_version.or(consumer_version) else {
            return refuse(Code::NoSecret, format!("credential `{name}` has no active version"));
        };
        let is_in_use = credential.current == Some(version)
            || overlap.is_some_and(|rotation| rotation.retiring.contains(&version))
            // A halt can outlast the overlap.
            || self.old_version_to_start_with((consumer, ""), credential).is_some_and(|it| it.number == version);
        if !is_in_use {
            let message = format!("version {version} of `{name}` is not in use: read the current one");
            return refuse(Code::NoSecret, message);
        }
        if let Some(rotation) =
            rotation.filter(|rotation| self.is_about_to_interrupt(credential, rotation, version))
        {
            let message =
                format!("{} is changing the login of `{name}`: start the job in a moment", rotation.id);
            return refuse(Code::RotationInFlight, message);
        }
        Ok(version)
    }

    /// Whether a rotation has stopped waiting and is about to retire this version or terminate its sessions. A rotation
    /// that is failing or needs a person may take days, so it must not block jobs.
    fn is_about_to_interrupt(&self, credential: &Credential, rotation: &Rotation, version: u32) -> bool {
        let interrupts = match rotation.stage {
            RotationStage::Prepare => has_no_overlap(credential) && !self.may_wait_for_jobs(rotation),
            RotationStage::Install
            | RotationStage::Uncertain
            | RotationStage::Verify
            | RotationStage::Publish => has_no_overlap(credential),
            RotationStage::Retire | RotationStage::Sever => self.retires_user_of(rotation, version),
            RotationStage::Rollback => rotation.to == Some(version) || has_no_overlap(credential),
            RotationStage::Distribute
            | RotationStage::Drain
            | RotationStage::ProveRefused
            | RotationStage::Quarantined
            | RotationStage::Settled
            | RotationStage::Aborted => false,
        };
        let is_stuck = rotation.progress.retry.count > 0
            || rotation.failed_retirements > 0
            || rotation.deferred_until.is_some()
            || rotation.delivery_wait_since().is_some()
            || self.is_observing();
        interrupts && !is_stuck && self.pending_manual_step(Job::Rotation(rotation.id)).is_none()
    }
}

const fn has_no_overlap(credential: &Credential) -> bool {
    !credential.strategy.has_overlap()
}
