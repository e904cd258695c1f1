//! State shared by all listeners of a gate: the result of the last review, the credentials and the sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use api::v1;
use arc_swap::ArcSwap;
use document::Span;
use gate_policy::{
    Refusal, RefusalCause,
    judge::{AccessRules, GatePolicies},
};
use gate_records::CallRecorder;
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    ClusterLink,
    config::ListenerConfig,
    credential::{CredentialStats, TrackedCredential},
    lock,
    password::FixedPasswords,
    registry,
    registry::{AdmittedSession, SessionRegistry},
    tasks::UsageTracker,
    throttle::AdmissionThrottle,
};

/// Maximum concurrent calls to the cluster. Admissions and leases each have their own limit of this size.
const MAX_CONCURRENT_CALLS: usize = 32;
/// Extra age allowed for the feed, which confirms that it is up to date less often than reviews do.
const FEED_SLACK: Duration = Duration::from_secs(10);

/// Takes the configured instance name, the cluster's id and the gate's consumer, and returns the name to acknowledge with.
pub type ReserveName = Box<dyn Fn(&str, &str, &str) -> String + Send + Sync>;

pub struct GateContext {
    pub link: ClusterLink,
    pub recorder: CallRecorder,
    pub stopping: CancellationToken,
    /// If unset, the configured name is used as it is.
    pub reserve_name: OnceLock<ReserveName>,
    /// None for a gate that acknowledges nothing.
    pub(super) instance: Option<String>,
    pub(super) credentials: BTreeMap<String, TrackedCredential>,
    /// Woken when an event may have become enforced.
    pub(super) progress: Arc<Notify>,
    /// None before the first review.
    pub(super) last_review: watch::Sender<Option<LastReview>>,
    pub(super) feed_updated_at: Mutex<Instant>,
    pub(super) tasks: Mutex<UsageTracker>,
    pub(super) passwords: FixedPasswords,
    pub(super) throttle: Mutex<AdmissionThrottle>,
    /// Keeps refused callers from filling the log.
    pub(super) log_throttle: tls::LogThrottle,
    pub(super) admission_permits: Semaphore,
    pub(super) lease_permits: Semaphore,
    /// The tasks that request, renew or end leases.
    pub(super) lease_tasks: TaskTracker,
    sessions: Mutex<SessionRegistry>,
    next_session: AtomicU64,
    rules: watch::Sender<Arc<AccessRules>>,
    /// A lock-free copy of `rules`, which is read for every request.
    current_rules: ArcSwap<AccessRules>,
    started_at: Instant,
    /// The cluster's clock at `started_at`.
    started_ms: AtomicU64,
}

/// The result of the last successful review.
pub(super) struct LastReview {
    pub sent_at: Instant,
    /// The name of the gate's consumer.
    pub gate: String,
    pub cluster_id: String,
    pub credentials: Vec<v1::GateCredential>,
    /// The open rotations, by the revision of their event.
    pub rotations: BTreeMap<u64, v1::GateRotation>,
    /// The credential of each recent event that the gate's consumer has not enforced, by revision.
    pub outstanding_events: BTreeMap<u64, String>,
    /// Why the cluster no longer accepts the gate.
    pub rejection: Option<Refusal>,
}

