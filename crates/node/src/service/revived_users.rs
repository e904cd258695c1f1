//! Removes and reports the temporary users that are enabled after their grant or lease has ended.
//!
//! A user is removed only if a finished grant has exactly its name. One that merely has this cluster's mark is only
//! reported: its grant may have been pruned, but the mark is so short that another cluster may have it too.

use std::{sync::Arc, time::Duration};

use model::{State, command::RecordRevivedUser, level::Level, name::TargetName};
use workers::steps::lost_users::{has_cluster_mark, list_enabled_temporary_users, remove_lost_user};

use super::context::ServiceContext;
use crate::{features::misuse::target_survey::SurveyError, task};

const TIMEOUT: Duration = Duration::from_secs(20);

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
    let users = list_enabled_temporary_users(check()?, needed, Arc::clone(&context.tools), TIMEOUT).await?;
    let mut unknown = Vec::new();
    for user in users {
        let Some(grant) = state.finished_grant_of(&user) else {
            unknown.push(user);
            continue;
        };
        // Targets can share a server, and each removes its own users.
        if grant.target != *target && state.targets().contains(&grant.target) {
            continue;
        }
        report(context, target, &user).await?;
        let (role, tools) = (grant.role.clone(), Arc::clone(&context.tools));
        match remove_lost_user(check()?, user.clone(), role, tools, TIMEOUT).await {
            Ok(note) => tracing::warn!(%target, user, note, "removed a revived temporary user"),
            Err(fault) => tracing::warn!(%target, user, %fault, "failed to remove a revived temporary user"),
        }
    }
    unknown.retain(|user| has_cluster_mark(user, &state.cluster_name()));
    // The finding about a restore of Revolve itself already covers unknown users.
    if unknown.is_empty() || state.lost_users_finding(target).is_some() {
        return Ok(());
    }
    // A user is committed before it is created, so this state knows those that were created during the listing.
    let current = context.consensus.read().await?;
    unknown.retain(|user| current.grants().values().all(|grant| grant.principal.as_ref() != Some(user)));
    for user in &unknown {
        report(context, target, user).await?;
    }
    Ok(())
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
