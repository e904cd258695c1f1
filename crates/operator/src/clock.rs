//! The API server's clock. It stamps the changes from which a rollout's waits are measured, so it has to end them too.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use axum::http::{Request, header::DATE};
use k8s_openapi::jiff::{Timestamp, fmt::rfc2822::DateTimeParser};
use kube::client::Body;

const MAX_READING_AGE: Duration = Duration::from_secs(60);

/// Holds the `Date` of a response, and when that arrived.
#[derive(Default)]
pub struct ApiServerClock(Mutex<Option<(Timestamp, Instant)>>);

impl ApiServerClock {
    /// Reads the clock, unless that was done recently.
    pub async fn refresh(&self, kube: &kube::Client) -> kube::Result<()> {
        let last = *self.reading();
        if last.is_some_and(|(_, read_at)| read_at.elapsed() < MAX_READING_AGE) {
            return Ok(());
        }
        let request = Request::get("/version").body(Body::empty()).map_err(kube::Error::HttpError)?;
        let response = kube.send(request).await?;
        let header = response.headers().get(DATE);
        let date = header.and_then(|it| DateTimeParser::new().parse_timestamp(it.as_bytes()).ok());
        let date = date.unwrap_or_else(|| {
            tracing::warn!(
                "the API server's response has no valid `Date`; timing rollouts by this host's clock"
            );
            Timestamp::now()
        });
        *self.reading() = Some((date, Instant::now()));
        Ok(())
    }

    /// Up to a second behind, because `Date` has whole seconds. Before the first reading, it is the time of this host.
    pub fn now(&self) -> Timestamp {
        let last = *self.reading();
        last.map_or_else(Timestamp::now, |(date, read_at)| date + read_at.elapsed())
    }

    fn reading(&self) -> MutexGuard<'_, Option<(Timestamp, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
