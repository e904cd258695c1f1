//! The error of a failed call, and its conversion to a gRPC status with a `google.rpc.ErrorInfo`. The reason in the
//! `ErrorInfo` is a stable code, and its metadata holds the remedy.

use std::collections::HashMap;

use cluster::NodeOperationError;
use document::FieldError;
use model::{
    outcome::CommandEffect,
    refusal::{Code, Refusal, names_cli_command},
};
use tonic::Status;
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::{consensus::ConsensusError, keys::KeyError};

/// The remedy that a workload gets in place of one that names a CLI command.
const WORKLOAD_REMEDY: &str = "check the request; if it is correct, contact the owner of this identity";
/// The domain of every `ErrorInfo`.
const ERROR_DOMAIN: &str = "revolve";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Refused by this node before the command reached the model, so this node must audit the refusal.
    #[error("{0}")]
    Refused(Refusal),
    /// Refused by the model, which has audited it.
    #[error("{0}")]
    RefusedByModel(Refusal),
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    #[error("this node has reached its limit of {0}")]
    Overloaded(&'static str),
    #[error("the reader was too slow; watch again from its last position")]
    ReaderTooSlow,
    #[error("events up to revision {starts_after} are no longer retained")]
    HistoryGone { starts_after: u64 },
    #[error("this node is shutting down")]
    ShuttingDown,
    /// A secret could not be sealed or opened.
    #[error("{0}")]
    Keys(String),
    /// The secret is not served for now, because it is unknown which value works. That is mostly so after a restore.
    #[error("{0}")]
    Withheld(String),
    /// The audit log or the ledger cannot be read.
    #[error("{0}")]
    History(String),
    /// A bug in Revolve.
    #[error("{0}")]
    Internal(String),
}

impl From<archive::HistoryError> for CallError {
    fn from(error: archive::HistoryError) -> Self {
        Self::History(error.to_string())
    }
}

impl CallError {
    pub fn refused(code: Code, message: impl Into<String>) -> Self {
        Self::Refused(Refusal::new(code, message))
    }

    pub(crate) fn unexpected_effect(effect: &CommandEffect) -> Self {
        Self::Internal(format!("unexpected result of the request: {effect:?}"))
    }

