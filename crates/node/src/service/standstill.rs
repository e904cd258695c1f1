//! Handles a state whose time is ahead of the clock, as after the cluster has run with a fast one.
//!
//! That time advances only with commands, and at half speed, so the leader proposes one every second. Leases,
//! grants and tokens must not last twice as long. Each node therefore measures what remains of them on its
//! monotonic clock, and the leader ends those whose time has run out. A changed expiry cancels the timer.
//! OAuth access tokens and reusable invitations get an earlier expiry instead.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    time::{Duration, Instant},
};

use model::{
    State,
    command::{Command, EndGrant, EndLeases, RecordClockLead, RevokeJoinToken, RevokeToken, Tick},
    level::Level,
    name::{GrantId, JoinTokenName, TokenName},
    process::attempt::Job,
    time::{Span, Time},
};

use super::context::ServiceContext;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REASON: &str = "it expired while the cluster's time was ahead of the clock";

pub(crate) async fn run(context: &ServiceContext) -> Infallible {
    let mut timers = ExpiryTimers::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let view = context.consensus.view();
        timers.update(&context.consensus.local(), view.state_lead.is_some(), Instant::now());
        if view.is_leader {
            if let Some(lead) = view.state_lead {
                advance_time(context, lead).await;
            }
            timers.end_elapsed(context, Instant::now()).await;
        }
    }
}

