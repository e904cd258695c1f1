//! The errors that an operation can return. Statuses and codes come from the problem documents that a node sends.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;
use document::endpoint::Endpoint;
use model::refusal::Code::{self, *};
use node::{consensus::ConsensusError, error::CallError};

use crate::{feed, operation, problem::ProblemResponse};

#[derive(Default)]
pub(super) struct RefusalSet(BTreeSet<(StatusCode, String)>);

impl RefusalSet {
    pub(super) fn of_endpoint(endpoint: &Endpoint) -> Self {
        let mut refusals = if endpoint.commits {
            Self::for_write(&endpoint.errors)
        } else {
            Self::for_read(&endpoint.errors)
        };
        if endpoint.path == feed::FEED_PATH {
            refusals = refusals.with_error(&CallError::HistoryGone { starts_after: 0 });
        }
        if endpoint.uses_keys { refusals.with_key_errors() } else { refusals }
    }

    /// The errors of every authenticated call, plus `codes`.
    pub(super) fn for_read(codes: &[Code]) -> Self {
        Self::for_public_read(codes)
            .with_codes(&[InvalidRequest, Unauthenticated, TokenDead, PermissionDenied])
            .with_error(&CallError::Overloaded(""))
    }

    /// The errors of every linearizable read, plus `codes`.
    pub(super) fn for_public_read(codes: &[Code]) -> Self {
        Self::default()
            .with_error(&CallError::ShuttingDown)
            .with_error(&CallError::Internal(String::new()))
            .with_error(&ConsensusError::NoLeader.into())
            .with_codes(codes)
    }

    /// The errors of every call that commits a change, plus `codes`.
    pub(super) fn for_write(codes: &[Code]) -> Self {
        Self::for_read(codes)
            .with_error(&ConsensusError::TooLarge(0).into())
            .with_error(&ConsensusError::Unsupported(String::new()).into())
            .with_error(&ConsensusError::DiskFull.into())
            .with_error(&ConsensusError::OutcomeUnknown.into())
    }

    /// The errors that the OpenAPI document defines once, as shared responses.
    pub(super) fn shared() -> Self {
        Self::for_write(&[]).with_body_errors()
    }

    pub(super) fn with_codes(self, codes: &[Code]) -> Self {
        codes.iter().fold(self, |refusals, code| refusals.with_error(&CallError::refused(*code, "")))
    }

    pub(super) fn with_body_errors(self) -> Self {
        self.with_problem(operation::body_too_long()).with_problem(operation::incomplete_body(""))
    }

    /// Adds the error of calls that seal, unseal or sign something.
    pub(super) fn with_key_errors(self) -> Self {
        self.with_error(&CallError::Keys(String::new()))
    }

    pub(super) fn with_problem(mut self, problem: ProblemResponse) -> Self {
        self.0.insert((problem.status(), problem.into_document().code));
        self
    }

    pub(super) fn by_status(self) -> BTreeMap<StatusCode, Vec<String>> {
        let mut statuses = BTreeMap::<_, Vec<_>>::new();
        for (status, code) in self.0 {
            statuses.entry(status).or_default().push(code);
        }
        statuses
    }

    fn with_error(self, error: &CallError) -> Self {
        self.with_problem(error.to_status("").into())
    }
}
