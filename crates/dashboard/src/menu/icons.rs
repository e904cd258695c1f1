//! The icons of the pages. They are inline, because the content security policy forbids `data:` URLs.

use maud::{Html, html};

/// Renders the icon of the page whose path ends in `segment`. A page without an icon of its own gets a box.
pub(crate) fn render_icon(segment: &str) -> Html {
    let outline = match segment {
        "menu" => "M3 5h14M3 10h14M3 15h14",
        "more" => "M5 8l5 5 5-5",
        "back" => "M12 5l-5 5 5 5",
        "filter" => "M3 4h14l-5.5 7v5l-3 1v-6z",
        "search" => "M3 9a6 6 0 1 0 12 0a6 6 0 1 0 -12 0M13.5 13.5L17 17",
        "ui" => "M3 3h6v8H3zM12 3h5v4h-5zM12 10h5v7h-5zM3 14h6v3H3z",
        "findings" => "M10 3l8 14H2zM10 8v4M10 14.5v.1",
        "timeline" => "M3 4h14v13H3zM3 8h14M7 2v4M13 2v4",
        "rotations" => "M17 10a7 7 0 1 1-2.5-5.4L17 7M17 3v4h-4",
        "revocations" => "M3 10a7 7 0 1 0 14 0a7 7 0 1 0 -14 0M5 5l10 10",
        "leaks" => "M10 2c3 4 5.5 7 5.5 10a5.5 5.5 0 0 1-11 0c0-3 2.5-6 5.5-10z",
        "grants" => "M11 2L4 11h5l-1 7 8-10h-5z",
        "leases" => "M3 10a7 7 0 1 0 14 0a7 7 0 1 0 -14 0M10 6v4l3 2",
        "credentials" => "M3 14a3 3 0 1 0 6 0a3 3 0 1 0 -6 0M8.2 11.8L17 3M14 6l2.5 2.5M11.5 8.5l2 2",
        "targets" => "M4 5c0-3 12-3 12 0s-12 3-12 0v10c0 3 12 3 12 0V5M4 10c0 3 12 3 12 0",
        "identities" => "M7 6a3 3 0 1 0 6 0a3 3 0 1 0 -6 0M4 17c0-7 12-7 12 0",
        "stores" => "M3 4h14v4H3zM4 8v9h12V8M8 11h4",
        "schedules" => "M3 9V6h14l-3-3M17 11v3H3l3 3",
        "consumers" => "M7 2v4M13 2v4M5 6h10v3a5 5 0 0 1-10 0zM10 14v4",
        "templates" => "M3 3h14v14H3zM3 8h14M8 8v9",
        "notifications" => "M3 14h14l-2-3V8a5 5 0 0 0-10 0v3zM8 17h4",
        "policies" => "M10 2l7 3c0 7-2 10-7 13-5-3-7-6-7-13z",
        "freezes" => "M10 2v16M3 6l14 8M17 6L3 14",
        "sign-ins" => "M11 3h6v14h-6M3 10h9M9 7l3 3-3 3",
        "approvals" => "M3 10a7 7 0 1 0 14 0a7 7 0 1 0 -14 0M7 10l2 2 4-4",
        "tokens" => "M2 5h16v10H2zM5 9h4M5 12h7",
        "manual" => "M10 5C8 3 5 3 2 4v12c3-1 6-1 8 1 2-2 5-2 8-1V4c-3-1-6-1-8 1v12",
        "audit" => "M7 5h10M7 10h10M7 15h10M3 5h1M3 10h1M3 15h1",
        "evidence" => "M4 2h8l4 4v12H4zM7 11l2 2 4-4",
        "cluster" => "M3 3h14v6H3zM3 11h14v6H3zM6 6h1M6 14h1",
        _ => "M10 2l7 4v8l-7 4-7-4V6zM3 6l7 4 7-4M10 10v8",
    };
    html! { svg.icon viewBox="0 0 20 20" aria-hidden="true" { path d=(outline) {} } }
}
