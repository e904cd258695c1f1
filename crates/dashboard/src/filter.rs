//! The owner and severity filters of the Now, Findings and Rotations pages. A token's limits always apply as well.

use maud::{Markup, html};
use model::{State, finding::Severity, resource::notification::Selector};

use crate::{causes::is_among, request::PageRequest, search};

const SEVERITIES: [Severity; 3] = [Severity::Critical, Severity::Warning, Severity::Notice];
const FIELDS: [&str; 3] = ["owner", "mine", "severity"];

/// Returns the owners and environments that the user's token is limited to.
pub(super) fn limits(request: &PageRequest, state: &State) -> Selector {
    state.tokens().get(&request.caller.token).map_or_else(Selector::default, |token| Selector {
        environments: token.environments.clone(),
        owners: token.owners.clone(),
        ..Selector::default()
    })
}

/// Returns the selector for the user's filter, restricted to the token's limits.
pub(super) fn selector(request: &PageRequest, state: &State) -> Selector {
    let limits = limits(request, state);
    let only_mine = !matches!(request.asked("mine"), "" | "0");
    let token = state.tokens().get(&request.caller.token);
    let names = token.into_iter().flat_map(|it| it.owners.iter().chain(it.groups()));
    let mut owners = match request.asked("owner") {
        "" if !only_mine => return limits,
        "" => names.chain([&request.caller.principal]).cloned().collect(),
        owner => vec![owner.to_owned()],
    };
    owners.retain(|it| is_among(&limits.owners, it) && (!only_mine || search::mine(request, state, it)));
    if owners.is_empty() {
        // An empty list would match every owner. The empty name matches none.
        owners.push(String::new());
    }
    Selector { owners, ..limits }
}

pub(super) fn takes(request: &PageRequest, severity: Severity) -> bool {
    let selected = request.asked("severity");
    selected.is_empty() || selected == severity.as_str()
}

pub(super) fn is_set(request: &PageRequest) -> bool {
    FIELDS.iter().any(|field| !request.asked(field).is_empty())
}

/// Returns the URL of `path` with the user's filter. `overrides` replaces the parameters of the same name.
pub(super) fn address(request: &PageRequest, path: &str, overrides: &[(&str, &str)]) -> String {
    let unchanged = FIELDS.into_iter().filter(|field| overrides.iter().all(|(other, _)| other != field));
    let unchanged = unchanged.map(|field| (field, request.asked(field)));
    let all: Vec<_> =
        unchanged.chain(overrides.iter().copied()).filter(|(_, value)| !value.is_empty()).collect();
    match serde_urlencoded::to_string(all).unwrap_or_default() {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// Renders the filter form for the page at `path`.
pub(super) fn form(request: &PageRequest, path: &str, extra_fields: &Markup) -> Markup {
    let is_filtered = request.query.iter().any(|(field, value)| field != "done" && !value.is_empty());
    html! {
        form.search role="search" action=(path) {
            (extra_fields)
            label { "Owner " input name="owner" value=(request.asked("owner")); }
            label {
                "Severity "
                select name="severity" {
                    option value="" { "any" }
                    @for it in SEVERITIES.map(Severity::as_str) { option selected[request.asked("severity") == it] { (it) } }
                }
            }
            label { input type="checkbox" name="mine" value="1" checked[request.asked("mine") == "1"]; " Mine" }
            button { "Show" }
            @if is_filtered { a href=(path) { "Show all" } }
        }
    }
}
