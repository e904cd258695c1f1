//! Pages to request, approve and review break-glass grants.

mod context;
pub(super) mod rights;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use api::{document::Tone, resource::Kind, v1};
use axum::extract::Path;
use maud::{Markup, html};
use model::{
    State, caps,
    command::{EndGrant, EndLeases},
    name::GrantId,
    process::grant::{Grant, GrantEnd, GrantStage},
    time::Span,
};

use super::{
    changes::{Change, button, form},
    components::{badge, field, link, prose, resource, table, when},
    history,
    layout::{Page, PageError, live, live_in, page},
    request::PageRequest,
    search,
};
use crate::auth::permission::Action;

const ROWS: usize = 100;

pub(super) async fn list(visit: PageRequest) -> Page {
    let state = visit.state().await?;
    let text = visit.asked("q").to_lowercase();
    let is_wanted = |row: &&Grant| {
        let id = row.id.to_string();
        let all = [id.as_str(), &row.requester, &row.role, row.target.as_str(), &row.ticket, &row.reason]
            .join(" ")
            .to_lowercase();
        text.split_whitespace().all(|word| all.contains(word))
    };
    let all = state.grants().range(..GrantId::FIRST_LEASE).rev().map(|(_, row)| row);
    let mut found: Vec<&Grant> = all.filter(is_wanted).collect();
    found.sort_by_key(|it| (it.stage != GrantStage::Requested, it.stage.is_terminal() || it.is_sealed()));
    let more = found.len().saturating_sub(ROWS);
    found.truncate(ROWS);
    let undecided = found.iter().filter(|it| it.stage == GrantStage::Requested).map(|it| it.target.clone());
    let undecided: BTreeSet<_> = undecided.collect();
    let tenants = context::tenants(&visit, &state, undecided).await?;
    let rows = html! {
        @for it in &found {
            tr {
                td { (link(&format!("/ui/grants/{}", it.id), &it.id.to_string())) }
                td { (it.requester) }
                td {
                    (it.role) " at " a href={ "/ui/targets/" (it.target) } { (it.target) }
                    @if let Some(at) = tenants.get(&it.target) { " " small { (context::names(&at.environments)) } }
                }
                td { (it.reason) }
                td { (standing(it)) }
                td { (when(it.requested.0, visit.now)) }
                td {
                    @if let Some((_, at)) = &it.ended { "ended " (when(at.0, visit.now)) }
                    @else { (when(it.ends_by_itself().unwrap_or_default().0, visit.now)) }
                }
            }
        }
    };
    let heads = ["Grant", "Who", "Where", "Reason", "State", "Requested", "Ends"];
    let body = html! {
        (search::form(&visit, &[]))
        (live(&visit, &html! {
            @if !found.is_empty() { div.records { (table("Break-glass grants, the open ones first", &heads, &rows)) } }
            @else if text.is_empty() { p { "Nobody has requested access." } }
            @else { p { "No grant matches." } }
            @if more > 0 { p { "and " (more) " more: search to find them" } }
        }))
        (ask(&visit, &state))
    };
    page(&visit, "Break-glass", &body)
}

fn ask(visit: &PageRequest, state: &State) -> Markup {
    if !visit.may(Action::RequestGrant) {
        return html! {};
    }
    let roles = state
        .targets()
        .values()
        .flat_map(|target| target.break_glass_roles.iter().map(|role| format!("{}/{role}", target.name)));
    let roles: Vec<String> = roles.collect();
    html! {
        h2 { "Request access" }
        @if roles.is_empty() {
            p { "No target has break-glass yet: name its " code { "breakGlassRoles" } " where you declare it." }
        } @else {
            (form(visit, Change::Ask, "", &html! {
                (field("login", "Target and role", &html! {
                    select id="login" name="login" required { @for role in &roles { option { (role) } } }
                }))
                (field("duration", &format!("Duration, at most {}", caps::GRANT_MAX), &html! {
                    input id="duration" name="duration" value="1h" required;
                }))
                (field("ticket", "Ticket", &html! { input id="ticket" name="ticket" required maxlength="200"; }))
            }))
        }
    }
}

fn standing(it: &Grant) -> Markup {
    let is_withdrawn = matches!(&it.ended, Some((GrantEnd::Ended { .. }, _)));
    let (tone, text) = match it.stage {
        GrantStage::Lapsed if is_withdrawn => (Tone::Plain, "withdrawn"),
        GrantStage::Requested => (Tone::Warn, "to approve"),
        GrantStage::Prepare | GrantStage::Install | GrantStage::Uncertain => (Tone::Plain, "being made"),
        GrantStage::Active if it.is_sealed() => (Tone::Good, "sealed"),
        GrantStage::Active => (Tone::Warn, "active"),
        GrantStage::Retire | GrantStage::Sever | GrantStage::ProveRefused | GrantStage::Remove => {
            (Tone::Warn, "ending")
        }
        GrantStage::AwaitingReview => (Tone::Warn, "to review"),
        GrantStage::Reviewed if it.review.is_none() => (Tone::Plain, "ended"),
        GrantStage::Reviewed => (Tone::Good, "reviewed"),
        GrantStage::Denied => (Tone::Plain, "denied"),
        GrantStage::Lapsed => (Tone::Plain, "nobody decided"),
    };
    badge(tone, text)
}

