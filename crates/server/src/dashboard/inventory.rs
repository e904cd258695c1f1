//! The list page of each resource kind, and the detail page of each resource.

mod consumer;
mod credential;
mod credentials;
#[cfg(test)]
mod tests;

use std::{ops::Bound, sync::Arc};

use api::{
    FieldError,
    document::{Moment, Resource, Summary, Tone},
    resource::Kind,
    v1,
};
use axum::extract::Path;
use maud::{Markup, html};
use model::{
    State,
    feed::event::{Revocation, Subject},
    name::IdentityName,
    resource::{identity::Identity, schedule::Schedule},
    time::Time,
};
use serde_json::Value;

use super::{
    changes::{Change, button, form, guarded},
    components::{badge, document, resource, table, when},
    evidence, findings, history,
    layout::{Page, PageError, live, page},
    request::PageRequest,
    search::{self, SearchFilter},
};

const ROWS: usize = 50;
/// Rows per list on a detail page.
const BESIDE: usize = 20;

fn kind_of(plural: &str) -> Result<Kind, PageError> {
    let found = Kind::ALL.into_iter().find(|kind| kind.plural() == plural);
    found.ok_or_else(|| PageError::unknown("page", plural))
}

pub(super) async fn list(visit: PageRequest, Path(plural): Path<String>) -> Page {
    let kind = kind_of(&plural)?;
    let state = visit.state().await?;
    if kind == Kind::Credential {
        return credentials::list(&visit, &state).await;
    }
    let (filter, after, now) =
        (SearchFilter::of(&visit, &state)?, visit.asked("after").to_owned(), visit.now);
    let mut all = search::scan(&state, move |state| find(state, kind, &filter, &after, now)).await??;
    let has_more = all.len() > ROWS;
    all.truncate(ROWS);
    let shown = VisibleColumns {
        when: all.iter().any(|it| it.summary.moment.is_some()),
        labels: all.iter().any(|it| !it.metadata.labels.is_empty()),
    };
    let rows = html! { @for it in &all { (row(&state, it, shown, now)) } };
    let heads = ["Name", "About", "State"].into_iter();
    let heads = heads.chain(shown.when.then_some("When")).chain(shown.labels.then_some("Labels"));
    let body = html! {
        (search::form_of(&visit, kind, &[]))
        @if all.is_empty() { (search::nothing(&visit, &state, kind)) }
        @else { div.resources { (table(kind.about(), &heads.collect::<Vec<_>>(), &rows)) } }
        @if let Some(last) = all.last().filter(|_| has_more) {
            p { a href=(search::address_with(&visit, &[("after", &last.metadata.name)])) rel="next" { "More" } }
        }
    };
    page(&visit, &capital(&plural), &body)
}

/// One page of matches, and one more if there is one.
fn find(
    state: &State,
    kind: Kind,
    filter: &SearchFilter,
    after: &str,
    now: Time,
) -> Result<Vec<Resource>, FieldError> {
    let found: Vec<v1::Resource> = if kind == Kind::Identity {
        let after: Bound<IdentityName> = match after {
            "" => Bound::Unbounded,
            name => Bound::Excluded(api::parse("after", name)?),
        };
        let rows = state.identities().range((after, Bound::Unbounded));
        let rows = rows.filter(|(_, row)| filter.takes_identity(state, row)).take(ROWS + 1);
        rows.filter_map(|(name, _)| kind.get(state, name.as_str(), now).transpose())
            .collect::<Result<_, _>>()?
    } else {
        let rows = kind.list_wanted(state, after, now, |name| filter.takes(state, kind, name))?;
        rows.take(ROWS + 1).map(|(_, it)| it).collect()
    };
    Ok(found.iter().filter_map(Resource::of).collect())
}

#[derive(Clone, Copy)]
struct VisibleColumns {
    when: bool,
    labels: bool,
}

fn row(state: &State, it: &Resource, shown: VisibleColumns, now: Time) -> Markup {
    let Summary { about, moment, .. } = &it.summary;
    html! {
        tr {
            th scope="row" { (resource(it.kind, &it.metadata.name)) }
            td {
                div {
                    (about)
                    @if let Some(row) = identity(state, it) { small.below.purpose { (row.purpose) } }
                }
            }
            td { (standing(state, it, now)) }
            @if shown.when { td { @if let Some(Moment { what, at, .. }) = moment { span { (what) " " (when(at.0, now)) } } } }
            @if shown.labels { td { (labels(it)) } }
        }
    }
}

fn standing(state: &State, it: &Resource, now: Time) -> Markup {
    if let Some(row) = identity(state, it) {
        return match (state.is_locked(&row.name), row.review_by <= now) {
            (true, _) => badge(Tone::Bad, "locked"),
            (false, true) => badge(Tone::Warn, "review overdue"),
            (false, false) => badge(Tone::Good, "active"),
        };
    }
    let name = it.metadata.name.parse().ok().filter(|_| it.kind == Kind::Consumer);
    let trouble = name.and_then(|name| consumer::trouble(state, state.consumers().get(&name)?, now));
    let Summary { state: text, tone, .. } = &it.summary;
    html! {
        @if let Some(trouble) = trouble { span { (trouble) " " (text) } }
        @else if !text.is_empty() { (badge(*tone, text)) }
    }
}

