//! Break-glass grants.

use model::{
    command::RequestGrant,
    note::Note,
    process::grant::{self, GrantEnd},
    time,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    FieldError, FromRequest, FromRow, Span, TestResult, Timestamp, code_name, failure_code, field::document,
    names::names, or_zero, parse,
};
use api::v1;

/// The stage of an active grant whose login is in an unopened envelope.
const SEALED: &str = "sealed";

document! {
    /// Break-glass access of one person
    struct Grant shows v1::Grant {
        id: String,
        requester: String,
        target: String,
        role: String,
        ttl: Span = duration_ms,
        /// Alias of `ttl`
        #[schemars(extend("deprecated" = true))]
        duration: Span = duration_ms,
        ticket: String,
        reason: String,
        /// Such as `requested`, `scheduled`, `active`, `sealed`, `awaiting-review`
        #[schemars(extend("enum" = names!(grant::GrantStage; SEALED)))]
        stage: String,
        /// Whether the requester took it without an approver
        without_approver: bool,
        decided_by: Option<String>,
        username: Option<String>,
        end_reason: Option<String>,
        reviewed_by: Option<String>,
        review_note: Option<String>,
        failed_attempts: u32,
        failure: Option<String>,
        /// The code of `failure`, such as `DeadlinePassed`
        #[serde(skip_serializing_if = "Option::is_none")]
        failure_code: Option<String>,
        ended_revision: Option<u64>,
        /// Why activation failed, and what was left behind at the target
        notes: Vec<String>,
        /// The code of each note, such as `GrantDenied`, or an empty string for free text
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        note_codes: Vec<String>,
        /// For an envelope: how many holders are needed to open it
        threshold: Option<u32>,
        /// For an envelope: each holder's name and the fingerprint of their key
        holders: Vec<String>,
        requested: Timestamp = requested_ms,
        decided: Timestamp = decided_ms,
        /// When the access begins, if it was requested for a later time
        starts: Timestamp = starts_ms,
        expires: Timestamp = expires_ms,
        revealed: Timestamp = revealed_ms,
        ended: Timestamp = ended_ms,
        /// When a test login was refused
        refused: Timestamp = refused_ms,
        /// The places that could not be closed or tested, if all others have refused the login
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        refused_except_at: Vec<String>,
        reviewed: Timestamp = reviewed_ms,
        /// When an envelope last passed a drill
        drilled: Timestamp = drilled_ms,
        /// What the requester should know before they use the login
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String>,
        /// When a session was first seen; sessions are sampled, so a short one can be missed
        first_used: Timestamp = first_used_ms,
        first_used_from: Option<String>,
        /// When the target was compared with its state at the start
        compared: Timestamp = compared_ms,
        /// What was used, created or changed while it was active, as far as the target reports that
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        changes: Vec<String>,
        /// What it has left at the target that needs a person's decision; each is also a finding
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        leftovers: Vec<String>,
        /// What it could have used or changed unnoticed
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        not_compared: Vec<String>,
        /// The tests of its end
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tests: Vec<TestResult>,
    }
}

/// The id of a requested grant
#[derive(Debug, Serialize, JsonSchema)]
pub struct GrantReference {
    pub id: String,
}

/// An envelope, to print or to save
#[derive(Debug, Serialize, JsonSchema)]
pub struct PrintedEnvelope {
    pub text: String,
}

impl FromRequest<v1::RequestGrantRequest> for RequestGrant {
    fn from_request(wire: v1::RequestGrantRequest) -> Result<Self, FieldError> {
        Ok(Self {
            target: parse("target", &wire.target)?,
            role: wire.role,
            duration: time::Span(wire.duration_ms),
            ticket: wire.ticket,
            reason: wire.reason,
            starts: (wire.starts_ms > 0).then_some(time::Time(wire.starts_ms)),
            without_approver: wire.without_approver,
        })
    }
}

impl FromRow<&grant::Grant> for v1::Grant {
    fn from_row(grant: &grant::Grant) -> Self {
        let (decided_by, decided_at) = grant.decided.clone().unzip();
        let review = grant.review.as_ref();
        let envelope = grant.envelope.as_deref();
        let holders = envelope.into_iter().flat_map(|envelope| &envelope.holders);
        let no_history = grant::GrantHistory::default();
        let history = grant.history.as_deref().unwrap_or(&no_history);
        let (first_used_at, first_used_from) = history.first_use.clone().unzip();
        Self {
            warnings: Note::describe_all(&history.warnings),
            first_used_ms: or_zero(first_used_at),
            first_used_from: first_used_from.unwrap_or_default(),
            compared_ms: or_zero(history.compared_at),
            changes: Note::describe_all(&history.changes),
            leftovers: Note::describe_all(&history.leftovers),
            not_compared: Note::describe_all(&history.not_compared),
            tests: crate::evidence::of_grant(grant),
            id: grant.id.to_string(),
            requester: grant.requester.clone(),
            target: grant.target.to_string(),
            role: grant.role.clone(),
            duration_ms: grant.duration.0,
            ticket: grant.ticket.clone(),
            reason: grant.reason.clone(),
            requested_ms: grant.requested.0,
            stage: if grant.is_sealed() { SEALED } else { grant.stage.as_str() }.to_owned(),
            decided_by: decided_by.unwrap_or_default(),
            decided_ms: or_zero(decided_at),
            starts_ms: or_zero(grant.starts),
            without_approver: grant.without_approver,
            expires_ms: or_zero(grant.expires),
            username: grant.principal.clone().unwrap_or_default(),
            revealed_ms: or_zero(grant.revealed),
            end_reason: grant.ended.as_ref().map(|(end, _)| end_reason(end)).unwrap_or_default(),
            ended_ms: or_zero(grant.ended.as_ref().map(|(_, at)| *at)),
            refused_ms: or_zero(grant.proven_refused_at()),
            refused_except_at: crate::evidence::grant_exceptions(grant),
            reviewed_by: review.map(|review| review.by.clone()).unwrap_or_default(),
            reviewed_ms: review.map_or(0, |review| review.at.0),
            review_note: review.map(|review| review.note.clone()).unwrap_or_default(),
            failed_attempts: grant.progress.retry.count,
            failure_code: failure_code(grant.progress.retry.last_failure.as_ref()),
            failure: grant
                .progress
                .retry
                .last_failure
                .as_ref()
                .map(|last| last.message.describe())
                .unwrap_or_default(),
            ended_revision: grant.ended_revision.unwrap_or_default(),
            notes: Note::describe_all(&grant.notes),
            note_codes: note_codes(&grant.notes),
            threshold: envelope.map_or(0, |envelope| envelope.threshold.into()),
            holders: holders.map(|holder| format!("{} {}", holder.name, holder.fingerprint)).collect(),
            drilled_ms: or_zero(envelope.and_then(|envelope| envelope.drilled)),
        }
    }
}

#[must_use]
pub fn end_reason(end: &GrantEnd) -> String {
    match end {
        GrantEnd::Expired => "expired".to_owned(),
        GrantEnd::Ended { by } => format!("ended by {by}"),
        GrantEnd::Revoked => "revoked".to_owned(),
        GrantEnd::ActivationFailed => "activation failed".to_owned(),
        GrantEnd::Opened => "opened".to_owned(),
    }
}

fn note_codes(notes: &[Note]) -> Vec<String> {
    if notes.iter().all(|note| note.code().is_none()) {
        return Vec::new();
    }
    notes.iter().map(|note| code_name(note.code())).collect()
}
