//! The evidence of one identity, as `revolve report evidence` makes it: a page, CSV and JSON.

use std::collections::BTreeSet;

use api::{
    document::{self, AuditRecord, Resource, Timestamp},
    resource::Kind,
    v1,
};
use axum::http::StatusCode;
use maud::{Markup, html};
use model::{State, command::who, finding, name::GrantId, time::Time};

use super::{
    audit::{self, period::Period},
    components::{field, prose, resource, table, when},
    export::{self, Format},
    history::{
        audit_address,
        index::{Among, AuditIndex, Search},
        scan,
    },
    layout::{Page, PageError, page},
    request::PageRequest,
};
use crate::{
    auth::permission::Action,
    error::CallError,
    evidence::{Evidence, Sources, USUAL_PERIOD, task_receipt},
    service::{admin, call::Call},
};

/// Rows of each part on the page. The files have all.
const ROWS: usize = 25;
const RECORDS: &str = "Audit log";
const RECEIPTS: &str = "Task receipts";
const PARTS: [&str; 9] = [
    "Credentials",
    "Legacy keys",
    "May lease",
    "Rotations",
    "Revocations",
    "Leases",
    RECEIPTS,
    "Findings",
    RECORDS,
];

/// A line of evidence, on the page and in CSV.
struct Line {
    part: &'static str,
    at_ms: u64,
    who: String,
    object: String,
    what: String,
    detail: String,
}

/// For the page of an identity; nothing for those who may not read the audit log.
pub(super) fn links(visit: &PageRequest, identity: &str) -> Markup {
    html! {
        @if visit.may(Action::ReadAudit) {
            p { a href=(address(identity, "", "")) { "Evidence for auditors" } ", or as " (files(identity, "")) }
        }
    }
}

pub(super) async fn show(visit: PageRequest) -> Page {
    // The call holds a slot while the log is read, which bounds how many read at once.
    let call = visit.context().authorize(&visit.with(()), Action::ReadAudit).await?;
    let (name, now, format) = (visit.asked("identity").to_owned(), visit.now, Format::asked(&visit)?);
    if name.is_empty() {
        return page(&visit, "Evidence", &form(&visit));
    }
    let state = call.current_state().await.map_err(|error| call.refuse(&error))?;
    let from = match visit.asked("from") {
        "" => Ok(Time(now.0.saturating_sub(USUAL_PERIOD.0))),
        text => Period::parse(text, now, &audit::zone(&visit)).map(|period| period.from),
    };
    let identity = Kind::Identity.get(&state, &name, now)?.as_ref().and_then(Resource::of);
    let (from, identity) = match (from, identity) {
        (Ok(from), Some(identity)) => (from, identity),
        (Err(why), _) => return again(&visit, StatusCode::BAD_REQUEST, &why),
        (_, None) => {
            let why =
                format!("there is no identity `{name}`: look for it under Identities, or in the audit log");
            return again(&visit, StatusCode::NOT_FOUND, &why);
        }
    };
    let chain =
        admin::audit::verify(&call, v1::VerifyAuditRequest {}).await.map_err(|error| call.refuse(&error))?;
    let gather = move |state: &State, index: &AuditIndex| {
        let findings = admin::finding::current(&call, state, finding::Kind::ALL);
        let mut evidence = Evidence::new(sources(state, identity, findings, chain, now)?, from, now);
        add_receipts(&mut evidence, &call, state).map_err(|error| call.refuse(&error))?;
        with_records(evidence, state, index)
    };
    let Some(format) = format else {
        let evidence = scan(&visit, &state, gather).await??;
        return page(&visit, &format!("Evidence of {name}"), &body(&visit, &evidence));
    };
    scan(&visit, &state, move |state, index| file(&gather(state, index)?, format)).await?
}

fn again(visit: &PageRequest, status: StatusCode, why: &str) -> Page {
    let mut page = page(visit, "Evidence", &html! { (form(visit)) p.bad role="alert" { (prose(why)) } })?;
    *page.status_mut() = status;
    Ok(page)
}

