//! The revocation pages: proof that the target refuses the login, and each consumer's progress.

mod chart;
mod enforcement_times;
mod list;
pub(super) mod proof;
mod receipts;
mod report;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    extract::Path,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use document::{Tone, kind::Kind};
use maud::{Html, html};
use model::{
    State,
    feed::event::{ReasonCode, Revocation, RevocationSubject},
    name::{CredentialName, IdentityName, RevocationId},
    resource::consumer::ReceiptStatus,
    resource::credential::VersionState,
    resource::target::Target,
};
use provider_sdk::target::kind_of;

pub(crate) use self::enforcement_times::EnforcementTimes;
pub(super) use self::list::list_page;
use self::report::{BarEnd, RevocationReport};
use crate::{
    change_kind::Change,
    changes::change_button,
    components::{badge, object_link, render_message, render_time, resource_link, table, tone_class},
    error::{PageError, PageResult},
    history,
    layout::{live_region, render_page},
    owners,
    request::PageRequest,
    rotations::progress::render_names,
};

/// Maximum number of rows per table. The worst rows are shown.
const MAX_ROWS: usize = 100;

/// Shows a revocation. With `?as=svg` or `?as=text`, returns a file to attach to an incident report.
pub(super) async fn detail_page(request: PageRequest, Path(id): Path<String>) -> PageResult {
    let state = request.state().await?;
    let id: RevocationId = document::parse("id", &id)?;
    let revocation =
        state.revocations().get(&id).ok_or_else(|| PageError::not_found("revocation", &id.to_string()))?;
    // The empty owner lets a token without limits see a subject whose owner is no longer known.
    let mut subject_owners = owners_of(&state, &revocation.subject).into_iter().chain([""]);
    if !subject_owners.any(|owner| owners::may_see(&request, &state, owner)) {
        let message = format!(
            "your token is limited to owners that {id} does not belong to: sign in with another token"
        );
        return Err(PageError::new(StatusCode::FORBIDDEN, message));
    }
    let (revocation, state) = (revocation.clone(), Arc::clone(&state));
    let history = history::render_object_history(&request, &format!("revocation/{id}")).await;
    run_blocking(move || {
        let report =
            RevocationReport::build(&state, &request.context().enforcement_times, &revocation, request.now);
        match request.param("as") {
            "svg" => {
                Ok(download_response("image/svg+xml", &format!("{id}.svg"), chart::render_svg_file(&report)))
            }
            "text" => {
                Ok(download_response("text/plain; charset=utf-8", &format!("{id}.txt"), report.to_text()))
            }
            _ => render_page(
                &request,
                &report.title(),
                &html! { (live_region(&request, &render_report(&request, &state, &report))) (history) },
            ),
        }
    })
    .await?
}

/// Runs `work` on the blocking thread pool, so that a revocation with a thousand credentials and a thousand consumers
/// does not delay other requests.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, PageError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| {
        PageError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("failed to render the page: {error}; reload it"),
        )
    })
}

/// Returns the owners of the revoked subject. A break-glass grant is owned by its requester.
fn owners_of<'a>(state: &'a State, subject: &RevocationSubject) -> Vec<&'a str> {
    let of_identity = |name: &IdentityName| state.identities().get(name).map(|row| row.owner.as_str());
    let of_credential = |name: &CredentialName| of_identity(&state.credentials().get(name)?.identity);
    match subject {
        RevocationSubject::Credential(name) | RevocationSubject::Version(name, _) => {
            of_credential(name).into_iter().collect()
        }
        RevocationSubject::Credentials(names) => names.iter().filter_map(of_credential).collect(),
        RevocationSubject::Identity(name) => of_identity(name).into_iter().collect(),
        RevocationSubject::Grant(id) => {
            let owner = state.grants().get(id).and_then(|row| match &row.lease {
                Some(lease) => of_identity(&lease.identity),
                None => Some(row.requester.as_str()),
            });
            owner.into_iter().collect()
        }
    }
}

