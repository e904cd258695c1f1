//! The list page of each resource kind, and the detail page of each resource.

mod consumer;
mod credential;
mod credentials;
mod holders;
mod instances;
#[cfg(test)]
mod tests;
pub(super) mod version_map;

use std::{ops::Bound, sync::Arc};

use api::v1;
use axum::extract::Path;
use document::{FieldError, Moment, Resource, Summary, Tone, kind::Kind};
use maud::{Html, html};
use model::{
    State,
    feed::event::{Revocation, RevocationSubject},
    name::IdentityName,
    resource::{consumer::Consumer, credential::Credential, identity::Identity, schedule::Schedule},
    time::Time,
};
use serde_json::Value;

use crate::{
    change_kind::Change,
    changes::{change_button, change_form},
    components::{badge, list_table, render_document, render_message, render_time, resource_link},
    error::{PageError, PageResult},
    evidence, findings,
    forms::{buttons, capitalize},
    history,
    layout::{live_region, render_page},
    request::PageRequest,
    search,
    search::SearchFilter,
};

const MAX_ROWS: usize = 50;
/// Rows per list on a detail page.
const MAX_DETAIL_ROWS: usize = 20;

fn kind_from_plural(plural: &str) -> Result<Kind, PageError> {
    let found = Kind::ALL.into_iter().find(|kind| kind.plural() == plural);
    found.ok_or_else(|| PageError::not_found("page", plural))
}

pub(super) async fn list_page(request: PageRequest, Path(plural): Path<String>) -> PageResult {
    let kind = kind_from_plural(&plural)?;
    let state = request.state().await?;
    if kind == Kind::Credential {
        return credentials::list_page(&request, &state).await;
    }
    let (filter, after, now) =
        (SearchFilter::from_request(&request, &state)?, request.param("after").to_owned(), request.now);
    let mut resources =
        search::scan_state(&state, move |state| find_resources(state, kind, &filter, &after, now)).await??;
    let has_more = resources.len() > MAX_ROWS;
    resources.truncate(MAX_ROWS);
    let next_page_after = if has_more { resources.last() } else { None };
    let columns = VisibleColumns {
        when: resources.iter().any(|resource| known_moment(resource).is_some()),
        labels: resources.iter().any(|resource| !resource.metadata.labels.is_empty()),
    };
    let rows = html! { @for resource in &resources { (render_row(&state, resource, columns, now)) } };
    let headers = ["Name", "State", "Description"].into_iter();
    let headers = headers.chain(columns.when.then_some("When")).chain(columns.labels.then_some("Labels"));
    let body = html! {
        (buttons::render_add_button(&request, kind))
        (search::render_resource_form(&request, kind, &[]))
        @if resources.is_empty() { (search::render_empty_message(&request, &state, kind)) }
        @else { (list_table(kind.about(), &headers.collect::<Vec<_>>(), &rows)) }
        @if let Some(last) = next_page_after {
            p { a href=(search::url_with_params(&request, &[("after", &last.metadata.name)])) rel="next" { "More" } }
        }
    };
    render_page(&request, &capitalize(&plural), &body)
}

/// Returns one page of matches, plus one extra row if there are more.
fn find_resources(
    state: &State,
    kind: Kind,
    filter: &SearchFilter,
    after: &str,
    now: Time,
) -> Result<Vec<Resource>, FieldError> {
    let found: Vec<v1::Resource> = if kind == Kind::Identity {
        let after: Bound<IdentityName> = match after {
            "" => Bound::Unbounded,
            name => Bound::Excluded(document::parse("after", name)?),
        };
        let rows = state.identities().range((after, Bound::Unbounded));
        let rows = rows.filter(|(_, row)| filter.matches_identity(state, row)).take(MAX_ROWS + 1);
        rows.filter_map(|(name, _)| kind.get(state, name.as_str(), now).transpose())
            .collect::<Result<_, _>>()?
    } else {
        let rows = kind.list_wanted(state, after, now, |name| filter.matches_resource(state, kind, name))?;
        rows.take(MAX_ROWS + 1).map(|(_, resource)| resource).collect()
    };
    Ok(found.iter().filter_map(Resource::of).collect())
}

#[derive(Clone, Copy)]
struct VisibleColumns {
    when: bool,
    labels: bool,
}

