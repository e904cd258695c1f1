//! Names the applications that a change affects, for its dialog.

use std::collections::BTreeSet;

use maud::{Html, html};
use model::{State, feed::event::RevocationSubject, resource::credential::Credential};

use crate::change_kind::Change;

const MAX_NAMES: usize = 12;

/// Names the consumers and stores of the credentials that `change` affects when it is applied to the objects `names`.
pub(super) fn render_affected(state: &State, change: Change, names: &[&str]) -> Html {
    let credentials: Vec<&Credential> =
        names.iter().flat_map(|name| affected_credentials(state, change, name).unwrap_or_default()).collect();
    if credentials.is_empty() {
        return html! {};
    }
    let consumers = state.consumers().values().filter(|consumer| {
        !consumer.settings.listen_only
            && credentials.iter().any(|row| consumer.subscription.covers_credential(&row.name, &row.target))
    });
    let consumers: BTreeSet<String> = consumers.map(|consumer| consumer.name.to_string()).collect();
    let placements = credentials.iter().flat_map(|credential| &credential.stores);
    let stores: BTreeSet<String> = placements.map(|it| format!("{} in {}", it.path, it.store)).collect();
    html! {
        div.callout.affected {
            @if !consumers.is_empty() { p { "Affected applications: " (render_names(&consumers)) "." } }
            @if !stores.is_empty() { p { "This affects every application that reads " (render_names(&stores)) "." } }
            @if consumers.is_empty() && stores.is_empty() {
                p { "No consumer or store is declared, so Revolve does not know which applications this affects." }
            }
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other changes do not touch a credential's secret")]
fn affected_credentials<'a>(state: &'a State, change: Change, name: &str) -> Option<Vec<&'a Credential>> {
    let subject = match change {
        Change::Revoke => RevocationSubject::Credential(name.parse().ok()?),
        Change::Trigger => {
            RevocationSubject::Credential(state.schedules().get(&name.parse().ok()?)?.credential.clone())
        }
        Change::Abort | Change::Retry | Change::Confirm => {
            RevocationSubject::Credential(state.rotations().get(&name.parse().ok()?)?.credential.clone())
        }
        Change::Lock | Change::Unlock => RevocationSubject::Identity(name.parse().ok()?),
        Change::Lift => state.revocations().get(&name.parse().ok()?)?.subject.clone(),
        _ => return None,
    };
    let credentials = state.credentials();
    Some(match &subject {
        RevocationSubject::Credential(name) | RevocationSubject::Version(name, _) => {
            vec![credentials.get(name)?]
        }
        RevocationSubject::Credentials(names) => {
            names.iter().filter_map(|name| credentials.get(name)).collect()
        }
        RevocationSubject::Identity(name) => {
            credentials.values().filter(|row| row.identity == *name).collect()
        }
        RevocationSubject::Grant(_) => Vec::new(),
    })
}

fn render_names(names: &BTreeSet<String>) -> Html {
    html! {
        @for (index, name) in names.iter().take(MAX_NAMES).enumerate() { @if index > 0 { ", " } b { (name) } }
        @if names.len() > MAX_NAMES { " and " (names.len() - MAX_NAMES) " more" }
    }
}
