//! Batches refusals for the audit log. Identical refusals are counted together and committed at most a few times per
//! second, so that a flood of refused calls does not flood the log.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{
    caps,
    command::{EdgeRefusal, RecordRefusals, actor_with_token, split_actor},
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::consensus::Consensus;

/// How long refusals are gathered before they are committed.
const BATCH_DELAY: Duration = Duration::from_millis(250);
/// Maximum number of distinct pending refusals. Further ones are counted by their code only.
const MAX_PENDING_KEYS: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RefusalKey {
    actor: String,
    action: &'static str,
    object: String,
    code: &'static str,
}

/// The refusals that are not committed yet, with their counts.
#[derive(Default)]
pub struct RefusalBatcher {
    pending: Mutex<BTreeMap<RefusalKey, u32>>,
    wake: Notify,
}

impl RefusalBatcher {
    /// Returns whether this is the first such refusal since the last commit.
    pub fn record(&self, actor: &str, action: &'static str, object: &str, code: &'static str) -> bool {
        let key = RefusalKey { actor: sanitize_actor(actor), action, object: sanitize_text(object), code };
        let is_first = self.add_count(key, 1);
        self.wake.notify_one();
        is_first
    }

    /// Commits refusals until `shutdown`, then flushes the rest.
    pub async fn run(&self, consensus: Arc<dyn Consensus>, shutdown: CancellationToken) {
        loop {
            tokio::select! {
                () = self.wake.notified() => {}
                () = shutdown.cancelled() => break,
            }
            tokio::select! {
                () = tokio::time::sleep(BATCH_DELAY) => {}
                () = shutdown.cancelled() => break,
            }
            self.commit(&*consensus).await;
        }
        self.commit(&*consensus).await;
    }

    /// If the commit fails, the refusals stay pending.
    async fn commit(&self, consensus: &dyn Consensus) {
        let batch = std::mem::take(&mut *self.lock_pending());
        if batch.is_empty() {
            return;
        }
        let refusals = batch.iter().map(|(key, count)| EdgeRefusal {
            actor: key.actor.clone(),
            action: key.action.to_owned(),
            object: key.object.clone(),
            code: key.code.to_owned(),
            count: *count,
        });
        let command = RecordRefusals { refusals: refusals.collect() }.into();
        let actor = consensus.view().node.to_string();
        if let Err(error) = consensus.propose(actor.into(), command).await {
            // If the proposal was committed after all, they are counted twice, which is better than losing them.
            tracing::warn!(kinds = batch.len(), "failed to audit refusals, will retry: {error}");
            for (key, count) in batch {
                self.add_count(key, count);
            }
            self.wake.notify_one();
        }
    }

    fn add_count(&self, key: RefusalKey, count: u32) -> bool {
        let mut pending = self.lock_pending();
        let key = if pending.len() < MAX_PENDING_KEYS || pending.contains_key(&key) {
            key
        } else {
            RefusalKey {
                actor: "several".into(),
                action: "access.refused",
                object: String::new(),
                code: key.code,
            }
        };
        let total = pending.entry(key).or_default();
        let is_first = *total == 0;
        *total = total.saturating_add(count);
        is_first
    }

    fn lock_pending(&self) -> MutexGuard<'_, BTreeMap<RefusalKey, u32>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sanitizes the principal in `actor` and keeps the token name.
fn sanitize_actor(actor: &str) -> String {
    let (principal, token) = split_actor(actor);
    let token = token.and_then(|token| token.parse().ok());
    token
        .map_or_else(|| sanitize_text(principal), |token| actor_with_token(&sanitize_text(principal), &token))
}

/// Removes control characters from untrusted text and truncates it.
fn sanitize_text(text: &str) -> String {
    const MAX_BYTES: usize = 4 * caps::NAME_BYTES;
    let mut text: String = text.chars().filter(|c| !c.is_control()).collect();
    text.truncate(text.floor_char_boundary(MAX_BYTES));
    text
}

#[cfg(test)]
mod tests {
    use model::command::Command;

    use super::*;
    use crate::testing::FakeCluster;

    fn recorded(consensus: &FakeCluster) -> Vec<RecordRefusals> {
        consensus
            .proposed_commands()
            .into_iter()
            .filter_map(
                |(_, command)| if let Command::RecordRefusals(body) = command { Some(body) } else { None },
            )
            .collect()
    }

    #[tokio::test]
    async fn identical_refusals_become_one_entry() {
        let consensus = FakeCluster::new();
        let refusals = RefusalBatcher::default();
        for _ in 0..1_000 {
            refusals.record("mallory", "secret.read", "credential/orders-db", "permission_denied");
        }
        refusals.record("mallory", "secret.read", "credential/billing", "permission_denied");
        refusals.commit(&*consensus).await;
        let recorded = recorded(&consensus);
        assert_eq!(recorded.len(), 1);
        let counts: Vec<_> = recorded[0].refusals.iter().map(|refusal| refusal.count).collect();
        assert_eq!(counts, [1, 1_000]);
    }

    #[tokio::test]
    async fn refusals_beyond_the_key_limit_are_counted_together() {
        let consensus = FakeCluster::new();
        let refusals = RefusalBatcher::default();
        for n in 0..100_000 {
            refusals.record(&format!("anonymous as token/t{n}"), "state.read", "", "unauthenticated");
        }
        refusals.commit(&*consensus).await;
        let all = &recorded(&consensus)[0].refusals;
        assert_eq!(all.len(), MAX_PENDING_KEYS + 1);
        assert_eq!(all.iter().map(|refusal| refusal.count).sum::<u32>(), 100_000);
    }

    #[tokio::test]
    async fn refusals_stay_pending_when_the_commit_fails() {
        let consensus = FakeCluster::new();
        let refusals = RefusalBatcher::default();
        refusals.record("alice", "resource.apply", "", "invalid_request");
        consensus.set_leaderless(true);
        refusals.commit(&*consensus).await;
        assert!(recorded(&consensus).is_empty());
        consensus.set_leaderless(false);
        refusals.commit(&*consensus).await;
        assert_eq!(recorded(&consensus)[0].refusals[0].count, 1);
    }

    #[test]
    fn sanitizing_an_actor_keeps_principal_and_token_separate() {
        let actor = actor_with_token("ada", &"ada-staging".parse().unwrap());
        assert_eq!(split_actor(&sanitize_actor(&actor)), ("ada", Some("ada-staging")));
        assert_eq!(sanitize_actor("a\u{1b}da"), "ada");
    }

    #[test]
    fn untrusted_text_is_truncated_and_sanitized() {
        assert_eq!(sanitize_text("a\u{1b}[31mb\nc"), "a[31mbc");
        assert!(sanitize_text(&"ä".repeat(10_000)).len() <= 4 * caps::NAME_BYTES);
    }
}
