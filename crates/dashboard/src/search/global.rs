//! The search box in the header, which finds resources of every kind, records by their id, and pages.

use document::{FieldError, kind::Kind};
use maud::{Html, html};
use model::{State, time::Time};

use super::{
    SearchFilter, contains_ignore_case,
    credentials::{PageWindow, SortOrder, find_credentials},
    scan_state,
};
use crate::{
    error::PageResult,
    layout::render_page,
    menu::{allowed_entries, render_icon},
    request::PageRequest,
};

pub(crate) const PATH: &str = "/ui/search";
const MAX_RESULTS_PER_KIND: usize = 6;

struct SearchResult {
    url: String,
    name: String,
    kind: &'static str,
}

pub(crate) fn render_search_box(request: &PageRequest) -> Html {
    html! {
        form.global-search role="search" aria-label="Everything" action=(PATH) {
            (render_icon("search"))
            input id="global-search" name="q" type="search" value=[(request.path() == PATH).then(|| request.param("q"))]
                aria-label="Search everything" placeholder="Search" aria-keyshortcuts="/ Control+K" autocomplete="off";
            kbd aria-hidden="true" { "/" }
            div id="suggestions" aria-live="polite" {}
        }
    }
}

pub(crate) async fn results_page(request: PageRequest) -> PageResult {
    let state = request.state().await?;
    let (filter, now) = (SearchFilter::from_request(&request, &state)?, request.now);
    let query = request.param("q").to_lowercase();
    let mut results = Vec::from_iter(find_record(&state, &query));
    if !query.is_empty() {
        let text = query.clone();
        results.extend(scan_state(&state, move |state| find_resources(state, &filter, &text, now)).await??);
        results.extend(find_pages(&request, &query));
    }
    results.sort_by_key(|result| !result.name.eq_ignore_ascii_case(&query));
    let body = html! {
        ul.results {
            @for result in &results {
                @let segment_after_ui = result.url.split(['/', '?']).nth(2).unwrap_or("ui");
                li { a href=(result.url) {
                    (render_icon(segment_after_ui)) (result.name) " " small { (result.kind) }
                } }
            }
            @if results.is_empty() { li.plain { "Nothing matches. Search for a name, user, owner, label or id." } }
        }
    };
    render_page(&request, "Search", &body)
}

fn find_record(state: &State, id: &str) -> Option<SearchResult> {
    let grant = id.parse().ok().and_then(|id| state.grants().get(&id));
    let candidates = [
        ("rotation", id.parse().is_ok_and(|id| state.rotations().contains(&id))),
        ("revocation", id.parse().is_ok_and(|id| state.revocations().contains(&id))),
        ("leak", id.parse().is_ok_and(|id| state.incidents().contains(&id))),
        ("lease", grant.is_some_and(|grant| grant.lease.is_some())),
        ("grant", grant.is_some()),
    ];
    let (kind, _) = candidates.into_iter().find(|(_, exists)| *exists)?;
    Some(SearchResult { url: format!("/ui/{kind}s/{id}"), name: id.to_owned(), kind })
}

fn find_resources(
    state: &State,
    filter: &SearchFilter,
    query: &str,
    now: Time,
) -> Result<Vec<SearchResult>, FieldError> {
    let (mut kinds, mut results) = (Kind::ALL, Vec::new());
    kinds.sort_by_key(|kind| *kind != Kind::Credential);
    for kind in kinds {
        let mut names = matching_names(state, filter, kind, query, now)?;
        names.sort_by_key(|name| name != query);
        let (plural, has_more, kind) = (kind.plural(), names.len() > MAX_RESULTS_PER_KIND, kind.as_str());
        for name in names.into_iter().take(MAX_RESULTS_PER_KIND) {
            results.push(SearchResult { url: format!("/ui/{plural}/{name}"), name, kind });
        }
        if has_more {
            let params =
                serde_urlencoded::to_string([("q", query)]).expect("string pairs can always be encoded");
            let (url, name) = (format!("/ui/{plural}?{params}"), format!("All matching {plural}"));
            results.push(SearchResult { url, name, kind: "list" });
        }
    }
    Ok(results)
}

/// Returns the first matches, with one extra to show that there are more. A match that equals `query` is always included.
fn matching_names(
    state: &State,
    filter: &SearchFilter,
    kind: Kind,
    query: &str,
    now: Time,
) -> Result<Vec<String>, FieldError> {
    let count = std::cell::Cell::new(0);
    let is_wanted = |name: &str| count.get() <= MAX_RESULTS_PER_KIND || name == query;
    let counted = |name: &str| {
        count.set(count.get() + 1);
        name.to_owned()
    };
    Ok(if kind == Kind::Credential {
        let all = PageWindow { skip: 0, after: String::new(), take: usize::MAX };
        let names = find_credentials(state, filter, SortOrder::parse("name"), &all, now).names;
        names.iter().filter(|name| is_wanted(name.as_str())).map(|name| counted(name.as_str())).collect()
    } else if kind == Kind::Identity {
        let rows = state.identities().values();
        let rows = rows.filter(|row| is_wanted(row.name.as_str()) && filter.matches_identity(state, row));
        rows.map(|row| counted(row.name.as_str())).collect()
    } else {
        let is_match = |name: &str| is_wanted(name) && filter.matches_resource(state, kind, name);
        kind.list_wanted(state, "", now, is_match)?.map(|(name, _)| counted(&name)).collect()
    })
}

fn find_pages(request: &PageRequest, query: &str) -> Vec<SearchResult> {
    let pages = allowed_entries(request).into_iter();
    let pages = pages.map(|entry| SearchResult { url: entry.path, name: entry.name, kind: "page" });
    let manual = help_pages::PAGES.iter().map(|page| SearchResult {
        url: format!("/ui/manual/{}", page.path),
        name: page.title.to_owned(),
        kind: "manual",
    });
    let is_match =
        |page: &SearchResult| query.split_whitespace().all(|word| contains_ignore_case(&page.name, word));
    pages.chain(manual).filter(is_match).take(MAX_RESULTS_PER_KIND).collect()
}
