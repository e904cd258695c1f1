//! The findings page, and the cause cards that other pages also show.

use api::document::Tone;
use maud::{Markup, html};
use model::{
    State,
    finding::{Kind, Severity},
    time::Span,
};

use crate::{
    causes,
    causes::{Cause, Item, Remedy, Survey},
    changes,
    changes::Change,
    components::{badge, object, prose, table, when},
    filter,
    layout::{Page, live, page},
    request::PageRequest,
};

const PATH: &str = "/ui/findings";
const CARDS: usize = 100;
/// Rows per card when several cards are shown, and when a card is shown alone.
const FEW_ROWS: usize = 5;
const ROWS: usize = 200;
const OWNERS: usize = 4;
/// A summary older than this is marked as outdated.
const STALE_AFTER: Span = Span::seconds(5);

pub(super) async fn list(request: PageRequest) -> Page {
    let kind: Option<Kind> = match request.asked("kind") {
        "" => None,
        kind => Some(api::parse("kind", kind)?),
    };
    let state = request.state().await?;
    let summary = causes::current(&request, &state, &filter::selector(&request, &state)).await;
    let all = summary.as_ref().map_or(&[][..], |it| &it.causes);
    let cause_id = request.asked("cause");
    let matches_filter = |it: &&Cause| {
        kind.is_none_or(|kind| it.kind() == kind)
            && filter::takes(&request, it.severity())
            && (cause_id.is_empty() || it.id == cause_id)
    };
    let shown: Vec<&Cause> = all.iter().filter(matches_filter).collect();
    let rows = if shown.len() == 1 { ROWS } else { FEW_ROWS };
    let cards = html! {
        (age(&request, summary.as_deref()))
        @if summary.is_some() {
            h2 { @if shown.is_empty() { "No findings" } @else { (causes::counted(shown.len(), "cause")) } }
        }
        @for it in shown.iter().take(CARDS) { (card(&request, &state, it, rows)) }
        @if shown.len() > CARDS { p { "And " (shown.len() - CARDS) " more: choose a kind or an owner." } }
    };
    let mut kinds: Vec<&str> = all.iter().map(Cause::kind).chain(kind).map(Kind::as_str).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let kind_field = html! {
        label {
            "Kind "
            select name="kind" {
                option value="" { "any" }
                @for it in kinds { option selected[request.asked("kind") == it] { (it) } }
            }
        }
    };
    page(
        &request,
        "Findings",
        &html! { (filter::form(&request, PATH, &kind_field)) (live(&request, &cards)) },
    )
}

/// Returns the number of causes that need attention.
pub(super) fn count(request: &PageRequest) -> usize {
    let summary = causes::latest(request, &filter::limits(request, &request.local_state()));
    summary.map_or(0, |it| it.causes.iter().filter(|cause| cause.needs_person()).count())
}

/// Renders the findings for an object such as `target/NAME` under a heading. Empty if there are none.
pub(super) async fn about(request: &PageRequest, name: &str) -> Markup {
    let state = request.local_state();
    let Some(summary) = causes::current(request, &state, &filter::limits(request, &state)).await else {
        return html! {};
    };
    let cards = summary.causes.iter().filter(|it| it.needs_person()).filter_map(|cause| {
        if cause.target.as_ref().is_some_and(|it| name.strip_prefix("target/") == Some(it.as_str())) {
            return Some(card(request, &state, cause, FEW_ROWS));
        }
        let matching: Vec<&Item> = cause.items.iter().filter(|it| it.concerns(name)).collect();
        (!matching.is_empty()).then(|| excerpt(request, cause, &matching))
    });
    let cards: Vec<Markup> = cards.take(CARDS).collect();
    html! { @if !cards.is_empty() { h2 { "Findings" } @for it in cards { (it) } } }
}

/// Renders a warning if the summary is missing or outdated, which can happen on a large cluster.
pub(super) fn age(request: &PageRequest, summary: Option<&Survey>) -> Markup {
    html! {
        @match summary {
            None => p { (badge(Tone::Warn, "not known yet")) " The findings are being worked out. They follow in a moment." },
            Some(it) if request.now.since(it.at) > STALE_AFTER => p {
                (badge(Tone::Warn, "outdated")) " These findings are from " (when(it.at.0, request.now)) ". Newer ones follow in a moment."
            },
            Some(_) => {},
        }
    }
}

/// Renders a cause with its first `rows` items and the actions that apply to all of them.
pub(super) fn card(request: &PageRequest, state: &State, cause: &Cause, rows: usize) -> Markup {
    let Some(first) = cause.items.first() else { return html! {} };
    html! {
        section id=(cause.id) class=(class(cause)) {
            (heading(cause))
            @if first.text != cause.title { p { @if cause.total > 1 { "The first: " (object(&first.object)) ". " } (prose(&first.text)) } }
            p { (prose(cause.advice)) }
            @if cause.total == 1 {
                div.remedies { (remedies(request, first, |_| true)) (links(cause, first)) }
                (next(first))
            } @else {
                div.remedies { (for_all(request, state, cause)) }
                details id={ (cause.id) "-items" } open[rows > FEW_ROWS || cause.total <= rows] {
                    summary { "Show them" }
                    (items(request, cause, rows))
                }
            }
            p { small { "Since " (when(cause.since.0, request.now)) " · " (owners(request, cause)) } }
        }
    }
}

pub(super) fn address(request: &PageRequest, cause: &Cause) -> String {
    filter::address(request, PATH, &[("cause", &cause.id)])
}

