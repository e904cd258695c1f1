//! Finds and sorts credentials in one pass over borrowed rows.

use std::collections::{HashMap, HashSet};

use api::resource::Kind;
use model::{
    State,
    feed::event::Subject,
    name::CredentialName,
    process::{attempt::Job, rotation::Stage},
    resource::{
        credential::{Credential, Strategy},
        identity::Identity,
        schedule::Schedule,
    },
};

use super::{Field, Found, SearchFilter};

pub(crate) const STATES: [&str; 6] =
    ["rotating", "stopped", "on hold", "paused", "without a value", "without a schedule"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Column {
    Name,
    /// Worst first.
    State,
    /// Oldest first.
    Age,
    Next,
    Owner,
    Target,
}

#[derive(Clone, Copy)]
pub(crate) struct Order {
    pub(crate) column: Column,
    pub(crate) is_reversed: bool,
}

/// The status of a credential, ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    Stopped,
    Failing,
    WaitsForPerson,
    OnHold,
    NoValue,
    Rotating,
    Settled,
}

pub(crate) struct Matches {
    pub(crate) total: usize,
    /// The number of matches before `names`.
    pub(crate) skipped: usize,
    pub(crate) names: Vec<CredentialName>,
}

/// The range of matches to return.
pub(crate) struct Window {
    pub(crate) skip: usize,
    /// Also skips all names up to and including this one.
    pub(crate) after: String,
    pub(crate) take: usize,
}

/// The credentials and identities that are under an active hold.
#[derive(Default)]
pub(crate) struct Holds<'a> {
    credentials: HashSet<&'a str>,
    identities: HashSet<&'a str>,
}

struct Owned<'a> {
    identity: &'a Identity,
    found: Found,
    found_in_labels: Found,
}

/// The tables that are joined with the credentials. Each is read once, and only if the filter or sort order needs it.
struct Joined<'a> {
    state: &'a State,
    /// Contains only the identities that pass the filter.
    identities: Option<HashMap<&'a str, Owned<'a>>>,
    schedules: HashMap<&'a str, &'a Schedule>,
    holds: Holds<'a>,
}

