//! The errors that each operation can return. Statuses and codes come from the problem documents that a node sends.

use std::collections::{BTreeMap, BTreeSet};

use api::resource::Kind;
use axum::http::StatusCode;
use model::refusal::Code::{self, *};
use node::{consensus::ConsensusError, error::CallError};

use crate::{operation, problem::Problem};

/// The reasons for refusing to issue or renew a lease.
const NO_LEASE: &[Code] = &[
    Observing,
    ReviewOverdue,
    IdentityLocked,
    NotLeased,
    OffSchedule,
    TaskOver,
    OutsideStep,
    OutsideTask,
    TargetUnready,
    WrongStage,
];

/// The reasons for refusing to declare a resource.
const NOT_DECLARED: &[Code] = &[
    OutOfRange,
    OwnerRequired,
    PurposeRequired,
    WorkloadRequired,
    EnvironmentRequired,
    ReviewDateRequired,
    SharedExceptionRequired,
    ExceptionRequired,
    InvalidTiming,
    EmptySubscription,
    LeaseTooLong,
    UnknownIdentity,
    UnknownTarget,
    UnknownStore,
    UnknownCredential,
    NotLeased,
    AlreadyExists,
    Immutable,
    TakenByAnother,
    CredentialHasSchedule,
    Conflict,
    StaleKey,
];

