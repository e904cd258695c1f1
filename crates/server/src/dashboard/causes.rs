//! Groups what needs a person by cause, worst first. Rotations and consumers are counted in full; other findings are the model's.

mod cache;
mod consumers;
mod rotations;

use std::collections::{BTreeMap, BTreeSet};

use model::{
    State,
    finding::{Finding, Kind, Severity},
    name::{CredentialName, NodeId, ScheduleName, TargetName},
    resource::{identity::Identity, notification::Selector},
    table::Digest,
    time::Time,
};

use super::changes::Change;

pub(crate) use cache::SurveyCache;
pub(super) use cache::{current, latest};
pub(super) use rotations::Activity;

/// Most items that a cause keeps. It counts all of them.
const ITEMS: usize = 2_000;
/// The kinds that [`consumers`] and [`rotations`] find.
const COUNTED: [Kind; 5] = [
    Kind::ReceiptOverdue,
    Kind::ReceiptLate,
    Kind::ReceiptPending,
    Kind::RotationQuarantined,
    Kind::RotationFailing,
];
/// How the next step begins for findings that a person must close.
const CLOSE: &str = "revolve finding close ";

/// What a selection of the state looked like at one instant.
pub(super) struct Survey {
    pub(super) at: Time,
    digest: Digest,
    pub(super) causes: Vec<Cause>,
    pub(super) activity: Activity,
    pub(super) paused: Vec<ScheduleName>,
}

pub(super) struct Cause {
    key: Key,
    /// The same as long as the cause lasts.
    pub(super) id: String,
    pub(super) title: String,
    /// Why it matters, and what helps.
    pub(super) advice: &'static str,
    /// Where the cause lies, if that is a target.
    pub(super) target: Option<TargetName>,
    pub(super) since: Time,
    pub(super) total: usize,
    /// Whether there are more than `total`.
    pub(super) is_capped: bool,
    pub(super) owners: BTreeSet<String>,
    pub(super) items: Vec<Item>,
}

/// What the items of a cause share. Sorts the worst first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    severity: Severity,
    urgency: Urgency,
    kind: Kind,
    /// Tells causes of one kind apart.
    label: String,
}

/// The order within a severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    FailedOnLeak,
    FailedOnRevocation,
    FailedOnRotation,
    LateWithRevocation,
    LateWithRotation,
    Other,
}

#[derive(Default)]
pub(super) struct Item {
    /// Such as `rotation/rot-1`.
    pub(super) object: String,
    /// Other objects that it concerns.
    pub(super) related: Vec<String>,
    pub(super) text: String,
    pub(super) owners: Vec<String>,
    pub(super) since: Time,
    /// The next step on the command line, where no button does it.
    pub(super) next: String,
    pub(super) remedies: Vec<Remedy>,
}

/// A change that may mend an item.
pub(super) struct Remedy {
    pub(super) change: Change,
    pub(super) name: String,
    /// A hidden field of its form.
    pub(super) field: Option<(&'static str, u64)>,
}

#[derive(Clone, Copy)]
struct Search<'a> {
    state: &'a State,
    selector: &'a Selector,
    now: Time,
}

impl Survey {
    fn take(state: &State, selector: &Selector, now: Time, silent: &BTreeMap<NodeId, Time>) -> Self {
        let search = Search { state, selector, now };
        let (mut causes, awaited) = consumers::causes(search);
        let (stuck, activity) = rotations::causes(search, &awaited);
        causes.extend(stuck);
        let kinds = Kind::ALL.into_iter().filter(|kind| !COUNTED.contains(kind));
        let found = state.found(kinds, selector, now, silent);
        causes
            .extend(found.chunk_by(|one, other| one.kind == other.kind).filter_map(|it| of_kind(state, it)));
        causes.sort_by(|one, other| one.key.cmp(&other.key));
        let paused = state.schedules().values().filter(|row| row.paused.is_some());
        let paused = paused.filter(|row| selected(state, selector, &row.credential).is_some());
        let paused = paused.map(|row| row.name.clone()).collect();
        Self { at: now, digest: state.digest(), causes, activity, paused }
    }

    /// How many items the causes of a kind have.
    pub(super) fn total(&self, kind: Kind) -> usize {
        self.causes.iter().filter(|it| it.kind() == kind).map(|it| it.total).sum()
    }
}

impl Cause {
    fn new(key: Key, advice: &'static str) -> Self {
        Self {
            id: format!("cause-{}-{}-{}", key.kind, key.urgency as u8, key.label),
            key,
            title: String::new(),
            advice,
            target: None,
            since: Time::MAX,
            total: 0,
            is_capped: false,
            owners: BTreeSet::new(),
            items: Vec::new(),
        }
    }

    pub(super) const fn kind(&self) -> Kind {
        self.key.kind
    }

    pub(super) const fn severity(&self) -> Severity {
        self.key.severity
    }

