//! Groups findings by their cause, most severe first.
//!
//! Problems with rotations and consumers are computed here so that their counts are complete. All other findings come
//! from the model.

mod cache;
mod consumers;
mod rotations;

use std::collections::BTreeSet;

pub(crate) use cache::FindingsCache;
pub(super) use cache::{current_summary, local_summary};
use model::{
    State,
    finding::{Finding, FindingFilter, Kind, Severity, command_words},
    name::{CredentialName, ScheduleName, TargetName},
    resource::{identity::Identity, notification::ResourceSelector},
    table::StateDigest,
    time::Time,
};
use node::{consensus::ClusterView, service::admin::finding::unreachable_nodes};
pub(super) use rotations::RotationActivity;

use crate::{change_kind::Change, estate::EstateSummary};

/// Maximum number of items stored per cause. Further items are only counted.
const MAX_ITEMS_PER_CAUSE: usize = model::caps::MAX_RECORDED_FINDINGS;
/// The kinds that [`consumers`] and [`rotations`] compute, instead of taking them from the model.
const LOCALLY_COMPUTED_KINDS: [Kind; 5] = [
    Kind::ReceiptOverdue,
    Kind::ReceiptLate,
    Kind::ReceiptPending,
    Kind::RotationQuarantined,
    Kind::RotationFailing,
];

/// The findings, rotation activity, paused schedules and secrets that match a selector at one point in time.
pub(super) struct FindingsSummary {
    pub(super) computed_at: Time,
    state_digest: StateDigest,
    pub(super) causes: Vec<FindingCause>,
    pub(super) activity: RotationActivity,
    pub(super) paused_schedules: Vec<ScheduleName>,
    pub(super) estate: EstateSummary,
}

/// A group of findings that have the same cause.
pub(super) struct FindingCause {
    key: CauseKey,
    /// Stable for as long as the cause exists.
    pub(super) id: String,
    pub(super) title: String,
    /// Explains the impact and how to fix it.
    pub(super) advice: &'static str,
    /// The target at fault, if there is one.
    pub(super) target: Option<TargetName>,
    pub(super) since: Time,
    pub(super) total: usize,
    pub(super) owners: BTreeSet<String>,
    pub(super) items: Vec<CauseItem>,
}

/// The properties that all items of a cause share. The most severe key sorts first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct CauseKey {
    severity: Severity,
    urgency: CauseUrgency,
    kind: Kind,
    /// Distinguishes causes of the same kind.
    label: String,
}

/// Orders causes of the same severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CauseUrgency {
    FailedOnLeak,
    FailedOnRevocation,
    FailedOnRotation,
    LateWithRevocation,
    LateWithRotation,
    Other,
}

#[derive(Default)]
pub(super) struct CauseItem {
    /// The affected object, such as `rotation/rot-1`.
    pub(super) object: String,
    /// Other objects that are involved.
    pub(super) related: Vec<String>,
    pub(super) text: String,
    pub(super) owners: Vec<String>,
    pub(super) since: Time,
    /// The suggested CLI command or next step. Empty if the page has a button or link for it.
    pub(super) next_step: String,
    pub(super) remedies: Vec<SuggestedChange>,
}

/// A change that may fix an item.
pub(super) struct SuggestedChange {
    pub(super) change: Change,
    pub(super) name: String,
    /// The name and value of a hidden field in the change's form.
    pub(super) hidden_field: Option<(&'static str, u64)>,
}

#[derive(Clone, Copy)]
struct SummaryScope<'a> {
    state: &'a State,
    selector: &'a ResourceSelector,
    now: Time,
}

impl FindingsSummary {
    fn compute(state: &State, selector: &ResourceSelector, now: Time, view: &ClusterView) -> Self {
        let scope = SummaryScope { state, selector, now };
        let (mut causes, awaited) = consumers::collect_causes(scope);
        let (rotation_causes, activity) = rotations::collect_causes(scope, &awaited);
        causes.extend(rotation_causes);
        let kinds = Kind::ALL.into_iter().filter(|kind| !LOCALLY_COMPUTED_KINDS.contains(kind));
        let findings =
            state.findings_of_kinds(kinds, selector, view.real_time(now), &unreachable_nodes(view, now));
        let findings = FindingFilter::default().select(findings);
        causes.extend(
            findings
                .chunk_by(|one, other| (one.severity, &one.cause) == (other.severity, &other.cause))
                .filter_map(|same_cause| cause_from_findings(state, same_cause)),
        );
        causes.sort_by(|one, other| one.key.cmp(&other.key));
        let paused_schedules = state.schedules().values().filter(|schedule| schedule.paused.is_some());
        let paused_schedules = paused_schedules
            .filter(|schedule| matching_identity(state, selector, &schedule.credential).is_some());
        let paused_schedules = paused_schedules.map(|schedule| schedule.name.clone()).collect();
        let estate = EstateSummary::compute(state, selector, now);
        Self { computed_at: now, state_digest: state.digest(), causes, activity, paused_schedules, estate }
    }

    /// Returns the number of items in all causes of `kind`.
    pub(super) fn total_of_kind(&self, kind: Kind) -> usize {
        self.causes.iter().filter(|cause| cause.kind() == kind).map(|cause| cause.total).sum()
    }
}

