//! What a task has used. It outlives the task's sessions, so that connecting again does not lift a limit.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::time::Instant;

use super::lock;
use crate::{
    Cause, Refusal,
    config::{Callers, Limits, Listener},
};

/// How long the use of a task without a session is kept. After that, the cluster's sum of the records counts.
const KEPT: Duration = Duration::from_secs(3600);
const TASKS: usize = 100_000;
const MINUTE: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Requests that come within this time leave the minute together.
const GRAIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Usage(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    /// The day in UTC that the rows and bytes of a fixed password are of.
    day: u64,
    rows: u64,
    bytes: u64,
    /// Those of the last minute, by when they leave it, and their sum.
    requests: VecDeque<(Instant, u64)>,
    in_minute: u64,
}

/// By identity and task, with when each was last seen with a session.
#[derive(Default)]
pub(super) struct Tasks(HashMap<(String, String), (Arc<Usage>, Instant)>);

impl Usage {
    /// Other gates, and earlier runs of this one, have committed that much.
    pub fn raise_to(&self, rows: u64, bytes: u64) {
        let mut counts = lock(&self.0);
        (counts.rows, counts.bytes) = (counts.rows.max(rows), counts.bytes.max(bytes));
    }

    /// The task of a fixed password never ends, so its rows and bytes start afresh each day, as its run does.
    pub fn turn_day(&self, listener: &Listener, now_ms: u64) {
        let mut counts = lock(&self.0);
        if matches!(listener.callers, Callers::Password { .. }) && now_ms / DAY_MS > counts.day {
            (counts.day, counts.rows, counts.bytes) = (now_ms / DAY_MS, 0, 0);
        }
    }

    pub fn count_request(&self, listener: &Listener, now: Instant) -> Result<(), Refusal> {
        let Some(limit) = listener.limits.requests_per_minute else { return Ok(()) };
        let mut counts = lock(&self.0);
        counts.advance(now);
        if counts.in_minute >= limit {
            let wait = counts.requests.front().map_or(MINUTE, |(leaves, _)| *leaves - now);
            let message = format!(
                "the task has reached the limit of {limit} requests a minute (`limits.requestsPerMinute` of listener `{}`)",
                listener.name
            );
            return Err(Refusal::new(Cause::Limit, message, format!("ask again in {}s", wait.as_secs() + 1)));
        }
        counts.in_minute += 1;
        match counts.requests.back_mut() {
            Some((leaves, count)) if *leaves >= now + MINUTE => *count += 1,
            Some(_) | None => counts.requests.push_back((now + MINUTE + GRAIN, 1)),
        }
        Ok(())
    }

    pub fn spend(&self, listener: &Listener, rows: u64, bytes: u64) -> Result<(), Refusal> {
        let mut counts = lock(&self.0);
        let within = |unit: &str, limit: Option<u64>, used: u64, more: u64| match limit {
            Some(limit) if more > limit.saturating_sub(used) => Err(Refusal::new(
                Cause::Limit,
                format!(
                    "the task would pass the limit of {limit} {unit} (`limits.{unit}` of listener `{}`)",
                    listener.name
                ),
                "ask for less, or have the limit raised",
            )),
            Some(_) | None => Ok(used.saturating_add(more)),
        };
        let rows = within("rows", listener.limits.rows, counts.rows, rows)?;
        let bytes = within("bytes", listener.limits.bytes, counts.bytes, bytes)?;
        (counts.rows, counts.bytes) = (rows, bytes);
        Ok(())
    }

    pub fn left(&self, limits: Limits, now: Instant) -> Limits {
        let mut counts = lock(&self.0);
        counts.advance(now);
        let left = |limit: Option<u64>, used| limit.map(|limit| limit.saturating_sub(used));
        Limits {
            rows: left(limits.rows, counts.rows),
            bytes: left(limits.bytes, counts.bytes),
            requests_per_minute: left(limits.requests_per_minute, counts.in_minute),
        }
    }
}

impl Counts {
    fn advance(&mut self, now: Instant) {
        while let Some(&(_, count)) = self.requests.front().filter(|(leaves, _)| *leaves <= now) {
            self.in_minute -= count;
            self.requests.pop_front();
        }
    }
}

impl Tasks {
    pub fn of(&mut self, identity: &str, task: &str, now: Instant) -> Arc<Usage> {
        if self.0.len() >= TASKS {
            let mut seen: Vec<Instant> = self.0.values().map(|(_, seen)| *seen).collect();
            let (_, &mut median, _) = seen.select_nth_unstable(TASKS / 2);
            self.forget(now, |seen| seen <= median);
        }
        let entry =
            self.0.entry((identity.to_owned(), task.to_owned())).or_insert_with(|| (Arc::default(), now));
        entry.1 = now;
        Arc::clone(&entry.0)
    }

    pub fn sweep(&mut self, now: Instant) {
        self.forget(now, |seen| now - seen > KEPT);
    }

    fn forget(&mut self, now: Instant, is_old: impl Fn(Instant) -> bool) {
        self.0.retain(|_, (usage, seen)| {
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
    use crate::session::testing;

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
    fn what_a_task_has_used_outlives_its_sessions_and_a_refusal_uses_nothing() {
        let listener = listener(Limits { rows: Some(10), bytes: Some(100), ..Limits::default() });
        let (mut tasks, now) = (Tasks::default(), Instant::now());
        tasks.of("agent", "one", now).raise_to(4, 0);
        tasks.of("agent", "one", now).spend(&listener, 3, 30).unwrap();
        tasks.sweep(now);
        let usage = tasks.of("agent", "one", now);
        usage.raise_to(5, 0);
        assert!(usage.spend(&listener, 4, 1).unwrap_err().message.contains("`limits.rows`"));
        assert!(usage.spend(&listener, 1, 71).unwrap_err().message.contains("`limits.bytes`"));
        usage.spend(&listener, 3, 0).unwrap();
        assert_eq!(
            usage.left(listener.limits, now),
            Limits { rows: Some(0), bytes: Some(70), ..Limits::default() }
        );
        assert_eq!(tasks.of("agent", "two", now).left(listener.limits, now), listener.limits);
        assert_eq!(tasks.of("other", "one", now).left(listener.limits, now), listener.limits);

        tasks.sweep(now + KEPT * 2);
        assert_eq!(tasks.0.len(), 1, "only the one in use stays");
    }
}
