//! Remembers verdicts on statements, because Cedar takes far longer than a short query does.

use std::{
    collections::HashMap,
    sync::{Mutex, PoisonError},
};

use crate::Refusal;

/// Sessions on different threads seldom wait for the same lock.
const SHARDS: usize = 16;
/// A full shard is emptied.
const VERDICTS_OF_SHARD: usize = 2_048;

/// The session, the statement, and whether the statement's database is the default one, which can change.
type Key = (u64, u64, bool);

struct Verdict {
    second: u64,
    refusal: Option<Box<Refusal>>,
}

#[derive(Default)]
pub(super) struct Verdicts([Mutex<HashMap<Key, Verdict>>; SHARDS]);

impl Verdicts {
    /// A verdict holds only for the `second` of which it is.
    pub(super) fn get_or_judge(
        &self,
        key: Key,
        second: u64,
        judge: impl FnOnce() -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let shard = &self.0[usize::from((key.0 ^ key.1).to_le_bytes()[0]) % SHARDS];
        let lock = || shard.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = lock().get(&key).filter(|it| it.second == second) {
            return known.refusal.as_deref().cloned().map_or(Ok(()), Err);
        }
        let outcome = judge();
        let mut verdicts = lock();
        if verdicts.len() >= VERDICTS_OF_SHARD {
            verdicts.clear();
        }
        verdicts.insert(key, Verdict { second, refusal: outcome.clone().err().map(Box::new) });
        outcome
    }
}

/// One value for each session.
pub(super) struct SessionCache<T>([Mutex<HashMap<u64, T>>; SHARDS]);

impl<T> Default for SessionCache<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T: Clone> SessionCache<T> {
    pub(super) fn get_or_find(&self, session: u64, find: impl FnOnce() -> T) -> T {
        let shard = &self.0[usize::from(session.to_le_bytes()[0]) % SHARDS];
        let mut values = shard.lock().unwrap_or_else(PoisonError::into_inner);
        if values.len() >= VERDICTS_OF_SHARD {
            values.clear();
        }
        values.entry(session).or_insert_with(find).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_is_kept_for_its_session_statement_and_second_and_few_are_kept() {
        let verdicts = Verdicts::default();
        let is_judged = |(session, statement), second| {
            let mut is_judged = false;
            let judge = || {
                is_judged = true;
                Ok(())
            };
            verdicts.get_or_judge((session, statement, true), second, judge).unwrap();
            is_judged
        };
        let asked = [((1, 2), 0), ((1, 2), 0), ((2, 1), 0), ((1, 3), 0), ((1, 2), 1)];
        assert_eq!(asked.map(|(key, second)| is_judged(key, second)), [true, false, true, true, true]);
        assert!((0..50_000).all(|statement| is_judged((9, statement), 0)));
        assert!(verdicts.0.iter().all(|shard| shard.lock().unwrap().len() <= VERDICTS_OF_SHARD));
    }
}
