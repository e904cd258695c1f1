//! Constraints that defer a due rotation: the schedule's windows, freezes, and other rotations at the same target.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use super::Schedule;
use crate::{
    State,
    name::{CredentialName, FreezeName, TargetName},
    note::{Note, note},
    resource::freeze::Freeze,
    time::{Span, Time},
    timing::{CachedTiming, TimingCache},
};

/// A rotation waits while `at_once` other rotations at its target are running, or have started within the last `gap`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stagger {
    pub at_once: u32,
    pub gap: Span,
}

/// Why a rotation starts later than it is due. If several reasons apply, the greatest by `Ord` is shown.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeferredBy {
    Window,
    Stagger,
    Freeze(FreezeName),
    /// Readers of a store may have the version of an aborted rotation cached. From feature level 6 on.
    Abort,
}

impl DeferredBy {
    #[must_use]
    pub fn as_note(&self) -> Note {
        match self {
            Self::Window => note!(ItsWindow),
            Self::Stagger => note!(ItsStagger),
            Self::Freeze(name) => note!(FreezeNamed, name),
            Self::Abort => note!(AnAbortedRotation),
        }
    }
}

impl fmt::Display for DeferredBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.as_note().describe())
    }
}

/// The windows and the freezes of one schedule.
pub(crate) struct StartConstraints<'a> {
    windows: Vec<CachedTiming<'a>>,
    freezes: Vec<&'a Freeze>,
}

impl<'a> StartConstraints<'a> {
    /// Leaves out the freezes that are over by `from`, so the result is not valid for earlier times.
    pub(crate) fn new(
        state: &'a State,
        cache: &mut TimingCache<'a>,
        schedule: &'a Schedule,
        from: Time,
    ) -> Self {
        let windows = schedule.settings.all_windows().map(|window| cache.get(window)).collect();
        Self { windows, freezes: state.freezes_of(&schedule.credential, from) }
    }

    /// Returns the first time at or after `at` when a rotation may start, and the reason for any delay.
    /// [`Time::MAX`] means never.
    pub(crate) fn earliest_start(&self, mut at: Time) -> (Time, Option<DeferredBy>) {
        let mut deferred_by = None;
        // Terminates because each iteration moves past the end of a freeze period.
        loop {
            let openings = self.windows.iter().map(|window| window.next_opening(at).unwrap_or(Time::MAX));
            let opens_at = openings.min().unwrap_or(at);
            if opens_at > at {
                deferred_by = deferred_by.or(Some(DeferredBy::Window));
            }
            let frozen = self.freezes.iter().find_map(|freeze| {
                let period =
                    freeze.periods.iter().find(|period| period.start <= opens_at && opens_at < period.end)?;
                Some((&freeze.name, period.end))
            });
            let Some((name, end)) = frozen else { return (opens_at, deferred_by) };
            (at, deferred_by) = (end, Some(DeferredBy::Freeze(name.clone())));
        }
    }
}

/// The start times of the recent rotations at one target, sorted.
#[derive(Default)]
pub(crate) struct RecentStarts(Vec<Time>);

impl RecentStarts {
    /// Collects the start times that can still defer one of `schedules`. A rotation that has been running for longer
    /// than the shortest gap counts as starting now.
    pub(crate) fn for_target(state: &State, target: &TargetName, schedules: &[&Schedule], now: Time) -> Self {
        let gaps = || schedules.iter().filter_map(|schedule| Some(schedule.settings.stagger?.gap));
        let (Some(shortest), Some(longest)) = (gaps().min(), gaps().max()) else { return Self::default() };
        let mut starts = Vec::new();
        for name in state.credentials_at(target) {
            let open = state
                .credentials()
                .get(name)
                .and_then(|credential| state.rotations().get(&credential.rotation?));
            starts.extend(open.map(|rotation| {
                let is_running = rotation.stage.step().is_some()
                    && rotation.deferred_until.is_none()
                    && rotation.delivery_wait_since().is_none();
                let is_slow = is_running && rotation.started.plus(shortest) <= now;
                if is_slow { now } else { rotation.started }
            }));
            let ended = state
                .index
                .ended_rotations_of(name)
                .filter_map(|id| Some(state.rotations().get(&id)?.started));
            starts.extend(ended.take_while(|started| started.plus(longest) > now));
        }
        starts.sort();
        Self(starts)
    }

    pub(crate) fn add(&mut self, at: Time) {
        self.0.insert(self.0.partition_point(|other| *other <= at), at);
    }

    /// Returns the earliest time at which `stagger` allows another rotation.
    pub(crate) fn next_slot(&self, stagger: Stagger) -> Time {
        let skip = usize::try_from(stagger.at_once.saturating_sub(1)).unwrap_or(usize::MAX);
        self.0.iter().nth_back(skip).map_or(Time(0), |start| start.plus(stagger.gap))
    }
}

impl State {
    /// Whether a window, a stagger or a freeze may defer the schedule's rotations from `now` on.
    #[must_use]
    pub fn may_defer(&self, schedule: &Schedule, now: Time) -> bool {
        schedule.settings.all_windows().next().is_some()
            || schedule.settings.stagger.is_some()
            || !self.freezes_of(&schedule.credential, now).is_empty()
    }

    /// Returns the expected start of the schedule's next rotation, and the reason for any delay. A stagger counts only
    /// once the rotation is due.
    #[must_use]
    pub fn next_start(&self, schedule: &Schedule, now: Time) -> Option<(Time, Option<DeferredBy>)> {
        if self.is_withdrawn(&schedule.credential) {
            return None;
        }
        let fires_at = schedule.fires_at()?;
        let constraints =
            StartConstraints::new(self, &mut TimingCache::new(self.cron_rules()), schedule, now);
        match constraints.earliest_start(fires_at.max(now)) {
            (_, None) => Some((fires_at, schedule.active_deferral().map(|deferral| deferral.by.clone()))),
            (Time::MAX, _) => None,
            later => Some(later),
        }
    }

    /// If the window or a freeze currently blocks a credential's rotation, returns until when and why.
    pub(crate) fn rotation_blocked_until(&self, credential: &CredentialName) -> Option<(Time, DeferredBy)> {
        let (schedule, now) = (self.schedule_of(credential)?, self.now());
        let (opens, reason) =
            StartConstraints::new(self, &mut TimingCache::new(self.cron_rules()), schedule, now)
                .earliest_start(now);
        Some((opens, reason?))
    }

    pub(crate) fn schedules_at(&self, target: &TargetName) -> Vec<&Schedule> {
        self.credentials_at(target).into_iter().filter_map(|name| self.schedule_of(name)).collect()
    }

    #[must_use]
    pub fn credentials_at(&self, target: &TargetName) -> BTreeSet<&CredentialName> {
        self.index.credentials_at(target).collect()
    }
}
