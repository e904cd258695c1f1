//! Pages to request, approve and review break-glass grants.
//!
//! A grant is a temporary login for a person: one user requests it, another approves or denies it, and after its end
//! someone other than the requester reviews it. A workload's lease is stored as a grant too, and shares the detail page.

mod context;
pub(super) mod rights;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use api::v1;
use axum::extract::Path;
use document::{FromRow, Tone, kind::Kind};
use maud::{Html, html};
use model::{
    State,
    access::{
        scope::{ChangeScope, TargetUse},
        token::Role,
    },
    caps,
    command::{EndGrant, EndLeases},
    name::{GrantId, TargetName},
    process::grant::{Grant, GrantEnd, GrantStage},
    time::{Span, Time},
};
use node::{auth::permission::Action, service::expiry_warning::grant_warnings};

use self::context::TargetTenants;
use crate::{
    change_kind::Change,
    changes::{change_button, change_form},
    components::{badge, labelled_field, link, list_table, render_message, render_time, resource_link},
    error::{PageError, PageResult},
    history,
    layout::{live_region, live_region_with_stage, render_page},
    request::PageRequest,
    search,
};

const MAX_ROWS: usize = 100;

/// Lists the grants, above the form to request one.
pub(super) async fn list_page(request: PageRequest) -> PageResult {
    let state = request.state().await?;
    let query = request.param("q").to_lowercase();
    let mut grants = find_grants(&request, &state, &query);
    let omitted = grants.len().saturating_sub(MAX_ROWS);
    grants.truncate(MAX_ROWS);
    // The list shows the environments only for targets at which a request awaits a decision.
    let undecided = grants.iter().filter(|grant| grant.stage == GrantStage::Requested);
    let targets = undecided.map(|grant| grant.target.clone()).collect();
    let tenants = context::find_tenants(&request, &state, targets).await?;
    let headers = ["Grant", "Who", "Target", "Reason", "State", "Requested", "Expires"];
    let rows =
        html! { @for grant in &grants { (render_row(grant, tenants.get(&grant.target), request.now)) } };
    let body = html! {
        (search::render_form(&request, &[]))
        (live_region(&request, &html! {
            @if !grants.is_empty() { (list_table("Break-glass grants, open grants first", &headers, &rows)) }
            @else if query.is_empty() { p.empty { "There are no access requests yet." } }
            @else { p.empty { "No grant matches." } }
            @if omitted > 0 { p { "and " (omitted) " more: search to find them" } }
        }))
        (render_request_form(&request, &state))
    };
    render_page(&request, "Break-glass", &body)
}

/// Shows one grant or lease, with the buttons that the user may press.
pub(super) async fn detail_page(request: PageRequest, Path(id): Path<String>) -> PageResult {
    let state = request.state().await?;
    let unknown = || PageError::not_found("grant", &id);
    let grant = id.parse().ok().and_then(|id| state.grants().get(&id)).ok_or_else(unknown)?;
    let stage = grant.stage.as_str();
    let blocker = decision_blocker(&request, &state, grant);
    let background = if awaits_approver(grant) {
        let may_decide = blocker.is_none();
        context::render_context(&request, &state, grant, may_decide).await?
    } else {
        html! {}
    };
    let history = history::render_object_history(&request, &format!("grant/{}", grant.id)).await;
    let body = live_region_with_stage(
        &request,
        stage,
        &html! {
            (render_facts(&request, &state, grant))
            (background)
            (render_actions(&request, &state, grant, blocker))
            (history)
        },
    );
    let noun = if grant.lease.is_some() { "Lease" } else { "Grant" };
    render_page(&request, &format!("{noun} {id}"), &body)
}

/// Whether the limits of the user's token allow this action on the grant.
pub(super) fn token_covers_grant(
    request: &PageRequest,
    state: &State,
    grant: &Grant,
    action: Action,
) -> bool {
    // Limits are checked against a command. This one is never sent, and serves only to name the grant.
    let (id, reason) = (grant.id, String::new());
    let end_command = if id.is_lease() {
        EndLeases { id: Some(id), identity: None, task: String::new(), step: String::new(), reason }.into()
    } else {
        EndGrant { id, reason }.into()
    };
    request.is_within_limits(state, action, &end_command)
}