async fn advance_time(context: &ServiceContext, lead: Span) {
    let command: Command = if context.consensus.local().level() >= Level::SIXTH {
        // The command's own timestamp is later than the one whose lead was measured.
        RecordClockLead { lead: Span(lead.0.saturating_add(1_000)) }.into()
    } else {
        Tick {}.into()
    };
    if let Err(error) = context.consensus.propose("system".into(), command).await {
        tracing::debug!(%error, "failed to advance the cluster's time");
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TemporaryAccess {
    Grant(GrantId),
    Token(TokenName),
    JoinToken(JoinTokenName),
}

impl TemporaryAccess {
    /// `None` if the access has ended or needs no timer.
    fn expiry(&self, state: &State) -> Option<Time> {
        match self {
            Self::Grant(id) => {
                state.grants().get(id).filter(|grant| grant.ended.is_none() && !grant.is_sealed())?.expires
            }
            Self::Token(name) => {
                let token = state.tokens().get(name).filter(|token| token.is_live(state.now()))?;
                // Below level 6, renewals become due by the state's time, so a timer could lock out a holder.
                let may_renew_late = (token.is_refreshable() || token.terms.has_sliding_expiry())
                    && !state.has_aged_slowly(token);
                // Revoking a reusable invitation would also revoke its workers.
                if may_renew_late || token.terms.max_workers().is_some() { None } else { token.expires }
            }
            Self::JoinToken(name) => state
                .join_tokens()
                .get(name)
                .filter(|token| token.is_live(state.now()))
                .map(|token| token.expires),
        }
    }

    fn end_command(&self) -> Command {
        let reason = REASON.to_owned();
        match self {
            Self::Grant(id) if id.is_lease() => {
                let (task, step) = (String::new(), String::new());
                EndLeases { id: Some(*id), task, step, identity: None, reason }.into()
            }
            Self::Grant(id) => EndGrant { id: *id, reason }.into(),
            Self::Token(name) => RevokeToken { name: name.clone(), reason }.into(),
            Self::JoinToken(name) => RevokeJoinToken { name: name.clone(), reason }.into(),
        }
    }
}

#[derive(Default)]
struct ExpiryTimers(BTreeMap<TemporaryAccess, ExpiryTimer>);

struct ExpiryTimer {
    expires: Time,
    /// `None` once the end has been committed or refused. The revocation of the last admin token is refused.
    deadline: Option<Instant>,
}

impl ExpiryTimers {
    fn update(&mut self, state: &State, is_ahead: bool, now: Instant) {
        self.0.retain(|access, timer| access.expiry(state) == Some(timer.expires));
        if !is_ahead {
            return;
        }
        let grants = state.open_jobs().filter_map(|job| match job {
            Job::Grant(id) => Some(TemporaryAccess::Grant(id)),
            Job::Rotation(_) => None,
        });
        let tokens = state.tokens().values().map(|token| TemporaryAccess::Token(token.name.clone()));
        let join_tokens =
            state.join_tokens().values().map(|token| TemporaryAccess::JoinToken(token.name.clone()));
        for access in grants.chain(tokens).chain(join_tokens) {
            let Some(expires) = access.expiry(state) else { continue };
            let deadline = now.checked_add(Duration::from_millis(expires.since(state.now()).0));
            self.0.entry(access).or_insert(ExpiryTimer { expires, deadline });
        }
    }

    async fn end_elapsed(&mut self, context: &ServiceContext, now: Instant) {
        for (access, timer) in &mut self.0 {
            if timer.deadline.is_none_or(|deadline| now < deadline) {
                continue;
            }
            match context.consensus.propose("system".into(), access.end_command()).await {
                Ok(Ok(_)) => tracing::info!(?access, reason = REASON, "ended"),
                Ok(Err(refusal)) => tracing::warn!(?access, %refusal, "expired access was not ended"),
                Err(error) => {
                    tracing::warn!(?access, %error, "failed to end expired access; trying again");
                    return;
                }
            }
            timer.deadline = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use api::v1;
    use document::FromRequest as _;
    use model::{
        access::token::Role,
        command::{ApproveGrant, CreateJoinToken, IssueLease, PutLeaseTemplate, PutTarget, RequestGrant},
        outcome::CommandEffect,
        resource::target::SecretPolicy,
    };

    use super::*;
    use crate::testing::{TestNode, declare_credentials};

    const TTL_MS: u64 = 600_000;

    /// Starts a node with a lease, a grant, a join token, the fixed token `ci` and the renewable token `backups`.
    fn node_with_temporary_access() -> TestNode {
        let node = TestNode::start_upgraded();
        declare_credentials(&node.cluster, &node.context.keys, []);
        let apply = |actor: &str, command: Command| node.cluster.apply(actor, command).unwrap();
        let target = PutTarget {
            name: "db".parse().unwrap(),
            provider: "postgres".into(),
            params: [("host".to_owned(), "localhost".to_owned())].into(),
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: vec!["repair".into()],
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        };
        apply("test", target.into());
        let template = PutLeaseTemplate::from_request(v1::LeaseTemplate {
            name: "read".into(),
            target: "db".into(),
            role: "readers".into(),
            max_ttl_ms: TTL_MS,
            identities: vec!["orders".into()],
            ..Default::default()
        });
        apply("test", template.unwrap().into());
        let lease = IssueLease::from_request(v1::IssueLeaseRequest {
            identity: "orders".into(),
            target: "db".into(),
            role: "readers".into(),
            task: "mine".into(),
            ttl_ms: TTL_MS,
            ..Default::default()
        });
        apply("test", lease.unwrap().into());
        let grant = RequestGrant::from_request(v1::RequestGrantRequest {
            target: "db".into(),
            role: "repair".into(),
            duration_ms: TTL_MS,
            ticket: "INC-1".into(),
            reason: "outage".into(),
            ..Default::default()
        });
        let CommandEffect::Requested(id) = apply("alice", grant.unwrap().into()) else {
            panic!("no grant was requested")
        };
        apply("bob", ApproveGrant { id }.into());
        let (name, reason) = ("node-2".parse().unwrap(), "growth".to_owned());
        apply("test", CreateJoinToken { name, hash: [1; 32], ttl: Span(TTL_MS), reason }.into());
        let expires = Some(node.context.consensus.now().plus(Span(TTL_MS)));
        node.issue_token("ci", Role::Operator, None, expires);
        node.issue_token("backups", Role::Backup, None, expires);
        node
    }

    #[tokio::test]
    async fn temporary_access_ends_on_the_monotonic_clock_only_if_the_time_has_been_ahead() {
        for is_ahead in [false, true] {
            let (node, start) = (node_with_temporary_access(), Instant::now());
            if is_ahead {
                advance_time(&node.context, Span::hours(1)).await;
            }
            let mut timers = ExpiryTimers::default();
            timers.update(&node.context.consensus.local(), is_ahead, start);
            for (seconds, has_ended) in [(599, false), (601, is_ahead)] {
                let now = start + Duration::from_secs(seconds);
                // The timers keep running after the clock has caught up.
                timers.update(&node.context.consensus.local(), false, now);
                timers.end_elapsed(&node.context, now).await;

                let state = node.context.consensus.local();
                let ended: Vec<bool> = state.grants().values().map(|grant| grant.ended.is_some()).collect();
                assert_eq!(ended, [has_ended; 2], "after {seconds} s");
                let revoked = state.tokens().values().filter(|token| token.revoked.is_some());
                let revoked: Vec<&str> = revoked.map(|token| token.name.as_str()).collect();
                assert_eq!(
                    revoked,
                    if has_ended { vec!["backups", "ci"] } else { Vec::new() },
                    "after {seconds} s"
                );
                let is_revoked = state.join_tokens().values().all(|token| token.revoked.is_some());
                assert_eq!(is_revoked, has_ended, "the join token after {seconds} s");
            }
        }
    }
}