    /// Adjusts the error for a partly committed call, so that it does not claim that nothing was changed.
    pub(crate) fn after_partial_commit(self) -> Self {
        let claims_no_change = matches!(
            self,
            Self::Consensus(ConsensusError::NoLeader | ConsensusError::Stopped | ConsensusError::DiskFull)
        );
        if claims_no_change { Self::Consensus(ConsensusError::OutcomeUnknown) } else { self }
    }

    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Refused(refusal) | Self::RefusedByModel(refusal) => refusal.code.as_str(),
            // Clients handle both alike: they try another node, or try again later.
            Self::Consensus(ConsensusError::NoLeader | ConsensusError::AwaitingArchive) => "no_leader",
            Self::Consensus(ConsensusError::OutcomeUnknown) => "outcome_unknown",
            Self::Consensus(ConsensusError::TooLarge(_)) => Code::TooLong.as_str(),
            Self::Consensus(ConsensusError::Unsupported(_)) => "unsupported",
            Self::Consensus(ConsensusError::DiskFull) => "disk_full",
            Self::Consensus(ConsensusError::Stopped) | Self::ShuttingDown => "shutting_down",
            Self::Overloaded(_) => "overloaded",
            Self::ReaderTooSlow => "too_slow",
            Self::HistoryGone { .. } => "history_gone",
            Self::Keys(_) | Self::Withheld(_) => "key_unavailable",
            Self::History(_) | Self::Internal(_) => "internal",
        }
    }

    const fn remedy(&self) -> &'static str {
        match self {
            Self::Refused(refusal) | Self::RefusedByModel(refusal) => refusal.code.remedy(),
            Self::Consensus(ConsensusError::NoLeader) => {
                "nothing was changed; try again, and see `revolve cluster status` if the problem persists"
            }
            Self::Consensus(ConsensusError::AwaitingArchive) => {
                "repair the archive, whose error is in the node's log; or, if the disks were not rolled back \
                 and no restore has replaced this cluster, restart the nodes without `history.backup_days`"
            }
            Self::Consensus(ConsensusError::OutcomeUnknown) => {
                "check whether the request took effect before you retry it"
            }
            Self::Consensus(ConsensusError::TooLarge(_)) => Code::TooLong.remedy(),
            Self::Consensus(ConsensusError::Unsupported(_)) => {
                "finish the upgrade of all nodes, then try again"
            }
            Self::Consensus(ConsensusError::DiskFull) => {
                "nothing was changed; free space on the leader's disk, then try again"
            }
            Self::Consensus(ConsensusError::Stopped) | Self::ShuttingDown => {
                "nothing was changed; try another node"
            }
            Self::Overloaded(_) => "nothing was changed; try again later",
            Self::ReaderTooSlow => "watch again after the last revision that was received",
            Self::HistoryGone { .. } => "read the snapshot, and resume after its revision",
            Self::Keys(_) => "see the log of the node; `revolve server init` explains the root key",
            Self::Withheld(_) => "try again later; after a restore, see `revolve help restore`",
            Self::History(_) => "see `revolve help history`",
            Self::Internal(_) => "this is a bug; report it with the log of the node",
        }
    }

    fn grpc_code(&self) -> tonic::Code {
        match self {
            Self::Refused(refusal) | Self::RefusedByModel(refusal) => grpc_code(refusal.code),
            Self::Consensus(
                ConsensusError::NoLeader | ConsensusError::AwaitingArchive | ConsensusError::Stopped,
            )
            | Self::ShuttingDown
            | Self::Withheld(_)
            | Self::Keys(_) => tonic::Code::Unavailable,
            Self::Consensus(ConsensusError::OutcomeUnknown) => tonic::Code::Unknown,
            Self::Consensus(ConsensusError::TooLarge(_)) => tonic::Code::InvalidArgument,
            Self::Consensus(ConsensusError::Unsupported(_)) => tonic::Code::Unimplemented,
            Self::Consensus(ConsensusError::DiskFull) | Self::Overloaded(_) => tonic::Code::ResourceExhausted,
            Self::ReaderTooSlow => tonic::Code::Aborted,
            Self::HistoryGone { .. } => tonic::Code::OutOfRange,
            Self::History(_) | Self::Internal(_) => tonic::Code::Internal,
        }
    }

    /// `request_id` identifies the call in the node's log. It may be empty.
    pub fn to_status(&self, request_id: &str) -> Status {
        self.to_status_with_remedy(self.remedy(), request_id)
    }

    /// Like [`Self::to_status`], but hides remedies that name a CLI command, which a workload is not allowed to run.
    pub(crate) fn to_workload_status(&self, request_id: &str) -> Status {
        let remedy = self.remedy();
        self.to_status_with_remedy(
            if names_cli_command(remedy) { WORKLOAD_REMEDY } else { remedy },
            request_id,
        )
    }

    fn to_status_with_remedy(&self, remedy: &str, request_id: &str) -> Status {
        let mut metadata = HashMap::from([("remedy".to_owned(), remedy.to_owned())]);
        if !request_id.is_empty() {
            metadata.insert("request_id".to_owned(), request_id.to_owned());
        }
        let details = ErrorDetails::with_error_info(self.reason(), ERROR_DOMAIN, metadata);
        Status::with_error_details(self.grpc_code(), self.to_string(), details)
    }
}

impl From<Refusal> for CallError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<FieldError> for CallError {
    fn from(malformed: FieldError) -> Self {
        Self::Refused(malformed.into())
    }
}

