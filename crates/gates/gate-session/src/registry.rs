//! The sessions that are open, and how many handles each has.

use std::{collections::HashMap, net::IpAddr, sync::Arc, time::Duration};

use api::v1;
use gate_policy::{Caller, Refusal, RefusalCause};
use tokio::{sync::watch, time::Instant};

use crate::CallerSession;
use crate::config::ListenerConfig;
use crate::end_signal::EndSignal;
use crate::login::LoginVersion;
use crate::proof::ProofDigest;
use crate::usage::TaskUsage;

/// Bounded because every review lists all sessions.
const MAX_SESSIONS: usize = 10_000;
/// Maximum number of admissions that are waiting for the cluster.
const MAX_PENDING_ADMISSIONS: usize = 1_000;

/// Callers with the same key share a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SessionKey {
    pub listener: String,
    pub proof: ProofDigest,
    pub task: String,
    pub from: IpAddr,
}

pub(super) struct AdmittedSession {
    pub wire: v1::GateSession,
    pub caller: Arc<Caller>,
    pub listener: Arc<ListenerConfig>,
    pub lease: Option<Arc<LoginVersion>>,
    pub usage: Arc<TaskUsage>,
    pub end: EndSignal,
}

pub(super) type AdmissionResult = Option<Result<CallerSession, Refusal>>;

#[derive(Default)]
pub(super) struct SessionRegistry {
    open: HashMap<u64, RegistryEntry>,
    by_key: HashMap<SessionKey, u64>,
    pub pending_admissions: HashMap<SessionKey, watch::Receiver<AdmissionResult>>,
}

struct RegistryEntry {
    admitted: Arc<AdmittedSession>,
    key: SessionKey,
    handles: usize,
    linger: Duration,
    idle_since: Instant,
    /// When the proof expires. The session continues after that, but new callers cannot join it.
    joinable_until: Option<Instant>,
}

/// The reason recorded for a session that ends without being cut.
pub(super) fn caller_left_reason() -> Refusal {
    Refusal::new(RefusalCause::Ended, "the caller has left the gate", "connect again")
}

impl SessionRegistry {
    pub fn check_capacity(&self) -> Result<(), Refusal> {
        if self.open.len() + self.pending_admissions.len() < MAX_SESSIONS
            && self.pending_admissions.len() < MAX_PENDING_ADMISSIONS
        {
            return Ok(());
        }
        Err(Refusal::new(RefusalCause::Unavailable, "the gate has too many callers", "try again later"))
    }

    /// Adds a session with one handle.
    pub fn insert(
        &mut self,
        key: SessionKey,
        admitted: &Arc<AdmittedSession>,
        linger: Duration,
        proof_ttl: Option<Duration>,
    ) {
        let (id, now) = (admitted.wire.id, Instant::now());
        self.by_key.insert(key.clone(), id);
        let joinable_until = proof_ttl.and_then(|ttl| now.checked_add(ttl));
        let admitted = Arc::clone(admitted);
        self.open
            .insert(id, RegistryEntry { admitted, key, handles: 1, linger, idle_since: now, joinable_until });
    }

    /// Returns the joinable session with this key, and counts a new handle for it.
    pub fn join(&mut self, key: &SessionKey, linger: Duration) -> Option<Arc<AdmittedSession>> {
        let entry = self.open.get_mut(self.by_key.get(key)?)?;
        if entry.joinable_until.is_some_and(|until| until <= Instant::now()) {
            return None;
        }
        entry.handles += 1;
        entry.linger = entry.linger.max(linger);
        Some(Arc::clone(&entry.admitted))
    }

    /// Releases one handle. Removes the session if that was its last handle and it does not linger, and returns whether
    /// it was removed.
    pub fn release(&mut self, id: u64) -> bool {
        let Some(entry) = self.open.get_mut(&id) else { return false };
        entry.handles -= 1;
        entry.idle_since = Instant::now();
        entry.handles == 0 && entry.linger.is_zero() && self.remove(id).is_some()
    }

    pub fn disable_linger(&mut self, id: u64) {
        if let Some(entry) = self.open.get_mut(&id) {
            entry.linger = Duration::ZERO;
        }
    }

    pub fn remove(&mut self, id: u64) -> Option<Arc<AdmittedSession>> {
        let entry = self.open.remove(&id)?;
        if self.by_key.get(&entry.key) == Some(&id) {
            self.by_key.remove(&entry.key);
        }
        Some(entry.admitted)
    }

    /// Removes and returns the sessions that have been idle for their whole linger time.
    pub fn remove_idle(&mut self) -> Vec<Arc<AdmittedSession>> {
        let now = Instant::now();
        let idle = self
            .open
            .iter()
            .filter(|(_, entry)| entry.handles == 0 && now - entry.idle_since >= entry.linger);
        let idle: Vec<u64> = idle.map(|(id, _)| *id).collect();
        idle.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    pub fn open_sessions(&self) -> Vec<Arc<AdmittedSession>> {
        self.open.values().map(|entry| Arc::clone(&entry.admitted)).collect()
    }
}
