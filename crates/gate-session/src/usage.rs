//! Tracks each task's usage. The counters outlive the task's sessions, so reconnecting does not reset a limit. Each
//! review reports the usage at this gate and returns the usage at other gates.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use api::v1;
use gate_policy::{Cause, Refusal};
use tokio::time::Instant;

use crate::{
    config::{Callers, Limits, Listener},
    lock,
    registry::Admitted,
};

/// How long the usage of a task without a session is kept. After that, the cluster's total from the records applies.
const KEPT: Duration = Duration::from_secs(3600);
const TASKS: usize = 100_000;
const MINUTE: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Requests within this interval share a bucket, and leave the one-minute window together.
const GRAIN: Duration = Duration::from_secs(1);
/// How long a task is still reported after its last session. The cluster writes a counter only once a second.
const REPORTED_FOR: Duration = Duration::from_secs(5);
/// Maximum number of tasks in one review. With more, the least recently reported go first.
const REPORTED_TASKS: usize = 1_000;

pub(super) struct Usage {
    /// Distinguishes these counters from those of other gates and of earlier runs of this gate.
    id: u64,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    /// For a fixed password, the UTC day that `rows` and `bytes` belong to.
    day: u64,
    rows: u64,
    bytes: u64,
    /// The last minute's requests as buckets of expiry time and count, followed by their sum.
    requests: VecDeque<(Instant, u64)>,
    in_minute: u64,
    /// The usage at other gates and in earlier runs of this gate, and when the cluster last reported it.
    elsewhere: v1::LimitUse,
    elsewhere_at: Option<Instant>,
}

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

impl Default for Usage {
    fn default() -> Self {
        Self { id: rand::random::<u64>().max(1), counts: Mutex::default() }
    }
}

impl Usage {
    /// Applies the cluster's total for all gates, including this one.
    pub fn raise_to(&self, total: v1::LimitUse, now: Instant) {
        let mut counts = lock(&self.counts);
        let own = counts.own(now);
        let elsewhere = v1::LimitUse {
            rows: total.rows.saturating_sub(own.rows),
            bytes: total.bytes.saturating_sub(own.bytes),
            requests: total.requests.saturating_sub(own.requests).max(counts.elsewhere.requests),
        };
        counts.learn(elsewhere, now);
    }

    /// The task of a fixed password never ends, so its row and byte counters reset each day, when its next run starts.
    pub fn turn_day(&self, listener: &Listener, now_ms: u64) {
        let mut counts = lock(&self.counts);
        if matches!(listener.callers, Callers::Password { .. }) && now_ms / DAY_MS > counts.day {
            (counts.day, counts.rows, counts.bytes) = (now_ms / DAY_MS, 0, 0);
        }
    }

    pub fn count_request(&self, listener: &Listener, now: Instant) -> Result<(), Refusal> {
        let Some(limit) = listener.limits.requests_per_minute else { return Ok(()) };
        let mut counts = lock(&self.counts);
        counts.advance(now);
        if counts.in_minute.saturating_add(counts.elsewhere.requests) >= limit {
            let wait = counts.requests.front().map_or(MINUTE, |(expires_at, _)| *expires_at - now);
            let message = format!(
                "the task has reached the limit of {limit} requests a minute (`limits.requestsPerMinute` of listener `{}`)",
                listener.name
            );
            return Err(Refusal::new(Cause::Limit, message, format!("try again in {}s", wait.as_secs() + 1)));
        }
        counts.in_minute += 1;
        match counts.requests.back_mut() {
            Some((expires_at, count)) if *expires_at >= now + MINUTE => *count += 1,
            Some(_) | None => counts.requests.push_back((now + MINUTE + GRAIN, 1)),
        }
        Ok(())
    }

    pub fn spend(&self, listener: &Listener, rows: u64, bytes: u64) -> Result<(), Refusal> {
        let mut counts = lock(&self.counts);
        let within = |unit: &str, limit: Option<u64>, used: u64, elsewhere: u64, more: u64| match limit {
            Some(limit) if more > limit.saturating_sub(used).saturating_sub(elsewhere) => Err(Refusal::new(
                Cause::Limit,
                format!(
                    "the task would exceed the limit of {limit} {unit} (`limits.{unit}` of listener `{}`)",
                    listener.name
                ),
                "request less data, or have the limit raised",
            )),
            Some(_) | None => Ok(used.saturating_add(more)),
        };
        let rows = within("rows", listener.limits.rows, counts.rows, counts.elsewhere.rows, rows)?;
        let bytes = within("bytes", listener.limits.bytes, counts.bytes, counts.elsewhere.bytes, bytes)?;
        (counts.rows, counts.bytes) = (rows, bytes);
        Ok(())
    }