/// Returns the errors of the named operation, or `None` if it has no entry here.
#[expect(clippy::too_many_lines, reason = "it is a table")]
#[rustfmt::skip]
pub(super) fn of_operation(name: &str) -> Option<Refusals> {
    let (read, write, with_text) = (Refusals::of_read, Refusals::of_write, Refusals::of_write_with_text);
    Some(match name {
        "apply_resources" => with_text(NOT_DECLARED).with_keys(),
        "release_credential" => with_text(&[UnknownCredential, InUse, RotationInFlight]),
        "get_secret" => write(&[UnknownCredential, UnknownVersion, NoSecret, ConsumerSuspended, Observing])
            .with_policies().with_keys(),
        "list_logins" | "check_target" => read(&[UnknownTarget]).with_keys(),
        "forget_old_servers" => with_text(&[UnknownTarget]),
        "check_credential" => write(&[UnknownCredential]).with_keys(),

        "pause_schedule" => with_text(&[UnknownSchedule, OutOfRange]),
        "resume_schedule" => write(&[UnknownSchedule]),
        "trigger_schedule" => write(&[UnknownSchedule, Observing, RotationInFlight, IdentityLocked, Conflict]),
        "preview_schedule" => read(&[OutOfRange, InvalidTiming, UnknownSchedule]),

        "get_rotation" => read(&[UnknownRotation]),
        "abort_rotation" => with_text(&[UnknownRotation, RotationEnded, PastAbort]),
        "retry_rotation" => write(&[UnknownRotation, RotationEnded, NotQuarantined]),
        "confirm_rotation" => with_text(&[UnknownRotation, RotationEnded, WrongStep, OutcomeMismatch, Observing, StaleKey])
            .with_keys(),

        "create_revocation" => with_text(&[OutOfRange, UnknownCredential, NothingToRevoke, InUse, Conflict])
            .and(&[UnknownVersion, UnknownIdentity, UnknownGrant, WrongStage]).with_policies(),
        "revoke_credentials" => with_text(&[OutOfRange, UnknownCredential, NothingToRevoke, InUse, Conflict])
            .with_policies(),
        "get_revocation" => read(&[UnknownRevocation]),
        "lift_revocation" => with_text(&[UnknownRevocation, NotAHold, AlreadyLifted]),
        "waive_receipt" => with_text(&[OutOfRange, UnknownConsumer, UnknownRevision, OwnWaiver, NotSubscribed]),
        "replay_consumer" => write(&[UnknownConsumer, OutOfRange]),
        "test_notification" => read(&[UnknownNotification]),

        "read_feed" => write(&[UnknownConsumer, UnknownRevision])
            .with_error(&CallError::HistoryGone { starts_after: 0 }).with_keys(),
        "get_feed_snapshot" => write(&[UnknownConsumer]).with_keys(),
        "acknowledge_events" => with_text(&[UnknownConsumer, InvalidRange, UnknownRevision, NeverDelivered, NotSubscribed]),
        "leave_feed" => with_text(&[UnknownConsumer]),

        "request_grant" => with_text(&[UnknownTarget, RoleNotAllowed, DurationOutOfBounds, ReviewMissing, Observing, Conflict]),
        "seal_envelope" => with_text(&[UnknownTarget, RoleNotAllowed, OutOfRange, Observing, Conflict]),
        "print_envelope" => write(&[UnknownGrant, WrongStage, Observing]).with_keys(),
        "drill_envelope" => write(&[UnknownGrant, WrongStage, TargetUnready, Observing, Conflict]).with_keys(),
        "get_grant" => read(&[UnknownGrant]),
        "approve_grant" => write(&[UnknownGrant, OwnGrant, WrongStage, RoleNotAllowed, Observing]).with_policies(),
        "deny_grant" | "review_grant" => with_text(&[UnknownGrant, OwnGrant, WrongStage]),
        "end_grant" => with_text(&[UnknownGrant, WrongStage]),
        "reveal_grant" => write(&[UnknownGrant, NotTheRequester, AlreadyRevealed, WrongStage, Observing])
            .with_policies().with_keys(),

        "issue_lease" => with_text(&[UnknownIdentity, UnknownTarget, LeaseTooLong, TooManyLeases, LeaseBurst, Conflict])
            .and(NO_LEASE).with_policies().with_keys(),
        "renew_lease" => write(&[UnknownLease, UnknownIdentity, UnknownTarget, LeaseTooLong]).and(NO_LEASE).with_policies(),
        "end_leases" => with_text(&[UnknownLease, OutsideTask]),
        "start_task" => with_text(&[UnknownIdentity, UnknownTarget, UnknownTask, OutOfRange, AlreadyExists])
            .and(&[IdentityLocked, NotLeased, TaskOver, BeyondParent, OutsideTask]),
        "declare_task" => with_text(&[UnknownIdentity, UnknownTarget, OutOfRange, AlreadyExists])
            .and(&[IdentityLocked, NotLeased, OutsideTask]),
        "enter_step" => write(&[UnknownTask, UnknownIdentity, UnknownTarget, TooManyLeases, LeaseBurst, Conflict])
            .and(NO_LEASE).with_policies().with_keys(),
        "get_task_receipt" => read(&[UnknownTask]).with_keys(),
        "list_task_receipts" => read(&[UnknownIdentity]).with_keys(),
        "get_task_calls" => read(&[UnknownTask]),

        "start_job" => write(&[UnknownConsumer, UnknownJob, OutOfRange, AlreadyExists, NoSecret, RotationInFlight]),
        "renew_job" => write(&[UnknownConsumer, UnknownJob, NoSecret]),
        "end_job" => with_text(&[UnknownJob]),
        "list_jobs" => read(&[]),

        "list_approvals" => read(&[]),
        "approve_call" => write(&[UnknownApproval, ApprovalOver]),
        "deny_call" => with_text(&[UnknownApproval, ApprovalOver]),

        "lock_identity" => with_text(&[UnknownIdentity, InUse, Conflict]).with_policies(),
        "unlock_identity" => with_text(&[UnknownIdentity, NotLocked]),
        "review_identity" => write(&[UnknownIdentity, ReviewIncomplete, ReviewDateRequired]),
        "set_risk" => with_text(&[UnknownIdentity]),
        "get_reach" => read(&[UnknownIdentity]),
        "suggest_template" => read(&[UnknownTemplate, NoSuggestion]),
        "record_departure" => with_text(&[OwnerRequired, LastAdmin]),
        "close_finding" => with_text(&[UnknownFinding]),
        "simulate_policies" => read(&[UnknownPolicy]),

        "list_tokens" | "list_certificates" => read(&[TooLong]),
        "issue_token" => with_text(&[AlreadyExists, OutOfRange, ConsumerBinding, IdentityBinding, UnknownConsumer, UnknownIdentity]),
        "revoke_token" => with_text(&[UnknownToken, LastAdmin]),
        "renew_token" => write(&[]),
        "issue_certificate" => write(&[OutOfRange]).with_keys(),
        "renew_certificate" => write(&[]).with_keys(),

        "transfer_leader" | "permit_rejoin" | "promote_node" | "remove_node" | "revoke_certificate" =>
            with_text(&[UnknownNode, ClusterCannot]),
        "confirm_restore" => with_text(&[NotObserving]),
        "create_join_token" => with_text(&[OutOfRange, AlreadyExists]),
        "revoke_join_token" => with_text(&[UnknownToken, JoinToken]),
        "save_snapshot" => with_text(&[]).with_keys(),
        "collect_debug" => read(&[TextRequired, TooLong, UnknownNode]),

        "rotate_data_key" => with_text(&[KeyRotationInFlight, Conflict, StaleKey]).with_keys(),
        "rotate_root_key" => with_text(&[KeyRotationInFlight, KeyNotHeld, Conflict, StaleKey]).with_keys(),
        "finish_root_key" => with_text(&[KeyNotHeld, Conflict]),
        "rotate_signing_key" => with_text(&[Conflict, StaleKey]).with_keys(),

        "get_ledger" | "get_authorities" => read(&[]).with_keys(),
        "list_rotations" | "list_revocations" | "list_grants" | "list_leases" | "list_tasks" | "list_findings"
        | "list_join_tokens" | "list_audit_records" | "verify_audit" | "get_status" | "get_cluster"
        | "get_key_status" => read(&[]),
        _ => return Kind::ALL.into_iter().find_map(|kind| of_kind(name, kind)),
    })
}

