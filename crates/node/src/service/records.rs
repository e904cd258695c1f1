//! The gRPC service that accepts the chain heads and summaries of gate records.

use std::sync::Arc;

use api::{
    FieldError,
    v1::{
        self,
        record_service_server::{RecordService, RecordServiceServer},
    },
};
use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use model::{
    calls::{CallGroup, CallOutcome, CallSummary, CallTotals},
    command::CommitSegment,
    level::Level,
    name::IdentityName,
    time::Time,
};
use tonic::{Request, Response, Status};

use super::{call::ApiCall, context::ServiceContext, gate::caller_gate};
use crate::{auth::permission::Action, error::CallError};

/// Limits that keep the command within one log entry. Gates stay well below them.
const MAX_COMMIT_BYTES: usize = 900 << 10;
const MAX_SUMMARIES: usize = 2_048;

pub struct RecordHandler {
    pub context: Arc<ServiceContext>,
}

impl RecordHandler {
    pub fn grpc_server(context: Arc<ServiceContext>) -> RecordServiceServer<Self> {
        RecordServiceServer::new(Self { context }).max_decoding_message_size(MAX_COMMIT_BYTES)
    }
}

#[tonic::async_trait]
impl RecordService for RecordHandler {
    async fn get_chain(
        &self,
        request: Request<v1::GetChainRequest>,
    ) -> Result<Response<v1::GetChainResponse>, Status> {
        let call = self.context.authorize(&request, Action::RunGate).await?;
        call.respond(get_chain(&call, request.into_inner()).await)
    }

    async fn commit_segment(
        &self,
        request: Request<v1::CommitSegmentRequest>,
    ) -> Result<Response<v1::CommitSegmentResponse>, Status> {
        let call = self.context.authorize(&request, Action::RunGate).await?;
        call.respond(commit_segment(&call, request.into_inner()).await)
    }
}

async fn get_chain(call: &ApiCall, request: v1::GetChainRequest) -> Result<v1::GetChainResponse, CallError> {
    let state = call.current_state().await?;
    let row = state.chains().get(&(caller_gate(call, &state)?, parse_hex("chain", &request.chain)?));
    Ok(row
        .map(|row| v1::GetChainResponse { number: row.number, hash: hex::encode(row.hash) })
        .unwrap_or_default())
}

async fn commit_segment(
    call: &ApiCall,
    request: v1::CommitSegmentRequest,
) -> Result<v1::CommitSegmentResponse, CallError> {
    let state = call.current_state().await?;
    let gate = caller_gate(call, &state)?;
    call.record_object("consumer", gate.as_str());
    let (chain, signature): ([u8; 32], [u8; 64]) =
        (parse_hex("chain", &request.chain)?, parse_hex("signature", &request.signature)?);
    let signed = api::records::signed_text(&request.chain, request.number, &request.previous, &request.hash);
    if UnparsedPublicKey::new(&ED25519, chain).verify(signed.as_bytes(), &signature).is_err() {
        return Err(FieldError::new("signature", "was not made with the chain's key").into());
    }
    if request.summaries.len() > MAX_SUMMARIES {
        return Err(
            FieldError::new("summaries", format!("a segment may have at most {MAX_SUMMARIES}")).into()
        );
    }
    // Skip summaries with an invalid identity. Refusing the segment would block the chain permanently.
    let (valid, invalid): (Vec<_>, Vec<_>) =
        request.summaries.into_iter().partition(|it| it.identity.parse::<IdentityName>().is_ok());
    let databases = if state.level() >= Level::FOURTH { databases_by_summary(&valid) } else { Vec::new() };
    let command = CommitSegment {
        gate,
        chain,
        number: request.number,
        previous: parse_hex("previous", &request.previous)?,
        hash: parse_hex("hash", &request.hash)?,
        after_loss: request.after_loss,
        sealed: Time(request.sealed_ms),
        sent: Time(request.sent_ms),
        summaries: valid.into_iter().map(parse_summary).collect::<Result<_, _>>()?,
        databases,
    };
    let mut foreign: Vec<String> = invalid.into_iter().map(|it| it.identity).collect();
    foreign.extend(state.foreign_identities(&command).iter().map(ToString::to_string));
    call.propose(command).await?;
    Ok(v1::CommitSegmentResponse { foreign })
}

/// Trims trailing empty entries, because a stored command must not end with a long run of zero bytes.
fn databases_by_summary(summaries: &[v1::CallSummary]) -> Vec<Vec<String>> {
    fn trimmed<T: Default + PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
        let mut items: Vec<T> = items.collect();
        items.truncate(items.iter().rposition(|it| *it != T::default()).map_or(0, |last| last + 1));
        items
    }
    let of_summary =
        |it: &v1::CallSummary| trimmed(it.requests.iter().map(|group| group.database.replace('\0', "")));
    trimmed(summaries.iter().map(of_summary))
}

fn parse_summary(wire: v1::CallSummary) -> Result<CallSummary, FieldError> {
    let v1::CallTotals { done, failed, refused, cut, passed, approved, rows, bytes } =
        wire.totals.unwrap_or_default();
    Ok(CallSummary {
        identity: api::parse("identity", &wire.identity)?,
        task: wire.task,
        lease: wire.lease.parse().ok(),
        is_daily: wire.daily,
        first: Time(wire.first_ms),
        last: Time(wire.last_ms),
        totals: CallTotals { done, failed, refused, cut, passed, approved, rows, bytes },
        requests: wire.requests.into_iter().map(parse_call_group).collect::<Result<_, _>>()?,
        has_ended: wire.ended,
        is_open: wire.open,
    })
}

fn parse_call_group(wire: v1::CallGroup) -> Result<CallGroup, FieldError> {
    let v1::CallGroup {
        listener,
        protocol,
        what,
        outcome,
        reason,
        approved_by,
        count,
        rows,
        bytes,
        database: _,
    } = wire;
    let parsed = CallOutcome::ALL.into_iter().find(|it| it.as_str() == outcome);
    let outcome = parsed.ok_or_else(|| FieldError::new("outcome", "is not known to this node"))?;
    Ok(CallGroup { listener, protocol, what, outcome, reason, approved_by, count, rows, bytes })
}

fn parse_hex<const N: usize>(field: &'static str, text: &str) -> Result<[u8; N], FieldError> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes)
        .map_err(|_| FieldError::new(field, format!("must be {N} bytes in hex")))?;
    Ok(bytes)
}
