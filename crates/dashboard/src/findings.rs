//! The findings page, and the cause cards that other pages also show.

use document::Tone;
use maud::{Html, html};
use model::{
    State,
    finding::{Kind, Severity, command_words, count_of},
    process::grant::GrantStage,
    time::Span,
};

use crate::{
    causes,
    causes::{CauseItem, FindingCause, FindingsSummary, SuggestedChange},
    change_kind::Change,
    changes,
    components::{badge, object_link, render_message, render_time, table},
    error::PageResult,
    filter,
    layout::{live_region, render_page},
    request::PageRequest,
};

const PATH: &str = "/ui/findings";
const MAX_CARDS: usize = 100;
/// Rows per card when several cards are shown, and when a card is shown alone.
const COMPACT_CARD_ROWS: usize = 5;
const FULL_CARD_ROWS: usize = 200;
const MAX_OWNERS: usize = 4;
/// A summary older than this is marked as outdated.
const STALE_AFTER: Span = Span::seconds(5);

pub(super) async fn findings_page(request: PageRequest) -> PageResult {
    let kind: Option<Kind> = match request.param("kind") {
        "" => None,
        kind => Some(document::parse("kind", kind)?),
    };
    let state = request.state().await?;
    let summary =
        causes::current_summary(&request, &state, &filter::requested_selector(&request, &state)).await;
    let all_causes = summary.as_ref().map_or(&[][..], |summary| &summary.causes);
    let cause_id = request.param("cause");
    let matches_filter = |cause: &&FindingCause| {
        kind.is_none_or(|kind| cause.kind() == kind)
            && filter::matches_severity(&request, cause.severity())
            && (cause_id.is_empty() || cause.id == cause_id)
    };
    let shown: Vec<&FindingCause> = all_causes.iter().filter(matches_filter).collect();
    let rows = if shown.len() == 1 { FULL_CARD_ROWS } else { COMPACT_CARD_ROWS };
    let skipped = skipped_items(&request, shown.len(), MAX_CARDS);
    let cards = html! {
        (render_staleness_warning(&request, summary.as_deref()))
        @if summary.is_some() {
            h2 { @if shown.is_empty() { "No findings" } @else { (count_of(shown.len(), "issue")) } }
        }
        @for cause in shown.iter().skip(skipped).take(MAX_CARDS) { (render_card(&request, &state, cause, rows)) }
        (render_page_links(&request, ("kind", request.param("kind")), shown.len(), MAX_CARDS))
    };
    let mut kinds: Vec<Kind> = all_causes.iter().map(FindingCause::kind).chain(kind).collect();
    kinds.sort_unstable_by_key(|kind| (kind.title(), *kind));
    kinds.dedup();
    let shares_title = |kind: Kind| kinds.iter().any(|other| *other != kind && other.title() == kind.title());
    let kind_field = html! {
        label {
            "Kind "
            select name="kind" {
                option value="" { "any" }
                @for &offered in &kinds {
                    option value=(offered) selected[kind == Some(offered)] { (offered.title()) @if shares_title(offered) { " (" (offered) ")" } }
                }
            }
        }
    };
    render_page(
        &request,
        "Findings",
        &html! { (filter::render_form(&request, PATH, &kind_field)) (live_region(&request, &cards)) },
    )
}

/// Renders the findings for an object such as `target/NAME` under a heading. Empty if there are none.
pub(super) async fn render_object_findings(request: &PageRequest, name: &str) -> Html {
    let state = request.local_state();
    let Some(summary) =
        causes::current_summary(request, &state, &filter::token_limits(request, &state)).await
    else {
        return html! {};
    };
    let cards = summary.causes.iter().filter(|cause| cause.needs_attention()).filter_map(|cause| {
        // A consumer's page lists its unacknowledged events itself.
        if cause.is_about_consumers() && name.starts_with("consumer/") {
            return None;
        }
        if cause.target.as_ref().is_some_and(|target| name.strip_prefix("target/") == Some(target.as_str())) {
            return Some(render_card(request, &state, cause, COMPACT_CARD_ROWS));
        }
        let matching: Vec<&CauseItem> = cause.items.iter().filter(|item| item.involves(name)).collect();
        (!matching.is_empty()).then(|| render_excerpt(request, cause, name, &matching))
    });
    let cards: Vec<Html> = cards.take(MAX_CARDS).collect();
    html! { @if !cards.is_empty() { h2 { "Findings" } @for card in cards { (card) } } }
}

/// Renders a warning if the summary is missing or outdated, which can happen on a large cluster.
pub(super) fn render_staleness_warning(request: &PageRequest, summary: Option<&FindingsSummary>) -> Html {
    html! {
        @match summary {
            None => p { (badge(Tone::Warn, "not known yet")) " The findings are being computed and will appear shortly." },
            Some(summary) if request.now.since(summary.computed_at) > STALE_AFTER => p {
                (badge(Tone::Warn, "outdated")) " These findings were computed " (render_time(summary.computed_at.0, request.now)) ". They will update shortly."
            },
            Some(_) => {},
        }
    }
}

