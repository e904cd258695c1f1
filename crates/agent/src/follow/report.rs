//! Reports the instance's state to the cluster, and asks whether it may restart.

use std::time::Duration;

use revolve_client::{
    Client, Error,
    proto::{InstanceState, ReportStateRequest, ReportStateResponse},
};
use tokio::time::{Instant, timeout};

use super::{FeedFollower, ValueSink, install::needs_new_client, sanitize_detail};
use crate::decision::{ValueProgress, state_of};

/// How often the state is reported while it may change, or while other instances depend on it.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(5);
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// An application that has served counts as down when its check has failed for this long.
const DOWN_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct ReportProgress {
    pub last_response: ReportStateResponse,
    pub next_at: Option<Instant>,
    checked_at: Option<Instant>,
    /// How long the last repeated check took, if it passed.
    check_took: Option<Duration>,
    /// Since when the repeated check has failed.
    failing_since: Option<Instant>,
    /// Whether the application was allowed to restart, and has not served since.
    pub is_restarting: bool,
    pub has_served: bool,
}

impl<H: ValueSink> FeedFollower<H> {
    /// Returns those of the `outdated` credentials that may be installed now. An error never counts as permission.
    pub(super) async fn ask_to_restart(
        &mut self,
        client: &Client,
        outdated: &[String],
    ) -> Result<Vec<String>, Error> {
        // The waiting credentials set the time of the next request.
        self.reports.next_at = None;
        let request = async {
            let response = self.report_state(client, true, REPORT_TIMEOUT).await?;
            if response.has_budget || self.sink.may_finish_soon() {
                return Ok(if response.may_restart { outdated.to_vec() } else { Vec::new() });
            }
            // Below feature level 6 there is no restart budget, and instances take turns to restart for each event.
            for name in outdated {
                let revision = self.announcements.get(name).map_or(self.cursor, |it| it.revisions.1);
                if client.take_turn(&self.options.instance, revision).await? {
                    return Ok(vec![name.clone()]);
                }
            }
            Ok::<_, Error>(Vec::new())
        };
        match request.await {
            Err(error) if !needs_new_client(&error) => {
                log_failure(&error);
                Ok(Vec::new())
            }
            result => result,
        }
    }

    /// A report that fails is repeated later. Until then, the cluster does not count on this instance.
    pub(super) async fn try_report_state(&mut self, client: &Client, limit: Duration) {
        if self.is_known_instance()
            && let Err(error) = self.report_state(client, false, limit).await
        {
            self.reports.next_at = Some(Instant::now() + RETRY_DELAY);
            log_failure(&error);
        }
    }

    /// Reports how the program has exited.
    pub(super) async fn report_exit(
        &self,
        client: &Client,
        state: InstanceState,
        problem: &str,
    ) -> Result<ReportStateResponse, Error> {
        let mut request =
            ReportStateRequest { problem: sanitize_detail(problem), ..self.build_report(state) };
        let response = client.report_state(request.clone()).await?;
        // The sequence number was outdated.
        if response.has_budget && !response.accepted {
            request.sequence = response.sequence;
            return client.report_state(request).await;
        }
        Ok(response)
    }

    async fn report_state(
        &mut self,
        client: &Client,
        wants_restart: bool,
        limit: Duration,
    ) -> Result<ReportStateResponse, Error> {
        // After an event or a new connection, the first report is rejected and returns the sequence number for the second.
        for _ in 0..2 {
            let state = self.observe_state().await;
            let wants_restart =
                wants_restart && state != InstanceState::Unspecified && !self.sink.may_finish_soon();
            let request = ReportStateRequest { wants_restart, ..self.build_report(state) };
            let timed_out = |_| Error::Unknown { message: format!("no response within {limit:?}") };
            let response = timeout(limit, client.report_state(request)).await.map_err(timed_out)??;
            let is_done = response.accepted || !response.has_budget;
            let is_steady = is_done && !response.is_relied_on && state != InstanceState::Starting;
            self.reports.next_at = (!is_steady).then(|| Instant::now() + REPORT_INTERVAL);
            self.reports.has_served |= state == InstanceState::Serving;
            self.reports.is_restarting &= state != InstanceState::Serving;
            self.reports.is_restarting |= response.may_restart;
            self.reports.last_response = response;
            if is_done {
                break;
            }
        }
        Ok(self.reports.last_response.clone())
    }

    async fn observe_state(&mut self) -> InstanceState {
        self.sink.observe_sockets(self.reports.last_response.should_listen);
        let values =
            Vec::from_iter(self.credentials.iter().map(|(name, pending)| self.held_value(name, pending)));
        let (state, reports) = (state_of(&values), &mut self.reports);
        if *self.is_stopping.borrow() {
            return InstanceState::Unspecified;
        }
        let fails_check =
            self.overlap.is_failing() || self.credentials.values().any(|it| it.fails_confirmation);
        if state == InstanceState::Serving && fails_check {
            reports.failing_since = None;
            return InstanceState::Down;
        }
        if state != InstanceState::Serving || reports.is_restarting || !reports.last_response.is_relied_on {
            reports.failing_since = None;
            return state;
        }
        // The application may have died since it passed its check, and another instance may be about to restart.
        if reports.checked_at.is_none_or(|at| at.elapsed() >= RECHECK_INTERVAL) {
            // While a check hangs, the cluster relies on the last report, so allow about twice the time of the last check.
            let limit = reports.check_took.take().map_or(Duration::MAX, |took| 2 * took + RECHECK_INTERVAL);
            let started = Instant::now();
            if timeout(limit, self.sink.passes_checks()).await == Ok(true) {
                reports.check_took = Some(started.elapsed());
                reports.failing_since = None;
            } else if reports.failing_since.is_none() {
                tracing::warn!(
                    "the application no longer passes its check, so no other instance is restarted"
                );
                reports.failing_since = Some(Instant::now());
            }
            reports.checked_at = Some(Instant::now());
        }
        match reports.failing_since {
            None => state,
            Some(since) if since.elapsed() < DOWN_AFTER => InstanceState::Unspecified,
            Some(_) => InstanceState::Down,
        }
    }

    fn build_report(&self, state: InstanceState) -> ReportStateRequest {
        let mut credentials = self.credentials.iter();
        let unusable =
            credentials.find(|(name, it)| self.held_value(name, it).progress == ValueProgress::Unusable);
        let problem = match unusable {
            _ if state != InstanceState::Down => String::new(),
            Some((name, pending)) => {
                pending.failure.clone().unwrap_or_else(|| format!("it has no value of `{name}`"))
            }
            None if self.overlap.is_failing() => self.overlap.problem.clone(),
            None => "it no longer passes its check".to_owned(),
        };
        let version = |name: &String| Some((name.clone(), self.sink.installed(name)?.version));
        ReportStateRequest {
            dropped_keys: Vec::new(),
            instance: self.options.instance.clone(),
            sequence: self.reports.last_response.sequence,
            state: state.into(),
            wants_restart: false,
            versions: self.credentials.keys().filter_map(version).collect(),
            problem: sanitize_detail(&problem),
            listens: self.sink.has_listened(),
        }
    }
}

fn log_failure(error: &Error) {
    // The feed has these failures too, and reports them.
    if error.is_transient() || needs_new_client(error) {
        tracing::debug!(%error, "failed to report the instance's state; will retry");
    } else {
        tracing::warn!(%error, "failed to report the instance's state; will retry");
    }
}
