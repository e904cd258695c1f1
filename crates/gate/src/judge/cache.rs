//! Remembers verdicts on statements, because Cedar takes far longer than a short query does.

use std::{
    collections::HashMap,
    sync::{Mutex, PoisonError},
};

use crate::{Refusal, SqlDepth};

/// Sessions on different threads seldom wait for the same lock.
const SHARDS: usize = 16;
/// A full shard is emptied.
const VERDICTS_OF_SHARD: usize = 2_048;

/// The session and the statement.
type Key = (u64, u64);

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

/// By session.
#[derive(Default)]
pub(super) struct SqlDepths([Mutex<HashMap<u64, SqlDepth>>; SHARDS]);

impl SqlDepths {
    pub(super) fn get_or_find(&self, session: u64, find: impl FnOnce() -> SqlDepth) -> SqlDepth {
        let shard = &self.0[usize::from(session.to_le_bytes()[0]) % SHARDS];
        let mut depths = shard.lock().unwrap_or_else(PoisonError::into_inner);
        if depths.len() >= VERDICTS_OF_SHARD {
            depths.clear();
        }
        *depths.entry(session).or_insert_with(find)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_is_kept_for_its_session_statement_and_second_and_few_are_kept() {
        let verdicts = Verdicts::default();
        let is_judged = |key, second| {
            let mut is_judged = false;
            let judge = || {
                is_judged = true;
                Ok(())
            };
            verdicts.get_or_judge(key, second, judge).unwrap();
            is_judged
        };
        let asked = [((1, 2), 0), ((1, 2), 0), ((2, 1), 0), ((1, 3), 0), ((1, 2), 1)];
        assert_eq!(asked.map(|(key, second)| is_judged(key, second)), [true, false, true, true, true]);
        assert!((0..50_000).all(|statement| is_judged((9, statement), 0)));
        assert!(verdicts.0.iter().all(|shard| shard.lock().unwrap().len() <= VERDICTS_OF_SHARD));
    }
}