fn sources(
    state: &State,
    identity: Resource,
    findings: Vec<v1::Finding>,
    chain: v1::VerifyAuditResponse,
    now: Time,
) -> Result<Sources, PageError> {
    let own = state.credentials().values().filter(|row| row.identity.as_str() == identity.metadata.name);
    let names: BTreeSet<&str> = own.clone().map(|row| row.name.as_str()).collect();
    let schedules: BTreeSet<&str> =
        own.filter_map(|row| Some(state.schedule_of(&row.name)?.name.as_str())).collect();
    let get = |kind: Kind, names: &BTreeSet<&str>| -> Result<Vec<v1::Resource>, api::FieldError> {
        names.iter().filter_map(|name| kind.get(state, name, now).transpose()).collect()
    };
    let mut rotations: Vec<_> =
        state.rotations().values().rev().filter(|row| names.contains(row.credential.as_str())).collect();
    rotations.sort_by_key(|row| row.credential.as_str());
    let revocations = state.revocations().values().rev();
    Ok(Sources {
        credentials: get(Kind::Credential, &names)?,
        rotations: rotations.into_iter().map(|row| document::rotation::to_wire(state, row)).collect(),
        schedules: get(Kind::Schedule, &schedules)?,
        templates: Kind::LeaseTemplate.list(state, "", now)?.map(|(_, it)| it).collect(),
        revocations: revocations.map(|row| document::revocation::to_wire(state, row)).collect(),
        leases: state
            .grants()
            .range(GrantId::FIRST_LEASE..)
            .rev()
            .filter_map(|(_, row)| v1::Lease::of(row))
            .collect(),
        identity,
        findings,
        chain,
    })
}

fn add_receipts(evidence: &mut Evidence, call: &Call, state: &State) -> Result<(), CallError> {
    let (name, from) = (api::parse("identity", &evidence.identity.metadata.name)?, Time(evidence.from.0));
    evidence.receipts_forgotten_until =
        Timestamp(state.receipts_forgotten_until(&name).unwrap_or_default().0);
    for run in task_receipt::runs(state, |own, _| *own == name).iter().filter(|run| run.ends >= from) {
        let jws = task_receipt::sign(&call.context.keys, state, run, call.now())?;
        evidence.add_receipt(jws).map_err(|error| CallError::Internal(format!("a receipt: {error}")))?;
    }
    Ok(())
}

fn with_records(mut evidence: Evidence, state: &State, index: &AuditIndex) -> Result<Evidence, PageError> {
    let search = Search {
        among: Among::All,
        from: Time(evidence.from.0),
        until: Time::MAX,
        before: u64::MAX,
        most_found: export::RECORDS,
        most_read: u64::MAX,
    };
    let found = index.search(state, &search, |it| evidence.covers(it.at, who(&it.actor).0, &it.object));
    if found.stopped.is_some() {
        return Err(export::too_long());
    }
    evidence.records =
        found.records.iter().rev().map(|it| AuditRecord::from(&v1::AuditRecord::from(it))).collect();
    Ok(evidence)
}

fn file(evidence: &Evidence, format: Format) -> Page {
    let name = format!("evidence-{}", evidence.identity.metadata.name);
    match format {
        Format::Json => export::json(&name, evidence),
        Format::Csv => {
            let rows = lines(evidence).into_iter().map(|it| {
                let at = if it.at_ms == 0 { String::new() } else { Time(it.at_ms).to_string() };
                [it.part.to_owned(), at, it.who, it.object, it.what, it.detail]
            });
            Ok(export::csv(&name, ["part", "at", "who", "object", "what", "detail"], rows))
        }
    }
}

