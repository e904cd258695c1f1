//! Narrows revocations and the calendar to some owners: by `?owner=NAME`, by `?mine=1`, and by the limits of the token.

use std::collections::{BTreeSet, HashSet};

use maud::{Markup, html};
use model::State;

use super::{request::PageRequest, search};

/// The owners whose things are shown; `None` for everybody.
pub(super) fn wanted(visit: &PageRequest, state: &State) -> Option<BTreeSet<String>> {
    let (named, is_mine) = (visit.asked("owner"), !visit.asked("mine").is_empty());
    let limit = limit(visit, state);
    let mut owners: HashSet<&str> = if !named.is_empty() {
        HashSet::from([named])
    } else if is_mine {
        let all = state.identities().values().map(|row| row.owner.as_str());
        all.chain([visit.caller.principal.as_str()]).collect()
    } else if limit.is_empty() {
        return None;
    } else {
        limit.iter().map(String::as_str).collect()
    };
    owners.retain(|owner| may_see(visit, state, owner) && (!is_mine || search::mine(visit, state, owner)));
    Some(owners.into_iter().map(str::to_owned).collect())
}

pub(super) fn may_see(visit: &PageRequest, state: &State, owner: &str) -> bool {
    let limit = limit(visit, state);
    limit.is_empty() || limit.iter().any(|it| it == owner)
}

/// The owners that the reader's token is limited to; empty for none.
pub(super) fn limit<'a>(visit: &PageRequest, state: &'a State) -> &'a [String] {
    state.tokens().get(&visit.caller.token).map_or(&[], |token| token.owners.as_slice())
}

/// `kept` names the parameters of the page that the form passes on.
pub(super) fn form(visit: &PageRequest, kept: &[&str]) -> Markup {
    html! {
        form.search role="search" aria-label="Filter by owner" {
            @for name in kept.iter().filter(|name| !visit.asked(name).is_empty()) {
                input type="hidden" name=(name) value=(visit.asked(name));
            }
            label { "Owner " input name="owner" value=(visit.asked("owner")); }
            label { input type="checkbox" name="mine" value="1" checked[!visit.asked("mine").is_empty()]; " Mine" }
            button { "Show" }
        }
    }
}

/// An address with the reader's filter and `more` parameters. Empty values are left out.
pub(super) fn address(visit: &PageRequest, path: &str, more: &[(&str, &str)]) -> String {
    let filter = ["owner", "mine"].map(|name| (name, visit.asked(name)));
    let pairs: Vec<_> = more.iter().copied().chain(filter).filter(|(_, value)| !value.is_empty()).collect();
    let query = serde_urlencoded::to_string(pairs).expect("pairs of texts can be encoded");
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}
