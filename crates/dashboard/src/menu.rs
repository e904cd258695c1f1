//! The sidebar, which lists all pages by group. On a narrow screen it is a popover, which works without scripts.

mod icons;

use document::kind::Kind;
use maud::{Markup, html};
use node::auth::permission::Action;

use crate::{HOME, causes, components::camel_case_to_words, filter, request::PageRequest};

/// The pages that not every role may read.
const RESTRICTED_PAGES: [(&str, Action); 4] = [
    ("/ui/approvals", Action::DecideApproval),
    ("/ui/tokens", Action::ListTokens),
    ("/ui/audit", Action::ReadAudit),
    ("/ui/evidence", Action::ReadAudit),
];
const MONITOR_PAGES: &[(&str, &str)] =
    &[(HOME, "Overview"), ("/ui/findings", "Findings"), ("/ui/timeline", "Calendar")];
const ACTIVITY_PAGES: &[(&str, &str)] = &[
    ("/ui/rotations", "Rotations"),
    ("/ui/revocations", "Revocations"),
    ("/ui/leaks", "Leaks"),
    ("/ui/grants", "Break-glass"),
    ("/ui/approvals", "Gate calls"),
    ("/ui/leases", "Leases"),
];
const ADMINISTRATION_PAGES: &[(&str, &str)] = &[
    ("/ui/tokens", "Tokens"),
    ("/ui/audit", "Audit log"),
    ("/ui/evidence", "Evidence"),
    ("/ui/cluster", "Cluster"),
    ("/ui/manual", "Manual"),
];

struct MenuEntry {
    path: String,
    name: String,
}

/// Renders the product's name and logo as a link to the home page.
pub(super) fn render_brand() -> Markup {
    html! { a.brand href=(HOME) { img src="/ui/icon.svg" alt="" width="24" height="24"; "Revolve" } }
}

pub(super) fn render_menu(request: &PageRequest, count: usize) -> Markup {
    let path = request.path_and_query.split('?').next().unwrap_or(HOME);
    let is_current = |entry: &MenuEntry| {
        entry.path == path || entry.path != HOME && path.starts_with(&format!("{}/", entry.path))
    };
    html! {
        button.menu-toggle type="button" popovertarget="menu" { (icons::render_icon("menu")) "Menu" }
        nav.menu id="menu" popover="auto" aria-label="Pages" {
            @for (name, entries) in &menu_groups(request) {
                b aria-hidden="true" { (name) }
                ul aria-label=(name) {
                    @for entry in entries {
                        li { a href=(entry.path) aria-current=[is_current(entry).then_some("page")] {
                            (icons::render_icon(entry.path.rsplit('/').next().unwrap_or_default()))
                            (entry.name) @if entry.path == HOME { (render_attention_count(count)) }
                        } }
                    }
                }
            }
        }
    }
}

/// Renders the number of causes that need attention.
pub(super) fn render_attention_count(count: usize) -> Markup {
    html! {
        span.n id="count" data-count=(count) hidden[count == 0] {
            span.hidden { ", issues that need attention: " } (count)
        }
    }
}

fn menu_groups(request: &PageRequest) -> [(&'static str, Vec<MenuEntry>); 4] {
    let entries = |pages: &[(&str, &str)]| -> Vec<MenuEntry> {
        let allowed = pages.iter().filter(|(path, _)| {
            RESTRICTED_PAGES
                .iter()
                .all(|(restricted, action)| restricted != path || request.is_allowed(*action))
        });
        allowed.map(|(path, name)| MenuEntry { path: (*path).to_owned(), name: (*name).to_owned() }).collect()
    };
    let kinds = Kind::ALL.map(|kind| {
        let plural = kind.plural();
        let (first, rest) = plural.split_at(1);
        MenuEntry { path: format!("/ui/{plural}"), name: camel_case_to_words(first) + rest }
    });
    let mut kinds = Vec::from(kinds);
    kinds.sort_by_key(|entry| (entry.path != "/ui/credentials", entry.path != "/ui/targets"));
    [
        ("Monitor", entries(MONITOR_PAGES)),
        ("Activity", entries(ACTIVITY_PAGES)),
        ("Resources", kinds),
        ("Administration", entries(ADMINISTRATION_PAGES)),
    ]
}

/// Returns the number of causes that need attention.
pub(super) fn attention_count(request: &PageRequest) -> usize {
    let summary = causes::local_summary(request, &filter::token_limits(request, &request.local_state()));
    summary.map_or(0, |summary| summary.causes.iter().filter(|cause| cause.needs_attention()).count())
}
