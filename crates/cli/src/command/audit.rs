//! `revolve audit`: reads and verifies the audit log.

use api::{
    document::{AuditChain, AuditRecord},
    v1::{VerifyAuditRequest, WatchAuditRequest},
};
use clap::Subcommand;
use client::Error;

use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
};

#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Show the latest records
    Tail {
        /// Number of records
        #[arg(short = 'n', long, default_value_t = 20)]
        lines: u32,
        /// Keep printing new records
        #[arg(short, long)]
        follow: bool,
    },
    /// List records in order
    List {
        /// After this sequence number
        #[arg(long, value_name = "SEQUENCE", default_value_t = 0)]
        after: u64,
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 1_000)]
        limit: usize,
    },
    /// Check that no record was changed, removed or reordered; exit 1 otherwise
    Verify,
}

pub async fn run(app: &App, verb: AuditCommand) -> CommandResult {
    let client = app.client()?;
    match verb {
        AuditCommand::Tail { lines, follow } => {
            let request = WatchAuditRequest { after_sequence: 0, last: lines, follow };
            let mut records = client.watch_audit(request).await?;
            while let Some(response) = records.message().await.map_err(stream_error)? {
                if let Some(record) = &response.record {
                    app.output.print_stream_item(&AuditRecord::from(record))?;
                }
            }
        }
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
