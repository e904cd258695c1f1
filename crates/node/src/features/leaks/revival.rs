//! Checks that a reported key which Revolve has deleted is still gone. A restore of its service may have brought it back.

use std::{collections::BTreeSet, time::Duration};

use api::v1;
use futures::future::join_all;
use model::{
    State,
    command::ReportLeak,
    features::leaks::{
        fingerprint::LeakSubject,
        incident::{Leak, LeakState, SecretStatus},
    },
    name::{CredentialName, TargetName},
    resource::credential::VersionState,
};
use provider_sdk::ValueOrigin;
use tokio::time::Instant;

use crate::service::{
    context::ServiceContext,
    revived_logins::{RevivalScope, check_ended_logins},
};

/// The time limit for all lookups of one request.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_LOOKUPS: usize = 8;

/// The credentials whose keys could not be listed. The reason is only logged, because a scanner may not see a target's errors.
pub(super) struct FailedLookups(BTreeSet<CredentialName>);

/// Looks for the deleted keys among the reported ones at their targets. A key that is back is ended again.
pub(super) async fn look_up_deleted_keys(
    context: &ServiceContext,
    state: &State,
    reports: &[ReportLeak],
) -> FailedLookups {
    let mut credentials = BTreeSet::new();
    for report in reports {
        credentials.extend(owner_of_deleted_key(context, state, &report.found.subject));
    }
    let credentials: Vec<_> = credentials.into_iter().collect();
    let (started, mut failed) = (Instant::now(), BTreeSet::new());
    for batch in credentials.chunks(MAX_CONCURRENT_LOOKUPS) {
        let (remaining, mut lookups) = (TIMEOUT.saturating_sub(started.elapsed()), Vec::new());
        for (name, target) in batch {
            let scope = RevivalScope::Credential(name);
            lookups.push(Box::pin(check_ended_logins(context, target, scope, remaining)));
        }
        let results = join_all(lookups).await;
        for ((name, _), result) in batch.iter().zip(results) {
            if let Err(error) = result {
                tracing::info!(credential = %name, error = error.to_string(), "failed to look up a leaked key");
                failed.insert(name.clone());
            }
        }
    }
    FailedLookups(failed)
}

fn owner_of_deleted_key(
    context: &ServiceContext,
    state: &State,
    subject: &LeakSubject,
) -> Option<(CredentialName, TargetName)> {
    let LeakSubject::Version(name, number) = subject else { return None };
    let version = state.versions().get(&(name.clone(), *number))?;
    let target = state.targets().get(&state.credentials().get(name)?.target)?;
    let is_key = context.tools.capabilities(target).is_ok_and(|it| it.origin == ValueOrigin::Issued);
    (is_key && version.state == VersionState::Destroyed).then(|| (name.clone(), target.name.clone()))
}

impl FailedLookups {
    /// Describes an incident. If its key could not be looked up, the response does not call it refused.
    pub(super) fn describe(&self, state: &State, leak: &Leak) -> v1::Leak {
        let mut described = document::leak_incident::to_wire(state, leak);
        if let LeakSubject::Version(name, _) = &leak.found.subject
            && self.0.contains(name)
            && described.state == LeakState::Closed.as_str()
            && let Some(secret) = &mut described.secret
        {
            SecretStatus::Unknown.as_str().clone_into(&mut secret.status);
            "it was deleted, but nothing confirms that it is still gone"
                .clone_into(&mut secret.status_detail);
            LeakState::Open.as_str().clone_into(&mut described.state);
            described.detail = format!(
                "its target did not list its keys: run `revolve credential check {name}`, and report it again"
            );
        }
        described
    }
}
