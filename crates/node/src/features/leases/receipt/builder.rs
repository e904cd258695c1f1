//! Builds the receipt of a task run. A receipt states only what was actually observed.

use std::collections::BTreeSet;

use document::{Date, grant::end_reason};
use model::{
    State, caps,
    features::{
        leaks::fingerprint::LeakSubject,
        leases::{origin::RequestOrigin, task_receipt::LoginRecord},
        usage::{AccessRight, ObservedUsage, UsageCoverage},
    },
    process::attempt::{PlaceObservation, PlaceStatus},
    time::Time,
};

use super::{
    ReceiptCount, ReceiptCoverage, ReceiptLogin, ReceiptOrigin, ReceiptPlace, ReceiptResult, ReceiptRight,
    ReceiptSubtask, ReceiptUsage, TaskReceipt, calls,
    run::{MAX_LOGINS, TaskRun, subtask_runs},
};
use crate::features::gates::task_calls::TaskCalls;

/// Maximum number of subtask gaps that a receipt lists.
const MAX_SUBTASK_GAPS: usize = 100;

pub fn build_receipt(state: &State, run: &TaskRun<'_>, now: Time) -> TaskReceipt {
    let now = now.max(state.now());
    let declared = run.declared.as_deref();
    let (mut result, mut gaps) = result_without_subtasks(state, run, now);
    let (mut subtask_results, mut subtask_gaps) = (Vec::new(), Vec::new());
    for subtask in subtask_runs(state, run) {
        let (subtask_result, gaps) = result_without_subtasks(state, &subtask, now);
        // The results are ordered from `Open` to `Ended`, so the least complete one counts.
        result = result.min(subtask_result);
        subtask_gaps.extend(gaps.iter().map(|gap| format!("subtask {}: {gap}", subtask.task)));
        subtask_results.push(ReceiptSubtask {
            identity: subtask.identity.to_string(),
            started: to_date(subtask.started),
            result: subtask_result,
            logins: subtask.logins.iter().filter(|login| login.username.is_some()).count() as u64,
            task: subtask.task,
        });
    }
    let omitted_count = subtask_gaps.len().saturating_sub(MAX_SUBTASK_GAPS);
    gaps.extend(subtask_gaps.into_iter().take(MAX_SUBTASK_GAPS));
    gaps.extend(
        (omitted_count > 0).then(|| format!("the receipts of its subtasks have {omitted_count} more gaps")),
    );
    TaskReceipt {
        task: run.task.clone(),
        identity: run.identity.to_string(),
        started: to_date(run.started),
        ended: (run.ends <= now).then_some(to_date(run.ends)),
        made: to_date(now),
        result,
        gaps,
        declared: declared.is_some(),
        origin: declared.and_then(|task| task.origin.as_ref()).map(to_receipt_origin),
        on_behalf_of: declared.and_then(|task| non_empty(&task.on_behalf_of)),
        steps: declared.map(|task| task.steps.clone()).unwrap_or_default(),
        parent: declared.and_then(|task| task.parent.as_ref()).map(ToString::to_string),
        subtasks: run.subtasks.clone(),
        subtask_results,
        logins: run.logins.iter().take(MAX_LOGINS).map(|login| to_receipt_login(login)).collect(),
        calls: (!run.calls.is_empty()).then(|| TaskCalls::from(calls::summarize_calls(state, run)).calls),
        forgotten_until: state.receipts_evicted_until(&run.identity).map(to_date),
    }
}

/// Returns the result and the gaps of a run, ignoring its subtasks.
fn result_without_subtasks(state: &State, run: &TaskRun<'_>, now: Time) -> (ReceiptResult, Vec<String>) {
    let mut gaps = Vec::new();
    if run.has_fixed_end() && now < run.ends {
        gaps.push(format!("the task goes on, until {} at the latest", run.ends));
    }
    gaps.extend(run.logins.iter().take(MAX_LOGINS).flat_map(|login| login_gaps(login)));
    gaps.extend(run.logins.iter().take(MAX_LOGINS).flat_map(|login| fixed_password_gaps(state, login)));
    gaps.extend(missing_record_gaps(state, run));
    let call_gaps = calls::find_gaps(state, run);
    let awaits_calls = call_gaps.iter().any(|gap| now < gap.pending_until);
    gaps.extend(call_gaps.into_iter().map(|gap| gap.text));
    let result = if now < run.ends || awaits_calls || run.logins.iter().any(|login| !login.is_over) {
        ReceiptResult::Open
    } else if gaps.is_empty() {
        ReceiptResult::Ended
    } else {
        ReceiptResult::Unproven
    };
    (result, gaps)
}

fn login_gaps(login: &LoginRecord) -> Vec<String> {
    let id = login.id;
    if login.ended.is_none() {
        return vec![format!("{id} has not ended")];
    }
    if !login.is_over {
        let pending = if login.refused_at.is_some() { "removed" } else { "seen to be refused" };
        return vec![format!("{id} is ending, and was not {pending} yet")];
    }
    let was_never_created = login.username.is_none();
    if was_never_created {
        return Vec::new();
    }
    if login.refused_at.is_none() || login.places.is_empty() {
        return vec![format!("it is not on record where {id} was tried")];
    }
    let gap_at_place = |observation: &PlaceObservation| {
        let outcome = match observation.found {
            PlaceStatus::Refused => return None,
            PlaceStatus::RefusedSoFar | PlaceStatus::NotProven => "was not proven refused",
            PlaceStatus::Works => "was still accepted",
            PlaceStatus::NotReached | PlaceStatus::CannotBeAsked => "was not tried",
        };
        let note_suffix =
            non_empty(&observation.note.describe()).map(|note| format!(": {note}")).unwrap_or_default();
        Some(format!("{id} {outcome} at {}{note_suffix}", place_name(login, observation)))
    };
    login.places.iter().filter_map(gap_at_place).collect()
}

