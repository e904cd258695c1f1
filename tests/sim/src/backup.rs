//! A simulated archive for the continuous backup. It fails from time to time, and loses some of its responses.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use cluster::{
    CommittedLog, LoggedCommand,
    sim::{SimNode, time},
};
use futures::future::BoxFuture;
use model::{State, time::Time};
use reconcile::backup::{BackupArchive, HistoryError};

use crate::{check::Checker, rng::SeededRng, trace::lock};

/// The archive is down for the last seconds of each period.
const OUTAGE_PERIOD: Duration = Duration::from_secs(25);
const OUTAGE: Duration = Duration::from_secs(5);

pub(crate) struct SimArchive {
    pub(crate) node: SimNode,
    pub(crate) checker: Checker,
    pub(crate) rng: Arc<Mutex<SeededRng>>,
}

impl SimArchive {
    async fn send(&self, store: impl FnOnce()) -> Result<(), HistoryError> {
        let (latency, loses_response) = {
            let mut rng = lock(&self.rng);
            (rng.millis(5..=400), rng.permille(50))
        };
        time::sleep(latency).await;
        let is_down = time::elapsed().as_secs() % OUTAGE_PERIOD.as_secs()
            >= OUTAGE_PERIOD.saturating_sub(OUTAGE).as_secs();
        if is_down || self.node.is_dead() {
            self.checker.count_situation("archive-fails");
            return Err(failure("it is down"));
        }
        store();
        if loses_response { Err(failure("the response was lost")) } else { Ok(()) }
    }
}

fn failure(reason: &str) -> HistoryError {
    HistoryError::Storage { archive: "simulated".to_owned(), reason: reason.to_owned() }
}

impl BackupArchive for SimArchive {
    fn read_log(&self, after: Option<u64>) -> BoxFuture<'_, Result<CommittedLog, HistoryError>> {
        Box::pin(async move { self.node.committed_log(after).map_err(|error| failure(&error.to_string())) })
    }

    fn store_log<'a>(
        &'a self,
        state: &'a State,
        entries: (u64, u64),
        commands: Vec<LoggedCommand>,
    ) -> BoxFuture<'a, Result<u64, HistoryError>> {
        Box::pin(async move {
            self.send(|| self.checker.on_log_archived(entries, &commands, state)).await.map(|()| 1)
        })
    }

    fn store_full(&self, state: Arc<State>, applied: u64) -> BoxFuture<'_, Result<(), HistoryError>> {
        Box::pin(async move { self.send(|| self.checker.on_state_archived(applied, &state)).await })
    }

    /// These worlds have no second copy of the cluster. See `disaster` for those that do.
    fn send_heartbeat<'a>(&'a self, _: &'a State) -> BoxFuture<'a, Result<(), HistoryError>> {
        Box::pin(async { Ok(()) })
    }

    fn record_end<'a>(&'a self, _: &'a State, _: u64) -> BoxFuture<'a, Result<(), HistoryError>> {
        Box::pin(self.send(|| {}))
    }

    fn verify_and_prune(&self, _: Arc<State>, _: Time) -> BoxFuture<'_, Result<(), HistoryError>> {
        Box::pin(self.send(|| {}))
    }
}
