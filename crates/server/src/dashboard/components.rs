//! HTML components that the pages share.

use std::time::UNIX_EPOCH;

use api::{document::Tone, resource::Kind};
use maud::{Markup, PreEscaped, html};
use model::time::{Span, Time};
use serde_json::Value;

/// The fields of a document whose keys people have chosen.
const FREE_KEYS: [&str; 6] = ["labels", "params", "selector", "claims", "headers", "environments"];

/// A status, shown as text as well as by symbol and colour.
pub(super) fn badge(tone: Tone, text: &str) -> Markup {
    let (class, sign) = match tone {
        Tone::Plain => ("plain", "·"),
        Tone::Good => ("good", "✓"),
        Tone::Warn => ("warn", "!"),
        Tone::Bad => ("bad", "✕"),
    };
    html! { span class={ "badge " (class) } { span aria-hidden="true" { (sign) } " " (text) } }
}

/// An instant and how far away it is; a dash for none. The script shows it in the reader's zone and keeps the distance current.
pub(super) fn when(at_ms: u64, now: Time) -> Markup {
    let at = Time(at_ms);
    let whole = |span: Span| Span(span.0 - span.0 % 1_000);
    let distance = if at > now {
        format!("in {}", whole(at.since(now)))
    } else {
        format!("{} ago", whole(now.since(at)))
    };
    html! {
        @if at_ms == 0 { "–" } @else { (instant(at)) " " small.distance { "(" (distance) ")" } }
    }
}

fn instant(at: Time) -> Markup {
    let text = at.to_string();
    let (Some(day), Some(clock)) = (text.get(..10), text.get(11..19)) else { return html! { (text) } };
    html! { time datetime=(text) { (day) " " (clock) " UTC" } }
}

/// A message in which names and commands stand between backticks.
pub(super) fn prose(text: &str) -> Markup {
    let last = text.matches('`').count();
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 0 { (part) } @else if at == last { "`" (part) } @else { code { (part) } }
        }
    }
}

/// Such as `1 credential` and `2 credentials`.
pub(super) fn count(number: u32, kind: Kind) -> String {
    if number == 1 { format!("1 {kind}") } else { format!("{number} {}", kind.plural()) }
}

/// A link with an `id`, by which a refresh recognises it and its row.
pub(super) fn link(to: &str, text: &str) -> Markup {
    html! { a id={ "to" (to) } href=(to) { (text) } }
}

pub(super) fn resource(kind: Kind, name: &str) -> Markup {
    link(&format!("/ui/{}/{name}", kind.plural()), name)
}

/// To the page of what the command line writes as `kind/name`; the text alone where there is none.
pub(super) fn object(text: &str) -> Markup {
    let Some((noun, name)) = text.split_once('/') else { return html! { (text) } };
    let place = match noun {
        "rotation" | "revocation" | "grant" => Some(format!("{noun}s")),
        _ => Kind::ALL.into_iter().find(|kind| kind.as_str() == noun).map(Kind::plural),
    };
    match place {
        Some(place) => link(&format!("/ui/{place}/{name}"), text),
        None => html! { (text) },
    }
}

pub(super) fn field(id: &str, label: &str, input: &Markup) -> Markup {
    html! { span.field { label for=(id) { (label) } (input) } }
}

/// A table with a name. `rows` are its `tr`; on a narrow screen each is a card.
pub(super) fn table(about: &str, heads: &[&str], rows: &Markup) -> Markup {
    html! {
        div.scroll tabindex="0" role="region" aria-label=(about) {
            table.cards {
                caption { (about) }
                thead { tr { @for head in heads { th scope="col" { (head) } } } }
                tbody { (labelled(heads, rows)) }
            }
        }
    }
}

/// Gives each cell the name of its column, which a card shows beside it. Text is escaped, so every `<` begins a tag.
fn labelled(heads: &[&str], rows: &Markup) -> Markup {
    let labels: Vec<String> = heads.iter().map(|head| html! { (head) }.into_string()).collect();
    let mut parts = rows.0.split('<');
    let mut labelled = parts.next().unwrap_or_default().to_owned();
    let (mut column, mut nested) = (0, 0);
    for part in parts {
        let (tag, rest) = part.split_at(part.find([' ', '>']).unwrap_or(0));
        labelled.extend(["<", tag]);
        match (tag, nested) {
            ("table", _) => nested += 1,
            ("/table", _) => nested -= 1,
            ("tr", 0) => column = 0,
            ("td" | "th", 0) => {
                let attributes = rest.split('>').next().unwrap_or_default();
                let span = attributes
                    .split_once(" colspan=\"")
                    .and_then(|(_, it)| it.split('"').next()?.parse().ok());
                if let (None, Some(label)) = (span, labels.get(column)) {
                    labelled.extend([" data-label=\"", label.as_str(), "\""]);
                }
                column += span.unwrap_or(1_usize);
            }
            _ => {}
        }
        labelled.push_str(rest);
    }
    PreEscaped(labelled)
}

