//! `revolve task calls`: shows the calls that a task made through gates.

use std::path::PathBuf;

use api::v1::GetTaskCallsRequest;
use document::{Date, Timestamp};
use gate_records::{self as record, CallQuery, ListedCall, ListingError};
use model::{refusal::Code, time::Time};
use serde::Serialize;
use server::features::gates::task_calls::TaskCalls;

use crate::{
    app::App,
    command::non_empty,
    exit::{CommandError, CommandResult, ExitKind},
    output::{TableCell, TableRow, escape_line},
};

const UNKNOWN_TASK_HINT: &str = "gates take up to 30 seconds to commit calls; for callers with a fixed password, use the \
                            listener's name as the task; `revolve lease list` shows the tasks that had a lease, and with \
                            `--identity` this error lists the newest tasks with calls";

#[derive(Debug, clap::Args)]
pub struct TaskCallsArgs {
    /// The task; for callers with a fixed password, the listener
    #[arg(value_parser = non_empty())]
    name: String,
    /// Identity that runs the task, if several use the same task name
    #[arg(long, value_parser = non_empty())]
    identity: Option<String>,
    /// The run that started at this time; for a fixed password, the day [default: the newest]
    #[arg(long, value_name = "INSTANT")]
    started: Option<Date>,
    /// Check the records in a gate's `state` directory, and list every call; may be repeated
    #[arg(long, value_name = "DIR")]
    records: Vec<PathBuf>,
}

/// One call, read from a segment of a gate's records.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CallRow<'a> {
    at: Timestamp,
    took_us: u64,
    protocol: &'a str,
    database: Option<&'a str>,
    #[serde(rename = "what")]
    request: &'a str,
    literals: Option<&'a str>,
    outcome: &'static str,
    reason: Option<&'a str>,
    approved_by: Option<&'a str>,
    count: u64,
    rows: u64,
    bytes: u64,
    segment: u64,
    caller: &'a record::RecordedCaller,
}

enum ListCallsError {
    Records(ListingError),
    Output(std::io::Error),
}

pub async fn run(app: &App, args: TaskCallsArgs) -> CommandResult {
    let request = GetTaskCallsRequest {
        task: args.name,
        identity: args.identity.unwrap_or_default(),
        // In the API, 0 selects the newest run, so the epoch is sent as 1.
        started_ms: args.started.map_or(0, |date| date.0.max(1)),
    };
    let response = app.client()?.get_task_calls(request).await;
    let response =
        response.map_err(|error| CommandError::with_remedy(error, Code::UnknownTask, UNKNOWN_TASK_HINT))?;
    if response.runs > 1 && args.started.is_none() {
        app.output.print_note(&format!(
            "this is the newest of {} runs; `--started` selects another",
            response.runs
        ));
    }
    let calls = TaskCalls::from(response);
    if args.records.is_empty() {
        app.output.print_view(&calls)?;
        return Ok(ExitKind::Done);
    }
    list_recorded_calls(app, &calls, &args.records)
}

fn list_recorded_calls(app: &App, task_calls: &TaskCalls, dirs: &[PathBuf]) -> CommandResult {
    let (mut errors, mut count) = (Vec::new(), 0_u64);
    for head in &task_calls.calls.heads {
        let query = CallQuery {
            identity: &task_calls.identity,
            task: &task_calls.task,
            chain: &head.chain,
            segments: head.first..=head.last,
            hash: &head.hash,
            began_ms: head.from.0..=head.until.0,
        };
        let listed = record::list_calls(dirs, &query, |listed| {
            count = count.saturating_add(listed.call.count);
            app.output.print_stream_item(&CallRow::from(&listed)).map_err(ListCallsError::Output)
        });
        match listed {
            Ok(()) => {}
            Err(ListCallsError::Records(error)) => {
                errors.push(format!("{} (gate {})", escape_line(&error.to_string()), head.gate))
            }
            Err(ListCallsError::Output(error)) => return Err(error.into()),
        }
    }
    let total = task_calls.calls.totals.calls();
    app.output
        .print_note(&format!("{count} of {total} calls are listed; their segments agree with the cluster"));
    task_calls.gaps.iter().for_each(|gap| app.output.print_note(&format!("- {}", escape_line(gap))));
    if errors.is_empty() {
        return Ok(if count < total { ExitKind::Attention } else { ExitKind::Done });
    }
    Err(CommandError::failed(
        errors.join("; "),
        "pass each gate's `state` directory, or a copy from before it was modified; gates remove segments after `keep`",
    ))
}

impl From<ListingError> for ListCallsError {
    fn from(error: ListingError) -> Self {
        Self::Records(error)
    }
}

impl<'a> From<&'a ListedCall<'_>> for CallRow<'a> {
    fn from(ListedCall { segment, caller, call }: &'a ListedCall<'_>) -> Self {
        let optional = |text: &'a str| Some(text).filter(|text| !text.is_empty());
        Self {
            at: Timestamp(call.at_ms),
            took_us: call.took_us,
            protocol: &call.protocol,
            database: optional(&call.database),
            request: &call.what,
            literals: call.literals.as_deref(),
            outcome: call.outcome.as_str(),
            reason: optional(&call.reason),
            approved_by: optional(&call.approved_by),
            count: call.count,
            rows: call.rows,
            bytes: call.bytes,
            segment: *segment,
            caller,
        }
    }
}

impl TableRow for CallRow<'_> {
    const HEADERS: &'static [&'static str] = &["at", "listener", "database", "outcome", "rows", "request"];
    const WIDE_HEADERS: &'static [&'static str] = &["bytes", "took", "from", "lease"];

    fn name(&self) -> String {
        escape_line(self.request).into_owned()
    }

    fn cells(&self, _: Time) -> Vec<TableCell> {
        let times = if self.count == 1 { String::new() } else { format!(" {} times", self.count) };
        let outcome =
            crate::report::task_calls::describe_outcome(self.outcome, self.reason, self.approved_by);
        let mut cells = vec![
            Time(self.at.0).to_string().into(),
            self.caller.listener.as_str().into(),
            self.database.unwrap_or_default().into(),
            format!("{outcome}{times}").into(),
            format!("{} rows", self.rows).into(),
            self.request.into(),
        ];
        cells.extend(self.literals.map(|literals| format!("with {literals}").into()));
        cells
    }

    fn wide_cells(&self, _: Time) -> Vec<TableCell> {
        let (bytes, took) = (format!("{} bytes", self.bytes), format!("{}µs", self.took_us));
        vec![
            bytes.into(),
            took.into(),
            self.caller.address.to_string().into(),
            self.caller.lease.as_str().into(),
        ]
    }
}
