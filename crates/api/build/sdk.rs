//! Generates the rows from which the Rust SDK builds its methods. The upgrade tests include this file.

use super::annotation::{Idempotency, Rpc, doc_attribute};

/// Returns rows of the form `#[doc = "…"] Effect method = Rpc: Request -> Response;`.
pub fn rows(rpcs: &[Rpc]) -> String {
    rpcs.iter().filter(|rpc| !rpc.call.flag("sdk_handwritten")).map(row).collect()
}

fn row(rpc: &Rpc) -> String {
    let effect = match rpc.idempotency() {
        Idempotency::NoSideEffects => "Read",
        Idempotency::Idempotent => "Idempotent",
        Idempotency::Unknown => "Once",
    };
    let method = rpc.call.text("sdk_name").unwrap_or_else(|| rpc.name.clone());
    let mut response = format!("v1::{}", rpc.method.output().name());
    if rpc.method.is_server_streaming() {
        response = format!("Streaming<{response}>");
    }
    let doc = doc_attribute(&format!(" {}", rpc.comment));
    format!("{doc}{effect} {method} = {}: {} -> {response};\n", rpc.method.name(), rpc.method.input().name())
}
