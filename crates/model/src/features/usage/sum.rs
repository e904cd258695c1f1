//! An identity's usage through one template or credential, summed over all measurements.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{AccessRight, ObservedUsage, UnusedThreshold, UsageCoverage, UsageMeasurement};
use crate::{
    caps,
    level::Level,
    name::{CredentialName, IdentityName, TargetName, TemplateName},
    note::{Note, note},
    process::attempt::record_coded_gap,
    table::Row,
    time::{Span, Time},
};

/// The template or credential through which an identity gets logins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AccessSource {
    Template(TemplateName),
    Credential(CredentialName),
}

impl AccessSource {
    /// The name of each variant.
    pub const KINDS: [&str; 2] = ["template", "credential"];

    /// The kind and the name, such as `("template", "read-orders")`.
    #[must_use]
    pub fn kind_and_name(&self) -> (&'static str, &str) {
        match self {
            Self::Template(name) => (Self::KINDS[0], name.as_str()),
            Self::Credential(name) => (Self::KINDS[1], name.as_str()),
        }
    }
}

/// Usage summed over runs. A run is one lease, or the time between two measurements of a long-lived login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSum {
    pub target: TargetName,
    /// Empty for a credential. The sum restarts when the role or target changes.
    pub role: String,
    pub since: Time,
    /// The time of the last measurement.
    pub at: Time,
    pub runs: u64,
    /// How many of them were fully measured.
    pub whole_runs: u64,
    /// The number of fully measured runs since the last gap, and when the first of them was measured.
    pub streak: Option<(u64, Time)>,
    /// The source of the most recent counts.
    pub source: String,
    /// The most recent gap in the coverage, and when it occurred.
    pub gap: Option<(Note, Time)>,
    /// The highest number of uses in a recent run (per hour for a long-lived login), and when it occurred.
    pub peak: (u64, Time),
    /// The number of granted rights that `rights` omits.
    pub unlisted: u64,
    pub rights: BTreeMap<AccessRight, RightUsage>,
}

