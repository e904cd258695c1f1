//! HTML components that the pages share.

use std::time::UNIX_EPOCH;

use document::{Tone, kind::Kind};
use maud::{Html, html};
use model::{finding::describe_time, time::Time};
use serde_json::Value;

/// Document fields whose keys are user-defined and must be shown verbatim.
const VERBATIM_FIELDS: [&str; 6] = ["labels", "params", "selector", "claims", "headers", "environments"];

/// A status, shown as text as well as by symbol and colour.
pub(super) fn badge(tone: Tone, text: &str) -> Html {
    html! { span class={ "badge " (tone_class(tone)) } { span aria-hidden="true" { (tone_symbol(tone)) } " " (text) } }
}

pub(super) const fn tone_symbol(tone: Tone) -> &'static str {
    match tone {
        Tone::Plain => "·",
        Tone::Good => "✓",
        Tone::Warn => "!",
        Tone::Bad => "✕",
    }
}

pub(super) const fn tone_class(tone: Tone) -> &'static str {
    match tone {
        Tone::Plain => "plain",
        Tone::Good => "good",
        Tone::Warn => "warn",
        Tone::Bad => "bad",
    }
}

/// Renders a time relative to `now`, with the exact time on hover, or a dash if `at_ms` is 0.
/// The page's script keeps it up to date.
pub(super) fn render_time(at_ms: u64, now: Time) -> Html {
    html! { @if at_ms == 0 { "–" } @else { (time_element(Time(at_ms), Some(now))) } }
}

/// Says that a list is incomplete, if old entries were pruned from it.
pub(super) fn render_pruned(pruned: Option<api::v1::PrunedHistory>, now: Time) -> Html {
    html! {
        @if let Some(pruned) = pruned {
            p { "Older entries were pruned (" (pruned.count) "). The last of them ended " (render_time(pruned.until_ms, now)) "." }
        }
    }
}

/// Without `now`, the element shows the exact time until the page's script makes it relative.
fn time_element(at: Time, now: Option<Time>) -> Html {
    let text = at.to_string();
    let (Some(day), Some(clock)) = (text.get(..10), text.get(11..19)) else { return html! { (text) } };
    let exact = format!("{day} {clock} UTC");
    let shown = now.map_or_else(|| exact.clone(), |now| format_relative_time(at, now));
    html! { time datetime=(text) title=(exact) { (shown) } }
}

/// `times.js` does the same.
fn format_relative_time(at: Time, now: Time) -> String {
    if at.0.abs_diff(now.0) < 2_000 { "just now".to_owned() } else { describe_time(at, now) }
}

/// Renders a message, turning text between backticks into `<code>`.
pub(super) fn render_message(text: &str) -> Html {
    // If the last part has an odd index, its backtick was never closed, and is shown as it is.
    let last = text.matches('`').count();
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 0 { (part) } @else if index == last { "`" (part) } @else { code { (part) } }
        }
    }
}

/// Formats a count with its resource kind, such as `1 credential` or `2 credentials`.
pub(super) fn count_label(number: u32, kind: Kind) -> String {
    if number == 1 { format!("1 {kind}") } else { format!("{number} {}", kind.plural()) }
}

/// Renders a link with an `id`, which live refreshes use to match the link and its row.
pub(super) fn link(url: &str, text: &str) -> Html {
    html! { a id={ "to" (url) } href=(url) { (text) } }
}

pub(super) fn resource_link(kind: Kind, name: &str) -> Html {
    link(&format!("/ui/{}/{name}", kind.plural()), name)
}

/// Renders a link to the object named `kind/name`, or plain text if the kind has no page.
pub(super) fn object_link(text: &str) -> Html {
    let Some((noun, name)) = text.split_once('/') else { return html! { (text) } };
    let segment = match noun {
        "rotation" | "revocation" | "grant" | "approval" | "leak" => Some(format!("{noun}s")),
        _ => Kind::ALL.into_iter().find(|kind| kind.as_str() == noun).map(Kind::plural),
    };
    match segment {
        Some(segment) => link(&format!("/ui/{segment}/{name}"), text),
        None => html! { (text) },
    }
}

