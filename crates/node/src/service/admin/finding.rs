//! Lists and closes findings.

use std::{
    collections::BTreeMap,
    ops::{Bound, RangeBounds as _},
};

use api::v1;
use model::{
    State,
    command::{CloseFinding, CloseMatchingFindings},
    finding::{Finding, FindingFilter, FindingPosition, Kind},
    name::{FindingId, NodeId},
    resource::notification::ResourceSelector,
    time::{Span, Time},
};

use super::page;
use crate::{consensus::ClusterView, cooperative::run_blocking, error::CallError, service::call::ApiCall};
use document::FromRow;

pub(super) async fn list_findings(
    call: &ApiCall,
    request: v1::ListFindingsRequest,
) -> Result<v1::ListFindingsResponse, CallError> {
    let filter = document::finding::list_filter(&request, call.now())?;
    let range = (page::parse_page_token::<FindingPosition>(&request.page_token)?, Bound::Unbounded);
    let findings = matching_findings(call, &*call.current_state().await?, &filter);
    let rows = findings.into_iter().map(|finding| (FindingPosition::of(&finding), finding));
    let rows = rows.skip_while(|(position, _)| !range.contains(position));
    let page = page::page_or_all(
        rows.map(|(position, finding)| (position, v1::Finding::from_row(finding))),
        request.page_size,
    )?;
    Ok(v1::ListFindingsResponse { findings: page.rows, next_page_token: page.next_token })
}

pub(super) async fn close_matching_findings(
    call: &ApiCall,
    request: v1::CloseMatchingFindingsRequest,
) -> Result<v1::CloseMatchingFindingsResponse, CallError> {
    let filter = document::finding::close_filter(&request, call.now())?;
    let last = if request.up_to_id.is_empty() {
        FindingId(u64::MAX)
    } else {
        document::parse("up_to_id", &request.up_to_id)?
    };
    let findings = matching_findings(call, &*call.current_state().await?, &filter);
    let closable =
        findings.iter().filter(|finding| filter.may_close(finding)).filter_map(|finding| finding.id);
    let mut ids: Vec<FindingId> = closable.filter(|id| *id <= last).collect();
    ids.sort_unstable();
    let response = v1::CloseMatchingFindingsResponse { ids: ids.iter().map(ToString::to_string).collect() };
    if !request.dry_run {
        call.propose(CloseMatchingFindings { ids, reason: request.reason }).await?;
    }
    Ok(response)
}

pub(super) async fn close_finding(
    call: &ApiCall,
    request: v1::CloseFindingRequest,
) -> Result<v1::CloseFindingResponse, CallError> {
    call.record_object("finding", &request.id);
    call.propose(CloseFinding { id: document::parse("id", &request.id)?, reason: request.reason }).await?;
    Ok(v1::CloseFindingResponse {})
}

/// Returns the findings that match `filter`, in the order that every view uses.
pub fn matching_findings(call: &ApiCall, state: &State, filter: &FindingFilter) -> Vec<Finding> {
    let view = call.context.consensus.view();
    let unreachable = unreachable_nodes(&view, call.now());
    // Several kinds of finding scan every credential, which in a large cluster takes longer than the heartbeat timeout.
    run_blocking(|| {
        let mut findings = state.findings_of_kinds(
            filter.kinds(),
            &ResourceSelector::default(),
            view.real_time(call.now()),
            &unreachable,
        );
        findings.extend(view.state_lead.map(|lead| time_is_ahead(state.now(), lead)));
        filter.select(findings)
    })
}

/// The model cannot derive this finding, because it knows no time but its own.
fn time_is_ahead(at: Time, lead: Span) -> Finding {
    let text = format!(
        "The cluster's time is {lead} ahead of the clock, and runs at half speed until {}. Until then, \
         schedules and overlaps take twice as long, and new leases and grants are refused.",
        at.plus(lead)
    );
    let (since, next_step) = (Time(at.0.saturating_sub(lead.0)), "revolve help RevolveClockOff".to_owned());
    Finding {
        cause: "the cluster's time is ahead of the clock".to_owned(),
        ..Finding::new(Kind::ScheduleDelayed, "cluster".to_owned(), since, text, next_step)
    }
}

/// Returns the nodes that the leader cannot reach, each with the time at which it fell silent.
pub fn unreachable_nodes(view: &ClusterView, now: Time) -> BTreeMap<NodeId, Time> {
    let unreachable = view.members.iter().filter(|member| member.reachable == Some(false));
    let since = |silent: std::time::Duration| {
        let silent = Span(u64::try_from(silent.as_millis()).unwrap_or(u64::MAX));
        Time(now.0.saturating_sub(silent.0))
    };
    unreachable.map(|member| (member.id, member.silent_for.map_or(now, since))).collect()
}
