//! The navigation menu: a row with the most used pages, and a "More" dropdown with all pages by group.

use api::resource::Kind;
use maud::{Markup, html};
use node::auth::permission::Action;

use crate::{HOME, causes, components::camel_case_to_words, filter, request::PageRequest};

/// These two pages require permission to read the audit log.
const AUDIT_PATH: &str = "/ui/audit";
const EVIDENCE_PATH: &str = "/ui/evidence";
const WATCH_PAGES: [(&str, &str); 6] = [
    (HOME, "Now"),
    ("/ui/findings", "Findings"),
    ("/ui/timeline", "Calendar"),
    (AUDIT_PATH, "Audit"),
    (EVIDENCE_PATH, "Evidence"),
    ("/ui/cluster", "Cluster"),
];
const ACTIVITY_PAGES: [(&str, &str); 4] = [
    ("/ui/rotations", "Rotations"),
    ("/ui/revocations", "Revocations"),
    ("/ui/grants", "Break-glass"),
    ("/ui/leases", "Leases"),
];
/// The pages in the top row, to which the current page is added. Narrow screens show only the first and the current.
const TOP_ROW_PATHS: [&str; 6] =
    [HOME, "/ui/timeline", AUDIT_PATH, "/ui/credentials", "/ui/revocations", "/ui/grants"];

struct MenuEntry {
    path: String,
    name: String,
}

pub(super) fn render_menu(request: &PageRequest, count: usize) -> Markup {
    let path = request.path_and_query.split('?').next().unwrap_or(HOME);
    let is_current = |entry: &MenuEntry| {
        entry.path == path || entry.path != HOME && path.starts_with(&format!("{}/", entry.path))
    };
    let groups = menu_groups(request);
    html! {
        nav.menu aria-label="Pages" {
            @for (_, entries) in &groups {
                span.group {
                    @for entry in entries.iter().filter(|entry| is_current(entry) || TOP_ROW_PATHS.contains(&entry.path.as_str())) {
                        a href=(entry.path) aria-current=[is_current(entry).then_some("page")] {
                            (entry.name) @if entry.path == HOME { (render_attention_count(count)) }
                        }
                    }
                }
            }
            details id="more" {
                summary { "More" }
                div.groups {
                    @for (name, entries) in &groups {
                        div {
                            b { (name) }
                            ul aria-label=(name) { @for entry in entries { li { a href=(entry.path) { (entry.name) } } } }
                        }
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
            span.hidden { ", to look into: " } (count)
        }
    }
}

fn menu_groups(request: &PageRequest) -> [(&'static str, Vec<MenuEntry>); 3] {
    let entries = |pages: &[(&str, &str)]| -> Vec<MenuEntry> {
        let allowed = pages.iter().filter(|(path, _)| {
            ![AUDIT_PATH, EVIDENCE_PATH].contains(path) || request.is_allowed(Action::ReadAudit)
        });
        allowed.map(|(path, name)| MenuEntry { path: (*path).to_owned(), name: (*name).to_owned() }).collect()
    };
    let kinds = Kind::ALL.map(|kind| {
        let plural = kind.plural();
        let (first, rest) = plural.split_at(1);
        MenuEntry { path: format!("/ui/{plural}"), name: camel_case_to_words(first) + rest }
    });
    [("Watch", entries(&WATCH_PAGES)), ("Resources", kinds.into()), ("Activity", entries(&ACTIVITY_PAGES))]
}

/// Returns the number of causes that need attention.
pub(super) fn attention_count(request: &PageRequest) -> usize {
    let summary = causes::local_summary(request, &filter::token_limits(request, &request.local_state()));
    summary.map_or(0, |summary| summary.causes.iter().filter(|cause| cause.needs_attention()).count())
}