    pub fn left(&self, limits: Limits, now: Instant) -> Limits {
        let mut counts = lock(&self.counts);
        counts.advance(now);
        let remaining = |limit: Option<u64>, used, elsewhere| {
            limit.map(|it| it.saturating_sub(used).saturating_sub(elsewhere))
        };
        Limits {
            rows: remaining(limits.rows, counts.rows, counts.elsewhere.rows),
            bytes: remaining(limits.bytes, counts.bytes, counts.elsewhere.bytes),
            requests_per_minute: remaining(
                limits.requests_per_minute,
                counts.in_minute,
                counts.elsewhere.requests,
            ),
        }
    }
}

impl Counts {
    fn advance(&mut self, now: Instant) {
        while let Some(&(_, count)) = self.requests.front().filter(|(expires_at, _)| *expires_at <= now) {
            self.in_minute -= count;
            self.requests.pop_front();
        }
        if self.elsewhere_at.is_some_and(|at| now - at >= MINUTE) {
            self.elsewhere.requests = 0;
        }
    }

    fn own(&mut self, now: Instant) -> v1::LimitUse {
        self.advance(now);
        v1::LimitUse { rows: self.rows, bytes: self.bytes, requests: self.in_minute }
    }

    fn learn(&mut self, elsewhere: v1::LimitUse, now: Instant) {
        let (rows, bytes) =
            (self.elsewhere.rows.max(elsewhere.rows), self.elsewhere.bytes.max(elsewhere.bytes));
        (self.elsewhere, self.elsewhere_at) = (v1::LimitUse { rows, bytes, ..elsewhere }, Some(now));
    }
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
            let used = lock(&it.usage.counts).own(now);
            v1::TaskUseReport { session: Some(it.session.clone()), counter: it.usage.id, used: Some(used) }
        };
        due.into_iter().take(REPORTED_TASKS).map(report).collect()
    }

    /// Applies the usage at other gates, from the cluster's response to a report.
    pub fn learn(&self, elsewhere: &BTreeMap<u64, v1::LimitUse>, now: Instant) {
        for (id, used) in elsewhere {
            if let Some(shared) = self.shared.get(id) {
                lock(&shared.usage.counts).learn(*used, now);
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
    use crate::testing;

    fn listener(limits: Limits) -> Listener {
        Listener { limits, ..testing::listener() }
    }

    #[test]
    fn no_minute_has_more_requests_than_the_limit() {
        let listener = listener(Limits { requests_per_minute: Some(10), ..Limits::default() });
        let (usage, mut passed, mut now) = (Usage::default(), Vec::new(), Instant::now());
        for _ in 0..1000 {
            if usage.count_request(&listener, now).is_ok() {
                passed.push(now);
            }
            now += Duration::from_millis(300);
        }
        assert_eq!(passed.len(), 50);
        assert!(passed.windows(11).all(|eleven| eleven[10] - eleven[0] >= MINUTE));
        assert!(usage.count_request(&listener, now).unwrap_err().message.contains("10 requests a minute"));
    }

    #[test]
    fn usage_outlives_sessions_and_refused_requests_are_not_counted() {
        let listener = listener(Limits { rows: Some(10), bytes: Some(100), ..Limits::default() });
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

    #[test]
    fn use_at_other_gates_counts_and_their_requests_expire() {
        let listener = listener(Limits { rows: Some(10), bytes: None, requests_per_minute: Some(3) });
        let (usage, now) = (Usage::default(), Instant::now());
        usage.spend(&listener, 2, 0).unwrap();
        lock(&usage.counts).learn(v1::LimitUse { rows: 7, bytes: 0, requests: 2 }, now);
        assert!(usage.spend(&listener, 2, 0).is_err());
        usage.count_request(&listener, now).unwrap();
        assert!(usage.count_request(&listener, now).is_err());
        assert_eq!(lock(&usage.counts).own(now), v1::LimitUse { rows: 2, bytes: 0, requests: 1 });
        let left = usage.left(listener.limits, now + MINUTE * 2);
        assert_eq!((left.rows, left.requests_per_minute), (Some(1), Some(3)));
    }
}
