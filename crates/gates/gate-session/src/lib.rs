//! Protocol-independent sessions: admits callers, provides their logins, and cuts them when the cluster requires it.
//!
//! A *review* is the periodic call in which the gate asks the cluster which of its sessions may continue.

mod admit;
mod cluster_link;
mod config;
mod credential;
mod end_signal;
mod feed;
mod lease;
mod listener_handle;
mod login;
mod password;
mod proof;
mod registry;
mod responses;
mod review;
mod shared;
mod sql;
mod switch;
mod tasks;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod throttle;
mod tls;
mod usage;

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

pub use cluster_link::{ClusterLink, ConnectError};
pub use config::{BoxError, CallerAuth, ListenerConfig, ListenerTls, LoginSource, TaskLimits};
pub use credential::CredentialStats;
pub use feed::follow_feed;
use gate_policy::{Caller, GateRequest, Refusal, RefusalCause, judge::AccessRules};
pub use listener_handle::{ListenerHandle, ListenerStats, ListenerTlsError};
pub use login::{UpstreamLogin, VerifyLoginError};
pub use password::{FixedPasswords, UNTRACKED_PASSWORDS_WARNING};
pub use proof::CallerProof;
pub use review::run_reviews;
pub use shared::{GateContext, ReserveName};
pub use switch::VerifyLogin;
use tokio::{sync::watch, time::Instant};

use self::registry::AdmittedSession;
pub use self::tls::{ListenerCertificate, TlsConfigError, upstream_tls_config};

/// How long a caller waits for a login. With the strategy `single-user`, no login works from the moment the password
/// changes at the target until the new one is published.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);

/// A handle to an admitted caller's session. Its lease ends some time after the last handle is dropped.
#[derive(Clone)]
pub struct CallerSession(Arc<SessionHandle>);

struct SessionHandle {
    state: Arc<AdmittedSession>,
    gate: Arc<GateContext>,
}

