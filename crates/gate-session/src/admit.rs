//! Admits a caller: into its existing session, by the listener's fixed password, or through a call to the cluster.

use std::{net::IpAddr, sync::Arc, time::Duration};

use api::v1;
use client::Error;
use gate_policy::{Caller, Cause, Refusal};
use secrecy::ExposeSecret as _;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{
    Proof, Session, Shared,
    config::{Callers, Listener, LoginSource},
    end::End,
    lease, lock,
    login::{Fields, Version},
    registry::{Admitted, Key},
};

/// How long a caller waits for the gate to start, and for a permit to call the cluster.
const WAIT: Duration = Duration::from_secs(10);
const TASK_BYTES: usize = 128;
/// The cluster accepts a proof slightly past its reported expiry. This minimum avoids one cluster call per request
/// during that time.
const PROOF_TTL_MIN: Duration = Duration::from_secs(1);

pub(super) async fn admit(
    gate: &Arc<Shared>,
    listener: &Arc<Listener>,
    proof: Proof,
    task: &str,
    from: IpAddr,
    linger: Duration,
) -> Result<Session, Refusal> {
    let key = key(listener, &proof, task, from)?;
    if gate.standing.borrow().is_none() {
        // If the first review does not arrive in time, the check below returns the error.
        gate.stopping.run_until_cancelled(timeout(WAIT, gate.reviewed())).await;
    }
    gate.check_standing(listener)?;
    gate.passwords.check(listener)?;
    let mut result = {
        let mut sessions = gate.sessions();
        if let Some(result) = sessions.asking.get(&key) {
            result.clone()
        } else if let Some(admitted) = sessions.join(&key, linger) {
            return Ok(Session::counted(admitted, gate));
        } else {
            sessions.check_room()?;
            let (sender, result) = watch::channel(None);
            sessions.asking.insert(key.clone(), result.clone());
            let entry = Entry { gate: Arc::clone(gate), listener: Arc::clone(listener), key, linger };
            // The task continues if the caller disconnects. Dropping the session then ends the lease.
            gate.leases.spawn(async move {
                let session = entry.open(proof).await;
                drop(entry);
                sender.send_replace(Some(session));
            });
            result
        }
    };
    let result = result.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
    result.unwrap_or_else(|| Err(stopping()))
}

fn key(listener: &Listener, proof: &Proof, task: &str, from: IpAddr) -> Result<Key, Refusal> {
    let has_password = matches!(listener.callers, Callers::Password { .. });
    if has_password != matches!(proof, Proof::Password) {
        let expected = if has_password { "its password" } else { "a token or a client certificate" };
        let message = format!("listener `{}` does not accept {proof:?}", listener.name);
        return Err(Refusal::new(Cause::Unproven, message, format!("provide {expected}")));
    }
    proof.check_name("the name of the task", task)?;
    proof.check_size()?;
    let digest = proof.digest();
    let task = match task {
        _ if has_password => listener.name.clone(),
        "" => format!("{}-{}", listener.name, hex::encode(&digest[..4])),
        _ if task.len() > TASK_BYTES || task.contains(char::is_control) => {
            let message = format!("the task name contains a control character or exceeds {TASK_BYTES} bytes");
            return Err(Refusal::new(Cause::Malformed, message, "use a name such as `nightly-2031`"));
        }
        _ => task.to_owned(),
    };
    Ok(Key { listener: listener.name.clone(), proof: digest, task, from })
}

/// An admission in progress. Other callers with the same key wait for its result.
struct Entry {
    gate: Arc<Shared>,
    listener: Arc<Listener>,
    key: Key,
    linger: Duration,
}