    pub(super) const fn is_about_consumers(&self) -> bool {
        matches!(self.kind(), Kind::ReceiptOverdue | Kind::ReceiptLate | Kind::ReceiptPending)
    }

    /// A silent consumer is among the late ones already.
    pub(super) fn needs_person(&self) -> bool {
        self.severity() != Severity::Notice && self.kind() != Kind::ConsumerSilent
    }

    /// Counts an item, and makes it only if it is kept.
    fn add(&mut self, since: Time, owners: &[String], item: impl FnOnce() -> Item) {
        self.total += 1;
        self.since = self.since.min(since);
        for owner in owners {
            if !self.owners.contains(owner) {
                self.owners.insert(owner.clone());
            }
        }
        if self.items.len() < ITEMS {
            self.items.push(Item { since, owners: owners.to_vec(), ..item() });
        }
    }
}

impl Item {
    pub(super) fn concerns(&self, object: &str) -> bool {
        self.object == object || self.related.iter().any(|it| it == object)
    }
}

impl Remedy {
    fn new(change: Change, name: impl ToString) -> Self {
        Self { change, name: name.to_string(), field: None }
    }
}

/// The identity of a credential, if the selector takes it.
pub(super) fn selected<'a>(
    state: &'a State,
    selector: &Selector,
    credential: &CredentialName,
) -> Option<&'a Identity> {
    let row = state.identities().get(&state.credentials().get(credential)?.identity)?;
    (is_among(&selector.owners, &row.owner) && is_among(&selector.environments, &row.environment))
        .then_some(row)
}

/// Ignores case. An empty list takes everything.
pub(super) fn is_among(list: &[String], text: &str) -> bool {
    let lower = |text: &str| text.to_lowercase();
    let is_same = |one: &String| match one.is_ascii() && text.is_ascii() {
        true => one.eq_ignore_ascii_case(text),
        false => lower(one) == lower(text),
    };
    list.is_empty() || list.iter().any(is_same)
}

/// Such as `1 rotation` and `2 rotations`.
pub(super) fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The cause of the model's findings of one kind.
fn of_kind(state: &State, found: &[Finding]) -> Option<Cause> {
    let first = found.first()?;
    let kind = first.kind;
    let key = Key { severity: kind.severity(), urgency: Urgency::Other, kind, label: String::new() };
    let mut cause = Cause::new(key, kind.impact());
    for it in found {
        if it.object == "more" {
            cause.is_capped = true;
        } else {
            cause.add(it.since, &it.owners, || item(state, it));
        }
    }
    cause.title = match (cause.total, cause.is_capped) {
        (1, _) => first.text.clone(),
        (total, false) => format!("{total} {}", first.cause),
        (total, true) => format!("More than {total} {}", first.cause),
    };
    Some(cause)
}

fn item(state: &State, it: &Finding) -> Item {
    // What follows the name, as in `rotation/rot-1/late`, only tells findings apart.
    let mut parts = it.object.split('/');
    let (noun, name) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let credential = match noun {
        "credential" => name.parse().ok(),
        "rotation" => name.parse().ok().and_then(|id| Some(state.rotations().get(&id)?.credential.clone())),
        "schedule" => name.parse().ok().and_then(|it| Some(state.schedules().get(&it)?.credential.clone())),
        _ => None,
    };
    let object = if name.is_empty() { noun.to_owned() } else { format!("{noun}/{name}") };
    let mut related = credential.as_ref().map(|name| around(state, name)).unwrap_or_default();
    related.retain(|other| *other != object);
    let remedy = if let Some(rest) = it.next.strip_prefix(CLOSE) {
        rest.split(' ').next().map(|id| Remedy::new(Change::Close, id))
    } else if matches!(it.kind, Kind::LoginRefused | Kind::SecretLost) {
        let row = credential.and_then(|name| state.credentials().get(&name));
        let row = row.filter(|row| row.rotation.is_none() && !state.is_locked(&row.identity));
        row.and_then(|row| state.schedule_of(&row.name)).map(|it| Remedy::new(Change::Trigger, &it.name))
    } else if it.kind == Kind::ConsumerGone {
        name.parse().ok().and_then(|name| consumers::resend(state, state.consumers().get(&name)?))
    } else {
        None
    };
    // The link to the object leads to the same.
    let only_shows = it.next.starts_with("revolve ") && it.next.split(' ').nth(2) == Some("get");
    let next = if only_shows || remedy.is_some() { String::new() } else { it.next.clone() };
    let remedies = remedy.into_iter().collect();
    Item { object, related, text: it.text.clone(), next, remedies, ..Item::default() }
}

/// A credential, its identity and its target.
fn around(state: &State, name: &CredentialName) -> Vec<String> {
    let Some(row) = state.credentials().get(name) else { return Vec::new() };
    vec![format!("credential/{name}"), format!("identity/{}", row.identity), format!("target/{}", row.target)]
}