/// Says which version a credential uses now, because the title speaks only of the revoked ones.
fn render_replacement(state: &State, subject: &RevocationSubject) -> Html {
    let (RevocationSubject::Credential(name) | RevocationSubject::Version(name, _)) = subject else {
        return html! {};
    };
    let active = state.versions_of(name).rev().find(|version| version.state == VersionState::Active);
    html! {
        @if let Some(version) = active {
            p id="replacement" { "The current version of " (resource_link(Kind::Credential, name.as_str())) " is v" (version.number) "." }
        }
    }
}

fn render_trusting_verifiers(state: &State, report: &RevocationReport<'_>) -> Html {
    let mut versions: Vec<_> = report.proof.checks.iter().filter_map(|check| check.version).collect();
    versions.sort_by_key(|version| (&version.credential, version.number));
    versions.dedup();
    let keys = versions.into_iter().map(|version| {
        let verifiers = state.verifiers_trusting(version).map(|consumer| consumer.name.to_string());
        (version, verifiers.collect::<Vec<_>>())
    });
    html! {
        @for (key, verifiers) in keys.filter(|(_, verifiers)| !verifiers.is_empty()).take(MAX_ROWS) {
            p { (key.credential) "@" (key.number) " is " (badge(Tone::Bad, "still trusted")) " by " (render_names(Kind::Consumer, &verifiers)) "." }
        }
    }
}

/// Names the access that a revoked value may still give at each of these targets, although its login is refused.
fn render_remaining_access<'a>(targets: impl Iterator<Item = &'a Target>) -> Html {
    let notes: BTreeMap<_, _> = targets
        .filter_map(|target| Some((target.name.as_str(), kind_of(target).ok()?.remaining_access()?)))
        .collect();
    html! {
        @for (name, access) in notes.into_iter().take(MAX_ROWS) {
            p { "At target " (resource_link(Kind::Target, name)) ", " (render_message(access)) "." }
        }
    }
}

fn download_response(content_type: &str, name: &str, content: String) -> Response {
    let disposition = format!("attachment; filename=\"{name}\"");
    ([(header::CONTENT_TYPE, content_type.to_owned()), (header::CONTENT_DISPOSITION, disposition)], content)
        .into_response()
}

fn render_report(request: &PageRequest, state: &State, report: &RevocationReport<'_>) -> Html {
    let revocation = report.revocation;
    let versions = report.proof.checks.iter().filter_map(|check| check.version);
    let targets =
        versions.filter_map(|it| state.targets().get(&state.credentials().get(&it.credential)?.target));
    let export_url = |extension: &str| format!("/ui/revocations/{}?as={extension}", revocation.id);
    html! {
        p id="origin" {
            "Revocation " (revocation.id) " of "
            @if let RevocationSubject::Credentials(_) = revocation.subject { (revocation.subject) } @else { (object_link(&revocation.subject.to_string())) }
            " · " (document::wording::reason_code(revocation.code.as_str())) " · by " (revocation.by) ", " (render_time(revocation.at.0, request.now))
        }
        p.revoked-why { (revocation.reason.describe()) }
        @if let Some((at, by)) = &revocation.lifted { p { "Lifted by " (by) ", " (render_time(at.0, request.now)) } }
        (render_replacement(state, &revocation.subject))
        (render_trusting_verifiers(state, report))
        (render_remaining_access(targets))
        (render_tiles(report))
        div.picture-frame id="picture" tabindex="0" role="region" aria-label="Time since the revocation" {
            (chart::render_inline(report))
        }
        p.copy id="copy" {
            button id="copy-picture" type="button" data-copy="picture"
                data-from=(export_url("svg")) { "Copy as picture" }
            button id="copy-text" type="button" data-copy="text"
                data-from=(export_url("text")) { "Copy as text" }
            a href=(export_url("svg")) download { "Download SVG" }
            a href=(export_url("text")) download { "Download text" }
        }
        (render_lift_action(request, revocation))
        (render_checks(report))
        (render_consumers(report))
    }
}