/// Returns the grants for the list, without leases. Requests come first, then the other open grants, and last the
/// finished grants and sealed envelopes. Each group is sorted newest first.
fn find_grants<'a>(request: &PageRequest, state: &'a State, query: &str) -> Vec<&'a Grant> {
    let newest_first = state.grants().range(..GrantId::FIRST_LEASE).rev().map(|(_, grant)| grant);
    // Only a search finds the grants of other teams.
    let mut grants: Vec<&Grant> = if query.is_empty() {
        newest_first.filter(|grant| may_use_role(request, state, &grant.target, &grant.role)).collect()
    } else {
        newest_first.filter(|grant| matches_query(grant, query)).collect()
    };
    grants.sort_by_key(|grant| {
        let is_request = grant.stage == GrantStage::Requested;
        let is_open = !grant.stage.is_terminal() && !grant.is_sealed();
        Reverse((is_request, is_open))
    });
    grants
}

/// Whether each word of `query`, which is in lower case, occurs in the grant.
fn matches_query(grant: &Grant, query: &str) -> bool {
    let Grant { id, requester, role, target, ticket, reason, .. } = grant;
    let text = format!("{id} {requester} {role} {target} {ticket} {reason}").to_lowercase();
    query.split_whitespace().all(|word| text.contains(word))
}

/// Whether one of the user's teams may use this break-glass role.
fn may_use_role(request: &PageRequest, state: &State, target: &TargetName, role: &str) -> bool {
    let scopes = [ChangeScope::Target(target, TargetUse::BreakGlass(role))];
    let token = state.tokens().get(&request.caller.token);
    token.is_some_and(|token| state.find_violation(token, &Role::ALL, &scopes).is_none())
}

fn render_row(grant: &Grant, tenants: Option<&TargetTenants>, now: Time) -> Html {
    let future_start = grant.starts.filter(|starts| *starts > now);
    html! {
        tr {
            td { (link(&format!("/ui/grants/{}", grant.id), &grant.id.to_string())) }
            td { (grant.requester) }
            td {
                (grant.role) " at " a href={ "/ui/targets/" (grant.target) } { (grant.target) }
                @if let Some(tenants) = tenants { " " small { (context::render_names(&tenants.environments)) } }
            }
            td { (grant.reason) }
            td {
                (status_badge(grant))
                @if grant.without_approver { " " (badge(Tone::Warn, "without an approver")) }
                @if let Some(starts) = future_start { " starts " (render_time(starts.0, now)) }
            }
            td { (render_time(grant.requested.0, now)) }
            td {
                @if let Some((_, at)) = &grant.ended { "ended " (render_time(at.0, now)) }
                @else { (render_time(grant.stage_expires_at().unwrap_or_default().0, now)) }
            }
        }
    }
}

fn render_request_form(request: &PageRequest, state: &State) -> Html {
    if !request.is_allowed(Action::RequestGrant) {
        return html! {};
    }
    let mut roles = Vec::new();
    for target in state.targets().values() {
        for role in &target.break_glass_roles {
            if may_use_role(request, state, &target.name, role) {
                roles.push(format!("{}/{role}", target.name));
            }
        }
    }
    let may_skip_approval = state.targets().values().any(|target| target.without_approver.is_some());
    html! {
        h2 { "Request access" }
        @if roles.is_empty() {
            p { "No target allows you break-glass access yet. An admin can set " code { "breakGlassRoles" } " in the target's definition." }
        } @else {
            (change_form(request, Change::Ask, "", &html! {
                (labelled_field("login", "Target and role", &html! {
                    select id="login" name="login" required { @for role in &roles { option { (role) } } }
                }))
                (labelled_field("duration", &format!("Duration, at most {}", caps::GRANT_MAX), &html! {
                    input id="duration" name="duration" value="1h" required;
                }))
                (labelled_field("ticket", "Ticket", &html! { input id="ticket" name="ticket" required maxlength="200"; }))
                (render_start_field(""))
                @if may_skip_approval { (render_without_approver_field(false)) }
            }))
        }
    }
}

pub(super) fn render_start_field(value: &str) -> Html {
    let input = html! { input id="starts" name="starts" type="datetime-local" value=(value); };
    labelled_field("starts", "Start in UTC, if not at the approval", &input)
}

pub(super) fn render_without_approver_field(is_checked: bool) -> Html {
    html! {
        label {
            input name="without_approver" type="checkbox" value="yes" checked[is_checked];
            " Take the access without an approver, and alert everyone"
        }
    }
}