/// Returns the time for the "When" column. A time of 0 means that there is none.
fn known_moment(item: &Resource) -> Option<&Moment> {
    item.summary.moment.as_ref().filter(|moment| moment.at > Time(0))
}

fn render_row(state: &State, item: &Resource, columns: VisibleColumns, now: Time) -> Html {
    html! {
        tr {
            th scope="row" { (resource_link(item.kind, &item.metadata.name)) (buttons::render_source_badge(state, item.kind, &item.metadata.name)) }
            td { (render_status(state, item, now)) }
            td {
                span {
                    (item.summary.about)
                    @if let Some(identity) = find_identity(state, item) { " " small { (identity.purpose) } }
                }
            }
            @if columns.when { td { @if let Some(Moment { what, at, .. }) = known_moment(item) { span { (what) " " (render_time(at.0, now)) } } } }
            @if columns.labels { td { (format_labels(item)) } }
        }
    }
}

fn render_status(state: &State, item: &Resource, now: Time) -> Html {
    if let Some(identity) = find_identity(state, item) {
        return match (state.is_locked(&identity.name), identity.review_by <= now) {
            (true, _) => badge(Tone::Bad, "locked"),
            (false, true) => badge(Tone::Warn, "review overdue"),
            (false, false) => badge(Tone::Plain, "active"),
        };
    }
    if let Some(consumer) = find_consumer(state, item) {
        return consumer::render_health(state, consumer, now);
    }
    let Summary { state: text, tone, .. } = &item.summary;
    // That a schedule is not paused says nothing about whether its rotations succeed.
    let tone = if item.kind == Kind::Schedule && *tone == Tone::Good { Tone::Plain } else { *tone };
    html! { @if !text.is_empty() { (badge(tone, text)) } }
}

fn find_consumer<'a>(state: &'a State, item: &Resource) -> Option<&'a Consumer> {
    if item.kind == Kind::Consumer { state.consumers().get(&item.metadata.name.parse().ok()?) } else { None }
}

fn find_credential<'a>(state: &'a State, item: &Resource) -> Option<&'a Credential> {
    if item.kind == Kind::Credential {
        state.credentials().get(&item.metadata.name.parse().ok()?)
    } else {
        None
    }
}

fn find_identity<'a>(state: &'a State, item: &Resource) -> Option<&'a Identity> {
    if item.kind == Kind::Identity { state.identities().get(&item.metadata.name.parse().ok()?) } else { None }
}

fn format_labels(item: &Resource) -> String {
    item.metadata.labels.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ")
}

pub(super) async fn detail_page(
    request: PageRequest,
    Path((plural, name)): Path<(String, String)>,
) -> PageResult {
    let kind = kind_from_plural(&plural)?;
    let state = request.state().await?;
    let found = kind.get(&state, &name, request.now)?;
    let item =
        found.as_ref().and_then(Resource::of).ok_or_else(|| PageError::not_found(kind.as_str(), &name))?;
    let object = format!("{kind}/{name}");
    let (details, findings, history) = tokio::join!(
        render_kind_details(&request, &state, kind, &name),
        findings::render_object_findings(&request, &object),
        history::render_object_history(&request, &object)
    );
    let body = html! {
        (render_summary(&request, &state, &item))
        (buttons::render_source(&state, kind, &name))
        div id="about-findings" { (findings) }
        div id="beside" { (details?) }
        div id="about-history" { (history) }
        (render_configuration(&item))
    };
    let body = html! { (buttons::render_edit_buttons(&request, &state, kind, &name)) (live_region(&request, &body)) };
    render_page(&request, &format!("{} {name}", capitalize(kind.as_str())), &body)
}

/// Renders the facts and the actions below the title.
fn render_summary(request: &PageRequest, state: &State, item: &Resource) -> Html {
    if let Some(credential) = find_credential(state, item) {
        return credential::render_summary(request, state, credential);
    }
    if let Some(consumer) = find_consumer(state, item) {
        return consumer::render_summary(request, state, consumer);
    }
    let status = serde_json::to_value(&item.status).unwrap_or_default();
    html! {
        p id="summary" { (render_status(state, item, request.now)) " " (item.summary.about) }
        @if let Some(cause) = status["health"]["cause"].as_str() { p id="health-cause" { "Cause: " (render_message(cause)) } }
    }
}

