//! Checks that the users and keys which Revolve has ended stay ended.

use std::{sync::Arc, time::Duration};

use model::{
    State,
    command::RecordRevivedLogins,
    evidence::EndedLogin,
    name::{CredentialName, TargetName},
    resource::credential::Credential,
};
use provider_sdk::ValueOrigin;

use super::context::ServiceContext;
use crate::{cooperative::run_blocking, features::misuse::target_survey::SurveyError, task};

/// A database lists all its users at once. Other targets are asked account by account, and may limit the rate of such
/// requests. So the accounts take turns, and one survey in this many lists this many of them.
const SURVEYS_PER_KEY_LISTING: u64 = 20;
const ACCOUNTS_PER_KEY_LISTING: usize = 16;
const MAX_LOGINS_PER_COMMAND: usize = 64;

/// Which credentials of a target to check.
pub(crate) enum RevivalScope<'a> {
    /// Those whose turn it is in the survey with this number.
    Survey(u64),
    All,
    Credential(&'a CredentialName),
}

/// Asks the target, and reports the logins that are enabled again.
pub(crate) async fn check_ended_logins(
    context: &ServiceContext,
    name: &TargetName,
    scope: RevivalScope<'_>,
    timeout: Duration,
) -> Result<(), SurveyError> {
    let state = context.consensus.local();
    let Some(target) = state.targets().get(name).filter(|_| state.keeps_evidence() && !state.is_observing())
    else {
        return Ok(());
    };
    let has_keys = context.tools.capabilities(target)?.origin == ValueOrigin::Issued;
    let is_turn = !matches!(scope, RevivalScope::Survey(number) if number % SURVEYS_PER_KEY_LISTING != 0);
    let is_database = context.tools.lists_sessions(target);
    if !(is_database || is_turn) {
        return Ok(());
    }
    let can_be_shown = |login: &EndedLogin| is_database || has_keys || was_shown_as_disabled(&state, login);
    let mut credentials: Vec<_> = run_blocking(|| {
        let selected =
            state.credentials_at(name).into_iter().filter_map(|name| state.credentials().get(name));
        let selected =
            selected.filter(|row| !matches!(scope, RevivalScope::Credential(only) if *only != row.name));
        selected
            .map(|row| {
                (
                    row.strategy.clone(),
                    Vec::from_iter(state.ended_logins_of(row).into_iter().filter(can_be_shown)),
                )
            })
            .filter(|(_, ended)| !ended.is_empty())
            .collect()
    });
    if credentials.is_empty() {
        return Ok(());
    }
    if !is_database {
        let listing =
            if let RevivalScope::Survey(number) = scope { number / SURVEYS_PER_KEY_LISTING } else { 0 };
        let first = usize::try_from(listing).unwrap_or_default().wrapping_mul(ACCOUNTS_PER_KEY_LISTING)
            % credentials.len();
        credentials.rotate_left(first);
        credentials.truncate(ACCOUNTS_PER_KEY_LISTING);
    }
    let check = task::build_check(&state, &*context.keys, name, None)?;
    let revived =
        workers::steps::find_revived(check, credentials, Arc::clone(&context.tools), timeout).await?;
    report(context, &context.consensus.local(), revived.unwrap_or_default()).await
}

/// Describes the retired users of a credential that [`check_ended_logins`] has to skip.
pub(crate) fn describe_unwatched_users(
    context: &ServiceContext,
    state: &State,
    credential: &Credential,
) -> Vec<String> {
    if state.targets().get(&credential.target).is_none_or(|target| context.tools.lists_sessions(target)) {
        return Vec::new();
    }
    let (users, mut ended) = (credential.strategy.usernames(), state.ended_logins_of(credential));
    ended.retain(|login| users.contains(&login.principal.as_str()) && !was_shown_as_disabled(state, login));
    let describe = |login: &EndedLogin| {
        format!(
            "Revolve cannot see whether a former password of `{}` works again: after a restore of `{}`, run `revolve rotate {}`",
            login.principal, credential.target, credential.name
        )
    };
    ended.iter().map(describe).collect()
}

fn was_shown_as_disabled(state: &State, login: &EndedLogin) -> bool {
    let version = state.versions().get(&(login.credential.clone(), login.version));
    version.is_some_and(|version| version.listed_as().is_some())
}

async fn report(
    context: &ServiceContext,
    state: &State,
    mut logins: Vec<EndedLogin>,
) -> Result<(), SurveyError> {
    logins.retain(|login| state.is_revival_news(login));
    for part in logins.chunks(MAX_LOGINS_PER_COMMAND) {
        context
            .consensus
            .propose("system".into(), RecordRevivedLogins { logins: part.to_vec() }.into())
            .await??;
    }
    Ok(())
}
