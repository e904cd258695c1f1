//! The navigation menu: a row with the most used pages, and a "More" dropdown with all pages by group.

use api::resource::Kind;
use maud::{Markup, html};
use node::auth::permission::Action;

use crate::{HOME, components::words, request::PageRequest};

/// These two pages require permission to read the audit log.
const AUDIT: &str = "/ui/audit";
const EVIDENCE: &str = "/ui/evidence";
const WATCH: [(&str, &str); 6] = [
    (HOME, "Now"),
    ("/ui/findings", "Findings"),
    ("/ui/timeline", "Calendar"),
    (AUDIT, "Audit"),
    (EVIDENCE, "Evidence"),
    ("/ui/cluster", "Cluster"),
];
const ACTIVITY: [(&str, &str); 4] = [
    ("/ui/rotations", "Rotations"),
    ("/ui/revocations", "Revocations"),
    ("/ui/grants", "Break-glass"),
    ("/ui/leases", "Leases"),
];
/// The pages in the top row, to which the current page is added. Narrow screens show only the first and the current.
const ROW: [&str; 6] = [HOME, "/ui/timeline", AUDIT, "/ui/credentials", "/ui/revocations", "/ui/grants"];

struct Entry {
    path: String,
    name: String,
}

pub(super) fn menu(request: &PageRequest, count: usize) -> Markup {
    let path = request.address.split('?').next().unwrap_or(HOME);
    let is_current =
        |it: &Entry| it.path == path || it.path != HOME && path.starts_with(&format!("{}/", it.path));
    let groups = groups(request);
    html! {
        nav.menu aria-label="Pages" {
            @for (_, entries) in &groups {
                span.group {
                    @for it in entries.iter().filter(|it| is_current(it) || ROW.contains(&it.path.as_str())) {
                        a href=(it.path) aria-current=[is_current(it).then_some("page")] {
                            (it.name) @if it.path == HOME { (counter(count)) }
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
                            ul aria-label=(name) { @for it in entries { li { a href=(it.path) { (it.name) } } } }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the number of causes that need attention.
pub(super) fn counter(count: usize) -> Markup {
    html! {
        span.n id="count" data-count=(count) hidden[count == 0] {
            span.hidden { ", to look into: " } (count)
        }
    }
}

fn groups(request: &PageRequest) -> [(&'static str, Vec<Entry>); 3] {
    let entries = |pages: &[(&str, &str)]| -> Vec<Entry> {
        let allowed = pages
            .iter()
            .filter(|(path, _)| ![AUDIT, EVIDENCE].contains(path) || request.may(Action::ReadAudit));
        allowed.map(|(path, name)| Entry { path: (*path).to_owned(), name: (*name).to_owned() }).collect()
    };
    let kinds = Kind::ALL.map(|kind| {
        let plural = kind.plural();
        let (first, rest) = plural.split_at(1);
        Entry { path: format!("/ui/{plural}"), name: words(first) + rest }
    });
    [("Watch", entries(&WATCH)), ("Resources", kinds.into()), ("Activity", entries(&ACTIVITY))]
}