fn render_configuration(item: &Resource) -> Html {
    let non_null = |value: Option<Value>| value.filter(|value| !value.is_null());
    let spec = serde_json::to_value(item.spec.clone().without_deprecated_names()).ok();
    let declaration = html! {
        @if !item.metadata.labels.is_empty() { p { "Labels: " (format_labels(item)) } }
        @if let Some(spec) = non_null(spec) { (render_document(&spec)) }
    };
    // These pages have already shown their status, and most of their declaration.
    if matches!(item.kind, Kind::Credential | Kind::Consumer) {
        return html! { details.fold id="configuration" { summary { "Configuration" } (declaration) } };
    }
    html! {
        h2 { "Configuration" }
        (declaration)
        @if let Some(status) = non_null(serde_json::to_value(&item.status).ok()) {
            details id="status" { summary { "Full status" } (render_document(&status)) }
        }
    }
}

/// Renders the kind-specific part of a detail page: related objects and available actions.
#[expect(clippy::wildcard_enum_match_arm, reason = "a new kind needs nothing here")]
async fn render_kind_details(
    request: &PageRequest,
    state: &Arc<State>,
    kind: Kind,
    name: &str,
) -> Result<Html, PageError> {
    let unknown = || PageError::not_found(kind.as_str(), name);
    Ok(match kind {
        Kind::Credential => {
            let row = state.credentials().get(&document::parse("name", name)?).ok_or_else(unknown)?;
            credential::render_details(request, state, row).await?
        }
        Kind::Schedule => {
            let row = state.schedules().get(&document::parse("name", name)?).ok_or_else(unknown)?;
            html! {
                p { "It rotates " (resource_link(Kind::Credential, row.credential.as_str())) }
                div.actions id="actions" { (render_schedule_actions(request, row)) }
            }
        }
        Kind::Consumer => consumer::render_details(
            request,
            state,
            state.consumers().get(&document::parse("name", name)?).ok_or_else(unknown)?,
        ),
        Kind::Target => {
            let credentials = credentials::render_embedded_list(request, state, kind, name).await?;
            html! { div.actions id="actions" { (render_check_form(request, kind, name)) } (credentials) }
        }
        Kind::Identity => {
            let credentials = credentials::render_embedded_list(request, state, kind, name).await?;
            let row = state.identities().get(&document::parse("name", name)?).ok_or_else(unknown)?;
            html! { (render_identity_details(request, state, row)) (credentials) (evidence::render_evidence_links(request, name)) }
        }
        _ => html! {},
    })
}

fn render_identity_details(request: &PageRequest, state: &State, identity: &Identity) -> Html {
    let name = identity.name.as_str();
    let lock = state.active_holds().find(
        |hold| matches!(&hold.subject, RevocationSubject::Identity(locked) if *locked == identity.name),
    );
    html! {
        dl id="facts" {
            @if let Some(lock) = lock { dt { "Locked" } dd { (render_hold(request, lock)) } }
            dt { "Purpose" } dd { (identity.purpose) }
            dt { "Review by" } dd { (render_time(identity.review_by.0, request.now)) }
            dt { "Leases" } dd { a href={ "/ui/leases?q=" (name) } { "View leases" } }
        }
        div.actions id="actions" {
            (change_button(request, if lock.is_some() { Change::Unlock } else { Change::Lock }, name))
        }
    }
}

/// Renders who placed a hold, when and why.
fn render_hold(request: &PageRequest, revocation: &Revocation) -> Html {
    html! { "by " (revocation.by) ", " (render_time(revocation.at.0, request.now)) ": " q { (revocation.reason.describe()) } " (" a href={ "/ui/revocations/" (revocation.id) } { (revocation.id) } ")." }
}

fn render_check_form(request: &PageRequest, kind: Kind, name: &str) -> Html {
    change_form(
        request,
        Change::Check,
        name,
        &html! { input type="hidden" name="kind" value=(kind.as_str()); },
    )
}

/// Renders a schedule's trigger and pause or resume forms. Pausing and resuming redirect back to the current page.
fn render_schedule_actions(request: &PageRequest, schedule: &Schedule) -> Html {
    let name = schedule.name.as_str();
    let back = html! { input type="hidden" name="back" value=(request.path_and_query.split('?').next().unwrap_or_default()); };
    html! {
        (change_button(request, Change::Trigger, name))
        (change_form(request, if schedule.paused.is_some() { Change::Resume } else { Change::Pause }, name, &back))
    }
}
