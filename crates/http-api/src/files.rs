//! Downloads of backups and debug bundles.

use std::sync::Arc;

use api::{
    ask::{CollectDebugInput, SaveSnapshotInput},
    document::{DebugFile, Page},
    endpoint, v1,
};
use axum::{
    body::Body,
    http::{HeaderValue, header},
    response::{IntoResponse as _, Response},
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
    feed::answering,
    operation::{Answers, Operation, RawRequest},
    problem::Problem,
};

pub(super) const BYTES: &str = "application/octet-stream";
const DEBUG_BYTES: usize = 64 << 20;

pub(super) fn operations() -> [Operation; 2] {
    [
        Operation {
            endpoint: endpoint::save_snapshot(),
            asks: SaveSnapshotInput::json_schema,
            answers: Answers::File,
            run: Arc::new(|context, raw| answering(save(context, raw))),
        },
        Operation::new::<CollectDebugInput, _, _, _, _>(
            endpoint::collect_debug(),
            |service: admin::Service, request| async move { collect(service, request).await },
            |files| files,
        ),
    ]
}

/// Streams a backup. A failure partway through aborts the response, which every client detects.
async fn save(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, Problem> {
    let request = raw.request::<SaveSnapshotInput, v1::SaveSnapshotRequest>().await?;
    let mut parts = admin::Service::new(context).save_snapshot(request).await?.into_inner();
    // An immediate refusal becomes a problem document, not a truncated file.
    let first = parts.next().await.transpose()?;
    let parts = stream::iter(first.map(Ok)).chain(parts).map_ok(|part| part.data);
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(BYTES)),
        (header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment; filename=revolve.backup")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    Ok((headers, Body::from_stream(parts)).into_response())
}

async fn collect(
    service: admin::Service,
    request: Request<v1::CollectDebugRequest>,
) -> Result<tonic::Response<Page<DebugFile>>, Status> {
    let mut pieces = service.collect_debug(request).await?.into_inner();
    let (mut files, mut bytes): (Vec<(String, Vec<u8>)>, usize) = (Vec::new(), 0);
    while let Some(v1::CollectDebugResponse { file, piece }) = pieces.try_next().await? {
        bytes += piece.len();
        if bytes > DEBUG_BYTES {
            let message =
                format!("the debug bundle is larger than {} MiB; download it over gRPC", DEBUG_BYTES >> 20);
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
