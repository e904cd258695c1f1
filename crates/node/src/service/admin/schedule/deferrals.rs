//! Reports which rotations are deferred by windows, freezes and staggers, and until when.

use std::collections::{BTreeMap, BTreeSet};

use api::v1;
use model::{
    State,
    resource::{
        freeze::Freeze,
        schedule::{ForecastHorizon, PlannedRotation, Schedule},
    },
    time::{Span, Time},
    timing::{CronRules, LocalTimeFormatter, Timing},
};

use super::DEFAULT_PREVIEW_COUNT;
use crate::time_zones::ClusterTimeZones;

/// The maximum number of rotations forecast for one response, unless there are more schedules than this.
const MAX_FORECAST_ROTATIONS: usize = 100_000;
/// The maximum number of schedules listed for one freeze.
const MAX_LISTED_SCHEDULES: usize = 20;
/// A window may defer a rotation into a freeze if it is due up to this long before the freeze.
const BEFORE_FREEZE: Span = Span::days(7);
/// Periods of a freeze that start more than this long after its first one are ignored.
const AFTER_FREEZE: Span = Span::days(31);

/// The next fire times of a declared schedule.
pub(super) fn fire_times(
    state: &State,
    row: &Schedule,
    now: Time,
    horizon: ForecastHorizon,
) -> Vec<v1::FireTime> {
    let zones = ClusterTimeZones(state);
    let clocks = &LocalTimeFormatter::new(CronRules { zones: &zones, ..CronRules::default() });
    state.forecast(clocks.clock, now, horizon, [row]).iter().map(|it| fire_time(it, clocks)).collect()
}

/// Adjusts the fire times of declared schedules for deferrals, and notes which rotations each changed freeze defers.
pub(in crate::service::admin) fn annotate_deferrals(
    state: &State,
    now: Time,
    changes: &mut [v1::ResourceChange],
) {
    let zones = ClusterTimeZones(state);
    let clocks = &LocalTimeFormatter::new(CronRules { zones: &zones, ..CronRules::default() });
    let schedules = changes.iter().filter(|change| change.kind() == v1::ResourceKind::Schedule);
    let rows = schedules.filter_map(|change| state.schedules().get(&change.name.parse().ok()?));
    let horizon =
        ForecastHorizon { from: now, until: Time::MAX, max_per_schedule: DEFAULT_PREVIEW_COUNT as usize };
    let mut planned: BTreeMap<&str, Vec<PlannedRotation<'_>>> = BTreeMap::new();
    for it in state.forecast(clocks.clock, now, horizon, rows.filter(|row| state.may_defer(row, now))) {
        planned.entry(it.schedule.name.as_str()).or_default().push(it);
    }
    planned.retain(|_, all| all.iter().any(|it| it.deferred_by.is_some()));

    let is_changed_freeze = |change: &v1::ResourceChange| {
        change.kind() == v1::ResourceKind::Freeze && change.action() != v1::ChangeAction::Unchanged
    };
    let budget =
        MAX_FORECAST_ROTATIONS / changes.iter().filter(|change| is_changed_freeze(change)).count().max(1);
    for change in changes {
        if is_changed_freeze(change)
            && let Some(freeze) = change.name.parse().ok().and_then(|name| state.freezes().get(&name))
        {
            change.notes.extend(freeze_deferral_notes(state, freeze, clocks, now, budget));
        } else if change.kind() == v1::ResourceKind::Schedule
            && let Some(all) = planned.get(change.name.as_str())
        {
            change.next = all.iter().map(|it| fire_time(it, clocks)).collect();
            change.notes.extend(all.iter().find(|it| it.is_late()).map(|it| describe_deferral(it, clocks)));
        }
    }
}

/// Describes the first rotation of each schedule that `freeze` defers. Rotations that become late are listed first.
fn freeze_deferral_notes(
    state: &State,
    freeze: &Freeze,
    clocks: &LocalTimeFormatter<'_>,
    now: Time,
    budget: usize,
) -> Vec<String> {
    let Some(first) = freeze.periods_from(now).next() else { return vec!["its dates are over".to_owned()] };
    let rows = state.schedules().values().filter(|row| state.freeze_applies_to(freeze, &row.credential));
    let rows: Vec<&Schedule> = rows.collect();
    if rows.is_empty() {
        return vec!["its selector matches no credential with a schedule".to_owned()];
    }
    let limit = first.start.max(now).plus(AFTER_FREEZE);
    let periods: Vec<_> = freeze.periods_from(now).filter(|it| it.start < limit).collect();
    let horizon = ForecastHorizon {
        from: Time(first.start.0.saturating_sub(BEFORE_FREEZE.0)),
        until: periods.iter().map(|it| it.end).max().unwrap_or(first.end),
        max_per_schedule: (budget / rows.len()).max(1),
    };
    let planned = state.forecast(clocks.clock, now, horizon, rows.iter().copied());
    let mut moved: Vec<_> = planned.iter().filter(|it| it.deferred_by.is_some()).collect();
    moved.retain(|it| periods.iter().any(|period| it.due < period.end && period.end <= it.at));
    moved.sort_by_key(|it| (!it.is_late(), it.at));
    let mut seen = BTreeSet::new();
    moved.retain(|it| seen.insert(&it.schedule.name));

    let mut notes = vec![format!("it moves {} of {} selected schedules", moved.len(), rows.len())];
    notes.extend(moved.iter().take(MAX_LISTED_SCHEDULES).map(|it| describe_deferral(it, clocks)));
    if moved.len() > MAX_LISTED_SCHEDULES {
        notes.push(format!("and {} more", moved.len() - MAX_LISTED_SCHEDULES));
    }
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    planned.iter().for_each(|it| *counts.entry(&it.schedule.name).or_default() += 1);
    if counts.iter().any(|(name, count)| *count == horizon.max_per_schedule && !seen.contains(name)) {
        notes.push(format!(
            "it may move more: only {} rotations per schedule were checked",
            horizon.max_per_schedule
        ));
    }
    notes
}

fn describe_deferral(it: &PlannedRotation<'_>, clocks: &LocalTimeFormatter<'_>) -> String {
    let (due, at) =
        (format_local_time(it.schedule, clocks, it.due), format_local_time(it.schedule, clocks, it.at));
    format!("schedule `{}` moves from {due} to {at}{}", it.schedule.name, lateness_suffix(it))
}

fn fire_time(it: &PlannedRotation<'_>, clocks: &LocalTimeFormatter<'_>) -> v1::FireTime {
    let due = || format_local_time(it.schedule, clocks, it.due);
    let note =
        it.deferred_by.as_ref().map(|by| format!("moved from {} by {by}{}", due(), lateness_suffix(it)));
    let at_ms = if it.at == Time::MAX { 0 } else { it.at.0 };
    v1::FireTime {
        at_ms,
        local: format_local_time(it.schedule, clocks, it.at),
        note: note.unwrap_or_default(),
    }
}

fn lateness_suffix(it: &PlannedRotation<'_>) -> String {
    if it.is_late() {
        format!(", later than its `maxDelay` of {}", it.schedule.effective_max_delay())
    } else {
        String::new()
    }
}

/// Formats a time in the schedule's time zone. An interval has no zone, so its window's zone is used.
fn format_local_time(row: &Schedule, clocks: &LocalTimeFormatter<'_>, at: Time) -> String {
    if at == Time::MAX {
        return "never".to_owned();
    }
    let window = row.settings.window.as_ref().filter(|_| matches!(row.timing, Timing::Every { .. }));
    clocks.format(window.unwrap_or(&row.timing).zone(), Time(at.0 - at.0 % 1_000))
}