fn identity<'a>(state: &'a State, it: &Resource) -> Option<&'a Identity> {
    state.identities().get(&it.metadata.name.parse().ok().filter(|_| it.kind == Kind::Identity)?)
}

fn labels(it: &Resource) -> String {
    it.metadata.labels.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ")
}

fn capital(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}

pub(super) async fn show(visit: PageRequest, Path((plural, name)): Path<(String, String)>) -> Page {
    let kind = kind_of(&plural)?;
    let state = visit.state().await?;
    let found = kind.get(&state, &name, visit.now)?;
    let it = found.as_ref().and_then(Resource::of).ok_or_else(|| PageError::unknown(kind.as_str(), &name))?;
    let object = format!("{kind}/{name}");
    let (beside, findings, history) = tokio::join!(
        beside(&visit, &state, kind, &name),
        findings::about(&visit, &object),
        history::of(&visit, &object)
    );
    let beside = beside?;
    let part = |part: Option<Value>| part.filter(|value| !value.is_null());
    let (spec, status) = (serde_json::to_value(&it.spec).ok(), serde_json::to_value(&it.status).ok());
    // The page of a credential shows all of its status in its own way.
    let is_plain = kind != Kind::Credential;
    let body = html! {
        @if is_plain { p id="summary" { (it.summary.about) " " (standing(&state, &it, visit.now)) } }
        div id="about-findings" { (findings) }
        div id="beside" { (beside) }
        div id="about-history" { (history) }
        h2 { "Declaration" }
        @if !it.metadata.labels.is_empty() { p { "Labels: " (labels(&it)) } }
        @if let Some(spec) = part(spec) { (document(&spec)) }
        @if let Some(status) = part(status).filter(|_| is_plain) {
            details id="status" { summary { "Status in full" } (document(&status)) }
        }
    };
    page(&visit, &format!("{} {name}", capital(kind.as_str())), &live(&visit, &body))
}

/// Related objects and available actions.
#[expect(clippy::wildcard_enum_match_arm, reason = "a new kind needs nothing here")]
async fn beside(
    visit: &PageRequest,
    state: &Arc<State>,
    kind: Kind,
    name: &str,
) -> Result<Markup, PageError> {
    let unknown = || PageError::unknown(kind.as_str(), name);
    Ok(match kind {
        Kind::Credential => {
            let row = state.credentials().get(&api::parse("name", name)?).ok_or_else(unknown)?;
            credential::show(visit, state, row).await?
        }
        Kind::Schedule => {
            let row = state.schedules().get(&api::parse("name", name)?).ok_or_else(unknown)?;
            html! {
                p { "It rotates " (resource(Kind::Credential, row.credential.as_str())) }
                div.actions id="actions" { (steer(visit, row)) }
            }
        }
        Kind::Consumer => consumer::show(
            visit,
            state,
            state.consumers().get(&api::parse("name", name)?).ok_or_else(unknown)?,
        ),
        Kind::Target => {
            let credentials = credentials::below(visit, state, kind, name).await?;
            html! { div.actions id="actions" { (check(visit, kind, name)) } (credentials) }
        }
        Kind::Identity => {
            let credentials = credentials::below(visit, state, kind, name).await?;
            let row = state.identities().get(&api::parse("name", name)?).ok_or_else(unknown)?;
            html! { (of_identity(visit, state, row)) (credentials) (evidence::links(visit, name)) }
        }
        _ => html! {},
    })
}

fn of_identity(visit: &PageRequest, state: &State, row: &Identity) -> Markup {
    let name = row.name.as_str();
    let lock =
        state.holds().find(|it| matches!(&it.subject, Subject::Identity(locked) if *locked == row.name));
    html! {
        dl id="facts" {
            @if let Some(lock) = lock { dt { "Locked" } dd { (hold(visit, lock)) } }
            dt { "Purpose" } dd { (row.purpose) }
            dt { "Review by" } dd { (when(row.review_by.0, visit.now)) }
            dt { "Leases" } dd { a href={ "/ui/leases?q=" (name) } { "Its leases" } }
        }
        div.actions id="actions" {
            @if lock.is_some() { (button(visit, Change::Unlock, name)) }
            @else { (guarded(visit, Change::Lock, name, "Lock it")) }
        }
    }
}

/// Who has stated a hold, when and why.
fn hold(visit: &PageRequest, it: &Revocation) -> Markup {
    html! { "by " (it.by) ", " (when(it.at.0, visit.now)) ": " q { (it.reason) } " (" a href={ "/ui/revocations/" (it.id) } { (it.id) } ")." }
}

fn check(visit: &PageRequest, kind: Kind, name: &str) -> Markup {
    form(visit, Change::Check, name, &html! { input type="hidden" name="kind" value=(kind.as_str()); })
}

/// Pausing and resuming lead back to the page that they were asked on.
fn steer(visit: &PageRequest, schedule: &Schedule) -> Markup {
    let name = schedule.name.as_str();
    let back = html! { input type="hidden" name="back" value=(visit.address.split('?').next().unwrap_or_default()); };
    html! {
        (button(visit, Change::Trigger, name))
        (form(visit, if schedule.paused.is_some() { Change::Resume } else { Change::Pause }, name, &back))
    }
}
