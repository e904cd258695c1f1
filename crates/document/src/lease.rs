//! Documents and conversions of leases: temporary logins for workloads.

use model::{
    command::{EndLeases, IssueLease, RenewLease},
    note::Note,
    process::grant::{Grant, GrantStage},
    time,
};
use schemars::JsonSchema;
use secrecy::SecretString;
use serde::Serialize;

use crate::{
    FieldError, FromRequest, Timestamp, check_no_token, failure_code,
    field::document,
    grant::end_reason,
    names::{names, string_enum},
    or_zero, parse,
    secret::exposed,
};
use api::v1;

document! {
    /// A workload's temporary login, without its secret
    struct Lease shows v1::Lease {
        id: String,
        identity: String,
        target: String,
        role: String,
        task: String,
        step: Option<String>,
        template: String,
        /// The principal that requested the lease
        requester: String,
        #[schemars(extend("enum" = names!(LeaseState)))]
        state: String,
        username: Option<String>,
        issued: Timestamp = issued_ms,
        expires: Timestamp = expires_ms,
        end_reason: Option<String>,
        /// When a test login was refused
        refused: Timestamp = refused_ms,
        /// The places that could not be closed or tested, if all others have refused the login
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        refused_except_at: Vec<String>,
        /// What it has left at the target that needs a person's decision; each is also a finding
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        leftovers: Vec<String>,
        /// What it could have used or changed unnoticed
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        not_compared: Vec<String>,
        /// What was created or changed while it was active, as far as the target reports that
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        changes: Vec<String>,
        /// What its holder should know about work that would not survive it
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String>,
        failure: Option<String>,
        /// The code of `failure`, such as `DeadlinePassed`
        #[serde(skip_serializing_if = "Option::is_none")]
        failure_code: Option<String>,
    }
}

api::restate! {
    /// The new expiry of a renewed lease
    LeaseRenewed = RenewLeaseResponse
}

/// A lease with its login, which is shown only once
#[derive(Debug, Serialize, JsonSchema)]
pub struct LeaseIssued {
    pub id: String,
    pub username: String,
    #[serde(serialize_with = "exposed")]
    #[schemars(with = "String")]
    pub password: SecretString,
    pub expires: Timestamp,
    /// Connection parameters of the target, such as host and port
    pub connection: std::collections::BTreeMap<String, String>,
    pub target: String,
    pub role: String,
}

impl From<v1::IssueLeaseResponse> for LeaseIssued {
    fn from(wire: v1::IssueLeaseResponse) -> Self {
        Self {
            id: wire.id,
            username: wire.username,
            password: wire.password.into(),
            expires: Timestamp(wire.expires_ms),
            connection: wire.connection,
            target: wire.target,
            role: wire.role,
        }
    }
}

impl FromRequest<v1::IssueLeaseRequest> for IssueLease {
    fn from_request(wire: v1::IssueLeaseRequest) -> Result<Self, FieldError> {
        check_no_token("role", &wire.role)?;
        check_no_token("task", &wire.task)?;
        check_no_token("step", &wire.step)?;
        Ok(Self {
            identity: parse("identity", &wire.identity)?,
            target: parse("target", &wire.target)?,
            role: wire.role,
            task: wire.task,
            step: wire.step,
            ttl: time::Span(wire.ttl_ms),
            from: String::new(),
            gate: None,
        })
    }
}

impl FromRequest<v1::RenewLeaseRequest> for RenewLease {
    fn from_request(wire: v1::RenewLeaseRequest) -> Result<Self, FieldError> {
        Ok(Self { id: parse("id", &wire.id)?, ttl: time::Span(wire.ttl_ms), from: String::new() })
    }
}

impl FromRequest<v1::EndLeasesRequest> for EndLeases {
    fn from_request(wire: v1::EndLeasesRequest) -> Result<Self, FieldError> {
        check_no_token("task", &wire.task)?;
        check_no_token("step", &wire.step)?;
        Ok(Self {
            id: if wire.id.is_empty() { None } else { Some(parse("id", &wire.id)?) },
            task: wire.task,
            step: wire.step,
            identity: if wire.identity.is_empty() { None } else { Some(parse("identity", &wire.identity)?) },
            reason: wire.reason,
        })
    }
}

string_enum! {
    /// The stages of a lease's grant, simplified.
    enum LeaseState {
        Starting = "starting",
        Active = "active",
        Ending = "ending",
        Ended = "ended",
    }
}

fn lease_state(grant: &Grant) -> &'static str {
    if grant.stage.is_terminal() {
        LeaseState::Ended.as_str()
    } else if grant.ended.is_some() {
        LeaseState::Ending.as_str()
    } else if grant.stage == GrantStage::Active {
        LeaseState::Active.as_str()
    } else {
        LeaseState::Starting.as_str()
    }
}

/// Converts a grant row to its message, or returns `None` if the row is not a lease.
#[must_use]
pub fn to_wire(grant: &Grant) -> Option<v1::Lease> {
    let lease = grant.lease.as_ref()?;
    Some(v1::Lease {
        id: grant.id.to_string(),
        identity: lease.identity.to_string(),
        target: grant.target.to_string(),
        role: grant.role.clone(),
        task: lease.task.clone(),
        step: lease.step.clone(),
        template: lease.template.to_string(),
        requester: grant.requester.clone(),
        state: lease_state(grant).to_owned(),
        username: grant.principal.clone().unwrap_or_default(),
        issued_ms: grant.requested.0,
        expires_ms: or_zero(grant.expires),
        end_reason: grant.ended.as_ref().map(|(end, _)| end_reason(end)).unwrap_or_default(),
        refused_ms: or_zero(grant.proven_refused_at()),
        refused_except_at: crate::evidence::grant_exceptions(grant),
        changes: grant.history.as_ref().map(|it| Note::describe_all(&it.changes)).unwrap_or_default(),
        warnings: grant.history.as_ref().map(|it| Note::describe_all(&it.warnings)).unwrap_or_default(),
        leftovers: grant.history.as_ref().map(|it| Note::describe_all(&it.leftovers)).unwrap_or_default(),
        not_compared: grant
            .history
            .as_ref()
            .map(|it| Note::describe_all(&it.not_compared))
            .unwrap_or_default(),
        failure_code: failure_code(grant.progress.retry.last_failure.as_ref()),
        failure: grant
            .progress
            .retry
            .last_failure
            .as_ref()
            .map(|last| last.message.describe())
            .unwrap_or_default(),
    })
}
