//! The detail page of a credential.

use std::{collections::BTreeSet, sync::Arc};

use api::v1;
use document::{FromRow, Tone, kind::Kind};
use maud::{Markup, html};
use model::{
    State,
    feed::event::RevocationSubject,
    resource::credential::{Credential, Version, VersionState},
    retention::HistoryKind,
};

use super::{credentials, render_check_form, render_hold, render_schedule_actions, version_map};
use crate::{
    change_kind::Change,
    changes::change_button,
    components::{badge, render_pruned, render_time, resource_link, table},
    error::PageError,
    request::PageRequest,
    rotations::{progress, render_rotation_table},
    search::{self, credentials::ActiveHolds},
};

/// The number of versions and rotations shown by default.
const DEFAULT_ROWS: usize = 5;
const MAX_VERSIONS: usize = 200;

pub(super) async fn render_details(
    request: &PageRequest,
    state: &Arc<State>,
    credential: &Credential,
) -> Result<Markup, PageError> {
    let (row, now) = (credential.clone(), request.now);
    let (map, recent, more) = search::scan_state(state, move |state| {
        let rotations: Vec<_> =
            state.rotations().values().rev().filter(|it| it.credential == row.name).collect();
        let recent =
            rotations.iter().take(DEFAULT_ROWS).map(|rotation| document::rotation::to_wire(state, rotation));
        let more = rotations.len().saturating_sub(DEFAULT_ROWS);
        (version_map::render_map(state, &row, &rotations, now), recent.collect::<Vec<v1::Rotation>>(), more)
    })
    .await?;
    Ok(html! {
        (render_summary(request, state, credential))
        div.actions id="actions" {
            @if let Some(schedule) = state.schedule_of(&credential.name) { (render_schedule_actions(request, schedule)) }
            (render_check_form(request, Kind::Credential, credential.name.as_str()))
            (change_button(request, Change::Revoke, credential.name.as_str()))
        }
        (map)
        @if let Some(rotation) = credential.rotation.and_then(|id| state.rotations().get(&id)) {
            (progress::render_card(request, state, rotation))
        }
        h2 { "Details" }
        (render_properties(state, credential))
        (render_versions(request, state, credential))
        @if !recent.is_empty() { h2 { "Rotations" } (render_rotation_table(&recent, request)) }
        @if more > 0 { p { a href={ "/ui/rotations?credential=" (credential.name) } { "and " (more) " more" } } }
        (render_pruned(state.pruned(&HistoryKind::Versions(credential.name.clone())).map(FromRow::from_row), request.now))
    })
}

fn render_summary(request: &PageRequest, state: &State, credential: &Credential) -> Markup {
    let schedule = state.schedule_of(&credential.name);
    let holds = state.active_holds().filter(|hold| match &hold.subject {
        RevocationSubject::Credential(name) | RevocationSubject::Version(name, _) => *name == credential.name,
        RevocationSubject::Credentials(names) => names.contains(&credential.name),
        RevocationSubject::Identity(name) => *name == credential.identity,
        RevocationSubject::Grant(_) => false,
    });
    html! {
        dl.summary #summary {
            div { dt { "State" } dd { (credentials::render_status(state, &ActiveHolds::collect(state), credential)) } }
            div { dt { "Age" } dd { (credentials::render_age(state, credential, request.now)) } }
            div {
                dt { "Next rotation" }
                dd {
                    (credentials::render_next_rotation(state, schedule, request.now))
                    @if let Some(schedule) = schedule {
                        @if let Some(reason) = &schedule.paused { " " q { (reason) } }
                        @else if schedule.pending_early_run().is_some() { " (early because the key expires)" }
                    }
                }
            }
            div { dt { "Target" } dd { (resource_link(Kind::Target, credential.target.as_str())) } }
            @if let Some(identity) = state.identities().get(&credential.identity) {
                div { dt { "Owner" } dd { (identity.owner) } }
                div { dt { "Environment" } dd { (identity.environment) } }
            }
        }
        @for hold in holds.take(DEFAULT_ROWS) {
            p.callout.warning {
                "Put on hold " (render_hold(request, hold)) " Consumers cannot read it, and its schedule waits until the hold is lifted."
            }
        }
    }
}

