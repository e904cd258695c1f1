//! The rotation pages: the list, and one rotation with what a person can do about it.

pub(super) mod progress;

use api::{document::Tone, resource::Kind, v1};
use axum::{extract::Path, http::StatusCode};
use maud::{Markup, html};
use model::{
    State,
    finding::Severity,
    name::RotationId,
    process::{
        attempt::Job,
        rotation::{Cause, Rotation, Stage},
    },
    resource::notification::Selector,
};

use super::{
    causes::{counted, selected},
    changes::{self, Change, button},
    components::{badge, link, prose, resource, table, when},
    filter, findings, history as activity,
    layout::{Page, PageError, live, page},
    request::PageRequest,
};

const PATH: &str = "/ui/rotations";
const ROWS: usize = 100;
/// How many rotations one page looks through. One whose owner must be looked up counts as [`LOOKUP`] of them.
const SEARCHED: usize = 200_000;
const LOOKUP: usize = 20;
const STATES: [&str; 6] = ["open", "stopped", "failing", "drain", "settled", "aborted"];

/// What the list is narrowed to.
struct Wanted {
    credential: String,
    text: String,
    state: String,
    severity: String,
    selector: Selector,
    before: RotationId,
}

pub(super) async fn list(visit: PageRequest) -> Page {
    let state = visit.state().await?;
    let wanted = Wanted {
        credential: visit.asked("credential").to_owned(),
        text: visit.asked("q").to_lowercase(),
        state: visit.asked("state").to_owned(),
        severity: visit.asked("severity").to_owned(),
        selector: filter::selector(&visit, &state),
        before: match visit.asked("before") {
            "" => RotationId(u64::MAX),
            id => api::parse("before", id)?,
        },
    };
    let searched = std::sync::Arc::clone(&state);
    let found = tokio::task::spawn_blocking(move || wanted.find(&searched)).await;
    let (found, last) =
        found.map_err(|error| PageError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let rows: Vec<&Rotation> = found.iter().filter_map(|id| state.rotations().get(id)).collect();
    let stopped = rows.iter().filter(|row| row.stage == Stage::Quarantined);
    let stopped: Vec<String> = stopped.map(|row| row.id.to_string()).collect();
    let rows: Vec<_> = rows.into_iter().map(summary).collect();
    let credential = visit.asked("credential");
    let older = last.map(|id| {
        let id = id.to_string();
        let kept = ["credential", "q", "state"].map(|field| (field, visit.asked(field)));
        filter::address(&visit, PATH, &[&kept[..], &[("before", id.as_str())]].concat())
    });
    let body = html! {
        @if !credential.is_empty() { p { "Credential: " (resource(Kind::Credential, credential)) } }
        @if stopped.len() > 1 { (changes::many(&visit, Change::Retry, &stopped, &format!("Retry the {} stopped ones", stopped.len()))) }
        @if state.rotations().is_empty() { p { "Nothing has rotated yet. " a href="/ui" { "Now" } " shows the first steps." } }
        @else if !rows.is_empty() { (history(&rows, &visit)) }
        @else if older.is_some() { p { "None of the newest rotations matches." } }
        @else { p { "No rotations match." } }
        @if let Some(older) = older { p { a href=(older) { "Older rotations" } } }
    };
    let fields = html! {
        label { "Credential " input #search name="q" type="search" value=(visit.asked("q")); }
        label {
            "State "
            select name="state" {
                option value="" { "any" }
                @for it in STATES { option selected[visit.asked("state") == it] { (it) } }
            }
        }
    };
    page(&visit, "Rotations", &html! { (filter::form(&visit, PATH, &fields)) (live(&visit, &body)) })
}

impl Wanted {
    /// The newest that match, and where to go on if there may be more.
    fn find(&self, state: &State) -> (Vec<RotationId>, Option<RotationId>) {
        let is_open = matches!(self.state.as_str(), "open" | "stopped" | "failing" | "drain")
            || matches!(self.severity.as_str(), "critical" | "warning");
        if !is_open {
            return self.first_of(state, state.rotations().range(..self.before).rev().map(|(_, row)| row));
        }
        let open = state.open_jobs().filter_map(|job| match job {
            Job::Rotation(id) => Some(id).filter(|id| *id < self.before),
            Job::Grant(_) => None,
        });
        let open: Vec<RotationId> = open.collect();
        self.first_of(state, open.iter().rev().filter_map(|id| state.rotations().get(id)))
    }

    fn first_of<'a>(
        &self,
        state: &State,
        rows: impl Iterator<Item = &'a Rotation>,
    ) -> (Vec<RotationId>, Option<RotationId>) {
        let (mut found, mut spent, mut last) = (Vec::new(), 0, None);
        for row in rows {
            if found.len() == ROWS || spent >= SEARCHED {
                return (found, last);
            }
            (spent, last) = (spent + 1, Some(row.id));
            if self.takes(row) {
                spent += LOOKUP;
                if self.selector.is_empty() || selected(state, &self.selector, &row.credential).is_some() {
                    found.push(row.id);
                }
            }
        }
        (found, None)
    }

    fn takes(&self, row: &Rotation) -> bool {
        let (name, severity) = (row.credential.as_str(), severity(row));
        let stands = match self.state.as_str() {
            "stopped" => severity == Severity::Critical,
            "failing" => severity == Severity::Warning,
            "drain" | "settled" | "aborted" => row.stage.as_str() == self.state,
            _ => true,
        };
        stands
            && (self.severity.is_empty() || self.severity == severity.as_str())
            && (self.credential.is_empty() || name == self.credential)
            && name.contains(&self.text)
    }
}

fn severity(row: &Rotation) -> Severity {
    if row.stage == Stage::Quarantined {
        Severity::Critical
    } else if !row.stage.is_terminal() && row.progress.retry.last.is_some() {
        Severity::Warning
    } else {
        Severity::Notice
    }
}

/// What [`history`] shows of a rotation. The whole message would look through all consumers.
fn summary(row: &Rotation) -> v1::Rotation {
    let cause = match row.cause {
        Cause::Due { .. } => "due",
        Cause::Triggered { .. } => "triggered",
        Cause::Revoked => "revoked",
        Cause::Departure => "departure",
    };
    v1::Rotation {
        id: row.id.to_string(),
        credential: row.credential.to_string(),
        cause: cause.to_owned(),
        stage: row.stage.as_str().to_owned(),
        failure: row.progress.retry.last.as_ref().map(|it| it.message.clone()).unwrap_or_default(),
        started_ms: row.started.0,
        ended_ms: row.ended.map_or(0, |at| at.0),
        ..v1::Rotation::default()
    }
}

pub(super) fn history(rows: &[v1::Rotation], visit: &PageRequest) -> Markup {
    let rows = html! {
        @for it in rows {
            tr id={ "row-" (it.id) } {
                td { (link(&format!("{PATH}/{}", it.id), &it.id)) }
                td { (resource(Kind::Credential, &it.credential)) }
                td { (standing(it)) @if it.ended_ms == 0 && !it.failure.is_empty() { " " small { (prose(&it.failure)) } } }
                td { (it.cause) }
                td { (when(it.started_ms, visit.now)) }
                td { (when(it.ended_ms, visit.now)) }
            }
        }
    };
    table(
        "The newest rotations first",
        &["Rotation", "Credential", "Stage", "Cause", "Started", "Ended"],
        &rows,
    )
}

fn standing(it: &v1::Rotation) -> Markup {
    let tone = match it.stage.as_str() {
        "settled" => Tone::Good,
        "quarantined" => Tone::Bad,
        "aborted" | "rollback" => Tone::Warn,
        _ if !it.failure.is_empty() || !it.by_hand.is_empty() => Tone::Warn,
        _ => Tone::Plain,
    };
    badge(tone, word(&it.stage))
}

/// Findings say "stopped", so every page does.
fn word(stage: &str) -> &str {
    if stage == Stage::Quarantined.as_str() { "stopped" } else { stage }
}

pub(super) async fn show(visit: PageRequest, Path(id): Path<String>) -> Page {
    let state = visit.state().await?;
    let unknown = || PageError::unknown("rotation", &id);
    let row = id.parse().ok().and_then(|id| state.rotations().get(&id)).ok_or_else(unknown)?;
    let passages = html! {
        @for it in &row.history {
            tr { td { (when(it.at.0, visit.now)) } td { (word(it.stage.as_str())) } td { (prose(&it.note)) } }
        }
    };
    let object = format!("rotation/{}", row.id);
    let body = html! {
        (progress::steps(row))
        (progress::waits(&visit, &state, row))
        (facts(&visit, &state, row))
        (actions(&visit, row))
        (findings::about(&visit, &object).await)
        @if !row.history.is_empty() {
            h2 #steps { "Steps" }
            (table("The oldest step first", &["When", "Stage", "What was seen"], &passages))
        }
        (activity::of(&visit, &object).await)
    };
    page(&visit, &format!("Rotation {id}"), &live(&visit, &body))
}

fn facts(visit: &PageRequest, state: &State, row: &Rotation) -> Markup {
    let credential = state.credentials().get(&row.credential);
    let retry = &row.progress.retry;
    html! {
        dl {
            dt { "Stage" } dd { (standing(&summary(row))) }
            @if let Some(failure) = retry.last.as_ref().filter(|_| !row.stage.is_terminal()) {
                dt { "Error" }
                dd { (prose(&failure.message)) @if retry.count > 1 { " (" (counted(retry.count as usize, "attempt")) ")" } }
                @if row.stage != Stage::Quarantined && retry.not_before > visit.now {
                    dt { "Next attempt" } dd { (when(retry.not_before.0, visit.now)) }
                }
            }
            dt { "Credential" }
            dd {
                (resource(Kind::Credential, row.credential.as_str()))
                @if let Some(it) = credential { " at " (resource(Kind::Target, it.target.as_str())) }
                @if !row.stage.is_terminal() && credential.is_some_and(|it| it.current.is_none()) { " " (badge(Tone::Warn, "has no login")) }
            }
            @if let Some(it) = credential.and_then(|it| state.identities().get(&it.identity)) { dt { "Owner" } dd { (it.owner) } }
            @if let Some(from) = row.from { dt { "Old version" } dd { (from) } }
            @if let Some(to) = row.to { dt { "New version" } dd { (to) } }
            dt { "Started" }
            dd {
                (when(row.started.0, visit.now)) ", "
                @match &row.cause {
                    Cause::Due { schedule, .. } => { "due by schedule " (resource(Kind::Schedule, schedule.as_str())) },
                    Cause::Triggered { schedule } => { "on request, ahead of schedule " (resource(Kind::Schedule, schedule.as_str())) },
                    Cause::Revoked => { "by a " a href="/ui/revocations" { "revocation" } },
                    Cause::Departure => "because somebody who knows the value has left",
                }
            }
            @if let Some(ended) = row.ended { dt { "Ended" } dd { (when(ended.0, visit.now)) } }
        }
    }
}

/// Only what the model would accept of this reader.
fn actions(visit: &PageRequest, row: &Rotation) -> Markup {
    let id = row.id.to_string();
    let onward = html! { (button(visit, Change::Confirm, &id)) (button(visit, Change::Retry, &id)) };
    let back = if row.passed.contains(Stage::Rollback) {
        html! {}
    } else {
        button(visit, Change::Abort, &id)
    };
    html! {
        @if !onward.0.is_empty() || !back.0.is_empty() { h2 #actions { "What you can do" } div { (onward) } }
        @if !back.0.is_empty() {
            p {
                @match row.from {
                    Some(from) => { "Rolling back ends the rotation, and version " (from) " stays in use." },
                    None => "Rolling back ends the rotation. There is no earlier version, so the credential stays without a login.",
                }
            }
            (back)
        }
    }
}
