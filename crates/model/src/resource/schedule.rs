//! Schedules: when a credential must rotate, and by which policy.

pub(crate) mod constraints;

mod early_run;
mod forecast;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    hooks::{self, CoreEvent},
    name::{CredentialName, ScheduleName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    state::Timer,
    stored,
    table::Row,
    time::{Span, Time},
    timing::{CronRules, Timing, TimingCache},
};

pub use constraints::{DeferredBy, Stagger};
pub use forecast::{ForecastHorizon, PlannedRotation};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub name: ScheduleName,
    /// A credential has at most one schedule.
    pub credential: CredentialName,
    pub timing: Timing,
    /// The maximum delay added to each run. The actual delay is derived from the schedule's name.
    pub jitter: Span,
    pub misfire: MisfirePolicy,
    pub policy: RotationPolicy,
    /// The reason for the pause, if the schedule is paused.
    pub paused: Option<String>,
    /// The nominal time (without jitter) of the next run, if there is one.
    pub next: Option<Time>,
    /// The nominal time of the last run that was handled.
    pub last: Option<Time>,
    pub settings: ScheduleSettings,
    /// When the pause ends automatically.
    pub paused_until: Option<Time>,
    /// May be stale; read it through [`Schedule::active_deferral`].
    pub deferral: Option<Deferral>,
    /// Longest wait for consumer jobs before a rotation begins; zero for [`caps::JOB_WAIT`].
    pub job_wait: Span,
    /// When the current version must be replaced because it expires. It matters only if it is before the next regular run.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub early_run: Option<Time>,
}

/// The declared fields that a schedule takes from [`PutSchedule`] unchanged. New ones belong here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSettings {
    /// Minimum overlap, even if all consumers have switched.
    pub overlap_min: Span,
    /// The minutes in which a due rotation may start. Read it through [`ScheduleSettings::all_windows`].
    pub window: Option<Timing>,
    pub stagger: Option<Stagger>,
    /// A rotation that is deferred for longer raises a finding. Zero means [`caps::MAX_DELAY`].
    pub max_delay: Span,
    /// How long an old version that was seen in use must be idle; zero for [`caps::OVERLAP_QUIET`].
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub overlap_quiet: Span,
    /// Several windows, declared instead of `window`.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub windows: Vec<Timing>,
    /// If an acknowledgement only says that a process is running, keeps the old version until the target has shown an
    /// application that uses a delivered login.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub require_use: bool,
}

impl ScheduleSettings {
    /// A due rotation may start while any of these is open, or at any time if there are none.
    pub fn all_windows(&self) -> impl Iterator<Item = &Timing> {
        self.window.iter().chain(&self.windows)
    }
}

/// A run that is due but may not start yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deferral {
    pub nominal: Time,
    /// When the run is checked again.
    pub until: Time,
    pub by: DeferredBy,
}

impl Row for Schedule {
    type Key = ScheduleName;
    const TAG: u8 = 6;
    const IN_LEDGER: bool = true;

    /// The schedules that their own settings may defer.
    fn is_marked(&self) -> bool {
        self.settings.all_windows().next().is_some() || self.settings.stagger.is_some()
    }
}

impl Schedule {
    /// When the next rotation starts, unless it is deferred then. `None` while paused.
    #[must_use]
    pub fn fires_at(&self) -> Option<Time> {
        self.due_at().map(|due| self.active_deferral().map_or(due, |deferral| deferral.until.max(due)))
    }

    /// Returns the deferral, if the next rotation is due and waiting.
    #[must_use]
    pub fn active_deferral(&self) -> Option<&Deferral> {
        self.deferral.as_ref().filter(|deferral| Some(deferral.nominal) == self.next)
    }

    /// `maxDelay`, or its default.
    #[must_use]
    pub fn effective_max_delay(&self) -> Span {
        if self.settings.max_delay == Span(0) { caps::MAX_DELAY } else { self.settings.max_delay }
    }

