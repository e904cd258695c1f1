//! What a reader asks of the audit log.

use jiff::tz::TimeZone;
use model::{State, audit::AuditRecord, command::who, time::Time};

use super::period::Period;
use crate::dashboard::{
    history::{
        index::{Among, AuditIndex, Found, Search},
        record::{is_by_person, meaning, verb},
        related::Related,
    },
    request::PageRequest,
};

/// The most words of a search.
const WORDS: usize = 16;
const REFUSED: &str = "refused";

/// The value of each kind, its label, and how its actions begin.
pub(super) const KINDS: [(&str, &str, &[&str]); 9] = [
    ("rotation", "Rotations and schedules", &["rotation.", "schedule.", "attempt."]),
    (
        "revocation",
        "Revocations and locks",
        &["revocation.", "identity.lock", "identity.unlock", "feed.", "receipt."],
    ),
    ("breakglass", "Break-glass", &["breakglass."]),
    ("secret", "Secrets read", &["secret.", "breakglass.reveal", "breakglass.print"]),
    ("declaration", "Declared or removed", &["resource.", "credential.release"]),
    ("lease", "Leases, tasks and jobs", &["lease.", "task.", "job."]),
    ("access", "Tokens and sign-ins", &["token.", "certificate.", "sign-in", "join-token.", "owner."]),
    ("cluster", "Cluster and keys", &["cluster.", "node.", "key.", "debug."]),
    (REFUSED, "Refused", &[]),
];

/// Empty fields match everything.
pub(super) struct Filter {
    pub(super) period: Period,
    /// Lower case, like the next. Each must occur somewhere in a record.
    words: Vec<String>,
    person: String,
    kind: String,
    object: String,
    with_nodes: bool,
}

impl Filter {
    pub(super) fn of(visit: &PageRequest, zone: &TimeZone) -> Result<Self, String> {
        let text = visit.asked("q").to_lowercase();
        let mut words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        if words.len() > WORDS {
            return Err(format!("there are {} words: search for at most {WORDS}", words.len()));
        }
        let kind = visit.asked("kind");
        if !kind.is_empty() && !KINDS.iter().any(|(known, ..)| *known == kind) {
            return Err(format!("`{kind}` is no kind of record: choose one from the list"));
        }
        let period = match visit.asked("when") {
            "" => take_period(&mut words, visit.now, zone).unwrap_or(Period::ALWAYS),
            text => Period::parse(text, visit.now, zone)?,
        };
        Ok(Self {
            period,
            words,
            person: visit.asked("person").to_lowercase(),
            kind: kind.to_owned(),
            object: visit.asked("object").to_owned(),
            with_nodes: !visit.asked("nodes").is_empty(),
        })
    }

    /// The newest records before the sequence `before`.
    pub(super) fn find(&self, state: &State, index: &AuditIndex, before: u64, most: (usize, u64)) -> Found {
        let is_named = self.object.split_once('/').is_some_and(|(_, name)| !name.is_empty());
        let related = is_named.then(|| Related::to(state, &self.object));
        let among = match &related {
            _ if self.with_nodes => Among::All,
            Some(related) => related.among(),
            None => Among::People,
        };
        let from = self.period.from.max(related.as_ref().map_or(Time(0), |it| it.began));
        let (most_found, most_read) = most;
        let search = Search { among, from, until: self.period.until, before, most_found, most_read };
        let part = self.object.to_lowercase();
        let is_about = |record: &AuditRecord| match &related {
            Some(related) => related.contains(record),
            None => part.is_empty() || about(state, record).to_lowercase().contains(&part),
        };
        index.search(state, &search, |it| self.takes(state, it) && is_about(it))
    }

    fn takes(&self, state: &State, record: &AuditRecord) -> bool {
        (self.with_nodes || is_by_person(state, record))
            && (self.person.is_empty() || who(&record.actor).0.to_lowercase().contains(&self.person))
            && self.is_of_kind(record)
            && self.has_words(state, record)
    }

    fn is_of_kind(&self, record: &AuditRecord) -> bool {
        let action = record.action.as_str();
        let declares = matches!(action.rsplit_once('.'), Some((noun, "put" | "remove")) if noun != "node");
        match KINDS.iter().find(|(kind, ..)| *kind == self.kind) {
            None => true,
            Some((REFUSED, ..)) => record.refused.is_some(),
            Some(("declaration", ..)) if declares => true,
            Some((.., beginnings)) => beginnings.iter().any(|it| action.starts_with(it)),
        }
    }

    fn has_words(&self, state: &State, record: &AuditRecord) -> bool {
        if self.words.is_empty() {
            return true;
        }
        let (principal, token) = who(&record.actor);
        let (refused, code) = record.refused.as_deref().map_or(("", ""), |code| (REFUSED, code));
        let (token, about) = (token.unwrap_or_default(), about(state, record));
        let fields = [principal, token, &record.action, verb(record), &about, &record.detail, refused, code];
        let text = fields.join(" ").to_lowercase();
        self.words.iter().all(|word| text.contains(word))
    }
}

fn about(state: &State, record: &AuditRecord) -> String {
    format!("{} {}", record.object, meaning(state, &record.object).unwrap_or_default())
}

/// Takes a date or `last night` out of the words.
fn take_period(words: &mut Vec<String>, now: Time, zone: &TimeZone) -> Option<Period> {
    let places = (0..words.len()).flat_map(|at| [at..at + 2, at..at + 1]);
    let read = |place: std::ops::Range<usize>| {
        Some((Period::named(&words.get(place.clone())?.join(" "), now, zone)?, place))
    };
    let (period, place) = places.into_iter().find_map(read)?;
    words.drain(place);
    Some(period)
}
