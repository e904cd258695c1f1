//! What an identity has used by one template or credential, added up over all measurements.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Coverage, Measurement, Right, Threshold, Usage};
use crate::{
    caps,
    name::{CredentialName, IdentityName, TargetName, TemplateName},
    table::Row,
    time::{Span, Time},
};

/// The way by which an identity has logins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Access {
    Template(TemplateName),
    Credential(CredentialName),
}

impl Access {
    /// Such as `("template", "read-orders")`.
    #[must_use]
    pub fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Template(name) => ("template", name.as_str()),
            Self::Credential(name) => ("credential", name.as_str()),
        }
    }
}

/// A run is one lease, or the time between two looks at a standing login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSum {
    pub target: TargetName,
    /// Empty for a credential. With another role or target the sum begins anew.
    pub role: String,
    pub since: Time,
    /// When it was measured last.
    pub at: Time,
    pub runs: u64,
    pub whole_runs: u64,
    /// The wholly measured runs since the last gap, and when the first of them was measured.
    pub streak: Option<(u64, Time)>,
    /// What counted last.
    pub source: String,
    /// The last thing that could not be seen, and when.
    pub gap: Option<(String, Time)>,
    /// The most uses in a recent run, by the hour for a standing login, and when that was.
    pub peak: (u64, Time),
    /// How many more rights are granted than are listed.
    pub unlisted: u64,
    pub rights: BTreeMap<Right, RightUsage>,
}

impl Row for UsageSum {
    /// No sum is under `None`, which is where those of an identity begin.
    type Key = (IdentityName, Option<Access>);
    const TAG: u8 = 136;
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RightUsage {
    /// Since when it is seen to be granted.
    pub granted: Option<Time>,
    pub used: u64,
    pub last_used: Option<Time>,
    pub refused: u64,
    pub last_refused: Option<Time>,
    /// The wholly measured runs in a row that had it and did not use it.
    pub idle_runs: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Used,
    Unused,
    /// Its use could not be seen.
    Unknown,
    /// It was tried and is not granted.
    Refused,
}

impl Verdict {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Used => "used",
            Self::Unused => "unused",
            Self::Unknown => "unknown",
            Self::Refused => "refused",
        }
    }
}

impl UsageSum {
    /// What is known of each right from `from` on. Those that were neither granted nor tried then are left out.
    pub fn verdicts(&self, from: Time) -> impl Iterator<Item = (&Right, &RightUsage, Verdict)> {
        let is_whole = self.at >= from && self.gap.as_ref().is_none_or(|(_, at)| *at < from);
        self.rights.iter().filter_map(move |(right, it)| {
            let verdict = if it.last_used >= Some(from) {
                Verdict::Used
            } else if it.granted.is_none() {
                (it.last_refused >= Some(from)).then_some(Verdict::Refused)?
            } else if is_whole {
                Verdict::Unused
            } else {
                Verdict::Unknown
            };
            Some((right, it, verdict))
        })
    }

    /// Whether a wider right, such as `read shop.*`, includes it.
    #[must_use]
    pub fn is_granted_by_pattern(&self, right: &Right) -> bool {
        self.rights.iter().any(|(pattern, it)| it.granted.is_some() && pattern.covers(right))
    }

    /// Whether the right is granted, and was seen long enough and often enough to go unused.
    pub(crate) fn is_needless(&self, right: &Right, threshold: Threshold, now: Time) -> bool {
        let (Some((_, whole_since)), Some(it)) = (self.streak, self.rights.get(right)) else { return false };
        it.granted.is_some_and(|since| now.since(since.max(whole_since)) >= threshold.age)
            && it.idle_runs >= threshold.runs.max(1)
            && it.last_used < Some(self.remembers_from())
    }

