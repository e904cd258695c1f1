//! Tracks each task's usage. The counters outlive the task's sessions, so reconnecting does not reset a limit. Each
//! review reports the usage at this gate and returns the usage at other gates.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use api::v1;
use tokio::time::Instant;

use crate::{
    config::{Callers, Limits},
    registry::Admitted,
    usage::Usage,
};

/// How long the usage of a task without a session is kept. After that, the cluster's total from the records applies.
const KEPT: Duration = Duration::from_secs(3600);
const TASKS: usize = 100_000;
/// How long a task is still reported after its last session. The cluster writes a counter only once a second.
const REPORTED_FOR: Duration = Duration::from_secs(5);
/// Maximum number of tasks in one review. With more, the least recently reported go first.
const REPORTED_TASKS: usize = 1_000;

#[derive(Default)]
pub(super) struct Tasks {
    /// Keyed by the cluster's limit key, with the time when each task last had a session.
    all: HashMap<String, (Arc<Usage>, Instant)>,
    /// The tasks at listeners with limits, keyed by usage id.
    shared: HashMap<u64, SharedUsage>,
}

struct SharedUsage {
    usage: Arc<Usage>,
    /// Identifies the task to the cluster, and proves that this gate admitted it.
    session: v1::GateSession,
    /// When that session was last seen open.
    seen: Instant,
    reported: Option<Instant>,
}

impl Tasks {
    pub fn of(&mut self, limit_key: String, now: Instant) -> Arc<Usage> {
        if self.all.len() >= TASKS {
            let mut seen: Vec<Instant> = self.all.values().map(|(_, seen)| *seen).collect();
            let (_, &mut median, _) = seen.select_nth_unstable(TASKS / 2);
            self.forget(now, |seen| seen <= median);
        }
        let entry = self.all.entry(limit_key).or_insert_with(|| (Arc::default(), now));
        entry.1 = now;
        Arc::clone(&entry.0)
    }

    /// Includes the session's task in reviews if its listener has limits. Callers with a fixed password are counted
    /// separately at each gate.
    pub fn share(&mut self, admitted: &Admitted, now: Instant) {
        let Admitted { wire, listener, usage, .. } = admitted;
        if listener.limits == Limits::default() || matches!(listener.callers, Callers::Password { .. }) {
            return;
        }
        let existing = self.shared.get(&usage.id);
        if existing.is_none_or(|it| it.seen < now) {
            let reported = existing.and_then(|it| it.reported);
            let shared = SharedUsage { usage: Arc::clone(usage), session: wire.clone(), seen: now, reported };
            self.shared.insert(usage.id, shared);
        }
    }

    /// Builds the next review's usage reports, for the tasks of open and recently ended sessions.
    pub fn report(&mut self, open: &[Arc<Admitted>], now: Instant) -> Vec<v1::TaskUseReport> {
        open.iter().for_each(|admitted| self.share(admitted, now));
        self.shared.retain(|_, it| it.reported.is_none_or(|at| at - it.seen < REPORTED_FOR));
        let mut due: Vec<&mut SharedUsage> = self.shared.values_mut().collect();
        due.sort_unstable_by_key(|it| it.reported);
        let report = |it: &mut SharedUsage| {
            it.reported = Some(now);
            let used = it.usage.local_usage(now);
            v1::TaskUseReport { session: Some(it.session.clone()), counter: it.usage.id, used: Some(used) }
        };
        due.into_iter().take(REPORTED_TASKS).map(report).collect()
    }

    /// Applies the usage at other gates, from the cluster's response to a report.
    pub fn learn(&self, elsewhere: &BTreeMap<u64, v1::LimitUse>, now: Instant) {
        for (id, used) in elsewhere {
            if let Some(shared) = self.shared.get(id) {
                shared.usage.set_remote_usage(*used, now);
            }
        }
    }

    pub fn sweep(&mut self, now: Instant) {
        self.forget(now, |seen| now - seen > KEPT);
    }

    fn forget(&mut self, now: Instant, is_old: impl Fn(Instant) -> bool) {
        self.all.retain(|_, (usage, seen)| {
            let is_in_use = Arc::strong_count(usage) > 1;
            if is_in_use {
                *seen = now;
            }
            is_in_use || !is_old(*seen)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{config::Listener, testing};

    #[test]
    fn usage_outlives_sessions_and_refused_requests_are_not_counted() {
        let limits = Limits { rows: Some(10), bytes: Some(100), ..Limits::default() };
        let listener = Listener { limits, ..testing::listener() };
        let (mut tasks, now) = (Tasks::default(), Instant::now());
        let rows = |rows| v1::LimitUse { rows, ..Default::default() };
        tasks.of("one".into(), now).raise_to(rows(4), now);
        tasks.of("one".into(), now).spend(&listener, 3, 30).unwrap();
        tasks.sweep(now);
        let usage = tasks.of("one".into(), now);
        usage.raise_to(rows(5), now);
        assert!(usage.spend(&listener, 4, 1).unwrap_err().message.contains("`limits.rows`"));
        assert!(usage.spend(&listener, 1, 71).unwrap_err().message.contains("`limits.bytes`"));
        usage.spend(&listener, 3, 0).unwrap();
        assert_eq!(
            usage.left(listener.limits, now),
            Limits { rows: Some(0), bytes: Some(70), ..Limits::default() }
        );
        assert_eq!(tasks.of("two".into(), now).left(listener.limits, now), listener.limits);

        tasks.sweep(now + KEPT * 2);
        assert_eq!(tasks.all.len(), 1, "only the one in use stays");
    }
}
