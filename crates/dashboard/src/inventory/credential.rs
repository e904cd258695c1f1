//! The detail page of a credential.

use std::sync::Arc;

use api::v1;
use document::{FromRow, credential_health::CredentialHealthIndex, kind::Kind};
use maud::{Html, html};
use model::{
    State,
    evidence::RefusalExceptions,
    feed::event::RevocationSubject,
    resource::credential::{Credential, Version},
    retention::HistoryKind,
    time::Time,
};

use super::{credentials, render_check_form, render_hold, render_schedule_actions, version_map};
use crate::{
    change_kind::Change,
    changes::change_button,
    components::{link, list_table, render_pruned, render_time, resource_link},
    error::PageError,
    request::PageRequest,
    rotations::{progress, render_rotation_table},
    search,
};

/// The number of earlier versions and rotations shown by default.
const DEFAULT_ROWS: usize = 5;
const MAX_VERSIONS: usize = 200;

pub(super) fn render_summary(request: &PageRequest, state: &State, credential: &Credential) -> Html {
    let schedule = state.schedule_of(&credential.name);
    let holds = state.active_holds().filter(|hold| match &hold.subject {
        RevocationSubject::Credential(name) | RevocationSubject::Version(name, _) => *name == credential.name,
        RevocationSubject::Credentials(names) => names.contains(&credential.name),
        RevocationSubject::Identity(name) => *name == credential.identity,
        RevocationSubject::Grant(_) => false,
    });
    html! {
        dl.summary #summary {
            div { dt { "Health" } dd { (credentials::render_health(CredentialHealthIndex::health_of_one(state, request.now, credential))) } }
            div { dt { "Age" } dd { (credentials::render_age(state, credential, request.now)) } }
            div {
                dt { "Next rotation" }
                dd {
                    (credentials::render_next_rotation(state, schedule, request.now))
                    @if let Some(schedule) = schedule {
                        @if let Some(reason) = &schedule.paused { " " q { (reason) } }
                        @else if schedule.pending_early_run().is_some() { " (early because the key expires)" }
                        small { (link(&format!("/ui/schedules/{}", schedule.name), "Schedule")) }
                    }
                }
            }
            div { dt { "Target" } dd { (resource_link(Kind::Target, credential.target.as_str())) } }
            div { dt { "Identity" } dd { (resource_link(Kind::Identity, credential.identity.as_str())) } }
            @if let Some(identity) = state.identities().get(&credential.identity) {
                div { dt { "Owner" } dd { (identity.owner) } }
                div { dt { "Environment" } dd { (identity.environment) } }
            }
        }
        div.actions id="actions" {
            @if let Some(schedule) = schedule { (render_schedule_actions(request, schedule)) }
            (render_check_form(request, Kind::Credential, credential.name.as_str()))
            (change_button(request, Change::Revoke, credential.name.as_str()))
        }
        @for hold in holds.take(DEFAULT_ROWS) {
            p.callout.warning {
                @if matches!(hold.subject, RevocationSubject::Identity(_)) {
                    "Its identity was locked " (render_hold(request, hold)) " Applications get no login until you unlock the identity."
                } @else {
                    "Put on hold " (render_hold(request, hold)) " Consumers cannot read it, and its schedule waits until the hold is lifted."
                }
            }
        }
    }
}

/// Renders the version map and the open rotation, followed by tables of the earlier rotations and versions.
pub(super) async fn render_details(
    request: &PageRequest,
    state: &Arc<State>,
    credential: &Credential,
) -> Result<Html, PageError> {
    let (row, now) = (credential.clone(), request.now);
    let (map, recent, more) = search::scan_state(state, move |state| {
        let rotations: Vec<_> =
            state.rotations().values().rev().filter(|it| it.credential == row.name).collect();
        let earlier = rotations.iter().filter(|rotation| Some(rotation.id) != row.rotation);
        let more = earlier.clone().count().saturating_sub(DEFAULT_ROWS);
        let recent = earlier.take(DEFAULT_ROWS).map(|rotation| document::rotation::to_wire(state, rotation));
        (version_map::render_map(state, &row, &rotations, now), recent.collect::<Vec<v1::Rotation>>(), more)
    })
    .await?;
    Ok(html! {
        (map.picture)
        @if let Some(rotation) = credential.rotation.and_then(|id| state.rotations().get(&id)) {
            (progress::render_card(request, state, rotation, progress::InstanceNames::Omitted))
        }
        @if !recent.is_empty() { h2 { "Earlier rotations" } (render_rotation_table(&recent, request, false)) }
        @if more > 0 { p { a href={ "/ui/rotations?credential=" (credential.name) } { "and " (more) " more" } } }
        (render_earlier_versions(request, state, credential, &map.versions))
        (render_pruned(state.pruned(&HistoryKind::Versions(credential.name.clone())).map(FromRow::from_row), request.now))
    })
}

/// Lists the newest of the versions that are not in the picture.
fn render_earlier_versions(
    request: &PageRequest,
    state: &State,
    credential: &Credential,
    pictured: &[u32],
) -> Html {
    let show_all = request.param("versions") == "all";
    let limit = if show_all { MAX_VERSIONS } else { DEFAULT_ROWS };
    let earlier = || state.versions_of(&credential.name).rev().filter(|it| !pictured.contains(&it.number));
    let more = earlier().count().saturating_sub(limit);
    let rows = html! {
        @for version in earlier().take(limit) {
            tr id={ "version-" (version.number) } {
                th scope="row" { "v" (version.number) }
                td { (version.principal) }
                td { (render_time(version.created.0, request.now)) }
                td { (render_end(version, request.now)) }
            }
        }
    };
    html! {
        @if earlier().next().is_some() {
            h2 { "Earlier versions" }
            (list_table("Earlier versions, newest first", &["Version", "User", "Created", "End"], &rows))
        }
        @if more > 0 && show_all { p { "and " (more) " more" } }
        @else if more > 0 { p { a href={ "/ui/credentials/" (credential.name) "?versions=all" } { "and " (more) " more" } } }
    }
}

fn render_end(version: &Version, now: Time) -> Html {
    html! {
        @match (version.refused, RefusalExceptions::from_places(&version.places)) {
            (Some(at), _) => span { "refused " (render_time(at.0, now)) },
            (None, Some(exceptions)) => (exceptions.to_string()),
            (None, None) => "no refusal on record",
        }
    }
}
