//! The owner and severity filters of the Overview, Findings and Rotations pages. A token's limits always apply as well.

use maud::{Html, html};
use model::{State, finding::Severity, resource::notification::ResourceSelector};

use crate::{
    causes::list_matches,
    components::foldable_filters,
    owners::{belongs_to_user, is_mine_checked, user_owner_names},
    request::PageRequest,
};

const FILTER_PARAMS: [&str; 3] = ["owner", "mine", "severity"];

/// Returns the owners and environments that the user's token is limited to.
pub(super) fn token_limits(request: &PageRequest, state: &State) -> ResourceSelector {
    state.tokens().get(&request.caller.token).map_or_else(ResourceSelector::default, |token| {
        ResourceSelector {
            environments: token.environments.clone(),
            owners: token.owners.clone(),
            ..ResourceSelector::default()
        }
    })
}

/// Returns the selector for the user's filter, restricted to the token's limits.
pub(super) fn requested_selector(request: &PageRequest, state: &State) -> ResourceSelector {
    let limits = token_limits(request, state);
    let only_mine = is_mine_checked(request);
    let mut owners = match request.param("owner") {
        "" if !only_mine => return limits,
        "" => user_owner_names(request, state).map(str::to_owned).collect(),
        owner => vec![owner.to_owned()],
    };
    owners.retain(|owner| {
        list_matches(&limits.owners, owner) && (!only_mine || belongs_to_user(request, state, owner))
    });
    if owners.is_empty() {
        // An empty list would match every owner. The empty name matches none.
        owners.push(String::new());
    }
    ResourceSelector { owners, ..limits }
}

pub(super) fn matches_severity(request: &PageRequest, severity: Severity) -> bool {
    let selected = request.param("severity");
    selected.is_empty() || selected == severity.as_str()
}

pub(super) fn is_set(request: &PageRequest) -> bool {
    is_mine_checked(request) || !request.param("owner").is_empty() || !request.param("severity").is_empty()
}

/// Returns the URL of `path` with the user's filter. `overrides` replaces the parameters of the same name.
pub(super) fn filtered_url(request: &PageRequest, path: &str, overrides: &[(&str, &str)]) -> String {
    let unchanged =
        FILTER_PARAMS.into_iter().filter(|field| overrides.iter().all(|(other, _)| other != field));
    let unchanged = unchanged.map(|field| (field, request.param(field)));
    let params: Vec<_> =
        unchanged.chain(overrides.iter().copied()).filter(|(_, value)| !value.is_empty()).collect();
    match serde_urlencoded::to_string(params).unwrap_or_default() {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// Renders the filter form for the page at `path`.
pub(super) fn render_form(request: &PageRequest, path: &str, extra_fields: &Html) -> Html {
    // `done` is not a filter: it names the change that the user has just made.
    let is_filtered = request.query.iter().any(|(field, value)| field != "done" && !value.is_empty());
    let form = html! {
        form.search role="search" action=(path) {
            (extra_fields)
            label { "Owner " input name="owner" value=(request.param("owner")); }
            label {
                "Severity "
                select name="severity" {
                    option value="" { "any" }
                    @for severity in Severity::ALL.map(Severity::as_str) { option selected[request.param("severity") == severity] { (severity) } }
                }
            }
            label { input type="checkbox" name="mine" value="1" checked[is_mine_checked(request)]; " Mine" }
            button { "Filter" }
            @if is_filtered { a href=(path) { "Show all" } }
        }
    };
    foldable_filters(is_filtered || path != crate::HOME, &form)
}
