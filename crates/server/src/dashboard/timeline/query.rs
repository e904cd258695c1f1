//! What a reader asks of the calendar.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use model::{
    State,
    time::{Span, Time},
};

use crate::dashboard::{layout::PageError, owners, request::PageRequest};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Period {
    Day,
    Week,
    Month,
}

impl Period {
    pub(super) const ALL: [Self; 3] = [Self::Day, Self::Week, Self::Month];

    /// Its name in an address, and for people.
    pub(super) const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Day => ("day", "Day"),
            Self::Week => ("week", "Week"),
            Self::Month => ("month", "Month"),
        }
    }

    fn columns(self, now: Time) -> Columns {
        let (width, count) = match self {
            Self::Day => (Span::hours(1), 24),
            Self::Week => (Span::days(1), 7),
            Self::Month => (Span::days(1), 30),
        };
        Columns { from: Time(now.0 - now.0 % width.0), width, count }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Query {
    pub(super) period: Period,
    pub(super) by_owner: bool,
    /// `None` for everybody.
    pub(super) owners: Option<BTreeSet<String>>,
    /// The start of the column that is opened.
    pub(super) opened: Option<Time>,
    /// A target or an owner; empty for all.
    pub(super) lane: String,
}

impl Query {
    pub(super) fn of(visit: &PageRequest, state: &State) -> Result<Self, PageError> {
        let period =
            Period::ALL.into_iter().find(|it| it.names().0 == visit.asked("span")).unwrap_or(Period::Day);
        let columns = period.columns(visit.now);
        let opened = match visit.asked("at") {
            "" => None,
            text => {
                let at = text.parse().map(Time).ok().filter(|at| *at < columns.end()).ok_or_else(|| {
                    let why = "`at` is no time in this calendar: open a cell of the calendar".to_owned();
                    PageError::new(StatusCode::BAD_REQUEST, why)
                })?;
                Some(Time(at.0 - at.0 % columns.width.0))
            }
        };
        let (by_owner, lane) = (visit.asked("by") == "owner", visit.asked("lane").to_owned());
        Ok(Self { period, by_owner, owners: owners::wanted(visit, state), opened, lane })
    }

    pub(super) fn columns(&self, now: Time) -> Columns {
        let all = self.period.columns(now);
        self.opened.map_or(all, |from| Columns { from, count: 1, ..all })
    }

    pub(super) fn takes(&self, owner: &str, lane: &str) -> bool {
        self.owners.as_ref().is_none_or(|all| all.contains(owner))
            && (self.lane.is_empty() || self.lane == lane)
    }
}

/// Hours or days, in UTC.
#[derive(Clone, Copy, Debug)]
pub(super) struct Columns {
    pub(super) from: Time,
    pub(super) width: Span,
    pub(super) count: usize,
}

impl Columns {
    pub(super) const fn start(self, column: usize) -> Time {
        self.from.plus(Span(self.width.0 * column as u64))
    }

    pub(super) const fn end(self) -> Time {
        self.start(self.count)
    }

    pub(super) fn of(self, at: Time) -> Option<usize> {
        let column = usize::try_from(at.0.checked_sub(self.from.0)? / self.width.0).ok()?;
        (column < self.count).then_some(column)
    }
}
