//! Replicated time zone rules. They come from the newest data that any leader has had, so that nodes with different
//! local data compute the same fire times.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, join_with_spaces},
    level::Level,
    outcome::{CommandEffect, CommandOutcome},
    resource::schedule::Schedule,
    table::Row,
    timing::{CronRules, TimeZoneSource, Timing},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZoneRules {
    /// The zone's name in the IANA database.
    pub name: String,
    /// The release of the IANA database, such as `2026f`.
    pub release: String,
    /// In TZif format (RFC 9636).
    pub data: Vec<u8>,
}

impl Row for ZoneRules {
    type Key = String;
    const TAG: u8 = 32;
}

impl TimeZoneSource for State {
    fn rules(&self, zone: &str) -> Option<&[u8]> {
        self.zones().get(&zone.to_owned()).map(|rules| rules.data.as_slice())
    }
}

impl State {
    /// The rules for evaluating schedules.
    #[must_use]
    pub fn cron_rules(&self) -> CronRules<'_> {
        CronRules { zones: self, fires_in_repeated_hour: !self.skips_repeated_hour_below_level_2() }
    }

    /// The zones of schedules and freezes for which the cluster has no rules of `release` or a later one.
    pub fn outdated_zones<'a>(&'a self, release: &'a str) -> impl Iterator<Item = &'a str> {
        let freeze_zones =
            self.freezes().values().map(|freeze| freeze.zone.as_str()).filter(|zone| *zone != "UTC");
        self.index.zones().chain(freeze_zones).filter(move |zone| {
            self.zones().get(&(*zone).to_owned()).is_none_or(|rules| rules.release.as_str() < release)
        })
    }
}

/// The time zones of a schedule's timing and windows, except UTC, which needs no rules.
pub(crate) fn zones_of(schedule: &Schedule) -> impl Iterator<Item = &str> {
    std::iter::once(&schedule.timing)
        .chain(schedule.settings.all_windows())
        .map(Timing::zone)
        .filter(|zone| *zone != "UTC")
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetZones {
    /// The release of the IANA database, such as `2026f`.
    pub release: String,
    /// TZif data (RFC 9636) by zone name.
    pub rules: BTreeMap<String, Vec<u8>>,
}

impl Apply for SetZones {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn detail(&self) -> String {
        format!("time zones of {}: {}", self.release, join_with_spaces(self.rules.keys()))
    }

    /// Newer rules move future fire times, but none that is already due.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let (release, now) = (&self.release, state.now());
        let has_changed = |state: &State, zone: &String, data: &Vec<u8>| {
            state.zones().get(zone).is_none_or(|old| old.release < *release && old.data != *data)
        };
        let mut affected_schedules = Vec::new();
        for (zone, data) in &self.rules {
            if has_changed(state, zone, data) {
                affected_schedules.extend(state.index.schedules_in(zone).cloned());
            }
            let rules = ZoneRules { name: zone.clone(), release: release.clone(), data: data.clone() };
            if state.zones().get(zone).is_none_or(|old| old.release < *release) {
                state.cluster.zones.put(zone.clone(), rules);
            }
        }
        for name in affected_schedules {
            let Some(mut schedule) = state.schedules().get(&name).cloned() else { continue };
            if schedule.next.is_some_and(|next| next > now) {
                schedule.next = schedule.next_nominal_time(state.cron_rules(), now);
                state.write_schedule(schedule);
            }
        }
        state.recompute_freeze_periods();
        Ok(CommandEffect::Changed)
    }
}
