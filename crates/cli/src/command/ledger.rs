//! `revolve ledger`: exports and verifies the ledger that a restore replays.

use std::{
    fs::File,
    io::{self, Read as _, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use api::{
    document::{Hex, LedgerHead as ShownHead},
    v1::{GetLedgerRequest, WatchLedgerRequest},
};
use clap::{Args, Subcommand};
use model::ledger::{LedgerEntry, LedgerHead};
use server::ledger_file::{self, Line, PublicKey};

use crate::{
    app::App,
    exit::{CommandError, Exit, Outcome},
    output::{self, Lines},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Export the ledger as JSON Lines; appends to an existing file
    Export(Export),
    /// Verify an exported ledger or the one in a node's data directory; exit 1 if it is broken
    Verify {
        /// The file or directory
        path: PathBuf,
        /// The cluster's public key, from `revolve ledger head`: also check that the cluster wrote the file
        #[arg(long, allow_hyphen_values = true)]
        key: Option<PublicKey>,
    },
    /// Show the last entry and the signing key
    Head,
}

#[derive(Debug, Args)]
pub struct Export {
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

pub async fn run(app: &App, verb: Verb) -> Outcome {
    match verb {
        Verb::Export(args) => export(app, args).await,
        Verb::Verify { path, key } => verify(app, &path, key.as_ref()),
        Verb::Head => {
            let response = app.client()?.get_ledger(GetLedgerRequest {}).await?;
            app.output.screen(&ShownHead::from(&response))?;
            Ok(Exit::Done)
        }
    }
}

async fn export(app: &App, args: Export) -> Outcome {
    let (mut sink, file_head) = Sink::open(&args.file)?;
    let mut last = file_head.filter(|head| args.after.is_none_or(|after| after == head.sequence));
    let after = args.after.or(file_head.map(|head| head.sequence)).unwrap_or_default();
    if file_head.is_some() && last.is_none() {
        return Err(CommandError::refused(
            format!("`{}` does not end with entry {after}", args.file.display()),
            "omit `--after` to resume at the end of the file",
        ));
    }
    let request = WatchLedgerRequest { after, follow: args.follow };
    let mut stream = app.client()?.watch_ledger(request).await?;
    loop {
        let message = stream.message().await;
        let Some(response) =
            message.map_err(|status| anyhow::anyhow!("the ledger stream was interrupted: {status}"))?
        else {
            return Ok(Exit::Done);
        };
        let Some(entry) = response.entry else { continue };
        let parsed =
            api::document::ledger::from_wire(&entry).context("the cluster sent a malformed entry")?;
        // Verify before writing, so that an export is always a valid chain.
        match last {
            Some(last) => parsed.check_behind(last),
            None => parsed.check(),
        }
        .context("the cluster sent an entry that does not continue the hash chain")?;
        last = Some(parsed.head());
        sink.line(&Line::from(entry))?;
    }
}

fn verify(app: &App, path: &Path, key: Option<&PublicKey>) -> Outcome {
    let unreadable = || format!("failed to read `{}`", path.display());
    let (head, problem) = last_sound(ledger_file::read(path).with_context(unreadable)?);
    let head = head.unwrap_or_default();
    let hash = Hex(head.hash.to_vec());
    app.output.screen(&ShownHead { sequence: head.sequence, hash, revision: None, public_key: None })?;
    match problem {
        None => check_origin(app, path, key),
        Some(problem) => Err(CommandError::failed(
            format!("the ledger is broken after entry {}: {problem}", head.sequence),
            "the entries up to there are valid; take the rest from another copy",
        )),
    }
}

/// Verifies the signature. Anyone can build a valid hash chain, so only the signature proves that the cluster wrote it.
fn check_origin(app: &App, path: &Path, key: Option<&PublicKey>) -> Outcome {
    let Some(key) = key else {
        if path.is_file() {
            app.output.note("the chain is sound; add --key to check that the cluster wrote it");
        }
        return Ok(Exit::Done);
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
    app.output.note(&format!(
        "the cluster has signed it from entry {first} on; `revolve ledger head` shows whether entries follow"
    ));
    Ok(Exit::Done)
}

/// Returns the last valid entry of the chain, and the error that follows it, if any.
fn last_sound(
    entries: impl Iterator<Item = io::Result<LedgerEntry>>,
) -> (Option<LedgerHead>, Option<String>) {
    let mut last: Option<LedgerHead> = None;
    for entry in entries {
        let entry = match entry {
            Ok(entry) => entry,
            Err(error) => return (last, Some(error.to_string())),
        };
        let checked = last.map_or_else(|| entry.check(), |last| entry.check_behind(last));
        if let Err(broken) = checked {
            return (last, Some(broken.to_string()));
        }
        last = Some(entry.head());
    }
    (last, None)
}

enum Sink {
    Standard,
    File(File),
}

impl Sink {
    /// Opens or creates the file for appending.
    fn open(path: &Path) -> Result<(Self, Option<LedgerHead>), CommandError> {
        if path == Path::new("-") {
            return Ok((Self::Standard, None));
        }
        let unusable = || format!("failed to open `{}`", path.display());
        let mut file_head = None;
        if path.exists() {
            let lines = Lines::of(path).with_context(unusable)?;
            let complete_lines = File::open(path).with_context(unusable)?.take(lines.whole);
            let (head, problem) = last_sound(ledger_file::read_from(complete_lines));
            // A line torn by a crash is exported again.
            let problem = problem.or_else(|| Some(lines.cut_torn("{\"sequence\":").err()?.to_string()));
            if let Some(problem) = problem {
                return Err(CommandError::refused(
                    format!("`{}` is not a valid ledger and was left unchanged: {problem}", path.display()),
                    "choose a new file, or move this one away and export again",
                ));
            }
            file_head = head;
        }
        let file = File::options().append(true).create(true).mode(0o600).open(path).with_context(unusable)?;
        Ok((Self::File(file), file_head))
    }

    fn line(&mut self, line: &Line) -> io::Result<()> {
        let text = format!("{}\n", serde_json::to_string(line)?);
        match self {
            Self::Standard => output::write(&text),
            Self::File(file) => file.write_all(text.as_bytes()).and_then(|()| file.sync_data()),
        }
    }
}