/// Renders a cause with its first `rows` items and the actions that apply to all of them.
pub(super) fn render_card(request: &PageRequest, state: &State, cause: &FindingCause, rows: usize) -> Html {
    let Some(first) = cause.items.first() else { return html! {} };
    let shows_items = cause.total > 1 && (rows > COMPACT_CARD_ROWS || cause.total <= rows);
    html! {
        section id=(cause.id) class=(card_class(cause)) {
            (render_heading(cause, &cause.title))
            @if first.text != cause.title && !shows_items { p { @if cause.total > 1 { "The first is " (object_link(&first.object)) ". " } (render_message(&first.text)) } }
            p.plain { (render_message(cause.advice)) }
            @if cause.total == 1 {
                div.remedies { (render_remedies(request, first, |_| true)) (render_item_links(state, cause, first)) }
                @if cause.kind() != Kind::GrantWaiting { (render_next_step(first)) }
            } @else {
                div.remedies { (render_bulk_remedies(request, state, cause)) }
                details id={ (cause.id) "-items" } open[shows_items] {
                    summary { "Show them" }
                    (render_items(request, cause, rows))
                }
            }
            p { small { "First seen " (render_time(cause.since.0, request.now)) " · " (render_owners(request, cause)) } }
        }
    }
}

pub(super) fn cause_url(request: &PageRequest, cause: &FindingCause) -> String {
    filter::filtered_url(request, PATH, &[("cause", &cause.id)])
}

/// Renders the items of a cause that involve one object. Forms are omitted because the object's page has its own.
fn render_excerpt(request: &PageRequest, cause: &FindingCause, object: &str, items: &[&CauseItem]) -> Html {
    // The title of a group counts its items, which would not match the few that are shown here.
    let title = if items.len() == cause.total { cause.title.as_str() } else { cause.kind().title() };
    html! {
        section id=(cause.id) class=(card_class(cause)) {
            (render_heading(cause, title))
            @for item in items.iter().take(COMPACT_CARD_ROWS).filter(|item| item.text != cause.title) {
                p { (render_message(&item.text)) @if item.object != object { " " (object_link(&item.object)) } }
            }
            @if items.len() > COMPACT_CARD_ROWS { p { "And " (items.len() - COMPACT_CARD_ROWS) " more." } }
            p { (render_message(cause.advice)) " " a href=(cause_url(request, cause)) { "Open the finding" } }
        }
    }
}

fn card_class(cause: &FindingCause) -> String {
    format!("cause is-{}", cause.severity().as_str())
}

fn render_heading(cause: &FindingCause, title: &str) -> Html {
    let tone = match cause.severity() {
        Severity::Critical => Tone::Bad,
        Severity::Warning => Tone::Warn,
        Severity::Notice => Tone::Plain,
    };
    html! { h3 { (badge(tone, cause.severity().as_str())) " " (render_message(title)) } }
}

fn render_owners(request: &PageRequest, cause: &FindingCause) -> Html {
    html! {
        @if cause.owners.is_empty() { "For the cluster's administrators" }
        @else if cause.owners.len() == 1 { "Owner: " } @else { "Owners: " }
        @for (index, owner) in cause.owners.iter().take(MAX_OWNERS).enumerate() {
            @if index > 0 { ", " }
            a href=(filter::filtered_url(request, crate::HOME, &[("owner", owner)])) { (owner) }
        }
        @if cause.owners.len() > MAX_OWNERS { " and " (cause.owners.len() - MAX_OWNERS) " more" }
        @if let Some(target) = &cause.target { " · " (object_link(&format!("target/{target}"))) }
    }
}

/// Renders the links for a cause that has only one item.
fn render_item_links(state: &State, cause: &FindingCause, item: &CauseItem) -> Html {
    let calls_for_review = matches!(
        cause.kind(),
        Kind::GrantUnreviewed | Kind::ReviewOverdue | Kind::BreakglassUnapproved | Kind::EnvelopeOpened
    );
    let awaits_review = |id: &str| {
        let grant = id.parse().ok().and_then(|id| state.grants().get(&id));
        grant.is_some_and(|grant| grant.stage == GrantStage::AwaitingReview)
    };
    let grant_link = match item.object.split_once('/') {
        Some(("grant", id)) if cause.kind() == Kind::GrantWaiting => Some((id, "Review request")),
        Some(("grant", id)) if calls_for_review && awaits_review(id) => Some((id, "Review access")),
        Some(_) | None => None,
    };
    let related = item
        .related
        .iter()
        .filter(|object| ["revocation/", "credential/", "leak/"].iter().any(|kind| object.starts_with(kind)));
    html! {
        @match grant_link {
            Some((id, text)) => a.button.primary href={ "/ui/grants/" (id) } { (text) " " (id) },
            None if item.object == "cluster" => {},
            None => span { (object_link(&item.object)) },
        }
        @for other in related { span { (object_link(other)) } }
    }
}

