//! Records who requested a task or a lease, and how they authenticated.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::{
        decision::PolicyDecision,
        token::{Role, Token, TokenTerms},
    },
    apply::SYSTEM_ACTOR_NAME,
    name::{ConsumerName, GrantId, IdentityName},
    table::Row,
};

/// The claims with which GitHub, GitLab and Kubernetes identify a run, a job or a pod.
pub const RUN_CLAIMS: [&str; 12] = [
    "repository",
    "workflow_ref",
    "run_id",
    "run_attempt",
    "check_run_id",
    "project_path",
    "pipeline_id",
    "job_id",
    "sha",
    "/kubernetes.io/namespace",
    "/kubernetes.io/pod/name",
    "/kubernetes.io/pod/uid",
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestOrigin {
    /// The principal that requested the lease, or started or declared the task.
    pub by: String,
    /// A description of how the principal authenticated.
    pub proof: String,
    /// The proof's [`RUN_CLAIMS`]. For a lease, also the claims that its task is bound to.
    pub claims: BTreeMap<String, String>,
    /// The policies that allowed the request; empty if none applied.
    pub policies: Vec<String>,
    /// The gate that holds the login of a lease.
    pub gate: Option<ConsumerName>,
}

/// The prefix of [`RequestOrigin::proof`] for a workload's JWT or certificate.
const WORKLOAD_PROOF: &str = "workload proof";

impl RequestOrigin {
    /// Whether a workload authenticated with a JWT or a certificate.
    #[must_use]
    pub fn is_exchanged(&self) -> bool {
        self.proof.starts_with(WORKLOAD_PROOF)
    }

    pub(crate) fn through_gate(self, gate: Option<&ConsumerName>) -> Self {
        let Some(gate) = gate else { return self };
        Self { proof: format!("{}, through gate {gate}", self.proof), gate: Some(gate.clone()), ..self }
    }
}

/// Only the origins of leases are stored as rows. Each is kept as long as its lease.
impl Row for RequestOrigin {
    type Key = GrantId;
    const TAG: u8 = 140;
}

/// The sender of a command, as identified by its token.
pub(crate) struct Requester<'a> {
    pub(crate) principal: &'a str,
    /// False for the cluster's own commands.
    pub(crate) has_token: bool,
    /// Also `None` if the token expired and was removed while the command was in flight.
    token: Option<Token>,
    decision: Option<&'a PolicyDecision>,
}

impl<'a> Requester<'a> {
    pub(crate) fn from_actor(state: &State, actor: &'a Actor) -> Self {
        let token = actor.token.as_ref().and_then(|name| state.tokens().get(&name.parse().ok()?)).cloned();
        let decision = actor.decision.as_deref();
        Self { principal: &actor.principal, has_token: actor.token.is_some(), token, decision }
    }

    /// The cluster itself, which is bound to no run.
    pub(crate) const fn cluster() -> Self {
        Self { principal: SYSTEM_ACTOR_NAME, has_token: false, token: None, decision: None }
    }

    pub(crate) fn consumer(&self) -> Option<&ConsumerName> {
        self.token.as_ref()?.consumer.as_ref()
    }

    /// The identity of a workload.
    pub(crate) fn identity(&self) -> Option<&IdentityName> {
        self.token.as_ref()?.acting_identity()
    }

    pub(crate) fn is_workload(&self) -> bool {
        self.token.as_ref().map_or(self.has_token, |token| token.role == Role::Workload)
    }

    /// Looks up a claim of the sender's proof, by name or by JSON pointer.
    pub(crate) fn claim(&self, name: &str) -> Option<&String> {
        let TokenTerms::Exchanged { claims, .. } = &self.token.as_ref()?.terms else { return None };
        let plain = name.strip_prefix('/').filter(|rest| !rest.contains('/'));
        claims.get(plain.unwrap_or(name))
    }

    /// Builds the origin to record. `bound_claims` names claims to keep in addition to [`RUN_CLAIMS`].
    pub(crate) fn origin<'b>(&self, bound_claims: impl IntoIterator<Item = &'b String>) -> RequestOrigin {
        let names = RUN_CLAIMS.map(str::to_owned).into_iter().chain(bound_claims.into_iter().cloned());
        let claims = names.filter_map(|name| self.claim(&name).cloned().map(|value| (name, value)));
        RequestOrigin {
            by: self.principal.to_owned(),
            proof: self.token.as_ref().map_or_else(|| "not recorded".to_owned(), describe_proof),
            claims: claims.collect(),
            policies: self.decision.map(PolicyDecision::policy_names).unwrap_or_default(),
            gate: None,
        }
    }
}

fn describe_proof(token: &Token) -> String {
    match (token.is_exchanged(), token.identity.is_some()) {
        (true, true) => format!("{WORKLOAD_PROOF}: {}", token.reason),
        (true, false) => format!("{}: {}", token.issued_by, token.reason),
        (false, _) => format!("token {}", token.name),
    }
}

impl State {
    /// Returns `None` for a lease from before feature level 3, or one that a restore recovered from the ledger.
    #[must_use]
    pub fn origin_of(&self, lease: GrantId) -> Option<&RequestOrigin> {
        self.origins().get(&lease)
    }

    pub(crate) fn remove_origin(&mut self, id: GrantId) {
        self.features.leases.origins.remove(&id);
    }
}
