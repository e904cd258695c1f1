//! Looks up leaked values by their digests, and opens and shows their incidents.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use api::v1;
use document::{FieldError, FromRow};
use futures::future::join_all;
use model::{
    State,
    access::token::{Role, Token},
    caps,
    command::{RecordIssuerRevocation, RecordLeakCheck, ReportLeak},
    features::leaks::{
        fingerprint::{FingerprintMatch, LeakSubject},
        incident::{Leak, SubscriberIndex},
    },
    level::Level,
    name::LeakId,
    outcome::CommandEffect,
    refusal::Code,
    resource::credential::LeakAction,
    time::Time,
};

use super::revival::look_up_deleted_keys;
use crate::{
    auth::permission::{Action, check_role},
    consensus::ConsensusError,
    cooperative::{YieldTimer, run_blocking},
    error::CallError,
    service::{admin::page, call::ApiCall},
};

/// How many matches the audit record of one lookup names.
const MAX_AUDITED_MATCHES: usize = 100;
/// Decrypting this many stored values costs the caller as much as looking up one digest.
const DECRYPTED_VALUES_PER_DIGEST: usize = 50;
/// The size limit of the matches of one response. It leaves room for their framing.
const MAX_MATCH_BYTES: usize = api::MESSAGE_BYTES / 4 * 3;

pub(crate) async fn check_leaks(
    call: &ApiCall,
    request: v1::CheckLeaksRequest,
) -> Result<v1::CheckLeaksResponse, CallError> {
    let digests = parse_digests("digests", request.digests.iter(), caps::LEAK_CHECK_BATCH)?;
    let state = call.current_state().await?;
    let found = audited_lookup(call, &state, &digests, false).await?;
    let (mut matches, mut bytes, mut timer) = (Vec::new(), 0, YieldTimer::new());
    // Building the index takes one pass over the consumers, which is all that a single match needs without it.
    let subscribers = (found.len() > 1).then(|| SubscriberIndex::new(&state));
    for (index, found) in found {
        let secret = v1::LeakedSecret::from_row(state.matched_secret(&found, subscribers.as_ref()));
        bytes += api::wire_size(&secret);
        if bytes > MAX_MATCH_BYTES {
            let message = "the matches do not fit into one response: check fewer values at a time";
            return Err(CallError::refused(Code::TooLong, message));
        }
        matches.push(v1::LeakMatch { index: to_u32(index), secret: Some(secret) });
        timer.yield_if_due().await;
    }
    let mut response = v1::CheckLeaksResponse {
        matches,
        is_incomplete: !state.has_all_fingerprints(),
        is_scoped: limited_token(call, &state).is_some(),
        covers_all_kinds: true,
        ..Default::default()
    };
    let wants_shapes = digests.is_empty();
    if wants_shapes {
        run_blocking(|| add_shapes(call, &state, &mut response));
    }
    Ok(response)
}

fn add_shapes(call: &ApiCall, state: &State, response: &mut v1::CheckLeaksResponse) {
    let token = limited_token(call, state);
    let is_visible =
        |found: &FingerprintMatch| token.is_none_or(|token| state.is_leak_in_scope(token, found));
    let (shapes, is_complete) = call.context.keys.value_shapes(state, is_visible);
    response.is_incomplete |= !is_complete;
    let shapes = shapes.into_iter();
    response.shapes =
        shapes.map(|shape| v1::ValueShape { length: shape.length, classes: shape.classes }).collect();
    response.has_unknown_shapes = state.erased_values_that_may_work().any(|found| is_visible(&found));
}

