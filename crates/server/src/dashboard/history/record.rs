//! Reads one audit record: whether a person made it, what it is about, and how to say it.

use std::borrow::Cow;

use api::{document::Tone, resource::Kind};
use maud::{Markup, html};
use model::{
    State,
    access::token::Role,
    audit::AuditRecord,
    command::who,
    name::{GrantId, RevocationId, RotationId},
};

use crate::dashboard::components::badge;

/// What only programs do. It decides where the token of a record is gone.
const ROUTINE: [&str; 10] = [
    "lease.issue",
    "lease.renew",
    "lease.show",
    "gate.admit",
    "task.start",
    "task.step",
    "job.start",
    "token.renew",
    "consumer.stream",
    "worker.enroll",
];

/// What follows the name of the person, and precedes the object.
const VERBS: [(&str, &str); 28] = [
    ("schedule.pause", "paused"),
    ("schedule.resume", "resumed"),
    ("schedule.trigger", "started a rotation by"),
    ("rotation.abort", "rolled back"),
    ("rotation.retry", "retried"),
    ("rotation.confirm", "confirmed"),
    ("revocation.create", "revoked"),
    ("revocation.lift", "lifted the hold"),
    ("feed.waive", "waived an acknowledgement of"),
    ("consumer.replay", "resent events to"),
    ("breakglass.request", "requested break-glass at"),
    ("breakglass.approve", "approved"),
    ("breakglass.deny", "denied"),
    ("breakglass.end", "ended"),
    ("breakglass.reveal", "saw the login of"),
    ("breakglass.review", "reviewed"),
    ("identity.lock", "locked"),
    ("identity.unlock", "unlocked"),
    ("identity.review", "reviewed"),
    ("identity.risk", "set the risk of"),
    ("credential.release", "released"),
    ("resource.label", "labelled"),
    ("finding.close", "closed"),
    ("lease.end", "ended"),
    ("owner.leave", "recorded the departure of"),
    ("secret.read", "read the secret of"),
    ("token.issue", "issued"),
    ("token.revoke", "revoked"),
];

/// False for nodes, consumers, workloads and other programs.
pub(in crate::dashboard) fn is_by_person(state: &State, record: &AuditRecord) -> bool {
    let (principal, token) = who(&record.actor);
    if principal == "system" || principal.starts_with("node-") {
        return false;
    }
    let token = token.unwrap_or(principal).parse().ok().and_then(|name| state.tokens().get(&name));
    // A later token of the same name says nothing about this record.
    match token.filter(|token| token.principal == principal && token.issued <= record.at) {
        Some(token) => matches!(token.role, Role::Admin | Role::Operator | Role::Approver | Role::Auditor),
        None => !ROUTINE.contains(&record.action.as_str()),
    }
}

/// The object with a page that `object` is, or is a part of: `credential/db` for `version/db@3`.
pub(super) fn subject(object: &str) -> Cow<'_, str> {
    let end = object.match_indices(['/', '@']).nth(1).map_or(object.len(), |(at, _)| at);
    match object[..end].split_once('/') {
        Some(("version", name)) => format!("credential/{name}").into(),
        Some(("lease", id)) => format!("grant/{id}").into(),
        _ => object[..end].into(),
    }
}

/// The action in words; as the log has it where there are none, or where it was refused.
pub(in crate::dashboard) fn verb(record: &AuditRecord) -> &str {
    let action = record.action.as_str();
    if record.refused.is_some() {
        return action;
    }
    match action.rsplit_once('.') {
        Some((_, "put")) => "declared",
        Some((_, "remove")) => "removed",
        _ => VERBS.iter().find(|(known, _)| *known == action).map_or(action, |(_, verb)| verb),
    }
}

/// What a number such as `rot-7` stands for, while the state knows it.
pub(in crate::dashboard) fn meaning(state: &State, object: &str) -> Option<String> {
    match object.split_once('/')? {
        ("rotation", id) => Some(format!("of {}", state.rotations().get(&id.parse().ok()?)?.credential)),
        ("revocation", id) => Some(format!("of {}", state.revocations().get(&id.parse().ok()?)?.subject)),
        ("grant" | "lease", id) => {
            let row = state.grants().get(&id.parse().ok()?)?;
            Some(format!("for {} as {} at {}", row.requester, row.role, row.target))
        }
        _ => None,
    }
}

/// What was done, and to what.
pub(in crate::dashboard) fn deed(state: &State, record: &AuditRecord) -> Markup {
    html! {
        @if let Some(code) = &record.refused { (badge(Tone::Bad, &format!("refused: {code}"))) " " }
        (verb(record)) " "
        @match page_of(state, &subject(&record.object)) {
            Some(page) => a href=(page) { (record.object) },
            None => (record.object),
        }
        @if let Some(meaning) = meaning(state, &record.object) { " " small { (meaning) } }
    }
}

/// The detail, with links to the rotations, revocations and grants that it names.
pub(in crate::dashboard) fn detail(state: &State, text: &str) -> Markup {
    let is_gap = |c: char| !c.is_alphanumeric() && c != '-';
    let page = |word: &str| {
        let kind = match word.split_once('-')?.0 {
            "rot" => "rotation",
            "rev" => "revocation",
            "bg" => "grant",
            _ => return None,
        };
        page_of(state, &format!("{kind}/{word}"))
    };
    html! {
        @for piece in text.split_inclusive(is_gap) {
            @let word = piece.trim_end_matches(is_gap);
            @match page(word) {
                Some(page) => { a href=(page) { (word) } (piece[word.len()..]) },
                None => (piece),
            }
        }
    }
}

/// `None` where the object has no page, or is gone.
fn page_of(state: &State, object: &str) -> Option<String> {
    let (noun, name) = object.split_once('/')?;
    let (place, exists) = match noun {
        "rotation" => ("rotations".to_owned(), state.rotations().contains(&name.parse::<RotationId>().ok()?)),
        "revocation" => {
            ("revocations".to_owned(), state.revocations().contains(&name.parse::<RevocationId>().ok()?))
        }
        "grant" => {
            let id: GrantId = name.parse().ok()?;
            (if id.is_lease() { "leases" } else { "grants" }.to_owned(), state.grants().contains(&id))
        }
        _ => {
            let kind = Kind::ALL.into_iter().find(|kind| kind.as_str() == noun)?;
            (kind.plural(), kind.contains(state, name).ok()?)
        }
    };
    exists.then(|| format!("/ui/{place}/{name}"))
}
