//! The rotation pages: the list, and the detail page with the available actions.

pub(super) mod progress;

use api::v1;
use axum::{extract::Path, http::StatusCode};
use document::{Tone, kind::Kind, wording};
use maud::{Html, html};
use model::{
    State,
    finding::{Severity, count_of},
    name::RotationId,
    process::{
        attempt::Job,
        rotation::{Rotation, RotationCause, RotationStage},
    },
    resource::notification::ResourceSelector,
};

use crate::{
    causes::matching_identity,
    change_kind::Change,
    changes,
    changes::change_button,
    components::{badge, is_blank, link, list_table, render_message, render_time, resource_link, table},
    error::{PageError, PageResult},
    filter, findings, history,
    layout::{live_region, render_page},
    request::PageRequest,
};

const PATH: &str = "/ui/rotations";
const MAX_ROWS: usize = 100;
/// Limits the scan of one request. Each rotation costs 1, plus [`OWNER_LOOKUP_COST`] if it passes the cheap filters.
const MAX_SCAN_COST: usize = 200_000;
const OWNER_LOOKUP_COST: usize = 20;
const STATE_FILTERS: [&str; 6] = ["open", "stopped", "failing", "drain", "settled", "aborted"];

struct RotationFilter {
    credential: String,
    text: String,
    state: String,
    severity: String,
    selector: ResourceSelector,
    before: RotationId,
}

