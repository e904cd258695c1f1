//! Who asked for a task or a lease, and by which proof.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    decision::Decision,
    token::{Role, Terms, Token},
};
use crate::{
    State,
    apply::SYSTEM,
    command::who,
    name::{ConsumerName, GrantId, IdentityName},
    table::Row,
};

/// The claims by which GitHub, GitLab and Kubernetes name a run, a job and a pod.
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
pub struct Origin {
    /// Who asked for the lease, or started or declared the task.
    pub by: String,
    /// How they authenticated, in words.
    pub proof: String,
    /// The proof's [`RUN_CLAIMS`], and for a lease those that its task is bound to.
    pub claims: BTreeMap<String, String>,
    /// The policies that allowed it; empty where none applied.
    pub policies: Vec<String>,
    /// The gate that holds the login of a lease.
    pub gate: Option<ConsumerName>,
}

/// How [`Origin::proof`] begins for a workload's JWT or certificate.
const WORKLOAD_PROOF: &str = "workload proof";

impl Origin {
    /// Whether a workload showed a JWT or a certificate for it.
    #[must_use]
    pub fn is_exchanged(&self) -> bool {
        self.proof.starts_with(WORKLOAD_PROOF)
    }

    pub(crate) fn through(self, gate: Option<&ConsumerName>) -> Self {
        let Some(gate) = gate else { return self };
        Self { proof: format!("{}, through gate {gate}", self.proof), gate: Some(gate.clone()), ..self }
    }
}

/// That of a lease. It is kept as long as the lease.
impl Row for Origin {
    type Key = GrantId;
    const TAG: u8 = 140;
}

/// The sender of a command, as its token shows it.
pub(crate) struct Requester<'a> {
    pub(crate) principal: &'a str,
    /// False for the cluster's own commands.
    pub(crate) has_token: bool,
    /// None also if it expired and was dropped while the command was under way.
    token: Option<Token>,
    decision: Option<Decision>,
}

impl<'a> Requester<'a> {
    /// `actor` is the whole actor of a command, with token and decision.
    pub(crate) fn of(state: &State, actor: &'a str) -> Self {
        let (actor, decision) = Decision::detach(actor);
        let (principal, name) = who(actor);
        let token = name.and_then(|name| state.tokens.get(&name.parse().ok()?)).cloned();
        Self { principal, has_token: name.is_some(), token, decision }
    }

    /// The cluster itself, which is bound to no run.
    pub(crate) const fn cluster() -> Self {
        Self { principal: SYSTEM, has_token: false, token: None, decision: None }
    }

    pub(crate) fn consumer(&self) -> Option<&ConsumerName> {
        self.token.as_ref()?.consumer.as_ref()
    }

    /// The identity of a workload.
    pub(crate) fn identity(&self) -> Option<&IdentityName> {
        self.token.as_ref()?.identity.as_ref()
    }

    pub(crate) fn is_workload(&self) -> bool {
        self.token.as_ref().map_or(self.has_token, |token| token.role == Role::Workload)
    }

    /// A claim of its proof, by name or by JSON pointer.
    pub(crate) fn claim(&self, name: &str) -> Option<&String> {
        let Terms::Exchanged { claims, .. } = &self.token.as_ref()?.terms else { return None };
        let plain = name.strip_prefix('/').filter(|rest| !rest.contains('/'));
        claims.get(plain.unwrap_or(name))
    }

    /// `bound` names further claims to keep.
    pub(crate) fn origin<'b>(&self, bound: impl IntoIterator<Item = &'b String>) -> Origin {
        let names = RUN_CLAIMS.map(str::to_owned).into_iter().chain(bound.into_iter().cloned());
        let claims = names.filter_map(|name| self.claim(&name).cloned().map(|value| (name, value)));
        Origin {
            by: self.principal.to_owned(),
            proof: self.token.as_ref().map_or_else(|| "not recorded".to_owned(), proof),
            claims: claims.collect(),
            policies: self.decision.as_ref().map(Decision::policy_names).unwrap_or_default(),
            gate: None,
        }
    }
}

fn proof(token: &Token) -> String {
    match (token.is_exchanged(), token.role == Role::Workload) {
        (true, true) => format!("{WORKLOAD_PROOF}: {}", token.reason),
        (true, false) => format!("{}: {}", token.issued_by, token.reason),
        (false, _) => format!("token {}", token.name),
    }
}

impl State {
    /// None for a lease from before feature level 3, or one that a restore took from the ledger.
    #[must_use]
    pub fn origin_of(&self, lease: GrantId) -> Option<&Origin> {
        self.origins.get(&lease)
    }
}
