//! Caches authorization decisions for statements, because Cedar takes far longer than a short query does.

use std::{
    collections::HashMap,
    sync::{Mutex, PoisonError},
};

use crate::Refusal;

/// Sharding keeps sessions on different threads from contending for one lock.
const SHARDS: usize = 16;
/// A full shard is cleared.
const MAX_ENTRIES_PER_SHARD: usize = 2_048;

/// The session, the statement, and whether the statement's database is the default one, which can change.
type DecisionKey = (u64, u64, bool);

struct CachedDecision {
    second: u64,
    refusal: Option<Box<Refusal>>,
}

#[derive(Default)]
pub(super) struct DecisionCache([Mutex<HashMap<DecisionKey, CachedDecision>>; SHARDS]);

impl DecisionCache {
    /// Returns the cached decision, or computes it. A decision is valid only during the `second` in which it was made.
    pub(super) fn get_or_authorize(
        &self,
        key: DecisionKey,
        second: u64,
        authorize: impl FnOnce() -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let shard = &self.0[usize::from((key.0 ^ key.1).to_le_bytes()[0]) % SHARDS];
        let lock = || shard.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = lock().get(&key).filter(|cached| cached.second == second) {
            return cached.refusal.as_deref().cloned().map_or(Ok(()), Err);
        }
        let outcome = authorize();
        let mut decisions = lock();
        if decisions.len() >= MAX_ENTRIES_PER_SHARD {
            decisions.clear();
        }
        decisions.insert(key, CachedDecision { second, refusal: outcome.clone().err().map(Box::new) });
        outcome
    }
}

/// Caches one value for each session.
pub(super) struct SessionCache<T>([Mutex<HashMap<u64, T>>; SHARDS]);

impl<T> Default for SessionCache<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T: Clone> SessionCache<T> {
    pub(super) fn get_or_compute(&self, session: u64, compute: impl FnOnce() -> T) -> T {
        let shard = &self.0[usize::from(session.to_le_bytes()[0]) % SHARDS];
        let mut values = shard.lock().unwrap_or_else(PoisonError::into_inner);
        if values.len() >= MAX_ENTRIES_PER_SHARD {
            values.clear();
        }
        values.entry(session).or_insert_with(compute).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decisions_are_cached_by_session_statement_and_second_within_a_bound() {
        let decisions = DecisionCache::default();
        let is_evaluated = |(session, statement), second| {
            let mut is_evaluated = false;
            let authorize = || {
                is_evaluated = true;
                Ok(())
            };
            decisions.get_or_authorize((session, statement, true), second, authorize).unwrap();
            is_evaluated
        };
        let lookups = [((1, 2), 0), ((1, 2), 0), ((2, 1), 0), ((1, 3), 0), ((1, 2), 1)];
        assert_eq!(lookups.map(|(key, second)| is_evaluated(key, second)), [true, false, true, true, true]);
        assert!((0..50_000).all(|statement| is_evaluated((9, statement), 0)));
        assert!(decisions.0.iter().all(|shard| shard.lock().unwrap().len() <= MAX_ENTRIES_PER_SHARD));
    }
}
