//! The leader re-evaluates active leases periodically, and when policies, templates or identities change. It ends
//! leases that would not be renewed, and leases whose login was never delivered.

use std::time::{Duration, Instant};

use model::{
    State,
    command::{EndLeases, RenewLease, StampedCommand},
    name::GrantId,
    refusal::{Code, Refusal},
    table::StateDigest,
    time::{Span, Time},
};

use crate::{cooperative::YieldTimer, service::context::ServiceContext};

/// How often leases are re-evaluated when nothing changes.
const REEVALUATION_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum time between two rounds.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// How often to check for undelivered leases when nothing changes.
const UNDELIVERED_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Longer than the issuing call waits, so the caller has given up by then.
const DELIVERY_TIMEOUT: Span = Span::seconds(12);
const SYSTEM_ACTOR: &str = "system";

pub async fn run(context: &ServiceContext) {
    let mut changes = context.consensus.watch();
    let mut last_run: Option<(Instant, [StateDigest; 4])> = None;
    loop {
        let is_leader = changes.borrow_and_update().is_leader;
        let state = context.consensus.local();
        let is_fresh = |(at, inputs): (Instant, [StateDigest; 4])| {
            at.elapsed() < REEVALUATION_INTERVAL && inputs == decision_inputs(&state)
        };
        if is_leader && !last_run.is_some_and(is_fresh) {
            reevaluate_leases(context, &state).await;
            last_run = Some((Instant::now(), decision_inputs(&state)));
        }
        if is_leader {
            end_undelivered_leases(context, &state).await;
        }
        let changed = async {
            tokio::time::sleep(MIN_ROUND_INTERVAL).await;
            tokio::time::timeout(UNDELIVERED_CHECK_INTERVAL, changes.changed()).await
        };
        // A change or a timeout starts the next round. A shutdown or a closed channel ends the loop.
        if !matches!(context.shutdown.run_until_cancelled(changed).await, Some(Ok(Ok(())) | Err(_))) {
            return;
        }
    }
}

/// The inputs of a decision, apart from the time.
fn decision_inputs(state: &State) -> [StateDigest; 4] {
    [
        state.policies().digest(),
        state.identity_activities().digest(),
        state.identities().digest(),
        state.templates().digest(),
    ]
}

/// Checks whether the lease's template would still allow it, by simulating a renewal.
fn check_template_allows(state: &State, id: GrantId, now: Time) -> Result<(), Refusal> {
    let renewal = RenewLease { id, ttl: Span(0), from: String::new() };
    let stamped = StampedCommand { at: now, actor: SYSTEM_ACTOR.into(), command: renewal.into() };
    match state.clone().apply(&stamped) {
        Err(
            refusal @ Refusal {
                code: Code::NotLeased | Code::OffSchedule | Code::ReviewOverdue | Code::OutsideTask,
                ..
            },
        ) => Err(refusal),
        _ => Ok(()),
    }
}

async fn reevaluate_leases(context: &ServiceContext, state: &State) {
    let now = context.consensus.now();
    let open: Vec<GrantId> = state.open_leases().map(|(id, _)| id).collect();
    let mut yield_timer = YieldTimer::new();
    for id in open {
        yield_timer.yield_if_due().await;
        let Some(lease) = state.grants().get(&id) else { continue };
        if let Err(error) = context.policy_evaluator.check_active_lease(state, lease, now) {
            end_lease(context, id, error.to_string()).await;
        } else if let Err(refusal) = check_template_allows(state, id, now) {
            end_lease(context, id, refusal.message).await;
        }
    }
}

/// Ends logins that a node created but did not deliver before it died.
async fn end_undelivered_leases(context: &ServiceContext, state: &State) {
    let cutoff = Time(context.consensus.now().0.saturating_sub(DELIVERY_TIMEOUT.0));
    for id in state.unrevealed_leases(cutoff).collect::<Vec<_>>() {
        end_lease(context, id, "nobody was shown its login".to_owned()).await;
    }
}

async fn end_lease(context: &ServiceContext, id: GrantId, reason: String) {
    let (task, step) = (String::new(), String::new());
    let command = EndLeases { id: Some(id), task, step, identity: None, reason: reason.clone() };
    match context.consensus.propose(SYSTEM_ACTOR.into(), command.into()).await {
        Ok(Ok(_)) => tracing::info!(lease = %id, reason, "ended"),
        Ok(Err(refusal)) => tracing::debug!(lease = %id, %refusal, "the lease has already ended"),
        Err(error) => {
            tracing::warn!(lease = %id, %error, "failed to end the lease; it stays active for now")
        }
    }
}

#[cfg(test)]
mod tests {
    use api::v1;
    use model::command::{IssueLease, PutIdentity, PutLeaseTemplate};

    use super::*;
    use crate::testing::{TestNode, declare_credentials};
    use document::FromRequest as _;

    #[tokio::test]
    async fn a_lease_of_an_undeclared_task_ends_once_tasks_must_be_declared() {
        let node = TestNode::start_upgraded();
        declare_credentials(&node.cluster, &node.context.keys, []);
        let (target, role) = ("db".to_owned(), "readers".to_owned());
        let template = PutLeaseTemplate::from_request(v1::LeaseTemplate {
            name: "read".into(),
            target: target.clone(),
            role: role.clone(),
            max_ttl_ms: 600_000,
            identities: vec!["orders".into()],
            ..Default::default()
        });
        node.cluster.apply("test", template.unwrap().into()).unwrap();
        let (identity, task) = ("orders".into(), "mine".into());
        let request = v1::IssueLeaseRequest { identity, target, role, task, ..Default::default() };
        node.cluster.apply("test", IssueLease::from_request(request).unwrap().into()).unwrap();
        let open_lease_count = async || {
            reevaluate_leases(&node.context, &node.context.consensus.local()).await;
            node.context.consensus.local().open_leases().count()
        };
        assert_eq!(open_lease_count().await, 1);

        let old =
            node.context.consensus.local().identities().get(&"orders".parse().unwrap()).unwrap().clone();
        node.cluster
            .apply("test", PutIdentity { declared_tasks: Some(Box::default()), ..old }.into())
            .unwrap();
        assert_eq!(open_lease_count().await, 0);
    }
}
