//! Removes and reports the temporary users that are enabled after their grant or lease has ended.
//!
//! A user is removed if a finished grant has its name, or if its grant was pruned and it has the marks of this cluster and
//! timeline. A user of another timeline is only reported, because another copy of this cluster may be using it. A failed
//! removal is repeated for as long as the user's finding is open, because a disabled user is no longer listed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use model::{State, command::RecordRevivedUser, level::Level, name::TargetName};
use tokio::sync::Mutex;
use workers::steps::lost_users::{
    full_mark, has_cluster_mark, has_mark, list_enabled_temporary_users, remove_lost_user,
};

use super::context::ServiceContext;
use crate::{features::misuse::target_survey::SurveyError, task};

const TIMEOUT: Duration = Duration::from_secs(20);

/// The users that this node has removed, and whose findings are still open.
pub(crate) type RemovedUsers = Mutex<BTreeMap<TargetName, BTreeSet<String>>>;

pub(crate) async fn remove_revived_users(
    context: &ServiceContext,
    target: &TargetName,
) -> Result<(), SurveyError> {
    // This state is from before the listing, so a grant that finishes during the listing is not mistaken for revived.
    let state = context.consensus.local();
    if state.level() < Level::SIXTH || state.is_observing() || !may_have_temporary_users(&state, target) {
        return Ok(());
    }
    let check = || task::build_check(&state, &*context.keys, target, None);
    let needed = state.known_temporary_users().into_iter().map(str::to_owned).collect();
    let mut users =
        list_enabled_temporary_users(check()?, needed, Arc::clone(&context.tools), TIMEOUT).await?;
    let reported: BTreeSet<String> =
        state.reported_revived_users(target).into_iter().map(str::to_owned).collect();
    let mut removed = context.removed_users.lock().await.remove(target).unwrap_or_default();
    removed.retain(|user| reported.contains(user) && !users.contains(user));
    users.extend(reported.difference(&removed).cloned());
    for (user, role) in select_own_users(context, &state, target, users).await? {
        report(context, target, &user).await?;
        match remove_lost_user(check()?, user.clone(), role, Arc::clone(&context.tools), TIMEOUT).await {
            Ok(note) => {
                tracing::warn!(%target, user, note, "removed a revived temporary user");
                removed.insert(user);
            }
            Err(fault) => tracing::warn!(%target, user, %fault, "failed to remove a revived temporary user"),
        }
    }
    if !removed.is_empty() {
        context.removed_users.lock().await.insert(target.clone(), removed);
    }
    Ok(())
}

/// Returns the users that this target has to remove, each with its role, and reports those of other timelines. The role of
/// a pruned grant is empty.
async fn select_own_users(
    context: &ServiceContext,
    state: &State,
    target: &TargetName,
    users: BTreeSet<String>,
) -> Result<Vec<(String, String)>, SurveyError> {
    let (mut own, mut unknown) = (Vec::new(), Vec::new());
    for user in users {
        match state.finished_grant_of(&user) {
            // Targets can share a server, and each removes its own users.
            Some(grant) if grant.target != *target && state.targets().contains(&grant.target) => {}
            Some(grant) => own.push((user, grant.role.clone())),
            None => unknown.push(user),
        }
    }
    unknown.retain(|user| has_cluster_mark(user, &state.cluster_name()));
    // The finding about a restore of Revolve itself already covers unknown users.
    if unknown.is_empty() || state.lost_users_finding(target).is_some() {
        return Ok(own);
    }
    // A user is committed before it is created, so this state knows those that were created during the listing.
    let current = context.consensus.read().await?;
    unknown.retain(|user| current.grants().values().all(|grant| grant.principal.as_ref() != Some(user)));
    let mark = full_mark(&current.cluster_name(), current.timeline_id());
    for user in unknown {
        if has_mark(&user, &mark) {
            own.push((user, String::new()));
        } else {
            report(context, target, &user).await?;
        }
    }
    Ok(own)
}

fn may_have_temporary_users(state: &State, target: &TargetName) -> bool {
    state.targets().get(target).is_some_and(|row| !row.break_glass_roles.is_empty())
        || state.templates().values().any(|template| template.target == *target)
        || state.grants().values().any(|grant| grant.target == *target)
}

async fn report(context: &ServiceContext, target: &TargetName, user: &str) -> Result<(), SurveyError> {
    let is_reported = context.consensus.local().is_revived_user_reported(target, user);
    if !is_reported {
        let command = RecordRevivedUser { target: target.clone(), user: user.to_owned() };
        context.consensus.propose("system".into(), command.into()).await??;
    }
    Ok(())
}
