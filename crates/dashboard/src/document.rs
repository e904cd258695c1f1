//! The HTML document around every page.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use maud::{DOCTYPE, Html, html};

use crate::menu::render_brand;

/// Renders a page without navigation, for sign-in and errors.
pub(super) fn render_bare_page(status: StatusCode, title: &str, body: &Html) -> Response {
    let inner = html! {
        header { (render_brand()) }
        main.narrow id="main" tabindex="-1" { h1 { (title) } (body) }
    };
    render_html_document(status, title, &inner)
}

pub(super) fn render_html_document(status: StatusCode, title: &str, inner: &Html) -> Response {
    let version = node::version::current_version();
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Revolve" }
                link rel="stylesheet" href={ "/ui/style.css?" (version) };
                link rel="icon" href="/ui/icon.svg";
                script type="module" src={ "/ui/script.js?" (version) } {}
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                (inner)
                p.copied role="status" {}
            }
        }
    };
    html_response(status, page)
}

pub(super) fn html_response(status: StatusCode, page: Html) -> Response {
    (
        status,
        [(header::CONTENT_TYPE, "text/html; charset=utf-8")],
        replace_invisible_chars(&page.into_string()),
    )
        .into_response()
}

/// Replaces characters that hide or reorder text, so that a crafted reason cannot mislead an approver.
fn replace_invisible_chars(page: &str) -> String {
    page.replace(|c| matches!(c, '\u{200b}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'), "\u{fffd}")
}
