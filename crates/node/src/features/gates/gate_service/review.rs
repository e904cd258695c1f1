//! Tells a gate which sessions to close. Gates call this several times a second, so it only looks up rows, and commits
//! only the changes in the gate's reports.

use std::collections::{BTreeMap, BTreeSet};

use api::v1;
use document::{FieldError, grant::end_reason};
use model::{
    State,
    access::certificate::CertificateSerial,
    caps,
    feed::event::EventSubject,
    level::Level,
    name::{ConsumerName, GrantId, IdentityName},
    process::grant::GrantEnd,
    resource::credential::Credential,
    time::Time,
};

use super::{caller_gate, reports::GateReports};
use crate::{
    cooperative::YieldTimer,
    error::CallError,
    service::{admin::secret::gate_connection_params, call::ApiCall, policy_evaluator},
    task::credential_target,
};

/// How many of the newest events a review searches for outstanding ones, and how many of those it names. After a snapshot,
/// a gate acknowledges the others once all its credentials work.
const MAX_SEARCHED_EVENTS: usize = 4_096;
const MAX_NAMED_EVENTS: usize = 256;

/// Why a gate must close a session. The message is sent to the gate.
#[derive(Debug, thiserror::Error)]
enum SessionReviewError {
    #[error("the session is no longer on record at the cluster")]
    UnknownSession,
    #[error("gate `{gate}` has no credential of identity `{identity}` any more")]
    NoCredential { gate: ConsumerName, identity: IdentityName },
    #[error("identity `{0}` is locked")]
    IdentityLocked(IdentityName),
    #[error("{reason}")]
    AdmissionEnded { reason: String },
    #[error("{id} is over: {reason}")]
    LeaseEnded { id: GrantId, reason: String },
    #[error("the token has expired or was revoked")]
    TokenInvalid,
    #[error("certificate {0} was revoked")]
    CertificateRevoked(CertificateSerial),
}

struct SessionReview<'a> {
    state: &'a State,
    gate: &'a ConsumerName,
    now: Time,
    /// The identities of the credentials that the gate uses and may read.
    credential_identities: BTreeSet<IdentityName>,
}

pub(super) async fn review_sessions(
    call: &ApiCall,
    request: v1::ReviewRequest,
) -> Result<v1::ReviewResponse, CallError> {
    let state = call.current_state().await?;
    let gate = caller_gate(call, &state)?;
    check_count("sessions", request.sessions.len(), caps::MAX_GATE_SESSIONS)?;
    check_count("credentials", request.credentials.len(), caps::MAX_LIST_ENTRIES)?;
    let reports = GateReports::parse(&call.context.keys, &state, &gate, &request)?;
    let state = reports.commit(call, state).await;
    let credentials: Vec<&Credential> =
        request.credentials.iter().filter_map(|name| subscribed_credential(&state, &gate, name)).collect();
    let credential_identities = credentials.iter().map(|credential| credential.identity.clone()).collect();
    let review =
        SessionReview { state: &state, gate: &gate, now: call.now().max(state.now()), credential_identities };
    let (mut identities, mut ended) = (review.credential_identities.clone(), BTreeMap::new());
    let mut yield_timer = YieldTimer::new();
    for session in &request.sessions {
        match review.check_session(session) {
            Ok(identity) => drop(identities.insert(identity)),
            Err(error) => drop(ended.insert(session.id, error.to_string())),
        }
        yield_timer.yield_if_due().await;
    }
    // Use a digest of the policy texts, because a counter could repeat after a restore.
    let policy_version = state.policies().digest().to_string();
    let mut policies = BTreeMap::new();
    if policy_version != request.policy_version {
        policies
            .extend(state.policies().values().map(|policy| (policy.name.to_string(), policy.text.clone())));
    }
    Ok(v1::ReviewResponse {
        gate: gate.to_string(),
        cluster_id: crate::notification::cluster_id(&state),
        policy_version,
        policies,
        identities: identities.iter().map(|name| gate_identity(&state, name)).collect(),
        credentials: credentials
            .iter()
            .map(|credential| gate_credential(&state, &gate, credential))
            .collect(),
        rotations: credentials.iter().filter_map(|it| gate_rotation(&state, &gate, it)).collect(),
        outstanding_events: outstanding_event_credentials(&state, &gate),
        ended,
        now_ms: review.now.0,
        ended_passwords: reports.ended_passwords(&state),
        // Fixed passwords are tracked from feature level 4.
        tracks_passwords: state.level() >= Level::FOURTH,
        used_elsewhere: reports.used_elsewhere(&state, review.now),
    })
}

pub(super) fn check_count(field: &str, count: usize, max: usize) -> Result<(), FieldError> {
    if count > max {
        Err(FieldError::new(field, format!("has {count} entries; the maximum is {max}")))
    } else {
        Ok(())
    }
}

/// Returns the credential if the gate subscribes to it. Never returns one that Revolve itself logs in with.
pub(super) fn subscribed_credential<'a>(
    state: &'a State,
    gate: &ConsumerName,
    name: &str,
) -> Option<&'a Credential> {
    let credential = state
        .credentials()
        .get(&name.parse().ok()?)
        .filter(|credential| credential.settings.access_for.is_none())?;
    state
        .consumers()
        .get(gate)?
        .subscription
        .covers_credential(&credential.name, &credential.target)
        .then_some(credential)
}

