//! Removes the temporary users that a restore has lost, and then closes the finding about them. The finding stays open
//! while a user cannot be removed or lacks this cluster's mark. An unmarked user may belong to another cluster.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use model::{
    command::{CloseFinding, RecordLostUsers},
    name::TargetName,
};
use tokio::sync::Mutex;
use workers::steps::lost_users::{has_cluster_mark, list_temporary_users, remove_lost_user};

use super::context::ServiceContext;
use crate::{features::misuse::target_survey::SurveyError, task};

const TIMEOUT: Duration = Duration::from_secs(20);

/// The users that were disabled but could not be removed. A target no longer lists them once they have no session.
pub(crate) type UnremovedUsers = Mutex<BTreeMap<TargetName, Vec<String>>>;

pub(crate) async fn remove_lost_users(
    context: &ServiceContext,
    target: &TargetName,
) -> Result<(), SurveyError> {
    let state = context.consensus.local();
    let Some(id) = state.lost_users_finding(target) else { return Ok(()) };
    let check = || task::build_check(&state, &*context.keys, target, None);
    let mut users = list_temporary_users(check()?, Arc::clone(&context.tools), TIMEOUT).await?;
    let retried = context.unremoved_users.lock().await.get(target).cloned().unwrap_or_default();
    users.extend(retried.iter().cloned());
    // A user is committed before it is created, so a state that is read after the listing knows every user that is not lost.
    let current = context.consensus.read().await?;
    let known = current.known_temporary_users();
    users.retain(|user| !known.contains(user.as_str()));
    let (own, unmarked): (Vec<_>, Vec<_>) =
        users.into_iter().partition(|user| has_cluster_mark(user, &state.cluster_name()));
    // This is recorded first, because a removed user leaves no trace. A grant that has just finished was compared as usual.
    if own.iter().any(|user| !retried.contains(user) && current.finished_grant_of(user).is_none()) {
        context
            .consensus
            .propose("system".into(), RecordLostUsers { target: target.clone() }.into())
            .await??;
    }
    let mut unremoved = Vec::new();
    for user in &own {
        match remove_lost_user(check()?, user.clone(), String::new(), Arc::clone(&context.tools), TIMEOUT)
            .await
        {
            Ok(note) => {
                tracing::warn!(%target, user, note, "removed a temporary user that a restore has lost")
            }
            Err(fault) => {
                tracing::warn!(%target, user, %fault, "failed to remove a temporary user that a restore has lost");
                unremoved.push(user.clone());
            }
        }
    }
    let is_done = unremoved.is_empty() && unmarked.is_empty();
    context.unremoved_users.lock().await.insert(target.clone(), unremoved);
    if !unmarked.is_empty() {
        tracing::warn!(%target, users = unmarked.join(", "), "these temporary users are lost, or belong to another cluster");
    }
    if is_done {
        let reason = format!("`{target}` has no unknown temporary user any more; {} were removed", own.len());
        context.consensus.propose("system".into(), CloseFinding { id, reason }.into()).await??;
    }
    Ok(())
}