pub(crate) async fn report_leaks(
    call: &ApiCall,
    request: v1::ReportLeaksRequest,
) -> Result<v1::ReportLeaksResponse, CallError> {
    let action = parse_action(&request.action)?;
    if action.is_some() {
        check_role(call.caller.role, Action::Revoke)?;
    }
    let digests = request.values.iter().map(|value| &value.digest);
    let digests = parse_digests("values", digests, caps::LEAK_REPORT_BATCH)?;
    let state = call.current_state().await?;
    if let Some(v1::IssuerRevocation { recipe, summary }) = &request.at_issuer {
        if !digests.is_empty() || request.incident.is_some() {
            return Err(FieldError::new("at_issuer", "needs no values and no incident").into());
        }
        return audit_issuer_revocation(call, &state, recipe, &format!("{summary}; {}", request.reason))
            .await;
    }
    let report = |found, location: &str, leaked_at_ms: u64| ReportLeak {
        found,
        action,
        source: shorten(&request.source),
        location: shorten(location),
        reason: shorten(&request.reason),
        leaked_at: (leaked_at_ms > 0).then_some(Time(leaked_at_ms)),
    };
    let reports = match &request.incident {
        // Without an action, a scanner could read incidents whose values it does not have.
        Some(_) if action.is_none() || !digests.is_empty() => {
            return Err(FieldError::new("incident", "needs an action, and no values").into());
        }
        Some(incident) => {
            let leak = find_leak_in_scope(call, &state, parse_id("incident.id", &incident.id)?)?;
            vec![report(leak.found.clone(), &leak.location, incident.leaked_at_ms)]
        }
        None => {
            let matches = audited_lookup(call, &state, &digests, true).await?.into_iter();
            let matches = matches.filter(|(_, found)| can_be_stored(&state, found));
            let values = matches.map(|(index, found)| (found, &request.values[index]));
            values.map(|(found, value)| report(found, &value.location, value.leaked_at_ms)).collect()
        }
    };
    // A report that is refused must not keep the other leaked values working, so all are proposed before an error is
    // returned.
    let mut results = Vec::new();
    for batch in reports.chunks(caps::LEAK_REPORT_BATCH) {
        results.extend(join_all(batch.iter().map(|report| propose_report(call, &state, report))).await);
    }
    let failed = Box::pin(look_up_deleted_keys(&call.context, &state, &reports)).await;
    let ids = collect_incidents(results)?;
    // The caller may have just revoked its own token, which `current_state` would refuse.
    let state = call.local_state();
    let leaks = ids.into_iter().map(|id| Ok(failed.describe(&state, find_leak(&state, id)?)));
    Ok(v1::ReportLeaksResponse { leaks: leaks.collect::<Result<_, CallError>>()?, is_audited: false })
}

async fn audit_issuer_revocation(
    call: &ApiCall,
    state: &State,
    recipe: &str,
    detail: &str,
) -> Result<v1::ReportLeaksResponse, CallError> {
    let is_audited = state.level() >= Level::FIFTH;
    if is_audited {
        spend_budget(call, state, 0, true)?;
        let detail = shorten(detail.trim_end_matches("; "));
        call.propose(RecordIssuerRevocation { recipe: shorten(recipe), detail }).await?;
    }
    Ok(v1::ReportLeaksResponse { leaks: Vec::new(), is_audited })
}

pub(crate) async fn list_leaks(
    call: &ApiCall,
    request: v1::ListLeaksRequest,
) -> Result<v1::ListLeaksResponse, CallError> {
    let state = call.current_state().await?;
    let to_wire = |leak: &Leak| document::leak_incident::to_wire(&state, leak);
    let page = page::paginate_newest_first(
        state.incidents(),
        request.limit,
        &request.page_token,
        |_| true,
        to_wire,
    )?;
    Ok(v1::ListLeaksResponse { leaks: page.rows, next_page_token: page.next_token })
}

pub(crate) async fn get_leak(
    call: &ApiCall,
    request: v1::GetLeakRequest,
) -> Result<v1::GetLeakResponse, CallError> {
    let id = parse_id("id", &request.id)?;
    call.record_object("leak", &request.id);
    let state = call.current_state().await?;
    Ok(v1::GetLeakResponse { leak: Some(document::leak_incident::to_wire(&state, find_leak(&state, id)?)) })
}

/// Returns the matches within the caller's scope. A lookup confirms guesses, so it counts against the caller's budget,
/// and returns nothing until its audit record is committed.
async fn audited_lookup(
    call: &ApiCall,
    state: &State,
    digests: &[[u8; 32]],
    is_report: bool,
) -> Result<Vec<(usize, FingerprintMatch)>, CallError> {
    if state.level() < Level::FOURTH {
        let message =
            format!("leak checks need feature level 4, and the cluster is at level {}", state.level());
        return Err(ConsensusError::Unsupported(message).into());
    }
    let checked = to_u32(digests.len());
    // Listing the shapes (a check without digests) and looking for a private key both decrypt the stored values.
    let decrypts_all = (digests.is_empty() && !is_report) || digests.iter().any(leak::is_private_key_digest);
    let decrypted = if decrypts_all { state.sealed_values_after(None).count() } else { 0 };
    spend_budget(call, state, checked + to_u32(decrypted / DECRYPTED_VALUES_PER_DIGEST), is_report)?;
    let mut found = run_blocking(|| call.context.keys.find_by_digest(state, digests))?;
    if let Some(token) = limited_token(call, state) {
        found.retain(|(_, found)| state.is_leak_in_scope(token, found));
    }
    let subjects: BTreeMap<_, _> =
        found.iter().map(|(_, it)| (&it.subject, can_be_stored(state, it))).collect();
    let named = subjects.iter().filter(|(_, can_be_stored)| **can_be_stored).take(MAX_AUDITED_MATCHES);
    let matches = named.map(|(subject, _)| (*subject).clone()).collect();
    call.propose(RecordLeakCheck { checked, matched: to_u32(subjects.len()), matches }).await?;
    Ok(found)
}