impl CallerSession {
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.state.wire.id
    }

    #[must_use]
    pub fn caller(&self) -> &Arc<Caller> {
        &self.0.state.caller
    }

    /// Returns the current login, waiting if none is available yet. Returns `None` for a listener without a login.
    pub async fn login(&self) -> Result<Option<UpstreamLogin>, Refusal> {
        self.check_open()?;
        let admitted = &self.0.state;
        match (&admitted.lease, admitted.listener.credential()) {
            (Some(lease), _) => Ok(Some(lease.acquire_login(self.caller()))),
            (None, Some(credential)) => self.acquire_login(credential, None).await.map(Some),
            (None, None) => Ok(None),
        }
    }

    /// Waits for a newer login than one that the upstream has refused.
    pub async fn wait_for_newer_login(
        &self,
        rejected_login: &UpstreamLogin,
    ) -> Result<UpstreamLogin, Refusal> {
        self.check_open()?;
        match self.0.state.listener.credential() {
            Some(credential) => self.acquire_login(credential, Some(rejected_login)).await,
            None => Err(Refusal::new(
                RefusalCause::Unavailable,
                format!("the upstream refuses the login of {}", self.caller().lease),
                "check that the listener's upstream is the target of the lease",
            )),
        }
    }

    /// Resolves when the session is cut.
    pub async fn ended(&self) -> Refusal {
        self.0.state.end.wait().await
    }

    /// Waits up to `max_wait` for the cluster to explain why the upstream closed a connection. A lock can take effect at
    /// the upstream before the gate is notified.
    pub async fn disconnect_cause(&self, login: &UpstreamLogin, max_wait: Duration) -> Option<Refusal> {
        tokio::select! {
            biased;
            reason = self.ended() => Some(reason),
            reason = login.ended() => Some(reason),
            () = tokio::time::sleep(max_wait) => None,
        }
    }

    /// Counts a request and authorizes it against the policies.
    pub fn check_request(&self, request: &GateRequest<'_>) -> Result<(), Refusal> {
        self.count_request()?;
        self.authorize(request)
    }

    /// Refuses if the session is cut, records cannot be written, or the task exceeds its request rate.
    pub fn count_request(&self) -> Result<(), Refusal> {
        self.check_open()?;
        self.0.gate.recorder.check_ready()?;
        let AdmittedSession { listener, usage, .. } = &*self.0.state;
        // Reading the clock for each request is a noticeable part of relaying it.
        if listener.limits.requests_per_minute.is_none() {
            return Ok(());
        }
        usage.count_request(listener, Instant::now())
    }

    /// Evaluates the policies without counting a request. Used for requests in flight when the rules change.
    pub fn authorize(&self, request: &GateRequest<'_>) -> Result<(), Refusal> {
        self.0.gate.rules().authorize(self.id(), self.caller(), request, false, self.now_ms())
    }

    /// Whether any `request` or `call` policy that can apply to the caller reads one of these context attributes.
    #[must_use]
    pub fn policy_reads(&self, action: policy::Action, attributes: &[&str]) -> bool {
        self.0.gate.rules().reads_any_attribute(self.id(), self.caller(), action, attributes)
    }

    /// Returns a receiver that is notified only when policies or identities change.
    #[must_use]
    pub fn watch_rules(&self) -> watch::Receiver<Arc<AccessRules>> {
        self.0.gate.watch_rules()
    }

    /// Resolves when the policies or the caller's own identity differ from those at this call.
    pub fn rules_changed(&self) -> impl Future<Output = ()> + use<> {
        let (session, mut rules) = (self.clone(), self.watch_rules());
        let (policies, identity) = {
            let rules = rules.borrow_and_update();
            (Arc::clone(rules.policies()), rules.identities().get(&self.caller().identity).cloned())
        };
        async move {
            let have_changed = |rules: &Arc<AccessRules>| {
                !Arc::ptr_eq(rules.policies(), &policies)
                    || rules.identities().get(&session.caller().identity) != identity.as_ref()
            };
            drop(rules.wait_for(have_changed).await.expect("the session keeps the sender"));
        }
    }

    /// Returns the current time according to the cluster's clock.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.0.gate.now_ms()
    }

    /// Counts rows and bytes before they are forwarded. If they would exceed the task's limit, refuses and counts
    /// nothing.
    pub fn charge_usage(&self, rows: u64, bytes: u64) -> Result<(), Refusal> {
        self.0.state.usage.charge(&self.0.state.listener, rows, bytes)
    }

    #[must_use]
    pub fn remaining_limits(&self) -> TaskLimits {
        self.0.state.usage.remaining(self.0.state.listener.limits, Instant::now())
    }

    pub fn record(&self, call: gate_records::GateCall) {
        self.0.gate.recorder.record(self.caller(), call);
    }

    /// Returns a cluster client that uses the gate's own token.
    pub fn cluster_client(&self) -> Result<revolve_client::Client, Refusal> {
        self.check_open()?;
        Ok(self.0.gate.link.client())
    }

    /// Makes the session end as soon as its last handle is dropped, instead of lingering.
    pub fn close(&self) {
        self.0.gate.sessions().disable_linger(self.id());
    }

    /// Creates a handle that the registry has already counted.
    fn from_registered(admitted: Arc<AdmittedSession>, gate: &Arc<GateContext>) -> Self {
        Self(Arc::new(SessionHandle { state: admitted, gate: Arc::clone(gate) }))
    }

    fn check_open(&self) -> Result<(), Refusal> {
        self.0.state.end.reason().map_or(Ok(()), |reason| Err(reason.clone()))
    }

    async fn acquire_login(
        &self,
        credential: &str,
        rejected_login: Option<&UpstreamLogin>,
    ) -> Result<UpstreamLogin, Refusal> {
        let credential = self.0.gate.credential(credential);
        tokio::select! {
            biased;
            login = credential.acquire_login(self.caller(), rejected_login, LOGIN_TIMEOUT) => login,
            reason = self.ended() => Err(reason),
        }
    }
}

impl fmt::Debug for CallerSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {} of `{}`", self.id(), self.caller().identity)
    }
}

impl Drop for SessionHandle {
    fn drop(&mut self) {
        let was_removed = self.gate.sessions().release(self.state.wire.id);
        if was_removed {
            self.gate.finish_session(&self.state, registry::caller_left_reason());
        }
    }
}

/// Ignores poisoning, because the data under these locks stays consistent when a holder panics.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