fn render_tiles(report: &RevocationReport<'_>) -> Html {
    let places = report.place_bars();
    let refused = places.iter().filter(|bar| bar.end != BarEnd::Ongoing).count();
    let required: Vec<_> = report.receipts.iter().filter(|receipt| receipt.consumer.required).collect();
    let enforced = required.iter().filter(|receipt| receipt.progress == ReceiptStatus::Enforced).count();
    let deadline = required
        .iter()
        .filter(|receipt| receipt.progress.is_outstanding())
        .map(|receipt| receipt.deadline)
        .min();
    html! {
        ul.tiles id="tiles" {
            @if !places.is_empty() {
                li class=(tone_class(report.proof.tone)) { b { (refused) " of " (places.len()) } "servers refuse the login" }
            }
            @if !required.is_empty() {
                li class=(tone_class(if deadline.is_some() { Tone::Warn } else { Tone::Good })) {
                    b { (enforced) " of " (required.len()) } "required consumers enforced it"
                    @if let Some(at) = deadline { small { "Deadline " (render_time(at.0, report.now)) } }
                }
            }
            @for progress in [ReceiptStatus::Failed, ReceiptStatus::Overdue] {
                @let count = receipts::count_with_status(&report.receipts, progress);
                @if count > 0 { li.bad { b { (count) } (receipts::tone_and_label(progress).1) } }
            }
        }
    }
}

fn render_lift_action(request: &PageRequest, revocation: &Revocation) -> Html {
    html! {
        @if revocation.code == ReasonCode::Hold && revocation.lifted.is_none() {
            @if let RevocationSubject::Identity(name) = &revocation.subject {
                p { "This revocation locked an identity. To undo the lock, unlock " (resource_link(Kind::Identity, name.as_str())) "." }
            } @else {
                (change_button(request, Change::Lift, &revocation.id.to_string()))
            }
        }
    }
}

fn render_checks(report: &RevocationReport<'_>) -> Html {
    let checks = &report.proof.checks;
    let rows = html! {
        @for check in checks.iter().take(MAX_ROWS) {
            @let (tone, status) = check.status();
            tr {
                td {
                    @match check.version {
                        Some(version) => { (resource_link(Kind::Credential, version.credential.as_str())) "@" (version.number) },
                        None if check.login.parse::<model::name::GrantId>().is_ok() => (object_link(&format!("grant/{}", check.login))),
                        None => (check.login),
                    }
                }
                td { (check.place) }
                td { (check.test.tried) }
                td { (render_time(check.refused_at.map_or(check.test.at_ms, |at| at.0), report.now)) }
                td { (badge(tone, status)) " " (check.note) }
                td { (check.test.control) }
            }
        }
    };
    html! {
        @if !checks.is_empty() { (table("Checks at the target", &["Login", "Place", "Tried", "When", "Result", "Control"], &rows)) }
        @if checks.len() > MAX_ROWS { p { "and " (checks.len() - MAX_ROWS) " more" } }
    }
}

fn render_consumers(report: &RevocationReport<'_>) -> Html {
    let (shown, rest) = report.receipts.split_at(report.receipts.len().min(MAX_ROWS));
    let rows = html! {
        @for receipt in shown {
            @let (tone, status) = receipts::tone_and_label(receipt.progress);
            tr id={ "receipt-" (receipt.consumer.name) } {
                td { (resource_link(Kind::Consumer, receipt.consumer.name.as_str())) }
                td {
                    (badge(tone, status)) " " (receipt.failure)
                    @if let Some(at) = receipt.enforced_at { @if at > receipt.deadline { "late, " } "after " (proof::time_since_revocation(report.revocation, at)) }
                }
                td { (receipt.consumer.owner) }
                td { @if receipt.consumer.required { "yes" } @else { "no" } }
                td { (render_time(receipt.deadline.0, report.now)) }
            }
        }
    };
    let headers = ["Consumer", "State", "Owner", "Required", "Deadline"];
    html! {
        @if !shown.is_empty() { (table("Enforcement by consumers", &headers, &rows)) }
        @if !rest.is_empty() { p { "and " (rest.len()) " more: " (receipts::summarize(rest)) } }
    }
}