/// A document of the command line, with its field names as words and its times as everywhere else.
pub(super) fn document(value: &Value) -> Markup {
    part(value, false)
}

fn part(value: &Value, is_verbatim: bool) -> Markup {
    html! {
        @match value {
            Value::Object(fields) => dl {
                @for (name, value) in fields.iter().filter(|(_, value)| !is_empty(value)) {
                    dt { @if is_verbatim { (name) } @else { (words(name)) } }
                    dd { (part(value, is_verbatim || FREE_KEYS.contains(&name.as_str()))) }
                }
            },
            Value::Array(items) if items.iter().all(is_plain) => {
                @for (at, item) in items.iter().enumerate() { @if at > 0 { ", " } (part(item, is_verbatim)) }
            },
            Value::Array(items) => ol { @for item in items { li { (part(item, is_verbatim)) } } },
            Value::String(text) if text.contains('\n') => pre { (text) },
            Value::String(text) if is_verbatim => (text),
            Value::String(text) => {
                @if let Some(at) = parse_time(text) { (instant(at)) } @else { (prose(text)) }
            },
            Value::Bool(is) if !is_verbatim => { @if *is { "yes" } @else { "no" } },
            Value::Null | Value::Bool(_) | Value::Number(_) => (value.to_string()),
        }
    }
}

/// `enforcedUpTo` becomes `Enforced up to`.
pub(super) fn words(name: &str) -> String {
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

const fn is_plain(value: &Value) -> bool {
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
    fn what_people_have_written_stays_text() {
        let text = "<script>alert(1)</script>\" onclick=\"x";
        for shown in [
            badge(Tone::Good, text),
            link(text, text),
            prose(&format!("{text} `{text}`")),
            object(&format!("target/{text}")),
            table(text, &[text], &html! { tr { td { (text) } } }),
            document(&json!({ text: [text, { "a": text }] })),
        ] {
            let shown = shown.into_string();
            assert!(!shown.contains("<script") && !shown.contains("\" onclick"), "{shown}");
        }
    }

    #[test]
    fn times_have_a_zone_and_a_distance() {
        let now = Time(1_700_000_000_000);
        let text = |at| when(at, now).into_string();
        assert!(text(now.0 + 90_000).contains("2023-11-14 22:14:50 UTC</time>"));
        assert!(text(now.0 + 90_000).ends_with("(in 1m 30s)</small>"));
        assert!(text(now.0 - 5_000).ends_with("(5s ago)</small>"));
        assert_eq!(text(0), "–");
    }

    #[test]
    fn backticks_in_pairs_become_code() {
        assert_eq!(prose("run `a b`, not ` this").0, "run <code>a b</code>, not ` this");
        assert_eq!(prose("`a`").0, "<code>a</code>");
    }

    #[test]
    fn each_cell_knows_its_column() {
        let inner = table("Inner", &["X"], &html! { tr { td { "x" } } });
        let rows =
            html! { tr { th { (inner) } td { "b" } } tr { td colspan="2" { "wide" } td.late { "c" } } };
        let shown = table("Outer", &["A", "B", "C"], &rows).0;
        for cell in [
            r#"<th data-label="A">"#,
            r#"<td data-label="X">x"#,
            r#"<td data-label="B">b"#,
            r#"<td colspan="2">"#,
            r#"<td data-label="C" class="late">c"#,
        ] {
            assert!(shown.contains(cell), "no {cell} in {shown}");
        }
    }

    #[test]
    fn a_document_has_words_and_times_and_leaves_labels_as_they_are() {
        let shown = document(
            &json!({ "enforcedUpTo": "2026-12-21T14:24:00.000Z", "labels": { "costCentre": "`a`" } }),
        )
        .0;
        for part in
            ["<dt>Enforced up to</dt>", ">2026-12-21 14:24:00 UTC</time>", "<dt>costCentre</dt><dd>`a`</dd>"]
        {
            assert!(shown.contains(part), "no {part} in {shown}");
        }
    }
}
