//! The filters of the audit log page.

use jiff::tz::TimeZone;
use model::{State, audit::AuditRecord, command::who, time::Time};

use super::period::{Period, PeriodError};
use crate::{
    history::{
        index::{Among, AuditIndex, Found, Search},
        record::{is_by_person, meaning, verb},
        related::Related,
    },
    request::PageRequest,
};

const WORDS: usize = 16;
const REFUSED: &str = "refused";

/// Each kind of record: its query value, its label and the prefixes of its actions.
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

#[derive(Debug, thiserror::Error)]
pub(super) enum AuditFilterError {
    #[error("the search has {count} words: use at most {max}", max = WORDS)]
    TooManyWords { count: usize },
    #[error("unknown record kind `{kind}`: choose one from the list")]
    UnknownKind { kind: String },
    #[error(transparent)]
    Period(#[from] PeriodError),
}

/// Empty fields match everything.
pub(super) struct Filter {
    pub(super) period: Period,
    /// Lowercase, as is `person`. Each word must occur somewhere in a record.
    words: Vec<String>,
    person: String,
    kind: String,
    object: String,
    with_nodes: bool,
}

impl Filter {
    pub(super) fn of(request: &PageRequest, zone: &TimeZone) -> Result<Self, AuditFilterError> {
        let text = request.asked("q").to_lowercase();
        let mut words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        if words.len() > WORDS {
            return Err(AuditFilterError::TooManyWords { count: words.len() });
        }
        let kind = request.asked("kind");
        if !kind.is_empty() && !KINDS.iter().any(|(value, ..)| *value == kind) {
            return Err(AuditFilterError::UnknownKind { kind: kind.to_owned() });
        }
        let period = match request.asked("when") {
            "" => take_period(&mut words, request.now, zone).unwrap_or(Period::ALWAYS),
            text => Period::parse(text, request.now, zone)?,
        };
        Ok(Self {
            period,
            words,
            person: request.asked("person").to_lowercase(),
            kind: kind.to_owned(),
            object: request.asked("object").to_owned(),
            with_nodes: !request.asked("nodes").is_empty(),
        })
    }

    /// Returns the newest matching records with a sequence number below `before`.
    /// `limits` holds the maximum numbers of records to return and to read.
    pub(super) fn find(&self, state: &State, index: &AuditIndex, before: u64, limits: (usize, u64)) -> Found {
        let is_named = self.object.split_once('/').is_some_and(|(_, name)| !name.is_empty());
        let related = is_named.then(|| Related::to(state, &self.object));
        let among = match &related {
            _ if self.with_nodes => Among::All,
            Some(related) => related.among(),
            None => Among::People,
        };
        let from = self.period.from.max(related.as_ref().map_or(Time(0), |it| it.began));
        let (most_found, most_read) = limits;
        let search = Search { among, from, until: self.period.until, before, most_found, most_read };
        let substring = self.object.to_lowercase();
        let matches_object = |record: &AuditRecord| match &related {
            Some(related) => related.contains(record),
            None => substring.is_empty() || about(state, record).to_lowercase().contains(&substring),
        };
        index.search(state, &search, |it| self.takes(state, it) && matches_object(it))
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
            Some((.., prefixes)) => prefixes.iter().any(|it| action.starts_with(it)),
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

/// Removes the first date or named period, such as `last night`, from the search words and returns it.
fn take_period(words: &mut Vec<String>, now: Time, zone: &TimeZone) -> Option<Period> {
    let ranges = (0..words.len()).flat_map(|at| [at..at + 2, at..at + 1]);
    let parse = |range: std::ops::Range<usize>| {
        Some((Period::named(&words.get(range.clone())?.join(" "), now, zone)?, range))
    };
    let (period, range) = ranges.into_iter().find_map(parse)?;
    words.drain(range);
    Some(period)
}
