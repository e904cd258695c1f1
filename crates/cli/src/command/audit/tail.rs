//! `revolve audit tail`: prints the latest audit records, and follows the log across lost connections.

use api::v1::{self, WatchAuditRequest, WatchAuditResponse};
use document::AuditRecord;
use revolve_client::{Client, Error};

use super::stream_error;
use crate::{
    app::{self, App},
    exit::{CommandError, CommandResult, ExitKind},
};

#[derive(Debug, clap::Args)]
pub struct TailAuditArgs {
    /// Number of records
    #[arg(short = 'n', long, default_value_t = 20)]
    lines: u32,
    /// Start after this sequence number instead
    #[arg(long, value_name = "SEQUENCE", conflicts_with = "lines")]
    after: Option<u64>,
    /// Keep printing new records; resumes after a lost connection
    #[arg(short, long)]
    pub follow: bool,
}

/// The last record that was printed, or the one that `--after` names.
struct AuditCursor {
    /// 0 if there is no such record yet, so the output may start anywhere.
    sequence: u64,
    /// Unknown until a record was printed.
    hash: Option<Vec<u8>>,
}

pub(super) async fn run(app: &App, args: TailAuditArgs) -> CommandResult {
    let TailAuditArgs { lines, after, follow } = args;
    let mut cursor = AuditCursor { sequence: after.unwrap_or_default(), hash: None };
    let request = |after_sequence| {
        let last = if after.is_some() || after_sequence > 0 { 0 } else { lines };
        WatchAuditRequest { after_sequence, last, follow }
    };
    let mut records = open_stream(app.client()?, request(cursor.sequence)).await?;
    let mut retries = app::StreamRetries::default();
    loop {
        let Some(stream) = &mut records else { return Err(diverged_log_error(cursor.sequence)) };
        match stream.message().await {
            Ok(Some(WatchAuditResponse { record: Some(record) })) => {
                cursor.advance(&record)?;
                app.output.print_stream_item(&AuditRecord::from(&record))?;
                let resume = format!("resume with `revolve audit tail --follow --after {}`", record.sequence);
                app::set_resume_hint(Some(resume));
            }
            Ok(Some(WatchAuditResponse { record: None })) => {}
            Ok(None) if !follow => return Ok(ExitKind::Done),
            Err(status) if !follow || !retries.may_resume(&status, cursor.sequence) => {
                return Err(stream_error(status).into());
            }
            ended @ (Ok(None) | Err(_)) => {
                let (after, cause) = (cursor.sequence, ended.as_ref().err().map(tonic::Status::message));
                tracing::warn!(
                    cause,
                    "the audit stream was interrupted after record {after}; connecting again"
                );
                records = app.reconnect(|client| open_stream(client, request(after))).await?;
            }
        }
    }
}

/// Returns `None` if the log ends before the requested start. The node would wait until the log reaches that start,
/// and send none of the records before it.
async fn open_stream(
    client: Client,
    request: WatchAuditRequest,
) -> Result<Option<tonic::Streaming<WatchAuditResponse>>, Error> {
    if request.after_sequence > 0 {
        let mut newest =
            client.watch_audit(WatchAuditRequest { after_sequence: 0, last: 1, follow: false }).await?;
        let newest = newest.message().await.map_err(|status| Error::of_stream(&status))?;
        if newest.and_then(|newest| newest.record).is_none_or(|head| head.sequence < request.after_sequence) {
            return Ok(None);
        }
    }
    client.watch_audit(request).await.map(Some)
}

impl AuditCursor {
    /// Moves to `record`, unless that would hide a gap.
    fn advance(&mut self, record: &v1::AuditRecord) -> Result<(), CommandError> {
        if self.sequence > 0 && record.sequence > self.sequence + 1 {
            let (first, last) = (self.sequence + 1, record.sequence - 1);
            return Err(CommandError::failed(
                format!("the node does not hold the audit records {first} to {last}"),
                format!("check that the archive is complete, or skip them with `--after {last}`"),
            ));
        }
        if self.hash.as_ref().is_some_and(|hash| *hash != record.previous) {
            return Err(diverged_log_error(self.sequence));
        }
        *self = Self { sequence: record.sequence, hash: Some(record.hash.clone()) };
        Ok(())
    }
}

fn diverged_log_error(after: u64) -> CommandError {
    CommandError::failed(
        format!("the audit log does not continue from record {after}: the cluster may have been restored"),
        "find the last record that you have in `revolve audit list`, and pass its number as `--after`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_or_another_chain_is_an_error() {
        let record = |sequence, previous, hash| v1::AuditRecord {
            sequence,
            previous: vec![previous],
            hash: vec![hash],
            ..Default::default()
        };
        let mut cursor = AuditCursor { sequence: 0, hash: None };
        cursor.advance(&record(7, 6, 7)).unwrap();
        assert!(cursor.advance(&record(10, 9, 10)).unwrap_err().display_chain().contains("records 8 to 9"));
        assert!(cursor.advance(&record(8, 0, 8)).unwrap_err().display_chain().contains("restored"));
        cursor.advance(&record(8, 7, 8)).unwrap();
    }
}