fn fixed_password_gaps(state: &State, login: &LoginRecord) -> Vec<String> {
    let listeners = state.listeners_accepting(&LeakSubject::Grant(login.id)).into_iter();
    listeners
        .map(|it| format!("{} still works as the {} of gate {}", login.id, it.subject(), it.gate))
        .collect()
}

/// Returns the reasons why the run may have had logins that the receipt does not list.
fn missing_record_gaps(state: &State, run: &TaskRun<'_>) -> Vec<String> {
    let mut gaps = Vec::new();
    if run.logins.len() > MAX_LOGINS {
        gaps.push(format!("{} more logins do not fit in a receipt", run.logins.len() - MAX_LOGINS));
    }
    let evicted_until = state.receipts_evicted_until(&run.identity);
    if let Some(until) = evicted_until.filter(|until| run.started.since(*until) <= run.time_margin()) {
        let limit_mib = caps::RECEIPT_BYTES >> 20;
        gaps.push(format!(
            "logins issued until {until} may be missing: the cluster keeps {limit_mib} MiB of records, for as long as it has their part of the audit log"
        ));
    }
    let last_restore = state.restoration().get(&0);
    if let Some(restore) = last_restore
        .filter(|restore| run.started <= restore.at && restore.backup_at.since(run.ends) <= run.time_margin())
    {
        gaps.push(format!(
            "logins may be missing: the cluster was restored from a backup of {}",
            restore.backup_at
        ));
    }
    gaps
}

fn to_receipt_login(login: &LoginRecord) -> ReceiptLogin {
    let access = login.permissions.as_deref().cloned().unwrap_or_default();
    let granted: BTreeSet<ReceiptRight> =
        access.rights().iter().chain(&login.granted).map(to_receipt_right).collect();
    let to_receipt_place = |observation: &PlaceObservation| ReceiptPlace {
        place: place_name(login, observation),
        found: observation.found.as_str().to_owned(),
        note: non_empty(&observation.note.describe()),
    };
    let unmeasured_reason =
        if login.is_over { "nothing is on record" } else { "it is read when the login ends" };
    ReceiptLogin {
        lease: login.id.to_string(),
        step: non_empty(&login.lease.step),
        target: login.target.to_string(),
        template: login.lease.template.to_string(),
        role: login.permissions.is_none().then(|| login.role.clone()),
        username: login.username.clone(),
        requester: login.requester.clone(),
        origin: login.origin.as_ref().map(to_receipt_origin),
        issued: to_date(login.issued),
        ended: login.ended.as_ref().map(|(_, at)| to_date(*at)),
        end_reason: login.ended.as_ref().map(|(end, _)| end_reason(end)),
        granted: granted.into_iter().collect(),
        unlisted: login.unlisted_rights,
        columns: access
            .columns
            .into_iter()
            .map(|(table, names)| (table, names.into_iter().collect()))
            .collect(),
        rows: access.rows,
        usage: to_receipt_usage(&login.usage.clone().map_or_else(
            || ObservedUsage::unmeasured(unmeasured_reason),
            ObservedUsage::downgrade_legacy_coverage,
        )),
        tried: if login.username.is_some() { login.refused_at.map(to_date) } else { None },
        places: login.places.iter().map(to_receipt_place).collect(),
        notes: login.frozen_notes(),
    }
}

fn to_receipt_usage(usage: &ObservedUsage) -> ReceiptUsage {
    let counts = |all: &[(AccessRight, u64)]| -> Vec<ReceiptCount> {
        all.iter()
            .map(|(right, count)| ReceiptCount { right: to_receipt_right(right), count: *count })
            .collect()
    };
    ReceiptUsage {
        coverage: match usage.coverage {
            UsageCoverage::Unmeasured => ReceiptCoverage::Unmeasured,
            UsageCoverage::Partial => ReceiptCoverage::Partial,
            UsageCoverage::Whole => ReceiptCoverage::Whole,
        },
        source: non_empty(&usage.source),
        gap: non_empty(&usage.gap),
        used: counts(&usage.used),
        refused: counts(&usage.refused),
    }
}

fn to_receipt_origin(origin: &RequestOrigin) -> ReceiptOrigin {
    ReceiptOrigin {
        by: origin.by.clone(),
        proof: origin.proof.clone(),
        claims: origin.claims.clone(),
        policies: origin.policies.clone(),
    }
}

fn to_receipt_right(right: &AccessRight) -> ReceiptRight {
    ReceiptRight { action: right.action.as_str().to_owned(), object: right.object.clone() }
}

/// If a target has only one place, that place is unnamed and the target's name is used.
fn place_name(login: &LoginRecord, observation: &PlaceObservation) -> String {
    non_empty(&observation.place).unwrap_or_else(|| login.target.to_string())
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

const fn to_date(at: Time) -> Date {
    Date(at.0)
}
