//! The evidence report of one identity as a page, CSV or JSON. It has the same content as `revolve report evidence`.

use std::{collections::BTreeSet, sync::Arc};

use api::v1;
use axum::http::StatusCode;
use document::{FromRow, Resource, Timestamp, kind::Kind};
use maud::{Html, html};
use model::{State, finding, name::GrantId, time::Time};
use node::{
    auth::permission::Action,
    error::CallError,
    evidence::{DEFAULT_EVIDENCE_PERIOD, EvidenceReport, EvidenceSources},
    features::leases::receipt,
    service::{admin, call::ApiCall, history::open_cursor},
};

use crate::{
    audit::{self, period::TimePeriod},
    components::{labelled_field, render_message, render_time, resource_link, table},
    error::{PageError, PageResult},
    export::{self, ExportFormat},
    history::{audit_url, index::AuditIndex, scan_audit_log},
    layout::render_page,
    request::PageRequest,
};

/// Maximum number of rows per section on the page. The exported files contain all rows.
const MAX_ROWS_PER_SECTION: usize = 25;
const AUDIT_SECTION: &str = "Audit log";
const RECEIPTS_SECTION: &str = "Task receipts";
const SECTIONS: [&str; 10] = [
    "Credentials",
    "Legacy keys",
    "Lease templates",
    "Rotations",
    "Revocations",
    "Tests",
    "Leases",
    RECEIPTS_SECTION,
    "Findings",
    AUDIT_SECTION,
];

/// One row of evidence, used for both the page and the CSV file.
struct EvidenceRow {
    section: &'static str,
    at_ms: u64,
    actor: String,
    object: String,
    status: String,
    detail: String,
}

/// Renders the evidence links for an identity's page. Empty if the user may not read the audit log.
pub(super) fn render_evidence_links(request: &PageRequest, identity: &str) -> Html {
    html! {
        @if request.is_allowed(Action::ReadAudit) {
            p { a href=(evidence_url(identity, "", "")) { "Evidence for auditors" } ", or as " (render_download_links(identity, "")) }
        }
    }
}

pub(super) async fn evidence_page(request: PageRequest) -> PageResult {
    // The call holds a concurrency slot while the log is read, which limits the number of concurrent readers.
    let call = request.context().authorize(&request.service_request(()), Action::ReadAudit).await?;
    let (name, now, format) =
        (request.param("identity").to_owned(), request.now, ExportFormat::from_request(&request)?);
    if name.is_empty() {
        return render_page(&request, "Evidence", &render_form(&request));
    }
    let state = call.current_state().await.map_err(|error| call.error_status(&error))?;
    let from = match request.param("from") {
        "" => Ok(Time(now.0.saturating_sub(DEFAULT_EVIDENCE_PERIOD.0))),
        text => TimePeriod::parse(text, now, &audit::user_time_zone(&request)).map(|period| period.from),
    };
    let identity = Kind::Identity.get(&state, &name, now)?.as_ref().and_then(Resource::of);
    let (from, identity) = match (from, identity) {
        (Ok(from), Some(identity)) => (from, identity),
        (Err(error), _) => return form_with_error(&request, StatusCode::BAD_REQUEST, &error.to_string()),
        (_, None) => {
            let message =
                format!("there is no identity `{name}`: look for it under Identities, or in the audit log");
            return form_with_error(&request, StatusCode::NOT_FOUND, &message);
        }
    };
    let (call, to_error) = (Arc::new(call), |call: &ApiCall, error: CallError| call.error_status(&error));
    let chain = admin::audit::verify_audit_from(&call, from).await.map_err(|error| to_error(&call, error))?;
    let selection = receipt::ReceiptSelection { identity: Some(&name), task: None };
    let state = receipt::ReceiptRecords::load_all(&call, &state, selection)
        .await
        .map_err(|error| to_error(&call, error))?;
    let (head, gather_call) = (state.audit_head().sequence, Arc::clone(&call));
    let gather = move |state: &State, _: &AuditIndex| {
        let findings =
            admin::finding::matching_findings(&gather_call, state, &finding::FindingFilter::default());
        let findings = findings.into_iter().map(FromRow::from_row).collect();
        let mut evidence =
            EvidenceReport::new(collect_sources(state, identity, findings, chain, now)?, from, now);
        add_receipts(&mut evidence, &gather_call, state).map_err(|error| to_error(&gather_call, error))?;
        Ok::<_, PageError>(evidence)
    };
    let mut evidence = scan_audit_log(&request, &state, gather).await?;
    add_audit_records(&mut evidence, &call, head).await?;
    match format {
        Some(format) => {
            // This reads no audit records: it only runs the export on the blocking thread pool.
            scan_audit_log(&request, &state, move |_, _| export_evidence(&evidence, format)).await
        }
        None => render_page(&request, &format!("Evidence of {name}"), &render_evidence(&request, &evidence)),
    }
}

