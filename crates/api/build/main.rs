//! Generates code from `proto/`, without protoc: the wire types and services, and everything that the annotations of
//! `options.proto` define.

mod annotation;
mod document;
mod http;
mod input;
mod redact;
mod sdk;
mod service;

use std::{env, fs, path::PathBuf};

use annotation::Result;
use protox::{Compiler, prost_reflect::DescriptorPool};

const FILES: [&str; 9] = ["admin", "approval", "feed", "gate", "peer", "records", "join", "login", "worker"];

#[expect(clippy::print_stdout, reason = "cargo reads the output of a build script")]
fn main() -> Result<()> {
    // Read at run time: this script may be built in one copy of the workspace and run for another.
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("proto");
    println!("cargo::rerun-if-changed={}", root.display());
    let mut compiler = Compiler::new([&root])?;
    compiler.include_source_info(true).open_files(FILES.map(|name| format!("revolve/v1/{name}.proto")))?;
    let pool = compiler.descriptor_pool();
    write_generated_code(&pool)?;

    // Existing programs match the Rust enum `EventKind` exhaustively, so a new variant would break them.
    let mut descriptors = compiler.file_descriptor_set();
    for enumeration in descriptors.file.iter_mut().flat_map(|file| &mut file.enum_type) {
        enumeration.value.retain(|value| value.name() != "EVENT_KIND_CREDENTIAL_STAGED");
    }

    tonic_prost_build::configure()
        .btree_map(".")
        // Generate `Bytes` for these payloads, so that they are shared instead of copied.
        .bytes(".revolve.v1.PeerEntry")
        .bytes(".revolve.v1.PeerProposeRequest")
        .bytes(".revolve.v1.PeerSnapshotFrame")
        .bytes(".revolve.v1.PeerSnapshotHead")
        .bytes(".revolve.v1.PeerHoldSnapshotRequest")
        .bytes(".revolve.v1.PeerFetchSnapshotRequest")
        // The released type has these traits, and prost omits them for a message with a list of messages.
        .type_attribute(".revolve.v1.Schedule", "#[derive(Eq, Hash)]")
        .skip_debug(redact::messages_with_secrets(&pool).map(|message| format!(".{}", message.full_name())))
        .compile_fds(descriptors)?;
    Ok(())
}

fn write_generated_code(pool: &DescriptorPool) -> Result<()> {
    let rpcs = annotation::admin_rpcs(pool)?;
    let macros = [
        callback_macro("for_each_admin_call", "the RPCs of `AdminService`", &service::call_rows(&rpcs)?),
        callback_macro("for_each_permission", "the permissions", &service::permission_rows(pool)?),
        callback_macro("for_each_http_operation", "the generated HTTP operations", &http::rows(&rpcs)?),
        callback_macro("for_each_sdk_method", "the generated methods of the SDK", &sdk::rows(&rpcs)),
        item_macro("http_endpoints", "the descriptions of the HTTP endpoints", &http::endpoints(&rpcs)?),
        item_macro("http_inputs", "the types of HTTP parameters and bodies", &input::structs(&rpcs)?),
        document::restate_macro(pool),
    ];
    let files = [
        ("macros.rs", macros.concat()),
        ("redacted.rs", redact::debug_impls(pool)),
        ("kinds.rs", resource_conversions(pool)?),
    ];
    let directory = PathBuf::from(env::var("OUT_DIR")?);
    for (name, code) in files {
        fs::write(directory.join(name), code)?;
    }
    Ok(())
}

/// Returns an exported macro that passes `rows` to the macro that its caller names.
fn callback_macro(name: &str, subject: &str, rows: &str) -> String {
    format!(
        "/// Invokes the given macro once, with {subject} as `admin.proto` defines them.\n\
         #[macro_export]\nmacro_rules! {name} {{ ($callback:ident) => {{ $callback! {{\n{rows}}} }}; }}\n"
    )
}

/// Returns an exported macro that expands to `items`, for the crate `document`.
fn item_macro(name: &str, subject: &str, items: &str) -> String {
    format!("/// Defines {subject}.\n#[macro_export]\nmacro_rules! {name} {{ () => {{\n{items}}}; }}\n")
}

fn resource_conversions(pool: &DescriptorPool) -> Result<String> {
    let resource = pool.get_message_by_name("revolve.v1.Resource").ok_or("`Resource` is missing")?;
    let fields = resource.fields().filter(|field| field.containing_oneof().is_some());
    let kinds: Vec<_> =
        fields.filter_map(|field| Some(field.kind().as_message()?.name().to_owned())).collect();
    Ok(format!("resource_from!({});", kinds.join(" ")))
}