/// Renders the items of a cause that involve one object. Forms are omitted because the object's page has its own.
fn excerpt(request: &PageRequest, cause: &Cause, items: &[&Item]) -> Markup {
    html! {
        section id=(cause.id) class=(class(cause)) {
            (heading(cause))
            @for it in items.iter().take(FEW_ROWS).filter(|it| it.text != cause.title) {
                p { (object(&it.object)) ": " (prose(&it.text)) }
            }
            @if items.len() > FEW_ROWS { p { "And " (items.len() - FEW_ROWS) " more." } }
            p { (prose(cause.advice)) " " a href=(address(request, cause)) { "Open the finding" } }
        }
    }
}

fn class(cause: &Cause) -> String {
    format!("cause is-{}", cause.severity().as_str())
}

fn heading(cause: &Cause) -> Markup {
    let tone = match cause.severity() {
        Severity::Critical => Tone::Bad,
        Severity::Warning => Tone::Warn,
        Severity::Notice => Tone::Plain,
    };
    html! { h3 { (badge(tone, cause.severity().as_str())) " " (prose(&cause.title)) } }
}

fn owners(request: &PageRequest, cause: &Cause) -> Markup {
    html! {
        @if cause.owners.is_empty() { "For whoever runs the cluster" }
        @else if cause.owners.len() == 1 { "Owner: " } @else { "Owners: " }
        @for (at, owner) in cause.owners.iter().take(OWNERS).enumerate() {
            @if at > 0 { ", " }
            a href=(filter::address(request, crate::HOME, &[("owner", owner)])) { (owner) }
        }
        @if cause.owners.len() > OWNERS { " and " (cause.owners.len() - OWNERS) " more" }
        @if let Some(target) = &cause.target { " · " (object(&format!("target/{target}"))) }
    }
}

/// Renders the links for a cause that has only one item.
fn links(cause: &Cause, item: &Item) -> Markup {
    let grant_link = match item.object.split_once('/') {
        Some(("grant", id)) if cause.kind() == Kind::GrantWaiting => Some((id, "See the request")),
        Some(("grant", id)) if item.next.starts_with("revolve breakglass review") => {
            Some((id, "See what to review"))
        }
        Some(_) | None => None,
    };
    let related =
        item.related.iter().filter(|it| it.starts_with("revocation/") || it.starts_with("credential/"));
    html! {
        @match grant_link {
            Some((id, text)) => a.button href={ "/ui/grants/" (id) } { (text) " " (id) },
            None if item.object == "cluster" => {},
            None => span { (object(&item.object)) },
        }
        @for other in related { span { (object(other)) } }
    }
}

fn next(item: &Item) -> Markup {
    html! {
        @if item.next.starts_with("revolve ") { p { "Next: " code { (item.next) } } }
        @else if !item.next.is_empty() { p { "Next: " (prose(&item.next)) } }
    }
}

/// Renders a form to try the remedy on one item, and a button to apply it to all of them.
fn for_all(request: &PageRequest, state: &State, cause: &Cause) -> Markup {
    let all = cause.items.iter().flat_map(|it| &it.remedies);
    let is_offered =
        |it: &&Remedy| it.change != Change::Waive && changes::is_offered(request, state, it.change, &it.name);
    let all: Vec<&Remedy> = all.filter(is_offered).take(changes::MOST_AT_ONCE).collect();
    let Some(first) = all.first() else { return html! {} };
    let names: Vec<String> = all.iter().map(|it| it.name.clone()).collect();
    let scope = match names.len() {
        all if all == cause.total && !cause.is_capped => format!("all {all}"),
        some => format!("{some} of them"),
    };
    html! {
        @if first.change != Change::Close {
            div.try-one { span { "Try one, " (first.name) ":" } (form(request, first)) }
        }
        @if names.len() > 1 { (changes::many(request, first.change, &names, &format!("{}: {scope}", first.change.label()))) }
    }
}

fn items(request: &PageRequest, cause: &Cause, rows: usize) -> Markup {
    let shown = html! {
        @for item in cause.items.iter().take(rows) {
            tr {
                th scope="row" { (object(&item.object)) }
                td {
                    (prose(&item.text))
                    @for other in item.related.iter().filter(|it| it.starts_with("revocation/")) { " " (object(other)) }
                    (next(item))
                    (remedies(request, item, |change| matches!(change, Change::Waive | Change::Close)))
                }
                td {
                    (item.owners[..item.owners.len().min(OWNERS)].join(", "))
                    @if item.owners.len() > OWNERS { " and " (item.owners.len() - OWNERS) " more" }
                }
                td { (when(item.since.0, request.now)) }
            }
        }
    };
    let rest = cause.total.saturating_sub(rows);
    html! {
        (table(&format!("{}: {}", cause.kind(), cause.title.replace('`', "")), &["Object", "What", "Owner", "Since"], &shown))
        @if rest > 0 && rows < ROWS { p { a href=(address(request, cause)) { "And " (rest) " more" } } }
        @else if rest > 0 { p { "And " (rest) " more: choose an owner to see them." } }
        @else if cause.is_capped { p { "There are more: choose an owner to see them." } }
    }
}

fn remedies(request: &PageRequest, item: &Item, include: impl Fn(Change) -> bool) -> Markup {
    html! {
        @for remedy in item.remedies.iter().filter(|it| include(it.change)) {
            (form(request, remedy))
        }
    }
}

fn form(request: &PageRequest, remedy: &Remedy) -> Markup {
    let hidden = html! { @if let Some((name, value)) = remedy.field { input type="hidden" name=(name) value=(value); } };
    changes::form(request, remedy.change, &remedy.name, &hidden)
}
