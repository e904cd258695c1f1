//! Judges requests by the cluster's policies. What cannot be judged is refused.

pub mod approval;
mod cache;
mod policy_check;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use api::v1;
use policy::Action;

use self::{
    cache::{SessionCache, Verdicts},
    policy_check::PolicyCheck,
};
use crate::{Caller, Cause, Refusal, Request, SqlDepth, Statement};

pub struct Policies {
    read: Result<policy::Policies, Refusal>,
    depend_on_time: bool,
}

impl Policies {
    /// If one of them cannot be read, nobody knows what it forbids, and every request is refused.
    #[must_use]
    pub fn read(texts: &BTreeMap<String, String>) -> Self {
        let read = policy::Policies::read(texts.iter().map(|(name, text)| (name.as_str(), text.as_str())));
        match read.and_then(|policies| Ok((policies.depends_on_time()?, policies))) {
            Ok((depend_on_time, policies)) => Self { read: Ok(policies), depend_on_time },
            Err(error) => {
                tracing::error!(%error, "the policies cannot be read, so every request is refused");
                let message = format!("the gate cannot read the policies: {error}");
                let refusal = Refusal::new(
                    Cause::Unavailable,
                    message,
                    "upgrade the gate to the version of the cluster",
                );
                Self { read: Err(refusal), depend_on_time: false }
            }
        }
    }
}

/// The policies and identities of one moment. When either changes there are new rules, so no verdict outlives them.
pub struct Rules {
    policies: Arc<Policies>,
    identities: BTreeMap<String, v1::GateIdentity>,
    verdicts: Verdicts,
    sql_depths: SessionCache<SqlDepth>,
    /// A session makes either HTTP requests or MCP calls, so the action is no part of the key.
    attributes_read: SessionCache<Option<Vec<&'static str>>>,
}

impl Rules {
    #[must_use]
    pub fn new(policies: Arc<Policies>, identities: BTreeMap<String, v1::GateIdentity>) -> Self {
        Self {
            policies,
            identities,
            verdicts: Verdicts::default(),
            sql_depths: SessionCache::default(),
            attributes_read: SessionCache::default(),
        }
    }

    #[must_use]
    pub const fn policies(&self) -> &Arc<Policies> {
        &self.policies
    }

    #[must_use]
    pub const fn identities(&self) -> &BTreeMap<String, v1::GateIdentity> {
        &self.identities
    }

    /// `session` stands for `caller` in the cache. Only an MCP call is refused with [`Cause::NeedsApproval`].
    pub fn judge(
        &self,
        session: u64,
        caller: &Caller,
        request: &Request<'_>,
        approved: bool,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let authorize = |approved| {
            let policy_check = self.policy_check(caller, approved, now_ms)?;
            self.check_depth(session, caller, request)?;
            policy_check.authorize(request)
        };
        match request {
            Request::Query(..) if self.sql_depth(session, caller) == SqlDepth::Stripped => Ok(()),
            // A statement belongs to one database, so the key does not need its name.
            Request::Query(statement, database) if !approved => {
                let second = if self.policies.depend_on_time { now_ms / 1_000 } else { 0 };
                let key = (session, statement.id, database.is_default);
                self.verdicts.get_or_judge(key, second, || authorize(false))
            }
            Request::Mcp { .. } if !approved => authorize(false).map_err(|refusal| match authorize(true) {
                Ok(()) => {
                    let message = format!("{} unless a person approves it", refusal.message);
                    Refusal { cause: Cause::NeedsApproval, message, ..refusal }
                }
                // It names the rule that no approval gets past.
                Err(refusal) => refusal,
            }),
            Request::Query(..) | Request::Http { .. } | Request::Mcp { .. } => authorize(approved),
        }
    }

    /// How closely the caller's SQL has to be read for a verdict. `session` stands for `caller` in the cache.
    #[must_use]
    pub fn sql_depth(&self, session: u64, caller: &Caller) -> SqlDepth {
        match self.policy_check(caller, false, 0) {
            // Every request is refused.
            Err(_) => SqlDepth::Parsed,
            Ok(policy_check) if policy_check.policies.governs(Action::Execute) => {
                self.sql_depths.get_or_find(session, || policy_check.sql_depth())
            }
            Ok(_) if caller.proof == policy::PASSWORD_PROOF => SqlDepth::Stripped,
            Ok(_) => SqlDepth::Parsed,
        }
    }

    /// Whether a policy on `request` or `call` that can apply to the caller reads one of these attributes of the context.
    #[must_use]
    pub fn reads_any(&self, session: u64, caller: &Caller, action: Action, attributes: &[&str]) -> bool {
        match self.policy_check(caller, false, 0) {
            Ok(policy_check) if policy_check.policies.governs(action) => {
                let read = self.attributes_read.get_or_find(session, || policy_check.attributes_read(action));
                read.is_none_or(|read| read.iter().any(|attribute| attributes.contains(attribute)))
            }
            // Every request is allowed, or every request is refused.
            Ok(_) | Err(_) => false,
        }
    }

    /// False only if the call is refused whatever its arguments are, and also with an approval.
    #[must_use]
    pub fn may_list(&self, caller: &Caller, method: &str, name: &str, now_ms: u64) -> bool {
        let may_allow =
            |approved| self.policy_check(caller, approved, now_ms).is_ok_and(|it| it.may_allow(method, name));
        may_allow(false) || may_allow(true)
    }

    /// The sets of a statement that was read under earlier rules may lack what the current ones forbid.
    fn check_depth(&self, session: u64, caller: &Caller, request: &Request<'_>) -> Result<(), Refusal> {
        let statements: &[Arc<Statement>] = match *request {
            Request::Query(statement, _) => std::slice::from_ref(statement),
            Request::Mcp { sql, .. } => sql,
            Request::Http { .. } => &[],
        };
        if statements.iter().all(|it| it.depth >= self.sql_depth(session, caller)) {
            return Ok(());
        }
        let message = "a policy now applies to this caller, and the statement was sent before it did";
        Err(Refusal::new(Cause::Ended, message, "connect again, and repeat the statement"))
    }

    fn policy_check<'a>(
        &'a self,
        caller: &'a Caller,
        approved: bool,
        now_ms: u64,
    ) -> Result<PolicyCheck<'a>, Refusal> {
        let policies = self.policies.read.as_ref().map_err(Clone::clone)?;
        let name = &caller.identity;
        let identity = self.identities.get(name);
        if identity.is_some_and(|it| it.locked) {
            let remedy = "see why with `revolve revocation list`";
            return Err(Refusal::new(Cause::Ended, format!("identity `{name}` is locked"), remedy));
        }
        let is_governed =
            || [Action::Execute, Action::Request, Action::Call].into_iter().any(|it| policies.governs(it));
        if identity.is_none() && is_governed() {
            let message = format!("the gate has not heard of identity `{name}` from the cluster");
            return Err(Refusal::new(Cause::Unavailable, message, "try again"));
        }
        Ok(PolicyCheck { policies, caller, identity, approved, now_ms })
    }
}