fn form_with_error(request: &PageRequest, status: StatusCode, message: &str) -> PageResult {
    let mut page = render_page(
        request,
        "Evidence",
        &html! { (render_form(request)) p.bad role="alert" { (render_message(message)) } },
    )?;
    *page.status_mut() = status;
    Ok(page)
}

fn collect_sources(
    state: &State,
    identity: Resource,
    findings: Vec<v1::Finding>,
    chain: v1::VerifyAuditResponse,
    now: Time,
) -> Result<EvidenceSources, PageError> {
    let credentials =
        state.credentials().values().filter(|row| row.identity.as_str() == identity.metadata.name);
    let names: BTreeSet<&str> = credentials.clone().map(|row| row.name.as_str()).collect();
    let schedules: BTreeSet<&str> =
        credentials.filter_map(|row| Some(state.schedule_of(&row.name)?.name.as_str())).collect();
    let get = |kind: Kind, names: &BTreeSet<&str>| -> Result<Vec<v1::Resource>, document::FieldError> {
        names.iter().filter_map(|name| kind.get(state, name, now).transpose()).collect()
    };
    let mut rotations: Vec<_> =
        state.rotations().values().rev().filter(|row| names.contains(row.credential.as_str())).collect();
    rotations.sort_by_key(|row| row.credential.as_str());
    let revocations = state.revocations().values().rev();
    Ok(EvidenceSources {
        credentials: get(Kind::Credential, &names)?,
        rotations: rotations.into_iter().map(|row| document::rotation::to_wire(state, row)).collect(),
        schedules: get(Kind::Schedule, &schedules)?,
        templates: Kind::LeaseTemplate.list(state, "", now)?.map(|(_, template)| template).collect(),
        revocations: revocations.map(|row| document::revocation::to_wire(state, row)).collect(),
        leases: state
            .grants()
            .range(GrantId::FIRST_LEASE..)
            .rev()
            .filter_map(|(_, row)| document::lease::to_wire(row))
            .collect(),
        identity,
        findings,
        chain,
    })
}

fn add_receipts(evidence: &mut EvidenceReport, call: &ApiCall, state: &State) -> Result<(), CallError> {
    let (name, from) =
        (document::parse("identity", &evidence.identity.metadata.name)?, Time(evidence.from.0));
    evidence.receipts_forgotten_until = Timestamp(state.receipts_evicted_until(&name).unwrap_or_default().0);
    for run in
        receipt::find_runs(state, |identity, _| *identity == name).iter().filter(|run| run.ends >= from)
    {
        let jws = receipt::sign_receipt(&call.context.keys, state, run, call.now())?;
        evidence
            .add_receipt(jws)
            .map_err(|error| CallError::Internal(format!("failed to read a task receipt: {error}")))?;
    }
    Ok(())
}

async fn add_audit_records(
    evidence: &mut EvidenceReport,
    call: &ApiCall,
    head: u64,
) -> Result<(), PageError> {
    let mut cursor = open_cursor(call, |history| history.audit);
    cursor.filter.from = Time(evidence.from.0);
    while let Some(records) =
        cursor.next(&call.local_state(), head).await.map_err(|error| call.error_status(&error.into()))?
    {
        for record in &records {
            evidence.offer_record(&v1::AuditRecord::from_row(record));
        }
        if evidence.records.len() > export::MAX_RECORDS {
            return Err(export::too_many_records());
        }
    }
    evidence.note_omissions();
    Ok(())
}

