//! The embedded manual, rendered from Markdown.

use std::collections::HashMap;

use axum::extract::Path;
use help_pages::{ManualPage, PAGES};
use maud::{Html, html};
use pulldown_cmark::{Event, HeadingLevel, Options, Parser, Tag, TagEnd};

use crate::{
    error::{PageError, PageResult},
    layout::render_page,
    request::PageRequest,
};

pub(super) async fn contents_page(request: PageRequest) -> PageResult {
    let query = request.param("q").to_lowercase();
    let is_match = |page: &&ManualPage| {
        let text = page.text.to_lowercase();
        query.split_whitespace().all(|word| text.contains(word))
    };
    let pages: Vec<&ManualPage> = PAGES.iter().filter(is_match).collect();
    let body = html! {
        form.search role="search" action="/ui/manual" {
            span.field { label for="q" { "Search the manual" } input id="q" name="q" type="search" value=(request.param("q")); }
            button { "Search" }
        }
        @if pages.is_empty() { p { "No page contains all of these words." } }
        div.contents {
            @for section in pages.chunk_by(|page, next| page.section == next.section) {
                section {
                    h2 { @if section[0].section.is_empty() { "Start here" } @else { (section[0].section) } }
                    ul { @for page in section { li { a href={ "/ui/manual/" (page.path) } { (page.title) } } } }
                }
            }
        }
    };
    render_page(&request, "Manual", &body)
}

pub(super) async fn manual_page(request: PageRequest, Path(path): Path<String>) -> PageResult {
    let page = help_pages::find_by_path(&path).ok_or_else(|| PageError::not_found("page", &path))?;
    let body = html! { article.manual { (render_markdown(page.path, page.text)) } };
    render_page(&request, page.title, &body)
}

/// Renders a page without its title. Raw HTML is dropped, and links that lead nowhere become plain text.
fn render_markdown(path: &str, markdown: &str) -> Html {
    let events: Vec<Event> = Parser::new_ext(markdown, Options::ENABLE_TABLES).collect();
    let (mut kept, mut anchors) = (Vec::new(), HashMap::new());
    let (mut is_in_title, mut is_link_kept) = (false, false);
    for (index, mut event) in events.iter().cloned().enumerate() {
        let mut is_kept = !is_in_title;
        if let Event::Start(Tag::Heading { level, id, .. }) = &mut event {
            let anchor = heading_anchor(&events[index..], &mut anchors);
            is_in_title = *level == HeadingLevel::H1;
            if is_in_title {
                // The page frame shows the title, so only its anchor is kept.
                kept.push(Event::Html(html! { span id=(anchor) {} }.into_string().into()));
            }
            *id = Some(anchor.into());
            is_kept = !is_in_title;
        } else if let Event::Start(Tag::Link { dest_url, .. }) = &mut event {
            let url = resolve_link(path, dest_url);
            is_link_kept = url.is_some();
            is_kept &= is_link_kept;
            *dest_url = url.unwrap_or_default().into();
        } else if matches!(event, Event::End(TagEnd::Link)) {
            is_kept &= is_link_kept;
        } else if matches!(event, Event::End(TagEnd::Heading(_))) {
            is_in_title = false;
        }
        // An image is not embedded, so its description takes its place.
        let is_image = matches!(event, Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image));
        if is_kept && !is_image && !matches!(event, Event::Html(_) | Event::InlineHtml(_)) {
            kept.push(event);
        }
    }
    let mut text = String::new();
    pulldown_cmark::html::push_html(&mut text, kept.into_iter());
    // `tabindex` lets the keyboard scroll a wide block. The page's text is escaped, so these replacements match only tags.
    let text = text.replace("<pre>", "<pre tabindex=\"0\">").replace("<th></th>", "<td></td>");
    Html::from_already_escaped(
        text.replace("<table>", "<div class=\"scroll\" tabindex=\"0\"><table>")
            .replace("</table>", "</table></div>"),
    )
}

/// Returns the anchor that mdBook gives the heading at the start of `events`. `used` counts the earlier anchors.
fn heading_anchor(events: &[Event], used: &mut HashMap<String, usize>) -> String {
    let mut anchor = String::new();
    for event in events.iter().take_while(|event| !matches!(event, Event::End(TagEnd::Heading(_)))) {
        if let Event::Text(text) | Event::Code(text) = event {
            let text = text.to_lowercase().replace(' ', "-");
            anchor.extend(text.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')));
        }
    }
    let earlier = used.entry(anchor.clone()).and_modify(|count| *count += 1).or_insert(0);
    if *earlier == 0 { anchor } else { format!("{anchor}-{earlier}") }
}

/// Returns the URL of a link on the page `from`, or `None` unless it leads to a page of the manual or to a website.
fn resolve_link(from: &str, link: &str) -> Option<String> {
    if link.starts_with('#') || link.starts_with("https://") {
        return Some(link.to_owned());
    }
    let (file, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));
    let mut segments: Vec<&str> = from.split('/').collect();
    segments.pop();
    for segment in file.strip_suffix(".md")?.split('/').filter(|segment| *segment != ".") {
        if segment == ".." {
            segments.pop()?;
        } else {
            segments.push(segment);
        }
    }
    let path = segments.join("/");
    PAGES.iter().any(|page| page.path == path).then(|| format!("/ui/manual/{path}{anchor}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_html_scripts_and_images_are_dropped() {
        let markdown = "# Title\n\n<script>alert(1)</script>\n\n<b onclick=x>a</b> [b](javascript:alert(1)) \
                        ![c](https://elsewhere/c.png) [d](../../README.md) `<i>`";
        let expected = "<span id=\"title\"></span>\n<p>a b c d <code>&lt;i&gt;</code></p>\n";
        assert_eq!(render_markdown("guides/x", markdown).into_string(), expected);
    }

    #[test]
    fn every_link_between_pages_leads_to_a_page_and_a_heading() {
        let rendered: HashMap<&str, String> = PAGES
            .iter()
            .map(|page| (page.path, render_markdown(page.path, page.text).into_string()))
            .collect();
        let mut count = 0;
        for (path, html) in &rendered {
            for rest in html.split("href=\"/ui/manual/").skip(1) {
                let link = rest.split('"').next().unwrap();
                let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
                let has_anchor = rendered[target].contains(&format!(" id=\"{anchor}\""));
                assert!(anchor.is_empty() || has_anchor, "{path} links to {link}");
                count += 1;
            }
        }
        assert!(count > PAGES.len(), "only {count} links");
    }
}
