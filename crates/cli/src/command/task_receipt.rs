//! `revolve task receipt` and `revolve receipt verify`.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use api::{
    document::{Date, Span},
    v1::GetTaskReceiptRequest,
};
use clap::{Args, Subcommand};
use server::{
    evidence::task_receipt::{
        self, FILE_BYTES, ReceiptError, ReceiptResult, SignedTaskReceipt, TaskReceipt, TrustedKeys,
    },
    ledger_file::PublicKey,
};

use super::text;
use crate::{
    app::App,
    exit::{CommandError, Exit, Outcome},
    output::{Screen as _, in_line},
    wait::{self, Poll},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Check and show saved receipts, offline; exit 1 if one is not genuine, 2 if an end is not proven
    Verify(Verify),
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("trusted").required(true).multiple(true))]
pub struct Verify {
    /// A receipt, or evidence as JSON; `-` for standard input
    file: PathBuf,
    /// The cluster's public key, from `revolve ledger head`; may be repeated
    #[arg(long, allow_hyphen_values = true, group = "trusted")]
    key: Vec<PublicKey>,
    /// A saved copy of the cluster's /.well-known/jwks.json; may be repeated
    #[arg(long, value_name = "FILE", group = "trusted")]
    keys: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub struct Get {
    /// The task, declared or only named by leases
    #[arg(value_parser = text())]
    name: String,
    /// Whose task it is, if several identities use the name
    #[arg(long, value_parser = text())]
    identity: Option<String>,
    /// The run that started at this instant [default: the newest]
    #[arg(long, value_name = "INSTANT")]
    started: Option<Date>,
    /// Write the signed receipt here, and show it readably
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Wait until the task and its logins have ended
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait
    #[arg(long, default_value = wait::DEFAULT_LIMIT, value_name = "SPAN")]
    timeout: Span,
}

pub async fn get(app: &App, args: Get) -> Outcome {
    let client = app.client()?;
    let mut request = GetTaskReceiptRequest {
        task: args.name.clone(),
        identity: args.identity.unwrap_or_default(),
        started_ms: args.started.map_or(0, |at| at.0.max(1)),
    };
    let ask = async |request: GetTaskReceiptRequest| -> Result<_, CommandError> {
        let answer = client.get_task_receipt(request).await?;
        let signed = SignedTaskReceipt::from_node(answer.receipt.unwrap_or_default().jws);
        let receipt = signed.read().context("the receipt cannot be read")?;
        Ok((signed, receipt, answer.runs))
    };
    let (mut signed, mut receipt, runs) = ask(request.clone()).await?;
    if args.wait && receipt.result == ReceiptResult::Open {
        // The next run must not take its place.
        (request.identity, request.started_ms) = (receipt.identity.clone(), receipt.started.0);
        let resume = format!("revolve task receipt {} --wait", args.name);
        (signed, receipt) = wait::until(&app.output, args.timeout, &resume, async || {
            let (signed, receipt, _) = ask(request.clone()).await?;
            Ok(match receipt.gaps.first().filter(|_| receipt.result == ReceiptResult::Open) {
                Some(gap) => Poll::Pending(in_line(gap).into_owned()),
                None => Poll::Done((signed, receipt)),
            })
        })
        .await?;
    }
    let line = format!("{}\n", signed.jws);
    if let Some(path) = &args.out {
        fs::write(path, line).with_context(|| format!("`{}` cannot be written", path.display()))?;
        app.output.text(&signed, &receipt.screen(&app.output))?;
    } else {
        app.output.text(&signed, &line)?;
        app.output.note(receipt.verdict());
        receipt.gaps.iter().for_each(|gap| app.output.note(&format!("- {}", in_line(gap))));
    }
    if runs > 1 && args.started.is_none() {
        app.output.note(&format!("this is the newest of {runs} runs; `--started` selects another"));
    }
    Ok(exit_of([&receipt]))
}

pub fn run(app: &App, verb: Verb) -> Outcome {
    let Verb::Verify(args) = verb;
    let mut keys = TrustedKeys::default();
    args.key.into_iter().for_each(|key| keys.add(key));
    for path in &args.keys {
        keys.add_set(&read(path)?).map_err(|error| {
            CommandError::usage(
                format!("`{}`: {error}", path.display()),
                "save /.well-known/jwks.json of a node",
            )
        })?;
    }
    let text = read(&args.file)?;
    let all = task_receipt::verify(&text, &keys).map_err(|error| {
        CommandError::failed(format!("`{}` is not verified: {error}", args.file.display()), next_step(&error))
    })?;
    let screens: Vec<String> = all
        .iter()
        .map(|it| format!("{}\nThe signature is good, by key {}.\n", it.receipt.screen(&app.output), it.key))
        .collect();
    app.output.text(&all, &screens.join("\n"))?;
    if text.trim_start().starts_with('{') {
        app.output.note("only the receipts in this file are signed");
    }
    Ok(exit_of(all.iter().map(|it| &it.receipt)))
}

fn exit_of<'a>(receipts: impl IntoIterator<Item = &'a TaskReceipt>) -> Exit {
    if receipts.into_iter().all(|it| it.result == ReceiptResult::Ended) {
        Exit::Done
    } else {
        Exit::Attention
    }
}

const fn next_step(error: &ReceiptError) -> &'static str {
    match error {
        ReceiptError::Signature => {
            "do not rely on it; if the root key was replaced, also give the key from before or after that"
        }
        ReceiptError::UnknownContent => "check it with a newer `revolve`",
        ReceiptError::Malformed | ReceiptError::Empty | ReceiptError::KeySet => {
            "give what `revolve task receipt` or `revolve report evidence -o json` wrote"
        }
        ReceiptError::Algorithm | ReceiptError::OtherType | ReceiptError::CopyDiffers => {
            "do not rely on it; ask for the receipt again"
        }
    }
}

fn read(path: &Path) -> anyhow::Result<String> {
    let read = || {
        let source: Box<dyn Read> =
            if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
        let mut bytes = Vec::new();
        source.take(FILE_BYTES + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > FILE_BYTES {
            return Err(io::Error::other(format!("it is larger than {} MiB", FILE_BYTES >> 20)));
        }
        server::text::decode(bytes)
    };
    read().with_context(|| format!("`{}` cannot be read", path.display()))
}
