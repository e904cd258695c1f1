//! `revolve task receipt` and `revolve receipt verify`.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use api::v1::GetTaskReceiptRequest;
use clap::{Args, Subcommand};
use document::{Date, Span};
use server::{
    features::leases::receipt::{
        self, MAX_RECEIPT_FILE_BYTES, ReceiptError, ReceiptResult, SignedTaskReceipt, TaskReceipt,
        TrustedKeys,
    },
    ledger_file::LedgerPublicKey,
};

use super::non_empty;
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
    output::{TextView as _, escape_line},
    wait::{self, PollStatus},
};

#[derive(Debug, Subcommand)]
pub enum TaskReceiptCommand {
    /// Verify and show saved receipts, offline; exit 1 if one is not genuine, 2 if a login is not proven to be revoked
    Verify(VerifyReceiptArgs),
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("trusted").required(true).multiple(true))]
pub struct VerifyReceiptArgs {
    /// A receipt, or evidence as JSON; `-` for standard input
    file: PathBuf,
    /// The cluster's public key, from `revolve ledger head`; may be repeated
    #[arg(long, allow_hyphen_values = true, group = "trusted")]
    key: Vec<LedgerPublicKey>,
    /// A saved copy of the cluster's /.well-known/jwks.json; may be repeated
    #[arg(long, value_name = "FILE", group = "trusted")]
    keys: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub struct GetReceiptArgs {
    /// Task name, as declared or as given in its leases
    #[arg(value_parser = non_empty())]
    name: String,
    /// Identity that runs the task, if several use the same task name
    #[arg(long, value_parser = non_empty())]
    identity: Option<String>,
    /// The run that started at this time [default: the newest]
    #[arg(long, value_name = "INSTANT")]
    started: Option<Date>,
    /// Write the signed receipt to this file, and print a readable version
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Wait until the task and its logins have ended
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait
    #[arg(long, default_value = wait::DEFAULT_TIMEOUT, value_name = "SPAN")]
    timeout: Span,
}

pub async fn run_get(app: &App, args: GetReceiptArgs) -> CommandResult {
    let client = app.client()?;
    let mut request = GetTaskReceiptRequest {
        task: args.name.clone(),
        identity: args.identity.unwrap_or_default(),
        // In the API, 0 selects the newest run, so the epoch is sent as 1.
        started_ms: args.started.map_or(0, |date| date.0.max(1)),
    };
    let fetch = async |request: GetTaskReceiptRequest| -> Result<_, CommandError> {
        let response = client.get_task_receipt(request).await?;
        let signed = SignedTaskReceipt::from_node(response.receipt.unwrap_or_default().jws);
        let receipt = signed.parse_content().context("failed to parse the receipt")?;
        Ok((signed, receipt, response.runs))
    };
    let (mut signed, mut receipt, runs) = fetch(request.clone()).await?;
    if args.wait && receipt.result == ReceiptResult::Open {
        // Pin this run, so that polling does not switch to a newer one.
        (request.identity, request.started_ms) = (receipt.identity.clone(), receipt.started.0);
        let resume = format!("revolve task receipt {} --wait", args.name);
        (signed, receipt) = wait::poll_until(&app.output, args.timeout, &resume, async || {
            let (signed, receipt, _) = fetch(request.clone()).await?;
            // Wait only while there are gaps. An undeclared task stays open without any, until its name has gone unused
            // for a while.
            let is_open = receipt.result == ReceiptResult::Open;
            Ok(match receipt.gaps.first() {
                Some(gap) if is_open => PollStatus::Pending(escape_line(gap).into_owned()),
                _ => PollStatus::Done((signed, receipt)),
            })
        })
        .await?;
    }
    let line = format!("{}\n", signed.jws);
    if let Some(path) = &args.out {
        fs::write(path, line).with_context(|| format!("failed to write `{}`", path.display()))?;
        app.output.print_text(&signed, &receipt.render_text(&app.output))?;
    } else {
        app.output.print_text(&signed, &line)?;
        app.output.print_note(receipt.verdict());
        receipt.gaps.iter().for_each(|gap| app.output.print_note(&format!("- {}", escape_line(gap))));
    }
    if args.wait && receipt.result == ReceiptResult::Open {
        app.output.print_note(&format!(
            "no login is active, but an undeclared task stays open until its name has gone unused for {}; end it now with \
             `revolve task complete {}`",
            model::caps::RUN_IDLE_TIMEOUT,
            args.name
        ));
    }
    if runs > 1 && args.started.is_none() {
        app.output.print_note(&format!("this is the newest of {runs} runs; `--started` selects another"));
    }
    Ok(exit_code_for([&receipt]))
}

pub fn run(app: &App, verb: TaskReceiptCommand) -> CommandResult {
    let TaskReceiptCommand::Verify(args) = verb;
    let mut keys = TrustedKeys::default();
    args.key.into_iter().for_each(|key| keys.add(key));
    for path in &args.keys {
        keys.add_jwk_set(&read_input(path)?).map_err(|error| {
            CommandError::usage(
                format!("`{}`: {error}", path.display()),
                "save /.well-known/jwks.json of a node",
            )
        })?;
    }
    let text = read_input(&args.file)?;
    let verified = receipt::verify_receipts(&text, &keys).map_err(|error| {
        CommandError::failed(
            format!("failed to verify `{}`: {error}", args.file.display()),
            next_step(&error),
        )
    })?;
    let rendered: Vec<String> = verified
        .iter()
        .map(|entry| {
            format!(
                "{}\nThe signature is good, by key {}.\n",
                entry.receipt.render_text(&app.output),
                entry.key
            )
        })
        .collect();
    app.output.print_text(&verified, &rendered.join("\n"))?;
    let is_json = text.trim_start().starts_with('{');
    if is_json {
        app.output.print_note("only the receipts in this file are signed");
    }
    Ok(exit_code_for(verified.iter().map(|entry| &entry.receipt)))
}

fn exit_code_for<'a>(receipts: impl IntoIterator<Item = &'a TaskReceipt>) -> ExitKind {
    if receipts.into_iter().all(|receipt| receipt.result == ReceiptResult::Ended) {
        ExitKind::Done
    } else {
        ExitKind::Attention
    }
}

const fn next_step(error: &ReceiptError) -> &'static str {
    match error {
        ReceiptError::Signature => {
            "do not rely on it; if the root key was replaced, also pass the key from before or after the replacement"
        }
        ReceiptError::UnknownContent => "check it with a newer `revolve`",
        ReceiptError::Malformed | ReceiptError::Empty | ReceiptError::KeySet => {
            "pass the output of `revolve task receipt` or `revolve report evidence -o json`"
        }
        ReceiptError::Algorithm | ReceiptError::OtherType | ReceiptError::CopyDiffers => {
            "do not rely on it; request the receipt again"
        }
    }
}

fn read_input(path: &Path) -> anyhow::Result<String> {
    let read = || {
        let source: Box<dyn Read> =
            if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
        let mut bytes = Vec::new();
        source.take(MAX_RECEIPT_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > MAX_RECEIPT_FILE_BYTES {
            return Err(io::Error::other(format!(
                "the file is larger than {} MiB",
                MAX_RECEIPT_FILE_BYTES >> 20
            )));
        }
        server::text::decode(bytes)
    };
    read().with_context(|| format!("failed to read `{}`", path.display()))
}
