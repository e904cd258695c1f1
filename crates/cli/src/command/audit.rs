//! `revolve audit`: reads and verifies the audit log.

pub(super) mod tail;

use api::v1::{SearchAuditRequest, WatchAuditRequest};
use clap::Subcommand;
use document::{AuditChain, AuditRecord, Date};
use model::time::Time;

use crate::{
    app::App,
    audit_log::{self, stream_error},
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
        /// Only records from this date on
        #[arg(long, value_name = "DATE")]
        from: Option<Date>,
        /// Only records about this object, such as credential/orders-db
        #[arg(long, value_name = "KIND/NAME", value_parser = super::non_empty())]
        object: Option<String>,
    },
    /// Show one record
    Get {
        /// Sequence number of the record
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        sequence: u64,
    },
    /// Check that no record was changed, removed or reordered; exit 1 otherwise
    Verify {
        /// Only records from this date on [default: all, including the archive]
        #[arg(long, value_name = "DATE")]
        from: Option<Date>,
    },
}

pub async fn run(app: &App, verb: AuditCommand) -> CommandResult {
    let client = app.client()?;
    match verb {
        AuditCommand::Tail(args) => return tail::run(app, args).await,
        AuditCommand::List { after, limit, from, object } => {
            let (from_ms, object) = (from.map_or(0, |from| from.0), object.unwrap_or_default());
            let mut records = Vec::new();
            audit_log::search(
                &client,
                SearchAuditRequest { after_sequence: after, from_ms, object },
                |record| {
                    records.push(AuditRecord::from(record));
                    records.len() < limit
                },
            )
            .await?;
            records.truncate(limit);
            app.output.print_list(&records)?;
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
        AuditCommand::Verify { from } => {
            let response = audit_log::verify(&client, Time(from.map_or(0, |from| from.0))).await?;
            app.output.print_view(&AuditChain::from(&response))?;
            return Ok(if response.intact { ExitKind::Done } else { ExitKind::Failed });
        }
    }
    Ok(ExitKind::Done)
}
