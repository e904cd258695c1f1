//! Rotates a key ahead of its schedule if it would otherwise expire while it is needed.

use super::Schedule;
use crate::{
    State, caps,
    level::Level,
    mutations::{Mutation, is_mutated},
    name::CredentialName,
    process::rotation::{Rotation, RotationStage},
    resource::credential::{KeyTimes, Version},
    time::{Span, Time},
};

impl Schedule {
    /// When the next run is due, if the expiry of the current version has brought it forward.
    #[must_use]
    pub fn pending_early_run(&self) -> Option<Time> {
        self.early_run.filter(|early| self.regular_due_at().is_some_and(|regular| *early < regular))
    }
}

impl Version {
    /// The time that is set aside for the steps of the rotation that replaces this version: a tenth of its lifetime, capped.
    pub(crate) fn expiry_margin(&self, expires: Time) -> Span {
        Span(expires.since(self.created).0 / 10).min(caps::KEY_EXPIRY_MARGIN)
    }

    /// Whether the version has expired, or expires so soon that there is only just time to replace it.
    #[must_use]
    pub fn is_about_to_expire(&self, now: Time) -> bool {
        self.about_to_expire_at().is_some_and(|at| at <= now)
    }

    pub(crate) fn about_to_expire_at(&self) -> Option<Time> {
        let expires = self.times.expires?;
        Some(Time(expires.0.saturating_sub(self.expiry_margin(expires).max(caps::EARLY_RUN_GAP).0)))
    }

    /// When to renew a certificate. If a run has already failed to do so, the next one waits for half of the remaining time.
    /// The runs continue after the expiry, at growing intervals.
    fn renewal_time(&self, expires: Time, last_run: Option<Time>) -> Time {
        let wanted = self.times.renew_at.unwrap_or_else(|| KeyTimes::default_renewal(self.created, expires));
        let wanted = wanted.max(self.created.plus(caps::EARLY_RUN_GAP));
        let Some(last_run) = last_run.filter(|last_run| *last_run >= wanted) else { return wanted };
        last_run.plus(Span(expires.0.abs_diff(last_run.0) / 2).max(caps::EARLY_RUN_GAP))
    }
}

impl State {
    pub(crate) fn is_certificate(&self, credential: &CredentialName) -> bool {
        let target = self.credentials().get(credential).and_then(|row| self.targets().get(&row.target));
        target.is_some_and(|target| target.profile().is_certificate)
    }

    /// Updates the early run of a credential's schedule. It changes nothing below feature level 4, where no version has an expiry.
    pub(crate) fn plan_early_run(&mut self, credential: &CredentialName) {
        let Some(schedule) = self.schedule_of(credential) else { return };
        let early_run = self.early_run_of(schedule);
        if early_run != schedule.early_run {
            // Unless the regular run is due, a deferral belongs to the previous early run, and must not delay the new one.
            let is_regular_run_due = schedule.regular_due_at().is_some_and(|due| due <= self.now());
            let deferral = if is_regular_run_due { schedule.deferral.clone() } else { None };
            self.write_schedule(Schedule { early_run, deferral, ..schedule.clone() });
        }
    }

    /// Whether the current version has to be replaced now, because it expires. From feature level 5 on, that renewal
    /// does not give up and does not wait for an earlier rotation.
    pub(crate) fn is_renewal_due(&self, credential: &CredentialName) -> bool {
        if self.level() < Level::FIFTH || is_mutated(Mutation::RenewalWaits) {
            return false;
        }
        let schedule = self.schedule_of(credential);
        // The last run is ignored: it postpones the next attempt, but the renewal stays due.
        schedule.and_then(|schedule| self.renewal_after(schedule, None)).is_some_and(|due| due <= self.now())
    }

    fn early_run_of(&self, schedule: &Schedule) -> Option<Time> {
        let credential = self.credentials().get(&schedule.credential)?;
        let rotation = credential.rotation.and_then(|id| self.rotations().get(&id));
        let is_replacing = |rotation: &Rotation| {
            let is_stuck = rotation.stage == RotationStage::Quarantined || rotation.is_retirement_failing();
            rotation.from == credential.current && (!is_stuck || self.awaits_stuck_rotations_below_level_5())
        };
        if rotation.is_some_and(is_replacing) {
            return None;
        }
        let resumption = rotation.and_then(|rotation| self.latest_resumption(schedule, rotation));
        self.renewal_after(schedule, schedule.last).into_iter().chain(resumption).min()
    }

    /// When a renewal that has stopped near or after the expiry is resumed at the latest. A fast clock can move the last run
    /// far beyond an expiry that is really still ahead, so the distance between them must not decide the pause.
    fn latest_resumption(&self, schedule: &Schedule, rotation: &Rotation) -> Option<Time> {
        if self.level() < Level::SIXTH {
            return None;
        }
        let current = self.credentials().get(&schedule.credential)?.current?;
        let version = self.versions().get(&(schedule.credential.clone(), current))?;
        let is_stopped_renewal = rotation.stage == RotationStage::Quarantined
            && rotation.from == Some(current)
            && !rotation.is_aborting()
            && self.is_renewal_due(&schedule.credential);
        if !is_stopped_renewal || !version.is_about_to_expire(self.now()) {
            return None;
        }
        Some(schedule.last?.plus(caps::STOPPED_RENEWAL_PAUSE))
    }

    /// When to replace the current version, if the schedule last ran at `last_run`.
    fn renewal_after(&self, schedule: &Schedule, last_run: Option<Time>) -> Option<Time> {
        let credential = self.credentials().get(&schedule.credential)?;
        let version = self.versions().get(&(credential.name.clone(), credential.current?))?;
        let expires = version.times.expires?;
        // A key of a ring expires only if it is a CA certificate, so it is renewed like any other certificate.
        if self.is_certificate(&credential.name) || self.has_key_ring(credential) {
            return Some(version.renewal_time(expires, last_run));
        }
        let overlap = if credential.strategy.has_overlap() { schedule.policy.overlap_max } else { Span(0) };
        let wanted = Time(expires.0.saturating_sub(overlap.0 + version.expiry_margin(expires).0));
        // Wait for half of the remaining time. Otherwise short-lived keys and aborted runs would cause nonstop rotations.
        let since = version.created.max(last_run.unwrap_or_default());
        let earliest = since.plus(Span(expires.since(since).0 / 2).max(caps::EARLY_RUN_GAP));
        (earliest < expires).then(|| wanted.max(earliest))
    }
}
