//! Turns a report into calls of the admin service. Only digests and scrubbed text leave this module.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::v1::{self, admin_service_server::AdminService as _};
use axum::http::request::Parts;
use leak::{Report, ReportError};
use model::caps::{LEAK_CHECK_BATCH, LEAK_REPORT_BATCH};
use node::{
    error::CallError,
    service::{admin::AdminHandler, context::ServiceContext},
};
use tokio::sync::Semaphore;
use tonic::{Code, Request, metadata::MetadataMap};

use super::limits::report_too_large;
use crate::problem::ProblemResponse;

/// A parsed report needs much more memory than its text, so few may exist at a time.
static PARSED_REPORTS: Semaphore = Semaphore::const_new(2);

/// Checks and reports values with the permissions of an HTTP request.
pub struct LeakLookup<'a> {
    service: AdminHandler,
    head: &'a Parts,
}

pub struct CheckedReport {
    pub matches: Vec<MatchedValue>,
    /// The format of the report, such as `gitleaks`.
    pub source: &'static str,
    pub reason: String,
    /// Why a managed value in the report may have been missed.
    pub warnings: Vec<String>,
    /// Whether values outside the scope of the caller's token were ignored.
    pub is_scoped: bool,
}

pub struct MatchedValue {
    pub value: v1::ReportedValue,
    pub locations: leak::Locations,
    pub secrets: Vec<v1::LeakedSecret>,
}

impl<'a> LeakLookup<'a> {
    pub fn new(context: &Arc<ServiceContext>, head: &'a Parts) -> Self {
        Self { service: AdminHandler::new(Arc::clone(context)), head }
    }

    /// Looks up the values of the report that `parse` returns, and removes them from `reason`.
    pub async fn check(
        &self,
        reason: String,
        parse: impl FnOnce() -> Result<Report, ProblemResponse> + Send + 'static,
    ) -> Result<CheckedReport, ProblemResponse> {
        let permit = PARSED_REPORTS.acquire().await.expect("the semaphore is never closed");
        // The blocking tasks own the permit, because they continue if the client disconnects.
        let (report, permit) = run_blocking(move || parse().map(|report| (report, permit))).await??;
        let mut matched = BTreeMap::<usize, Vec<_>>::new();
        let (mut is_incomplete, mut is_scoped) = (false, false);
        for (batch, digests) in report.digests().chunks(LEAK_CHECK_BATCH).enumerate() {
            let message = v1::CheckLeaksRequest { digests: digests.iter().map(Vec::from).collect() };
            let response = self.service.check_leaks(service_request(self.head, message)).await?.into_inner();
            is_incomplete |= response.is_incomplete;
            is_scoped |= response.is_scoped;
            for found in response.matches {
                matched
                    .entry(batch * LEAK_CHECK_BATCH + found.index as usize)
                    .or_default()
                    .extend(found.secret);
            }
        }
        let incomplete = "some managed values have no fingerprint yet, so check again later";
        let warnings =
            report.warning().into_iter().chain(is_incomplete.then(|| incomplete.to_owned())).collect();
        run_blocking(move || {
            let _permit = permit;
            let scrubber = report.scrubber(matched.keys().copied());
            let matches = matched.into_iter().map(|(index, secrets)| {
                let value = v1::ReportedValue {
                    digest: report.digests()[index].into(),
                    location: scrubber.location(index),
                    leaked_at_ms: report.leaked_at_ms(index).unwrap_or_default(),
                };
                MatchedValue { value, locations: scrubber.locations(&[index]), secrets }
            });
            let (source, reason) = (report.source(), scrubber.scrub(&reason));
            CheckedReport { matches: matches.collect(), source, reason, warnings, is_scoped }
        })
        .await
    }

    /// Opens the incidents of the matches. An empty `action` applies each credential's policy.
    pub async fn report(
        &self,
        checked: &CheckedReport,
        action: &str,
    ) -> Result<Vec<v1::Leak>, ProblemResponse> {
        let (mut leaks, mut denied) = (Vec::new(), None);
        for batch in checked.matches.chunks(LEAK_REPORT_BATCH) {
            let message = v1::ReportLeaksRequest {
                values: batch.iter().map(|matched| matched.value.clone()).collect(),
                action: action.to_owned(),
                source: checked.source.to_owned(),
                reason: checked.reason.clone(),
                incident: None,
            };
            match self.service.report_leaks(service_request(self.head, message)).await {
                Ok(response) => leaks.extend(response.into_inner().leaks),
                // A value that the caller may not revoke must not keep those in later batches working.
                Err(status) if status.code() == Code::PermissionDenied => denied = denied.or(Some(status)),
                Err(status) => return Err(status.into()),
            }
        }
        // Several values can belong to one secret.
        let mut seen = BTreeSet::new();
        leaks.retain(|leak| seen.insert(leak.id.clone()));
        denied.map_or(Ok(leaks), |status| Err(status.into()))
    }
}

impl From<ReportError> for ProblemResponse {
    fn from(error: ReportError) -> Self {
        let detail = error.to_string();
        if error.is_too_large() { report_too_large(detail) } else { Self::malformed(detail) }
            .with_remedy(error.next_step())
    }
}

pub(super) fn service_request<M>(head: &Parts, message: M) -> Request<M> {
    Request::from_parts(MetadataMap::from_headers(head.headers.clone()), head.extensions.clone(), message)
}

/// The error omits the message of a panic, which may quote the input.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ProblemResponse> {
    let failed = |_| CallError::Internal("failed to read the report".to_owned()).to_status("").into();
    tokio::task::spawn_blocking(work).await.map_err(failed)
}
