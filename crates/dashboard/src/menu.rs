//! The sidebar. On a narrow screen it is a popover, which works without scripts.

mod icons;

use document::kind::Kind;
pub(super) use icons::render_icon;
use maud::{Html, html};
use node::auth::permission::Action;

use crate::{HOME, causes, filter, forms::capitalize, request::PageRequest};

/// The pages that not every role may read.
const RESTRICTED_PAGES: [(&str, Action); 4] = [
    ("/ui/approvals", Action::DecideApproval),
    ("/ui/tokens", Action::ListTokens),
    ("/ui/audit", Action::ReadAudit),
    ("/ui/evidence", Action::ReadAudit),
];
/// The pages that are always listed. All others are under "More".
const MAIN_PAGES: [(&str, &str); 8] = [
    (HOME, "Overview"),
    ("/ui/credentials", "Credentials"),
    ("/ui/targets", "Targets"),
    ("/ui/consumers", "Consumers"),
    ("/ui/rotations", "Rotations"),
    ("/ui/revocations", "Revocations"),
    ("/ui/leaks", "Leaks"),
    ("/ui/audit", "Audit log"),
];
/// The remaining pages, apart from the lists of resources.
const OTHER_PAGES: [(&str, &str); 9] = [
    ("/ui/grants", "Break-glass"),
    ("/ui/timeline", "Calendar"),
    ("/ui/cluster", "Cluster"),
    ("/ui/evidence", "Evidence"),
    ("/ui/findings", "Findings"),
    ("/ui/approvals", "Gate calls"),
    ("/ui/leases", "Leases"),
    ("/ui/manual", "Manual"),
    ("/ui/tokens", "Tokens"),
];

pub(super) struct MenuEntry {
    pub(super) path: String,
    pub(super) name: String,
}

impl MenuEntry {
    fn is_main(&self) -> bool {
        MAIN_PAGES.iter().any(|(path, _)| *path == self.path)
    }

    fn is_parent_of(&self, path: &str) -> bool {
        self.path != HOME && path.strip_prefix(&self.path).is_some_and(|rest| rest.starts_with('/'))
    }
}

/// Renders the product's name and logo as a link to the home page.
pub(super) fn render_brand() -> Html {
    html! { a.brand href=(HOME) { img src="/ui/icon.svg" alt="" width="24" height="24"; span { "Revolve" } } }
}

pub(super) fn render_menu(request: &PageRequest, attention_count: usize) -> Html {
    let is_current = |entry: &MenuEntry| entry.path == request.path() || entry.is_parent_of(request.path());
    let (main, more): (Vec<_>, Vec<_>) = allowed_entries(request).into_iter().partition(MenuEntry::is_main);
    let render_list = |entries: &[MenuEntry]| {
        html! {
            ul {
                @for entry in entries {
                    li { a href=(entry.path) aria-current=[is_current(entry).then_some("page")] {
                        (render_icon(entry.path.rsplit('/').next().unwrap_or_default()))
                        (entry.name) @if entry.path == HOME { (render_attention_count(attention_count)) }
                    } }
                }
            }
        }
    };
    html! {
        button.menu-toggle type="button" popovertarget="menu" aria-label="Menu" { (render_icon("menu")) }
        nav.menu id="menu" popover="auto" aria-label="Pages" {
            (render_list(&main))
            details open[more.iter().any(is_current)] { summary { (render_icon("more")) "More" } (render_list(&more)) }
            form.me method="post" action="/ui/leave" {
                span { (request.caller.principal) " (" (request.caller.role.as_str()) ")" }
                button id="exact-times" type="button" aria-pressed="false" { "Exact times" }
                button { "Sign out" }
            }
        }
    }
}

/// Renders the link from a detail page to its list.
pub(super) fn render_parent_link(request: &PageRequest) -> Html {
    let parent = allowed_entries(request).into_iter().find(|entry| entry.is_parent_of(request.path()));
    html! { @if let Some(parent) = parent { a.parent href=(parent.path) { (render_icon("back")) (parent.name) } } }
}

/// Renders the number of causes that need attention.
pub(super) fn render_attention_count(count: usize) -> Html {
    html! {
        span.n id="count" data-count=(count) hidden[count == 0] {
            span.hidden { ", issues that need attention: " } (count)
        }
    }
}

/// Returns the pages that the user may read: the main ones, and then the others by name.
pub(super) fn allowed_entries(request: &PageRequest) -> Vec<MenuEntry> {
    let pages = MAIN_PAGES.into_iter().chain(OTHER_PAGES);
    let pages = pages.map(|(path, name)| MenuEntry { path: path.to_owned(), name: name.to_owned() });
    let kinds = Kind::ALL.into_iter().map(Kind::plural);
    let kinds = kinds.map(|plural| MenuEntry { path: format!("/ui/{plural}"), name: capitalize(&plural) });
    let mut entries: Vec<_> = pages.chain(kinds.filter(|entry| !entry.is_main())).collect();
    entries[MAIN_PAGES.len()..].sort_by(|one, other| one.name.cmp(&other.name));
    entries.retain(|entry| {
        RESTRICTED_PAGES.iter().all(|(path, action)| *path != entry.path || request.is_allowed(*action))
    });
    entries
}

/// Returns the number of causes that need attention.
pub(super) fn attention_count(request: &PageRequest) -> usize {
    let summary = causes::local_summary(request, &filter::token_limits(request, &request.local_state()));
    summary.map_or(0, |summary| summary.causes.iter().filter(|cause| cause.needs_attention()).count())
}