impl Entry {
    async fn open(&self, proof: Proof) -> Result<Session, Refusal> {
        let Self { gate, listener, key, linger } = self;
        if gate.stopping.is_cancelled() {
            return Err(stopping());
        }
        let (consumer, credential) = self.standing()?;
        let mut response = match &listener.callers {
            Callers::Password { .. } => self.by_password(&credential.identity)?,
            Callers::Proven { identities } => self.ask(&proof, identities).await?,
        };
        let (identity, expires_ms) = (response.identity.take(), response.expires_ms);
        let proof_ttl = Some(response.proof_expires_ms).filter(|expires| *expires > 0);
        let proof_ttl =
            proof_ttl.map(|at| Duration::from_millis(at.saturating_sub(gate.now_ms())).max(PROOF_TTL_MIN));
        let admitted = Arc::new(self.admitted(response, consumer, credential));
        gate.sessions().insert(key.clone(), &admitted, *linger, proof_ttl);
        let session = Session::counted(Arc::clone(&admitted), gate);
        gate.update_rules(None, identity.into_iter().collect());
        if admitted.lease.is_some() {
            gate.leases.spawn(lease::keep(Arc::clone(gate), Arc::clone(&admitted), expires_ms));
        }
        if gate.stopping.is_cancelled() {
            gate.cut(session.id(), stopping());
        }
        // A review may have ended the password before the session was registered.
        if let Err(refusal) = gate.passwords.check(listener) {
            gate.cut(session.id(), refusal);
        }
        lock(&gate.tasks).share(&admitted, Instant::now());
        let Caller { identity, task, lease, address, .. } = &*admitted.caller;
        tracing::debug!(listener = listener.name, identity, task, lease, %address, "admitted a caller");
        session.is_open().map(|()| session)
    }

    /// Returns the gate's consumer name and the listener's credential, as of the last review.
    fn standing(&self) -> Result<(String, v1::GateCredential), Refusal> {
        let standing = self.gate.standing.borrow();
        let standing = standing.as_ref().ok_or_else(stopping)?;
        let credential = match self.listener.credential() {
            Some(name) => {
                let found = standing.credentials.iter().find(|it| it.name == name);
                found.cloned().ok_or_else(|| crate::credential::not_covered(name))?
            }
            None => v1::GateCredential { target: self.listener.name.clone(), ..Default::default() },
        };
        Ok((standing.gate.clone(), credential))
    }

    /// Admits a caller locally, so fixed passwords keep working while the cluster is unreachable.
    fn by_password(&self, identity: &str) -> Result<v1::AdmitResponse, Refusal> {
        if self.gate.rules().identities().get(identity).is_none_or(|it| it.locked) {
            let remedy = format!("see `revolve identity get {identity}`");
            return Err(Refusal::new(Cause::Forbidden, format!("identity `{identity}` is locked"), remedy));
        }
        let session = v1::GateSession { identity: identity.to_owned(), ..Default::default() };
        Ok(v1::AdmitResponse {
            session: Some(session),
            proof: policy::PASSWORD_PROOF.to_owned(),
            ..Default::default()
        })
    }

    async fn ask(&self, proof: &Proof, identities: &[String]) -> Result<v1::AdmitResponse, Refusal> {
        let Self { gate, listener, key, .. } = self;
        let wait = lock(&gate.throttle).turn(key, Instant::now())?;
        if !wait.is_zero() {
            sleep(wait).await;
        }
        let busy =
            || Refusal::new(Cause::Unavailable, "the gate is busy admitting other callers", "try again");
        let _permit =
            timeout(WAIT, gate.admissions.acquire()).await.map_err(|_| busy())?.map_err(|_| busy())?;
        let mut request = v1::AdmitRequest {
            identities: identities.to_vec(),
            task: key.task.clone(),
            address: key.from.to_string(),
            listener: listener.name.clone(),
            ..Default::default()
        };
        match proof {
            Proof::Password => {}
            Proof::Token(token) => token.expose_secret().clone_into(&mut request.token),
            Proof::Certificate(chain) => request.certificates = chain.iter().map(|it| it.to_vec()).collect(),
        }
        if let LoginSource::Lease { target, role } = &listener.login {
            (request.target, request.role) = (target.clone(), role.clone());
        }
        match gate.link.client().admit(request).await {
            Ok(response) => {
                lock(&gate.throttle).note_accepted(key, Instant::now());
                Ok(response)
            }
            Err(error) => {
                let refusal = self.refusal(&error);
                if refusal.cause != Cause::Unavailable {
                    lock(&gate.throttle).note_refused(key, &refusal, Instant::now());
                }
                Err(refusal)
            }
        }
    }