pub(super) async fn list_page(request: PageRequest) -> PageResult {
    let state = request.state().await?;
    let criteria = RotationFilter {
        credential: request.param("credential").to_owned(),
        text: request.param("q").to_lowercase(),
        state: request.param("state").to_owned(),
        severity: request.param("severity").to_owned(),
        selector: filter::requested_selector(&request, &state),
        before: match request.param("before") {
            "" => RotationId(u64::MAX),
            id => document::parse("before", id)?,
        },
    };
    let snapshot = std::sync::Arc::clone(&state);
    let found = tokio::task::spawn_blocking(move || criteria.find_rotations(&snapshot)).await;
    let (found, last) =
        found.map_err(|error| PageError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let rows: Vec<&Rotation> = found.iter().filter_map(|id| state.rotations().get(id)).collect();
    let stopped = rows.iter().filter(|row| row.stage == RotationStage::Quarantined);
    let stopped: Vec<String> = stopped.map(|row| row.id.to_string()).collect();
    let rows: Vec<_> = rows.into_iter().map(|row| to_summary(&state, row)).collect();
    let credential = request.param("credential");
    let older = last.map(|id| {
        let id = id.to_string();
        let preserved = ["credential", "q", "state"].map(|field| (field, request.param(field)));
        filter::filtered_url(&request, PATH, &[&preserved[..], &[("before", id.as_str())]].concat())
    });
    let body = html! {
        @if !credential.is_empty() { p { "Credential: " (resource_link(Kind::Credential, credential)) } }
        @if stopped.len() > 1 { (changes::bulk_button(&request, Change::Retry, &stopped, &format!("Retry the {} stopped rotations", stopped.len()))) }
        @if state.rotations().is_empty() { p.empty { "Nothing has rotated yet. " a href="/ui" { "Overview" } " shows the first steps." } }
        @else if !rows.is_empty() { (render_rotation_table(&rows, &request, true)) }
        @else if older.is_some() { p.empty { "None of the newest rotations matches." } }
        @else { p.empty { "No rotations match." } }
        @if let Some(older) = older { p { a href=(older) { "Older rotations" } } }
    };
    let fields = html! {
        label { "Credential " input #search name="q" type="search" value=(request.param("q")); }
        label {
            "State "
            select name="state" {
                option value="" { "any" }
                @for state_filter in STATE_FILTERS { option value=(state_filter) selected[request.param("state") == state_filter] { (wording::stage(state_filter)) } }
            }
        }
    };
    render_page(
        &request,
        "Rotations",
        &html! { (filter::render_form(&request, PATH, &fields)) (live_region(&request, &body)) },
    )
}

impl RotationFilter {
    /// Returns the newest matching rotations, and the cursor for the next page if there may be more.
    fn find_rotations(&self, state: &State) -> (Vec<RotationId>, Option<RotationId>) {
        let matches_only_open = matches!(self.state.as_str(), "open" | "stopped" | "failing" | "drain")
            || matches!(self.severity.as_str(), "critical" | "warning");
        if !matches_only_open {
            return self
                .collect_page(state, state.rotations().range(..self.before).rev().map(|(_, row)| row));
        }
        let open = state.open_jobs().filter_map(|job| match job {
            Job::Rotation(id) => Some(id).filter(|id| *id < self.before),
            Job::Grant(_) => None,
        });
        let open: Vec<RotationId> = open.collect();
        self.collect_page(state, open.iter().rev().filter_map(|id| state.rotations().get(id)))
    }

    fn collect_page<'a>(
        &self,
        state: &State,
        rotations: impl Iterator<Item = &'a Rotation>,
    ) -> (Vec<RotationId>, Option<RotationId>) {
        let (mut found, mut cost, mut last) = (Vec::new(), 0, None);
        for rotation in rotations {
            if found.len() == MAX_ROWS || cost >= MAX_SCAN_COST {
                return (found, last);
            }
            (cost, last) = (cost + 1, Some(rotation.id));
            if self.matches_rotation(rotation) {
                cost += OWNER_LOOKUP_COST;
                if self.selector.is_empty()
                    || matching_identity(state, &self.selector, &rotation.credential).is_some()
                {
                    found.push(rotation.id);
                }
            }
        }
        (found, None)
    }

    fn matches_rotation(&self, rotation: &Rotation) -> bool {
        let (name, severity) = (rotation.credential.as_str(), rotation_severity(rotation));
        let matches_state = match self.state.as_str() {
            "stopped" => severity == Severity::Critical,
            "failing" => severity == Severity::Warning,
            "drain" | "settled" | "aborted" => rotation.stage.as_str() == self.state,
            _ => true,
        };
        matches_state
            && (self.severity.is_empty() || self.severity == severity.as_str())
            && (self.credential.is_empty() || name == self.credential)
            && name.contains(&self.text)
    }
}

fn rotation_severity(rotation: &Rotation) -> Severity {
    if rotation.stage == RotationStage::Quarantined {
        Severity::Critical
    } else if !rotation.stage.is_terminal() && rotation.progress.retry.last_failure.is_some() {
        Severity::Warning
    } else {
        Severity::Notice
    }
}

/// Converts only the fields that [`render_rotation_table`] shows. The full conversion would scan all consumers.
fn to_summary(state: &State, rotation: &Rotation) -> v1::Rotation {
    let cause = match rotation.cause {
        RotationCause::Due { .. } => "due",
        RotationCause::Triggered { .. } => "triggered",
        RotationCause::Revoked => "revoked",
        RotationCause::Departure => "departure",
        RotationCause::Leak => "leak",
    };
    v1::Rotation {
        id: rotation.id.to_string(),
        credential: rotation.credential.to_string(),
        cause: cause.to_owned(),
        stage: rotation.stage.as_str().to_owned(),
        failure: rotation
            .progress
            .retry
            .last_failure
            .as_ref()
            .map(|failure| failure.message.describe())
            .unwrap_or_default(),
        by_hand: document::rotation::describe_manual_step(state, rotation).unwrap_or_default(),
        history: document::rotation::history_to_wire(rotation),
        started_ms: rotation.started.0,
        ended_ms: rotation.ended.map_or(0, |at| at.0),
        ..v1::Rotation::default()
    }
}

pub(super) fn render_rotation_table(
    rows: &[v1::Rotation],
    request: &PageRequest,
    has_credential_column: bool,
) -> Html {
    let rows = html! {
        @for rotation in rows {
            tr id={ "row-" (rotation.id) } {
                td { (link(&format!("{PATH}/{}", rotation.id), &rotation.id)) }
                @if has_credential_column { td { (resource_link(Kind::Credential, &rotation.credential)) } }
                td { (stage_badge(rotation)) @if rotation.ended_ms == 0 && !rotation.failure.is_empty() { " " small { (render_message(&rotation.failure)) } } }
                td { (describe_cause(document::Rotation::from(rotation).describe_cause())) }
                td { (render_time(rotation.started_ms, request.now)) }
                td { (render_time(rotation.ended_ms, request.now)) }
            }
        }
    };
    let mut headers = vec!["Rotation", "Stage", "Cause", "Started", "Ended"];
    if has_credential_column {
        headers.insert(1, "Credential");
    }
    list_table("Rotations, newest first", &headers, &rows)
}

fn describe_cause(cause: &str) -> &str {
    match cause {
        "due" => "schedule",
        "triggered" => "request",
        "revoked" => "revocation",
        other => other,
    }
}

fn stage_badge(rotation: &v1::Rotation) -> Html {
    let tone = match rotation.stage.as_str() {
        "settled" => Tone::Good,
        "quarantined" => Tone::Bad,
        "aborted" | "rollback" => Tone::Warn,
        _ if !rotation.failure.is_empty() || !rotation.by_hand.is_empty() => Tone::Warn,
        _ => Tone::Plain,
    };
    let awaits_person =
        !rotation.by_hand.is_empty() && matches!(rotation.stage.as_str(), "drain" | "distribute");
    let shown = document::Rotation::from(rotation);
    badge(tone, if awaits_person { "waiting for a person" } else { shown.describe_stage() })
}

pub(super) async fn detail_page(request: PageRequest, Path(id): Path<String>) -> PageResult {
    let state = request.state().await?;
    let unknown = || PageError::not_found("rotation", &id);
    let rotation = id.parse().ok().and_then(|id| state.rotations().get(&id)).ok_or_else(unknown)?;
    let step_rows = html! {
        @for entry in &rotation.history {
            tr { td { (render_time(entry.at.0, request.now)) } td { (wording::stage(entry.stage.as_str())) } td { (render_message(&entry.note.describe())) } }
        }
    };
    let object = format!("rotation/{}", rotation.id);
    let body = html! {
        div.under-way #progress { (progress::render_steps(rotation)) (progress::render_wait_reasons(&request, &state, rotation, progress::InstanceNames::Shown)) }
        (render_actions(&request, rotation))
        (render_details(&request, &state, rotation))
        (findings::render_object_findings(&request, &object).await)
        (progress::render_evidence(&request, &state, rotation))
        @if !rotation.history.is_empty() {
            h2 #steps { "Steps" }
            (table("Steps, oldest first", &["When", "Stage", "Details"], &step_rows))
        }
        (history::render_object_history(&request, &object).await)
    };
    render_page(&request, &format!("Rotation {id}"), &live_region(&request, &body))
}

fn render_details(request: &PageRequest, state: &State, rotation: &Rotation) -> Html {
    let credential = state.credentials().get(&rotation.credential);
    let retry = &rotation.progress.retry;
    let current_failure = if rotation.stage.is_terminal() { None } else { retry.last_failure.as_ref() };
    html! {
        dl {
            dt { "Stage" } dd { (stage_badge(&to_summary(state, rotation))) }
            @if let Some(failure) = current_failure {
                dt { "Error" }
                dd { (render_message(&failure.message.describe())) @if retry.count > 1 { " (" (count_of(retry.count, "attempt")) ")" } }
                @if rotation.stage != RotationStage::Quarantined && retry.not_before > request.now {
                    dt { "Next attempt" } dd { (render_time(retry.not_before.0, request.now)) }
                }
            }
            dt { "Credential" }
            dd {
                (resource_link(Kind::Credential, rotation.credential.as_str()))
                @if let Some(credential) = credential { " at " (resource_link(Kind::Target, credential.target.as_str())) }
                @if !rotation.stage.is_terminal() && credential.is_some_and(|credential| credential.current.is_none()) { " " (badge(Tone::Warn, "has no login")) }
            }
            @if let Some(identity) = credential.and_then(|credential| state.identities().get(&credential.identity)) { dt { "Owner" } dd { (identity.owner) } }
            @if let Some(from) = rotation.from { dt { "From version" } dd { (from) } }
            @if let Some(to) = rotation.to { dt { "To version" } dd { (to) } }
            dt { "Started" }
            dd {
                (render_time(rotation.started.0, request.now)) ", "
                @match &rotation.cause {
                    RotationCause::Due { schedule, .. } => { "due by schedule " (resource_link(Kind::Schedule, schedule.as_str())) },
                    RotationCause::Triggered { schedule } => { "on request, ahead of schedule " (resource_link(Kind::Schedule, schedule.as_str())) },
                    RotationCause::Revoked => {
                        @if rotation.is_started_by_restore { "by a restore" } @else { "by a " a href="/ui/revocations" { "revocation" } }
                    },
                    RotationCause::Departure => "because a person who knows the secret has left",
                    RotationCause::Leak => "because the secret has leaked",
                }
            }
            @if let Some(ended) = rotation.ended { dt { "Ended" } dd { (render_time(ended.0, request.now)) } }
        }
    }
}

/// Renders only the actions that the model would accept from this user.
fn render_actions(request: &PageRequest, rotation: &Rotation) -> Html {
    let id = rotation.id.to_string();
    let buttons = html! {
        (change_button(request, Change::Confirm, &id))
        (change_button(request, Change::Retry, &id))
        @if !rotation.is_reverted() && !rotation.completed_stages.contains(RotationStage::Rollback) { (change_button(request, Change::Abort, &id)) }
    };
    html! { @if !is_blank(&buttons) { div.actions #actions role="group" aria-label="Actions" { (buttons) } } }
}
