//! Starts the rotation of a schedule, on request or when its timer fires. A due run may also be deferred or skipped.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, refuse},
    caps,
    hooks::{self, CoreEvent},
    level::Level,
    name::{CredentialName, ScheduleName},
    outcome::{CommandEffect, CommandOutcome},
    process::{Job, rotation::RotationCause},
    refusal::Code,
    resource::schedule::{
        Deferral, DeferredBy, MisfirePolicy, Schedule,
        constraints::{RecentStarts, StartConstraints},
    },
    time::{Span, Time},
    timing::TimingCache,
};

/// A schedule that cannot start within this time is checked again after it.
const DEFERRAL_MAX: Span = Span::days(400);
/// The shortest time between an abort and the next attempt to replace an exposed value.
const MIN_PAUSE_AFTER_ABORT: Span = Span::hours(1);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerSchedule {
    pub name: ScheduleName,
}

impl Apply for TriggerSchedule {
    fn object(&self) -> String {
        format!("schedule/{}", self.name)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_schedule(&self.name)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        state.check_restore_confirmed("rotate")?;
        let schedule = state.require_schedule(&self.name)?;
        let credential = state.require_credential(&schedule.credential)?;
        if let Some(id) = state.rotation_blocking_request(&credential.name) {
            let late = state.rotations().get(&id).and_then(|it| state.late_consumer_blocking_takeover(it));
            let advice = late.map_or_else(String::new, |consumer| {
                let name = &consumer.name;
                format!(
                    ", and consumer `{name}` has joined during the overlap and may still use the old version: rotate \
                     after the overlap, or first run `revolve consumer waive {name} --reason REASON`"
                )
            });
            let message = format!("credential `{}` is being rotated by {id}{advice}", credential.name);
            return refuse(Code::RotationInFlight, message);
        }
        if let Some((rotation, until)) = state.overlap_needed_for_caches(&credential.name) {
            let (name, id, old) = (&credential.name, rotation.id, rotation.retiring.first().unwrap_or(&0));
            let message = format!(
                "credential `{name}` is being rotated by {id}, and readers of its stores may have version {old} cached \
                 until {until}: rotate after that, or first end that version with \
                 `revolve revoke {name}@{old} --reason-code superseded`"
            );
            return refuse(Code::RotationInFlight, message);
        }
        if let Some((id, until)) = state.removal_blocking_takeover(&credential.name) {
            let message = format!(
                "credential `{}` is being rotated by {id}, and a consumer that was removed before it had switched \
                 may be declared again until {until}: rotate after that",
                credential.name
            );
            return refuse(Code::RotationInFlight, message);
        }
        if let Some(identity) = state.locked_identity_of(&credential.name) {
            let message = format!("identity `{identity}` is locked: it gets no new login");
            return refuse(Code::IdentityLocked, message);
        }
        state.check_rotation_can_wait_for_hold(credential)?;
        let (credential, policy) = (schedule.credential.clone(), schedule.policy.clone());
        let cause = RotationCause::Triggered { schedule: self.name.clone() };
        Ok(CommandEffect::Started(state.start_requested_rotation(&credential, cause, policy)))
    }
}

enum DueAction {
    Start,
    /// The run was missed, and the misfire policy skips it.
    Skip,
    Defer(Time, DeferredBy),
}

impl State {
    /// Handles a due run exactly once and advances the schedule. A deferred run stays due.
    pub(crate) fn fire_schedule(&mut self, name: &ScheduleName) {
        let now = self.now();
        // Firing another schedule at the same target may have moved this one's timer.
        let timer_expired = |schedule: &&Schedule| schedule.timer_deadline().is_some_and(|at| at <= now);
        let Some(schedule) = self.schedules().get(name).filter(timer_expired) else { return };
        if schedule.paused.is_some() {
            self.end_pause(schedule.clone());
            // A run may have become due since the pause ended.
            return self.fire_schedule(name);
        }
        for (schedule, action) in self.decide_due_actions(schedule) {
            match action {
                DueAction::Start => self.start_or_skip_run(schedule, false),
                DueAction::Skip => self.start_or_skip_run(schedule, true),
                DueAction::Defer(until, by) => self.defer_run(schedule, until, by),
            }
        }
    }

