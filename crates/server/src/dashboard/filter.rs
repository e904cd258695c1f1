//! Narrows Now, Findings and Rotations to an owner and a severity. A limited token is always narrowed to its limits.

use maud::{Markup, html};
use model::{State, finding::Severity, resource::notification::Selector};

use super::{causes::is_among, request::PageRequest, search};

const SEVERITIES: [Severity; 3] = [Severity::Critical, Severity::Warning, Severity::Notice];
const FIELDS: [&str; 3] = ["owner", "mine", "severity"];

/// What the reader's token is limited to.
pub(super) fn limits(visit: &PageRequest, state: &State) -> Selector {
    state.tokens().get(&visit.caller.token).map_or_else(Selector::default, |token| Selector {
        environments: token.environments.clone(),
        owners: token.owners.clone(),
        ..Selector::default()
    })
}

/// What the reader has asked for, within the limits.
pub(super) fn selector(visit: &PageRequest, state: &State) -> Selector {
    let limits = limits(visit, state);
    let wants_own = !matches!(visit.asked("mine"), "" | "0");
    let token = state.tokens().get(&visit.caller.token);
    let names = token.into_iter().flat_map(|it| it.owners.iter().chain(it.groups()));
    let mut owners = match visit.asked("owner") {
        "" if !wants_own => return limits,
        "" => names.chain([&visit.caller.principal]).cloned().collect(),
        owner => vec![owner.to_owned()],
    };
    owners.retain(|it| is_among(&limits.owners, it) && (!wants_own || search::mine(visit, state, it)));
    if owners.is_empty() {
        // An empty list would take everybody, and nobody has this name.
        owners.push(String::new());
    }
    Selector { owners, ..limits }
}

pub(super) fn takes(visit: &PageRequest, severity: Severity) -> bool {
    let asked = visit.asked("severity");
    asked.is_empty() || asked == severity.as_str()
}

pub(super) fn is_set(visit: &PageRequest) -> bool {
    FIELDS.iter().any(|field| !visit.asked(field).is_empty())
}

/// An address with the reader's filter, and with `more` in place of the fields of the same name.
pub(super) fn address(visit: &PageRequest, path: &str, more: &[(&str, &str)]) -> String {
    let kept = FIELDS.into_iter().filter(|field| more.iter().all(|(other, _)| other != field));
    let kept = kept.map(|field| (field, visit.asked(field)));
    let all: Vec<_> = kept.chain(more.iter().copied()).filter(|(_, value)| !value.is_empty()).collect();
    match serde_urlencoded::to_string(all).unwrap_or_default() {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// The form of the page at `path`. `more` holds that page's own fields.
pub(super) fn form(visit: &PageRequest, path: &str, more: &Markup) -> Markup {
    let is_narrowed = visit.query.iter().any(|(field, value)| field != "done" && !value.is_empty());
    html! {
        form.search role="search" action=(path) {
            (more)
            label { "Owner " input name="owner" value=(visit.asked("owner")); }
            label {
                "Severity "
                select name="severity" {
                    option value="" { "any" }
                    @for it in SEVERITIES.map(Severity::as_str) { option selected[visit.asked("severity") == it] { (it) } }
                }
            }
            label { input type="checkbox" name="mine" value="1" checked[visit.asked("mine") == "1"]; " Mine" }
            button { "Show" }
            @if is_narrowed { a href=(path) { "Show all" } }
        }
    }
}
