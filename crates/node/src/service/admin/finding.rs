//! Lists and closes findings.

use std::collections::BTreeMap;

use api::v1;
use model::{
    State,
    command::CloseFinding,
    finding::Kind,
    name::NodeId,
    resource::notification::ResourceSelector,
    time::{Span, Time},
};

use crate::consensus::ClusterView;
use crate::cooperative::run_blocking;
use crate::error::CallError;
use crate::service::call::ApiCall;

pub(super) async fn list_findings(
    call: &ApiCall,
    request: v1::ListFindingsRequest,
) -> Result<v1::ListFindingsResponse, CallError> {
    let kinds = match request.kind.as_str() {
        "" => Kind::ALL.to_vec(),
        kind => vec![api::parse("kind", kind)?],
    };
    let state = call.current_state().await?;
    Ok(v1::ListFindingsResponse { findings: current_findings(call, &state, kinds) })
}

pub(super) async fn close_finding(
    call: &ApiCall,
    request: v1::CloseFindingRequest,
) -> Result<v1::CloseFindingResponse, CallError> {
    call.record_object("finding", &request.id);
    call.propose(CloseFinding { id: api::parse("id", &request.id)?, reason: request.reason }).await?;
    Ok(v1::CloseFindingResponse {})
}

/// Returns the findings in the order that every view uses: by severity, then by cause.
pub fn current_findings(
    call: &ApiCall,
    state: &State,
    kinds: impl IntoIterator<Item = Kind>,
) -> Vec<v1::Finding> {
    let unreachable = unreachable_nodes(&call.context.consensus.view(), call.now());
    // Several kinds scan every credential, which in a large cluster takes longer than the heartbeat timeout.
    let findings = run_blocking(|| {
        state.findings_of_kinds(kinds, &ResourceSelector::default(), call.now(), &unreachable)
    });
    findings.into_iter().map(Into::into).collect()
}

/// Returns the nodes that the leader cannot reach, with the time since when.
pub fn unreachable_nodes(view: &ClusterView, now: Time) -> BTreeMap<NodeId, Time> {
    let unreachable = view.members.iter().filter(|member| member.reachable == Some(false));
    let since = |silent: std::time::Duration| {
        let silent = Span(u64::try_from(silent.as_millis()).unwrap_or(u64::MAX));
        Time(now.0.saturating_sub(silent.0))
    };
    unreachable.map(|member| (member.id, member.silent_for.map_or(now, since))).collect()
}
