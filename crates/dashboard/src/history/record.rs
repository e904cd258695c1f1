//! Interprets and renders a single audit record: whether a person made it, and which object it is about.

use std::borrow::Cow;

use document::{Tone, kind::Kind};
use maud::{Html, html};
use model::{
    State,
    access::token::Role,
    audit::AuditRecord,
    command::split_actor,
    name::{GrantId, LeakId, RevocationId, RotationId},
};

use crate::components::badge;

/// Actions that machines usually perform. Used to classify a record whose token no longer exists.
const MACHINE_ACTIONS: [&str; 13] = [
    "leak.check",
    "leak.report",
    "lease.issue",
    "lease.renew",
    "lease.show",
    "gate.admit",
    "task.start",
    "task.step",
    "job.start",
    "token.renew",
    "token.refresh",
    "consumer.stream",
    "worker.enroll",
];

/// The phrase for each action, shown between the person's name and the object.
const ACTION_PHRASES: [(&str, &str); 33] = [
    ("schedule.pause", "paused"),
    ("schedule.resume", "resumed"),
    ("schedule.trigger", "triggered"),
    ("rotation.abort", "rolled back"),
    ("rotation.retry", "retried"),
    ("rotation.confirm", "confirmed"),
    ("rotation.reencrypted", "reported re-encryption for"),
    ("revocation.create", "revoked"),
    ("revocation.lift", "lifted the hold"),
    ("feed.waive", "waived an acknowledgement of"),
    ("consumer.forget", "forgot the disconnected instances of"),
    ("consumer.replay", "resent events to"),
    ("breakglass.request", "requested break-glass at"),
    ("breakglass.approve", "approved"),
    ("breakglass.deny", "denied"),
    ("breakglass.start", "started"),
    ("breakglass.end", "ended"),
    ("breakglass.reveal", "revealed the login of"),
    ("breakglass.review", "reviewed"),
    ("identity.lock", "locked"),
    ("identity.unlock", "unlocked"),
    ("identity.review", "reviewed"),
    ("identity.risk", "set the risk of"),
    ("credential.release", "released"),
    ("resource.label", "labelled"),
    ("finding.close", "closed"),
    ("leak.check", "checked for leaks in"),
    ("leak.report", "reported a leak of"),
    ("lease.end", "ended"),
    ("owner.leave", "recorded the departure of"),
    ("secret.read", "read the secret of"),
    ("token.issue", "issued"),
    ("token.revoke", "revoked"),
];

/// Whether a person made the record, as opposed to a node, consumer, workload or other machine.
pub(crate) fn is_by_person(state: &State, record: &AuditRecord) -> bool {
    let (principal, token) = split_actor(&record.actor);
    if principal == "system" || principal.starts_with("node-") {
        return false;
    }
    let token = token.unwrap_or(principal).parse().ok().and_then(|name| state.tokens().get(&name));
    // Ignore a token that was issued later under the same name.
    match token.filter(|token| token.principal == principal && token.issued <= record.at) {
        Some(token) => matches!(token.role, Role::Admin | Role::Operator | Role::Approver | Role::Auditor),
        None => !MACHINE_ACTIONS.contains(&record.action.as_str()),
    }
}

/// Returns the object whose page covers `object`, such as `credential/db` for `version/db@3`.
pub(super) fn parent_object(object: &str) -> Cow<'_, str> {
    let end = object.match_indices(['/', '@']).nth(1).map_or(object.len(), |(index, _)| index);
    match object[..end].split_once('/') {
        Some(("version", name)) => format!("credential/{name}").into(),
        Some(("lease", id)) => format!("grant/{id}").into(),
        _ => object[..end].into(),
    }
}

/// Returns the phrase for the record's action, or the raw action name if it has no phrase or was refused.
pub(crate) fn action_phrase(record: &AuditRecord) -> &str {
    let action = record.action.as_str();
    if record.refused.is_some() {
        return action;
    }
    match action.rsplit_once('.') {
        Some((_, "put")) => "declared",
        Some((_, "remove")) => "removed",
        _ => ACTION_PHRASES.iter().find(|(name, _)| *name == action).map_or(action, |(_, verb)| verb),
    }
}

/// Describes the object behind an ID such as `rot-7`, if it is still in the state.
pub(crate) fn describe_object(state: &State, object: &str) -> Option<String> {
    match object.split_once('/')? {
        ("rotation", id) => Some(format!("of {}", state.rotations().get(&id.parse().ok()?)?.credential)),
        ("revocation", id) => Some(format!("of {}", state.revocations().get(&id.parse().ok()?)?.subject)),
        ("grant" | "lease", id) => {
            let grant = state.grants().get(&id.parse().ok()?)?;
            Some(format!("for {} as {} at {}", grant.requester, grant.role, grant.target))
        }
        _ => None,
    }
}

/// Renders the record's action and its object.
pub(crate) fn render_action(state: &State, record: &AuditRecord) -> Html {
    html! {
        @if let Some(code) = &record.refused { (badge(Tone::Bad, &format!("refused: {code}"))) " " }
        (action_phrase(record)) " "
        @match object_url(state, &parent_object(&record.object)) {
            Some(page) => a href=(page) { (record.object) },
            None => (record.object),
        }
        @if let Some(description) = describe_object(state, &record.object) { " " small { (description) } }
    }
}

/// Renders a record's detail text, linking the IDs of rotations, revocations, grants and leaks.
pub(crate) fn render_detail(state: &State, text: &str) -> Html {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '-';
    let page = |word: &str| {
        let kind = match word.split_once('-')?.0 {
            "rot" => "rotation",
            "rev" => "revocation",
            "bg" => "grant",
            "leak" => "leak",
            _ => return None,
        };
        object_url(state, &format!("{kind}/{word}"))
    };
    html! {
        @for piece in text.split_inclusive(is_separator) {
            @let word = piece.trim_end_matches(is_separator);
            @match page(word) {
                Some(page) => { a href=(page) { (word) } (piece[word.len()..]) },
                None => (piece),
            }
        }
    }
}

/// Returns the URL of the object's page, or `None` if it has no page or no longer exists.
fn object_url(state: &State, object: &str) -> Option<String> {
    let (noun, name) = object.split_once('/')?;
    let (segment, exists) = match noun {
        "rotation" => ("rotations".to_owned(), state.rotations().contains(&name.parse::<RotationId>().ok()?)),
        "revocation" => {
            ("revocations".to_owned(), state.revocations().contains(&name.parse::<RevocationId>().ok()?))
        }
        "leak" => ("leaks".to_owned(), state.incidents().contains(&name.parse::<LeakId>().ok()?)),
        "grant" => {
            let id: GrantId = name.parse().ok()?;
            (if id.is_lease() { "leases" } else { "grants" }.to_owned(), state.grants().contains(&id))
        }
        _ => {
            let kind = Kind::ALL.into_iter().find(|kind| kind.as_str() == noun)?;
            (kind.plural(), kind.contains(state, name).ok()?)
        }
    };
    exists.then(|| format!("/ui/{segment}/{name}"))
}