fn status_badge(grant: &Grant) -> Html {
    let is_withdrawn = matches!(&grant.ended, Some((GrantEnd::Ended { .. }, _)));
    let (tone, text) = match grant.stage {
        GrantStage::Requested => (Tone::Warn, "awaiting approval"),
        GrantStage::Scheduled => (Tone::Plain, "scheduled"),
        GrantStage::Prepare | GrantStage::Install | GrantStage::Uncertain => (Tone::Plain, "being created"),
        GrantStage::Active if grant.is_sealed() => (Tone::Good, "sealed"),
        GrantStage::Active => (Tone::Warn, "active"),
        GrantStage::Retire | GrantStage::Sever | GrantStage::ProveRefused | GrantStage::Remove => {
            (Tone::Warn, "ending")
        }
        GrantStage::AwaitingReview => (Tone::Warn, "awaiting review"),
        // A grant that needs no review reaches this stage too.
        GrantStage::Reviewed if grant.review.is_none() => (Tone::Plain, "ended"),
        GrantStage::Reviewed => (Tone::Good, "reviewed"),
        GrantStage::Denied => (Tone::Plain, "denied"),
        GrantStage::Lapsed if is_withdrawn => (Tone::Plain, "withdrawn"),
        GrantStage::Lapsed if grant.decided.is_some() => (Tone::Plain, "not started"),
        GrantStage::Lapsed => (Tone::Plain, "request expired"),
    };
    badge(tone, text)
}

/// Renders what is known about a grant, in the order of its life. In `wire`, a time of 0 means that it is not set.
fn render_facts(request: &PageRequest, state: &State, grant: &Grant) -> Html {
    let wire = v1::Grant { warnings: grant_warnings(state, grant), ..v1::Grant::from_row(grant) };
    html! {
        dl id="facts" {
            dt { "State" } dd { (status_badge(grant)) }
            (render_request_facts(grant, &wire, request.now))
            (render_use_facts(&wire, request.now))
            (render_end_facts(&wire, request.now))
        }
    }
}

/// Renders what was requested, and who decided on it.
fn render_request_facts(grant: &Grant, wire: &v1::Grant, now: Time) -> Html {
    let is_undecided = grant.stage == GrantStage::Requested;
    let starts_at_approval = is_undecided && grant.starts.is_none();
    let request_expires_at = if is_undecided { grant.stage_expires_at() } else { None };
    html! {
        dt { "Who" } dd { (wire.requester) }
        dt { "Target" } dd { (wire.role) " at " (resource_link(Kind::Target, &wire.target)) }
        dt { "For" } dd { (Span(wire.duration_ms)) @if starts_at_approval { " after approval" } }
        @if wire.starts_ms > 0 { dt { "Starts" } dd { (render_time(wire.starts_ms, now)) } }
        @if wire.without_approver { dt { "Approved" } dd { (badge(Tone::Warn, "without an approver")) } }
        @if let Some(lease) = &grant.lease {
            dt { "Identity" } dd { (resource_link(Kind::Identity, lease.identity.as_str())) }
            dt { "Template" } dd { (resource_link(Kind::LeaseTemplate, lease.template.as_str())) }
            dt { "Task" } dd { (lease.task) @if !lease.step.is_empty() { ", " (lease.step) } }
        }
        @if !wire.reason.is_empty() { dt { "Reason" } dd { (wire.reason) } }
        @if !wire.ticket.is_empty() { dt { "Ticket" } dd { (wire.ticket) } }
        @if wire.threshold > 0 { dt { "Envelope" } dd { (wire.threshold) " of its holders open it together" } }
        @for holder in &wire.holders { dt { "Holder" } dd { (holder) } }
        dt { "Requested" } dd { (render_time(wire.requested_ms, now)) }
        @if let Some(at) = request_expires_at { dt { "Request expires" } dd { (render_time(at.0, now)) ", unless it is approved or denied" } }
        @if wire.decided_ms > 0 && grant.lease.is_none() {
            dt { @if grant.stage == GrantStage::Denied { "Denied" } @else { "Approved" } }
            dd { "by " (wire.decided_by) ", " (render_time(wire.decided_ms, now)) }
        }
    }
}

