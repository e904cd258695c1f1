//! The findings page, and the card of a cause that other pages show too.

use api::document::Tone;
use maud::{Markup, html};
use model::{
    State,
    finding::{Kind, Severity},
    time::Span,
};

use super::{
    causes::{self, Cause, Item, Remedy, Survey},
    changes::{self, Change},
    components::{badge, object, prose, table, when},
    filter,
    layout::{Page, live, page},
    request::PageRequest,
};

const PATH: &str = "/ui/findings";
const CARDS: usize = 100;
/// Rows of a card among others, and of one that was asked for.
const FEW_ROWS: usize = 5;
const ROWS: usize = 200;
const OWNERS: usize = 4;
/// A survey that is older says so.
const STALE_AFTER: Span = Span::seconds(5);

pub(super) async fn list(visit: PageRequest) -> Page {
    let kind: Option<Kind> = match visit.asked("kind") {
        "" => None,
        kind => Some(api::parse("kind", kind)?),
    };
    let state = visit.state().await?;
    let survey = causes::current(&visit, &state, &filter::selector(&visit, &state)).await;
    let all = survey.as_ref().map_or(&[][..], |it| &it.causes);
    let wanted = visit.asked("cause");
    let is_wanted = |it: &&Cause| {
        kind.is_none_or(|kind| it.kind() == kind)
            && filter::takes(&visit, it.severity())
            && (wanted.is_empty() || it.id == wanted)
    };
    let shown: Vec<&Cause> = all.iter().filter(is_wanted).collect();
    let rows = if shown.len() == 1 { ROWS } else { FEW_ROWS };
    let cards = html! {
        (age(&visit, survey.as_deref()))
        @if survey.is_some() {
            h2 { @if shown.is_empty() { "No findings" } @else { (causes::counted(shown.len(), "cause")) } }
        }
        @for it in shown.iter().take(CARDS) { (card(&visit, &state, it, rows)) }
        @if shown.len() > CARDS { p { "And " (shown.len() - CARDS) " more: choose a kind or an owner." } }
    };
    let mut kinds: Vec<&str> = all.iter().map(Cause::kind).chain(kind).map(Kind::as_str).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let choice = html! {
        label {
            "Kind "
            select name="kind" {
                option value="" { "any" }
                @for it in kinds { option selected[visit.asked("kind") == it] { (it) } }
            }
        }
    };
    page(&visit, "Findings", &html! { (filter::form(&visit, PATH, &choice)) (live(&visit, &cards)) })
}

/// How many causes need a person.
pub(super) fn count(visit: &PageRequest) -> usize {
    let survey = causes::latest(visit, &filter::limits(visit, &visit.local_state()));
    survey.map_or(0, |it| it.causes.iter().filter(|cause| cause.needs_person()).count())
}

/// The findings on an object such as `target/NAME`, with a heading; nothing where there are none.
pub(super) async fn about(visit: &PageRequest, name: &str) -> Markup {
    let state = visit.local_state();
    let Some(survey) = causes::current(visit, &state, &filter::limits(visit, &state)).await else {
        return html! {};
    };
    let cards = survey.causes.iter().filter(|it| it.needs_person()).filter_map(|cause| {
        if cause.target.as_ref().is_some_and(|it| name.strip_prefix("target/") == Some(it.as_str())) {
            return Some(card(visit, &state, cause, FEW_ROWS));
        }
        let own: Vec<&Item> = cause.items.iter().filter(|it| it.concerns(name)).collect();
        (!own.is_empty()).then(|| excerpt(visit, cause, &own))
    });
    let cards: Vec<Markup> = cards.take(CARDS).collect();
    html! { @if !cards.is_empty() { h2 { "Findings" } @for it in cards { (it) } } }
}

/// Says so when the survey of a large cluster lags.
pub(super) fn age(visit: &PageRequest, survey: Option<&Survey>) -> Markup {
    html! {
        @match survey {
            None => p { (badge(Tone::Warn, "not known yet")) " The findings are being worked out. They follow in a moment." },
            Some(it) if visit.now.since(it.at) > STALE_AFTER => p {
                (badge(Tone::Warn, "outdated")) " These findings are from " (when(it.at.0, visit.now)) ". Newer ones follow in a moment."
            },
            Some(_) => {},
        }
    }
}

/// A cause with its first `rows` items, and what to do once for all of them.
pub(super) fn card(visit: &PageRequest, state: &State, cause: &Cause, rows: usize) -> Markup {
    let Some(first) = cause.items.first() else { return html! {} };
    html! {
        section id=(cause.id) class=(class(cause)) {
            (heading(cause))
            @if first.text != cause.title { p { @if cause.total > 1 { "The first: " (object(&first.object)) ". " } (prose(&first.text)) } }
            p { (prose(cause.advice)) }
            @if cause.total == 1 {
                div.remedies { (remedies(visit, first, |_| true)) (links(cause, first)) }
                (next(first))
            } @else {
                div.remedies { (for_all(visit, state, cause)) }
                details id={ (cause.id) "-items" } open[rows > FEW_ROWS || cause.total <= rows] {
                    summary { "Show them" }
                    (items(visit, cause, rows))
                }
            }
            p { small { "Since " (when(cause.since.0, visit.now)) " · " (owners(visit, cause)) } }
        }
    }
}