impl From<KeyError> for CallError {
    fn from(error: KeyError) -> Self {
        Self::Keys(error.to_string())
    }
}

impl From<NodeOperationError> for CallError {
    fn from(error: NodeOperationError) -> Self {
        match error {
            NodeOperationError::NoLeader => Self::Consensus(ConsensusError::NoLeader),
            NodeOperationError::Unreachable(_) | NodeOperationError::Refused(_) => {
                Self::refused(Code::ClusterCannot, error.to_string())
            }
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "most refusals are failed preconditions")]
fn grpc_code(code: Code) -> tonic::Code {
    match code {
        Code::Unauthenticated | Code::TokenDead | Code::InvalidProof => tonic::Code::Unauthenticated,
        Code::PermissionDenied
        | Code::OwnGrant
        | Code::OwnWaiver
        | Code::NotTheRequester
        | Code::NotSubscribed
        | Code::NotLeased
        | Code::ReviewMissing
        | Code::ApproverRequired
        | Code::DeniedByPolicy
        | Code::OutsideStep
        | Code::OutsideTask
        | Code::BeyondParent
        | Code::JoinToken
        | Code::RootKeyDiffers => tonic::Code::PermissionDenied,
        _ if code.as_str().starts_with("unknown_") => tonic::Code::NotFound,
        Code::AlreadyExists => tonic::Code::AlreadyExists,
        Code::TextRequired
        | Code::TooLong
        | Code::OutOfRange
        | Code::OwnerRequired
        | Code::PurposeRequired
        | Code::WorkloadRequired
        | Code::EnvironmentRequired
        | Code::ReviewDateRequired
        | Code::SharedExceptionRequired
        | Code::InvalidTiming
        | Code::EmptySubscription
        | Code::InvalidRange
        | Code::DurationOutOfBounds
        | Code::ConsumerBinding
        | Code::IdentityBinding
        | Code::LeaseTooLong
        | Code::ExceptionRequired
        | Code::ReviewIncomplete
        | Code::InvalidRequest => tonic::Code::InvalidArgument,
        Code::Conflict | Code::PoliciesChanged => tonic::Code::Aborted,
        _ => tonic::Code::FailedPrecondition,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_carries_its_code_and_remedy() {
        for code in Code::ALL {
            let status = CallError::refused(*code, "no").to_status("");
            let info = status.get_details_error_info().unwrap();
            assert_eq!((info.reason.as_str(), info.domain.as_str()), (code.as_str(), ERROR_DOMAIN));
            assert_eq!(info.metadata["remedy"], code.remedy());
            assert_eq!(status.message(), "no");
            assert_ne!(status.code(), tonic::Code::Ok);
        }
    }

    #[test]
    fn retryable_and_ambiguous_failures_have_different_codes() {
        let status = |error: ConsensusError| CallError::from(error).to_status("");
        assert_eq!(status(ConsensusError::NoLeader).code(), tonic::Code::Unavailable);
        assert_eq!(status(ConsensusError::OutcomeUnknown).code(), tonic::Code::Unknown);
        let info = status(ConsensusError::OutcomeUnknown).get_details_error_info().unwrap();
        assert_eq!(info.reason, "outcome_unknown");
    }

    #[test]
    fn unknown_names_are_not_found_and_own_grants_are_forbidden() {
        for code in Code::ALL.iter().filter(|code| code.as_str().starts_with("unknown_")) {
            assert_eq!(grpc_code(*code), tonic::Code::NotFound);
        }
        assert_eq!(grpc_code(Code::OwnGrant), tonic::Code::PermissionDenied);
        assert_eq!(grpc_code(Code::Unauthenticated), tonic::Code::Unauthenticated);
        assert_eq!(grpc_code(Code::OwnerRequired), tonic::Code::InvalidArgument);
        assert_eq!(grpc_code(Code::LastAdmin), tonic::Code::FailedPrecondition);
    }
}