fn of_kind(name: &str, kind: Kind) -> Option<Refusals> {
    let is_referred_to =
        matches!(kind, Kind::Identity | Kind::Target | Kind::Store | Kind::Credential | Kind::Consumer);
    match name.split_once('_')? {
        ("list", noun) if noun == kind.plural() => Some(Refusals::of_read(&[])),
        ("get", noun) if noun == kind.as_str() => Some(Refusals::of_read(&[kind.unknown()])),
        ("remove", noun) if noun == kind.as_str() => {
            Some(Refusals::of_write(&[kind.unknown()]).and(is_referred_to.then_some(InUse).as_slice()))
        }
        _ => None,
    }
}

#[derive(Default)]
pub(super) struct Refusals(BTreeSet<(StatusCode, String)>);

impl Refusals {
    /// The errors of every authenticated call, plus `codes`.
    pub(super) fn of_read(codes: &[Code]) -> Self {
        Self::default()
            .and(&[InvalidRequest, Unauthenticated, TokenDead, PermissionDenied])
            .with_error(&CallError::Overloaded(""))
            .with_error(&CallError::ShuttingDown)
            .with_error(&CallError::Internal(String::new()))
            .with_error(&ConsensusError::NoLeader.into())
            .and(codes)
    }

    /// The errors of every call that commits a change, plus `codes`.
    pub(super) fn of_write(codes: &[Code]) -> Self {
        Self::of_read(codes)
            .with_error(&ConsensusError::TooLarge(0).into())
            .with_error(&ConsensusError::Unsupported(String::new()).into())
            .with_error(&ConsensusError::DiskFull.into())
            .with_error(&ConsensusError::OutcomeUnknown.into())
    }

    /// Like [`Self::of_write`], for a call that requires a text such as a reason.
    pub(super) fn of_write_with_text(codes: &[Code]) -> Self {
        Self::of_write(codes).and(&[TextRequired])
    }

    /// The errors that the OpenAPI document defines once, as shared responses.
    pub(super) fn shared() -> Self {
        Self::of_write(&[]).with_body()
    }

    pub(super) fn and(self, codes: &[Code]) -> Self {
        codes.iter().fold(self, |all, code| all.with_error(&CallError::refused(*code, "")))
    }

    pub(super) fn with_body(self) -> Self {
        self.with(operation::body_too_long()).with(operation::incomplete_body(""))
    }

    /// Adds the error of calls that seal, unseal or sign something.
    pub(super) fn with_keys(self) -> Self {
        self.with_error(&CallError::Keys(String::new()))
    }

    pub(super) fn with(mut self, problem: Problem) -> Self {
        self.0.insert((problem.status(), problem.document().code));
        self
    }

    pub(super) fn by_status(self) -> BTreeMap<StatusCode, Vec<String>> {
        let mut statuses = BTreeMap::<_, Vec<_>>::new();
        for (status, code) in self.0 {
            statuses.entry(status).or_default().push(code);
        }
        statuses
    }

    fn with_policies(self) -> Self {
        self.and(&[DeniedByPolicy, PoliciesChanged])
    }

    fn with_error(self, error: &CallError) -> Self {
        self.with(error.to_status("").into())
    }
}