    /// When the schedule's timer fires.
    pub(crate) fn timer_deadline(&self) -> Option<Time> {
        self.fires_at().or(self.paused_until)
    }

    /// The nominal time of the next run plus this schedule's jitter, or the time of an early run. `None` while paused.
    pub(crate) fn due_at(&self) -> Option<Time> {
        if self.paused.is_some() {
            return None;
        }
        self.pending_early_run().or_else(|| self.regular_due_at())
    }

    fn regular_due_at(&self) -> Option<Time> {
        self.next.map(|next| next.plus(crate::timing::jitter(self.name.as_str(), self.jitter)))
    }

    /// Returns the nominal time of the first run that starts after `now`. Never returns a run that was already handled.
    pub(crate) fn next_nominal_time(&self, rules: CronRules<'_>, now: Time) -> Option<Time> {
        let jitter = crate::timing::jitter(self.name.as_str(), self.jitter);
        let nominal = Time(now.0.saturating_sub(jitter.0));
        self.timing.next_after_with_rules(rules, self.last.map_or(nominal, |last| nominal.max(last)))
    }

    /// The run that was deferred before a pause, if there is one. Otherwise the first run at or after the pause's `end`.
    pub(crate) fn next_after_pause(&self, rules: CronRules<'_>, end: Time) -> Option<Time> {
        self.active_deferral()
            .map(|deferral| deferral.nominal)
            .or_else(|| self.next_nominal_time(rules, Time(end.0.saturating_sub(1))))
    }
}

/// What to do with runs that were missed while the cluster could not start them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MisfirePolicy {
    /// Rotate once, now, however many were missed.
    RunOnce,
    /// Skip them and wait for the next run.
    Skip,
}

