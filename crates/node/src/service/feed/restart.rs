//! Records the states of a consumer's instances, and answers their requests to restart.

use std::{collections::BTreeMap, sync::Arc};

use api::v1;
use model::{
    command::{ReportInstanceState, ReportLostKey, TakeTurn},
    feed::{
        budget::{InstanceState, StateReport, ValueCondition},
        turn::SwitchPermission,
    },
    level::Level,
    name::ConsumerName,
    outcome::CommandEffect,
    refusal::Code,
};
use tonic::{Request, Response, Status};
use v1::restart_service_server::{RestartService, RestartServiceServer};

use super::{FeedHandler, MAX_REQUEST_BYTES, caller_consumer, new_login::test_new_logins};
use crate::{
    auth::permission::Action,
    error::CallError,
    notification::cluster_id,
    service::{call::ApiCall, context::ServiceContext},
};

impl RestartService for FeedHandler {
    api::rpc_method!(FeedHandler::report_state(v1::ReportStateRequest) -> v1::ReportStateResponse = FeedHandler::handle_report_state);
}

impl FeedHandler {
    #[must_use]
    pub fn restart_grpc_server(context: Arc<ServiceContext>) -> RestartServiceServer<Self> {
        RestartServiceServer::new(Self::new(context)).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    async fn handle_report_state(
        &self,
        request: Request<v1::ReportStateRequest>,
    ) -> Result<Response<v1::ReportStateResponse>, Status> {
        let call = self.context.authorize(&request, Action::Acknowledge).await?;
        call.respond(report_state(&call, request.into_inner()).await)
    }
}

pub(super) async fn take_turn(
    call: &ApiCall,
    request: v1::TakeTurnRequest,
) -> Result<v1::TakeTurnResponse, CallError> {
    let v1::TakeTurnRequest { instance, revision } = request;
    let consumer = caller_consumer(&call.caller)?;
    call.record_object("consumer", consumer.as_str());
    let mut state = call.current_state().await?;
    let turn = TakeTurn { consumer: consumer.clone(), instance: instance.clone(), revision };
    if test_new_logins(call, &state, state.logins_to_test_before_turn(&turn, call.now())).await? {
        state = call.local_state();
    }
    let Some(stored_consumer) = state.consumers().get(&consumer) else {
        return Err(CallError::refused(Code::UnknownConsumer, format!("there is no consumer `{consumer}`")));
    };
    let wait = match state.switch_permission(stored_consumer, &instance, revision) {
        SwitchPermission::Now => false,
        SwitchPermission::Later => true,
        // Older nodes do not support the command, so instances switch without taking turns.
        SwitchPermission::WithTurn if state.level() < Level::THIRD => false,
        // If another instance took the turn first, this one waits and asks again.
        SwitchPermission::WithTurn => {
            call.propose(turn).await?;
            let state = call.local_state();
            let permission =
                state.consumers().get(&consumer).map(|it| state.switch_permission(it, &instance, revision));
            permission != Some(SwitchPermission::Now)
        }
    };
    Ok(v1::TakeTurnResponse { wait })
}

async fn report_state(
    call: &ApiCall,
    mut request: v1::ReportStateRequest,
) -> Result<v1::ReportStateResponse, CallError> {
    let consumer = caller_consumer(&call.caller)?;
    call.record_object("consumer", consumer.as_str());
    let dropped_keys = std::mem::take(&mut request.dropped_keys);
    let command = parse_report(consumer.clone(), request)?;
    let (key, report) = ((consumer.clone(), command.instance.clone()), command.report);
    let mut state = call.current_state().await?;
    let mut response = v1::ReportStateResponse {
        consumer: consumer.to_string(),
        cluster_id: cluster_id(&state),
        has_budget: state.has_restart_budget(),
        ..Default::default()
    };
    if !response.has_budget {
        return Ok(response);
    }
    // The keys that the instance holds, or has dropped from its ring, may reveal a change that a restore has lost.
    let reported_keys = command.versions.iter().flat_map(|(name, version)| {
        let dropped = dropped_keys
            .iter()
            .filter_map(|key| key.strip_prefix(name.as_str())?.strip_prefix('@')?.parse().ok());
        dropped.map(move |number| (name, number, true)).chain([(name, *version, false)])
    });
    for (credential, version, is_dropped) in Vec::from_iter(reported_keys) {
        let lost_key =
            ReportLostKey { consumer: consumer.clone(), credential: credential.clone(), version, is_dropped };
        if lost_key.is_news(&state) {
            call.propose(lost_key).await?;
            state = call.local_state();
        }
    }
    if test_new_logins(call, &state, command.logins_to_test(&state, call.now())).await? {
        state = call.local_state();
    }
    let lost = command.versions.iter().filter(|(name, number)| state.is_lost_version(name, **number));
    response.lost = lost.map(|(name, _)| name.to_string()).collect();
    let (mut is_recorded, can_serve) = (false, command.condition(&state) != ValueCondition::Ended);
    if command.is_news(&state) {
        is_recorded = call.propose(command).await? == CommandEffect::Changed;
        state = call.local_state();
    }
    response.accepted = is_recorded;
    if let Some((stored, row)) = state.consumers().get(&consumer).zip(state.instances().get(&key)) {
        let others =
            || state.instances_of(&consumer).filter(|(name, _)| *name != key.1).map(|(_, other)| other);
        response.is_searched_for =
            row.status.state == InstanceState::Starting && state.is_searching_for(&consumer);
        response.sequence = row.status.sequence;
        // A report that changes nothing is also accepted, provided that its sequence number is current.
        response.accepted |= row.status.sequence == report.sequence && !row.status.is_gone(state.now());
        response.may_restart = is_recorded && report.wants_restart && row.status.may_restart();
        response.is_relied_on =
            can_serve && others().next().is_some() && (report.wants_restart || state.is_rolling_out(stored));
        response.should_listen =
            row.listens || others().any(|it| it.listens && it.status.program == row.status.program);
        response.may_acknowledge = row.status.state == InstanceState::Finished && !response.should_listen;
    }
    Ok(response)
}

fn parse_report(
    consumer: ConsumerName,
    request: v1::ReportStateRequest,
) -> Result<ReportInstanceState, CallError> {
    let state = match request.state() {
        v1::InstanceState::Unspecified => InstanceState::Unknown,
        v1::InstanceState::Starting => InstanceState::Starting,
        v1::InstanceState::Serving => InstanceState::Serving,
        v1::InstanceState::Down => InstanceState::Down,
        v1::InstanceState::Crashed => InstanceState::Crashed,
        v1::InstanceState::Finished => InstanceState::Finished,
    };
    let v1::ReportStateRequest { instance, sequence, wants_restart, problem, listens, .. } = request;
    let mut versions = BTreeMap::new();
    for (credential, version) in &request.versions {
        versions.insert(document::parse("versions", credential)?, *version);
    }
    let report = StateReport { sequence, state, wants_restart };
    Ok(ReportInstanceState { consumer, instance, report, versions, problem, listens })
}
