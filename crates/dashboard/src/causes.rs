//! Groups findings by their cause, most severe first.
//!
//! Problems with rotations and consumers are computed here so that their counts are complete. All other findings come
//! from the model.

mod cache;
mod consumers;
mod rotations;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use cache::SurveyCache;
pub(super) use cache::{current, latest};
use model::{
    State,
    finding::{Finding, Kind, Severity},
    name::{CredentialName, NodeId, ScheduleName, TargetName},
    resource::{identity::Identity, notification::Selector},
    table::Digest,
    time::Time,
};
pub(super) use rotations::Activity;

use crate::changes::Change;

/// Maximum number of items stored per cause. Further items are only counted.
const ITEMS: usize = 2_000;
/// The kinds that [`consumers`] and [`rotations`] compute, instead of taking them from the model.
const COUNTED: [Kind; 5] = [
    Kind::ReceiptOverdue,
    Kind::ReceiptLate,
    Kind::ReceiptPending,
    Kind::RotationQuarantined,
    Kind::RotationFailing,
];
/// The prefix of the suggested next step for findings that must be closed manually.
const CLOSE: &str = "revolve finding close ";

/// The findings, rotation activity and paused schedules that match a selector at one point in time.
pub(super) struct Survey {
    pub(super) at: Time,
    digest: Digest,
    pub(super) causes: Vec<Cause>,
    pub(super) activity: Activity,
    pub(super) paused: Vec<ScheduleName>,
}

/// A group of findings that have the same cause.
pub(super) struct Cause {
    key: Key,
    /// Stable for as long as the cause exists.
    pub(super) id: String,
    pub(super) title: String,
    /// Explains the impact and how to fix it.
    pub(super) advice: &'static str,
    /// The target at fault, if there is one.
    pub(super) target: Option<TargetName>,
    pub(super) since: Time,
    pub(super) total: usize,
    /// Whether the model truncated the findings, so that there are more than `total`.
    pub(super) is_capped: bool,
    pub(super) owners: BTreeSet<String>,
    pub(super) items: Vec<Item>,
}

/// The properties that all items of a cause share. The most severe key sorts first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    severity: Severity,
    urgency: Urgency,
    kind: Kind,
    /// Distinguishes causes of the same kind.
    label: String,
}

/// Orders causes of the same severity.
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
    /// The affected object, such as `rotation/rot-1`.
    pub(super) object: String,
    /// Other objects that are involved.
    pub(super) related: Vec<String>,
    pub(super) text: String,
    pub(super) owners: Vec<String>,
    pub(super) since: Time,
    /// The suggested CLI command or next step. Empty if the page has a button or link for it.
    pub(super) next: String,
    pub(super) remedies: Vec<Remedy>,
}

/// A change that may fix an item.
pub(super) struct Remedy {
    pub(super) change: Change,
    pub(super) name: String,
    /// The name and value of a hidden field in the change's form.
    pub(super) field: Option<(&'static str, u64)>,
}

#[derive(Clone, Copy)]
struct Search<'a> {
    state: &'a State,
    selector: &'a Selector,
    now: Time,
}

impl Survey {
    fn take(state: &State, selector: &Selector, now: Time, silent_nodes: &BTreeMap<NodeId, Time>) -> Self {
        let scope = Search { state, selector, now };
        let (mut causes, awaited) = consumers::causes(scope);
        let (stuck, activity) = rotations::causes(scope, &awaited);
        causes.extend(stuck);
        let kinds = Kind::ALL.into_iter().filter(|kind| !COUNTED.contains(kind));
        let findings = state.found(kinds, selector, now, silent_nodes);
        causes.extend(
            findings.chunk_by(|one, other| one.kind == other.kind).filter_map(|it| of_kind(state, it)),
        );
        causes.sort_by(|one, other| one.key.cmp(&other.key));
        let paused = state.schedules().values().filter(|row| row.paused.is_some());
        let paused = paused.filter(|row| selected(state, selector, &row.credential).is_some());
        let paused = paused.map(|row| row.name.clone()).collect();
        Self { at: now, digest: state.digest(), causes, activity, paused }
    }