fn lines(evidence: &Evidence) -> Vec<Line> {
    let mut lines = Vec::new();
    let mut add = |part, at_ms, [who, object, what, detail]: [&str; 4]| {
        lines.push(Line {
            part,
            at_ms,
            who: who.into(),
            object: object.into(),
            what: what.into(),
            detail: detail.into(),
        });
    };
    let identity = std::slice::from_ref(&evidence.identity);
    for (part, all) in
        [("Identity", identity), ("Credentials", &evidence.credentials), ("May lease", &evidence.templates)]
    {
        for it in all {
            add(
                part,
                0,
                ["", &format!("{}/{}", it.kind, it.metadata.name), &it.summary.state, &it.summary.about],
            );
        }
    }
    for sentence in &evidence.legacy_keys {
        add("Legacy keys", 0, ["", "", "", sentence]);
    }
    for it in &evidence.rotations {
        let failure = it.failure.as_ref().map(|failure| format!(": {failure}")).unwrap_or_default();
        let detail = format!("of {}, {}{failure}", it.credential, it.cause);
        add("Rotations", it.started.0, ["", &format!("rotation/{}", it.id), &it.stage, &detail]);
    }
    for it in &evidence.revocations {
        let what = if it.acked { "acknowledged" } else { "not acknowledged by all" };
        let lifted = it.lifted_by.as_ref().map(|by| format!("; lifted by {by}")).unwrap_or_default();
        let detail = format!("{}, {}: {}{lifted}", it.subject, it.reason_code, it.reason);
        add("Revocations", it.at.0, [&it.by, &format!("revocation/{}", it.id), what, &detail]);
    }
    for it in &evidence.leases {
        let detail = format!("{} at {} for task {}", it.role, it.target, it.task);
        add("Leases", it.issued.0, [&it.requester, &format!("lease/{}", it.id), &it.state, &detail]);
    }
    if let Some(lost) = evidence.lost_receipts() {
        add(RECEIPTS, 0, ["", "", "", &lost]);
    }
    for it in &evidence.tasks {
        let who = it.origin.as_ref().map_or(&it.identity, |origin| &origin.by);
        let detail = std::iter::once(it.verdict()).chain(it.gaps.iter().map(String::as_str));
        let detail = detail.collect::<Vec<_>>().join("; ");
        add(RECEIPTS, it.started.0, [who, &format!("task/{}", it.task), it.result.as_str(), &detail]);
    }
    for it in &evidence.findings {
        add("Findings", it.since.0, [&it.owners.join(", "), &it.object, &it.kind, &it.text]);
    }
    for it in evidence.records.iter().rev() {
        let refused = it.refused.as_ref().map(|code| format!(", refused: {code}")).unwrap_or_default();
        add(RECORDS, it.at.0, [&it.actor, &it.object, &format!("{}{refused}", it.action), &it.detail]);
    }
    let chain = &evidence.chain;
    let detail =
        chain.problem.clone().unwrap_or_else(|| format!("{} records, head {}", chain.records, chain.head));
    add("Chain", evidence.made.0, ["", "", if chain.intact { "whole" } else { "broken" }, &detail]);
    add("Records since", evidence.from.0, [""; 4]);
    lines
}

fn body(visit: &PageRequest, evidence: &Evidence) -> Markup {
    let (name, lines) = (evidence.identity.metadata.name.as_str(), lines(evidence));
    html! {
        (form(visit))
        p {
            "Identity " (resource(Kind::Identity, name)) ", with its records since " (when(evidence.from.0, visit.now))
            ". All of it: " (files(name, visit.asked("from")))
        }
        (audit::verdict(&evidence.chain))
        (super::components::document(&serde_json::to_value(&evidence.identity.spec).unwrap_or_default()))
        @for part in PARTS {
            @let own: Vec<&Line> = lines.iter().filter(|line| line.part == part).collect();
            h2 { (part) " " small { (own.len()) } }
            @if own.is_empty() { p { "None." } } @else { (part_table(visit, part, &own[..own.len().min(ROWS)])) }
            @if own.len() > ROWS { p { "and " (own.len() - ROWS) " more, in the files" } }
        }
        p { a href=(audit_address(&[("object", &format!("identity/{name}"))])) { "What people did to this identity" } }
    }
}

/// Without the columns that are empty in this part.
fn part_table(visit: &PageRequest, part: &str, lines: &[&Line]) -> Markup {
    type Column = (&'static str, fn(&Line) -> &str);
    let columns: [Column; 4] = [
        ("Who", |it| &it.who),
        ("Object", |it| &it.object),
        ("What", |it| &it.what),
        ("Detail", |it| &it.detail),
    ];
    let columns: Vec<_> =
        columns.iter().filter(|(_, text)| lines.iter().any(|it| !text(it).is_empty())).collect();
    let is_dated = lines.iter().any(|it| it.at_ms > 0);
    let heads: Vec<&str> =
        is_dated.then_some("When").into_iter().chain(columns.iter().map(|it| it.0)).collect();
    let rows = html! {
        @for it in lines {
            tr {
                @if is_dated { td { (when(it.at_ms, visit.now)) } }
                @for (_, text) in &columns { td { (prose(text(it))) } }
            }
        }
    };
    html! { div.records { (table(part, &heads, &rows)) } }
}

fn form(visit: &PageRequest) -> Markup {
    html! {
        form.audit-filter action="/ui/evidence" {
            (field("search", "Identity", &html! {
                input id="search" name="identity" value=(visit.asked("identity")) required;
            }))
            (field("from", "Records since", &html! {
                input id="from" name="from" value=(visit.asked("from")) placeholder="90d, or 2027-01-31";
            }))
            button { "Show" }
        }
    }
}

fn files(identity: &str, from: &str) -> Markup {
    html! { a href=(address(identity, from, "csv")) { "CSV" } " · " a href=(address(identity, from, "json")) { "JSON" } }
}

fn address(identity: &str, from: &str, format: &str) -> String {
    let all = [("identity", identity), ("from", from), ("format", format)];
    let given: Vec<_> = all.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    format!("/ui/evidence?{}", serde_urlencoded::to_string(given).unwrap_or_default())
}
