//! The simulated target and store: which secret logs in as which user, and which one consumers read. A request takes time, may
//! fail, and may lose its response. Once it has arrived it takes effect, even if the caller has died.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use cluster::sim::{SimNode, time};
use model::process::attempt::Job;
use provider_sdk::Fault;
use tokio::sync::oneshot;

use crate::check::Checker;
use crate::mishaps::SecondHost;
use crate::rng::SeededRng;
use crate::secrets::Secret;
use crate::target_state::{TargetContents, TargetRequest, TargetResponse};
use crate::trace::Trace;
use crate::trace::lock;

/// A request that arrives this long after its caller's deadline is dropped, because the connection is gone.
const LATE_REQUEST_LIMIT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) node: SimNode,
    pub(crate) job: Job,
    pub(crate) fence: u64,
    /// In virtual time.
    pub(crate) deadline: Duration,
}

/// The target's latency and failure rates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TargetCondition {
    pub(crate) unreachable: bool,
    /// The number of requests per thousand that fail.
    pub(crate) fails: u64,
    /// The number of requests per thousand whose response is lost.
    pub(crate) loses_replies: u64,
    pub(crate) slowest_ms: u64,
}

impl Default for TargetCondition {
    fn default() -> Self {
        Self { unreachable: false, fails: 0, loses_replies: 0, slowest_ms: 30 }
    }
}

struct Inner {
    contents: TargetContents,
    /// Users that Revolve may not change: their rotations fail the checks before the install.
    protected: BTreeSet<String>,
    condition: TargetCondition,
    rng: SeededRng,
    effects: u64,
}

/// A shared handle to the target and the store.
#[derive(Clone)]
pub(crate) struct SimTarget {
    inner: Arc<Mutex<Inner>>,
    second_host: SecondHost,
    checker: Checker,
    trace: Trace,
}

impl SimTarget {
    pub(crate) fn new(rng: SeededRng, checker: Checker, trace: Trace) -> Self {
        let inner = Inner {
            contents: TargetContents::default(),
            protected: BTreeSet::new(),
            condition: TargetCondition::default(),
            rng,
            effects: 0,
        };
        Self { inner: Arc::new(Mutex::new(inner)), second_host: SecondHost::default(), checker, trace }
    }

    pub(crate) const fn second_host(&self) -> &SecondHost {
        &self.second_host
    }

    pub(crate) fn set_condition(&self, condition: TargetCondition) {
        lock(&self.inner).condition = condition;
    }

    /// Adds a user that predates Revolve.
    pub(crate) fn add_user(&self, user: &str, secret: Secret) {
        lock(&self.inner).contents.users.entry(user.to_owned()).or_default().insert(secret);
    }

    /// A user that an application logs in as, with a secret that Revolve is never given.
    pub(crate) fn add_unadopted_login(&self, user: &str, secret: Secret) {
        self.add_user(user, secret);
        lock(&self.inner).contents.unadopted.insert(user.to_owned(), secret);
    }

    pub(crate) fn set_protected(&self, user: &str, is_protected: bool) {
        let protected = &mut lock(&self.inner).protected;
        if is_protected {
            protected.insert(user.to_owned());
        } else {
            protected.remove(user);
        }
    }

    pub(crate) fn is_protected(&self, user: &str) -> bool {
        lock(&self.inner).protected.contains(user)
    }

    /// Opens a session if the secret is accepted.
    pub(crate) fn open_session(&self, user: &str, secret: Secret) {
        let mut inner = lock(&self.inner);
        if inner.contents.accepts(user, secret) {
            *inner.contents.sessions.entry((user.to_owned(), secret)).or_default() += 1;
        }
    }

    pub(crate) fn contents(&self) -> TargetContents {
        lock(&self.inner).contents.clone()
    }

    /// Returns the number of requests executed.
    pub(crate) fn effects(&self) -> u64 {
        lock(&self.inner).effects
    }

    pub(crate) async fn send(
        &self,
        caller: &Caller,
        request: TargetRequest,
    ) -> Result<TargetResponse, Fault> {
        if caller.node.is_dead() {
            return Err(Fault::response_lost("the node is dead"));
        }
        let (condition, request_latency, response_latency, will_fail, loses_reply) = {
            let mut inner = lock(&self.inner);
            let condition = inner.condition;
            let request_latency = inner.rng.millis(1..=condition.slowest_ms);
            let response_latency = inner.rng.millis(1..=condition.slowest_ms);
            (
                condition,
                request_latency,
                response_latency,
                inner.rng.permille(condition.fails),
                inner.rng.permille(condition.loses_replies),
            )
        };
        if condition.unreachable {
            time::sleep(request_latency).await;
            return Err(Fault::unreachable("the target is out of reach"));
        }
        let (reply, response_receiver) = oneshot::channel();
        let (target, caller) = (self.clone(), caller.clone());
        time::spawn(async move {
            time::sleep(request_latency).await;
            if time::elapsed() > caller.deadline + LATE_REQUEST_LIMIT {
                return;
            }
            let response = if will_fail {
                Err(Fault::retryable("the target failed"))
            } else {
                Ok(target.perform(&caller, &request))
            };
            time::sleep(response_latency).await;
            if !loses_reply {
                // The caller may have given up.
                let _ = reply.send(response);
            }
        });
        response_receiver.await.unwrap_or_else(|_| Err(Fault::response_lost("the connection was lost")))
    }

    fn perform(&self, caller: &Caller, request: &TargetRequest) -> TargetResponse {
        let (response, contents) = {
            let mut inner = lock(&self.inner);
            inner.effects += 1;
            let response = inner.contents.perform(request);
            (response, inner.contents.clone())
        };
        self.trace.line(format_args!("target {} {} {request:?} {response:?}", caller.job, caller.fence));
        self.checker.check_target_request(caller.job, caller.fence, request, &contents);
        response
    }
}
