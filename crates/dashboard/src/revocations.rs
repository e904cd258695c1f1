//! The revocation pages: proof that the target refuses the login, and each consumer's progress.

mod answer_times;
mod list;
mod picture;
mod proof;
mod receipts;
mod report;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use api::{document::Tone, resource::Kind};
use axum::{
    extract::Path,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use maud::{Markup, html};
use model::{
    State,
    feed::event::{ReasonCode, Revocation, Subject},
    name::{CredentialName, IdentityName, RevocationId},
};

pub(crate) use self::answer_times::AnswerTimes;
pub(super) use self::list::list;
use self::{
    receipts::Progress,
    report::{End, Report},
};
use crate::{
    changes::{Change, button},
    components::{badge, object, resource, table, when},
    history,
    layout::{Page, PageError, live, page},
    owners,
    request::PageRequest,
};

/// Maximum number of rows per table. The worst rows are shown.
const ROWS: usize = 100;

/// Shows a revocation. With `?as=svg` or `?as=text`, returns a file to attach to an incident report.
pub(super) async fn show(request: PageRequest, Path(id): Path<String>) -> Page {
    let state = request.state().await?;
    let id: RevocationId = api::parse("id", &id)?;
    let row =
        state.revocations().get(&id).ok_or_else(|| PageError::unknown("revocation", &id.to_string()))?;
    let mut subject_owners = owners_of(&state, &row.subject).into_iter().chain([""]);
    if !subject_owners.any(|owner| owners::may_see(&request, &state, owner)) {
        let message = format!(
            "your token is limited to owners that {id} does not belong to: sign in with another token"
        );
        return Err(PageError::new(StatusCode::FORBIDDEN, message));
    }
    let (row, state) = (row.clone(), Arc::clone(&state));
    let history = history::of(&request, &format!("revocation/{id}")).await;
    off_thread(move || {
        let report = Report::of(&state, &request.context().answer_times, &row, request.now);
        match request.asked("as") {
            "svg" => Ok(file("image/svg+xml", &format!("{id}.svg"), picture::file(&report))),
            "text" => Ok(file("text/plain; charset=utf-8", &format!("{id}.txt"), report.text())),
            _ => page(
                &request,
                &report.title(),
                &html! { (live(&request, &body(&request, &report))) p.copied role="status" {} (history) },
            ),
        }
    })
    .await?
}

/// Runs `work` on the blocking thread pool, so that a revocation with a thousand credentials and a thousand consumers
/// does not delay other requests.
async fn off_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, PageError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| {
        PageError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("failed to render the page: {error}; reload it"),
        )
    })
}

/// Returns the owners of the revoked subject. A break-glass grant is owned by its requester.
fn owners_of<'a>(state: &'a State, subject: &Subject) -> Vec<&'a str> {
    let of_identity = |name: &IdentityName| state.identities().get(name).map(|row| row.owner.as_str());
    let of_credential = |name: &CredentialName| of_identity(&state.credentials().get(name)?.identity);
    match subject {
        Subject::Credential(name) | Subject::Version(name, _) => of_credential(name).into_iter().collect(),
        Subject::Credentials(names) => names.iter().filter_map(of_credential).collect(),
        Subject::Identity(name) => of_identity(name).into_iter().collect(),
        Subject::Grant(id) => {
            let owner = state.grants().get(id).and_then(|row| match &row.lease {
                Some(lease) => of_identity(&lease.identity),
                None => Some(row.requester.as_str()),
            });
            owner.into_iter().collect()
        }
    }
}

fn file(content_type: &str, name: &str, content: String) -> Response {
    let disposition = format!("attachment; filename=\"{name}\"");
    ([(header::CONTENT_TYPE, content_type.to_owned()), (header::CONTENT_DISPOSITION, disposition)], content)
        .into_response()
}

