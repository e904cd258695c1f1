//! Downloads of backups and debug bundles.

use std::sync::Arc;

use api::v1;
use axum::{
    body::Body,
    http::{HeaderValue, header},
    response::{IntoResponse as _, Response},
};
use document::{
    DebugFile, Page,
    ask::{CollectDebugInput, SaveSnapshotInput},
    endpoint,
};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use model::refusal::Code;
use node::{
    error::CallError,
    service::{admin, context::ServiceContext},
};
use schemars::JsonSchema as _;
use tonic::{Request, Status};
use v1::admin_service_server::AdminService as _;

use crate::{
    feed::box_handler,
    operation::{HttpOperation, RawRequest, ResponseKind},
    problem::ProblemResponse,
};

pub(super) const OCTET_STREAM: &str = "application/octet-stream";
const MAX_DEBUG_BUNDLE_BYTES: usize = 64 << 20;

pub(super) fn operations() -> [HttpOperation; 2] {
    [
        HttpOperation {
            endpoint: endpoint::save_snapshot(),
            request_schema: SaveSnapshotInput::json_schema,
            response_kind: ResponseKind::File,
            handler: Arc::new(|context, raw| box_handler(download_backup(context, raw))),
        },
        HttpOperation::new::<CollectDebugInput, _, _, _, _>(
            endpoint::collect_debug(),
            |service: admin::AdminHandler, request| async move { collect_debug_bundle(service, request).await },
            |files| files,
        ),
    ]
}

/// Streams a backup. A failure partway through aborts the response, which every client detects.
async fn download_backup(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, ProblemResponse> {
    let request = raw.into_service_request::<SaveSnapshotInput, v1::SaveSnapshotRequest>().await?;
    let mut parts = admin::AdminHandler::new(context).save_snapshot(request).await?.into_inner();
    // An immediate refusal becomes a problem document, not a truncated file.
    let first = parts.next().await.transpose()?;
    let parts = stream::iter(first.map(Ok)).chain(parts).map_ok(|part| part.data);
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(OCTET_STREAM)),
        (header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment; filename=revolve.backup")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    Ok((headers, Body::from_stream(parts)).into_response())
}

async fn collect_debug_bundle(
    service: admin::AdminHandler,
    request: Request<v1::CollectDebugRequest>,
) -> Result<tonic::Response<Page<DebugFile>>, Status> {
    let mut pieces = service.collect_debug(request).await?.into_inner();
    let (mut files, mut bytes): (Vec<(String, Vec<u8>)>, usize) = (Vec::new(), 0);
    while let Some(v1::CollectDebugResponse { file, piece }) = pieces.try_next().await? {
        bytes += piece.len();
        if bytes > MAX_DEBUG_BUNDLE_BYTES {
            let message = format!(
                "the debug bundle is larger than {} MiB; download it over gRPC",
                MAX_DEBUG_BUNDLE_BYTES >> 20
            );
            return Err(CallError::refused(Code::TooLong, message).to_status(""));
        }
        match files.last_mut() {
            Some((name, content)) if *name == file => content.extend(piece),
            _ => files.push((file, piece)),
        }
    }
    let to_document = |(name, content): (String, Vec<u8>)| DebugFile {
        name,
        content: String::from_utf8_lossy(&content).into_owned(),
    };
    Ok(tonic::Response::new(Page { items: files.into_iter().map(to_document).collect(), next: None }))
}
