//! The parameters and bodies of HTTP requests. Responses are [documents](crate::document).

mod apply;
mod feed;

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, de};

pub use self::{
    apply::ApplyBody,
    envelope::{Drill, EnvelopeWanted},
    feed::{Acknowledgement, FeedPlace, InstanceDeparture, Range, Stage},
    job::{JobAgain, JobEnded, JobWanted, Jobs},
    usage::{ReachOf, SuggestionFor},
};
use crate::{
    FieldError,
    document::policy::PolicyToTry,
    document::{Date, Span, TaskLogin, TaskStep, scalar},
    v1,
};

/// Converts an HTTP request into a gRPC message.
pub trait Ask<Message> {
    fn into_message(self) -> Result<Message, FieldError>;
}

/// Defines a request type and its conversions to gRPC messages. Each field is copied to the message field of the same
/// name, or to the field named after `=`.
macro_rules! requests {
    ($($(#[$meta:meta])* struct $name:ident $fields:tt for $($message:ident)*;)*) => {$(
        requests! { @type $(#[$meta])* struct $name $fields }
        $(requests! { @message $name $message $fields })*
    )*};
    (@type $(#[$meta:meta])* struct $name:ident {
        $($(#[$about:meta])* $field:ident: $type:ty $(= $to:ident)?,)*
    }) => {
        $(#[$meta])*
        #[derive(Clone, Default, Deserialize, JsonSchema)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        pub struct $name { $($(#[$about])* pub $field: $type,)* }
    };
    (@message $name:ident $message:ident {
        $($(#[$about:meta])* $field:ident: $type:ty $(= $to:ident)?,)*
    }) => {
        impl Ask<v1::$message> for $name {
            #[allow(unused_mut, clippy::field_reassign_with_default, reason = "some have no field")]
            fn into_message(self) -> Result<v1::$message, FieldError> {
                let mut message = v1::$message::default();
                $(requests!(@field message.$field $(= $to)?) = self.$field.into_value();)*
                Ok(message)
            }
        }
    };
    (@field $message:ident.$field:ident) => { $message.$field };
    (@field $message:ident.$field:ident = $to:ident) => { $message.$to };
}

// These modules use the macro, so they must be declared after it.
mod envelope;
mod job;
mod usage;

/// Converts a request field to the type of the message field. An omitted field becomes the default value.
trait IntoValue<W> {
    fn into_value(self) -> W;
}

macro_rules! identity_conversions {
    ($($type:ty)*) => {$(
        impl IntoValue<$type> for $type {
            fn into_value(self) -> $type {
                self
            }
        }

        impl IntoValue<$type> for Option<$type> {
            fn into_value(self) -> $type {
                self.unwrap_or_default()
            }
        }
    )*};
}

identity_conversions!(String std::collections::BTreeMap<String, String> bool u32 u64 Vec<String>);

impl IntoValue<u64> for Option<Span> {
    fn into_value(self) -> u64 {
        self.unwrap_or_default().0
    }
}

impl IntoValue<u64> for Option<Date> {
    /// Maps the Unix epoch to 1 ms, because 0 means "no date" on the wire.
    fn into_value(self) -> u64 {
        self.map_or(0, |date| date.0.max(1))
    }
}

impl IntoValue<u64> for Date {
    fn into_value(self) -> u64 {
        self.0
    }
}

impl IntoValue<Vec<v1::TaskStep>> for Vec<TaskStep> {
    fn into_value(self) -> Vec<v1::TaskStep> {
        let login = |it: TaskLogin| v1::TaskLogin { target: it.target, role: it.role };
        let step =
            |it: TaskStep| v1::TaskStep { name: it.name, logins: it.logins.into_iter().map(login).collect() };
        self.into_iter().map(step).collect()
    }
}

impl IntoValue<Vec<v1::Policy>> for Vec<PolicyToTry> {
    fn into_value(self) -> Vec<v1::Policy> {
        self.into_iter().map(|it| v1::Policy { name: it.name, policy: it.policy }).collect()
    }
}

impl IntoValue<u64> for Span {
    fn into_value(self) -> u64 {
        self.0
    }
}

impl IntoValue<u64> for Node {
    fn into_value(self) -> u64 {
        self.0
    }
}

/// A node, such as `node-2` or `2`.
#[derive(Clone, Copy, Default)]
pub struct Node(pub u64);

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let number = text.strip_prefix("node-").unwrap_or(&text).parse().ok().filter(|number| *number > 0);
        number.map(Self).ok_or_else(|| de::Error::custom("expected a node such as `node-2`"))
    }
}

impl JsonSchema for Node {
    fn schema_name() -> Cow<'static, str> {
        "Node".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "pattern": "^(node-)?[1-9][0-9]{0,17}$", "description": "Such as `node-2`" })
    }
}

requests! {
    struct NoParameters {} for
        GetStatusRequest GetClusterRequest GetKeyStatusRequest ListJoinTokensRequest VerifyAuditRequest GetLedgerRequest
        RenewTokenRequest GetAuthoritiesRequest;

    struct ByName { name: String, } for
        ResumeScheduleRequest TriggerScheduleRequest TestNotificationRequest GetResourceRequest RemoveResourceRequest CheckRequest;
    struct ByNameWithReason { name: String, reason: String, } for
        LockIdentityRequest UnlockIdentityRequest ReleaseCredentialRequest RevokeTokenRequest RevokeJoinTokenRequest
        ForgetOldServersRequest;
    struct ById { id: String, } for
        GetRotationRequest RetryRotationRequest GetRevocationRequest GetGrantRequest ApproveGrantRequest RevealGrantRequest
        PrintEnvelopeRequest ApproveCallRequest;
    struct ByIdWithReason { id: String, reason: String, } for
        AbortRotationRequest LiftRevocationRequest DenyGrantRequest EndGrantRequest CloseFindingRequest DenyCallRequest;
    struct ByNodeWithReason { node: Node, reason: String, } for
        TransferLeaderRequest PermitRejoinRequest PromoteNodeRequest RemoveNodeRequest;
    struct WithReason { reason: String, } for
        RotateDataKeyRequest RotateRootKeyRequest FinishRootKeyRequest ConfirmRestoreRequest SaveSnapshotRequest
        CollectDebugRequest;

    struct SchedulePause {
        name: String,
        reason: String,
        /// When the schedule resumes automatically
        until: Option<Date> = until_ms,
    } for PauseScheduleRequest;
    struct SigningKeyRotation {
        reason: String,
        /// Withdraw the old key now
        immediately: Option<bool>,
    } for RotateSigningKeyRequest;
    struct SecretOf { /// The credential
        name: String = credential, } for GetSecretRequest;
    struct LoginsAt { /// The target
        name: String = target, } for ListLoginsRequest;

    struct Page {
        /// Maximum number of items
        limit: Option<u32> = page_size,
        /// `next` of the previous page
        after: Option<String> = page_token,
    } for ListResourcesRequest ListTokensRequest ListCertificatesRequest;
    struct NewestFirst {
        /// Maximum number of items
        limit: Option<u32>,
        /// `next` of the previous page
        after: Option<String> = page_token,
    } for ListRevocationsRequest ListApprovalsRequest;
    struct Rotations {
        /// Only rotations of this credential
        credential: Option<String>,
        /// Only rotations that are still in progress
        open: Option<bool> = open_only,
        /// Maximum number of items
        limit: Option<u32>,
        /// `next` of the previous page
        after: Option<String> = page_token,
    } for ListRotationsRequest;
    struct Grants {
        /// Only items that are still open
        open: Option<bool> = open_only,
        /// Maximum number of items
        limit: Option<u32>,
        /// `next` of the previous page
        after: Option<String> = page_token,
    } for ListGrantsRequest ListLeasesRequest;

    struct Confirmation {
        id: String,
        /// Evidence that the manual step is done, such as a ticket
        evidence: String,
        /// The name of the new value at the target; the username by default
        principal: Option<String>,
        /// The new value, if the step created one
        secret: Option<String>,
    } for ConfirmRotationRequest;
    struct Waiver {
        /// The consumer
        name: String = consumer,
        /// The event; omit it and set `ttl` to waive all outstanding events
        revision: Option<u64>,
        /// How long the waiver is valid; permanent by default
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        #[serde(rename = "ttl", alias = "lasts")]
        lasts: Option<Span> = lasts_ms,
        reason: String,
    } for WaiveReceiptRequest;
    struct Replay {
        /// The consumer
        name: String,
        /// Replay everything after this revision
        after: u64 = after_revision,
    } for ReplayConsumerRequest;
    struct CredentialsRevoked {
        /// Revoke every version of these credentials
        credentials: Vec<String>,
        /// An RFC 5280 reason, such as `key-compromise`
        reason_code: String,
        reason: String,
        /// Time that consumers have to enforce the revocation; `15m` by default
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        ack_within: Option<Span> = ack_within_ms,
    } for RevokeCredentialsRequest;
    struct GrantWanted {
        target: String,
        /// One of the target's `breakGlassRoles`
        role: String,
        /// How long the access is valid after approval, at most `4h`
        #[serde(rename = "ttl", alias = "duration")]
        duration: Span = duration_ms,
        ticket: String,
        reason: String,
    } for RequestGrantRequest;
    struct Review {
        id: String,
        /// The result of the review
        note: String,
    } for ReviewGrantRequest;
    struct LeaseWanted {
        /// The identity of the caller's token by default
        identity: Option<String>,
        target: String,
        /// The role at the target whose privileges the lease gets
        role: String,
        /// The task that the lease belongs to; the lease is revoked when the task ends
        task: String,
        /// The task step that the lease belongs to; the lease is revoked when the step ends
        step: Option<String>,
        /// Lifetime; the template's `maxTtl` by default
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        ttl: Option<Span> = ttl_ms,
    } for IssueLeaseRequest;
    struct LeaseAgain {
        id: String,
        /// Lifetime from now; the template's `maxTtl` by default
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        ttl: Option<Span> = ttl_ms,
    } for RenewLeaseRequest;
    struct LeasesToEnd {
        id: Option<String>,
        task: Option<String>,
        step: Option<String>,
        identity: Option<String>,
        reason: String,
    } for EndLeasesRequest;
    struct TaskWanted {
        name: String,
        /// The identity that runs the task; the identity of the caller's token by default
        identity: Option<String>,
        /// The steps in order, each with its logins
        steps: Vec<TaskStep>,
        /// The parent task
        parent: Option<String>,
        /// The person on whose behalf the task runs
        on_behalf_of: Option<String>,
        /// Maximum lifetime; `24h` by default
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        #[serde(rename = "ttl", alias = "lasts")]
        lasts: Option<Span> = lasts_ms,
    } for StartTaskRequest;
    struct TaskDeclared {
        name: String,
        /// The identity that runs the task
        identity: String,
        /// The steps in order, each with its logins
        steps: Vec<TaskStep>,
        /// The person on whose behalf the task runs
        on_behalf_of: Option<String>,
        /// Maximum lifetime; `24h` by default
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        ttl: Option<Span> = ttl_ms,
        /// Claims that the workload's proof must contain, such as `run_id` or `/kubernetes.io/pod/uid`
        claims: Option<std::collections::BTreeMap<String, String>>,
    } for DeclareTaskRequest;
    struct StepWanted {
        /// The task
        name: String = task,
        step: String,
    } for EnterStepRequest;
    struct Tasks {
        /// Only tasks that are still open
        open: Option<bool> = open_only,
        /// Maximum number of items
        limit: Option<u32>,
        /// `next` of the previous page
        after: Option<String> = page_token,
    } for ListTasksRequest;
    struct ReceiptOfTask {
        /// The task
        name: String = task,
        /// The task's identity, if several identities use the task name
        identity: Option<String>,
        /// The start time of the run; the newest run by default
        started: Option<Date> = started_ms,
    } for GetTaskReceiptRequest;
    struct CallsOfTask {
        /// The task
        name: String = task,
        /// The task's identity, if several identities use the task name
        identity: Option<String>,
        /// The start time of the run; the newest run by default
        started: Option<Date> = started_ms,
    } for GetTaskCallsRequest;
    struct ReceiptsOfIdentity {
        /// The identity
        name: String = identity,
        /// Exclude tasks that ended before this date
        from: Option<Date> = from_ms,
        /// Maximum number of items
        limit: Option<u32>,
        /// `next` of the previous page
        after: Option<String> = page_token,
    } for ListTaskReceiptsRequest;
    struct IdentityReviewed {
        name: String,
        /// What may it do?
        may: String,
        /// When does it do that?
        when: String,
        /// How soon does its access expire?
        ends: String,
        /// Who is responsible for it?
        owner: String,
        /// When was it last needed?
        used: String,
        /// The date of the next review
        next: Date = next_ms,
    } for ReviewIdentityRequest;
    struct RiskSeen {
        name: String,
        /// `low`, `elevated` or `high`
        risk: String,
        reason: String,
    } for SetRiskRequest;
    struct OwnerLeft {
        /// The owner, as written in the `owner` field of identities
        owner: String,
        /// Set to true when the owner has returned
        returned: Option<bool>,
        reason: String,
    } for RecordDepartureRequest;
    struct Findings {
        /// Only findings of this kind, such as `owner-gone`
        kind: Option<String>,
    } for ListFindingsRequest;
    struct PoliciesToTry {
        /// Policies to add or replace in the simulation
        #[serde(default)]
        policies: Vec<PolicyToTry>,
        /// Policies to leave out of the simulation
        #[serde(default)]
        without: Vec<String>,
        /// How far back to evaluate requests, such as `7d`
        since: Span = since_ms,
    } for SimulatePoliciesRequest;
    struct TokenWanted {
        name: String,
        /// `admin`, `operator`, `approver`, `auditor`, `consumer` or `workload`
        role: String,
        /// The principal that uses the token; the token's name by default
        principal: Option<String>,
        /// For role `consumer`: the consumer it acts for
        consumer: Option<String>,
        /// Lifetime, at most 2 years, or 5 with a reason; by default the token expires after 90 days without use
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        ttl: Option<Span> = ttl_ms,
        reason: Option<String>,
        /// Only allow changes in these environments
        #[serde(default)]
        environments: Vec<String>,
        /// Only allow changes to resources of these owners
        #[serde(default)]
        owners: Vec<String>,
        /// For role `workload`: the identity that its leases belong to
        identity: Option<String>,
    } for IssueTokenRequest;
    struct JoinTokenWanted {
        name: Option<String>,
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        ttl: Option<Span> = ttl_ms,
        reason: String,
    } for CreateJoinTokenRequest;
    struct CertificateWanted {
        /// The holder's name
        name: String,
        /// PKCS #10, PEM
        request: String = request_pem,
        #[serde(default, deserialize_with = "scalar::nonzero_option")]
        ttl: Option<Span> = ttl_ms,
    } for IssueCertificateRequest;
    struct CertificateAgain {
        /// PKCS #10, PEM
        request: String = request_pem,
    } for RenewCertificateRequest;
}

/// What to revoke: one of `credential` (optionally with `version`), `identity` and `grant`.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RevocationWanted {
    pub credential: Option<String>,
    /// Every version by default
    pub version: Option<u32>,
    pub identity: Option<String>,
    pub grant: Option<String>,
    /// An RFC 5280 reason, such as `key-compromise`
    pub reason_code: String,
    pub reason: String,
    /// Time that consumers have to enforce the revocation; `15m` by default
    #[serde(default, deserialize_with = "scalar::nonzero_option")]
    pub ack_within: Option<Span>,
}

impl Ask<v1::CreateRevocationRequest> for RevocationWanted {
    fn into_message(self) -> Result<v1::CreateRevocationRequest, FieldError> {
        use v1::revocation_subject::Subject;
        let subject = match (self.credential, self.version, self.identity, self.grant) {
            (Some(name), None, None, None) => Subject::Credential(name),
            (Some(credential), Some(version), None, None) => {
                Subject::Version(v1::VersionRef { credential, version })
            }
            (None, None, Some(name), None) => Subject::Identity(name),
            (None, None, None, Some(id)) => Subject::Grant(id),
            _ => {
                let problem =
                    "set exactly one of `credential` (optionally with `version`), `identity` and `grant`";
                return Err(FieldError::new("credential", problem));
            }
        };
        Ok(v1::CreateRevocationRequest {
            subject: Some(v1::RevocationSubject { subject: Some(subject) }),
            reason_code: self.reason_code,
            reason: self.reason,
            ack_within_ms: self.ack_within.into_value(),
        })
    }
}

/// The certificate to revoke: one of `serial` and `node`.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CertificateRevoked {
    pub serial: Option<String>,
    pub node: Option<Node>,
    /// An RFC 5280 reason, such as `key-compromise`
    pub reason_code: String,
    pub reason: String,
}

impl Ask<v1::RevokeCertificateRequest> for CertificateRevoked {
    fn into_message(self) -> Result<v1::RevokeCertificateRequest, FieldError> {
        use v1::revoke_certificate_request::Party;
        let party = match (self.serial, self.node) {
            (Some(serial), None) => Party::Serial(serial),
            (None, Some(Node(node))) => Party::Node(node),
            _ => return Err(FieldError::new("serial", "set exactly one of `serial` and `node`")),
        };
        let (reason_code, reason) = (self.reason_code, self.reason);
        Ok(v1::RevokeCertificateRequest { party: Some(party), reason_code, reason })
    }
}

/// A timing: `every` with `phase`, or `cron` with `timeZone`.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TimingToPreview {
    pub every: Option<Span>,
    pub phase: Option<Span>,
    pub cron: Option<String>,
    pub time_zone: Option<String>,
    /// Preview this declared schedule instead, including delays from its window, its stagger and freezes
    pub schedule: Option<String>,
    /// Number of fire times; 5 by default
    #[schemars(range(min = 1, max = 100))]
    pub count: Option<u32>,
}

impl Ask<v1::PreviewScheduleRequest> for TimingToPreview {
    fn into_message(self) -> Result<v1::PreviewScheduleRequest, FieldError> {
        let timing = v1::Timing {
            every_ms: self.every.into_value(),
            phase_ms: self.phase.into_value(),
            cron: self.cron.into_value(),
            time_zone: self.time_zone.into_value(),
            ..v1::Timing::default()
        };
        let (count, schedule) = (self.count.into_value(), self.schedule.into_value());
        Ok(v1::PreviewScheduleRequest { timing: Some(timing), count, after_ms: 0, schedule })
    }
}

/// Selects records of the audit log.
#[derive(Clone, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AuditRecords {
    /// After this sequence number
    pub after: Option<u64>,
    /// Only this many of the newest records
    pub last: Option<u32>,
    /// Maximum number of records; the default and upper limit is 1,000
    pub limit: Option<usize>,
}

#[cfg(test)]
mod tests;
