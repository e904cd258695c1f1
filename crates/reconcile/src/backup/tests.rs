use std::sync::Mutex;

use model::restore::BackupPoint;

use super::*;

/// An archive that has no room for a full backup.
#[derive(Default)]
struct FullArchive {
    is_damaged: bool,
    cutoffs: Mutex<Vec<Time>>,
}

fn no_space<T: Send + 'static>() -> BoxFuture<'static, Result<T, HistoryError>> {
    Box::pin(async { Err(HistoryError::Storage { archive: "test".into(), reason: "no space".into() }) })
}

impl BackupArchive for FullArchive {
    fn read_log(&self, _: Option<u64>) -> BoxFuture<'_, Result<CommittedLog, HistoryError>> {
        Box::pin(async { Ok(CommittedLog { state: Arc::default(), applied: 1, commands: None }) })
    }

    fn store_log<'a>(
        &'a self,
        _: &'a State,
        _: (u64, u64),
        _: Vec<LoggedCommand>,
    ) -> BoxFuture<'a, Result<u64, HistoryError>> {
        no_space()
    }

    fn store_full(&self, _: Arc<State>, _: u64) -> BoxFuture<'_, Result<(), HistoryError>> {
        no_space()
    }

    fn send_heartbeat<'a>(&'a self, _: &'a State) -> BoxFuture<'a, Result<(), HistoryError>> {
        no_space()
    }

    fn record_end<'a>(&'a self, _: &'a State, _: u64) -> BoxFuture<'a, Result<(), HistoryError>> {
        no_space()
    }

    fn verify_and_prune(&self, _: Arc<State>, cutoff: Time) -> BoxFuture<'_, Result<(), HistoryError>> {
        self.cutoffs.lock().unwrap().push(cutoff);
        let verified = if self.is_damaged { Err(HistoryError::LogMissing { after: 1 }) } else { Ok(()) };
        Box::pin(async move { verified })
    }
}

#[tokio::test]
async fn an_archive_without_room_for_a_full_backup_is_still_verified_and_pruned() {
    let day = |days| Time(Span::days(days).0);
    let progress = BackupProgress {
        full: Some(BackupPoint { at: day(10), ..BackupPoint::default() }),
        upkeep_problem: Some((day(11), "no space".to_owned())),
        ..BackupProgress::default()
    };
    let state = Arc::new(State::default());
    for (now, is_damaged, pruned_until) in [(12, false, 7), (20, false, 10), (12, true, 7)] {
        let archive = FullArchive { is_damaged, ..FullArchive::default() };
        let error = next_upkeep(&archive, &state, &progress, Span::days(5), day(now)).await.unwrap_err();
        assert_eq!(error.is_damage(), is_damaged, "{error}");
        assert_eq!(*archive.cutoffs.lock().unwrap(), [day(pruned_until)]);
    }
}
