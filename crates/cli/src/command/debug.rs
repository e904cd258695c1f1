//! `revolve debug bundle`: collects diagnostics from every node.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
};

use api::v1::CollectDebugRequest;
use clap::Subcommand;
use flate2::{Compression, write::GzEncoder};
use revolve_client::{Client, Error};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::non_empty;
use crate::{
    app::App,
    doctor::{ClusterObservation, ObservedNode, run_checks},
    exit::{CommandError, CommandResult, ExitKind},
    nodes,
    output::TextView as _,
};

const ARCHIVE_ROOT: &str = "revolve-debug";
/// Maximum number of bytes collected from one node.
const MAX_NODE_BYTES: usize = 64 << 20;

#[derive(Debug, Subcommand)]
pub enum DebugCommand {
    /// Archive every reachable node's metrics, settings and logs, without secrets
    Bundle(BundleArgs),
}

#[derive(Debug, clap::Args)]
pub struct BundleArgs {
    /// The .tar.gz to create; never overwritten
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty(), default_value = "debug bundle")]
    reason: String,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct BundleManifest {
    #[serde(rename = "madeBy")]
    created_by: String,
    #[serde(rename = "madeAt")]
    created_at: String,
    files: Vec<BundleEntry>,
    missing: Vec<MissingFile>,
}

#[derive(Debug, Serialize)]
struct BundleEntry {
    path: String,
    bytes: usize,
    sha256: String,
}

#[derive(Debug, Serialize)]
struct MissingFile {
    address: String,
    #[serde(rename = "why")]
    reason: String,
}

pub async fn run(app: &App, verb: DebugCommand) -> CommandResult {
    let DebugCommand::Bundle(args) = verb;
    let mut archive = BundleArchive::create(&args.out)?;
    let result = fill_bundle(app, &args.reason, &mut archive).await.and_then(|()| Ok(archive.finish(app)?));
    let manifest = match result {
        Ok(manifest) => manifest,
        Err(failure) => {
            // A partial archive is useless.
            std::fs::remove_file(&args.out)?;
            return Err(failure);
        }
    };
    let file = args.out.display();
    let text =
        format!("{file}: {} files, manifest.json lists them with their SHA-256\n", manifest.files.len());
    app.output.print_text(&manifest, &text)?;
    for MissingFile { address, reason } in &manifest.missing {
        app.output.print_note(&format!("missing from the bundle: `{address}`: {reason}"));
    }
    Ok(if manifest.missing.is_empty() { ExitKind::Done } else { ExitKind::Attention })
}

async fn fill_bundle(app: &App, reason: &str, archive: &mut BundleArchive) -> Result<(), CommandError> {
    let queries = nodes::query_all_nodes(app).await?;
    for node in &queries {
        let collected = match &node.response {
            Ok(response) => {
                collect_node_files(&response.client, reason).await.map(|files| (response.cluster.node, files))
            }
            Err(error) => Err(Error::Failed { message: error.to_string() }),
        };
        match collected {
            Ok((id, files)) => {
                for (name, content) in files {
                    archive.add_file(&format!("node-{id}/{}", sanitize_file_name(&name)), content)?;
                }
            }
            Err(denied @ (Error::PermissionDenied(_) | Error::Refused(_))) => return Err(denied.into()),
            Err(error) => archive.record_missing(&node.address, error.to_string()),
        }
    }
    let nodes = queries.into_iter().map(ObservedNode::from);
    // Diagnose only the nodes, because the cluster status contains user-chosen names.
    let report = run_checks(&ClusterObservation { nodes: nodes.collect(), ..ClusterObservation::default() });
    let preamble = "Nodes, disks, clocks and versions alone: `revolve doctor` also tells of credentials, consumers and grants.\n\n";
    archive.add_file("doctor.txt", (preamble.to_owned() + &report.render_text(&app.output)).into_bytes())
}

async fn collect_node_files(client: &Client, reason: &str) -> Result<Vec<(String, Vec<u8>)>, Error> {
    let request = CollectDebugRequest { reason: reason.to_owned() };
    let mut stream = client.collect_debug(request).await?;
    let (mut files, mut bytes): (Vec<(String, Vec<u8>)>, usize) = (Vec::new(), 0);
    let stream_error = |status: tonic::Status| Error::Failed { message: status.message().to_owned() };
    while let Some(message) = stream.message().await.map_err(stream_error)? {
        bytes += message.piece.len();
        if bytes > MAX_NODE_BYTES {
            return Err(Error::Failed { message: format!("the node sent more than {MAX_NODE_BYTES} bytes") });
        }
        match files.last_mut() {
            Some((name, content)) if *name == message.file => content.extend(message.piece),
            _ => files.push((message.file, message.piece)),
        }
    }
    Ok(files)
}

/// Sanitizes a file name sent by a node, so that it cannot escape the node's directory in the archive.
fn sanitize_file_name(name: &str) -> String {
    let allowed = |c: &char| c.is_ascii_alphanumeric() || ['.', '-', '_'].contains(c);
    name.chars().filter(allowed).collect::<String>().trim_start_matches('.').to_owned()
}

struct BundleArchive {
    tar: tar::Builder<GzEncoder<File>>,
    manifest: BundleManifest,
}

impl BundleArchive {
    fn create(path: &std::path::Path) -> Result<Self, CommandError> {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let file = file.map_err(|error| {
            CommandError::usage(
                format!("failed to create `{}`: {error}", path.display()),
                "choose a file that does not exist yet",
            )
        })?;
        let tar = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        Ok(Self { tar, manifest: BundleManifest::default() })
    }

    /// Adds a file and redacts it again, in case a node missed a secret.
    fn add_file(&mut self, path: &str, content: Vec<u8>) -> Result<(), CommandError> {
        let text = String::from_utf8_lossy(&content);
        let redacted: Vec<String> = text.lines().map(server::logs::redact_secrets).collect();
        let content = (redacted.join("\n") + "\n").into_bytes();
        let sha256 = hex::encode(Sha256::digest(&content));
        self.manifest.files.push(BundleEntry { path: path.to_owned(), bytes: content.len(), sha256 });
        Ok(self.append_entry(path, &content)?)
    }

    fn record_missing(&mut self, address: &str, reason: String) {
        self.manifest.missing.push(MissingFile { address: address.to_owned(), reason });
    }

    fn finish(mut self, app: &App) -> io::Result<BundleManifest> {
        self.manifest.created_by = format!("revolve {}", crate::VERSION);
        self.manifest.created_at = app.output.now().to_string();
        let text = serde_json::to_string_pretty(&self.manifest)? + "\n";
        self.append_entry("manifest.json", text.as_bytes())?;
        let mut file = self.tar.into_inner()?.finish()?;
        file.flush()?;
        file.sync_all()?;
        Ok(self.manifest)
    }

    fn append_entry(&mut self, path: &str, content: &[u8]) -> io::Result<()> {
        let mut header = tar::Header::new_gnu();
        header.set_size(u64::try_from(content.len()).unwrap_or(u64::MAX));
        header.set_mode(0o600);
        self.tar.append_data(&mut header, format!("{ARCHIVE_ROOT}/{path}"), content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_cannot_escape_the_node_directory() {
        assert_eq!(sanitize_file_name("../../etc/passwd"), "etcpasswd");
        assert_eq!(sanitize_file_name("log.txt"), "log.txt");
        assert_eq!(sanitize_file_name("/absolute"), "absolute");
    }

    #[test]
    fn an_existing_archive_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bundle.tar.gz");
        std::fs::write(&path, "mine").unwrap();
        assert!(BundleArchive::create(&path).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "mine");
    }
}