pub(super) async fn show(visit: PageRequest, Path(id): Path<String>) -> Page {
    let state = visit.state().await?;
    let unknown = || PageError::unknown("grant", &id);
    let row = id.parse().ok().and_then(|id| state.grants().get(&id)).ok_or_else(unknown)?;
    let stage = row.stage.as_str();
    let obstacle = obstacle(&visit, &state, row);
    let context = if matches!(row.stage, GrantStage::Requested | GrantStage::AwaitingReview) {
        context::of(&visit, &state, row, obstacle.is_none()).await?
    } else {
        html! {}
    };
    let history = history::of(&visit, &format!("grant/{}", row.id)).await;
    let body = live_in(
        &visit,
        stage,
        &html! {
            (facts(&visit, row))
            (context)
            (what_next(&visit, &state, row, obstacle))
            (history)
        },
    );
    let what = if row.lease.is_some() { "Lease" } else { "Grant" };
    page(&visit, &format!("{what} {id}"), &body)
}

fn facts(visit: &PageRequest, row: &Grant) -> Markup {
    let (it, now) = (v1::Grant::from(row), visit.now);
    let lapses = row.ends_by_itself().filter(|_| row.stage == GrantStage::Requested);
    html! {
        dl id="facts" {
            dt { "State" } dd { (standing(row)) }
            dt { "Who" } dd { (it.requester) }
            dt { "Where" } dd { (it.role) " at " (resource(Kind::Target, &it.target)) }
            dt { "For" } dd { (Span(it.duration_ms)) @if lapses.is_some() { " from the approval on" } }
            @if let Some(lease) = &row.lease {
                dt { "Identity" } dd { (resource(Kind::Identity, lease.identity.as_str())) }
                dt { "Template" } dd { (resource(Kind::LeaseTemplate, lease.template.as_str())) }
                dt { "Task" } dd { (lease.task) @if !lease.step.is_empty() { ", " (lease.step) } }
            }
            @if !it.reason.is_empty() { dt { "Reason" } dd { (it.reason) } }
            @if !it.ticket.is_empty() { dt { "Ticket" } dd { (it.ticket) } }
            @if it.threshold > 0 { dt { "Envelope" } dd { (it.threshold) " of its holders open it together" } }
            @for holder in &it.holders { dt { "Holder" } dd { (holder) } }
            dt { "Requested" } dd { (when(it.requested_ms, now)) }
            @if let Some(at) = lapses { dt { "Request ends" } dd { (when(at.0, now)) ", unless somebody decides" } }
            @if it.decided_ms > 0 && row.lease.is_none() {
                dt { @if row.stage == GrantStage::Denied { "Denied" } @else { "Approved" } }
                dd { "by " (it.decided_by) ", " (when(it.decided_ms, now)) }
            }
            @if it.expires_ms > 0 && it.ended_ms == 0 { dt { "Ends" } dd { (when(it.expires_ms, now)) } }
            @if it.revealed_ms > 0 { dt { "Login shown" } dd { "to " (it.requester) ", " (when(it.revealed_ms, now)) } }
            @if it.ended_ms > 0 { dt { "Ended" } dd { (it.end_reason) ", " (when(it.ended_ms, now)) } }
            @if it.refused_ms > 0 { dt { "Login refused" } dd { (when(it.refused_ms, now)) } }
            @if it.reviewed_ms > 0 { dt { "Reviewed" } dd { (it.reviewed_by) ": " (it.review_note) } }
            @if !it.failure.is_empty() { dt { "Failed" } dd { (prose(&it.failure)) } }
            @for note in &it.notes { dt { "Note" } dd { (prose(note)) } }
        }
    }
}

/// Why the reader may neither decide nor review it.
fn obstacle(visit: &PageRequest, state: &State, row: &Grant) -> Option<&'static str> {
    if state.is_same_person(&row.requester, &visit.caller.principal) {
        Some("This is your request: someone else must decide.")
    } else if !visit.may(Action::DecideGrant) {
        Some("Approvers and admins decide and review it.")
    } else if !reaches(visit, state, row) {
        Some("Your token is limited to other owners or environments: another approver must decide.")
    } else {
        None
    }
}

/// Whether the limits of the reader's token let them change it.
pub(super) fn reaches(visit: &PageRequest, state: &State, row: &Grant) -> bool {
    let (id, reason) = (row.id, String::new());
    let end = if id.is_lease() {
        EndLeases { id: Some(id), identity: None, task: String::new(), step: String::new(), reason }.into()
    } else {
        EndGrant { id, reason }.into()
    };
    state.tokens().get(&visit.caller.token).is_some_and(|token| state.beyond(token, &end).is_none())
}

fn what_next(visit: &PageRequest, state: &State, row: &Grant, obstacle: Option<&str>) -> Markup {
    let (id, is_own) = (row.id.to_string(), state.is_same_person(&row.requester, &visit.caller.principal));
    let may_end = row.stage == GrantStage::Active && reaches(visit, state, row);
    if row.lease.is_some() {
        return html! { @if may_end { (button(visit, Change::EndLease, &id)) } };
    }
    let (deciding, reviewing) = (row.stage == GrantStage::Requested, row.stage == GrantStage::AwaitingReview);
    html! {
        @if let Some(obstacle) = obstacle {
            @if deciding || reviewing { p { (obstacle) } }
            @if is_own && deciding { (button(visit, Change::Withdraw, &id)) }
        } @else if deciding {
            h2 { "Your decision" }
            div { (button(visit, Change::Approve, &id)) }
            div { (button(visit, Change::Deny, &id)) }
        } @else if reviewing {
            h2 { "Your review" }
            p { "Check in the target's own log what " code { (row.principal.as_deref().unwrap_or("its user")) } " did." }
            (button(visit, Change::Review, &id))
        }
        @if may_end { (button(visit, Change::End, &id)) }
        @if row.stage == GrantStage::Active && is_own && row.revealed.is_none() && !row.is_sealed() {
            p { "The login is shown once, and on no page: " code { "revolve breakglass reveal " (id) } }
        }
    }
}