pub(super) fn labelled_field(id: &str, label: &str, input: &Html) -> Html {
    html! { span.field { label for=(id) { (label) } (input) } }
}

/// Wraps a filter form so that it can be folded away. The page's script folds it on a phone.
pub(super) fn foldable_filters(is_open: bool, form: &Html) -> Html {
    html! { details.filters.optional[!is_open] open[is_open] { summary { (crate::menu::render_icon("filter")) "Filters" } (form) } }
}

/// Renders a table with a caption. `rows` holds the `<tr>` elements. On narrow screens each row is shown as a card.
pub(super) fn table(caption: &str, headers: &[&str], rows: &Html) -> Html {
    let header_cells = html! { @for header in headers { th scope="col" { (header) } } };
    table_with_header_cells(caption, headers, &header_cells, rows)
}

/// Renders a table that has one line for each row on a wide screen. Text that does not fit is cut off.
pub(super) fn list_table(caption: &str, headers: &[&str], rows: &Html) -> Html {
    html! { div.list { (table(caption, headers, rows)) } }
}

/// Like [`table`], with a `<th>` of the caller's own for each of the `headers`.
pub(super) fn table_with_header_cells(
    caption: &str,
    headers: &[&str],
    header_cells: &Html,
    rows: &Html,
) -> Html {
    html! {
        div.scroll tabindex="0" role="region" aria-label=(caption) {
            table.cards {
                caption { (caption) }
                thead { tr { (header_cells) } }
                tbody { (add_column_labels(headers, rows)) }
            }
        }
    }
}

pub(crate) fn is_blank(content: &Html) -> bool {
    content.clone().into_string().is_empty()
}

/// Adds the column name to each cell as `data-label`, which the card layout shows next to the value.
/// Text is already escaped, so every `<` starts a tag.
fn add_column_labels(headers: &[&str], rows: &Html) -> Html {
    let labels: Vec<String> = headers.iter().map(|header| html! { (header) }.into_string()).collect();
    let rows = rows.clone().into_string();
    let mut parts = rows.split('<');
    let mut labelled = parts.next().unwrap_or_default().to_owned();
    let (mut column, mut table_depth) = (0, 0);
    for part in parts {
        let (tag, rest) = part.split_at(part.find([' ', '>']).unwrap_or(0));
        labelled.extend(["<", tag]);
        match (tag, table_depth) {
            ("table", _) => table_depth += 1,
            ("/table", _) => table_depth -= 1,
            ("tr", 0) => column = 0,
            ("td" | "th", 0) => {
                let attributes = rest.split('>').next().unwrap_or_default();
                let span = attributes
                    .split_once(" colspan=\"")
                    .and_then(|(_, value)| value.split('"').next()?.parse().ok());
                if let (None, Some(label)) = (span, labels.get(column)) {
                    labelled.extend([" data-label=\"", label.as_str(), "\""]);
                }
                column += span.unwrap_or(1_usize);
            }
            _ => {}
        }
        labelled.push_str(rest);
    }
    Html::from_already_escaped(labelled)
}

/// Renders a CLI document, with field names converted to words and times in the dashboard's format.
pub(super) fn render_document(value: &Value) -> Html {
    render_value(value, false)
}

fn render_value(value: &Value, is_verbatim: bool) -> Html {
    html! {
        @match value {
            Value::Object(fields) => dl {
                @for (name, value) in fields.iter().filter(|(_, value)| !is_empty(value)) {
                    dt { @if is_verbatim { (name) } @else { (camel_case_to_words(name)) } }
                    dd { (render_value(value, is_verbatim || VERBATIM_FIELDS.contains(&name.as_str()))) }
                }
            },
            Value::Array(items) if items.iter().all(is_scalar) => {
                @for (index, item) in items.iter().enumerate() { @if index > 0 { ", " } (render_value(item, is_verbatim)) }
            },
            Value::Array(items) => ol { @for item in items { li { (render_value(item, is_verbatim)) } } },
            Value::String(text) if text.contains('\n') => pre { (text) },
            Value::String(text) if is_verbatim => (text),
            Value::String(text) => {
                @if let Some(at) = parse_time(text) { (time_element(at, None)) } @else { (render_message(text)) }
            },
            Value::Bool(flag) if !is_verbatim => { @if *flag { "yes" } @else { "no" } },
            Value::Null | Value::Bool(_) | Value::Number(_) => (value.to_string()),
        }
    }
}