impl FindingCause {
    fn new(key: CauseKey, advice: &'static str) -> Self {
        Self {
            id: format!("cause-{}-{}-{}", key.kind, key.urgency as u8, key.label),
            key,
            title: String::new(),
            advice,
            target: None,
            since: Time::MAX,
            total: 0,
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
    pub(super) fn needs_attention(&self) -> bool {
        self.severity() != Severity::Notice && self.kind() != Kind::ConsumerSilent
    }

    /// Counts an item. `item` is called only if there is room to store it.
    fn add_item(&mut self, since: Time, owners: &[String], item: impl FnOnce() -> CauseItem) {
        self.total += 1;
        self.since = self.since.min(since);
        for owner in owners {
            if !self.owners.contains(owner) {
                self.owners.insert(owner.clone());
            }
        }
        if self.items.len() < MAX_ITEMS_PER_CAUSE {
            self.items.push(CauseItem { since, owners: owners.to_vec(), ..item() });
        }
    }
}

impl CauseItem {
    pub(super) fn involves(&self, object: &str) -> bool {
        self.object == object || self.related.iter().any(|related| related == object)
    }
}

impl SuggestedChange {
    fn new(change: Change, name: impl ToString) -> Self {
        Self { change, name: name.to_string(), hidden_field: None }
    }
}

/// Returns the credential's identity if it matches the selector.
pub(super) fn matching_identity<'a>(
    state: &'a State,
    selector: &ResourceSelector,
    credential: &CredentialName,
) -> Option<&'a Identity> {
    let identity = state.identities().get(&state.credentials().get(credential)?.identity)?;
    (list_matches(&selector.owners, &identity.owner)
        && list_matches(&selector.environments, &identity.environment))
    .then_some(identity)
}

/// Whether `list` contains `text`, ignoring case. An empty list matches everything.
pub(super) fn list_matches(list: &[String], text: &str) -> bool {
    let lower = |text: &str| text.to_lowercase();
    let is_same = |one: &String| match one.is_ascii() && text.is_ascii() {
        true => one.eq_ignore_ascii_case(text),
        false => lower(one) == lower(text),
    };
    list.is_empty() || list.iter().any(is_same)
}

/// Builds one cause from the model's findings, which must all have the same cause and severity.
fn cause_from_findings(state: &State, findings: &[Finding]) -> Option<FindingCause> {
    let first = findings.first()?;
    let (kind, severity) = (first.kind, first.severity);
    // The label is part of an HTML id, so it joins the words of the cause with dashes. The severity is added if it is
    // not the kind's usual one, because the same cause can occur with two severities.
    let detail = first.cause.strip_prefix(kind.plural()).unwrap_or(&first.cause);
    let words =
        detail.split(|c: char| c.is_whitespace() || c == '`' || c == ':').filter(|word| !word.is_empty());
    let words = words.chain((severity != kind.severity()).then_some(severity.as_str()));
    let label = words.collect::<Vec<_>>().join("-");
    let mut cause =
        FindingCause::new(CauseKey { severity, urgency: CauseUrgency::Other, kind, label }, kind.impact());
    for finding in findings {
        cause.add_item(finding.since, &finding.owners, || item_from_finding(state, finding));
    }
    cause.title = match cause.total {
        1 => kind.title().to_owned(),
        total => format!("{total} {}", first.cause),
    };
    Some(cause)
}

fn item_from_finding(state: &State, finding: &Finding) -> CauseItem {
    // A suffix after the name, as in `rotation/rot-1/late`, only distinguishes findings on the same object.
    let mut parts = finding.object.split('/');
    let (noun, name) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let credential = match noun {
        "credential" => name.parse().ok(),
        "rotation" => name.parse().ok().and_then(|id| Some(state.rotations().get(&id)?.credential.clone())),
        "schedule" => {
            name.parse().ok().and_then(|name| Some(state.schedules().get(&name)?.credential.clone()))
        }
        _ => None,
    };
    let object =
        if name.is_empty() || noun == "cluster" { noun.to_owned() } else { format!("{noun}/{name}") };
    let mut related =
        credential.as_ref().map(|name| credential_object_names(state, name)).unwrap_or_default();
    related.retain(|other| *other != object);
    let remedy = if let Some(id) = finding.id {
        Some(SuggestedChange::new(Change::Close, id))
    } else if matches!(finding.kind, Kind::LoginRefused | Kind::SecretLost) {
        let row = credential.and_then(|name| state.credentials().get(&name));
        let row = row.filter(|row| row.rotation.is_none() && !state.is_locked(&row.identity));
        row.and_then(|row| state.schedule_of(&row.name))
            .map(|schedule| SuggestedChange::new(Change::Trigger, &schedule.name))
    } else if finding.kind == Kind::ConsumerGone {
        name.parse().ok().and_then(|name| consumers::resend_remedy(state, state.consumers().get(&name)?))
    } else {
        None
    };
    // Omit a `revolve … get` command: the link to the object shows the same information.
    let is_get_command =
        command_words(&finding.next_step).is_some_and(|mut words| words.nth(1) == Some("get"));
    let next_step =
        if is_get_command || remedy.is_some() { String::new() } else { finding.next_step.clone() };
    let remedies = remedy.into_iter().collect();
    CauseItem { object, related, text: finding.text.clone(), next_step, remedies, ..CauseItem::default() }
}

/// Returns the object names of a credential, its identity and its target.
fn credential_object_names(state: &State, name: &CredentialName) -> Vec<String> {
    let Some(credential) = state.credentials().get(name) else { return Vec::new() };
    vec![
        format!("credential/{name}"),
        format!("identity/{}", credential.identity),
        format!("target/{}", credential.target),
    ]
}
