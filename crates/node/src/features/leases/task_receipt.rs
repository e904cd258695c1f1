//! Returns signed task receipts, and a task's calls at gates. A workload can read only those of its own identity.
//!
//! A task name can be used many times. Each use is a *run*, which is identified by its start time and has its own receipt.

use std::{collections::BTreeSet, sync::Arc};

use api::v1;
use document::FieldError;
use model::{State, name::IdentityName, refusal::Code, time::Time};

use super::lease::restrict_to_own_identity;
use crate::{
    error::CallError,
    features::leases::receipt::{
        ReceiptRecords, ReceiptSelection, TaskRun, find_runs, sign_receipt, summarize_calls,
    },
    service::{admin::page, call::ApiCall},
};

/// The maximum number of names or times listed in a refusal.
const MAX_LISTED: usize = 5;

pub(crate) async fn get_task_receipt(
    call: &ApiCall,
    mut request: v1::GetTaskReceiptRequest,
) -> Result<v1::GetTaskReceiptResponse, CallError> {
    call.record_object("task", &request.task);
    restrict_to_own_identity(call, &mut request.identity)?;
    let state = load_run(call, &request).await?;
    let (run, runs) = find_run(&state, &request)?;
    Ok(v1::GetTaskReceiptResponse { receipt: Some(signed_receipt(call, &state, &run)?), runs })
}

pub(crate) async fn get_task_calls(
    call: &ApiCall,
    request: v1::GetTaskCallsRequest,
) -> Result<v1::GetTaskCallsResponse, CallError> {
    let v1::GetTaskCallsRequest { task, mut identity, started_ms } = request;
    call.record_object("task", &task);
    restrict_to_own_identity(call, &mut identity)?;
    let request = v1::GetTaskReceiptRequest { task, identity, started_ms };
    let state = load_run(call, &request).await?;
    let (run, runs) = find_run(&state, &request)?;
    Ok(v1::GetTaskCallsResponse { runs, ..summarize_calls(&state, &run) })
}

pub(crate) async fn list_task_receipts(
    call: &ApiCall,
    mut request: v1::ListTaskReceiptsRequest,
) -> Result<v1::ListTaskReceiptsResponse, CallError> {
    call.record_object("identity", &request.identity);
    restrict_to_own_identity(call, &mut request.identity)?;
    let identity: IdentityName = document::parse("identity", &request.identity)?;
    let after = match request.page_token.split_once('/') {
        None if request.page_token.is_empty() => None,
        None => return Err(FieldError::new("page_token", "is not a token from a previous page").into()),
        Some((started, task)) => Some((Time(document::parse("page_token", started)?), task)),
    };
    let selection = ReceiptSelection { identity: Some(identity.as_str()), task: None };
    let state = ReceiptRecords::load_all(call, &call.current_state().await?, selection).await?;
    let all_runs = find_runs(&state, |identity, task| selection.includes(identity, task));
    if all_runs.is_empty() && !state.identities().contains(&identity) {
        return Err(CallError::refused(Code::UnknownIdentity, format!("there is no identity `{identity}`")));
    }
    let selected = all_runs.iter().filter(|run| {
        run.ends >= Time(request.from_ms)
            && after.is_none_or(|after| (run.started, run.task.as_str()) < after)
    });
    let mut failure = None;
    let rows = selected.map_while(|run| {
        let receipt = signed_receipt(call, &state, run).map_err(|error| failure = Some(error)).ok()?;
        Some((format!("{}/{}", run.started.0, run.task), receipt))
    });
    let page = page::paginate(
        rows,
        if request.limit == 0 { page::DEFAULT_NEWEST_FIRST_ROWS } else { request.limit },
    );
    if let Some(error) = failure {
        return Err(error);
    }
    Ok(v1::ListTaskReceiptsResponse {
        receipts: page.rows,
        next_page_token: page.next_token,
        forgotten_until_ms: state.receipts_evicted_until(&identity).map_or(0, |at| at.0),
    })
}

impl page::WireMessage for v1::TaskReceipt {
    fn wire_size(&self) -> usize {
        api::wire_size(self)
    }
}