pub(super) fn address(visit: &PageRequest, cause: &Cause) -> String {
    filter::address(visit, PATH, &[("cause", &cause.id)])
}

/// The part of a cause that concerns one object. It has no forms: that object's page has them.
fn excerpt(visit: &PageRequest, cause: &Cause, own: &[&Item]) -> Markup {
    html! {
        section id=(cause.id) class=(class(cause)) {
            (heading(cause))
            @for it in own.iter().take(FEW_ROWS).filter(|it| it.text != cause.title) {
                p { (object(&it.object)) ": " (prose(&it.text)) }
            }
            @if own.len() > FEW_ROWS { p { "And " (own.len() - FEW_ROWS) " more." } }
            p { (prose(cause.advice)) " " a href=(address(visit, cause)) { "Open the finding" } }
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

fn owners(visit: &PageRequest, cause: &Cause) -> Markup {
    html! {
        @if cause.owners.is_empty() { "For whoever runs the cluster" }
        @else if cause.owners.len() == 1 { "Owner: " } @else { "Owners: " }
        @for (at, owner) in cause.owners.iter().take(OWNERS).enumerate() {
            @if at > 0 { ", " }
            a href=(filter::address(visit, super::HOME, &[("owner", owner)])) { (owner) }
        }
        @if cause.owners.len() > OWNERS { " and " (cause.owners.len() - OWNERS) " more" }
        @if let Some(target) = &cause.target { " · " (object(&format!("target/{target}"))) }
    }
}

/// The way to the only item of a cause.
fn links(cause: &Cause, it: &Item) -> Markup {
    let task = match it.object.split_once('/') {
        Some(("grant", id)) if cause.kind() == Kind::GrantWaiting => Some((id, "See the request")),
        Some(("grant", id)) if it.next.starts_with("revolve breakglass review") => {
            Some((id, "See what to review"))
        }
        Some(_) | None => None,
    };
    let related =
        it.related.iter().filter(|it| it.starts_with("revocation/") || it.starts_with("credential/"));
    html! {
        @match task {
            Some((id, text)) => a.button href={ "/ui/grants/" (id) } { (text) " " (id) },
            None if it.object == "cluster" => {},
            None => span { (object(&it.object)) },
        }
        @for other in related { span { (object(other)) } }
    }
}

fn next(it: &Item) -> Markup {
    html! {
        @if it.next.starts_with("revolve ") { p { "Next: " code { (it.next) } } }
        @else if !it.next.is_empty() { p { "Next: " (prose(&it.next)) } }
    }
}

/// One to try, then all of them.
fn for_all(visit: &PageRequest, state: &State, cause: &Cause) -> Markup {
    let all = cause.items.iter().flat_map(|it| &it.remedies);
    let is_offered =
        |it: &&Remedy| it.change != Change::Waive && changes::is_offered(visit, state, it.change, &it.name);
    let all: Vec<&Remedy> = all.filter(is_offered).take(changes::MOST_AT_ONCE).collect();
    let Some(first) = all.first() else { return html! {} };
    let names: Vec<String> = all.iter().map(|it| it.name.clone()).collect();
    let which = match names.len() {
        all if all == cause.total && !cause.is_capped => format!("all {all}"),
        some => format!("{some} of them"),
    };
    html! {
        @if first.change != Change::Close {
            div.try-one { span { "Try one, " (first.name) ":" } (form(visit, first)) }
        }
        @if names.len() > 1 { (changes::many(visit, first.change, &names, &format!("{}: {which}", first.change.label()))) }
    }
}

fn items(visit: &PageRequest, cause: &Cause, rows: usize) -> Markup {
    let shown = html! {
        @for it in cause.items.iter().take(rows) {
            tr {
                th scope="row" { (object(&it.object)) }
                td {
                    (prose(&it.text))
                    @for other in it.related.iter().filter(|it| it.starts_with("revocation/")) { " " (object(other)) }
                    (next(it))
                    (remedies(visit, it, |change| matches!(change, Change::Waive | Change::Close)))
                }
                td {
                    (it.owners[..it.owners.len().min(OWNERS)].join(", "))
                    @if it.owners.len() > OWNERS { " and " (it.owners.len() - OWNERS) " more" }
                }
                td { (when(it.since.0, visit.now)) }
            }
        }
    };
    let rest = cause.total.saturating_sub(rows);
    html! {
        (table(&format!("{}: {}", cause.kind(), cause.title.replace('`', "")), &["Object", "What", "Owner", "Since"], &shown))
        @if rest > 0 && rows < ROWS { p { a href=(address(visit, cause)) { "And " (rest) " more" } } }
        @else if rest > 0 { p { "And " (rest) " more: choose an owner to see them." } }
        @else if cause.is_capped { p { "There are more: choose an owner to see them." } }
    }
}

fn remedies(visit: &PageRequest, it: &Item, wanted: impl Fn(Change) -> bool) -> Markup {
    html! {
        @for remedy in it.remedies.iter().filter(|it| wanted(it.change)) {
            (form(visit, remedy))
        }
    }
}

fn form(visit: &PageRequest, remedy: &Remedy) -> Markup {
    let hidden = html! { @if let Some((name, value)) = remedy.field { input type="hidden" name=(name) value=(value); } };
    changes::form(visit, remedy.change, &remedy.name, &hidden)
}