impl Column {
    pub(crate) const ALL: [(Self, &'static str); 6] = [
        (Self::Name, "name"),
        (Self::State, "state"),
        (Self::Age, "age"),
        (Self::Next, "next"),
        (Self::Owner, "owner"),
        (Self::Target, "target"),
    ];
}

impl Order {
    /// Parses a sort order such as `age`, or `-age` for the reverse. Unknown columns sort by name.
    pub(crate) fn named(text: &str) -> Self {
        let found = Column::ALL.into_iter().find(|(_, name)| *name == text.trim_start_matches('-'));
        Self { column: found.map_or(Column::Name, |(column, _)| column), is_reversed: text.starts_with('-') }
    }
}

pub(crate) fn find(state: &State, filter: &SearchFilter, order: Order, window: &Window) -> Matches {
    let joined = Joined::new(state, filter, order.column);
    let mut rows = Vec::new();
    let mut skipped = window.skip;
    for row in state.credentials().values() {
        if let Some(key) = joined.key_if_wanted(filter, order.column, row) {
            if !window.after.is_empty() && row.name.as_str() <= window.after.as_str() {
                skipped = skipped.saturating_add(1);
            }
            rows.push((key, rows.len(), row));
        }
    }
    let total = rows.len();
    let (skipped, end) = (skipped.min(total), skipped.saturating_add(window.take).min(total));
    if order.column != Column::Name && skipped < end {
        // Rows with equal keys stay in name order.
        let compare = |one: &(Key<'_>, usize, &Credential), other: &(Key<'_>, usize, &Credential)| {
            let by_key = one.0.cmp(&other.0);
            (if order.is_reversed { by_key.reverse() } else { by_key }).then(one.1.cmp(&other.1))
        };
        rows.select_nth_unstable_by(end - 1, compare);
        rows[..end].select_nth_unstable_by(skipped, compare);
        rows[skipped..end].sort_unstable_by(compare);
    } else if order.is_reversed {
        rows.reverse();
    }
    Matches { total, skipped, names: rows[skipped..end].iter().map(|(_, _, row)| row.name.clone()).collect() }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Key<'a> {
    Number(u64),
    Text(&'a str),
}

impl<'a> Joined<'a> {
    fn new(state: &'a State, filter: &SearchFilter, column: Column) -> Self {
        let needs_identities =
            !filter.words.is_empty() || filter.asks_of_identity() || column == Column::Owner;
        let identities = needs_identities.then(|| {
            let mut all = HashMap::with_capacity(state.identities().len());
            for identity in state.identities().values().filter(|row| filter.takes_place(row)) {
                let (found, found_in_labels) = filter.found_in_identity(state, identity);
                all.insert(identity.name.as_str(), Owned { identity, found, found_in_labels });
            }
            all
        });
        let mut schedules = HashMap::new();
        if column == Column::Next || ["paused", "without a schedule"].contains(&filter.state.as_str()) {
            schedules.reserve(state.schedules().len());
            schedules.extend(state.schedules().values().map(|row| (row.credential.as_str(), row)));
        }
        Self { state, identities, schedules, holds: Holds::of(state) }
    }

    fn key_if_wanted(&self, filter: &SearchFilter, column: Column, row: &'a Credential) -> Option<Key<'a>> {
        if !filter.target.is_empty() && row.target.as_str() != filter.target
            || !filter.identity.is_empty() && row.identity.as_str() != filter.identity
            || !filter.state.is_empty() && !self.is_in_state(row, &filter.state)
        {
            return None;
        }
        let mut owner = "";
        if let Some(identities) = &self.identities {
            let identity_match = identities.get(row.identity.as_str())?;
            if !self.has_words(filter, row, identity_match) {
                return None;
            }
            owner = identity_match.identity.owner.as_str();
        }
        Some(match column {
            Column::Name => Key::Number(0),
            Column::State => Key::Number(self.holds.standing(self.state, row) as u64),
            Column::Age => {
                let version =
                    row.current.and_then(|number| self.state.versions().get(&(row.name.clone(), number)));
                Key::Number(version.map_or(u64::MAX, |it| it.created.0))
            }
            Column::Next => {
                let next = self.schedules.get(row.name.as_str()).and_then(|it| it.fires_at());
                Key::Number(next.map_or(u64::MAX, |at| at.0))
            }
            Column::Owner => Key::Text(owner),
            Column::Target => Key::Text(row.target.as_str()),
        })
    }

    fn has_words(&self, filter: &SearchFilter, row: &Credential, identity_match: &Owned<'_>) -> bool {
        let mut found = identity_match.found | filter.found_in(Field::Name, row.name.as_str());
        if filter.is_all(found) {
            return true;
        }
        found |= filter.found_in(Field::Target, row.target.as_str());
        found |= match &row.strategy {
            Strategy::SingleUser { username } | Strategy::Overlapping { username } => {
                filter.found_in(Field::User, username)
            }
            Strategy::AlternatingUsers { usernames: [one, other] } => {
                filter.found_in(Field::User, one) | filter.found_in(Field::User, other)
            }
        };
        let in_labels = || {
            filter.found_in_labels(
                self.state,
                Kind::Credential,
                row.name.as_str(),
                identity_match.found_in_labels,
            )
        };
        filter.is_all(found) || filter.is_all(found | in_labels())
    }

    fn is_in_state(&self, row: &Credential, state: &str) -> bool {
        match state {
            "rotating" => row.rotation.is_some(),
            "stopped" => self.holds.standing(self.state, row) == Standing::Stopped,
            "on hold" => self.holds.covers(row),
            "paused" => self.schedules.get(row.name.as_str()).is_some_and(|it| it.paused.is_some()),
            "without a value" => row.current.is_none(),
            "without a schedule" => !self.schedules.contains_key(row.name.as_str()),
            _ => true,
        }
    }
}

impl<'a> Holds<'a> {
    pub(crate) fn of(state: &'a State) -> Self {
        let mut holds = Self::default();
        for hold in state.holds() {
            match &hold.subject {
                Subject::Credential(name) => holds.credentials.extend([name.as_str()]),
                Subject::Version(name, number) => {
                    let is_current =
                        state.credentials().get(name).is_some_and(|row| row.current == Some(*number));
                    holds.credentials.extend(is_current.then_some(name.as_str()));
                }
                Subject::Credentials(names) => {
                    holds.credentials.extend(names.iter().map(CredentialName::as_str))
                }
                Subject::Identity(name) => holds.identities.extend([name.as_str()]),
                Subject::Grant(_) => {}
            }
        }
        holds
    }

    pub(crate) fn standing(&self, state: &State, row: &Credential) -> Standing {
        match row.rotation.and_then(|id| state.rotations().get(&id)) {
            Some(it) if it.stage == Stage::Quarantined => Standing::Stopped,
            Some(it) if it.progress.retry.last.is_some() => Standing::Failing,
            Some(it) if state.waits_for_person(Job::Rotation(it.id)).is_some() => Standing::WaitsForPerson,
            _ if self.covers(row) => Standing::OnHold,
            Some(_) => Standing::Rotating,
            None if row.current.is_none() => Standing::NoValue,
            None => Standing::Settled,
        }
    }

    fn covers(&self, row: &Credential) -> bool {
        self.credentials.contains(row.name.as_str()) || self.identities.contains(row.identity.as_str())
    }
}
