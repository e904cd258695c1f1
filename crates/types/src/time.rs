//! Instants and durations in whole milliseconds. The model never reads a clock.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An instant: milliseconds since the Unix epoch, UTC. Stamped by the leader, never read inside the model.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Time(pub u64);

/// A length of time in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Span(pub u64);

impl Time {
    /// The last representable instant; used where "never" must order after everything else.
    pub const MAX: Self = Self(u64::MAX);

    /// Adds `span`, saturating at [`Time::MAX`].
    #[must_use]
    pub const fn plus(self, span: Span) -> Self {
        Self(self.0.saturating_add(span.0))
    }

    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Span {
        Span(self.0.saturating_sub(earlier.0))
    }

    /// How far this timestamp is ahead of `clock`, if that is more than the skew between correct clocks explains.
    #[must_use]
    pub fn lead_over(self, clock: Self) -> Option<Span> {
        let lead = self.since(clock);
        (lead > Span::seconds(5)).then_some(lead)
    }
}

impl Span {
    #[must_use]
    pub const fn seconds(seconds: u64) -> Self {
        Self(seconds.saturating_mul(1_000))
    }

    #[must_use]
    pub const fn minutes(minutes: u64) -> Self {
        Self::seconds(minutes.saturating_mul(60))
    }

    #[must_use]
    pub const fn hours(hours: u64) -> Self {
        Self::minutes(hours.saturating_mul(60))
    }

    #[must_use]
    pub const fn days(days: u64) -> Self {
        Self::hours(days.saturating_mul(24))
    }

    /// How far the cluster's time advances during this span of real time, if it starts `lead` ahead of the clock. It runs
    /// at half speed until the clock has caught up.
    #[must_use]
    pub fn in_cluster_time(self, lead: Self) -> Self {
        Self(self.0 - lead.0.min(self.0 / 2))
    }

    /// Such as `3 hours`. It rounds down to a unit that fits at least twice, because `1 day` is too vague for 47 hours.
    #[must_use]
    pub fn to_words(self) -> String {
        let units = [
            (Self::days(365), "years"),
            (Self::days(1), "days"),
            (Self::hours(1), "hours"),
            (Self::minutes(1), "minutes"),
        ];
        let larger = units.into_iter().find(|(size, _)| self.0 >= 2 * size.0);
        let (size, unit) = larger.unwrap_or((Self::seconds(1), "seconds"));
        match self.0 / size.0 {
            0 | 1 => "1 second".to_owned(),
            count => format!("{count} {unit}"),
        }
    }
}

impl fmt::Display for Time {
    /// RFC 3339 in UTC with milliseconds, or the raw number if it is beyond the calendar's range.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = i64::try_from(self.0).ok().and_then(chrono::DateTime::from_timestamp_millis);
        match at {
            Some(at) => write!(f, "{}", at.to_rfc3339_opts(chrono::SecondsFormat::Millis, true)),
            None => write!(f, "{}ms", self.0),
        }
    }
}

impl fmt::Display for Span {
    /// The two largest units, such as `1d 4h`, `2m 30s` or `250ms`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 5] =
            [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")];
        let mut rest = self.0;
        let mut written = 0;
        for (size, unit) in UNITS {
            let count = rest / size;
            if count > 0 && written < 2 {
                write!(f, "{}{count}{unit}", if written > 0 { " " } else { "" })?;
                written += 1;
                rest %= size;
            } else if written > 0 {
                break;
            }
        }
        if written == 0 { write!(f, "0s") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_time_counts_half_until_the_clock_has_caught_up() {
        let leads = [0, 10, 30, 600].map(Span::minutes);
        assert_eq!(
            leads.map(|lead| Span::hours(1).in_cluster_time(lead)),
            [60, 50, 30, 30].map(Span::minutes)
        );
    }

    #[test]
    fn times_and_spans_display_in_human_readable_form() {
        assert_eq!(Time(1_790_000_000_123).to_string(), "2026-09-21T14:13:20.123Z");
        let spans = [Span(0), Span::seconds(119), Span::hours(47), Span::hours(48)];
        assert_eq!(spans.map(Span::to_words), ["1 second", "119 seconds", "47 hours", "2 days"]);
        assert_eq!(Span(0).to_string(), "0s");
        assert_eq!(Span(250).to_string(), "250ms");
        assert_eq!(Span::seconds(150).to_string(), "2m 30s");
        assert_eq!(Span::hours(28).to_string(), "1d 4h");
    }

    #[test]
    fn arithmetic_saturates_instead_of_wrapping() {
        assert_eq!(Time::MAX.plus(Span(1)), Time::MAX);
        assert_eq!(Time(1).since(Time(2)), Span(0));
    }
}
