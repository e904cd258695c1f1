//! The detail page of a credential.

use std::{collections::BTreeSet, sync::Arc};

use api::{document::Tone, resource::Kind, v1};
use maud::{Markup, html};
use model::{
    State,
    feed::event::Subject,
    resource::credential::{Credential, Version, VersionState},
};

use super::{BESIDE, check, credentials, hold, steer};
use crate::{
    changes::{Change, guarded},
    components::{badge, resource, table, when},
    layout::PageError,
    request::PageRequest,
    rotations::history,
    search,
    search::credentials::Holds,
};

/// The number of versions and rotations shown by default.
const FEW: usize = 5;
const MOST_VERSIONS: usize = 200;

pub(super) async fn show(
    request: &PageRequest,
    state: &Arc<State>,
    row: &Credential,
) -> Result<Markup, PageError> {
    let name = row.name.clone();
    let (recent, more) = search::scan(state, move |state| {
        let mut all = state.rotations().values().rev().filter(|it| it.credential == name);
        let recent: Vec<v1::Rotation> =
            all.by_ref().take(FEW).map(|it| api::document::rotation::to_wire(state, it)).collect();
        (recent, all.count())
    })
    .await?;
    Ok(html! {
        (facts(request, state, row))
        div.actions id="actions" {
            @if let Some(schedule) = state.schedule_of(&row.name) { (steer(request, schedule)) }
            (check(request, Kind::Credential, row.name.as_str()))
            (guarded(request, Change::Revoke, row.name.as_str(), "Revoke it"))
        }
        (versions(request, state, row))
        @if !recent.is_empty() { h2 { "Rotations" } (history(&recent, request)) }
        @if more > 0 { p { a href={ "/ui/rotations?credential=" (row.name) } { "and " (more) " more" } } }
    })
}

fn facts(request: &PageRequest, state: &State, row: &Credential) -> Markup {
    let (schedule, identity) = (state.schedule_of(&row.name), state.identities().get(&row.identity));
    let workloads: BTreeSet<&str> =
        row.workloads.iter().chain(identity.map(|it| &it.workload)).map(String::as_str).collect();
    let consumers =
        state.consumers().values().filter(|it| it.subscription.covers_credential(&row.name, &row.target));
    let consumers: Vec<_> = consumers.collect();
    let holds = state.holds().filter(|it| match &it.subject {
        Subject::Credential(name) | Subject::Version(name, _) => *name == row.name,
        Subject::Credentials(names) => names.contains(&row.name),
        Subject::Identity(name) => *name == row.identity,
        Subject::Grant(_) => false,
    });
    html! {
        dl id="facts" {
            dt { "State" } dd { (credentials::standing(state, &Holds::of(state), row)) }
            @for it in holds.take(FEW) {
                dt { "On hold" }
                dd { (hold(request, it)) " Consumers cannot read it, and its schedule waits until the hold is lifted." }
            }
            dt { "Age" } dd { (credentials::age(state, row, request.now)) }
            dt { "Next rotation" }
            dd {
                (credentials::next(schedule, request.now))
                @if let Some(it) = schedule {
                    @if let Some(reason) = &it.paused { " " q { (reason) } }
                    ", schedule " (resource(Kind::Schedule, it.name.as_str()))
                }
            }
            dt { "Identity" }
            dd {
                (resource(Kind::Identity, row.identity.as_str()))
                @if let Some(it) = identity { " of " (it.owner) " in " (it.environment) }
            }
            dt { "Login" } dd { (row.strategy.usernames().join(", ")) " at " (resource(Kind::Target, row.target.as_str())) }
            dt { "Workloads" } dd { (Vec::from_iter(workloads).join(", ")) }
            dt { "Consumers" }
            dd {
                @for it in consumers.iter().take(BESIDE) { (resource(Kind::Consumer, it.name.as_str())) " " }
                @if consumers.len() > BESIDE { "and " (consumers.len() - BESIDE) " more" }
                @if consumers.is_empty() { "none" }
            }
        }
    }
}

/// Renders the newest versions, and all older ones that are still valid.
fn versions(request: &PageRequest, state: &State, row: &Credential) -> Markup {
    let show_all = request.asked("versions") == "all";
    let limit = if show_all { MOST_VERSIONS } else { FEW };
    let all = || state.versions_of(&row.name).rev();
    let shown: Vec<&Version> =
        all().enumerate().filter(|(at, it)| *at < limit || it.state.is_live()).map(|(_, it)| it).collect();
    let more = all().count() - shown.len();
    let rows = html! {
        @for version in &shown {
            tr id={ "version-" (version.number) } {
                th scope="row" { "v" (version.number) }
                td { (badge(if version.state == VersionState::Active { Tone::Good } else { Tone::Plain }, version.state.as_str())) }
                td { (version.principal) }
                td { (when(version.created.0, request.now)) }
                td { (test_login(request, state, version)) }
            }
        }
    };
    html! {
        @if !shown.is_empty() {
            h2 { "Versions" }
            (table("Versions, the newest first", &["Version", "State", "User", "Made", "Test login"], &rows))
        }
        @if more > 0 && show_all { p { "and " (more) " more" } }
        @else if more > 0 { p { a href={ "/ui/credentials/" (row.name) "?versions=all" } { "and " (more) " more" } } }
    }
}

fn test_login(request: &PageRequest, state: &State, row: &Version) -> Markup {
    let after_restore = state.login_checks().get(&(row.credential.clone(), row.number));
    html! {
        div {
            @match (row.refused, row.verified) {
                (Some(at), _) => { "refused " (when(at.0, request.now)) },
                (None, Some(at)) => { "worked " (when(at.0, request.now)) },
                (None, None) => "none yet",
            }
            @for it in row.places.iter().map(v1::AtPlace::from) { small.below { (it.place) ": " (it.found) " " (it.note) } }
            @if let Some(it) = after_restore { small.below { "last check: " (it.found.as_str()) " " (it.note) } }
        }
    }
}