fn render_next_step(item: &CauseItem) -> Html {
    html! {
        @if command_words(&item.next_step).is_some() { p { "Next: " code { (item.next_step) } } }
        @else if !item.next_step.is_empty() { p { "Next: " (render_message(&item.next_step)) } }
    }
}

/// Renders a form to try the remedy on one item, and a button to apply it to all of them.
fn render_bulk_remedies(request: &PageRequest, state: &State, cause: &FindingCause) -> Html {
    let remedies = cause.items.iter().flat_map(|item| &item.remedies);
    let is_offered = |remedy: &&SuggestedChange| {
        remedy.change != Change::Waive && changes::is_offered(request, state, remedy.change, &remedy.name)
    };
    let offered: Vec<&SuggestedChange> = remedies.filter(is_offered).take(changes::MAX_BULK_SIZE).collect();
    let Some(first) = offered.first() else { return html! {} };
    let names: Vec<String> = offered.iter().map(|remedy| remedy.name.clone()).collect();
    let scope = match names.len() {
        all if all == cause.total => format!("all {all}"),
        some => format!("{some} of them"),
    };
    html! {
        @if first.change != Change::Close {
            div.try-one { span { "Try one, " (first.name) ":" } (render_remedy_form(request, first)) }
        }
        @if names.len() > 1 { (changes::bulk_button(request, first.change, &names, &format!("{}: {scope}", first.change.label()))) }
    }
}

fn render_items(request: &PageRequest, cause: &FindingCause, rows: usize) -> Html {
    let is_paged = rows == FULL_CARD_ROWS;
    let skipped = if is_paged { skipped_items(request, cause.items.len(), rows) } else { 0 };
    let shown = html! {
        @for item in cause.items.iter().skip(skipped).take(rows) {
            tr {
                th scope="row" { (object_link(&item.object)) }
                td {
                    (render_message(&item.text))
                    @for other in item.related.iter().filter(|object| object.starts_with("revocation/")) { " " (object_link(other)) }
                    (render_next_step(item))
                    (render_remedies(request, item, |change| matches!(change, Change::Waive | Change::Close)))
                }
                td {
                    (item.owners[..item.owners.len().min(MAX_OWNERS)].join(", "))
                    @if item.owners.len() > MAX_OWNERS { " and " (item.owners.len() - MAX_OWNERS) " more" }
                }
                td { (render_time(item.since.0, request.now)) }
            }
        }
    };
    let rest = cause.total.saturating_sub(if is_paged { cause.items.len() } else { rows });
    html! {
        (table(&format!("{}: {}", cause.kind(), cause.title.replace('`', "")), &["Object", "Finding", "Owner", "First seen"], &shown))
        @if is_paged { (render_page_links(request, ("cause", &cause.id), cause.items.len(), rows)) }
        @if rest > 0 && !is_paged { p { a href=(cause_url(request, cause)) { "And " (rest) " more" } } }
        @else if rest > 0 { p { "And " (rest) " more: choose an owner to see them." } }
    }
}

/// How many of `total` items lie before the requested page. A page beyond the end counts as the last one.
fn skipped_items(request: &PageRequest, total: usize, page_size: usize) -> usize {
    let page: usize = request.param("page").parse().unwrap_or(1);
    page.saturating_sub(1).min(total.saturating_sub(1) / page_size) * page_size
}

/// Renders links to the previous and the next page of a list. `list_param` is the query parameter that selects it.
fn render_page_links(
    request: &PageRequest,
    list_param: (&str, &str),
    total: usize,
    page_size: usize,
) -> Html {
    let skipped = skipped_items(request, total, page_size);
    let (page, last) = (skipped / page_size + 1, total.min(skipped + page_size));
    let url = |page: usize| filter::filtered_url(request, PATH, &[list_param, ("page", &page.to_string())]);
    html! {
        @if total > page_size {
            p {
                (skipped + 1) " to " (last) " of " (total)
                @if page > 1 { " · " a href=(url(page - 1)) rel="prev" { "Previous page" } }
                @if last < total { " · " a href=(url(page + 1)) rel="next" { "Next page" } }
            }
        }
    }
}

fn render_remedies(request: &PageRequest, item: &CauseItem, include: impl Fn(Change) -> bool) -> Html {
    html! {
        @for remedy in item.remedies.iter().filter(|remedy| include(remedy.change)) {
            (render_remedy_form(request, remedy))
        }
    }
}

fn render_remedy_form(request: &PageRequest, remedy: &SuggestedChange) -> Html {
    let hidden = html! { @if let Some((name, value)) = remedy.hidden_field { input type="hidden" name=(name) value=(value); } };
    changes::change_form(request, remedy.change, &remedy.name, &hidden)
}