    /// Converts a cluster error into a refusal. Cluster addresses and internal failures are logged, never shown to the
    /// caller.
    fn refusal(&self, error: &Error) -> Refusal {
        let is_unproven = error.refused().is_some_and(|refused| refused.code == "invalid_proof");
        let is_gate_failure =
            error.is_transient() || (matches!(error, Error::Unauthenticated(_)) && !is_unproven);
        if let Some(refused) = error.refused().filter(|_| !is_gate_failure) {
            // This error can be returned before the proof is checked, and it names the gate's other leases.
            if refused.code == "not_leased" {
                if self.gate.logged.is_news(None, "not leased") {
                    tracing::warn!(listener = self.listener.name, %error, "no template allows the listener's `lease`");
                }
                let message = "no template allows the caller to lease this listener's login";
                return Refusal::new(Cause::Forbidden, message, "see the gate's log");
            }
            let cause = if is_unproven { Cause::Unproven } else { Cause::Forbidden };
            return Refusal::new(cause, &refused.message, &refused.remedy);
        }
        if self.gate.logged.is_news(None, "admit") {
            tracing::warn!(listener = self.listener.name, %error, "failed to admit a caller through the cluster");
        }
        Refusal::new(
            Cause::Unavailable,
            "the gate's cluster cannot check callers right now",
            "try again later",
        )
    }

    fn admitted(
        &self,
        response: v1::AdmitResponse,
        consumer: String,
        credential: v1::GateCredential,
    ) -> Admitted {
        let Self { gate, listener, key, .. } = self;
        let wire = v1::GateSession { id: gate.next_session(), ..response.session.unwrap_or_default() };
        // There is no limit key for a fixed password, or from a node that runs version 0.3.
        let limit_key = Some(response.limit_key.clone()).filter(|it| !it.is_empty());
        let limit_key = limit_key.unwrap_or_else(|| format!("{}/0/{}", wire.identity, key.task));
        let usage = lock(&gate.tasks).of(limit_key, Instant::now());
        usage.turn_day(listener, gate.now_ms());
        let total = v1::LimitUse {
            rows: response.used_rows,
            bytes: response.used_bytes,
            requests: response.used_requests,
        };
        usage.raise_to(total, Instant::now());
        let (target, provider, role, lease) = match &listener.login {
            LoginSource::Lease { target, role } => {
                let v1::AdmitResponse { username, password, connection, .. } = response;
                let fields = Fields { username, password: password.into(), connection, secrets: [].into() };
                (
                    target.clone(),
                    response.provider,
                    role.clone(),
                    Some(Version::new(0, fields, Arc::default())),
                )
            }
            LoginSource::Credential(_) | LoginSource::None => {
                (credential.target, credential.provider, String::new(), None)
            }
        };
        let caller = Arc::new(Caller {
            identity: wire.identity.clone(),
            task: key.task.clone(),
            root_task: Some(response.root_task).filter(|it| !it.is_empty()),
            step: response.step,
            on_behalf_of: response.on_behalf_of,
            proof: response.proof,
            address: key.from,
            gate: consumer,
            listener: listener.name.clone(),
            target,
            provider,
            role,
            lease: wire.lease.clone(),
        });
        Admitted { wire, caller, listener: Arc::clone(listener), lease, usage, end: End::default() }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.gate.sessions().asking.remove(&self.key);
    }
}

fn stopping() -> Refusal {
    Refusal::new(Cause::Unavailable, "the gate is stopping", "connect again")
}
