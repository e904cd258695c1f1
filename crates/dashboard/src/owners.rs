//! The owner filter of the revocation and calendar pages: `?owner=NAME`, `?mine=1` and the token's limits.

use std::collections::{BTreeSet, HashSet};

use maud::{Html, html};
use model::State;

use crate::{causes::list_matches, components::foldable_filters, request::PageRequest};

/// Returns the owners to show in lower case, or `None` for all owners. Test an owner with [`is_selected`].
pub(super) fn selected_owners(request: &PageRequest, state: &State) -> Option<BTreeSet<String>> {
    let (named, is_mine) = (request.param("owner"), is_mine_checked(request));
    let limit = token_owners(request, state);
    let mut owners: HashSet<&str> = if !named.is_empty() {
        HashSet::from([named])
    } else if is_mine {
        let all = state.identities().values().map(|row| row.owner.as_str());
        all.chain([request.caller.principal.as_str()]).collect()
    } else if limit.is_empty() {
        return None;
    } else {
        limit.iter().map(String::as_str).collect()
    };
    owners.retain(|owner| {
        may_see(request, state, owner) && (!is_mine || belongs_to_user(request, state, owner))
    });
    Some(owners.into_iter().map(str::to_lowercase).collect())
}

/// Whether `owner` is in a result of [`selected_owners`], ignoring case.
pub(super) fn is_selected(selected: Option<&BTreeSet<String>>, owner: &str) -> bool {
    selected.is_none_or(|owners| owners.contains(&owner.to_lowercase()))
}

/// Whether the request selects only the user's own rows.
pub(super) fn is_mine_checked(request: &PageRequest) -> bool {
    !matches!(request.param("mine"), "" | "0")
}

/// Whether the token's limits include `owner`. Like the check of changes, this ignores case.
pub(super) fn may_see(request: &PageRequest, state: &State, owner: &str) -> bool {
    list_matches(token_owners(request, state), owner)
}

/// Returns the owners that the user's token is limited to. Empty if the token has no such limit.
pub(super) fn token_owners<'a>(request: &PageRequest, state: &'a State) -> &'a [String] {
    state.tokens().get(&request.caller.token).map_or(&[], |token| token.owners.as_slice())
}

/// Renders the filter form. `preserved` names the query parameters to carry over as hidden fields.
pub(super) fn render_form(request: &PageRequest, preserved: &[&str]) -> Html {
    let form = html! {
        form.search role="search" aria-label="Filter by owner" {
            @for name in preserved.iter().filter(|name| !request.param(name).is_empty()) {
                input type="hidden" name=(name) value=(request.param(name));
            }
            label { "Owner " input name="owner" value=(request.param("owner")); }
            label { input type="checkbox" name="mine" value="1" checked[is_mine_checked(request)]; " Mine" }
            button { "Filter" }
        }
    };
    foldable_filters(true, &form)
}

/// Returns the URL of `path` with the user's filter and the `extra` parameters. Empty values are omitted.
pub(super) fn filtered_url(request: &PageRequest, path: &str, extra: &[(&str, &str)]) -> String {
    let filter = ["owner", "mine"].map(|name| (name, request.param(name)));
    let pairs: Vec<_> = extra.iter().copied().chain(filter).filter(|(_, value)| !value.is_empty()).collect();
    let query = serde_urlencoded::to_string(pairs).expect("string pairs can always be encoded");
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

/// Whether `owner` is the user's name, one of their sign-in groups, or an owner that their token is limited to.
pub(super) fn belongs_to_user(request: &PageRequest, state: &State, owner: &str) -> bool {
    user_owner_names(request, state).any(|name| eq_ignore_case(owner, name))
}

pub(super) fn user_owner_names<'a>(
    request: &'a PageRequest,
    state: &'a State,
) -> impl Iterator<Item = &'a str> {
    let token = state.tokens().get(&request.caller.token);
    let others = token.into_iter().flat_map(|token| {
        let scoped = token.scoped_roles.iter().flat_map(|role| &role.owners);
        token.owners.iter().chain(scoped).chain(token.groups())
    });
    std::iter::once(&request.caller.principal).chain(others).map(String::as_str)
}

pub(super) fn eq_ignore_case(one: &str, other: &str) -> bool {
    if one.is_ascii() { one.eq_ignore_ascii_case(other) } else { one.to_lowercase() == other.to_lowercase() }
}
