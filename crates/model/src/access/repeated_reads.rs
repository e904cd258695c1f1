//! Counts the reads of a secret that repeat a recorded read, so that a client that polls does not fill the audit log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::RecordSecretRead;
use crate::{
    Actor, State,
    actor::split_actor,
    apply::Apply,
    level::Level,
    name::CredentialName,
    outcome::{CommandEffect, CommandOutcome},
    time::Time,
};

/// The most distinct reads that a node counts at a time. Further ones are recorded individually.
const MAX_COUNTED_READS: usize = 20_000;
/// The most counts in one command.
const MAX_COUNTS_PER_COMMAND: usize = 256;

/// Writes one audit record for each count, in the name of its reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRepeatedReads {
    /// What one node has counted.
    pub reads: Vec<RepeatedReads>,
}

/// How often one caller has read a version after the read that was recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepeatedReads {
    /// The reader, with its token.
    pub actor: String,
    pub credential: CredentialName,
    pub version: u32,
    pub count: u64,
    /// When the first of the counted reads was served.
    pub first: Time,
    /// When the last of them was served.
    pub last: Time,
}

/// What a read must have in common with a recorded one to count as its repetition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadKey {
    credential: CredentialName,
    version: u32,
    /// A credential that is removed and declared again reuses version numbers.
    version_created: Time,
    actor: String,
    /// A new token may reuse the name of an old one.
    token_hash: [u8; 32],
    address: String,
    /// The record of a read names the policies that allowed it.
    policy_version: u64,
}

/// The recorded reads that one node has served, with their repetitions. It is not part of the replicated state.
#[derive(Debug, Default)]
pub struct ReadCounter(BTreeMap<ReadKey, RepeatedReads>);

impl ReadKey {
    /// Returns `None` if the read must be proposed, because `state` refuses it or is below feature level 4.
    #[must_use]
    pub fn new(state: &State, actor: String, address: &str, read: &RecordSecretRead) -> Option<Self> {
        if state.level() < RecordRepeatedReads::SINCE {
            return None;
        }
        let version = read.check(state).ok()?;
        let token = state.tokens().get(&split_actor(&actor).1?.parse().ok()?)?;
        Some(Self {
            credential: read.credential.clone(),
            version: read.version,
            version_created: version.created,
            token_hash: token.hash,
            actor,
            address: address.to_owned(),
            policy_version: state.policy_version(),
        })
    }
}

impl ReadCounter {
    /// Starts counting the repetitions of a read whose audit record is committed.
    pub fn remember(&mut self, key: ReadKey) {
        if self.0.len() < MAX_COUNTED_READS {
            self.0.entry(key).or_insert_with_key(|key| RepeatedReads {
                actor: key.actor.clone(),
                credential: key.credential.clone(),
                version: key.version,
                count: 0,
                first: Time::MAX,
                last: Time(0),
            });
        }
    }

    /// Counts a read if it repeats a remembered one, and returns whether it does.
    pub fn count(&mut self, key: &ReadKey, now: Time) -> bool {
        self.0.get_mut(key).map(|reads| reads.add(1, now, now)).is_some()
    }

    /// The number of reads that are counted and not yet in the audit log.
    #[must_use]
    pub fn pending(&self) -> u64 {
        self.0.values().map(|reads| reads.count).sum()
    }

    /// Takes all counts, in batches that fit into one command. The next read of each caller is recorded again.
    pub fn take_batches(&mut self) -> Vec<Self> {
        let mut counts =
            std::mem::take(&mut self.0).into_iter().filter(|(_, reads)| reads.count > 0).peekable();
        let mut batches = Vec::new();
        while counts.peek().is_some() {
            batches.push(Self(counts.by_ref().take(MAX_COUNTS_PER_COMMAND).collect()));
        }
        batches
    }

    /// The command that records a batch.
    #[must_use]
    pub fn to_command(&self) -> RecordRepeatedReads {
        RecordRepeatedReads { reads: self.0.values().cloned().collect() }
    }

    /// Keeps a batch that could not be committed for the next attempt.
    pub fn put_back(&mut self, batch: Self) {
        for (key, old) in batch.0 {
            self.0.entry(key).and_modify(|new| new.add(old.count, old.first, old.last)).or_insert(old);
        }
    }
}

impl RepeatedReads {
    fn add(&mut self, count: u64, first: Time, last: Time) {
        self.count = self.count.saturating_add(count);
        (self.first, self.last) = (self.first.min(first), self.last.max(last));
    }
}

impl Apply for RecordRepeatedReads {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        String::new()
    }

    fn is_audited(&self) -> bool {
        false
    }

    /// Refuses nothing: the reads have happened, even if the version or the token is gone by now.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let digest = state.content_digest();
        for RepeatedReads { actor, credential, version, count, first, last } in &self.reads {
            let detail = match count {
                1 => format!("version {version}; repeated once, at {last}"),
                _ => format!("version {version}; repeated {count} times, from {first} to {last}"),
            };
            let object = format!("credential/{credential}");
            state.append_audit_record(digest, actor, "secret.read", object, detail, None);
        }
        Ok(CommandEffect::Unchanged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(version: usize) -> ReadKey {
        ReadKey {
            credential: "orders-db".parse().unwrap(),
            version: version.try_into().unwrap(),
            version_created: Time(0),
            actor: "ann".into(),
            token_hash: [0; 32],
            address: String::new(),
            policy_version: 0,
        }
    }

    #[test]
    fn a_batch_that_is_put_back_joins_newer_counts() {
        let mut counter = ReadCounter::default();
        counter.remember(key(1));
        counter.remember(key(2));
        assert!(counter.count(&key(1), Time(5)) && counter.count(&key(1), Time(6)));
        let failed = counter.take_batches().remove(0);
        assert!(!counter.count(&key(1), Time(7)), "the next read is recorded again");
        counter.remember(key(1));
        assert!(counter.count(&key(1), Time(8)));
        counter.put_back(failed);
        let reads = counter.take_batches().remove(0).to_command().reads;
        let counts: Vec<_> = reads.iter().map(|reads| (reads.count, reads.first, reads.last)).collect();
        assert_eq!(counts, [(3, Time(5), Time(8))]);
    }

    #[test]
    fn reads_beyond_the_limit_are_not_counted_and_no_count_is_lost() {
        let mut counter = ReadCounter::default();
        for version in 0..=MAX_COUNTED_READS {
            counter.remember(key(version));
            assert_eq!(counter.count(&key(version), Time(1)), version < MAX_COUNTED_READS);
        }
        let sizes: Vec<_> = counter.take_batches().iter().map(|batch| batch.0.len()).collect();
        assert_eq!(sizes.iter().sum::<usize>(), MAX_COUNTED_READS);
        assert_eq!(sizes.iter().max(), Some(&MAX_COUNTS_PER_COMMAND));
    }
}