fn render_properties(state: &State, credential: &Credential) -> Markup {
    let own_workload = state.identities().get(&credential.identity).map(|identity| &identity.workload);
    let workloads: BTreeSet<&str> =
        credential.workloads.iter().chain(own_workload).map(String::as_str).collect();
    let consumers = state.consumers().values();
    let consumers =
        consumers.filter(|row| row.subscription.covers_credential(&credential.name, &credential.target));
    let consumers: Vec<_> = consumers.map(|row| row.name.to_string()).collect();
    html! {
        dl id="facts" {
            dt { "Identity" } dd { (resource_link(Kind::Identity, credential.identity.as_str())) }
            @if let Some(schedule) = state.schedule_of(&credential.name) {
                dt { "Schedule" } dd { (resource_link(Kind::Schedule, schedule.name.as_str())) }
            }
            dt { "Workloads" } dd { (Vec::from_iter(workloads).join(", ")) }
            dt { "Consumers" } dd { (progress::render_names(Kind::Consumer, &consumers)) @if consumers.is_empty() { "none" } }
        }
    }
}

/// Renders the newest versions, and all older ones that are still valid.
fn render_versions(request: &PageRequest, state: &State, credential: &Credential) -> Markup {
    let show_all = request.param("versions") == "all";
    let limit = if show_all { MAX_VERSIONS } else { DEFAULT_ROWS };
    let all = || state.versions_of(&credential.name).rev();
    let shown: Vec<&Version> = all()
        .enumerate()
        .filter(|(index, version)| *index < limit || version.state.is_live())
        .map(|(_, version)| version)
        .collect();
    let more = all().count() - shown.len();
    let has_key_times =
        shown.iter().any(|version| version.times.expires.or(version.times.last_used).is_some());
    let key_headers: &[&str] = if has_key_times { &["Expires", "Last used"] } else { &[] };
    let headers = [&["Version", "State", "User", "Created"], key_headers, &["Test login"]].concat();
    let rows = html! {
        @for version in &shown {
            tr id={ "version-" (version.number) } {
                th scope="row" { "v" (version.number) }
                td { (badge(if version.state == VersionState::Active { Tone::Good } else { Tone::Plain }, document::wording::version_state(version.state.as_str()))) }
                td { (version.principal) }
                td { (render_time(version.created.0, request.now)) }
                @if has_key_times {
                    @for time in [version.times.expires, version.times.last_used] { td { (render_time(time.map_or(0, |at| at.0), request.now)) } }
                }
                td { (render_probe_status(request, state, version)) }
            }
        }
    };
    html! {
        @if !shown.is_empty() {
            h2 { "Versions" }
            (table("Versions, newest first", &headers, &rows))
        }
        @if more > 0 && show_all { p { "and " (more) " more" } }
        @else if more > 0 { p { a href={ "/ui/credentials/" (credential.name) "?versions=all" } { "and " (more) " more" } } }
    }
}

fn render_probe_status(request: &PageRequest, state: &State, version: &Version) -> Markup {
    let last_check = state.login_checks().get(&(version.credential.clone(), version.number));
    // A check from before the refusal would read as if the version still worked.
    let last_check = last_check.filter(|check| version.refused.is_none_or(|refused| check.at > refused));
    let exceptions = model::evidence::RefusalExceptions::from_places(&version.places);
    html! {
        div {
            @match (version.refused, exceptions, version.verified) {
                (Some(at), _, _) => { "refused " (render_time(at.0, request.now)) },
                (None, Some(exceptions), _) => { (exceptions.to_string()) },
                (None, None, Some(at)) => { "worked " (render_time(at.0, request.now)) },
                (None, None, None) => "none yet",
            }
            @for place in version.places.iter().filter(|place| !place.place.is_empty() || version.refused.is_none()) {
                small.below { (place.place) @if !place.place.is_empty() { ": " } (place.found.as_str()) " " (place.note) }
            }
            @if let Some(at) = version.evidence.as_ref().and_then(|evidence| evidence.seen_in_use) {
                small.below { "seen in use " (render_time(at.0, request.now)) }
            }
            @if let Some(check) = last_check { small.below { "last check: " (check.found.as_str()) " " (check.note) } }
        }
    }
}
