//! `revolve ledger`: exports and verifies the ledger that a restore replays.

use std::{
    fs::File,
    io::{self, Read as _, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use api::v1::{GetLedgerRequest, WatchLedgerRequest};
use clap::{Args, Subcommand};
use document::{Hex, LedgerHead as LedgerHeadDocument};
use model::ledger::{LedgerEntry, LedgerHead};
use server::ledger_file::{self, LedgerLine, LedgerPublicKey};

use crate::{
    app::{App, StreamRetries},
    exit::{CommandError, CommandResult, ExitKind},
    output::{self, LineFile},
};

#[derive(Debug, Subcommand)]
pub enum LedgerCommand {
    /// Export the ledger as JSON Lines; appends to an existing file
    Export(ExportLedgerArgs),
    /// Verify an exported ledger or the one in a node's data directory; exit 1 if it is broken
    Verify {
        /// The file or directory
        path: PathBuf,
        /// The cluster's public key, from `revolve ledger head`: also check that the cluster wrote the file
        #[arg(long, allow_hyphen_values = true)]
        key: Option<LedgerPublicKey>,
    },
    /// Show the last entry and the signing key
    Head,
}

#[derive(Debug, Args)]
pub struct ExportLedgerArgs {
    /// The file, or `-` for standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Keep exporting new entries
    #[arg(short, long)]
    follow: bool,
    /// Start after this entry [default: the file's last]
    #[arg(long, value_name = "SEQUENCE")]
    after: Option<u64>,
}

pub async fn run(app: &App, verb: LedgerCommand) -> CommandResult {
    match verb {
        LedgerCommand::Export(args) => export_ledger(app, args).await,
        LedgerCommand::Verify { path, key } => verify_ledger(app, &path, key.as_ref()),
        LedgerCommand::Head => {
            let response = app.client()?.get_ledger(GetLedgerRequest {}).await?;
            app.output.print_view(&LedgerHeadDocument::from(&response))?;
            Ok(ExitKind::Done)
        }
    }
}

async fn export_ledger(app: &App, args: ExportLedgerArgs) -> CommandResult {
    let (mut sink, file_head) = LedgerSink::open(&args.file)?;
    let after = args.after.or(file_head.map(|head| head.sequence)).unwrap_or_default();
    if file_head.is_some_and(|head| head.sequence != after) {
        return Err(CommandError::refused(
            format!("`{}` does not end with entry {after}", args.file.display()),
            "omit `--after` to resume at the end of the file",
        ));
    }
    let mut last = file_head;
    let request = WatchLedgerRequest { after, follow: args.follow };
    let mut stream = app.client()?.watch_ledger(request).await?;
    let mut retries = StreamRetries::default();
    loop {
        let after = last.map_or(after, |last| last.sequence);
        let response = match stream.message().await {
            Ok(Some(response)) => response,
            Ok(None) if !args.follow => return Ok(ExitKind::Done),
            Err(status) if !args.follow || !retries.may_resume(&status, after) => {
                return Err(anyhow::anyhow!("failed to export the ledger: {}", status.message()).into());
            }
            ended @ (Ok(None) | Err(_)) => {
                let cause = ended.as_ref().err().map(tonic::Status::message);
                tracing::warn!(
                    cause,
                    "the ledger stream was interrupted after entry {after}; connecting again"
                );
                let request = WatchLedgerRequest { after, follow: true };
                stream = app.reconnect(|client| async move { client.watch_ledger(request).await }).await?;
                continue;
            }
        };
        let Some(entry) = response.entry else { continue };
        let parsed = document::ledger::from_wire(&entry).context("the cluster sent a malformed entry")?;
        // Verify before writing, so that an export is always a valid chain.
        match last {
            Some(last) => parsed.verify_after(last),
            None => parsed.verify_hash(),
        }
        .context("the cluster sent an entry that does not continue the hash chain")?;
        last = Some(parsed.head());
        sink.write_line(&LedgerLine::from(entry))?;
    }
}

fn verify_ledger(app: &App, path: &Path, key: Option<&LedgerPublicKey>) -> CommandResult {
    let read_error = || format!("failed to read `{}`", path.display());
    let (head, problem) = last_valid_entry(ledger_file::read(path).with_context(read_error)?);
    let head = head.unwrap_or_default();
    let hash = Hex(head.hash.to_vec());
    app.output.print_view(&LedgerHeadDocument {
        sequence: head.sequence,
        hash,
        revision: None,
        public_key: None,
    })?;
    match problem {
        None => verify_signature(app, path, key),
        Some(problem) => Err(CommandError::failed(
            format!("the ledger is broken after entry {}: {problem}", head.sequence),
            "the entries up to there are valid; take the rest from another copy",
        )),
    }
}

/// Verifies the signature. Anyone can build a valid hash chain, so only the signature proves that the cluster wrote it.
fn verify_signature(app: &App, path: &Path, key: Option<&LedgerPublicKey>) -> CommandResult {
    let Some(key) = key else {
        if path.is_file() {
            app.output.print_note("the chain is sound; add --key to check that the cluster wrote it");
        }
        return Ok(ExitKind::Done);
    };
    if path.is_dir() {
        return Err(CommandError::usage(
            "a data directory has no signatures",
            "omit --key, or pass an exported file",
        ));
    }
    ledger_file::check_signed(File::open(path)?, key).map_err(|error| {
        CommandError::failed(
            format!("failed to verify that the cluster signed `{}`: {error}", path.display()),
            "export to a new file; a file signed before a root key rotation needs the key from that time",
        )
    })?;
    let first = ledger_file::read(path)?.next().transpose()?.map_or(0, |entry| entry.sequence);
    app.output.print_note(&format!(
        "the cluster has signed it from entry {first} on; `revolve ledger head` shows whether entries follow"
    ));
    Ok(ExitKind::Done)
}

/// Returns the last valid entry of the chain, and the error that follows it, if any.
fn last_valid_entry(
    entries: impl Iterator<Item = io::Result<LedgerEntry>>,
) -> (Option<LedgerHead>, Option<String>) {
    let mut last: Option<LedgerHead> = None;
    for entry in entries {
        let entry = match entry {
            Ok(entry) => entry,
            Err(error) => return (last, Some(error.to_string())),
        };
        let checked = last.map_or_else(|| entry.verify_hash(), |last| entry.verify_after(last));
        if let Err(error) = checked {
            return (last, Some(error.to_string()));
        }
        last = Some(entry.head());
    }
    (last, None)
}

enum LedgerSink {
    Stdout,
    File(File),
}

impl LedgerSink {
    /// Opens or creates the file for appending, and returns the last entry that it already has.
    fn open(path: &Path) -> Result<(Self, Option<LedgerHead>), CommandError> {
        if path == Path::new("-") {
            return Ok((Self::Stdout, None));
        }
        let open_error = || format!("failed to open `{}`", path.display());
        let mut file_head = None;
        if path.exists() {
            let lines = LineFile::read(path).with_context(open_error)?;
            let complete_lines = File::open(path).with_context(open_error)?.take(lines.complete_bytes);
            let (head, problem) = last_valid_entry(ledger_file::read_from(complete_lines));
            // A line torn by a crash is exported again.
            let problem =
                problem.or_else(|| Some(lines.truncate_torn_line("{\"sequence\":").err()?.to_string()));
            if let Some(problem) = problem {
                return Err(CommandError::refused(
                    format!("`{}` is not a valid ledger and was left unchanged: {problem}", path.display()),
                    "choose a new file, or move this one away and export again",
                ));
            }
            file_head = head;
        }
        let file =
            File::options().append(true).create(true).mode(0o600).open(path).with_context(open_error)?;
        Ok((Self::File(file), file_head))
    }

    fn write_line(&mut self, line: &LedgerLine) -> io::Result<()> {
        let text = format!("{}\n", serde_json::to_string(line)?);
        match self {
            Self::Stdout => output::write_stdout(&text),
            Self::File(file) => file.write_all(text.as_bytes()).and_then(|()| file.sync_data()),
        }
    }
}