fn selection_of(request: &v1::GetTaskReceiptRequest) -> ReceiptSelection<'_> {
    let identity = Some(request.identity.as_str()).filter(|name| !name.is_empty());
    ReceiptSelection { identity, task: Some(&request.task) }
}

/// Returns a state with the records of the requested run. It reads the archive only for a run that may have records there.
async fn load_run(call: &ApiCall, request: &v1::GetTaskReceiptRequest) -> Result<Arc<State>, CallError> {
    let (current, selection) = (call.current_state().await?, selection_of(request));
    let mut records = ReceiptRecords::load(call, &current, selection, false).await;
    let starts_well_after = |time| {
        find_run(&records.state, request).is_ok_and(|(run, _)| run.started.since(time) > run.time_margin())
    };
    let needs_archive =
        records.skipped_until.is_some_and(|newest_skipped| !starts_well_after(newest_skipped));
    if needs_archive {
        records = ReceiptRecords::load(call, &current, selection, true).await;
    }
    // If the run was found although some records are unreadable, its receipt reports them as a gap.
    match records.failure {
        Some(failure) if find_run(&records.state, request).is_err() => Err(failure),
        Some(_) | None => Ok(records.state),
    }
}

/// Returns the requested run, and the number of runs with that task name.
fn find_run<'a>(
    state: &'a State,
    request: &v1::GetTaskReceiptRequest,
) -> Result<(TaskRun<'a>, u64), CallError> {
    let mut all_runs = find_runs(state, |identity, task| selection_of(request).includes(identity, task));
    let identities: BTreeSet<&str> = all_runs.iter().map(|run| run.identity.as_str()).collect();
    if identities.len() > 1 {
        let names = identities.into_iter().take(MAX_LISTED).collect::<Vec<_>>().join(", ");
        let message =
            format!("several identities had a task with this name ({names}): choose one with `--identity`");
        return Err(FieldError::new("identity", message).into());
    }
    let is_run = |run: &TaskRun<'_>| request.started_ms == 0 || run.has_started_at(Time(request.started_ms));
    let index = all_runs.iter().position(is_run).ok_or_else(|| unknown_run(state, request, &all_runs))?;
    let count = all_runs.len() as u64;
    Ok((all_runs.swap_remove(index), count))
}

fn signed_receipt(call: &ApiCall, state: &State, run: &TaskRun<'_>) -> Result<v1::TaskReceipt, CallError> {
    Ok(v1::TaskReceipt { jws: sign_receipt(&call.context.keys, state, run, call.now())? })
}

fn unknown_run(state: &State, request: &v1::GetTaskReceiptRequest, others: &[TaskRun<'_>]) -> CallError {
    let v1::GetTaskReceiptRequest { task, identity, .. } = request;
    let evicted_until = |name: &IdentityName| state.receipts_evicted_until(name);
    let (of_identity, until) = match identity.parse::<IdentityName>() {
        Ok(name) => (format!(" of `{name}`"), evicted_until(&name)),
        Err(_) => (
            String::new(),
            state.identities().values().filter_map(|identity| evicted_until(&identity.name)).max(),
        ),
    };
    let mut message = if others.is_empty() {
        format!("no task `{task}`{of_identity} is on record")
    } else {
        let starts: Vec<String> = others.iter().take(MAX_LISTED).map(|run| run.started.to_string()).collect();
        format!("no run of task `{task}` started then; the newest started at {}", starts.join(", "))
    };
    if let Some(until) = until {
        message.push_str(&format!("; tasks that began up to {until} may have been pruned"));
    }
    let names = if others.is_empty() { newest_with_calls(state, identity) } else { Vec::new() };
    if !names.is_empty() {
        message.push_str(&format!("; its newest tasks with calls at gates are `{}`", names.join("`, `")));
    }
    CallError::refused(Code::UnknownTask, message)
}

fn newest_with_calls(state: &State, identity: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let runs = find_runs(state, |name, _| name.as_str() == identity).into_iter().filter(TaskRun::has_calls);
    runs.map(|run| run.task).filter(|task| seen.insert(task.clone())).take(MAX_LISTED).collect()
}