impl GateContext {
    pub fn new<'a>(
        link: ClusterLink,
        recorder: CallRecorder,
        instance: Option<String>,
        credentials: impl Iterator<Item = &'a str>,
    ) -> Arc<Self> {
        let progress = Arc::new(Notify::new());
        // No session exists before the first review has replaced these.
        let rules =
            Arc::new(AccessRules::new(Arc::new(GatePolicies::parse(&BTreeMap::new())), BTreeMap::new()));
        Arc::new(Self {
            link,
            recorder,
            stopping: CancellationToken::new(),
            reserve_name: OnceLock::new(),
            instance,
            credentials: credentials
                .map(|name| (name.to_owned(), TrackedCredential::new(name, &progress)))
                .collect(),
            progress,
            last_review: watch::Sender::new(None),
            feed_updated_at: Mutex::new(Instant::now()),
            tasks: Mutex::default(),
            passwords: FixedPasswords::default(),
            throttle: Mutex::default(),
            log_throttle: tls::LogThrottle::default(),
            admission_permits: Semaphore::new(MAX_CONCURRENT_CALLS),
            lease_permits: Semaphore::new(MAX_CONCURRENT_CALLS),
            lease_tasks: TaskTracker::new(),
            sessions: Mutex::default(),
            next_session: AtomicU64::new(1),
            current_rules: ArcSwap::new(Arc::clone(&rules)),
            rules: watch::Sender::new(rules),
            started_at: Instant::now(),
            started_ms: AtomicU64::new(0),
        })
    }

    pub async fn wait_until_ready(&self) {
        self.wait_for_first_review().await;
        for credential in self.credentials.values() {
            credential.wait_for_first_fetch().await;
        }
    }

    /// Returns the time since the last successful review was sent.
    pub fn review_age(&self) -> Option<Duration> {
        self.last_review.borrow().as_ref().map(|last_review| last_review.sent_at.elapsed())
    }

    pub fn credential_stats(&self) -> impl Iterator<Item = (&str, CredentialStats)> {
        self.credentials.iter().map(|(name, credential)| (name.as_str(), credential.stats()))
    }

    /// Records that no listener can test a login of this credential by itself.
    pub fn mark_tested_only_by_callers(&self, credential: &str) {
        self.credential(credential).mark_tested_only_by_callers();
    }

    /// Records that a listener of this credential has started without knowing which databases its callers use.
    pub fn mark_databases_unknown(&self, credential: &str) {
        self.credential(credential).set_lacks_databases(true);
    }

    pub fn cut_all(&self, reason: &Refusal) {
        self.cut_where(|_| Some(reason.clone()));
    }

    pub async fn wait_for_lease_tasks(&self) {
        self.lease_tasks.close();
        self.lease_tasks.wait().await;
    }

    pub(super) async fn wait_for_first_review(&self) {
        drop(self.last_review.subscribe().wait_for(Option::is_some).await);
    }

    /// Returns the name to acknowledge with. Call it after the first review, which names the consumer.
    pub(super) fn reserve_instance_name(&self) -> Option<String> {
        let wanted = self.instance.as_deref()?;
        let (cluster_id, consumer) =
            self.last_review.borrow().as_ref().map(|it| (it.cluster_id.clone(), it.gate.clone()))?;
        Some(
            self.reserve_name
                .get()
                .map_or_else(|| wanted.to_owned(), |reserve| reserve(wanted, &cluster_id, &consumer)),
        )
    }

    /// Reports a clean shutdown, so that rotations stop waiting for this gate. Call it after the feed has closed.
    pub async fn leave(&self) -> Result<(), revolve_client::Error> {
        match self.reserve_instance_name() {
            Some(name) => self.link.client().leave_as(&name).await,
            None => Ok(()),
        }
    }

    pub(super) fn sessions(&self) -> MutexGuard<'_, SessionRegistry> {
        lock(&self.sessions)
    }

    pub(super) fn next_session_id(&self) -> u64 {
        self.next_session.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn credential(&self, name: &str) -> &TrackedCredential {
        self.credentials.get(name).expect("the gate was created with the credentials of its listeners")
    }

    pub(super) fn rules(&self) -> arc_swap::Guard<Arc<AccessRules>> {
        self.current_rules.load()
    }

    pub(super) fn watch_rules(&self) -> watch::Receiver<Arc<AccessRules>> {
        self.rules.subscribe()
    }

    /// Publishes new rules if the policies or an identity changed, and drops unused identities at the same time.
    pub(super) fn update_rules(
        &self,
        policies: Option<Arc<GatePolicies>>,
        identities: Vec<v1::GateIdentity>,
    ) {
        self.rules.send_if_modified(|rules| {
            if policies.is_none()
                && identities.iter().all(|identity| rules.identities().get(&identity.name) == Some(identity))
            {
                return false;
            }
            let mut used_identities: BTreeSet<String> =
                self.sessions().open_sessions().iter().map(|session| session.wire.identity.clone()).collect();
            let last_review = self.last_review.borrow();
            used_identities.extend(
                last_review
                    .iter()
                    .flat_map(|review| &review.credentials)
                    .map(|credential| credential.identity.clone()),
            );
            let mut merged = rules.identities().clone();
            merged.retain(|name, _| used_identities.contains(name));
            merged.extend(identities.into_iter().map(|identity| (identity.name.clone(), identity)));
            *rules =
                Arc::new(AccessRules::new(policies.unwrap_or_else(|| Arc::clone(rules.policies())), merged));
            self.current_rules.store(Arc::clone(rules));
            true
        });
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.started_ms.load(Ordering::Relaxed).saturating_add(self.uptime_ms())
    }

    pub(super) fn set_now_ms(&self, now_ms: u64) {
        self.started_ms.store(now_ms.saturating_sub(self.uptime_ms()), Ordering::Relaxed);
    }

    /// Refuses if the gate was rejected, or if its view of the cluster is too old for the listener.
    pub(super) fn check_cluster_contact(&self, listener: &ListenerConfig) -> Result<(), Refusal> {
        let unavailable = |message| {
            Err(Refusal::new(RefusalCause::Unavailable, message, "try again when the cluster is back"))
        };
        let mut age = match &*self.last_review.borrow() {
            None => return unavailable("the gate has not reached its cluster yet".to_owned()),
            Some(LastReview { rejection: Some(reason), .. }) => return Err(reason.clone()),
            Some(last_review) => last_review.sent_at.elapsed(),
        };
        if listener.credential().is_some() {
            age = age.max(lock(&self.feed_updated_at).elapsed().saturating_sub(FEED_SLACK));
        }
        match listener.max_stale {
            Some(max_stale) if age > max_stale => unavailable(format!(
                "the gate has had no contact with its cluster for {} (`maxStale` of listener `{}`)",
                Span(u64::try_from(max_stale.as_millis()).unwrap_or(u64::MAX)),
                listener.name
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Ends idle sessions, sessions whose listener is past its `maxStale`, and logins past `overlapMax`.
    pub(super) fn sweep(&self) {
        let idle = self.sessions().remove_idle();
        idle.iter().for_each(|admitted| self.finish_session(admitted, registry::caller_left_reason()));
        self.cut_where(|admitted| self.check_cluster_contact(&admitted.listener).err());
        let (sessions, now_ms) = (self.sessions().open_sessions(), self.now_ms());
        sessions.iter().for_each(|admitted| admitted.usage.reset_on_new_day(&admitted.listener, now_ms));
        lock(&self.throttle).sweep(Instant::now());
        for reviewed in self.last_review.borrow().iter().flat_map(|last_review| &last_review.credentials) {
            if let Some(credential) = self.credentials.get(&reviewed.name) {
                credential.end_overdue(&reviewed.overdue_versions);
            }
        }
    }

    pub(super) fn cut_where(&self, reason_for: impl Fn(&AdmittedSession) -> Option<Refusal>) {
        let sessions = self.sessions().open_sessions();
        for admitted in sessions {
            if let Some(reason) = reason_for(&admitted) {
                self.cut_session(admitted.wire.id, reason);
            }
        }
    }

    pub(super) fn cut_session(&self, id: u64, reason: Refusal) {
        let Some(admitted) = self.sessions().remove(id) else { return };
        let gate_policy::Caller { listener, identity, task, .. } = &*admitted.caller;
        tracing::info!(listener, identity, task, "a session is cut: {reason}");
        self.finish_session(&admitted, reason);
    }

    /// Ends a session that was removed from the registry. The task that renews its lease then ends the lease.
    pub(super) fn finish_session(&self, admitted: &AdmittedSession, reason: Refusal) {
        admitted.end.set(reason.clone());
        if let Some(lease) = &admitted.lease {
            lease.end.set(reason);
        }
        self.recorder.record_session_end(&admitted.caller);
    }

    fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