impl Row for UsageSum {
    /// No sum is stored under `None`. It is the lower bound for a range scan over an identity's sums.
    type Key = (IdentityName, Option<AccessSource>);
    const TAG: u8 = 136;
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RightUsage {
    /// When the right was first seen to be granted.
    pub granted: Option<Time>,
    pub used: u64,
    pub last_used: Option<Time>,
    pub refused: u64,
    pub last_refused: Option<Time>,
    /// The number of consecutive fully measured runs in which the right was granted but not used.
    pub idle_runs: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageVerdict {
    Used,
    Unused,
    /// Its use could not be observed.
    Unknown,
    /// It was attempted but is not granted.
    Refused,
}

impl UsageVerdict {
    crate::enum_names! {
        Used = "used",
        Unused = "unused",
        Unknown = "unknown",
        Refused = "refused",
    }
}

impl UsageSum {
    /// The verdict for each right since `from`. Rights that are neither granted nor attempted in that time are omitted.
    pub fn verdicts(&self, from: Time) -> impl Iterator<Item = (&AccessRight, &RightUsage, UsageVerdict)> {
        let is_fully_measured = self.at >= from && self.gap.as_ref().is_none_or(|(_, at)| *at < from);
        self.rights.iter().filter_map(move |(right, usage)| {
            let verdict = if usage.last_used >= Some(from) {
                UsageVerdict::Used
            } else if usage.granted.is_none() {
                (usage.last_refused >= Some(from)).then_some(UsageVerdict::Refused)?
            } else if is_fully_measured {
                UsageVerdict::Unused
            } else {
                UsageVerdict::Unknown
            };
            Some((right, usage, verdict))
        })
    }

    /// Whether a granted pattern, such as `read shop.*`, includes `right`.
    #[must_use]
    pub fn is_granted_by_pattern(&self, right: &AccessRight) -> bool {
        self.rights.iter().any(|(pattern, usage)| usage.granted.is_some() && pattern.covers(right))
    }

    /// Whether the right is granted and has gone unused for long enough and in enough runs.
    pub(crate) fn is_unneeded(&self, right: &AccessRight, threshold: UnusedThreshold, now: Time) -> bool {
        let (Some((_, streak_start)), Some(usage)) = (self.streak, self.rights.get(right)) else {
            return false;
        };
        usage.granted.is_some_and(|since| now.since(since.max(streak_start)) >= threshold.age)
            && usage.idle_runs >= threshold.runs.max(1)
            && usage.last_used < Some(self.lookback_start())
    }

    /// A right that was used at or after this time counts as needed.
    pub(super) const fn lookback_start(&self) -> Time {
        Time(self.at.0.saturating_sub(caps::UNUSED_AFTER.0))
    }

    pub(super) fn new(target: TargetName, role: String, now: Time) -> Self {
        Self {
            target,
            role,
            since: now,
            at: now,
            runs: 0,
            whole_runs: 0,
            streak: None,
            source: String::new(),
            gap: None,
            peak: (0, now),
            unlisted: 0,
            rights: BTreeMap::new(),
        }
    }

    /// Adds one run, which had `volume` uses.
    pub(super) fn record_run(
        &mut self,
        run: &UsageMeasurement,
        mut gap: Option<Note>,
        volume: u64,
        now: Time,
        level: Level,
    ) {
        let mut usage = run.usage.clone();
        self.update_granted(run, now);
        self.update_uses(&usage, now);
        (self.at, self.runs) = (now, self.runs.saturating_add(1));
        if !self.evict_rights() {
            gap =
                record_coded_gap(&mut usage, note!(TooManyRightsUsed, caps::MAX_ACCUMULATED_RIGHTS)).or(gap);
        }
        let is_peak_outdated = now.since(self.peak.1) > caps::BASELINE_RETENTION;
        if volume >= self.peak.0 || (volume > 0 && is_peak_outdated) {
            self.peak = (volume, now);
        }
        if usage.coverage == UsageCoverage::Whole {
            let (runs, since) = self.streak.unwrap_or((0, now));
            self.streak = Some((runs.saturating_add(1), since));
            self.whole_runs = self.whole_runs.saturating_add(1);
        } else {
            self.end_streak(gap.unwrap_or(Note::Text(usage.gap)).stored_at(level), now);
        }
        if !usage.source.is_empty() {
            self.source = usage.source;
        }
    }

    /// Records a gap. Measurements up to `now` no longer count towards considering a right unused.
    pub(super) fn end_streak(&mut self, gap: Note, now: Time) {
        (self.streak, self.gap) = (None, Some((gap, now)));
        self.rights.values_mut().for_each(|usage| usage.idle_runs = 0);
    }

    /// An empty list means that the target did not report rights. A truncated list may omit rights that are still granted,
    /// so those that have been used stay granted.
    fn update_granted(&mut self, run: &UsageMeasurement, now: Time) {
        if run.granted.is_empty() {
            return;
        }
        self.unlisted = run.unlisted;
        for (right, usage) in &mut self.rights {
            if !run.granted.contains(right) && (run.unlisted == 0 || usage.last_used.is_none()) {
                (usage.granted, usage.idle_runs) = (None, 0);
            }
        }
        for right in &run.granted {
            self.rights.entry(right.clone()).or_default().granted.get_or_insert(now);
        }
    }

    fn update_uses(&mut self, usage: &ObservedUsage, now: Time) {
        for (right, count) in &usage.refused {
            let totals = self.rights.entry(right.clone()).or_default();
            (totals.refused, totals.last_refused) = (totals.refused.saturating_add(*count), Some(now));
        }
        for (right, _) in &usage.used {
            self.rights.entry(right.clone()).or_default();
        }
        for (right, totals) in &mut self.rights {
            let is_granted = totals.granted.is_some();
            let uses =
                usage.used.iter().filter(|(used, _)| right == used || (is_granted && right.covers(used)));
            match uses.map(|(_, count)| *count).reduce(u64::saturating_add) {
                Some(count) => {
                    (totals.used, totals.last_used, totals.idle_runs) =
                        (totals.used.saturating_add(count), Some(now), 0)
                }
                None => totals.idle_runs = totals.idle_runs.saturating_add(u64::from(is_granted)),
            }
        }
    }

    /// Evicts old and excess rights, the used ones last. Returns whether all needed rights were kept.
    fn evict_rights(&mut self) -> bool {
        let from = Some(self.lookback_start());
        self.rights
            .retain(|_, usage| usage.granted.is_some() || usage.last_used.max(usage.last_refused) >= from);
        if self.rights.len() <= caps::MAX_ACCUMULATED_RIGHTS {
            return true;
        }
        let rank = |usage: &RightUsage| (usage.last_used, usage.granted.is_some(), usage.last_refused);
        let ranked: BTreeSet<_> =
            self.rights.iter().map(|(right, usage)| (rank(usage), right.clone())).collect();
        let surplus = ranked.len() - caps::MAX_ACCUMULATED_RIGHTS;
        let mut had_room = true;
        for ((last_used, ..), right) in ranked.into_iter().take(surplus) {
            self.rights.remove(&right);
            had_room &= last_used < from;
        }
        had_room
    }

    /// The number of uses in a run. For a long-lived login it is per hour, because measurements are unevenly spaced.
    pub(super) fn run_volume(&self, access: &AccessSource, usage: &ObservedUsage, now: Time) -> u64 {
        let uses = usage.used.iter().map(|(_, count)| *count).fold(0, u64::saturating_add);
        match access {
            AccessSource::Template(_) => uses,
            // The first measurement includes everything that the target has ever counted.
            AccessSource::Credential(_) if self.runs == 0 => 0,
            AccessSource::Credential(_) => uses.div_ceil((now.since(self.at).0 / Span::hours(1).0).max(1)),
        }
    }
}
