//! `revolve audit`: reads and verifies the audit log.

pub(super) mod tail;

use api::{
    document::{AuditChain, AuditRecord},
    v1::{VerifyAuditRequest, WatchAuditRequest},
};
use clap::Subcommand;
use client::Error;

use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
};

#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Show the latest records
    Tail(tail::TailAuditArgs),
    /// List records in order
    List {
        /// After this sequence number
        #[arg(long, value_name = "SEQUENCE", default_value_t = 0)]
        after: u64,
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 1_000)]
        limit: usize,
    },
    /// Show one record
    Get {
        /// Sequence number of the record
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        sequence: u64,
    },
    /// Check that no record was changed, removed or reordered; exit 1 otherwise
    Verify,
}

pub async fn run(app: &App, verb: AuditCommand) -> CommandResult {
    let client = app.client()?;
    match verb {
        AuditCommand::Tail(args) => return tail::run(app, args).await,
        AuditCommand::List { after, limit } => {
            let request = WatchAuditRequest { after_sequence: after, last: 0, follow: false };
            let mut records = client.watch_audit(request).await?;
            let mut listed_records = Vec::new();
            while listed_records.len() < limit
                && let Some(response) = records.message().await.map_err(stream_error)?
            {
                listed_records.extend(response.record.as_ref().map(AuditRecord::from));
            }
            app.output.print_list(&listed_records)?;
        }
        AuditCommand::Get { sequence } => {
            let request = WatchAuditRequest { after_sequence: sequence - 1, last: 0, follow: false };
            let first = client.watch_audit(request).await?.message().await.map_err(stream_error)?;
            let record =
                first.and_then(|response| response.record).filter(|record| record.sequence == sequence);
            let record = record.ok_or_else(|| {
                CommandError::refused(
                    format!("there is no audit record {sequence}"),
                    "see `revolve audit tail`",
                )
            })?;
            app.output.print_item(&AuditRecord::from(&record))?;
        }
        AuditCommand::Verify => {
            let response = client.verify_audit(VerifyAuditRequest {}).await?;
            app.output.print_view(&AuditChain::from(&response))?;
            return Ok(if response.intact { ExitKind::Done } else { ExitKind::Failed });
        }
    }
    Ok(ExitKind::Done)
}

/// Converts the status of a stream that ended prematurely.
#[expect(clippy::needless_pass_by_value, reason = "map_err passes the status by value")]
fn stream_error(status: tonic::Status) -> Error {
    let error = Error::of_stream(&status);
    if let Error::Unknown { message } = error {
        return Error::Failed { message: format!("the audit stream was interrupted: {message}") };
    }
    error
}
