//! Generates the wire types and services from `proto/`, without protoc.

use std::path::PathBuf;

/// Messages that carry a secret. `src/redacted.rs` implements `Debug` for them without it.
const SECRET: [&str; 17] = [
    "AdmitRequest",
    "AdmitResponse",
    "Target",
    "Store",
    "Notification",
    "SignIn",
    "Credential",
    "IssueTokenResponse",
    "RevealGrantResponse",
    "IssueLeaseResponse",
    "GetSecretResponse",
    "GetPreviousLoginResponse",
    "CreateJoinTokenResponse",
    "InviteWorkerResponse",
    "EnrollWorkerResponse",
    "WorkerCall",
    "WorkerAnswer",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Read at run time: this script may be built in one copy of the workspace and run for another.
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("proto");
    println!("cargo::rerun-if-changed={}", root.display());
    let files = [
        "revolve/v1/admin.proto",
        "revolve/v1/approval.proto",
        "revolve/v1/feed.proto",
        "revolve/v1/gate.proto",
        "revolve/v1/peer.proto",
        "revolve/v1/records.proto",
        "revolve/v1/join.proto",
        "revolve/v1/worker.proto",
    ];
    let descriptors = protox::compile(files, [&root])?;
    let messages = descriptors.file.iter().flat_map(|file| &file.message_type);
    let fields = messages.filter(|message| message.name() == "Resource").flat_map(|message| &message.field);
    let kinds =
        fields.filter(|field| field.oneof_index.is_some()).filter_map(|it| it.type_name().rsplit('.').next());
    let conversions = format!("resource_from!({});", kinds.collect::<Vec<_>>().join(" "));
    std::fs::write(PathBuf::from(std::env::var("OUT_DIR")?).join("kinds.rs"), conversions)?;
    tonic_prost_build::configure()
        .btree_map(".")
        // Generate `Bytes` for these payloads, so that they are shared instead of copied.
        .bytes(".revolve.v1.PeerEntry")
        .bytes(".revolve.v1.PeerProposeRequest")
        .bytes(".revolve.v1.PeerSnapshotFrame")
        .bytes(".revolve.v1.PeerSnapshotHead")
        .bytes(".revolve.v1.PeerHoldSnapshotRequest")
        .bytes(".revolve.v1.PeerFetchSnapshotRequest")
        .skip_debug(SECRET.map(|name| format!(".revolve.v1.{name}")))
        .compile_fds(descriptors)?;
    Ok(())
}
