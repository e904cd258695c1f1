//! Finds and removes the temporary users that a restore has lost or revived. Several clusters may use one server, so the
//! name of a temporary user has a mark of its cluster.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use provider_sdk::{Fault, Login, RetireRequest, TEMPORARY_PREFIX};

use super::{StepTools, check::survey_sessions, describe_closed_sessions};
use crate::{deadline::respond_within, remote::none_if_unknown, task::TargetCheck, thread_pool};

/// The cluster's mark is this many characters from the start of its name.
const CLUSTER_MARK_LENGTH: usize = 5;
/// The timeline's mark is two digits in base 36.
const TIMELINE_MARKS: u64 = 36 * 36;

/// The cluster's mark followed by that of its timeline. A restored copy has the name of its original, and both may be running.
#[must_use]
pub fn full_mark(cluster: &str, timeline: u64) -> String {
    // A restored copy never gets the mark of a cluster that was not restored.
    let offset = if timeline == 0 { 0 } else { 1 + timeline % (TIMELINE_MARKS - 1) };
    let number = u64::from_str_radix(cluster, 16).unwrap_or_default() % TIMELINE_MARKS + offset;
    let digits = [number / 36 % 36, number % 36];
    let digits = digits.into_iter().filter_map(|digit| char::from_digit(u32::try_from(digit).ok()?, 36));
    cluster.chars().take(CLUSTER_MARK_LENGTH).chain(digits).collect()
}

/// Puts `mark` at the start of the random end of a name, whose length stays the same.
#[must_use]
pub fn mark_suffix(suffix: &str, mark: &str) -> String {
    mark.chars().chain(suffix.chars().skip(mark.len())).collect()
}

#[must_use]
pub fn has_mark(user: &str, mark: &str) -> bool {
    user.rsplit_once('_').is_some_and(|(_, suffix)| suffix.starts_with(mark))
}

/// Whether this cluster created the user, on any timeline.
#[must_use]
pub fn has_cluster_mark(user: &str, cluster: &str) -> bool {
    cluster.get(..CLUSTER_MARK_LENGTH).is_some_and(|mark| has_mark(user, mark))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_copy_shares_only_the_cluster_mark_with_its_original() {
        let cluster = "0123456789abcdef";
        for timeline in 1..=2 * TIMELINE_MARKS {
            let mark = full_mark(cluster, timeline);
            let user = format!("revolve_bg_1_{}", mark_suffix("zzzzzzzzzz", &mark));
            assert_eq!(user.len(), "revolve_bg_1_zzzzzzzzzz".len());
            assert!(has_mark(&user, &mark) && has_cluster_mark(&user, cluster), "{user}");
            assert!(!has_mark(&user, &full_mark(cluster, 0)), "{user}");
            assert!(!has_cluster_mark(&user, "0123556789abcdef"), "{user}");
        }
    }
}