fn export_evidence(evidence: &EvidenceReport, format: ExportFormat) -> PageResult {
    let name = format!("evidence-{}", evidence.identity.metadata.name);
    match format {
        ExportFormat::Json => export::json_download(&name, evidence),
        ExportFormat::Csv => {
            let rows = evidence_rows(evidence).into_iter().map(|row| {
                let at = if row.at_ms == 0 { String::new() } else { Time(row.at_ms).to_string() };
                [row.section.to_owned(), at, row.actor, row.object, row.status, row.detail]
            });
            Ok(export::csv_download(&name, ["part", "at", "who", "object", "what", "detail"], rows))
        }
    }
}

fn evidence_rows(evidence: &EvidenceReport) -> Vec<EvidenceRow> {
    let mut rows = Vec::new();
    let mut add = |section, at_ms, [actor, object, status, detail]: [&str; 4]| {
        rows.push(EvidenceRow {
            section,
            at_ms,
            actor: actor.into(),
            object: object.into(),
            status: status.into(),
            detail: detail.into(),
        });
    };
    let identity = std::slice::from_ref(&evidence.identity);
    for (section, resources) in [
        ("Identity", identity),
        ("Credentials", &evidence.credentials),
        ("Lease templates", &evidence.templates),
    ] {
        for resource in resources {
            let object = format!("{}/{}", resource.kind, resource.metadata.name);
            add(section, 0, ["", &object, &resource.summary.state, &resource.summary.about]);
        }
    }
    for sentence in &evidence.legacy_keys {
        add("Legacy keys", 0, ["", "", "", sentence]);
    }
    add_activity_rows(evidence, &mut add);
    if let Some(warning) = evidence.missing_receipts_warning() {
        add(RECEIPTS_SECTION, 0, ["", "", "", &warning]);
    }
    for task in &evidence.tasks {
        let actor = task.origin.as_ref().map_or(&task.identity, |origin| &origin.by);
        let detail = std::iter::once(task.verdict()).chain(task.gaps.iter().map(String::as_str));
        let detail = detail.collect::<Vec<_>>().join("; ");
        add(
            RECEIPTS_SECTION,
            task.started.0,
            [actor, &format!("task/{}", task.task), task.result.as_str(), &detail],
        );
    }
    for finding in &evidence.findings {
        add(
            "Findings",
            finding.since.0,
            [&finding.owners.join(", "), &finding.object, &finding.kind, &finding.text],
        );
    }
    for record in evidence.records.iter().rev() {
        let refused = record.refused.as_ref().map(|code| format!(", refused: {code}")).unwrap_or_default();
        add(
            AUDIT_SECTION,
            record.at.0,
            [&record.actor, &record.object, &format!("{}{refused}", record.action), &record.detail],
        );
    }
    let chain = &evidence.chain;
    let mut detail =
        chain.problem.clone().unwrap_or_else(|| format!("{} records, head {}", chain.records, chain.head));
    if chain.skipped > 0 {
        detail = format!("{detail}; the first {} records of the log were not checked", chain.skipped);
    }
    add("Chain", evidence.made.0, ["", "", if chain.intact { "whole" } else { "broken" }, &detail]);
    for omission in &evidence.omissions {
        add("Incomplete", evidence.made.0, ["", "", "", omission]);
    }
    add("Records since", evidence.from.0, [""; 4]);
    rows
}