fn spend_budget(call: &ApiCall, state: &State, values: u32, is_report: bool) -> Result<(), CallError> {
    let outcome = call.context.lookup_budget.spend(&call.caller.principal, values, is_report, Instant::now());
    outcome.inspect_err(|error| {
        call.context.refusals.record(
            &call.audit_actor(state),
            Action::CheckLeaks.as_str(),
            "",
            error.reason(),
        );
    })
}

/// A node of an earlier release could not read a log entry that names an admin secret.
fn can_be_stored(state: &State, found: &FingerprintMatch) -> bool {
    found.admin_secret().is_none() || state.level() >= Level::FIFTH
}

fn limited_token<'a>(call: &ApiCall, state: &'a State) -> Option<&'a Token> {
    state.tokens().get(&call.caller.token).filter(|token| !token.is_unlimited())
}

async fn propose_report(call: &ApiCall, state: &State, report: &ReportLeak) -> Result<LeakId, CallError> {
    if report.action.is_some() {
        check_may_revoke(call.caller.role, &report.found.subject)?;
    }
    if let Some(id) = state.repeated_leak(report) {
        return Ok(id);
    }
    let effect = call.propose(report.clone()).await?;
    let CommandEffect::Reported(id) = effect else {
        return Err(CallError::unexpected_effect(&effect));
    };
    Ok(id)
}

/// Checks the permission that revoking `subject` directly would need.
fn check_may_revoke(role: Role, subject: &LeakSubject) -> Result<(), CallError> {
    let action = match subject {
        LeakSubject::Version(..) | LeakSubject::GatePassword(..) => Action::Revoke,
        LeakSubject::Grant(id) if id.is_lease() => Action::EndLease,
        LeakSubject::Grant(_) => Action::EndGrant,
        LeakSubject::Token { .. } => Action::ManageTokens,
        // A leaked admin secret only raises an alert, whatever the action.
        LeakSubject::Admin(_) => Action::CheckLeaks,
    };
    check_role(role, action).map_err(|error| {
        CallError::refused(Code::PermissionDenied, format!("{subject} was not revoked: {error}"))
    })
}

/// Returns the distinct incidents, or the first error, which then says whether other reports took effect.
fn collect_incidents(results: Vec<Result<LeakId, CallError>>) -> Result<BTreeSet<LeakId>, CallError> {
    let ids: BTreeSet<_> = results.iter().flatten().copied().collect();
    let Some(mut error) = results.into_iter().find_map(Result::err) else { return Ok(ids) };
    if ids.is_empty() {
        return Err(error);
    }
    if let CallError::Refused(refusal) | CallError::RefusedByModel(refusal) = &mut error {
        refusal.message.push_str(" (other matches were reported: see `revolve leak list`)");
    }
    Err(error.after_partial_commit())
}

fn find_leak(state: &State, id: LeakId) -> Result<&Leak, CallError> {
    let unknown = || CallError::refused(Code::UnknownLeak, format!("there is no leak incident `{id}`"));
    state.incidents().get(&id).ok_or_else(unknown)
}

fn find_leak_in_scope<'a>(call: &ApiCall, state: &'a State, id: LeakId) -> Result<&'a Leak, CallError> {
    let leak = find_leak(state, id)?;
    if limited_token(call, state).is_some_and(|token| !state.is_leak_in_scope(token, &leak.found)) {
        let message = format!("the secret of `{id}` is outside the scope of your token");
        return Err(CallError::refused(Code::PermissionDenied, message));
    }
    Ok(leak)
}

/// An invalid id is neither quoted nor audited, because it may be the leaked value itself.
fn parse_id(field: &str, text: &str) -> Result<LeakId, FieldError> {
    text.parse().map_err(|_| FieldError::new(field, "must be an id such as `leak-3`"))
}

fn parse_action(text: &str) -> Result<Option<LeakAction>, FieldError> {
    match text.parse() {
        _ if text.is_empty() => Ok(None),
        Ok(action @ (LeakAction::Revoke | LeakAction::ReplaceFirst)) => Ok(Some(action)),
        Ok(LeakAction::Alert) | Err(_) => Err(FieldError::new(
            "action",
            "must be `revoke`, `replace-first`, or empty to apply the policies",
        )),
    }
}

fn parse_digests<'a>(
    field: &str,
    digests: impl ExactSizeIterator<Item = &'a Vec<u8>>,
    max: usize,
) -> Result<Vec<[u8; 32]>, FieldError> {
    if digests.len() > max {
        return Err(
            FieldError::new(field, format!("send at most {max} in one call")).with_code(Code::TooLong)
        );
    }
    let invalid = |_| FieldError::new(field, "each digest must be the 32 bytes of a SHA-256 hash");
    digests.map(|digest| digest.as_slice().try_into().map_err(invalid)).collect()
}

/// Keeps text that the model would cut off anyway out of the log entries. The limit is in bytes, but counting
/// characters is enough here, because the model applies the exact limit.
fn shorten(text: &str) -> String {
    text.chars().take(caps::LEAK_TEXT_BYTES).collect()
}

fn to_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
