//! Finds and removes the temporary users that a restore has lost or revived. Several clusters may use one server, so the
//! name of a temporary user has a mark of its cluster.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use provider_sdk::{Fault, Login, RetireRequest, TEMPORARY_PREFIX};

use super::{StepTools, check::survey_sessions, describe_closed_sessions};
use crate::{deadline::respond_within, remote::none_if_unknown, task::TargetCheck, thread_pool};

/// The mark is this many characters from the start of the cluster's name. Two clusters that shared a mark and a server
/// would remove each other's users, and 28 bits make that negligible.
const MARK_LENGTH: usize = 7;

/// Puts the cluster's mark into the random end of a name, whose length stays the same.
#[must_use]
pub fn mark_suffix(suffix: &str, cluster: &str) -> String {
    cluster.chars().take(MARK_LENGTH).chain(suffix.chars().skip(MARK_LENGTH)).collect()
}

#[must_use]
pub fn has_cluster_mark(user: &str, cluster: &str) -> bool {
    user.rsplit_once('_').is_some_and(|(_, suffix)| mark_suffix(suffix, cluster) == suffix)
}

/// The temporary users that may log in or have a session. Fails unless every server of the target lists both.
pub async fn list_temporary_users(
    check: TargetCheck,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<BTreeSet<String>, Fault> {
    let secrets = check.secrets();
    let list = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let sessions =
            survey_sessions(provider.inspector()).await?.map(|read| read.into_complete()).transpose()?;
        let logins = provider.inspector().list_logins().await?;
        let users = logins.into_iter().chain(sessions.into_iter().flatten().map(|session| session.user));
        Ok(users.filter(|user| user.starts_with(TEMPORARY_PREFIX)).collect())
    };
    thread_pool::run(secrets, async move { respond_within(within, list).await? }).await?
}

/// The temporary users that are enabled, except those in `needed`. Empty if the target cannot list them.
pub async fn list_enabled_temporary_users(
    check: TargetCheck,
    needed: BTreeSet<String>,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<BTreeSet<String>, Fault> {
    let secrets = check.secrets();
    let list = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let listed = if tools.lists_sessions(&check.target) {
            provider.inspector().list_logins().await?
        } else {
            none_if_unknown(provider.temporary_users().list_users().await)?.unwrap_or_default()
        };
        let mut users = BTreeSet::from_iter(listed);
        users.retain(|user| user.starts_with(TEMPORARY_PREFIX) && !needed.contains(user));
        if users.is_empty() {
            return Ok(users);
        }
        // Some targets also list disabled users, such as one that could not be removed.
        let enabled = provider.inspector().enabled_users(&users).await?;
        Ok(enabled.unwrap_or(users))
    };
    thread_pool::run(secrets, async move { respond_within(within, list).await? }).await?
}

/// Disables a user whose password is unknown, closes its sessions, and removes it. `role` receives its objects, and is
/// empty if it is unknown.
pub async fn remove_lost_user(
    check: TargetCheck,
    user: String,
    role: String,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<String, Fault> {
    let secrets = check.secrets();
    let remove = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let stand_in =
            Login { principal: user, material: tools.generate_password(&check.target.secrets).into() };
        let request = RetireRequest { login: &stand_in, survivor: None };
        provider.retire(&request).await?;
        let closed = provider.sever(&request).await?;
        if !closed.missed.is_empty() {
            return Err(Fault::unreachable(describe_closed_sessions(&closed)));
        }
        provider.temporary_users().remove_user(&stand_in.principal, &role).await
    };
    thread_pool::run(secrets, async move { respond_within(within, remove).await? }).await?
}