/// Converts a camelCase name to words: `enforcedUpTo` becomes `Enforced up to`.
pub(super) fn camel_case_to_words(name: &str) -> String {
    if !name.bytes().all(|byte| byte.is_ascii_alphabetic()) {
        return name.to_owned();
    }
    let mut words = String::new();
    for letter in name.chars() {
        match (words.is_empty(), letter.is_ascii_uppercase()) {
            (true, _) => words.push(letter.to_ascii_uppercase()),
            (false, true) => words.extend([' ', letter.to_ascii_lowercase()]),
            (false, false) => words.push(letter),
        }
    }
    words
}

fn parse_time(text: &str) -> Option<Time> {
    let since = humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since.as_millis()).ok().map(Time)
}

const fn is_scalar(value: &Value) -> bool {
    !matches!(value, Value::Object(_) | Value::Array(_))
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn user_input_is_escaped() {
        let text = "<script>alert(1)</script>\" onclick=\"x";
        for rendered in [
            badge(Tone::Good, text),
            link(text, text),
            render_message(&format!("{text} `{text}`")),
            object_link(&format!("target/{text}")),
            table(text, &[text], &html! { tr { td { (text) } } }),
            render_document(&json!({ text: [text, { "a": text }] })),
        ] {
            let rendered = rendered.into_string();
            assert!(!rendered.contains("<script") && !rendered.contains("\" onclick"), "{rendered}");
        }
    }

    #[test]
    fn times_are_relative_with_the_exact_time_on_hover() {
        let now = Time(1_700_000_000_000);
        let text = |at| render_time(at, now).into_string();
        assert!(text(now.0 + 90_000).ends_with(r#"title="2023-11-14 22:14:50 UTC">in 90 seconds</time>"#));
        for (ago_ms, shown) in [
            (1_999, "just now"),
            (7_199_000, "119 minutes ago"),
            (7_200_000, "2 hours ago"),
            (259_200_000, "3 days ago"),
        ] {
            assert_eq!(format_relative_time(Time(now.0 - ago_ms), now), shown);
        }
        assert_eq!(text(0), "–");
    }

    #[test]
    fn backticks_in_pairs_become_code() {
        assert_eq!(render_message("run `a b`, not ` this").into_string(), "run <code>a b</code>, not ` this");
        assert_eq!(render_message("`a`").into_string(), "<code>a</code>");
    }

    #[test]
    fn each_cell_is_labelled_with_its_column() {
        let inner = table("Inner", &["X"], &html! { tr { td { "x" } } });
        let rows =
            html! { tr { th { (inner) } td { "b" } } tr { td colspan="2" { "wide" } td.late { "c" } } };
        let rendered = table("Outer", &["A", "B", "C"], &rows).into_string();
        for cell in [
            r#"<th data-label="A">"#,
            r#"<td data-label="X">x"#,
            r#"<td data-label="B">b"#,
            r#"<td colspan="2">"#,
            r#"<td data-label="C" class="late">c"#,
        ] {
            assert!(rendered.contains(cell), "no {cell} in {rendered}");
        }
    }

    #[test]
    fn documents_format_field_names_and_times_but_not_labels() {
        let rendered = render_document(
            &json!({ "enforcedUpTo": "2026-12-21T14:24:00.000Z", "labels": { "costCentre": "`a`" } }),
        )
        .into_string();
        for part in
            ["<dt>Enforced up to</dt>", ">2026-12-21 14:24:00 UTC</time>", "<dt>costCentre</dt><dd>`a`</dd>"]
        {
            assert!(rendered.contains(part), "no {part} in {rendered}");
        }
    }
}
