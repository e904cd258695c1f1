//! The query parameters of the calendar page.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use model::{
    State,
    time::{Span, Time},
};

use crate::{error::PageError, owners, request::PageRequest};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CalendarPeriod {
    Day,
    Week,
    Month,
}

impl CalendarPeriod {
    pub(super) const ALL: [Self; 3] = [Self::Day, Self::Week, Self::Month];

    /// Returns the period's query value and its label.
    pub(super) const fn value_and_label(self) -> (&'static str, &'static str) {
        match self {
            Self::Day => ("day", "Day"),
            Self::Week => ("week", "Week"),
            Self::Month => ("month", "Month"),
        }
    }

    fn columns(self, now: Time) -> CalendarColumns {
        let (width, count) = match self {
            Self::Day => (Span::hours(1), 24),
            Self::Week => (Span::days(1), 7),
            Self::Month => (Span::days(1), 30),
        };
        CalendarColumns { from: Time(now.0 - now.0 % width.0), width, count }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CalendarQuery {
    pub(super) period: CalendarPeriod,
    pub(super) by_owner: bool,
    /// In lower case. `None` for all owners.
    pub(super) owners: Option<BTreeSet<String>>,
    /// The start of the selected column, if the page shows a single cell.
    pub(super) selected_column: Option<Time>,
    /// The selected target or owner. Empty for all lanes.
    pub(super) lane: String,
}

impl CalendarQuery {
    pub(super) fn from_request(request: &PageRequest, state: &State) -> Result<Self, PageError> {
        let period = CalendarPeriod::ALL
            .into_iter()
            .find(|period| period.value_and_label().0 == request.param("span"))
            .unwrap_or(CalendarPeriod::Day);
        let columns = period.columns(request.now);
        let selected_column = match request.param("at") {
            "" => None,
            text => {
                let at = text.parse().map(Time).ok().filter(|at| *at < columns.end()).ok_or_else(|| {
                    let message =
                        "`at` is not a time within this calendar: select a cell in the calendar".to_owned();
                    PageError::new(StatusCode::BAD_REQUEST, message)
                })?;
                Some(Time(at.0 - at.0 % columns.width.0))
            }
        };
        let (by_owner, lane) = (request.param("by") == "owner", request.param("lane").to_owned());
        Ok(Self { period, by_owner, owners: owners::selected_owners(request, state), selected_column, lane })
    }

    pub(super) fn columns(&self, now: Time) -> CalendarColumns {
        let all = self.period.columns(now);
        self.selected_column.map_or(all, |from| CalendarColumns { from, count: 1, ..all })
    }

    pub(super) fn includes(&self, owner: &str, lane: &str) -> bool {
        owners::is_selected(self.owners.as_ref(), owner) && (self.lane.is_empty() || self.lane == lane)
    }
}

/// The columns of the calendar: hours or days, in UTC.
#[derive(Clone, Copy, Debug)]
pub(super) struct CalendarColumns {
    pub(super) from: Time,
    pub(super) width: Span,
    pub(super) count: usize,
}

impl CalendarColumns {
    pub(super) const fn start(self, column: usize) -> Time {
        self.from.plus(Span(self.width.0 * column as u64))
    }

    pub(super) const fn end(self) -> Time {
        self.start(self.count)
    }

    pub(super) fn index_of(self, at: Time) -> Option<usize> {
        let column = usize::try_from(at.0.checked_sub(self.from.0)? / self.width.0).ok()?;
        (column < self.count).then_some(column)
    }
}