impl MisfirePolicy {
    crate::enum_names! {
        RunOnce = "run-once",
        Skip = "skip",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationPolicy {
    /// The maximum time that the old version coexists with the new one.
    pub overlap_max: Span,
    /// What to do if `overlap_max` passes without all required receipts.
    pub on_overlap_end: OverlapEndAction,
    /// Time consumers have to enforce an event of this rotation.
    pub ack_within: Span,
    /// Attempts per step before the rotation is quarantined. An unreachable target is retried forever.
    pub max_attempts: u32,
    /// Longest time one attempt may take.
    pub step_timeout: Span,
}

impl Default for RotationPolicy {
    fn default() -> Self {
        Self {
            overlap_max: Span::hours(24),
            on_overlap_end: OverlapEndAction::Hold,
            ack_within: Span::minutes(15),
            max_attempts: 8,
            step_timeout: Span::seconds(30),
        }
    }
}

/// What to do when the overlap ends without all required receipts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OverlapEndAction {
    /// Retire the old version anyway.
    Retire,
    /// Keep it, quarantine the rotation and let the owner decide.
    Hold,
    /// Roll back to the old version.
    Abort,
}

impl OverlapEndAction {
    crate::enum_names! {
        Hold = "hold",
        Retire = "retire",
        Abort = "abort",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutSchedule {
    pub name: ScheduleName,
    pub credential: CredentialName,
    pub timing: Timing,
    /// The maximum delay added to each run.
    pub jitter: Span,
    pub misfire: MisfirePolicy,
    pub policy: RotationPolicy,
    pub settings: ScheduleSettings,
    /// Longest wait for consumer jobs before a rotation begins; zero for [`caps::JOB_WAIT`].
    pub job_wait: Span,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveSchedule {
    pub name: ScheduleName,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseSchedule {
    pub name: ScheduleName,
    pub reason: String,
    /// When the schedule resumes automatically.
    pub until: Option<Time>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeSchedule {
    pub name: ScheduleName,
}

impl Apply for PutSchedule {
    fn object(&self) -> String {
        format!("schedule/{}", self.name)
    }

    fn detail(&self) -> String {
        format!("rotates {}", self.credential)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Credential(&self.credential)]
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        state.require_credential(&self.credential)?;
        check_rotation_policy(&self.policy)?;
        check::span_in_range("overlapMin", self.settings.overlap_min, Span(0), self.policy.overlap_max)?;
        check::span_in_range("jobWait", self.job_wait, Span(0), caps::JOB_MAX)?;
        check::span_in_range("overlapQuiet", self.settings.overlap_quiet, Span(0), caps::OVERLAP_MAX)?;
        check::span_in_range("jitter", self.jitter, Span(0), Span::days(1))?;
        self.check_deferral_settings(state)?;
        let existing = state.index.schedule_of(&self.credential);
        if let Some(other) = existing.filter(|name| **name != self.name) {
            let message = format!("credential `{}` is rotated by schedule `{other}`", self.credential);
            return refuse(Code::CredentialHasSchedule, message);
        }
        let old = state.schedules().get(&self.name);
        if let Some(old) = old.filter(|old| old.credential != self.credential) {
            return refuse(
                Code::Immutable,
                format!("schedule `{}` rotates credential `{}`", old.name, old.credential),
            );
        }
        let same_timing = old.filter(|old| old.timing == self.timing);
        let next = match same_timing {
            Some(old) => old.next,
            None => self.timing.next_after_with_rules(state.cron_rules(), state.now()),
        };
        if next.is_none() {
            return refuse(Code::InvalidTiming, format!("schedule `{}` would never fire", self.name));
        }
        let schedule = Schedule {
            name: self.name.clone(),
            credential: self.credential.clone(),
            timing: self.timing.clone(),
            jitter: self.jitter,
            misfire: self.misfire,
            policy: self.policy.clone(),
            paused: old.and_then(|old| old.paused.clone()),
            next,
            last: old.and_then(|old| old.last),
            settings: self.settings.clone(),
            job_wait: self.job_wait,
            paused_until: old.and_then(|old| old.paused_until),
            deferral: same_timing.and_then(|old| old.deferral.clone()),
            early_run: old.and_then(|old| old.early_run),
        };
        if old == Some(&schedule) {
            return Ok(CommandEffect::Unchanged);
        }
        let is_new = old.is_none();
        state.write_schedule(schedule);
        state.plan_early_run(&self.credential);
        hooks::announce(state, CoreEvent::ScheduleDeclared(&self.credential));
        if is_new {
            hooks::announce(state, CoreEvent::ScheduleAdded(&self.credential));
        }
        Ok(CommandEffect::Changed)
    }
}

impl PutSchedule {
    fn check_deferral_settings(&self, state: &State) -> Result<(), Refusal> {
        check::span_in_range("maxDelay", self.settings.max_delay, Span(0), caps::DEFERRAL_SPAN_MAX)?;
        if let Some(Stagger { at_once, gap }) = self.settings.stagger {
            check::span_in_range("stagger.gap", gap, Span::seconds(1), Span::days(1))?;
            if at_once == 0 {
                return refuse(Code::OutOfRange, "`stagger.atOnce` is 0: write 1 or more");
            }
        }
        let ScheduleSettings { window, windows, .. } = &self.settings;
        if window.is_some() && !windows.is_empty() {
            let message = "`window` cannot be combined with `windows`: move it into the list";
            return refuse(Code::InvalidRequest, message);
        }
        check::max_count("windows", windows.len(), caps::MAX_WINDOWS)?;
        let never_opens =
            |window| TimingCache::new(state.cron_rules()).get(window).next_opening(state.now()).is_none();
        let Some(index) = self.settings.all_windows().position(never_opens) else { return Ok(()) };
        let which = if window.is_some() { "the window".to_owned() } else { format!("`windows[{index}]`") };
        refuse(Code::InvalidTiming, format!("{which} of schedule `{}` never opens", self.name))
    }
}

impl Apply for RemoveSchedule {
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("schedule/{}", self.name)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_schedule(&self.name)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let schedule = state.require_schedule(&self.name)?.clone();
        state.remove_schedule(&self.name);
        if schedule.paused.is_some() {
            hooks::announce(state, CoreEvent::PauseEnded(&schedule.credential));
        }
        Ok(CommandEffect::Changed)
    }
}

impl Apply for PauseSchedule {
    fn object(&self) -> String {
        format!("schedule/{}", self.name)
    }

    fn detail(&self) -> String {
        self.until.map_or_else(|| self.reason.clone(), |until| format!("{}; until {until}", self.reason))
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_schedule(&self.name)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let mut schedule = state.require_schedule(&self.name)?.clone();
        if schedule.paused.is_some() && schedule.paused_until == self.until {
            return Ok(CommandEffect::Unchanged);
        }
        let now = state.now();
        if let Some(until) =
            self.until.filter(|until| *until <= now || until.since(now) > caps::DEFERRAL_SPAN_MAX)
        {
            let message = format!("`until` is {until}: name an instant within the coming year");
            return refuse(Code::OutOfRange, message);
        }
        (schedule.paused, schedule.paused_until) = (Some(self.reason.clone()), self.until);
        state.write_schedule(schedule);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for ResumeSchedule {
    fn object(&self) -> String {
        format!("schedule/{}", self.name)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_schedule(&self.name)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let mut schedule = state.require_schedule(&self.name)?.clone();
        if schedule.paused.take().is_none() {
            return Ok(CommandEffect::Unchanged);
        }
        schedule.paused_until = None;
        schedule.next = schedule.next_after_pause(state.cron_rules(), state.now().plus(Span(1)));
        let credential = schedule.credential.clone();
        state.write_schedule(schedule);
        hooks::announce(state, CoreEvent::PauseEnded(&credential));
        Ok(CommandEffect::Changed)
    }
}

impl State {
    pub(crate) fn require_schedule(&self, name: &ScheduleName) -> Result<&Schedule, Refusal> {
        self.schedules()
            .get(name)
            .ok_or_else(|| Refusal::new(Code::UnknownSchedule, format!("there is no schedule `{name}`")))
    }

    /// Starts no rotation that the schedule's pause has postponed.
    pub(crate) fn remove_schedule(&mut self, name: &ScheduleName) {
        let timer = Timer::Schedule(name.clone());
        if let Some(schedule) = self.write_with_timer(timer, |state| state.resource.schedules.remove(name)) {
            self.index.remove_schedule(&schedule);
            hooks::announce(self, CoreEvent::StartLimitsChanged(Some(&schedule.credential)));
        }
    }

    pub(crate) fn write_schedule(&mut self, schedule: Schedule) {
        let timer = Timer::Schedule(schedule.name.clone());
        if let Some(old) = self.resource.schedules.get(&schedule.name) {
            self.index.remove_schedule(old);
        }
        self.index.add_schedule(&schedule);
        self.write_with_timer(timer, |state| state.resource.schedules.put(schedule.name.clone(), schedule));
    }
}

fn check_rotation_policy(policy: &RotationPolicy) -> Result<(), Refusal> {
    check::span_in_range("overlapMax", policy.overlap_max, Span(0), caps::OVERLAP_MAX)?;
    check::span_in_range("ackWithin", policy.ack_within, Span::seconds(1), caps::ACK_WITHIN_MAX)?;
    check::span_in_range("stepTimeout", policy.step_timeout, Span::seconds(1), caps::ATTEMPT_MAX)?;
    if !(1..=caps::ATTEMPTS_MAX).contains(&policy.max_attempts) {
        let message =
            format!("`maxAttempts` is {}, outside 1 to {}", policy.max_attempts, caps::ATTEMPTS_MAX);
        return refuse(Code::OutOfRange, message);
    }
    Ok(())
}