    /// Decides what to do with `schedule`. A staggered schedule is decided together with all due schedules at its
    /// target, most overdue first.
    fn decide_due_actions(&self, schedule: &Schedule) -> Vec<(Schedule, DueAction)> {
        let (now, mut cache) = (self.now(), TimingCache::new(self.cron_rules()));
        let target = if schedule.settings.stagger.is_some() {
            self.credentials().get(&schedule.credential).map(|credential| &credential.target)
        } else {
            None
        };
        let mut candidates = target.map_or_else(Vec::new, |target| self.schedules_at(target));
        candidates.retain(|other| other.name != schedule.name);
        candidates.push(schedule);
        let mut starts = target.map_or_else(RecentStarts::default, |target| {
            RecentStarts::for_target(self, target, &candidates, now)
        });
        let mut due: Vec<(Time, &Schedule)> = candidates
            .into_iter()
            .filter_map(|schedule| Some((schedule.due_at().filter(|at| *at <= now)?, schedule)))
            .collect();
        // Schedules without a stagger come first, because the staggered ones have to keep their distance from them.
        due.sort_by_key(|&(at, schedule)| (schedule.settings.stagger.is_some(), at, &schedule.name));

        let (mut actions, mut earliest) = (Vec::new(), now);
        for (due, candidate) in due {
            let constraints = StartConstraints::new(self, &mut cache, candidate, due);
            let mut action = decide_due_action(candidate, &constraints, due, now);
            if matches!(action, DueAction::Start)
                && let Some(until) = self.delay_after_abort(candidate)
            {
                action = DueAction::Defer(until, DeferredBy::Abort);
            }
            if matches!(action, DueAction::Start) && self.skip_reason(&candidate.credential).is_none() {
                if let Some(stagger) = candidate.settings.stagger {
                    earliest = earliest.max(starts.next_slot(stagger));
                }
                let (at, by) = constraints.earliest_start(earliest);
                if at == earliest {
                    starts.add(at);
                }
                if at > now {
                    // The stagger has caused this delay, so it is the reason shown unless a freeze outranks it.
                    action = DueAction::Defer(at, by.unwrap_or(DeferredBy::Stagger).max(DeferredBy::Stagger));
                }
            }
            // Update a waiting schedule only if its timer would otherwise fire too late.
            let wakes_in_time = |until: Time| candidate.fires_at().is_some_and(|at| now < at && at <= until);
            if !matches!(action, DueAction::Defer(until, _) if wakes_in_time(until)) {
                actions.push((candidate.clone(), action));
            }
        }
        actions
    }

    fn start_or_skip_run(&mut self, mut schedule: Schedule, is_missed: bool) {
        let early_run = schedule.pending_early_run();
        let Some(nominal) = early_run.or(schedule.next) else { return };
        let (before, now) = (self.content_digest(), self.now());
        schedule.last = Some(if early_run.is_some() { now } else { nominal });
        schedule.next = schedule.next_nominal_time(self.cron_rules(), now);
        schedule.deferral = None;
        let (name, credential) = (schedule.name.clone(), schedule.credential.clone());
        let policy = schedule.policy.clone();
        self.write_schedule(schedule);

        let cause = RotationCause::Due { schedule: name.clone(), at: nominal };
        let blocking = self.blocking_rotation(&credential);
        let renewal =
            blocking.and_then(|blocking| self.renew_despite(blocking, cause.clone(), policy.clone()));
        let effect = match (renewal, self.skip_reason(&credential)) {
            (Some(rotation), _) => format!("due {nominal}: {rotation} goes ahead, because the key expires"),
            (None, Some(reason)) => format!("due {nominal}: left out, {reason}"),
            (None, None) if is_missed => format!("due {nominal}: missed, left out by policy"),
            (None, None) => {
                let is_exposed = self.is_known_to_leaver(&credential);
                let rotation = self.start_next_rotation(&credential, cause, policy);
                if is_exposed {
                    self.waive_reader_guard(rotation);
                }
                let reason = if early_run.is_some() { " early, because the key expires" } else { "" };
                format!("due {nominal}: {rotation} started{reason}")
            }
        };
        self.plan_early_run(&credential);
        self.audit_system_change(before, "schedule.due", format!("schedule/{name}"), effect);
    }

    /// Brings the next run forward if an abort has kept a value that a person who has left knows. Starting it at once would
    /// repeat the failure that has caused the abort, so applications first get `overlapMax` to be repaired.
    pub(super) fn advance_run_if_exposed(&mut self, credential: &CredentialName) {
        let exception = self.credentials().get(credential).and_then(|it| it.unrotated.as_deref());
        if self.level() < Level::SIXTH
            || exception.is_some_and(|it| it.ends > self.now())
            || self.open_rotation_of(credential).is_some()
            || !self.is_known_to_leaver(credential)
        {
            return;
        }
        let Some(schedule) = self.schedule_of(credential).filter(|it| it.paused.is_none()) else { return };
        let at = self.now().plus(schedule.policy.overlap_max.max(MIN_PAUSE_AFTER_ABORT));
        if schedule.next.is_none_or(|next| next > at) {
            self.write_schedule(Schedule { next: Some(at), ..schedule.clone() });
        }
    }

    fn is_known_to_leaver(&self, credential: &CredentialName) -> bool {
        self.credentials().get(credential).is_some_and(|it| hooks::is_exposed(self, it))
    }

    /// Until when a run waits for the caches of store readers. An aborted rotation has not replaced the value, so it is
    /// no reason to skip the run. The renewal of an expiring key is not delayed.
    fn delay_after_abort(&self, schedule: &Schedule) -> Option<Time> {
        let (rotation, until) = self.overlap_needed_for_caches(&schedule.credential)?;
        let is_renewal_due_first = schedule.early_run.is_some_and(|early| early < until);
        (rotation.is_reverted() && !is_renewal_due_first).then_some(until)
    }