fn body(request: &PageRequest, report: &Report<'_>) -> Markup {
    let row = report.row;
    let address = |extension: &str| format!("/ui/revocations/{}?as={extension}", row.id);
    html! {
        p id="origin" {
            "Revocation " (row.id) " of "
            @if let Subject::Credentials(_) = row.subject { (row.subject) } @else { (object(&row.subject.to_string())) }
            " · " (row.code.as_str()) " · by " (row.by) ", " (when(row.at.0, request.now))
        }
        p.revoked-why { (row.reason) }
        @if let Some((at, by)) = &row.lifted { p { "Lifted by " (by) ", " (when(at.0, request.now)) } }
        (tiles(report))
        div.picture-frame id="picture" tabindex="0" role="region" aria-label="Time since the revocation" {
            (picture::inline(report))
        }
        p.copy id="copy" {
            button id="copy-picture" type="button" data-copy="picture" data-from=(address("svg")) { "Copy as picture" }
            button id="copy-text" type="button" data-copy="text" data-from=(address("text")) { "Copy as text" }
            a href=(address("svg")) download { "Download SVG" }
            a href=(address("text")) download { "Download text" }
        }
        (lift(request, row))
        (checks(report))
        (consumers(report))
    }
}

fn tiles(report: &Report<'_>) -> Markup {
    let places = report.places();
    let refused = places.iter().filter(|it| it.end != End::Open).count();
    let required: Vec<_> = report.receipts.iter().filter(|it| it.consumer.required).collect();
    let enforced = required.iter().filter(|it| it.progress == Progress::Enforced).count();
    let deadline = required.iter().filter(|it| it.progress.is_open()).map(|it| it.deadline).min();
    let class = |tone: Tone| picture::look(tone).0;
    html! {
        ul.tiles id="tiles" {
            @if !places.is_empty() {
                li class=(class(report.proof.tone)) { b { (refused) " of " (places.len()) } "places refuse the login" }
            }
            @if !required.is_empty() {
                li class=(class(if deadline.is_some() { Tone::Warn } else { Tone::Good })) {
                    b { (enforced) " of " (required.len()) } "required consumers enforced it"
                    @if let Some(at) = deadline { small { "Deadline " (when(at.0, report.now)) } }
                }
            }
            @for progress in [Progress::Failed, Progress::Overdue] {
                @let count = receipts::count(&report.receipts, progress);
                @if count > 0 { li.bad { b { (count) } (progress.status().1) } }
            }
        }
    }
}

fn lift(request: &PageRequest, row: &Revocation) -> Markup {
    html! {
        @if row.code == ReasonCode::Hold && row.lifted.is_none() {
            @if let Subject::Identity(name) = &row.subject {
                p { "It is the lock of an identity: unlock " (resource(Kind::Identity, name.as_str())) "." }
            } @else {
                (button(request, Change::Lift, &row.id.to_string()))
            }
        }
    }
}

fn checks(report: &Report<'_>) -> Markup {
    let all = &report.proof.checks;
    let rows = html! {
        @for check in all.iter().take(ROWS) {
            @let (tone, status) = check.status();
            tr {
                td {
                    @match check.version {
                        Some(version) => { (resource(Kind::Credential, version.credential.as_str())) "@" (version.number) },
                        None if check.login.parse::<model::name::GrantId>().is_ok() => (object(&format!("grant/{}", check.login))),
                        None => (check.login),
                    }
                }
                td { (check.place) }
                td { (badge(tone, status)) " " (check.note) }
                td { (when(check.refused.unwrap_or_default().0, report.now)) }
            }
        }
    };
    html! {
        @if !all.is_empty() { (table("Checks at the target", &["Login", "Place", "Result", "Seen at"], &rows)) }
        @if all.len() > ROWS { p { "and " (all.len() - ROWS) " more" } }
    }
}

fn consumers(report: &Report<'_>) -> Markup {
    let (shown, rest) = report.receipts.split_at(report.receipts.len().min(ROWS));
    let rows = html! {
        @for receipt in shown {
            @let (tone, status) = receipt.progress.status();
            tr id={ "receipt-" (receipt.consumer.name) } {
                td { (resource(Kind::Consumer, receipt.consumer.name.as_str())) }
                td {
                    (badge(tone, status)) " " (receipt.failure)
                    @if let Some(at) = receipt.enforced { @if at > receipt.deadline { "late, " } "after " (proof::after(report.row, at)) }
                }
                td { (receipt.consumer.owner) }
                td { @if receipt.consumer.required { "yes" } @else { "no" } }
                td { (when(receipt.deadline.0, report.now)) }
            }
        }
    };
    let headers = ["Consumer", "State", "Owner", "Required", "Deadline"];
    html! {
        @if !shown.is_empty() { (table("Enforcement by consumers", &headers, &rows)) }
        @if !rest.is_empty() { p { "and " (rest.len()) " more: " (receipts::summary(rest)) } }
    }
}