impl SessionReview<'_> {
    /// Returns the identity of a session that may continue. The gate's claims count only if the state confirms them.
    fn check_session(&self, session: &v1::GateSession) -> Result<IdentityName, SessionReviewError> {
        let identity: IdentityName =
            session.identity.parse().map_err(|_| SessionReviewError::UnknownSession)?;
        let uses_fixed_password = session.admitted_ms == 0;
        if uses_fixed_password {
            self.check_fixed_password(&identity)?;
        } else if session.lease.is_empty() {
            let key = (identity.clone(), session.task.clone(), self.gate.clone());
            if let Some(reason) = self.state.caller_end_reason(&key, Time(session.admitted_ms), self.now) {
                return Err(SessionReviewError::AdmissionEnded { reason });
            }
        } else {
            let id: GrantId = session.lease.parse().map_err(|_| SessionReviewError::UnknownSession)?;
            self.check_lease(&identity, id)?;
        }
        self.check_proof(&identity, session)?;
        Ok(identity)
    }

    fn check_fixed_password(&self, identity: &IdentityName) -> Result<(), SessionReviewError> {
        if !self.credential_identities.contains(identity) {
            return Err(SessionReviewError::NoCredential {
                gate: self.gate.clone(),
                identity: identity.clone(),
            });
        }
        if self.state.is_locked(identity) {
            return Err(SessionReviewError::IdentityLocked(identity.clone()));
        }
        Ok(())
    }

    fn check_lease(&self, identity: &IdentityName, id: GrantId) -> Result<(), SessionReviewError> {
        let grant = self.state.grants().get(&id).ok_or(SessionReviewError::UnknownSession)?;
        let is_for_identity = grant.lease.as_ref().is_some_and(|lease| lease.identity == *identity);
        if !is_for_identity || self.state.gate_of(id) != Some(self.gate) {
            return Err(SessionReviewError::UnknownSession);
        }
        match &grant.ended {
            Some((GrantEnd::Revoked, _)) if self.state.is_locked(identity) => {
                Err(SessionReviewError::IdentityLocked(identity.clone()))
            }
            Some((end, _)) => Err(SessionReviewError::LeaseEnded { id, reason: end_reason(end) }),
            None if grant.expires.is_some_and(|end| self.now < end) => Ok(()),
            None => Err(SessionReviewError::LeaseEnded { id, reason: end_reason(&GrantEnd::Expired) }),
        }
    }

    fn check_proof(
        &self,
        identity: &IdentityName,
        session: &v1::GateSession,
    ) -> Result<(), SessionReviewError> {
        if !session.token.is_empty() {
            let token = session.token.parse().ok().and_then(|name| self.state.tokens().get(&name));
            if !token
                .is_some_and(|token| token.identity.as_ref() == Some(identity) && token.is_live(self.now))
            {
                return Err(SessionReviewError::TokenInvalid);
            }
        }
        if !session.certificate.is_empty() {
            let certificate =
                session.certificate.parse().ok().and_then(|serial| self.state.certificates().get(&serial));
            if let Some(certificate) = certificate.filter(|certificate| certificate.revoked.is_some()) {
                return Err(SessionReviewError::CertificateRevoked(certificate.serial.clone()));
            }
        }
        Ok(())
    }
}

pub(super) fn gate_identity(state: &State, name: &IdentityName) -> v1::GateIdentity {
    let attributes = policy_evaluator::identity_entity(state, name).attributes.into_iter();
    v1::GateIdentity {
        name: name.to_string(),
        attributes: attributes.filter_map(|(name, value)| Some((name, value.as_str()?.to_owned()))).collect(),
        locked: state.is_locked(name),
    }
}

fn gate_credential(state: &State, gate: &ConsumerName, credential: &Credential) -> v1::GateCredential {
    v1::GateCredential {
        name: credential.name.to_string(),
        identity: credential.identity.to_string(),
        target: credential.target.to_string(),
        provider: state
            .targets()
            .get(&credential.target)
            .map(|target| target.provider.clone())
            .unwrap_or_default(),
        strategy: credential.strategy.as_str().to_owned(),
        connection: credential_target(state, credential)
            .map(|target| gate_connection_params(&target))
            .unwrap_or_default(),
        overdue_versions: state.overdue_versions_of(credential).to_vec(),
        halted_version: state.halted_version_of(gate, credential).unwrap_or_default(),
    }
}

/// The credential of each recent event that the gate has yet to enforce, by revision. It is empty for a grant's event.
fn outstanding_event_credentials(state: &State, gate: &ConsumerName) -> BTreeMap<u64, String> {
    let Some(consumer) = state.consumers().get(gate) else { return BTreeMap::new() };
    let newest = state.events().values().rev().take(MAX_SEARCHED_EVENTS);
    newest
        .take_while(|event| event.revision > consumer.enforced.cursor())
        .filter(|event| consumer.is_recipient_of(event) && !consumer.has_settled(event.revision))
        .take(MAX_NAMED_EVENTS)
        .map(|event| match &event.about {
            EventSubject::Version { credential, .. } => (event.revision, credential.to_string()),
            EventSubject::Grant(_) => (event.revision, String::new()),
        })
        .collect()
}

/// The credential's open rotation and the revision of its event, if that event is part of the gate's feed.
fn gate_rotation(
    state: &State,
    gate: &ConsumerName,
    credential: &Credential,
) -> Option<(u64, v1::GateRotation)> {
    let rotation = state.rotations().get(&credential.rotation?)?;
    let revision = rotation.published_revision?;
    let is_recipient = revision > state.consumers().get(gate)?.since;
    let new_version = if rotation.is_reverted() { 0 } else { rotation.to? };
    is_recipient
        .then(|| (revision, v1::GateRotation { credential: credential.name.to_string(), new_version }))
}