    fn skip_reason(&self, credential: &CredentialName) -> Option<String> {
        // The time between two runs of a schedule is its owner's choice, however short it is.
        let unscheduled = || {
            let (rotation, _) = self.overlap_needed_for_caches(credential)?;
            (!matches!(rotation.cause, RotationCause::Due { .. })).then_some(rotation.id)
        };
        let awaiting_consumer = || {
            let (id, _) = self.removal_blocking_takeover(credential)?;
            (!self.is_renewal_due(credential)).then_some(id)
        };
        match self.blocking_rotation(credential).or_else(unscheduled).or_else(awaiting_consumer) {
            Some(rotation) => Some(format!("{rotation} is under way")),
            None if self.is_withdrawn(credential) => Some("it was revoked without a replacement".to_owned()),
            None if self.does_hold_skip_run(credential) => Some("it is on hold".to_owned()),
            None => None,
        }
    }

    /// A hold that would cover the next version skips the run: no consumer could read the new value, and the old one would
    /// be retired.
    fn does_hold_skip_run(&self, credential: &CredentialName) -> bool {
        if self.level() < Level::SECOND {
            return false;
        }
        self.is_held(credential, self.next_version(credential))
    }

    /// Defers a run. Each reason is audited once, however often the run is postponed.
    fn defer_run(&mut self, mut schedule: Schedule, until: Time, by: DeferredBy) {
        let Some(nominal) = schedule.next else { return };
        let (before, until) = (self.content_digest(), until.min(self.now().plus(DEFERRAL_MAX)));
        let is_new_reason = schedule.active_deferral().is_none_or(|old| old.by != by);
        let object = format!("schedule/{}", schedule.name);
        let due = schedule.pending_early_run().unwrap_or(nominal);
        let detail = format!("due {due}: deferred to {until} by {}", by.as_note().frozen_text());
        schedule.deferral = Some(Deferral { nominal, until, by });
        self.write_schedule(schedule);
        if is_new_reason {
            self.audit_system_change(before, "schedule.defer", object, detail);
        }
    }

    fn end_pause(&mut self, mut schedule: Schedule) {
        let (before, end) = (self.content_digest(), schedule.paused_until.unwrap_or(self.now()));
        let object = format!("schedule/{}", schedule.name);
        schedule.next = schedule.next_after_pause(self.cron_rules(), end);
        (schedule.paused, schedule.paused_until) = (None, None);
        let credential = schedule.credential.clone();
        self.write_schedule(schedule);
        hooks::announce(self, CoreEvent::PauseEnded(&credential));
        self.audit_system_change(before, "schedule.resume", object, format!("the pause ended at {end}"));
    }

    /// Makes the next tick re-evaluate every deferred schedule, because the cause of the deferral may have changed.
    pub(crate) fn reevaluate_deferrals(&mut self) {
        let deferred = self.schedules().values().filter(|schedule| schedule.active_deferral().is_some());
        for credential in deferred.map(|schedule| schedule.credential.clone()).collect::<Vec<_>>() {
            self.reevaluate_deferral(&credential);
        }
        for job in self.open_jobs().collect::<Vec<_>>() {
            if let Job::Rotation(id) = job {
                self.resume_deferred_rotation(id);
            }
        }
    }

    /// Like [`Self::reevaluate_deferrals`], for the schedule of one credential.
    pub(crate) fn reevaluate_deferral(&mut self, credential: &CredentialName) {
        if let Some(id) = self.credentials().get(credential).and_then(|credential| credential.rotation) {
            self.resume_deferred_rotation(id);
        }
        let now = self.now();
        let is_waiting =
            |schedule: &&Schedule| schedule.active_deferral().is_some_and(|deferral| deferral.until > now);
        let Some(mut schedule) = self.schedule_of(credential).filter(is_waiting).cloned() else { return };
        schedule.deferral = schedule.deferral.map(|deferral| Deferral { until: now, ..deferral });
        self.write_schedule(schedule);
    }
}

/// A run counts as missed only if its rotation could have started when it was due, and the key is not about to expire.
fn decide_due_action(
    schedule: &Schedule,
    constraints: &StartConstraints<'_>,
    due: Time,
    now: Time,
) -> DueAction {
    let is_late = now.since(due) > caps::MISFIRE_GRACE
        && schedule.active_deferral().is_none()
        && schedule.early_run.is_none_or(|early| early > now);
    if schedule.misfire == MisfirePolicy::Skip && is_late && constraints.earliest_start(due).0 == due {
        return DueAction::Skip;
    }
    match constraints.earliest_start(now) {
        (until, Some(by)) => DueAction::Defer(until, by),
        (_, None) => DueAction::Start,
    }
}
