//! The navigation: the pages used most in a row, and all of them by group below "More".

use api::resource::Kind;
use maud::{Markup, html};

use super::{HOME, components::words, request::PageRequest};
use crate::auth::permission::Action;

/// Not everybody may read these two.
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
/// The row. The current page joins it, and a narrow screen shows only that and the first.
const ROW: [&str; 6] = [HOME, "/ui/timeline", AUDIT, "/ui/credentials", "/ui/revocations", "/ui/grants"];

struct Entry {
    path: String,
    name: String,
}

pub(super) fn menu(visit: &PageRequest, count: usize) -> Markup {
    let path = visit.address.split('?').next().unwrap_or(HOME);
    let is_here =
        |it: &Entry| it.path == path || it.path != HOME && path.starts_with(&format!("{}/", it.path));
    let groups = groups(visit);
    html! {
        nav.menu aria-label="Pages" {
            @for (_, entries) in &groups {
                span.group {
                    @for it in entries.iter().filter(|it| is_here(it) || ROW.contains(&it.path.as_str())) {
                        a href=(it.path) aria-current=[is_here(it).then_some("page")] {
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

/// How many causes need a person.
pub(super) fn counter(count: usize) -> Markup {
    html! {
        span.n id="count" data-count=(count) hidden[count == 0] {
            span.hidden { ", to look into: " } (count)
        }
    }
}

fn groups(visit: &PageRequest) -> [(&'static str, Vec<Entry>); 3] {
    let listed = |places: &[(&str, &str)]| -> Vec<Entry> {
        let allowed = places
            .iter()
            .filter(|(path, _)| ![AUDIT, EVIDENCE].contains(path) || visit.may(Action::ReadAudit));
        allowed.map(|(path, name)| Entry { path: (*path).to_owned(), name: (*name).to_owned() }).collect()
    };
    let kinds = Kind::ALL.map(|kind| {
        let plural = kind.plural();
        let (first, rest) = plural.split_at(1);
        Entry { path: format!("/ui/{plural}"), name: words(first) + rest }
    });
    [("Watch", listed(&WATCH)), ("Resources", kinds.into()), ("Activity", listed(&ACTIVITY))]
}
