//! Streams and verifies the audit log.

use std::{future::ready, sync::Arc};

use api::v1;

use crate::{
    error::CallError,
    service::{
        call::ApiCall,
        stream::{StreamEnd, StreamSender, send_rows_after},
    },
};

const BATCH_SIZE: usize = 256;

pub(super) async fn watch_audit(
    call: Arc<ApiCall>,
    request: v1::WatchAuditRequest,
    sender: Arc<StreamSender<v1::WatchAuditResponse>>,
) -> Result<(), StreamEnd> {
    // After this read, the local state includes everything that was committed before the call.
    let head = call.current_state().await?.audit_head().sequence;
    let last = if request.last == 0 { 0 } else { head.saturating_sub(request.last.into()) };
    let records_after = |last_sent: u64| {
        let state = call.local_state();
        let records = state.audit().range(last_sent.saturating_add(1)..).take(BATCH_SIZE);
        let rows = records.map(|record| {
            let record = v1::AuditRecord::from(&record);
            (record.sequence, v1::WatchAuditResponse { record: Some(record) })
        });
        ready(Ok(rows.collect()))
    };
    let after = request.after_sequence.max(last);
    send_rows_after(&call, &sender, after, request.follow, records_after).await?;
    Ok(())
}

pub async fn verify_audit(
    call: &ApiCall,
    _: v1::VerifyAuditRequest,
) -> Result<v1::VerifyAuditResponse, CallError> {
    let state = call.current_state().await?;
    // Hashing a long log takes a while, and must not delay other calls.
    let verification = tokio::task::spawn_blocking(move || {
        let head = state.audit_head();
        let result = model::audit::verify_audit_chain(state.audit().values(), head);
        v1::VerifyAuditResponse {
            intact: result.is_ok(),
            records: *result.as_ref().unwrap_or(&head.sequence),
            problem: result.err().map(|broken| broken.to_string()).unwrap_or_default(),
            head: head.hash.to_vec(),
        }
    });
    verification
        .await
        .map_err(|error| CallError::Internal(format!("failed to verify the audit log: {error}")))
}