/// Adds the rotations, revocations, tests and leases.
fn add_activity_rows(evidence: &EvidenceReport, add: &mut impl FnMut(&'static str, u64, [&str; 4])) {
    for rotation in &evidence.rotations {
        let failure = rotation.failure.as_ref().map(|failure| format!(": {failure}")).unwrap_or_default();
        let detail = format!("of {}, {}{failure}", rotation.credential, rotation.describe_cause());
        let stage = if rotation.ended_by_restore { rotation.describe_stage() } else { &rotation.stage };
        add("Rotations", rotation.started.0, ["", &format!("rotation/{}", rotation.id), stage, &detail]);
    }
    for revocation in &evidence.revocations {
        let status = if revocation.acked { "acknowledged" } else { "not acknowledged by all" };
        let lifted = revocation.lifted_by.as_ref().map(|by| format!("; lifted by {by}")).unwrap_or_default();
        let detail =
            format!("{}, {}: {}{lifted}", revocation.subject, revocation.reason_code, revocation.reason);
        add(
            "Revocations",
            revocation.at.0,
            [&revocation.by, &format!("revocation/{}", revocation.id), status, &detail],
        );
    }
    for test in &evidence.tests {
        let control =
            if test.control.is_empty() { String::new() } else { format!("; control: {}", test.control) };
        let detail = format!("{} at {}{control}", test.tried, test.place);
        add("Tests", test.at.0, ["", &test.subject, &test.describe_result(), &detail]);
    }
    for lease in &evidence.leases {
        let detail = format!("{} at {} for task {}", lease.role, lease.target, lease.task);
        add(
            "Leases",
            lease.issued.0,
            [&lease.requester, &format!("lease/{}", lease.id), &lease.state, &detail],
        );
    }
}

fn render_evidence(request: &PageRequest, evidence: &EvidenceReport) -> Html {
    let (name, lines) = (evidence.identity.metadata.name.as_str(), evidence_rows(evidence));
    html! {
        (render_form(request))
        p {
            "Identity " (resource_link(Kind::Identity, name)) ", with records that start " (render_time(evidence.from.0, request.now))
            ". Download everything: " (render_download_links(name, request.param("from")))
        }
        @for omission in &evidence.omissions { p role="note" { "This report is incomplete. " (omission) } }
        (audit::render_chain_status(&evidence.chain))
        (crate::components::render_document(&serde_json::to_value(&evidence.identity.spec).unwrap_or_default()))
        @for section in SECTIONS {
            @let rows: Vec<&EvidenceRow> = lines.iter().filter(|line| line.section == section).collect();
            h2 { (section) " " small { (rows.len()) } }
            @if rows.is_empty() { p { "None." } } @else { (render_section_table(request, section, &rows[..rows.len().min(MAX_ROWS_PER_SECTION)])) }
            @if rows.len() > MAX_ROWS_PER_SECTION { p { "and " (rows.len() - MAX_ROWS_PER_SECTION) " more in the download" } }
        }
        p { a href=(audit_url(&[("object", &format!("identity/{name}"))])) { "Manual actions on this identity" } }
    }
}

/// Renders one section as a table, omitting columns that are empty in all of its rows.
fn render_section_table(request: &PageRequest, section: &str, lines: &[&EvidenceRow]) -> Html {
    type Column = (&'static str, fn(&EvidenceRow) -> &str);
    let columns: [Column; 4] = [
        ("Who", |row| &row.actor),
        ("Object", |row| &row.object),
        ("What", |row| &row.status),
        ("Detail", |row| &row.detail),
    ];
    let columns: Vec<_> =
        columns.iter().filter(|(_, text)| lines.iter().any(|row| !text(row).is_empty())).collect();
    let is_dated = lines.iter().any(|row| row.at_ms > 0);
    let headers: Vec<&str> =
        is_dated.then_some("When").into_iter().chain(columns.iter().map(|column| column.0)).collect();
    let rows = html! {
        @for row in lines {
            tr {
                @if is_dated { td { (render_time(row.at_ms, request.now)) } }
                @for (_, text) in &columns { td { (render_message(text(row))) } }
            }
        }
    };
    html! { div.records { (table(section, &headers, &rows)) } }
}

fn render_form(request: &PageRequest) -> Html {
    html! {
        form.audit-filter action="/ui/evidence" {
            (labelled_field("search", "Identity", &html! {
                input id="search" name="identity" value=(request.param("identity")) required;
            }))
            (labelled_field("from", "Records since", &html! {
                input id="from" name="from" value=(request.param("from")) placeholder="90d, or 2027-01-31";
            }))
            button { "Filter" }
        }
    }
}

fn render_download_links(identity: &str, from: &str) -> Html {
    html! { a href=(evidence_url(identity, from, "csv")) { "CSV" } " · " a href=(evidence_url(identity, from, "json")) { "JSON" } }
}

fn evidence_url(identity: &str, from: &str, format: &str) -> String {
    let all = [("identity", identity), ("from", from), ("format", format)];
    let params: Vec<_> = all.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    format!("/ui/evidence?{}", serde_urlencoded::to_string(params).unwrap_or_default())
}