    /// Returns the number of items in all causes of `kind`.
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

    /// Whether the cause needs attention. Silent consumers are excluded because they already count as late.
    pub(super) fn needs_person(&self) -> bool {
        self.severity() != Severity::Notice && self.kind() != Kind::ConsumerSilent
    }

    /// Counts an item. `item` is called only if there is room to store it.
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

/// Returns the credential's identity if it matches the selector.
pub(super) fn selected<'a>(
    state: &'a State,
    selector: &Selector,
    credential: &CredentialName,
) -> Option<&'a Identity> {
    let row = state.identities().get(&state.credentials().get(credential)?.identity)?;
    (is_among(&selector.owners, &row.owner) && is_among(&selector.environments, &row.environment))
        .then_some(row)
}

/// Whether `list` contains `text`, ignoring case. An empty list matches everything.
pub(super) fn is_among(list: &[String], text: &str) -> bool {
    let lower = |text: &str| text.to_lowercase();
    let is_same = |one: &String| match one.is_ascii() && text.is_ascii() {
        true => one.eq_ignore_ascii_case(text),
        false => lower(one) == lower(text),
    };
    list.is_empty() || list.iter().any(is_same)
}

/// Formats a count with its noun, such as `1 rotation` or `2 rotations`.
pub(super) fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Builds one cause from the model's findings, which must all be of the same kind.
fn of_kind(state: &State, findings: &[Finding]) -> Option<Cause> {
    let first = findings.first()?;
    let kind = first.kind;
    let key = Key { severity: kind.severity(), urgency: Urgency::Other, kind, label: String::new() };
    let mut cause = Cause::new(key, kind.impact());
    for finding in findings {
        if finding.object == "more" {
            cause.is_capped = true;
        } else {
            cause.add(finding.since, &finding.owners, || item(state, finding));
        }
    }
    cause.title = match (cause.total, cause.is_capped) {
        (1, _) => first.text.clone(),
        (total, false) => format!("{total} {}", first.cause),
        (total, true) => format!("More than {total} {}", first.cause),
    };
    Some(cause)
}

fn item(state: &State, finding: &Finding) -> Item {
    // A suffix after the name, as in `rotation/rot-1/late`, only distinguishes findings on the same object.
    let mut parts = finding.object.split('/');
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
    let remedy = if let Some(rest) = finding.next.strip_prefix(CLOSE) {
        rest.split(' ').next().map(|id| Remedy::new(Change::Close, id))
    } else if matches!(finding.kind, Kind::LoginRefused | Kind::SecretLost) {
        let row = credential.and_then(|name| state.credentials().get(&name));
        let row = row.filter(|row| row.rotation.is_none() && !state.is_locked(&row.identity));
        row.and_then(|row| state.schedule_of(&row.name)).map(|it| Remedy::new(Change::Trigger, &it.name))
    } else if finding.kind == Kind::ConsumerGone {
        name.parse().ok().and_then(|name| consumers::resend(state, state.consumers().get(&name)?))
    } else {
        None
    };
    // Omit a `revolve … get` command: the link to the object shows the same information.
    let is_get_command =
        finding.next.starts_with("revolve ") && finding.next.split(' ').nth(2) == Some("get");
    let next = if is_get_command || remedy.is_some() { String::new() } else { finding.next.clone() };
    let remedies = remedy.into_iter().collect();
    Item { object, related, text: finding.text.clone(), next, remedies, ..Item::default() }
}

/// Returns the object names of a credential, its identity and its target.
fn around(state: &State, name: &CredentialName) -> Vec<String> {
    let Some(row) = state.credentials().get(name) else { return Vec::new() };
    vec![format!("credential/{name}"), format!("identity/{}", row.identity), format!("target/{}", row.target)]
}
