//! `revolve audit`: reads and verifies the audit log.

use api::{
    document::{AuditChain, AuditRecord},
    v1::{VerifyAuditRequest, WatchAuditRequest},
};
use clap::Subcommand;
use client::Error;

use crate::{
    app::App,
    exit::{Exit, Outcome},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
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

pub async fn run(app: &App, verb: Verb) -> Outcome {
    let client = app.client()?;
    match verb {
        Verb::Tail { lines, follow } => {
            let request = WatchAuditRequest { after_sequence: 0, last: lines, follow };
            let mut records = client.watch_audit(request).await?;
            while let Some(response) = records.message().await.map_err(broken)? {
                if let Some(record) = &response.record {
                    app.output.next(&AuditRecord::from(record))?;
                }
            }
        }
        Verb::List { after, limit } => {
            let request = WatchAuditRequest { after_sequence: after, last: 0, follow: false };
            let mut records = client.watch_audit(request).await?;
            let mut found = Vec::new();
            while found.len() < limit
                && let Some(response) = records.message().await.map_err(broken)?
            {
                found.extend(response.record.as_ref().map(AuditRecord::from));
            }
            app.output.list(&found)?;
        }
        Verb::Verify => {
            let response = client.verify_audit(VerifyAuditRequest {}).await?;
            app.output.screen(&AuditChain::from(&response))?;
            return Ok(if response.intact { Exit::Done } else { Exit::Failed });
        }
    }
    Ok(Exit::Done)
}

/// Converts the status of a stream that ended prematurely.
#[expect(clippy::needless_pass_by_value, reason = "map_err passes the status by value")]
fn broken(status: tonic::Status) -> Error {
    let error = Error::of_stream(&status);
    if let Error::Unknown { message } = error {
        return Error::Failed { message: format!("the audit stream was interrupted: {message}") };
    }
    error
}