    /// A right that was used from then on is needed.
    pub(super) const fn remembers_from(&self) -> Time {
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
    pub(super) fn add(&mut self, run: &Measurement, volume: u64, now: Time) {
        let mut usage = run.usage.clone();
        self.take_granted(run, now);
        self.take_use(&usage, now);
        (self.at, self.runs) = (now, self.runs.saturating_add(1));
        if !self.make_room() {
            usage.note_gap(&format!("more than {} rights are in use", caps::RIGHTS_SUMMED));
        }
        if volume >= self.peak.0 || volume > 0 && now.since(self.peak.1) > caps::HABIT_LASTS {
            self.peak = (volume, now);
        }
        if usage.coverage == Coverage::Whole {
            let (runs, since) = self.streak.unwrap_or((0, now));
            self.streak = Some((runs.saturating_add(1), since));
            self.whole_runs = self.whole_runs.saturating_add(1);
        } else {
            self.end_streak(usage.gap, now);
        }
        if !usage.source.is_empty() {
            self.source = usage.source;
        }
    }

    /// Nothing that was measured until `now` counts towards calling a right unused.
    pub(super) fn end_streak(&mut self, gap: String, now: Time) {
        (self.streak, self.gap) = (None, Some((gap, now)));
        self.rights.values_mut().for_each(|it| it.idle_runs = 0);
    }

    /// An empty list says that the target did not tell, and a list that was cut does not say what is gone.
    fn take_granted(&mut self, run: &Measurement, now: Time) {
        if run.granted.is_empty() {
            return;
        }
        self.unlisted = run.unlisted;
        for (right, it) in &mut self.rights {
            if !run.granted.contains(right) && (run.unlisted == 0 || it.last_used.is_none()) {
                (it.granted, it.idle_runs) = (None, 0);
            }
        }
        for right in &run.granted {
            self.rights.entry(right.clone()).or_default().granted.get_or_insert(now);
        }
    }

    fn take_use(&mut self, usage: &Usage, now: Time) {
        for (right, count) in &usage.refused {
            let it = self.rights.entry(right.clone()).or_default();
            (it.refused, it.last_refused) = (it.refused.saturating_add(*count), Some(now));
        }
        for (right, _) in &usage.used {
            self.rights.entry(right.clone()).or_default();
        }
        for (right, it) in &mut self.rights {
            let is_granted = it.granted.is_some();
            let uses =
                usage.used.iter().filter(|(used, _)| right == used || is_granted && right.covers(used));
            match uses.map(|(_, count)| *count).reduce(u64::saturating_add) {
                Some(count) => {
                    (it.used, it.last_used, it.idle_runs) = (it.used.saturating_add(count), Some(now), 0)
                }
                None => it.idle_runs = it.idle_runs.saturating_add(u64::from(is_granted)),
            }
        }
    }

    /// Forgets what is old or too much, the used rights last. Says whether all those that are needed had room.
    fn make_room(&mut self) -> bool {
        let from = Some(self.remembers_from());
        self.rights.retain(|_, it| it.granted.is_some() || it.last_used.max(it.last_refused) >= from);
        if self.rights.len() <= caps::RIGHTS_SUMMED {
            return true;
        }
        let rank = |it: &RightUsage| (it.last_used, it.granted.is_some(), it.last_refused);
        let ranked: BTreeSet<_> = self.rights.iter().map(|(right, it)| (rank(it), right.clone())).collect();
        let surplus = ranked.len() - caps::RIGHTS_SUMMED;
        let mut had_room = true;
        for ((last_used, ..), right) in ranked.into_iter().take(surplus) {
            self.rights.remove(&right);
            had_room &= last_used < from;
        }
        had_room
    }

    /// The uses of a run. Those of a standing login are by the hour, because looks come at uneven times.
    pub(super) fn volume(&self, access: &Access, usage: &Usage, now: Time) -> u64 {
        let uses = usage.used.iter().map(|(_, count)| *count).fold(0, u64::saturating_add);
        match access {
            Access::Template(_) => uses,
            // The first look has all that was ever counted.
            Access::Credential(_) if self.runs == 0 => 0,
            Access::Credential(_) => uses.div_ceil((now.since(self.at).0 / Span::hours(1).0).max(1)),
        }
    }
}