/// Renders until when the login is valid, and when it was shown and used.
fn render_use_facts(wire: &v1::Grant, now: Time) -> Html {
    html! {
        @if wire.expires_ms > 0 && wire.ended_ms == 0 { dt { "Expires" } dd { (render_time(wire.expires_ms, now)) } }
        @if wire.revealed_ms > 0 { dt { "Login shown" } dd { "to " (wire.requester) ", " (render_time(wire.revealed_ms, now)) } }
        @for warning in &wire.warnings { dt { "Warning" } dd { (render_message(warning)) } }
        @if wire.first_used_ms > 0 { dt { "First seen in use" } dd { "from " (wire.first_used_from) ", " (render_time(wire.first_used_ms, now)) } }
    }
}

/// Renders how the grant ended, what the tests of its login and the comparison of its target found, and its review.
fn render_end_facts(wire: &v1::Grant, now: Time) -> Html {
    html! {
        @if wire.ended_ms > 0 { dt { "Ended" } dd { (wire.end_reason) ", " (render_time(wire.ended_ms, now)) } }
        @if wire.refused_ms > 0 { dt { "Login refused" } dd { (render_time(wire.refused_ms, now)) } }
        @if !wire.refused_except_at.is_empty() { dt { "Login refused except at" } dd { (wire.refused_except_at.join(", ")) } }
        @for test in &wire.tests { dt { "Test" } dd { (test.place) ": " (test.result) @if !test.control.is_empty() { "; control: " (test.control) } } }
        @if wire.compared_ms > 0 { dt { "Target compared" } dd { (render_time(wire.compared_ms, now)) } }
        @for leftover in &wire.leftovers { dt { "Left behind" } dd { (render_message(leftover)) } }
        @for change in &wire.changes { dt { "While active" } dd { (render_message(change)) } }
        @for gap in &wire.not_compared { dt { "Not compared" } dd { (render_message(gap)) } }
        @if wire.reviewed_ms > 0 { dt { "Reviewed" } dd { (wire.reviewed_by) ": " (wire.review_note) } }
        @if !wire.failure.is_empty() { dt { "Failed" } dd { (render_message(&wire.failure)) } }
        @for note in &wire.notes { dt { "Note" } dd { (render_message(note)) } }
    }
}

/// Whether the grant waits for an approver's decision or review.
const fn awaits_approver(grant: &Grant) -> bool {
    matches!(grant.stage, GrantStage::Requested | GrantStage::AwaitingReview)
}

/// Returns the reason why the user may neither decide on nor review the grant.
fn decision_blocker(request: &PageRequest, state: &State, grant: &Grant) -> Option<&'static str> {
    if state.is_same_person(&grant.requester, &request.caller.principal) {
        Some("This is your request: someone else must decide.")
    } else if !request.is_allowed(Action::DecideGrant) {
        Some("Approvers and admins decide and review it.")
    } else if !token_covers_grant(request, state, grant, Action::DecideGrant) {
        Some("Your token is limited to other owners or environments: another approver must decide.")
    } else {
        None
    }
}

/// Renders the buttons for a grant or lease. `blocker` is the result of [`decision_blocker`].
fn render_actions(request: &PageRequest, state: &State, grant: &Grant, blocker: Option<&str>) -> Html {
    let id = grant.id.to_string();
    let end = if grant.lease.is_some() { Change::EndLease } else { Change::End };
    let may_end = matches!(grant.stage, GrantStage::Active | GrantStage::Scheduled)
        && token_covers_grant(request, state, grant, end.action());
    let end_button = html! { @if may_end { (change_button(request, end, &id)) } };
    if grant.lease.is_some() {
        return end_button;
    }
    let is_own_request = state.is_same_person(&grant.requester, &request.caller.principal);
    let awaits_decision = grant.stage == GrantStage::Requested;
    // Only the requester sees the login, and only once. The login of a sealed envelope is split among its holders.
    let may_reveal =
        is_own_request && grant.stage == GrantStage::Active && grant.revealed.is_none() && !grant.is_sealed();
    html! {
        @if let Some(blocker) = blocker {
            @if awaits_approver(grant) { p { (blocker) } }
            @if is_own_request && awaits_decision { (change_button(request, Change::Withdraw, &id)) }
        } @else if awaits_decision {
            h2 { "Your decision" }
            div.actions { (change_button(request, Change::Approve, &id)) (change_button(request, Change::Deny, &id)) }
        } @else if grant.stage == GrantStage::AwaitingReview {
            h2 { "Your review" }
            p { "Check in the target's own log what " code { (grant.principal.as_deref().unwrap_or("its user")) } " did." }
            (change_button(request, Change::Review, &id))
        }
        (end_button)
        @if may_reveal { (crate::reveal::render_reveal_form(&id)) }
    }
}
