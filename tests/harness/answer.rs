//! Retries requests to a cluster that may be electing a leader. It does not respond during that time, and retrying is harmless.

use std::fmt::Display;
use std::time::Duration;

use revolve_client::Error;

use crate::eventually;

/// Retries `request` until the cluster responds. A refusal counts as a response.
///
/// # Panics
///
/// If the cluster does not respond before `within` has passed.
pub async fn retry_until_response<T>(
    what: impl Display,
    within: Duration,
    mut request: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    eventually(what, within, async || match request().await {
        Err(error) if error.is_transient() => Err(error.to_string()),
        response => Ok(response),
    })
    .await
}

/// Like [`retry_until_response`], for a request that must succeed.
///
/// # Panics
///
/// If the cluster refuses the request, or does not respond before `within` has passed.
pub async fn retry_expecting_success<T>(
    what: impl Display,
    within: Duration,
    request: impl AsyncFnMut() -> Result<T, Error>,
) -> T {
    let response = retry_until_response(&what, within, request).await;
    response.unwrap_or_else(|error| panic!("{what}: {error:?}"))
}

/// The code with which a call was refused.
///
/// # Panics
///
/// If the call succeeded, or failed for another reason.
pub fn refusal_code<T: std::fmt::Debug>(result: Result<T, revolve_client::Error>) -> String {
    let error = result.expect_err("the call must be refused");
    error.refused().unwrap_or_else(|| panic!("not refused: {error:?}")).code.clone()
}
