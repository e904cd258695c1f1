//! Parses calendar dates and times, and resolves them to instants in a time zone.

use chrono::{DateTime, Datelike as _, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{CronRules, TimingError, crontab::escape_for_error, zone::ResolvedZone};
use crate::{level::Level, time::Time};

/// A range between two dates or times, such as `2027-11-26`, `2027-11-26 18:00` or `2027-11-26T18:00:00+01:00`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DateRange {
    pub from: String,
    /// A date without a time includes the whole day. Empty means the end of the day of `from`.
    pub to: String,
}

/// The instants from `start` (inclusive) to `end` (exclusive).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TimePeriod {
    pub start: Time,
    pub end: Time,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DateRangeError {
    #[error("`{0}` is not a date of the years 1971 to 2100: write `2027-11-26` or `2027-11-26T18:00`")]
    Syntax(String),
    #[error("no time passes from `{from}` to `{to}`: write a later `to`")]
    Empty { from: String, to: String },
    #[error(transparent)]
    Zone(#[from] TimingError),
}

impl DateRange {
    /// Resolves the range to instants. A time that the clock skips means the first instant after the jump. A time that
    /// occurs twice is resolved so that the period is as long as possible.
    ///
    /// # Errors
    ///
    /// A date or the zone is invalid, or the end is not after the start.
    pub fn resolve(
        &self,
        zone: &str,
        rules: CronRules<'_>,
        level: Level,
    ) -> Result<TimePeriod, DateRangeError> {
        let zone = ResolvedZone::parse(zone, rules.zones)?;
        let from = ParsedDate::parse(&self.from, level)?;
        let to = if self.to.is_empty() {
            ParsedDate { time: None, ..from }
        } else {
            ParsedDate::parse(&self.to, level)?
        };
        let start = from
            .instants(&zone, from.day.and_time(from.time.unwrap_or(NaiveTime::MIN)))
            .map(|(first, _)| first);
        let end = match to.time {
            Some(time) => to.instants(&zone, to.day.and_time(time)).map(|(_, last)| last),
            None => {
                to.day.succ_opt().and_then(|day| Some(to.instants(&zone, day.and_time(NaiveTime::MIN))?.0))
            }
        };
        let period = start
            .zip(end)
            .map(|(start, end)| TimePeriod { start, end })
            .filter(|period| period.start < period.end);
        period.ok_or_else(|| DateRangeError::Empty {
            from: escape_for_error(&self.from),
            to: escape_for_error(&self.to),
        })
    }
}

#[derive(Clone, Copy)]
struct ParsedDate {
    day: NaiveDate,
    time: Option<NaiveTime>,
    /// Overrides the time zone.
    offset: Option<FixedOffset>,
}

impl ParsedDate {
    fn parse(text: &str, level: Level) -> Result<Self, DateRangeError> {
        // A space before the time, and a UTC offset, are accepted from level 4 on.
        let parsed = if level < Level::FOURTH {
            Self::parse_local(text)
        } else {
            let joined = text.replacen(' ', "T", 1);
            Self::parse_local(&joined).or_else(|| Self::parse_with_offset(&joined))
        };
        parsed
            .filter(|date| (1971..=2100).contains(&date.day.year()))
            .ok_or_else(|| DateRangeError::Syntax(escape_for_error(text)))
    }

    fn parse_local(text: &str) -> Option<Self> {
        if !is_short_printable_ascii(text, "2027-11-26T18:00:00") {
            return None;
        }
        let with_time = |form| {
            NaiveDateTime::parse_from_str(text, form).map(|parsed| (parsed.date(), Some(parsed.time())))
        };
        let parsed = NaiveDate::parse_from_str(text, "%Y-%m-%d")
            .map(|day| (day, None))
            .or_else(|_| with_time("%Y-%m-%dT%H:%M"))
            .or_else(|_| with_time("%Y-%m-%dT%H:%M:%S"));
        let (day, time) = parsed.ok()?;
        Some(Self { day, time, offset: None })
    }

    /// Parses RFC 3339, with optional seconds.
    fn parse_with_offset(text: &str) -> Option<Self> {
        if !is_short_printable_ascii(text, "2027-11-26T18:00:00.123456789+01:00") {
            return None;
        }
        let parsed = DateTime::parse_from_rfc3339(text)
            .or_else(|_| DateTime::parse_from_str(text, "%Y-%m-%dT%H:%M%#z"));
        let at = parsed.ok()?;
        Some(Self { day: at.date_naive(), time: Some(at.time()), offset: Some(*at.offset()) })
    }

    /// Returns the first and the last instant at which `local` occurs, at this date's offset or else in `zone`.
    fn instants(self, zone: &ResolvedZone, local: NaiveDateTime) -> Option<(Time, Time)> {
        let Some(offset) = self.offset else {
            return zone
                .instants_of(local)
                .map(|instants| (instants.first, instants.second.unwrap_or(instants.first)));
        };
        let at = Time(local.and_local_timezone(offset).single()?.timestamp_millis().try_into().ok()?);
        Some((at, at))
    }
}

fn is_short_printable_ascii(text: &str, longest: &str) -> bool {
    text.len() <= longest.len() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timing::tests::utc;

    fn period(from: &str, to: &str) -> Result<TimePeriod, DateRangeError> {
        DateRange { from: from.into(), to: to.into() }.resolve(
            "Europe/Prague",
            CronRules::default(),
            Level::NEWEST,
        )
    }

    #[test]
    fn dates_resolve_in_their_zone_across_clock_changes() {
        for (from, to, start, end) in [
            ("2027-11-26", "2027-11-29", "2027-11-25T23:00", "2027-11-29T23:00"),
            ("2027-03-28", "", "2027-03-27T23:00", "2027-03-28T22:00"),
            ("2027-10-31", "", "2027-10-30T22:00", "2027-10-31T23:00"),
            ("2027-07-01T18:00", "", "2027-07-01T16:00", "2027-07-01T22:00"),
            ("2027-11-25 18:00", "2027-11-26 06:00:00", "2027-11-25T17:00", "2027-11-26T05:00"),
            ("2027-11-25T18:00:00-05:00", "2027-11-26T18:00Z", "2027-11-25T23:00", "2027-11-26T18:00"),
            ("2027-11-25 18:00:00+09:00", "", "2027-11-25T09:00", "2027-11-25T15:00"),
            ("2027-03-28T02:30", "2027-03-28T04:00:00", "2027-03-28T01:00", "2027-03-28T02:00"),
            ("2027-10-31T02:15", "2027-10-31T02:30", "2027-10-31T00:15", "2027-10-31T01:30"),
        ] {
            assert_eq!(period(from, to), Ok(TimePeriod { start: utc(start), end: utc(end) }), "{from}");
        }
    }

    #[test]
    fn invalid_dates_and_empty_ranges_are_refused() {
        for from in ["", "26.11.2027", "2027-02-30", "2027-11-26T18:00+25:00", "1969-01-01", "2027-11-\n26"] {
            assert!(matches!(period(from, ""), Err(DateRangeError::Syntax(_))), "{from}");
        }
        assert!(matches!(period("2027-11-26", "2027-11-25"), Err(DateRangeError::Empty { .. })));
        let dates = DateRange { from: "2027-11-26".into(), to: String::new() };
        assert!(matches!(
            dates.resolve("Mars", CronRules::default(), Level::NEWEST),
            Err(DateRangeError::Zone(_))
        ));
    }

    #[test]
    fn spaces_and_offsets_are_refused_below_level_4() {
        for from in ["2027-11-25 18:00", "2027-11-25T18:00:00Z"] {
            let dates = DateRange { from: from.into(), to: String::new() };
            assert!(matches!(
                dates.resolve("UTC", CronRules::default(), Level::THIRD),
                Err(DateRangeError::Syntax(_))
            ));
        }
    }
}
