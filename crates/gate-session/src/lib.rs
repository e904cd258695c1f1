//! Protocol-independent sessions: admits callers, provides their logins, and cuts them when the cluster requires it.

mod admit;
mod config;
mod credential;
mod end;
mod entrance;
mod feed;
mod lease;
mod link;
mod login;
mod password;
mod proof;
mod registry;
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

pub use config::{BoxError, Callers, Limits, Listener, LoginSource, Tls};
pub use credential::CredentialStats;
pub use entrance::{Entrance, ListenerStats, ListenerTlsError};
pub use feed::follow;
use gate_policy::{Caller, Cause, Refusal, Request, judge::Rules};
pub use link::{ConnectError, Link};
pub use login::{Login, LoginFailure};
pub use password::{FixedPasswords, UNTRACKED_PASSWORDS};
pub use proof::Proof;
pub use review::review;
pub use shared::Shared;
pub use switch::VerifyLogin;
use tokio::{sync::watch, time::Instant};

use self::registry::Admitted;
pub use self::tls::{Certificate, TlsConfigError, channel_binding, upstream_tls};

/// How long a caller waits for a login. Under `single-user` there is none between the change at the target and its
/// publication.
const LOGIN_WITHIN: Duration = Duration::from_secs(15);

/// A handle to an admitted caller's session. Its lease ends some time after the last handle is dropped.
#[derive(Clone)]
pub struct Session(Arc<Handle>);

struct Handle {
    admitted: Arc<Admitted>,
    gate: Arc<Shared>,
}

impl Session {
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.admitted.wire.id
    }

    #[must_use]
    pub fn caller(&self) -> &Arc<Caller> {
        &self.0.admitted.caller
    }

    /// Returns the current login, waiting if none is available yet. Returns `None` for a listener without a login.
    pub async fn login(&self) -> Result<Option<Login>, Refusal> {
        self.is_open()?;
        let admitted = &self.0.admitted;
        match (&admitted.lease, admitted.listener.credential()) {
            (Some(lease), _) => Ok(Some(lease.lend(self.caller()))),
            (None, Some(credential)) => self.login_of(credential, None).await.map(Some),
            (None, None) => Ok(None),
        }
    }

    /// Waits for a newer login than one that the upstream has refused.
    pub async fn login_after(&self, refused: &Login) -> Result<Login, Refusal> {
        self.is_open()?;
        match self.0.admitted.listener.credential() {
            Some(credential) => self.login_of(credential, Some(refused)).await,
            None => Err(Refusal::new(
                Cause::Unavailable,
                format!("the upstream refuses the login of {}", self.caller().lease),
                "check that the listener's upstream is the target of the lease",
            )),
        }
    }

    /// Resolves when the session is cut.
    pub async fn ended(&self) -> Refusal {
        self.0.admitted.end.reached().await
    }

    /// Waits up to `within` for the cluster to explain why the upstream closed a connection. A lock can take effect at
    /// the upstream before the gate is notified.
    pub async fn cause_of_loss(&self, login: &Login, within: Duration) -> Option<Refusal> {
        tokio::select! {
            biased;
            reason = self.ended() => Some(reason),
            reason = login.ended() => Some(reason),
            () = tokio::time::sleep(within) => None,
        }
    }

    /// Counts a request and authorizes it against the policies.
    pub fn check(&self, request: &Request<'_>) -> Result<(), Refusal> {
        self.count_request()?;
        self.judge(request)
    }

    /// Refuses if the session is cut, records cannot be written, or the task exceeds its request rate.
    pub fn count_request(&self) -> Result<(), Refusal> {
        self.is_open()?;
        self.0.gate.recorder.ready()?;
        let Admitted { listener, usage, .. } = &*self.0.admitted;
        // Reading the clock for each request is a noticeable part of relaying it.
        if listener.limits.requests_per_minute.is_none() {
            return Ok(());
        }
        usage.count_request(listener, Instant::now())
    }

    /// Evaluates the policies without counting a request. Used for requests in flight when the rules change.
    pub fn judge(&self, request: &Request<'_>) -> Result<(), Refusal> {
        self.0.gate.rules().judge(self.id(), self.caller(), request, false, self.now_ms())
    }

    /// Whether a policy on `request` or `call` that can apply to the caller reads one of these attributes of the
    /// context.
    #[must_use]
    pub fn policy_reads(&self, action: policy::Action, attributes: &[&str]) -> bool {
        self.0.gate.rules().reads_any(self.id(), self.caller(), action, attributes)
    }

    /// Returns a receiver that is notified only when policies or identities change.
    #[must_use]
    pub fn rules(&self) -> watch::Receiver<Arc<Rules>> {
        self.0.gate.watch_rules()
    }

    /// Resolves when the policies or the caller's own identity differ from those at this call.
    pub fn rules_changed(&self) -> impl Future<Output = ()> + use<> {
        let (session, mut rules) = (self.clone(), self.rules());
        let (policies, identity) = {
            let rules = rules.borrow_and_update();
            (Arc::clone(rules.policies()), rules.identities().get(&self.caller().identity).cloned())
        };
        async move {
            let differ = |rules: &Arc<Rules>| {
                !Arc::ptr_eq(rules.policies(), &policies)
                    || rules.identities().get(&session.caller().identity) != identity.as_ref()
            };
            drop(rules.wait_for(differ).await.expect("the session keeps the sender"));
        }
    }

    /// Returns the current time according to the cluster's clock.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.0.gate.now_ms()
    }

    /// Counts rows and bytes before they are forwarded. If they would exceed the task's limit, refuses and counts
    /// nothing.
    pub fn spend(&self, rows: u64, bytes: u64) -> Result<(), Refusal> {
        self.0.admitted.usage.spend(&self.0.admitted.listener, rows, bytes)
    }

    #[must_use]
    pub fn left(&self) -> Limits {
        self.0.admitted.usage.left(self.0.admitted.listener.limits, Instant::now())
    }

    pub fn record(&self, call: gate_records::Call) {
        self.0.gate.recorder.record(self.caller(), call);
    }

    /// Returns a cluster client that uses the gate's own token.
    pub fn client(&self) -> Result<client::Client, Refusal> {
        self.is_open()?;
        Ok(self.0.gate.link.client())
    }

    /// Makes the session end as soon as its last handle is dropped, instead of lingering.
    pub fn close(&self) {
        self.0.gate.sessions().close(self.id());
    }

    /// Creates a handle that the registry has already counted.
    fn counted(admitted: Arc<Admitted>, gate: &Arc<Shared>) -> Self {
        Self(Arc::new(Handle { admitted, gate: Arc::clone(gate) }))
    }

    fn is_open(&self) -> Result<(), Refusal> {
        self.0.admitted.end.why().map_or(Ok(()), |reason| Err(reason.clone()))
    }

    async fn login_of(&self, credential: &str, refused: Option<&Login>) -> Result<Login, Refusal> {
        let credential = self.0.gate.credential(credential);
        tokio::select! {
            biased;
            login = credential.lend(self.caller(), refused, LOGIN_WITHIN) => login,
            reason = self.ended() => Err(reason),
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "session {} of `{}`", self.id(), self.caller().identity)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let is_over = self.gate.sessions().release(self.admitted.wire.id);
        if is_over {
            self.gate.finish(&self.admitted, registry::left());
        }
    }
}

/// Ignores poisoning, because the data under these locks stays consistent when a holder panics.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
